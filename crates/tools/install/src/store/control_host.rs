//! The local control host as `dujiang store` commands see it: reads and replaces the host's etcd data, in cooperation
//! with the host's agent.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use dujiang_agent::member::{MemberDir, MemberRecord, Peers};
use dujiang_api::host::etcd_member::{MemberReport, MemberState};
use dujiang_local::data_dir::DataDir;
use dujiang_service::files::{self, FileLock};
use dujiang_service::retry::Retry;
use dujiang_store::backup::Snapshot;
use dujiang_types::{Failure, Revision};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::etcd;
use crate::host::HostConfig;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const VOTING_TIMEOUT: Duration = Duration::from_secs(60);
const LOCK_FILE: &str = "run/store.lock";
const SCRATCH_DIR: &str = "run/store";

/// A control host's data directory, locked against other commands that replace the store.
#[derive(Debug)]
pub struct ControlHost {
    /// The host's identity, from `host.json`.
    pub config: HostConfig,
    pub(super) data: DataDir,
    pub(super) member: MemberDir,
    _lock: FileLock,
}

impl ControlHost {
    /// Opens and locks the control host in `data`. Fails if the directory does not belong to a control host, or if
    /// another `dujiang store` command holds the lock.
    pub fn open(data: &DataDir) -> Result<Self, Failure> {
        let Some(config) = HostConfig::find(data)?.filter(|config| config.spec.control) else {
            let message = format!(
                "{} does not belong to a control host",
                data.path().display()
            );
            return Err(Failure::usage(message)
                .hint("run this on a host with an etcd member and the root keys"));
        };

        let path = data.join(LOCK_FILE);
        let file = std::fs::create_dir_all(files::parent(&path))
            .and_then(|()| File::create(&path))
            .map_err(Failure::file("create", &path))?;
        let lock = FileLock::try_acquire(&file).map_err(|_| {
            Failure::rejected("another `dujiang store` command is running on this host")
        })?;

        Ok(Self {
            config,
            member: MemberDir::of(data.path()),
            data: data.clone(),
            _lock: lock,
        })
    }

    /// Lets this host's fenced etcd member start although a control host is missing, and waits until it has a quorum.
    /// After an outage, a member is fenced until all control hosts have answered, because the store may have been
    /// recovered on one of them. Fails if the member is not fenced.
    pub async fn resume(&self, operator: &str) -> Result<(), Failure> {
        let own = self.own(&self.reports().await?)?;
        if own.state != MemberState::Fenced {
            return Err(Failure::rejected(format!(
                "this host's etcd member is {}, not fenced",
                own.state
            )));
        }

        self.member
            .request_resume(operator)
            .map_err(Failure::file("write to", self.data.path()))?;
        self.wait_until_voting(own.generation).await
    }

    pub(super) fn record(&self) -> Result<MemberRecord, Failure> {
        self.member
            .record()
            .map_err(Failure::file("read the member in", self.data.path()))
    }

    /// Asks the agents of all control hosts, including this host, for the state of their etcd members. Hosts that do
    /// not answer are omitted.
    pub(super) async fn reports(&self) -> Result<BTreeMap<IpAddr, MemberReport>, Failure> {
        let mut addresses = self.record()?.control_hosts;
        addresses.insert(self.config.spec.address);

        let peers = Peers::new(&self.config.identity(&self.data)?)
            .map_err(|error| Failure::because("cannot ask the agents", &error))?;
        Ok(peers.members(&addresses).await)
    }

    pub(super) fn own(
        &self,
        reports: &BTreeMap<IpAddr, MemberReport>,
    ) -> Result<MemberReport, Failure> {
        reports
            .get(&self.config.spec.address)
            .cloned()
            .ok_or_else(|| {
                Failure::failed("this host's agent does not answer")
                    .hint("start it with `systemctl start dujiang`")
            })
    }

    /// Waits until this host's etcd member is a voting member of the store `generation`, such as the one that a
    /// recovery has just created. Fails after a timeout.
    pub async fn wait_until_voting(&self, generation: Revision) -> Result<(), Failure> {
        let mut retry = Retry::every(POLL_INTERVAL).within(VOTING_TIMEOUT);
        loop {
            let own = self.own(&self.reports().await?).unwrap_or_default();
            if own.is_voting() && own.generation == generation {
                return Ok(());
            }

            if !retry.pause().await {
                let message = format!("the etcd member is still {}: {}", own.state, own.message);
                return Err(Failure::failed(message)
                    .hint(format!("see {}", self.data.join("log").display())));
            }
        }
    }

    /// Reads all records of the local etcd member, without needing a quorum. The records are read from a temporary
    /// copy, so the member's data stays unchanged.
    pub(super) async fn read(&self) -> Result<Snapshot, Failure> {
        let copy = self.clear_scratch()?;
        let original = self.member.etcd();
        files::copy_dir(&original, &copy).map_err(Failure::file("copy", &original))?;

        let snapshot = Box::pin(etcd::read(&self.data, &self.config, &copy)).await?;
        self.clear_scratch()?;
        Ok(snapshot)
    }

    /// Writes `entries` into a new etcd data directory of the given generation, and returns its path. The new store has
    /// no effect until [`Self::commit`]. Fails unless `generation` is newer than the current generation.
    pub(super) async fn stage(
        &self,
        generation: Revision,
        entries: &[(String, Bytes)],
    ) -> Result<PathBuf, Failure> {
        if generation <= self.record()?.generation {
            return Err(
                Failure::rejected("the store was last replaced at a later time than now")
                    .hint("correct this host's clock"),
            );
        }

        let staged = self.clear_scratch()?;
        Box::pin(etcd::create(
            &self.data,
            &self.config,
            &staged,
            generation,
            entries,
        ))
        .await?;
        Ok(staged)
    }

    /// Makes the etcd data that [`Self::stage`] has written this host's new control store, with one atomic rename. A
    /// running agent then installs the store in place of the old one; otherwise this method installs it.
    pub(super) fn commit(&self, staged: &Path, generation: Revision) -> Result<(), Failure> {
        let failed = Failure::file::<io::Error>("replace the store in", self.data.path());
        self.member
            .submit_replacement(staged, generation)
            .map_err(&failed)?;

        if let Ok(_agent_lock) = self.data.lock()? {
            self.member.install_replacement().map_err(&failed)?;
        }
        self.clear_scratch().map(drop)
    }

    /// Empties the scratch directory of the `dujiang store` commands, and returns a path in it for a temporary etcd
    /// data directory.
    fn clear_scratch(&self) -> Result<PathBuf, Failure> {
        let scratch = self.data.join(SCRATCH_DIR);
        files::remove_dir(&scratch)
            .and_then(|()| files::create_private_dir(&scratch))
            .map_err(Failure::file("create", &scratch))?;

        Ok(scratch.join("etcd"))
    }
}

/// Whether a process accepts TCP connections at `address`. Returns `Some(false)` only if the connection is refused, and
/// `None` if the host does not answer.
pub(super) async fn is_listening(address: SocketAddr) -> Option<bool> {
    match timeout(CONNECT_TIMEOUT, TcpStream::connect(address))
        .await
        .ok()?
    {
        Ok(_) => Some(true),
        Err(error) => (error.kind() == io::ErrorKind::ConnectionRefused).then_some(false),
    }
}
