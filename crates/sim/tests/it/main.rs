//! Integration tests of `dujiang-sim`.

mod planted;
mod seeds;
