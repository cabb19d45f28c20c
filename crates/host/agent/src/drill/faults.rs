//! Injects the faults of drills on this host.
//!
//! For a power failure the agent records the outage and re-executes itself, which ends all its tasks at once. The new
//! process kills the host's other processes and waits. The outage therefore ends even if the drill never returns.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use dujiang_api::operation::drill::HostFault;
use dujiang_client::Client;
use dujiang_local::processes;
use dujiang_service::files;
use jiff::{SignedDuration, Timestamp};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::assignment::{self, ResourceCache};
use crate::options::Options;

#[derive(Debug, Serialize, Deserialize)]
struct Outage {
    /// The id of the task that caused the simulated outage.
    task: String,
    operation: String,
    started_at: Timestamp,
    seconds: u32,
}

fn outage_file(options: &Options) -> PathBuf {
    options.dir().join("outage.json")
}

/// Injects a drill's fault on this host: kills a unit's PostgreSQL server, or starts a simulated power failure. The
/// power failure is recorded on disk, and begins [`HostFault::POWER_OFF_DELAY`] after this function returns, when the
/// agent re-executes itself. The call blocks on disk IO.
pub(crate) fn inject(options: &Options, task: String, fault: HostFault) -> io::Result<()> {
    tracing::warn!(?fault, "injecting the fault of a drill");
    match fault {
        HostFault::KillPostmaster { unit } => {
            processes::postmaster(&options.data, &options.dc, &unit)?
                .ok_or_else(|| io::Error::other(format!("the database of {unit} is not running")))?
                .kill()
        }
        HostFault::PowerOff { operation, seconds } => {
            let file = outage_file(options);
            let program = options.program.clone();
            files::write_json(
                &file,
                &Outage {
                    task,
                    operation,
                    started_at: Timestamp::now(),
                    seconds,
                },
            )?;

            let restart = move || {
                std::thread::sleep(HostFault::POWER_OFF_DELAY);
                let error = Command::new(program)
                    .args(std::env::args_os().skip(1))
                    .exec();
                tracing::error!(%error, "cannot re-execute the agent");
                let _ = files::remove_file(&file);
            };

            std::thread::Builder::new().spawn(restart).map(drop)
        }
    }
}

/// If a drill's power failure is recorded on disk, kills the host's processes and waits until the outage ends or the
/// drill is cancelled. Otherwise returns at once.
pub(crate) async fn complete_power_failure(options: &Options, control: &Client) {
    let file = outage_file(options);
    let Ok(Some(Outage {
        task,
        operation,
        started_at,
        seconds,
    })) = files::read_json(&file)
    else {
        return;
    };

    match processes::kill_all(&options.data, Some(&options.dc)) {
        Ok(killed) => tracing::warn!(operation, seconds, killed, "simulating a power failure"),
        Err(error) => tracing::error!(operation, %error, "cannot kill the host's processes"),
    }

    while waitpid(None, Some(WaitPidFlag::WNOHANG))
        .is_ok_and(|status| status != WaitStatus::StillAlive)
    {}

    let elapsed = Timestamp::now()
        .duration_since(started_at)
        .max(SignedDuration::ZERO)
        .unsigned_abs();
    let remaining =
        (HostFault::POWER_OFF_DELAY + Duration::from_secs(seconds.into())).saturating_sub(elapsed);
    // The task leaves the assignment when its drill ends or is cancelled.
    let (sender, mut resources) = watch::channel(ResourceCache::default());
    let cancelled = async {
        tokio::select! {
            () = assignment::sync(control.clone(), options.host.clone(), sender) => {}
            _ = resources.wait_for(|cache| cache.synced && !cache.tasks.contains_key(&task)) => {}
        }
    };

    let _ = timeout(remaining, cancelled).await;
    if let Err(error) = files::remove_file(&file) {
        tracing::error!(%error, path = %file.display(), "cannot remove the record of the outage");
    }
}
