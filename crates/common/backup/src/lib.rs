//! Access to a `BackupRepository`, for the control plane's records and for application files.

pub mod application_files;
mod bucket;
pub mod cipher;
pub mod compression;
mod directory;
mod error;
pub mod file_usage;
mod repository;

pub use compression::OBJECT_BYTES_MAX;
pub use error::Error;
pub use repository::Repository;
