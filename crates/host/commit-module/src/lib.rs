//! The commit module: a PostgreSQL library under which an application's commit stays invisible until the sync set has
//! it. Whatever a session can read is then replicated, so a read needs no proof.
//!
//! PostgreSQL already hides a commit while the commit waits for a standby. [`commit`] keeps a session from skipping or
//! ending that wait, and [`sync_set`] keeps a reload from changing what the wait is for.
//!
//! # Safety
//! One build serves the major versions that the agent lists, because [`sys`] declares only what they have in common.
//! Each PostgreSQL process has one thread. An error in PostgreSQL jumps over Rust's frames, so no value with a
//! destructor is alive during a call that can raise one.

mod commit;
mod magic;
mod sync_set;
mod sys;

use std::ffi::{c_int, c_void};
use std::ptr;

/// PostgreSQL calls this function once, after it has loaded the library.
#[unsafe(no_mangle)]
pub extern "C" fn _PG_init() {
    commit::init();
    sync_set::init();

    // SAFETY: The callback has the declared type, and ignores its argument.
    unsafe { sys::RegisterXactCallback(on_transaction, ptr::null_mut()) };
}

extern "C" fn on_transaction(event: c_int, _: *mut c_void) {
    match event {
        sys::XACT_EVENT_PRE_COMMIT => {
            sync_set::before_commit();
            commit::begin();
        }
        sys::XACT_EVENT_COMMIT | sys::XACT_EVENT_ABORT => commit::end(),
        _ => {}
    }
}
