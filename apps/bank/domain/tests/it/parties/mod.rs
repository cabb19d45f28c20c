//! Integration tests of `dujiang-bank-parties`.

mod relations;
mod states;
