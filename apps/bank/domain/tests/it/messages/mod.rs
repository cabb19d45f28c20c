//! Integration tests of the `messages` module.

mod round_trips;
mod validation;
