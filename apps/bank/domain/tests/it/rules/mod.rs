//! Integration tests of `dujiang-bank-rules`.

mod china;
mod floating;
mod loans;
mod products;
mod reference_model;
