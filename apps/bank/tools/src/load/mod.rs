//! An open-loop HTTP load generator that journals every attempt.
//!
//! Requests start on schedule whether or not earlier ones have completed, so a stalled server does not reduce the load.

mod client;
mod scheduler;

pub use client::{CONCURRENCY, Client, HttpRequest, RetryPolicy};
pub use scheduler::{ClientRequest, Generator, Load, Options, Progress};
