//! Converts real archives and disks. Needs qemu-img, e2fsprogs, util-linux, GNU tar and the decompressors, but not root.

#![cfg(test)]

mod archives;
mod disks;
mod fixture;
