//! Compiles the commit module, which this crate embeds. Cargo cannot yet make one crate depend on another's library file.

use std::env;
use std::path::Path;
use std::process::Command;

const SOURCES: &str = "../commit-module/src";

fn main() {
    println!("cargo::rerun-if-changed={SOURCES}");
    let variable = |name| env::var(name).expect("Cargo sets the variable");

    let mut rustc = Command::new(variable("RUSTC"));
    rustc
        .arg(Path::new(SOURCES).join("lib.rs"))
        .args([
            "--crate-name=dujiang_commit",
            "--crate-type=cdylib",
            "--edition=2024",
        ])
        .args(["-Copt-level=1", "-Cpanic=abort", "-Cstrip=symbols"])
        .args([
            "--target",
            &variable("TARGET"),
            "--out-dir",
            &variable("OUT_DIR"),
        ]);
    // A release's linker selects the architecture and the oldest glibc.
    if let Ok(linker) = env::var("RUSTC_LINKER") {
        rustc.arg(format!("-Clinker={linker}"));
    }

    let status = rustc.status().expect("rustc can be started");
    assert!(status.success(), "the commit module does not compile");
}
