//! Builds the web console, which the server embeds, if `make` has not built the console. `cargo install` needs that.

use std::path::Path;
use std::process::Command;

const REPOSITORY: &str = "../../..";

fn main() {
    let repository = Path::new(REPOSITORY);
    let console = repository.join("console/dist");
    println!("cargo::rerun-if-changed={}", console.display());
    if console.join("index.html").exists() {
        return;
    }

    let built = Command::new(repository.join("scripts/build-console")).status();
    if !built.is_ok_and(|status| status.success()) {
        println!(
            "cargo::error=cannot build the web console, which needs Node.js 26 or later with npm; install it from https://nodejs.org"
        );
    }
}
