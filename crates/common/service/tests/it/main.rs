//! Integration tests with real processes and sockets.

#![allow(clippy::unwrap_used, reason = "test helpers fail by panicking")]

mod http;
mod output;
mod process;
mod sandbox;
mod sandbox_paths;
mod supervision;
mod support;
