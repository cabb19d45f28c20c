//! The platform manifest: one YAML file with the control plane's settings and the initial resources.

mod checks;
mod diagnostics;
mod load;
mod model;
mod schema;
#[cfg(test)]
pub(crate) mod tests;

pub use checks::Checks;
pub use diagnostics::{Diagnostic, InvalidManifest};
pub(crate) use model::simulated_host;
pub use model::{ControlPlane, MEMBERS_MIN, Manifest, Witness};
