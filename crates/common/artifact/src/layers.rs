//! Splits a release into its package and a dependency layer, and joins the two on a host.
//!
//! The dependency layer has the same format as a package, without metadata. The layer is reproducible, so a change of
//! the code leaves its digest unchanged, and no server or host needs to fetch the layer again. The package's metadata
//! names that digest, so the digest of the package identifies the whole release.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::Path;

use data_encoding::HEXLOWER;
use dujiang_release::project::Project;
use ring::digest::{Context, SHA256};

use crate::error::ArtifactError;
use crate::files::{is_dependency, list_files};
use crate::metadata::{DEPENDENCIES_ENTRY, Metadata};
use crate::package::{create_public_dir, write};

struct HashingWriter<W> {
    output: W,
    digest: Context,
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.output.write(bytes)?;
        self.digest.update(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// Writes the installed dependencies of the project in `dir` to `dependencies`, and everything else to `package`.
/// Nothing is written to `dependencies` if the project has none. Fails if either layer exceeds 1 GiB.
pub fn pack_layers(
    dir: &Path,
    project: &Project,
    mut metadata: Metadata,
    mut package: impl Write,
    dependencies: impl Write,
) -> Result<(), ArtifactError> {
    let (installed, own): (BTreeSet<_>, BTreeSet<_>) = list_files(dir, project)?
        .into_iter()
        .partition(|name| is_dependency(name) || project.libraries.contains(name));

    if !installed.is_empty() {
        let mut writer = HashingWriter {
            output: dependencies,
            digest: Context::new(&SHA256),
        };
        write(dir, &installed, &Metadata::default(), &mut writer)?;

        let digest = HEXLOWER.encode(writer.digest.finish().as_ref());
        metadata.0.insert(DEPENDENCIES_ENTRY.to_owned(), digest);
    }

    write(dir, &own, &metadata, &mut package)
}

/// Adds the files of the unpacked layer `from` to the directory `to`, as hard links. Both trees are untrusted: no
/// symbolic link is followed, and a path that is in both trees must be a directory in both.
pub fn link_layer(from: &Path, to: &Path) -> io::Result<()> {
    if to.is_symlink() {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    create_public_dir(to)?;

    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            link_layer(&entry.path(), &target)?;
        } else {
            fs::hard_link(entry.path(), target)?;
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;
    use crate::digest::sha256_of_file;
    use crate::package::{read_metadata, unpack};

    #[test]
    fn only_a_changed_dependency_changes_the_layer() {
        let root = tempfile::tempdir().unwrap();
        let [dir, package, layer, files, libraries] =
            ["project", "package", "layer", "files", "libraries"]
                .map(|name| root.path().join(name));
        let mut project = Project::parse("name: a").unwrap();
        project.libraries.insert("lib/theirs.jar".to_owned());

        let add = |name: &str| {
            fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
            fs::write(dir.join(name), name).unwrap();
            let [first, second] = [&package, &layer].map(|path| File::create(path).unwrap());
            pack_layers(&dir, &project, Metadata::default(), first, second).unwrap();
            read_metadata(&package)
                .unwrap()
                .dependencies()
                .unwrap()
                .map(str::to_owned)
        };

        let mut digest = add("main.py");
        assert_eq!(digest, None);
        for name in [".venv/a.py", "node_modules/a.js", "lib/theirs.jar"] {
            let changed = add(name);
            assert_ne!(changed, digest);
            digest = changed;
        }
        assert_eq!(add("lib/ours.jar"), digest);
        assert_eq!(sha256_of_file(&layer).ok(), digest);

        unpack(&package, &files).unwrap();
        unpack(&layer, &libraries).unwrap();
        assert!(!files.join("lib/theirs.jar").exists());
        link_layer(&libraries, &files).unwrap();
        assert_eq!(
            list_files(&files, &project).unwrap(),
            list_files(&dir, &project).unwrap()
        );
    }

    #[test]
    fn layer_is_never_written_through_a_link_of_the_package() {
        let [layer, files, outside] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        fs::create_dir(layer.path().join("lib")).unwrap();
        fs::write(layer.path().join("lib/a"), "").unwrap();
        std::os::unix::fs::symlink(&outside, files.path().join("lib")).unwrap();

        assert!(link_layer(layer.path(), files.path()).is_err());
        assert!(!outside.path().join("a").exists());
    }
}
