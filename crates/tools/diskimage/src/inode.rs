//! The parts of "ext4 Data Structures and Algorithms" (Linux manual) that `ext4-view` lacks.
//!
//! It exposes neither link counts nor extended attributes, and it takes an unwritten extent, which fallocate(2) creates,
//! for a written one of another length. Databases preallocate their files, so this module maps extents itself.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt as _;
use std::rc::Rc;

use crate::error::Error;
use crate::format::le;
use crate::partition::Partition;

const INCOMPAT_RECOVER: u64 = 0x4;
const INCOMPAT_64BIT: u64 = 0x80;
const EXTENTS_FL: u64 = 0x8_0000;
const EXTENT_MAGIC: u64 = 0xf30a;
const XATTR_MAGIC: u64 = 0xea02_0000;
/// The largest length of a written ext4 extent, in blocks. A greater value marks an unwritten extent.
const WRITTEN_BLOCKS_MAX: u64 = 32768;
/// The most nodes that are read from one file's ext4 extent tree. A larger tree is rejected as invalid, which limits
/// the memory that a crafted disk can take.
const EXTENT_NODES_MAX: u32 = 16384;

/// An ext2, ext3 or ext4 file system in a partition of a raw disk, whose superblock has passed basic checks. It gives
/// access to inodes and file contents without mounting.
#[derive(Clone)]
pub(crate) struct Volume {
    disk: Rc<File>,
    start: u64,
    pub(crate) length: u64,
    superblock: Rc<[u8]>,
}

pub(crate) struct Inode {
    pub(crate) links: u64,
    pub(crate) has_xattrs: bool,
    /// The root of the file's extent tree, which says where its data lies on the disk; `None` if the file uses the
    /// older block map instead.
    pub(crate) extent_root: Option<Vec<u8>>,
}

/// A contiguous run of a file's written data in an ext4 file system: its offset in the file, its offset in the
/// partition, and its length, all in bytes.
struct Extent {
    logical: u64,
    physical: u64,
    length: u64,
}

impl Volume {
    /// Opens the ext file system in a partition, and validates the superblock fields from which `ext4-view` calculates
    /// its memory allocations.
    pub(crate) fn open(disk: Rc<File>, partition: &Partition) -> Result<Self, Error> {
        let Partition {
            name,
            start,
            length,
            ..
        } = partition;
        let mut volume = Self {
            disk,
            start: *start,
            length: *length,
            superblock: Rc::new([]),
        };

        volume.superblock = volume.bytes(1024, 1024).map_err(Error::corrupt)?.into();
        let field = |offset| le(&volume.superblock, offset, 4);
        if field(0x18) > 6 || field(0x20) < 256 || field(0x28) == 0 {
            return Err(Error::corrupt(format!(
                "the superblock of {name} is invalid"
            )));
        }

        let size = (field(0x150) << 32 | field(0x4)).saturating_mul(volume.block_size());
        if size > *length {
            return Err(Error::corrupt(format!(
                "the file system needs {size} bytes, but {name} has {length}"
            )));
        }

        Ok(volume)
    }

    /// Whether the file system's journal has changes that its blocks do not reflect yet, because it was not unmounted
    /// cleanly. The import does not read such a file system.
    pub(crate) fn needs_recovery(&self) -> bool {
        le(&self.superblock, 0x60, 4) & INCOMPAT_RECOVER != 0
    }

    fn block_size(&self) -> u64 {
        1024 << le(&self.superblock, 0x18, 4)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        if offset.saturating_add(buffer.len() as u64) > self.length {
            return Err(io::Error::other(format!(
                "offset {offset} is beyond the end of the partition"
            )));
        }
        self.disk.read_exact_at(buffer, self.start + offset)
    }

    fn bytes(&self, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        let mut data = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        self.read_at(offset, &mut data).map(|()| data)
    }

