//! Turns an OCI image into a directory, with skopeo and umoci.

mod assembly;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use dujiang_release::root_image::source_of;
use dujiang_service::files;
use serde::Deserialize;

pub(crate) use self::assembly::assemble;
use crate::error::ImageError;

/// The search path of a container whose image sets none.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const PLATFORM: &str = if cfg!(target_arch = "aarch64") {
    "linux/arm64"
} else {
    "linux/amd64"
};

#[derive(Deserialize)]
struct Configuration {
    os: String,
    architecture: String,
    #[serde(default)]
    config: Settings,
}

/// Docker writes `null` for a setting without a value.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Settings {
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    env: Option<Vec<String>>,
    working_dir: Option<String>,
    exposed_ports: Option<BTreeMap<String, serde_json::Value>>,
}

/// An unpacked image.
#[derive(Debug)]
pub struct Image {
    settings: Settings,
    /// The absolute paths of the regular files.
    pub files: Vec<PathBuf>,
}

/// Runs skopeo and umoci.
#[derive(Debug)]
pub struct Unpacker<'a> {
    /// The directory at which the paths in references start.
    pub dir: &'a Path,
    /// An existing directory for temporary files, as an absolute path without a colon.
    pub scratch: &'a Path,
    /// Variables for skopeo, besides those of this process.
    pub variables: Vec<(&'a str, &'a str)>,
}

impl Unpacker<'_> {
    fn run(&self, program: &'static str, args: &[&OsStr]) -> Result<Vec<u8>, ImageError> {
        let mut command = Command::new(program);
        command
            .args(args)
            .current_dir(self.dir)
            .envs(self.variables.iter().copied());
        let output = command
            .output()
            .map_err(|error| ImageError::Start { program, error })?;
        if output.status.success() {
            return Ok(output.stdout);
        }

        // Both programs end with the cause, which skopeo writes as a quoted field of a log line.
        let log = String::from_utf8_lossy(&output.stderr);
        let last = log.lines().last().unwrap_or_default().trim();
        let field = last
            .split_once(" msg=")
            .and_then(|(_, quoted)| serde_json::from_str(quoted).ok());
        let stderr = field.unwrap_or_else(|| last.to_owned());
        Err(ImageError::Failed { program, stderr })
    }

    fn skopeo(&self, args: &[&str]) -> Result<Vec<u8>, ImageError> {
        // The signature of the release covers the image's files.
        let mut all = vec![
            "--insecure-policy".as_ref(),
            "--tmpdir".as_ref(),
            self.scratch.as_os_str(),
        ];
        all.extend(args.iter().map(OsStr::new));
        self.run("skopeo", &all)
    }

    /// Copies the image `reference` to `destination`, which is in the notation of skopeo.
    pub fn copy(&self, reference: &str, destination: &str) -> Result<(), ImageError> {
        let options = [
            "copy",
            "--quiet",
            "--remove-signatures",
            "--dest-compress-level=1",
            "--",
        ];
        self.skopeo(&[&options[..], &[&source_of(reference), destination]].concat())
            .map(drop)
    }

    /// Unpacks the image `reference` into the new directory `root`, which is an absolute path.
    pub fn unpack(&self, reference: &str, root: &Path) -> Result<Image, ImageError> {
        let layout = self.scratch.join("layout");
        let name = format!("{}:image", layout.display());
        files::remove_dir(&layout)?;
        self.copy(reference, &format!("oci:{name}"))?;

        let found: Configuration = serde_json::from_slice(&self.skopeo(&[
            "inspect",
            "--config",
            &format!("oci:{name}"),
        ])?)?;
        let platform = format!("{}/{}", found.os, found.architecture);
        if platform != PLATFORM {
            return Err(ImageError::Platform {
                found: platform,
                needed: PLATFORM,
            });
        }

        let options = ["raw", "unpack", "--rootless", "--image", &name].map(OsStr::new);
        self.run("umoci", &[&options[..], &[root.as_os_str()]].concat())?;
        files::remove_dir(&layout)?;
        Ok(Image {
            settings: found.config,
            files: normalize(root)?,
        })
    }
}

