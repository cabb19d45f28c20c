//! Release artifacts: a tar package with a project's files and metadata, stored as a signed OCI image.

mod digest;
mod error;
mod files;
mod junit;
mod layers;
mod layout;
mod libraries;
mod metadata;
mod metered;
mod package;
pub mod registry;
mod scripts;
mod timers;

pub use digest::{sha256, sha256_of_file};
pub use error::{ArtifactError, JunitError};
pub use files::read_text;
pub use junit::summarize_tests;
pub use layers::{link_layer, pack_layers};
pub use layout::{Layout, LayoutIndex, SignedImage};
pub use metadata::{BuildOutputs, Metadata, digest_of_inputs};
pub use package::{
    PACKAGE_BYTES_MAX, contains, extract, flush, pack, pack_source, read_metadata, unpack, validate,
};
pub use timers::{ScheduledMethod, Scheduler, TIMERS_FILE, Timers, commands, find_timers};
