//! Tests of the copybook parser and the converters.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod carddemo;
mod copybooks;
mod db2;
mod dialects;
mod fuzz;
mod peers;
mod random_copybooks;
mod records;
mod selections;
mod support;