    pub(crate) fn inode(&self, number: u32) -> io::Result<Inode> {
        let field = |offset, length| le(&self.superblock, offset, length);
        let block_size = self.block_size();
        let per_group = field(0x28, 4);
        let inode_size = field(0x58, 2);
        let descriptor_size = if field(0x60, 4) & INCOMPAT_64BIT == 0 {
            32
        } else {
            field(0xfe, 2)
        };

        let index = u64::from(number.saturating_sub(1));
        // The group descriptors start in the block after the superblock.
        let descriptor = self.bytes(
            block_size.max(2048) + index / per_group * descriptor_size,
            descriptor_size,
        )?;
        let table =
            (le(&descriptor, 0x28, 4) << 32 | le(&descriptor, 0x8, 4)).saturating_mul(block_size);
        let data = self.bytes(
            table.saturating_add(index % per_group * inode_size),
            inode_size,
        )?;

        let xattrs = 128 + usize::try_from(le(&data, 0x80, 2)).map_err(io::Error::other)?;
        Ok(Inode {
            links: le(&data, 0x1a, 2),
            has_xattrs: le(&data, 0x68, 4) != 0
                || (le(&data, xattrs, 4) == XATTR_MAGIC && le(&data, xattrs + 4, 4) != 0),
            extent_root: if le(&data, 0x20, 4) & EXTENTS_FL == 0 {
                None
            } else {
                data.get(0x28..0x64).map(<[u8]>::to_vec)
            },
        })
    }

    /// Returns a reader for the content of the file whose extent tree has the root `extent_root`. Holes and unwritten
    /// extents read as zeros. So does everything after the file's end, so the caller must stop at the file's size.
    pub(crate) fn content(&self, extent_root: &[u8]) -> io::Result<Content> {
        let mut extents = Vec::new();
        self.collect(
            extent_root,
            le(extent_root, 6, 2).min(5),
            &mut extents,
            &mut 0,
        )?;
        extents.reverse();

        Ok(Content {
            volume: self.clone(),
            extents,
            position: 0,
        })
    }

    fn collect(
        &self,
        node: &[u8],
        depth: u64,
        extents: &mut Vec<Extent>,
        nodes: &mut u32,
    ) -> io::Result<()> {
        *nodes += 1;
        if le(node, 0, 2) != EXTENT_MAGIC || le(node, 6, 2) != depth || *nodes > EXTENT_NODES_MAX {
            return Err(io::Error::other("the extent tree is invalid"));
        }

        let block_size = self.block_size();
        for (entry, _) in node
            .as_chunks::<12>()
            .0
            .iter()
            .skip(1)
            .zip(0..le(node, 2, 2))
        {
            if depth > 0 {
                let child = self.bytes(le(entry, 4, 6) * block_size, block_size)?;
                self.collect(&child, depth - 1, extents, nodes)?;
            } else if le(entry, 4, 2) <= WRITTEN_BLOCKS_MAX {
                let logical = le(entry, 0, 4) * block_size;
                if extents
                    .last()
                    .is_some_and(|last| last.logical + last.length > logical)
                {
                    return Err(io::Error::other("the extents overlap"));
                }

                let physical = (le(entry, 6, 2) << 32 | le(entry, 8, 4)) * block_size;
                extents.push(Extent {
                    logical,
                    physical,
                    length: le(entry, 4, 2) * block_size,
                });
            }
        }

        Ok(())
    }
}

impl ext4_view::Ext4Read for Volume {
    fn read(
        &mut self,
        offset: u64,
        buffer: &mut [u8],
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        Ok(self.read_at(offset, buffer)?)
    }
}

pub(crate) struct Content {
    volume: Volume,
    /// The file's remaining written extents in reverse order, so the next extent to read is the last element.
    extents: Vec<Extent>,
    position: u64,
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self
            .extents
            .pop_if(|extent| extent.logical + extent.length <= self.position)
            .is_some()
        {}

        let (end, physical) = match self.extents.last() {
            Some(extent) if extent.logical > self.position => (extent.logical, None),
            Some(extent) => (
                extent.logical + extent.length,
                Some(
                    extent
                        .physical
                        .saturating_add(self.position - extent.logical),
                ),
            ),
            None => (u64::MAX, None),
        };

        let length = usize::try_from(end - self.position)
            .unwrap_or(usize::MAX)
            .min(buffer.len());
        match physical {
            Some(offset) => self.volume.read_at(offset, &mut buffer[..length])?,
            None => buffer[..length].fill(0),
        }

        self.position += length as u64;
        Ok(length)
    }
}
