//! Release artifacts: a tar package with a project's files and metadata, stored as a signed OCI image.

mod digest;
mod error;
mod files;
mod junit;
mod layout;
mod libraries;
mod metadata;
mod metered;
mod package;
pub mod registry;

pub use digest::sha256_of_file;
pub use error::{ArtifactError, JunitError};
pub use files::read_text;
pub use junit::summarize_tests;
pub use layout::{Layout, LayoutIndex, SignedImage};
pub use metadata::{BuildOutputs, Metadata};
pub use package::{
    PACKAGE_BYTES_MAX, extract, flush, pack, pack_source, read_metadata, unpack, validate,
};
