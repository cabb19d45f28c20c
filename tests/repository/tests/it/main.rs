//! Checks of the repository itself: layers, import cycles, source conventions, documentation and licenses.

mod conventions;
mod import_cycles;
mod layers;
mod licenses;
mod workspace;
