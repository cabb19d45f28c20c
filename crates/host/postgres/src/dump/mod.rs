//! Loads and writes plain dumps (ADR 0100).
//!
//! A dump is untrusted. It never reaches psql, whose commands run programs and read files, and no superuser runs its SQL.

mod export;
mod external;
mod load;
mod public_grants;
mod reader;
mod statements;

pub(crate) use load::{check_empty, restore};
pub use reader::{DumpError, check};
