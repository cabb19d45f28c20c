//! Integration tests of `dujiang-sim`.

mod mutations;
mod seeds;
mod transfers;
