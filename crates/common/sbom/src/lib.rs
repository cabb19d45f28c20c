//! The dependencies of a project: reads them from manifests, Java archives and CycloneDX, normalizes their licenses, and
//! matches them against OSV advisories (ADR 0112). It performs no I/O.
//!
//! An [`Inventory`] also says what it could not determine, so that an incomplete list never looks like a clean one.

mod archive;
pub mod cyclonedx;
mod inventory;
pub mod jar;
pub mod license;
pub mod manifests;
pub mod osv;
mod version;
mod xml;

pub use inventory::{Component, Ecosystem, Inventory, ReadError};
