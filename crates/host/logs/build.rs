//! Checks that the SQLite library is installed, and says how to install it. The linker would report a missing library
//! only at the end of the build, and without a remedy.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");

    // The compiler prints the name unchanged if the file is not in its search path.
    let Ok(output) = Command::new("cc")
        .arg("-print-file-name=libsqlite3.so")
        .output()
    else {
        return;
    };
    let library = String::from_utf8_lossy(&output.stdout);
    if !Path::new(library.trim()).is_absolute() && std::env::var_os("SQLITE3_LIB_DIR").is_none() {
        println!("cargo::error=libsqlite3 was not found; run `apt-get install libsqlite3-dev`");
    }
}
