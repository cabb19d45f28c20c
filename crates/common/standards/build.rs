//! Embeds the files of the standards that the platform ships.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn collect(dir: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            collect(&path, files)?;
        } else {
            files.push(path);
        }
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = Path::new("../../../standards").canonicalize()?;
    let mut files = Vec::new();
    let mut code = String::new();
    println!("cargo::rerun-if-changed={}", root.display());
    collect(&root, &mut files)?;
    files.sort();

    for file in files {
        writeln!(
            code,
            "({:?}, include_str!({:?})),",
            file.strip_prefix(&root)?.to_string_lossy(),
            file.to_string_lossy()
        )?;
    }

    Ok(fs::write(
        Path::new(&env::var("OUT_DIR")?).join("built_in.rs"),
        format!("&[{code}]"),
    )?)
}
