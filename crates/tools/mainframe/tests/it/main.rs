//! Tests of the copybook parser and the converters.

mod carddemo;
mod copybooks;
mod fuzz;
mod peers;
mod records;
mod support;
