//! Integration tests of the `controls` module.

mod limits;
mod tampering;
