//! Backups, WAL archiving and restores with pgBackRest.
//!
//! A [`Repository`] is a replica's access to one unit's backups, an [`Archiver`] writes a primary's WAL and backups
//! there, and a [`CopyServer`] runs restored data beside the replica. These types use a replica, but the replica does
//! not depend on them.
//!
//! The agent archives WAL itself, and `archive_mode` stays off: PostgreSQL would wait for its archiver before a
//! shutdown, so an unreachable repository could delay a move.

mod adoption;
mod archiver;
mod batch;
mod copies;
mod gap_times;
mod history_files;
mod info;
mod masked;
mod pgbackrest;
mod restore;
mod segment_end;
mod segment_files;
mod slot;
mod stanzas;
mod verification;
mod verify_output;
mod wal_reader;
mod writable;

pub use archiver::Archiver;
pub use copies::{CopyServer, delete_copy, install_activated_copy, list_copies};
pub use masked::remove_unmasked_data;
pub use pgbackrest::{Repository, pgbackrest_program};
pub use restore::{restore, restore_masked};
pub use slot::drop_archive_slot;
