//! Integration tests of `dujiang-bank-messages`.

mod round_trips;
mod validation;
