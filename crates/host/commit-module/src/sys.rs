//! The parts of PostgreSQL's headers and of Linux's C library that the module uses.
//!
//! No structure of the server is among them. Before the agent lists another major version, compare each declaration
//! with that version's `access/xact.h`, `access/xlog.h`, `miscadmin.h`, `postmaster/postmaster.h` and `utils/guc.h`.

use std::ffi::{CStr, c_char, c_int, c_ulong, c_void};
use std::ptr;

pub(crate) const XACT_EVENT_COMMIT: c_int = 0;
pub(crate) const XACT_EVENT_ABORT: c_int = 2;
pub(crate) const XACT_EVENT_PRE_COMMIT: c_int = 5;
pub(crate) const SYNCHRONOUS_COMMIT_REMOTE_FLUSH: c_int = 3;

pub(crate) const PGC_SIGHUP: c_int = 2;
pub(crate) const PGC_USERSET: c_int = 6;
pub(crate) const PGC_S_SESSION: c_int = 13;
pub(crate) const GUC_ACTION_SET: c_int = 0;
pub(crate) const GUC_ACTION_LOCAL: c_int = 1;

pub(crate) const LOG: c_int = 15;
pub(crate) const ERROR: c_int = 21;

unsafe extern "C" {
    pub(crate) static IsUnderPostmaster: bool;
    pub(crate) static PostmasterPid: c_int;
    pub(crate) static MyProcPort: *const c_void;
    pub(crate) static am_walsender: bool;
    pub(crate) static mut postmaster_alive_fds: [c_int; 2];
    pub(crate) static mut ProcDiePending: c_int;
    pub(crate) static mut QueryCancelPending: c_int;
    pub(crate) static mut XactLastRecEnd: u64;
    pub(crate) static mut synchronous_commit: c_int;

    pub(crate) safe fn GetTopTransactionIdIfAny() -> u32;
    pub(crate) safe fn IsTransactionOrTransactionBlock() -> bool;
    pub(crate) safe fn SPI_inside_nonatomic_context() -> bool;
    pub(crate) fn RegisterXactCallback(
        callback: extern "C" fn(c_int, *mut c_void),
        argument: *mut c_void,
    );

    fn GetConfigOption(name: *const c_char, missing_ok: bool, restrict: bool) -> *const c_char;
    fn set_config_option(
        name: *const c_char,
        value: *const c_char,
        context: c_int,
        source: c_int,
        action: c_int,
        change_value: bool,
        error_level: c_int,
        is_reload: bool,
    ) -> c_int;
    pub(crate) fn DefineCustomBoolVariable(
        name: *const c_char,
        short_description: *const c_char,
        long_description: *const c_char,
        value: *mut bool,
        boot_value: bool,
        context: c_int,
        flags: c_int,
        check_hook: *const c_void,
        assign_hook: extern "C" fn(bool, *mut c_void),
        show_hook: *const c_void,
    );
}

pub(crate) const SIGINT: c_int = 2;
pub(crate) const SIGKILL: c_int = 9;
pub(crate) const SIGTERM: c_int = 15;
pub(crate) const SIG_BLOCK: c_int = 0;
pub(crate) const SIG_UNBLOCK: c_int = 1;
pub(crate) const PR_SET_PDEATHSIG: c_int = 1;

/// `sigset_t`, whose bit *n* − 1 stands for the signal *n*.
pub(crate) type SignalSet = [c_ulong; 16];

unsafe extern "C" {
    pub(crate) safe fn getppid() -> c_int;
    pub(crate) safe fn raise(signal: c_int) -> c_int;
    pub(crate) safe fn sigprocmask(
        how: c_int,
        set: &SignalSet,
        old: Option<&mut SignalSet>,
    ) -> c_int;
    pub(crate) fn prctl(option: c_int, ...) -> c_int;
}

/// Passes the value of the parameter `name` to `read`. An unknown parameter is empty.
pub(crate) fn with_parameter<T>(name: &CStr, read: impl FnOnce(&[u8]) -> T) -> T {
    // SAFETY: With these arguments, the call raises no error. The result is null, or a string that stays valid until the
    // next use of a parameter.
    unsafe {
        let value = GetConfigOption(name.as_ptr(), true, false);
        read(if value.is_null() {
            b""
        } else {
            CStr::from_ptr(value).to_bytes()
        })
    }
}

/// Changes a parameter as `SET` does, or as `RESET` does if `value` is `None`.
///
/// # Safety
/// If `error_level` is [`ERROR`], no caller may hold a value with a destructor.
pub(crate) unsafe fn set_parameter(
    name: &CStr,
    value: Option<&CStr>,
    context: c_int,
    action: c_int,
    error_level: c_int,
) {
    let (name, value) = (name.as_ptr(), value.map_or(ptr::null(), CStr::as_ptr));

    // SAFETY: PostgreSQL copies the value. The caller allows for the error.
    unsafe {
        set_config_option(
            name,
            value,
            context,
            PGC_S_SESSION,
            action,
            true,
            error_level,
            false,
        )
    };
}
