//! The example that `dujiang up` starts when it gets no manifest: the bank, the mobile bank and the demonstration.
//!
//! The executable contains the files of `make up`, so that the example also runs outside a checkout. The files are
//! unpacked into the data directory at each start.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use dujiang_local::DataDir;
use dujiang_local::data_dir::{MANIFEST_FILE, is_installed_host};
use dujiang_service::files;
use dujiang_types::Failure;
use rust_embed::Embed;

use super::{demonstration, requirements};

const MANIFEST: &str = include_str!("../../../../../../examples/two-regions.yaml");
const MODE_PROGRAM: u32 = 0o755;

#[derive(Embed)]
#[folder = "../../../examples/mobile"]
struct MobileBank;

#[derive(Embed)]
#[folder = "../../../examples/demo"]
struct Demonstration;

/// The places of the example's files in a data directory.
#[derive(Debug)]
pub(super) struct Example {
    /// `None` if the platform exists, and resumes with the manifest that was applied last.
    pub(super) manifest: Option<PathBuf>,
    pub(super) mobile_bank: PathBuf,
    pub(super) demonstration: PathBuf,
}

impl Example {
    /// Unpacks the example if `data` has no platform yet, or if the last start ran the example's demonstration. Fails
    /// before anything is written if the machine lacks an engine.
    pub(super) fn prepare(data: &Path, needs_etcd: bool) -> Result<Option<Self>, Failure> {
        let Some(example) = Self::select(data)? else {
            return Ok(None);
        };

        requirements::check(needs_etcd)?;
        DataDir::create_local_platform(data)?;
        example
            .unpack()
            .map_err(Failure::file("unpack the example into", data))?;
        Ok(Some(example))
    }

    fn select(data: &Path) -> Result<Option<Self>, Failure> {
        if is_installed_host(data) {
            return Ok(None);
        }

        let dir = data.join("example");
        let is_new = !data.join(MANIFEST_FILE).exists();
        let example = Self {
            manifest: is_new.then(|| dir.join("two-regions.yaml")),
            mobile_bank: dir.join("mobile"),
            demonstration: dir.join("demo/run"),
        };
        let is_wanted = is_new
            || demonstration::last_program(&DataDir::open(data)?)?.as_ref()
                == Some(&example.demonstration);
        Ok(is_wanted.then_some(example))
    }

    fn unpack(&self) -> io::Result<()> {
        unpack_dir::<MobileBank>(&self.mobile_bank)?;
        unpack_dir::<Demonstration>(files::parent(&self.demonstration))?;
        match &self.manifest {
            Some(file) => files::write_atomically(file, MANIFEST.as_bytes(), files::MODE_PUBLIC),
            None => Ok(()),
        }
    }
}

fn unpack_dir<Files: Embed>(dir: &Path) -> io::Result<()> {
    for name in Files::iter() {
        let content = Files::get(&name).ok_or(io::ErrorKind::NotFound)?.data;
        // Embedded files have no permissions.
        let mode = if content.starts_with(b"#!") {
            MODE_PROGRAM
        } else {
            files::MODE_PUBLIC
        };

        let file = dir.join(&*name);
        fs::create_dir_all(files::parent(&file))?;
        files::write_atomically(&file, &content, mode)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use serde_json::json;

    use super::*;

    #[test]
    fn unpacks_the_files_of_the_checkout() {
        let data = tempfile::tempdir().unwrap();
        let example = Example::select(data.path()).unwrap().unwrap();
        example.unpack().unwrap();

        let checkout = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../examples");
        for name in ["mobile", "demo", "two-regions.yaml"] {
            let difference = Command::new("diff")
                .args(["--recursive", "--exclude=__pycache__"])
                .args([checkout.join(name), data.path().join("example").join(name)])
                .status();
            assert!(difference.unwrap().success(), "{name}");
        }
        nix::unistd::access(&example.demonstration, nix::unistd::AccessFlags::X_OK).unwrap();
    }

    #[test]
    fn never_replaces_the_manifest_of_a_platform() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::create_local_platform(&dir.path().join("data")).unwrap();
        fs::write(data.join(MANIFEST_FILE), "").unwrap();
        assert!(Example::select(data.path()).unwrap().is_none());

        let remember = |program: PathBuf| {
            let record = json!({"program": program, "may_seed": true});
            data.write("demonstration.json", &record).unwrap();
        };
        remember("/checkout/examples/demo/run".into());
        assert!(Example::select(data.path()).unwrap().is_none());

        remember(data.join("example/demo/run"));
        let resumed = Example::select(data.path()).unwrap().unwrap();
        assert_eq!(resumed.manifest, None);
    }
}
