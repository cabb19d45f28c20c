//! Loads and writes plain dumps.
//!
//! [`Dump::export`] writes the application's objects and rows as SQL that any PostgreSQL server can load. [`Dump::load`] replaces
//! them in one transaction, which also records a token. After a crash or a failover, [`Dump::has_loaded`] looks for that token.
//!
//! A dump is untrusted. It never reaches psql, whose commands run programs and read files, and no superuser runs its SQL.

mod error;
mod export;
mod external;
mod input;
mod load;
mod omitted_grants;
mod public_grants;
mod reader;
pub(crate) mod row_security;
mod settings;
mod statements;

pub use error::DumpError;
pub use load::LoadOptions;
pub(crate) use load::{check_empty, restore_own};
pub use reader::check;
pub(crate) use settings::{COPIED_SETTINGS, TUNING_SETTINGS};

use crate::replica::Replica;

/// Exports and loads plain dumps of one replica's database.
#[derive(Debug, Clone, Copy)]
pub struct Dump<'a> {
    replica: &'a Replica,
}

impl<'a> Dump<'a> {
    /// Creates an exporter and loader for the database of `replica`. A load requires the replica to be a primary.
    pub fn new(replica: &'a Replica) -> Self {
        Self { replica }
    }
}
