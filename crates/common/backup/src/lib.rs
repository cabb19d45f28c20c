//! The control plane's access to a `BackupRepository`, and the formats of what it stores there (ADR 0095).

pub mod application_files;
mod bucket;
pub mod cipher;
mod compression;
mod directory;
mod error;
mod repository;
mod store_backup;

pub use error::Error;
pub use repository::Repository;
pub use store_backup::StoreBackup;
