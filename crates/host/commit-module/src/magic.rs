//! The magic block, by which PostgreSQL checks that a library was built for it (`fmgr.h`).

use std::ffi::{c_char, c_int, c_void};
use std::mem::offset_of;
use std::ptr;

use crate::sys;

/// The first major version whose block has the fields `name` and `version`.
const NAMED_SINCE: c_int = 18;

#[repr(C)]
struct Magic {
    length: c_int,
    major_times_100: c_int,
    function_arguments_max: c_int,
    index_keys_max: c_int,
    name_bytes: c_int,
    is_float8_by_value: c_int,
    product: [u8; 32],
    name: *const c_char,
    version: *const c_char,
}

/// Returns a block for the server's own major version, with the constants of an unmodified 64-bit build.
#[unsafe(no_mangle)]
extern "C" fn Pg_magic_func() -> *const c_void {
    let number = sys::with_parameter(c"server_version_num", |text| {
        str::from_utf8(text).ok()?.parse::<c_int>().ok()
    });
    let major = number.unwrap_or_default() / 10_000;
    let length = if major < NAMED_SINCE {
        offset_of!(Magic, name)
    } else {
        size_of::<Magic>()
    };

    let mut product = [0; 32];
    product[..10].copy_from_slice(b"PostgreSQL");

    // PostgreSQL keeps the pointer.
    Box::into_raw(Box::new(Magic {
        length: length.try_into().unwrap_or_default(),
        major_times_100: major * 100,
        function_arguments_max: 100,
        index_keys_max: 32,
        name_bytes: 64,
        is_float8_by_value: 1,
        product,
        name: c"dujiang_commit".as_ptr(),
        version: ptr::null(),
    }))
    .cast()
}
