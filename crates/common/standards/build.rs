//! Embeds the files of the standards that the platform ships, and the names of the shipped service classes.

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

/// Rust code that lists each service class, and whether the class gives applications a JDBC URL.
fn classes() -> io::Result<String> {
    let mut classes = Vec::new();
    for entry in fs::read_dir("../../../services")? {
        let entry = entry?;
        let path = entry.path().join("class.yaml");
        if path.is_file() {
            println!("cargo::rerun-if-changed={}", path.display());
            let name = entry.file_name().to_string_lossy().into_owned();
            classes.push((name, fs::read_to_string(path)?.contains("jdbc:")));
        }
    }

    classes.sort();
    Ok(format!("&{classes:?}"))
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("classes.rs"), classes()?)?;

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

    Ok(fs::write(out.join("built_in.rs"), format!("&[{code}]"))?)
}
