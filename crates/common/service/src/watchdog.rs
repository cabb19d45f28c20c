//! A software watchdog: the kernel kills this process at a deadline, unless the deadline is extended in time.
//!
//! The signal comes from a kernel timer, so it also ends a process that is stopped, deadlocked or starved.

use std::ffi::OsStr;
use std::ops::RangeInclusive;
use std::sync::mpsc;
use std::time::Duration;
use std::{io, thread};

use nix::sys::signal::{SigEvent, SigevNotify, Signal};
use nix::sys::timer::{Expiration, Timer, TimerSetTimeFlags};
use nix::time::ClockId;
use tokio::process::Command;

use crate::clock::boottime_ms;

/// How many times the deadline is checked within the time that remains.
const POLLS_PER_DEADLINE: u64 = 8;
const POLL_MS: RangeInclusive<u64> = 50..=1_000;

/// Arms the watchdog for the rest of this process's life. `extend` is called repeatedly on another thread, and
/// returns a new deadline, or `None` to keep the current deadline. Deadlines are milliseconds of `CLOCK_BOOTTIME`.
///
/// Fails if the timer or the thread cannot be created.
pub fn arm(
    deadline_ms: u64,
    mut extend: impl FnMut() -> Option<u64> + Send + 'static,
) -> io::Result<()> {
    let (sender, armed) = mpsc::channel();

    thread::Builder::new()
        .name("watchdog".to_owned())
        .spawn(move || {
            let timer = create_timer(deadline_ms);
            let _ = sender.send(timer.as_ref().map(drop).map_err(|errno| *errno));
            let Ok(timer) = timer else { return };

            // Dropping the timer would disarm it, for example if `extend` panics.
            let mut timer = std::mem::ManuallyDrop::new(timer);
            let mut deadline_ms = deadline_ms;
            loop {
                let poll_ms = deadline_ms.saturating_sub(boottime_ms()) / POLLS_PER_DEADLINE;
                let poll_ms = poll_ms.clamp(*POLL_MS.start(), *POLL_MS.end());
                thread::sleep(Duration::from_millis(poll_ms));

                // After a failure, the earlier deadline stays in force.
                if let Some(next_ms) = extend()
                    && set_deadline(&mut timer, next_ms).is_ok()
                {
                    deadline_ms = next_ms;
                }
            }
        })?;

    Ok(armed.recv().map_err(io::Error::other)??)
}

fn create_timer(deadline_ms: u64) -> nix::Result<Timer> {
    let kill = SigEvent::new(SigevNotify::SigevSignal {
        signal: Signal::SIGKILL,
        si_value: 0,
    });

    let mut timer = Timer::new(ClockId::CLOCK_BOOTTIME, kill)?;
    set_deadline(&mut timer, deadline_ms)?;
    Ok(timer)
}

fn set_deadline(timer: &mut Timer, deadline_ms: u64) -> nix::Result<()> {
    // A time of zero would disarm the timer.
    let deadline = Duration::from_millis(deadline_ms.max(1));
    timer.set(
        Expiration::OneShot(deadline.into()),
        TimerSetTimeFlags::TFD_TIMER_ABSTIME,
    )
}

/// The command for a child that the kernel kills when the spawning thread ends, so that the watchdog covers the child.
pub fn child_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("/usr/bin/setpriv");
    command
        .args(["--pdeathsig=KILL", "--"])
        .arg(program)
        .kill_on_drop(true);
    command
}
