//! The control plane's access to a `BackupRepository`, and the formats of what it stores there (ADR 0095).
//!
//! The S3 gateway shares [`signature`] and [`xml`].

mod bucket;
pub mod cipher;
mod compression;
mod directory;
mod error;
mod repository;
pub mod signature;
mod store_backup;
pub mod xml;

pub use error::Error;
pub use repository::Repository;
pub use store_backup::StoreBackup;
