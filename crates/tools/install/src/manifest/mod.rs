//! The platform manifest: a file of ordinary resources, among them the platform's `Settings`.

mod checks;
mod diagnostics;
mod load;
mod model;
mod resource_file;
#[cfg(test)]
pub(crate) mod tests;

pub use checks::Checks;
pub use diagnostics::{Diagnostic, InvalidManifest};
pub(crate) use load::{registry, specs};
pub use model::{ControlPlane, MEMBERS_MIN, Manifest};
pub use resource_file::ResourceFile;
