//! The `dujiang` binary.

use std::process::ExitCode;

#[global_allocator]
static MEMORY: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // The allocator has turned transparent huge pages off, and the engines and tenants' programs would inherit that.
    let _ = nix::sys::prctl::set_thp_disable(false);

    dujiang_cli::cli::main()
}
