//! Makes an application's commit wait for the sync set, and lets nothing in the session end that wait.
//!
//! `SyncRepWaitForLSN` in PostgreSQL's `syncrep.c` returns early, and so reveals the commit, in these cases:
//!
//! | Case | Remedy |
//! |---|---|
//! | `synchronous_commit` is below `on` | It is raised for the commit. |
//! | The transaction has an ID, but has written no WAL | It is marked as having written. |
//! | The statement is cancelled, or the session is terminated | Both signals are blocked. |
//! | The postmaster dies | The kernel kills the session, whose transaction then stays in progress. |
//! | No standby is configured | See [`crate::sync_set`]. |

use std::ffi::c_ulong;
use std::os::fd::IntoRawFd as _;
use std::os::unix::net::UnixDatagram;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI32};

use crate::sys::{self, SIGINT, SIGKILL, SIGTERM, SignalSet};

const INTERRUPTIONS: SignalSet = {
    let mut set = [0; 16];
    set[0] = 1 << (SIGINT - 1) | 1 << (SIGTERM - 1);
    set
};

/// A socket that never has data, as the pipe from a living postmaster.
static SILENT_SOCKET: AtomicI32 = AtomicI32::new(-1);
static IS_COMMITTING: AtomicBool = AtomicBool::new(false);
static IS_IN_PROCEDURE: AtomicBool = AtomicBool::new(false);

pub(crate) fn init() {
    let socket = UnixDatagram::unbound()
        .and_then(|socket| socket.set_nonblocking(true).map(|()| socket))
        .expect("a starting postmaster can open a socket");
    SILENT_SOCKET.store(socket.into_raw_fd(), Relaxed);
}

/// Whether the session has logged in as the application. Only a superuser can change that name, and the name of an
/// application has no underscore.
fn is_application() -> bool {
    sys::with_parameter(c"session_authorization", |role| {
        role != b"dujiang" && !role.starts_with(b"dujiang_")
    })
}

/// Runs before the commit record is written, and after the last code that the transaction can choose, such as a deferred
/// trigger.
pub(crate) fn begin() {
    // SAFETY: The variable does not change after the start of a process.
    let has_client = unsafe { !sys::MyProcPort.is_null() };
    if !has_client || sys::GetTopTransactionIdIfAny() == 0 {
        return;
    }

    // SAFETY: No signal handler uses the variable.
    if unsafe { sys::synchronous_commit } < sys::SYNCHRONOUS_COMMIT_REMOTE_FLUSH {
        // The agent must be able to write while no standby answers.
        if !is_application() {
            return;
        }

        let (name, value) = (c"synchronous_commit", Some(c"on"));
        // SAFETY: Neither this function nor its caller holds a value with a destructor.
        unsafe {
            sys::set_parameter(
                name,
                value,
                sys::PGC_USERSET,
                sys::GUC_ACTION_LOCAL,
                sys::ERROR,
            );
        }
    }

    // SAFETY: The position is only compared with zero before the commit record or the abort record replaces it.
    unsafe { sys::XactLastRecEnd = sys::XactLastRecEnd.max(1) };

    die_with_postmaster();
    defer_interruptions();
    IS_IN_PROCEDURE.store(sys::SPI_inside_nonatomic_context(), Relaxed);
    IS_COMMITTING.store(true, Relaxed);
}

/// Runs when the commit is visible, or when the transaction has failed.
pub(crate) fn end() {
    if !IS_COMMITTING.swap(false, Relaxed) {
        return;
    }

    sys::sigprocmask(sys::SIG_UNBLOCK, &INTERRUPTIONS, None);

    // A cancellation came too late, and its error would make the commit look failed. A procedure has more to cancel.
    if !IS_IN_PROCEDURE.load(Relaxed) {
        // SAFETY: The variable is a `volatile sig_atomic_t`.
        unsafe { (&raw mut sys::QueryCancelPending).write_volatile(0) };
    }
}

fn defer_interruptions() {
    sys::sigprocmask(sys::SIG_BLOCK, &INTERRUPTIONS, None);

    // A signal that has already set its flag is sent again, and stays pending.
    for (flag, signal) in [
        (&raw mut sys::QueryCancelPending, SIGINT),
        (&raw mut sys::ProcDiePending, SIGTERM),
    ] {
        // SAFETY: The flag is a `volatile sig_atomic_t`, and its handler is blocked.
        unsafe {
            if flag.read_volatile() != 0 {
                flag.write_volatile(0);
                sys::raise(signal);
            }
        }
    }
}

/// Replaces PostgreSQL's reaction to the death of the postmaster, which would finish a waiting commit while other
/// sessions still read. The pipe from the postmaster closes before the kernel sends the signal, so the session must not
/// believe the pipe.
fn die_with_postmaster() {
    let socket = SILENT_SOCKET.load(Relaxed);

    // SAFETY: PostgreSQL only polls and reads this descriptor, and takes `EAGAIN` for a living postmaster. The option of
    // `prctl` takes one signal number.
    unsafe {
        if sys::postmaster_alive_fds[0] == socket {
            return;
        }

        sys::prctl(sys::PR_SET_PDEATHSIG, c_ulong::from(SIGKILL.unsigned_abs()));
        if sys::getppid() != sys::PostmasterPid {
            sys::raise(SIGKILL);
        }
        sys::postmaster_alive_fds[0] = socket;
    }
}
