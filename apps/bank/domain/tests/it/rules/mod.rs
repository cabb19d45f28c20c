//! Integration tests of the `rules` module.

mod china;
mod floating;
mod loans;
mod products;
mod reference_model;
