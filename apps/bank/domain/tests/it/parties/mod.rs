//! Integration tests of the `parties` module.

mod relations;
mod states;
