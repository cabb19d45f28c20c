//! Test promotion: promotes a disposable copy of the local standby with the same code as a real failover.
//!
//! The copy has its own directory, listens only on a Unix domain socket and does not replicate. The standby
//! merely serves a base backup. If the agent dies, a guard stops the copy and the next agent removes it.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use dujiang_api::unit::SyncSet;
use dujiang_api::unit::readiness::PromotionStats;
use dujiang_service::clock::boottime_ms;
use dujiang_service::files;
use dujiang_service::retry::Retry;
use dujiang_types::Epoch;
use dujiang_unit::agent::Process;
use tokio::time::{Instant, sleep};

use crate::configuration::settings::{ListenMode, Settings, Tuning};
use crate::configuration::state::Upstream;
use crate::error::{PostgresError, file_error};
use crate::replica::Replica;
use crate::server::lifecycle::POLL;
use crate::shared_memory;

/// The rate limit for copying a standby for a test promotion, which leaves the standby's disk free for synchronous
/// replication.
const COPY_MB_PER_SECOND: u32 = 64;
/// An upper bound for copying a standby for a test promotion. The caller sets the effective deadline.
const COPY_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The duration of the lease of a copy's server, and thus how long that server outlives a dead agent. The lease is
/// longer than any single step of a test promotion.
const LEASE_MS: u64 = 30_000;
/// How long the removal of a database copy's directory is retried, because processes that were just killed may still
/// write there.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The shared buffers of a test promotion's copy, which are small because the copy serves one session.
const SHARED_BUFFERS_MB: u32 = 16;

/// The settings of the disposable copy that a test promotion makes of `standby`: its own directory `test-promotion`,
/// small shared buffers, and only a Unix domain socket.
fn copy_settings(standby: &Settings) -> Settings {
    let dir = standby.dir.join("test-promotion");
    Settings {
        run: dir.join("run"),
        log: dir.join("log"),
        dir,
        listen: ListenMode::Socket,
        tuning: Tuning {
            shared_buffers_mb: SHARED_BUFFERS_MB,
            ..standby.tuning
        },
        ..standby.clone()
    }
}

/// Size of the replica's data directory in bytes. Blocks on the disk.
pub fn size(standby: &Settings) -> io::Result<u64> {
    size_of(&standby.dir.join("pgdata"))
}

fn size_of(dir: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(dir)? {
        // PostgreSQL removes files meanwhile.
        let Ok(entry) = entry else { continue };
        let Ok(meta) = entry.metadata() else { continue };
        bytes += if meta.is_dir() {
            size_of(&entry.path()).unwrap_or_default()
        } else {
            meta.len()
        };
    }

    Ok(bytes)
}

/// Tests that a failover to `standby` would work, without changing the standby: copies its data, promotes the copy
/// under `epoch`, and removes the copy. Returns the copy's size and the duration of each step. `progress` receives each
/// step's name. Aborts when `cancelled` resolves with a reason.
pub async fn promote_copy(
    standby: &Settings,
    epoch: Epoch,
    cancelled: impl Future<Output = String>,
    progress: impl Fn(&str),
) -> Result<PromotionStats, PostgresError> {
    clean_up(standby).await?;
    let result = async {
        let copy = Replica::open(copy_settings(standby)).await?;
        copy.try_promotion(standby, epoch, &progress).await
    };
    let outcome = tokio::select! {
        outcome = result => outcome,
        reason = cancelled => Err(PostgresError::Cancelled(reason)),
    };
    progress("removing the copy");
    clean_up(standby).await?;

    outcome
}

/// Stops and removes the disposable copy that a test promotion of `standby` has left, if there is one.
pub async fn clean_up(standby: &Settings) -> Result<(), PostgresError> {
    remove_copy(copy_settings(standby)).await
}

/// Stops the server with these settings and removes its directory, if it exists.
pub(crate) async fn remove_copy(settings: Settings) -> Result<(), PostgresError> {
    let dir = settings.dir.clone();
    let installation = settings.installation.clone();
    if !dir.exists() {
        return Ok(());
    }

    // Opening the replica kills orphaned tools and servers.
    Replica::open(settings).await?.stop_now().await?;

    let remove = || {
        let path = dir.clone();
        let installation = installation.clone();
        let removed = tokio::task::spawn_blocking(move || {
            shared_memory::release_all(&installation, &path);
            files::remove_dir(&path)
        });
        async { removed.await.map_err(io::Error::other).flatten() }
    };

    // A tool that was just killed may have made one more file.
    let retry = Retry::every(POLL).within(REMOVE_TIMEOUT);
    retry
        .run(remove, |_| true)
        .await
        .map_err(file_error("remove the copy in", &dir))
}

