//! Creates the console's output directory, so that the server also builds without npm.

fn main() {
    let console = std::path::Path::new("../../../console/dist");
    println!("cargo::rerun-if-changed={}", console.display());
    if let Err(error) = std::fs::create_dir_all(console) {
        println!(
            "cargo::warning=cannot create {}: {error}",
            console.display()
        );
    }

    if !console.join("index.html").exists() {
        println!(
            "cargo::warning=building without the web console; `make build` and `make test` include it"
        );
    }
}
