//! Pins `synchronous_standby_names` to the agent's value, in the processes that release waiting commits.
//!
//! If that parameter becomes empty, the checkpointer releases all commits. If it names another standby, a WAL sender
//! does. While `dujiang.pin_sync_set` is on, these processes take the value from the file `sync_set` beside
//! `postgresql.conf` instead, with a priority above every configuration file. Sessions still see an override, so the
//! agent finds and reports it.

use std::ffi::{CStr, CString, OsStr, c_void};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::{fs, ptr};

use crate::sys;

const NAMES: &CStr = c"synchronous_standby_names";

/// The value of `dujiang.pin_sync_set`, which PostgreSQL writes.
static IS_PINNED: AtomicBool = AtomicBool::new(false);
static HAS_COMMITTED: AtomicBool = AtomicBool::new(false);

pub(crate) fn init() {
    // SAFETY: The strings and the variable are static, and the other hooks are optional.
    unsafe {
        sys::DefineCustomBoolVariable(
            c"dujiang.pin_sync_set".as_ptr(),
            c"Makes commits wait for the agent's sync set, even if synchronous_standby_names is overridden.".as_ptr(),
            ptr::null(),
            IS_PINNED.as_ptr(),
            false,
            sys::PGC_SIGHUP,
            0,
            ptr::null(),
            on_reload,
            ptr::null(),
        );
    }
}

/// Pins the value in a new WAL sender, whose first transaction is its login.
pub(crate) fn before_commit() {
    // SAFETY: The variable does not change after the login has begun.
    if unsafe { sys::am_walsender } && !HAS_COMMITTED.swap(true, Relaxed) && IS_PINNED.load(Relaxed)
    {
        pin();
    }
}

/// PostgreSQL assigns each parameter of the file at each reload, even an unchanged one.
extern "C" fn on_reload(is_pinned: bool, _: *mut c_void) {
    // SAFETY: These variables do not change after the login has begun.
    let releases_commits =
        unsafe { sys::IsUnderPostmaster && (sys::am_walsender || sys::MyProcPort.is_null()) };
    if !releases_commits || sys::IsTransactionOrTransactionBlock() {
        return;
    }

    if is_pinned {
        pin();
    } else if has_explicit_names() {
        // After a rollback, an agent that does not know the file `sync_set` must be able to change the set.
        set_names(None);
    }
}

fn main_file() -> PathBuf {
    sys::with_parameter(c"config_file", |path| OsStr::from_bytes(path).into())
}

/// Keeps the last value if the file is unreadable.
fn pin() {
    let names = fs::read(main_file().with_file_name("sync_set"));
    if let Some(names) = names.ok().and_then(|names| CString::new(names).ok()) {
        set_names(Some(&names));
    }
}

/// Whether `postgresql.conf` sets the parameter. An emptied or replaced file does not.
fn has_explicit_names() -> bool {
    fs::read(main_file()).is_ok_and(|text| {
        let mut lines = text.split(|byte| *byte == b'\n');
        lines.any(|line| line.starts_with(NAMES.to_bytes()))
    })
}

fn set_names(names: Option<&CStr>) {
    // SAFETY: At the level `LOG`, a refused value is only logged, and the last value stays.
    unsafe { sys::set_parameter(NAMES, names, sys::PGC_SIGHUP, sys::GUC_ACTION_SET, sys::LOG) };
}
