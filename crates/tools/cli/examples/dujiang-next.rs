//! A stand-in for the next release, to which the tests upgrade this one. It is never shipped.
//!
//! It is `dujiang` with another version and a store format of its own. The real executable has no code for that format, so a
//! record that is migrated too early, or not converted back, is unreadable to it.

use std::process::ExitCode;

#[path = "../../../../tests/harness/src/host_model/next_build.rs"]
mod next_build;

#[global_allocator]
static MEMORY: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    dujiang_service::build::declare(next_build::NEXT_BUILD);
    dujiang_cli::cli::main()
}
