//! Checks of the repository itself: layers, import cycles, source conventions, documentation and licenses.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod conventions;
mod import_cycles;
mod layers;
mod licenses;
mod workspace;
