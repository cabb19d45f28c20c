//! Tests of the copybook parser and the converters.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod carddemo;
mod copybooks;
mod fuzz;
mod peers;
mod records;
mod support;
