//! Integration tests of `dujiang-sim`.

mod history;
mod mutations;
mod seeds;
mod transfers;