impl Replica {
    async fn try_promotion(
        &self,
        standby: &Settings,
        epoch: Epoch,
        progress: &impl Fn(&str),
    ) -> Result<PromotionStats, PostgresError> {
        progress("copying the replica");
        let copied = Instant::now();
        self.copy_standby(standby).await?;

        let copied_ms = since_ms(copied);
        let pgdata = self.pgdata();
        let bytes = self
            .run_blocking(move |_| size_of(&pgdata).map_err(file_error("measure", &pgdata)))
            .await?;
        progress("starting the copy");

        let started = Instant::now();
        self.start().await?;
        self.wait_for_replay().await?;

        let started_ms = since_ms(started);
        progress("promoting the copy");

        let promoted = Instant::now();
        // The copy has no standbys to wait for.
        self.promote(
            epoch,
            &SyncSet {
                members: [].into(),
                required_acks: 0,
            },
        )
        .await?;
        self.write_probe().await?;

        let promoted_ms = since_ms(promoted);
        self.verify_fence(epoch).await?;

        let Process::Primary {
            position: Some(position),
            ..
        } = self.observe().await?
        else {
            return Err(PostgresError::State(
                "the copy is not a primary after its promotion".to_owned(),
            ));
        };

        Ok(PromotionStats {
            timeline: position.timeline,
            bytes,
            copied_ms,
            started_ms,
            promoted_ms,
        })
    }

    /// Takes a base backup of the standby without a replication slot.
    async fn copy_standby(&self, standby: &Settings) -> Result<(), PostgresError> {
        let from = Upstream {
            dc: standby.dc.clone(),
            address: standby.address,
        };
        let staging = self.create_staging_dir().await?;
        let rate = format!("--max-rate={COPY_MB_PER_SECOND}M");
        self.base_backup(
            &from,
            &staging,
            &["--no-slot", "--no-sync", &rate],
            COPY_TIMEOUT,
        )
        .await?;

        self.install_staging_dir(staging).await
    }

    /// Waits until the copy has replayed its WAL. The caller sets the timeout.
    pub(crate) async fn wait_for_replay(&self) -> Result<(), PostgresError> {
        loop {
            match self.observe().await? {
                Process::Standby {
                    position: Some(_), ..
                } => {
                    return self.extend_copy_lease().await;
                }
                Process::Stopped { .. } => {
                    return Err(PostgresError::NotStarted("the copy exited".to_owned()));
                }
                _ => self.extend_copy_lease().await?,
            }
            sleep(POLL).await;
        }
    }

    /// Extends the lease of a database copy's server to [`LEASE_MS`] from now, so that the guard lets the server keep
    /// running.
    pub(crate) async fn extend_copy_lease(&self) -> Result<(), PostgresError> {
        self.lease(boottime_ms() + LEASE_MS).await
    }

    /// Verifies that the fence accepts the new epoch and rejects the previous one.
    async fn verify_fence(&self, epoch: Epoch) -> Result<(), PostgresError> {
        let session = self.new_session().await?;
        session
            .rows("enable synchronous commit", "SET synchronous_commit = on")
            .await?;
        session
            .rows(
                "enter under the new epoch",
                &format!("SELECT dujiang.enter({epoch})"),
            )
            .await?;

        let before = epoch.0.saturating_sub(1);
        match session
            .rows(
                "enter under the old epoch",
                &format!("SELECT dujiang.enter({before})"),
            )
            .await
        {
            Err(error)
                if error
                    .sqlstate()
                    .is_some_and(|state| state.code() == "DJ001") =>
            {
                Ok(())
            }
            Err(error) => Err(error),
            Ok(_) => Err(PostgresError::State(
                "the fence accepted the old epoch".to_owned(),
            )),
        }
    }
}

fn since_ms(started: Instant) -> u64 {
    u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX)
}
