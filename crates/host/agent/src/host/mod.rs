//! The machine itself: its addresses, load and disk space, and its installed versions of Dujiang.

pub(crate) mod addresses;
pub(crate) mod disk_reserve;
pub(crate) mod stats;
pub(crate) mod versions;
