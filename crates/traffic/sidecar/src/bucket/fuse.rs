//! The layout of FUSE messages.
//!
//! The offsets of the fields are those of `<linux/fuse.h>`, which only ever appends fields.

/// The offset of the opcode in a request, and of the error in a reply.
pub(super) const CODE: usize = 4;
/// The offset of the number that a request and its reply share.
pub(super) const UNIQUE: usize = 8;
/// The offset of the node to which a request applies.
pub(super) const NODE: usize = 16;
/// The size of `fuse_in_header`, which the arguments of a request follow.
pub(super) const ARGUMENTS: usize = 40;

pub(super) const LOOKUP: u32 = 1;
pub(super) const FORGET: u32 = 2;
pub(super) const SETATTR: u32 = 4;
pub(super) const SYMLINK: u32 = 6;
pub(super) const MKNOD: u32 = 8;
pub(super) const MKDIR: u32 = 9;
/// The protocol version of libfuse 2 has no `RENAME2`.
pub(super) const RENAME: u32 = 12;
pub(super) const OPEN: u32 = 14;
pub(super) const WRITE: u32 = 16;
pub(super) const RELEASE: u32 = 18;
pub(super) const CREATE: u32 = 35;
pub(super) const BATCH_FORGET: u32 = 42;

pub(super) fn u32_at(message: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(*message.get(offset..)?.first_chunk()?))
}

pub(super) fn u64_at(message: &[u8], offset: usize) -> Option<u64> {
    Some(u64::from_ne_bytes(*message.get(offset..)?.first_chunk()?))
}
