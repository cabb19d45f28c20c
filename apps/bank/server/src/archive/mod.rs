//! Reads the archive, which has the entries of old months as Parquet files. `functions/archive.sql` describes how a
//! month gets there, and `jobs::archive` moves it.

pub(crate) mod file;
pub(crate) mod history;
