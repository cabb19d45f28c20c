//! Integration tests of `dujiang-cli`.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod architecture;
mod full_disk;
mod help;
mod join;
mod json;
mod licenses;
mod login;
mod manifest;
mod old_members;
mod operator;
mod platform_console;
mod platform_evidence;
mod platform_up;
