//! The system call filter of a sandbox: classic BPF over `struct seccomp_data`, as in seccomp(2).
//!
//! In a user namespace of its own, a program would have every capability, and reach kernel code that is meant for root.

use std::{env, io};

use nix::libc;

const LOAD_WORD: u16 = 0x20;
const JUMP_IF_EQUAL: u16 = 0x15;
const JUMP_IF_SET: u16 = 0x45;
const RETURN: u16 = 0x06;

const NUMBER_OFFSET: u32 = 0;
const ARCHITECTURE_OFFSET: u32 = 4;
/// The lower half of the first argument.
const FLAGS_OFFSET: u32 = 16;
/// The lower half of the second argument.
const REQUEST_OFFSET: u32 = 24;
/// `FS_IOC_RESVSP`, `FS_IOC_RESVSP64` and `FS_IOC_ZERO_RANGE` of `linux/falloc.h`.
const PREALLOCATING_IOCTLS: [u32; 3] = [0x4030_5828, 0x4030_582A, 0x4030_5839];
const AUDIT_ARCH_X86_64: u32 = 0xC000_003E;
const AUDIT_ARCH_AARCH64: u32 = 0xC000_00B7;
const X32_SYSCALL_BIT: u32 = 0x4000_0000;

const NOT_PERMITTED: u32 = libc::SECCOMP_RET_ERRNO | libc::EPERM.cast_unsigned();
const NOT_IMPLEMENTED: u32 = libc::SECCOMP_RET_ERRNO | libc::ENOSYS.cast_unsigned();
const NOT_SUPPORTED: u32 = libc::SECCOMP_RET_ERRNO | libc::EOPNOTSUPP.cast_unsigned();

/// A filter cannot read the flags of `clone3`, so the C library must fall back to `clone`. A keyring would outlast its sandbox,
/// and pass to the next application with that user ID. The operations of an `io_uring` would bypass the filter.
const UNAVAILABLE: [libc::c_long; 5] = [
    libc::SYS_io_uring_setup,
    libc::SYS_clone3,
    libc::SYS_add_key,
    libc::SYS_keyctl,
    libc::SYS_request_key,
];

/// The filter in the format of bubblewrap's `--seccomp`. Fails on an architecture whose calls it does not know.
pub(super) fn filter() -> io::Result<Vec<u8>> {
    let architecture = match env::consts::ARCH {
        "x86_64" => AUDIT_ARCH_X86_64,
        "aarch64" => AUDIT_ARCH_AARCH64,
        other => {
            return Err(io::Error::other(format!(
                "no system call filter for {other}"
            )));
        }
    };
    let number = |call: libc::c_long| u32::try_from(call).map_err(io::Error::other);

    let mut program: Vec<u8> = Vec::new();
    let mut add = |code: u16, skip_if_true: u8, skip_if_false: u8, operand: u32| {
        program.extend(code.to_ne_bytes());
        program.extend([skip_if_true, skip_if_false]);
        program.extend(operand.to_ne_bytes());
    };

    // The 32-bit interfaces have other numbers for the same calls.
    add(LOAD_WORD, 0, 0, ARCHITECTURE_OFFSET);
    add(JUMP_IF_EQUAL, 0, 2, architecture);
    add(LOAD_WORD, 0, 0, NUMBER_OFFSET);
    add(JUMP_IF_SET, 0, 1, X32_SYSCALL_BIT);
    add(RETURN, 0, 0, NOT_IMPLEMENTED);

    for call in UNAVAILABLE {
        add(JUMP_IF_EQUAL, 0, 1, number(call)?);
        add(RETURN, 0, 0, NOT_IMPLEMENTED);
    }

    // Preallocation would fill a disk between two measurements. The C library falls back to writing.
    add(JUMP_IF_EQUAL, 0, 1, number(libc::SYS_fallocate)?);
    add(RETURN, 0, 0, NOT_SUPPORTED);
    for request in PREALLOCATING_IOCTLS {
        add(JUMP_IF_EQUAL, 0, 4, number(libc::SYS_ioctl)?);
        add(LOAD_WORD, 0, 0, REQUEST_OFFSET);
        add(JUMP_IF_EQUAL, 0, 1, request);
        add(RETURN, 0, 0, NOT_SUPPORTED);
        add(LOAD_WORD, 0, 0, NUMBER_OFFSET);
    }

    add(JUMP_IF_EQUAL, 1, 0, number(libc::SYS_clone)?);
    add(JUMP_IF_EQUAL, 0, 3, number(libc::SYS_unshare)?);
    add(LOAD_WORD, 0, 0, FLAGS_OFFSET);
    add(JUMP_IF_SET, 0, 1, libc::CLONE_NEWUSER.cast_unsigned());
    add(RETURN, 0, 0, NOT_PERMITTED);
    add(RETURN, 0, 0, libc::SECCOMP_RET_ALLOW);

    Ok(program)
}
