//! Tells whether a rename in a shared volume would move a directory below which a file is open for writing.
//!
//! s3fs would upload such a file to its old path. FUSE names an open file by its node, but the source of a rename by
//! its parent and name, so the relay must remember where each node is.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;

use nix::libc::{O_ACCMODE, O_RDONLY};

use crate::bucket::fuse::{
    ARGUMENTS, BATCH_FORGET, CODE, CREATE, FORGET, LOOKUP, MKDIR, MKNOD, NODE, OPEN, RELEASE,
    RENAME, UNIQUE, u32_at, u64_at,
};

/// The size of `fuse_out_header`, which the results of a reply follow.
const RESULTS: usize = 16;
/// The size of `fuse_entry_out`, which the handle follows in the reply to `CREATE`.
const ENTRY_BYTES: usize = 128;

/// A name in a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Place {
    parent: u64,
    name: Vec<u8>,
}

impl Place {
    fn read(parent: u64, request: &[u8], offset: usize) -> Option<Self> {
        let name = request.get(offset..)?.split(|byte| *byte == 0).next()?;
        Some(Self {
            parent,
            name: name.to_vec(),
        })
    }
}

#[derive(Debug)]
struct Node {
    place: Place,
    /// The number of replies that have named the node, less the number that the kernel has forgotten.
    lookups: u64,
}

/// A request that awaits its reply. `Create` and `Open` open a file for writing.
#[derive(Debug)]
enum Pending {
    Lookup(Place),
    Create(Place),
    Open { node: u64 },
    Rename { from: Place, to: Place },
}

/// The files of one mount that are open for writing, and the nodes that the kernel knows.
#[derive(Debug, Default)]
pub(super) struct OpenFiles {
    nodes: BTreeMap<u64, Node>,
    /// The node and the handle of each file that is open for writing.
    writers: BTreeSet<(u64, u64)>,
    pending: BTreeMap<u64, Pending>,
}

impl OpenFiles {
    /// Notes a request. Returns false for the rename of a directory below which a file is open for writing.
    pub(super) fn admit(&mut self, request: &[u8]) -> bool {
        match (self.note_request(request), u64_at(request, UNIQUE)) {
            (Some(Pending::Rename { from, .. }), _) if self.has_writer_below(&from) => false,
            (Some(pending), Some(unique)) => {
                self.pending.insert(unique, pending);
                true
            }
            _ => true,
        }
    }

    /// Notes a reply of s3fs. The kernel must not have received the reply yet.
    pub(super) fn note_reply(&mut self, reply: &[u8]) {
        let pending = u64_at(reply, UNIQUE).and_then(|unique| self.pending.remove(&unique));
        if u32_at(reply, CODE) != Some(0) {
            return;
        }

        match (pending, u64_at(reply, RESULTS)) {
            // The node 0 stands for a name that does not exist.
            (Some(Pending::Lookup(place)), Some(node @ 1..)) => self.remember(node, place),
            (Some(Pending::Create(place)), Some(node)) => {
                self.remember(node, place);
                let handle = u64_at(reply, RESULTS + ENTRY_BYTES);
                self.writers.extend(handle.map(|handle| (node, handle)));
            }
            (Some(Pending::Open { node }), Some(handle)) => {
                self.writers.insert((node, handle));
            }
            (Some(Pending::Rename { from, to }), _) => {
                for node in self.nodes.values_mut().filter(|node| node.place == from) {
                    node.place.clone_from(&to);
                }
            }
            _ => {}
        }
    }

    /// Applies a request that ends a node or a handle, or returns what the request's reply will change.
    fn note_request(&mut self, request: &[u8]) -> Option<Pending> {
        let node = u64_at(request, NODE)?;
        let argument = |offset: usize| u64_at(request, ARGUMENTS + offset);
        let place = |parent: u64, offset: usize| Place::read(parent, request, ARGUMENTS + offset);
        let is_for_writing = u32_at(request, ARGUMENTS)
            .is_some_and(|flags| flags.cast_signed() & O_ACCMODE != O_RDONLY);

        match u32_at(request, CODE)? {
            LOOKUP => return place(node, 0).map(Pending::Lookup),
            MKDIR => return place(node, 8).map(Pending::Lookup),
            CREATE if is_for_writing => return place(node, 16).map(Pending::Create),
            CREATE | MKNOD => return place(node, 16).map(Pending::Lookup),
            OPEN if is_for_writing => return Some(Pending::Open { node }),
            RENAME => {
                let from = place(node, 8)?;
                let to = place(argument(0)?, 8 + from.name.len() + 1)?;
                return Some(Pending::Rename { from, to });
            }
            RELEASE => {
                self.writers.remove(&(node, argument(0)?));
            }
            FORGET => self.forget(node, argument(0)?),
            BATCH_FORGET => {
                for offset in (8..request.len().saturating_sub(ARGUMENTS)).step_by(16) {
                    self.forget(argument(offset)?, argument(offset + 8)?);
                }
            }
            _ => {}
        }
        None
    }