/// Reduces the tree to what a release can hold, and returns its regular files. A hard link becomes a symbolic link,
/// because an image with `BusyBox` has hundreds of names for one file.
fn normalize(root: &Path) -> io::Result<Vec<PathBuf>> {
    let mut regular = Vec::new();
    let mut first_names = BTreeMap::new();
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let metadata = fs::symlink_metadata(&path)?;
        let inside = Path::new("/").join(path.strip_prefix(root).unwrap_or(&path));
        if metadata.is_dir() {
            fs::set_permissions(&path, Permissions::from_mode(0o755))?;
            let mut children = fs::read_dir(&path)?
                .map(|entry| Ok(entry?.path()))
                .collect::<io::Result<Vec<_>>>()?;
            // The same image must give the same layer.
            children.sort();
            pending.extend(children);
        } else if metadata.is_file() {
            match first_names.entry(metadata.ino()) {
                Entry::Occupied(first) => {
                    fs::remove_file(&path).and_then(|()| symlink(first.get(), &path))?;
                }
                Entry::Vacant(slot) => {
                    slot.insert(inside);
                    let mode = if metadata.mode() & 0o111 == 0 {
                        0o644
                    } else {
                        0o755
                    };
                    fs::set_permissions(&path, Permissions::from_mode(mode))?;
                    regular.push(path);
                }
            }
        } else if !metadata.is_symlink() {
            fs::remove_file(&path)?;
        }
    }
    Ok(regular)
}

impl Image {
    /// The program and its first arguments.
    pub fn entrypoint(&self) -> Vec<String> {
        self.settings.entrypoint.clone().unwrap_or_default()
    }

    /// The whole command of a container.
    pub fn command(&self) -> Vec<String> {
        [
            self.entrypoint(),
            self.settings.cmd.clone().unwrap_or_default(),
        ]
        .concat()
    }

    /// The exposed TCP ports, with the usual ports of HTTP first.
    pub fn ports(&self) -> Vec<u16> {
        let names = self.settings.exposed_ports.iter().flatten();
        let mut ports: Vec<u16> = names
            .filter_map(|(name, _)| name.trim_end_matches("/tcp").parse().ok())
            .collect();
        ports.sort_by_key(|port| (![80, 8080].contains(port), *port));
        ports
    }

    /// Whether the image has a JVM.
    pub fn has_jvm(&self) -> bool {
        self.files.iter().any(|path| path.ends_with("libjvm.so"))
    }

    pub(crate) fn variables(&self) -> BTreeMap<String, String> {
        let pairs = self
            .settings
            .env
            .iter()
            .flatten()
            .filter_map(|text| text.split_once('='));
        let all = [("PATH", DEFAULT_PATH)].into_iter().chain(pairs);
        all.map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tree_loses_hard_links_special_files_and_privileges() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        fs::create_dir(path("bin")).unwrap();
        fs::write(path("bin/sh"), "program").unwrap();
        fs::hard_link(path("bin/sh"), path("bin/ls")).unwrap();
        fs::set_permissions(path("bin/sh"), Permissions::from_mode(0o4111)).unwrap();
        fs::set_permissions(path("bin"), Permissions::from_mode(0o500)).unwrap();
        symlink("/etc", path("outside")).unwrap();
        std::os::unix::net::UnixListener::bind(path("socket")).unwrap();

        assert_eq!(normalize(dir.path()).unwrap(), [path("bin/sh")]);
        assert_eq!(fs::read_link(path("bin/ls")).unwrap(), Path::new("/bin/sh"));
        assert_eq!(path("bin/sh").metadata().unwrap().mode() & 0o7777, 0o755);
        assert!(path("outside").is_symlink() && !path("socket").exists());
    }
}
