//! Allows one drill per platform at a time, and cancels the running drill on a signal or on `dujiang drill stop`.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::Path;
use std::time::Duration;

use dujiang_hooks::environment::no_platform;
use dujiang_service::files::{self, FileLock};
use dujiang_types::Failure;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

const LOCK_FILE: &str = "run/drill.lock";
const STOP_FILE: &str = "run/drill-stop";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The lock that lets only one drill run on a platform at a time. It is an exclusive file lock, which the kernel
/// releases when its process exits.
pub(crate) struct DrillLock {
    _lock: FileLock,
}

impl DrillLock {
    pub(crate) fn acquire(data: &Path) -> Result<Self, Failure> {
        Self::try_acquire(data)?.ok_or_else(|| {
            Failure::rejected("a drill is already running").hint("`dujiang drill stop` cancels it")
        })
    }

    fn try_acquire(data: &Path) -> Result<Option<Self>, Failure> {
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => no_platform(data),
            _ => Failure::because(
                format!("cannot lock {}", data.join(LOCK_FILE).display()),
                &error,
            ),
        };
        let file = File::options()
            .create(true)
            .append(true)
            .open(data.join(LOCK_FILE))
            .map_err(failed)?;

        match FileLock::try_acquire(&file) {
            // The previous drill may have ended before it saw a stop request.
            Ok(lock) => files::remove_file(&data.join(STOP_FILE))
                .map(|()| Some(Self { _lock: lock }))
                .map_err(failed),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }
}

/// Runs `drills` while holding the drill lock, and fails if another drill is running. `dujiang drill stop` or the first
/// signal cancels the token that `drills` gets, so that the drill can end with a report. A second signal drops the
/// future, which heals the fault without a report.
pub async fn run_exclusive<T>(
    data: &Path,
    drills: impl AsyncFnOnce(&CancellationToken) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let _lock = DrillLock::acquire(data)?;
    let listen = |kind| {
        signal(kind).map_err(|error| Failure::because("cannot install a signal handler", &error))
    };
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let cancel = CancellationToken::new();
    let mut drills = Box::pin(drills(&cancel));
    let mut signals = 0;

    while signals < 2 {
        tokio::select! {
            result = &mut drills => return result,
            _ = interrupt.recv() => signals += 1,
            _ = terminate.recv() => signals += 1,
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        if signals > 0 || data.join(STOP_FILE).exists() {
            cancel.cancel();
        }
    }

    Err(Failure::failed(
        "the drill was aborted: the fault is healed, and there is no report",
    ))
}

/// Asks the drill that runs with the directory `data` to stop, by writing a file that the drill polls, and returns
/// without waiting. Works without the control plane. Fails if no drill is running.
pub fn request_stop(data: &Path) -> Result<(), Failure> {
    if DrillLock::try_acquire(data)?.is_some() {
        return Err(Failure::failed(format!(
            "no drill is running on the platform in {}",
            data.display()
        )));
    }
    fs::write(data.join(STOP_FILE), "")
        .map_err(|error| Failure::because("cannot write the stop request", &error))
}