    fn remember(&mut self, node: u64, place: Place) {
        let known = self.nodes.entry(node).or_insert(Node { place, lookups: 0 });
        known.lookups += 1;
    }

    fn forget(&mut self, node: u64, lookups: u64) {
        if let Some(known) = self.nodes.get_mut(&node) {
            known.lookups = known.lookups.saturating_sub(lookups);
            if known.lookups == 0 {
                self.nodes.remove(&node);
            }
        }
    }

    /// Also counts a file that s3fs is still opening.
    fn has_writer_below(&self, directory: &Place) -> bool {
        let place_of = |node: u64| self.nodes.get(&node).map(|known| &known.place);
        let open = self.writers.iter().filter_map(|(node, _)| place_of(*node));
        let opening = self.pending.values().filter_map(|pending| match pending {
            Pending::Create(place) => Some(place),
            Pending::Open { node } => place_of(*node),
            Pending::Lookup(_) | Pending::Rename { .. } => None,
        });

        open.chain(opening).any(|file| {
            successors(place_of(file.parent), |place| place_of(place.parent))
                .take(self.nodes.len())
                .any(|place| place == directory)
        })
    }
}

#[cfg(test)]
mod tests {
    use nix::libc::O_WRONLY;

    use super::*;

    const ROOT: u64 = 1;
    const ALBUM: u64 = 2;
    const YEAR: u64 = 3;
    const PHOTO: u64 = 4;
    const HANDLE: u64 = 7;

    fn request(opcode: u32, node: u64, arguments: &[u8]) -> Vec<u8> {
        let mut message = vec![0; ARGUMENTS];
        message[CODE..UNIQUE].copy_from_slice(&opcode.to_ne_bytes());
        message[NODE..NODE + 8].copy_from_slice(&node.to_ne_bytes());
        message.extend(arguments);
        message
    }

    /// Passes a request and its successful reply, which starts with `result`. Returns false if the request is refused.
    fn call(files: &mut OpenFiles, opcode: u32, node: u64, arguments: &[u8], result: u64) -> bool {
        let mut reply = vec![0; RESULTS];
        reply.extend(result.to_ne_bytes());
        reply.resize(RESULTS + ENTRY_BYTES, 0);
        reply.extend(HANDLE.to_ne_bytes());

        let is_admitted = files.admit(&request(opcode, node, arguments));
        files.note_reply(&reply);
        is_admitted
    }

    fn rename(files: &mut OpenFiles, parent: u64, from: &str, to: &str) -> bool {
        let mut arguments = parent.to_ne_bytes().to_vec();
        arguments.extend(format!("{from}\0{to}\0").bytes());
        call(files, RENAME, parent, &arguments, 0)
    }

    /// A mount in which `album/year/photo` has been created, and is open for writing.
    fn mount() -> OpenFiles {
        let mut files = OpenFiles::default();
        call(&mut files, LOOKUP, ROOT, b"album\0", ALBUM);
        call(&mut files, MKDIR, ALBUM, b"\0\0\0\0\0\0\0\0year\0", YEAR);

        let mut arguments = O_WRONLY.to_ne_bytes().to_vec();
        arguments.resize(16, 0);
        arguments.extend(b"photo\0");
        call(&mut files, CREATE, YEAR, &arguments, PHOTO);
        files
    }

    #[test]
    fn refuses_only_the_directories_above_a_writer() {
        let files = &mut mount();
        assert!(!rename(files, ROOT, "album", "new"));
        assert!(!rename(files, ALBUM, "year", "new"));
        assert!(rename(files, ROOT, "year", "other"));
        assert!(rename(files, YEAR, "photo", "picture"));

        call(files, RELEASE, PHOTO, &HANDLE.to_ne_bytes(), 0);
        call(files, OPEN, PHOTO, &O_RDONLY.to_ne_bytes(), HANDLE);
        assert!(rename(files, ROOT, "album", "new"));

        call(files, OPEN, PHOTO, &O_WRONLY.to_ne_bytes(), HANDLE + 1);
        assert!(!rename(files, ROOT, "new", "album"));
    }

    #[test]
    fn forgets_the_nodes_that_the_kernel_forgets() {
        let files = &mut mount();
        call(files, LOOKUP, ROOT, b"album\0", ALBUM);
        call(files, FORGET, PHOTO, &1_u64.to_ne_bytes(), 0);

        let batch = [2, YEAR, 1, ALBUM, 1].map(u64::to_ne_bytes).concat();
        call(files, BATCH_FORGET, 0, &batch, 0);
        assert_eq!(files.nodes.keys().collect::<Vec<_>>(), [&ALBUM]);
    }
}
