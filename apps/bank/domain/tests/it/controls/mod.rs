//! Integration tests of `dujiang-bank-controls`.

mod limits;
mod tampering;
