//! The package of a release: a reproducible tar archive of regular files, with the metadata in `.dujiang/`.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use dujiang_release::project::{Project, is_inside};
use tar::{Archive, Builder, Entry, Header};

use crate::error::{ArtifactError, file_error};
use crate::files::{METADATA_BYTES_MAX, METADATA_DIR, list_files};
use crate::metadata::Metadata;

/// The largest package.
pub const PACKAGE_BYTES_MAX: u64 = 1 << 30;

fn mode(original: u32) -> u32 {
    if original & 0o100 == 0 { 0o644 } else { 0o755 }
}

/// Writes the package of the project in `dir`.
pub fn pack(
    dir: &Path,
    project: &Project,
    metadata: &Metadata,
    output: impl Write,
) -> Result<(), ArtifactError> {
    let mut builder = Builder::new(io::BufWriter::new(output));
    let mut append = |name: &str, size: u64, mode: u32, content: &mut dyn Read| {
        let mut header = Header::new_gnu();
        header.set_size(size);
        header.set_mode(mode);
        header.set_uid(0);
        header.set_gid(0);
        builder
            .append_data(&mut header, name, content.take(size))
            .map_err(file_error("pack", name.as_ref()))
    };

    for (name, text) in &metadata.0 {
        append(
            &format!("{METADATA_DIR}{name}"),
            text.len() as u64,
            0o644,
            &mut text.as_bytes(),
        )?;
    }

    let mut total = 0;
    for name in list_files(dir, project)? {
        let path = dir.join(&name);
        let (mut file, info) = File::open(&path)
            .and_then(|file| file.metadata().map(|info| (file, info)))
            .map_err(file_error("read", &path))?;
        total += info.len();
        if total > PACKAGE_BYTES_MAX {
            return Err(ArtifactError::TooLarge);
        }

        append(
            &name,
            info.len(),
            mode(info.permissions().mode()),
            &mut file,
        )?;
    }

    builder
        .into_inner()
        .and_then(|mut output| output.flush())
        .map_err(|error| ArtifactError::Write { error })
}

/// Visits the files of an untrusted package. Fails at a link, a device, a repeated path or one that leaves the directory.
fn visit(
    package: &Path,
    mut visitor: impl FnMut(String, &mut Entry<'_, File>) -> io::Result<()>,
) -> Result<(), ArtifactError> {
    let mut visit_all = || {
        let mut archive = Archive::new(File::open(package)?);
        let mut seen = BTreeSet::new();
        for entry in archive.entries_with_seek()? {
            let mut entry = entry?;
            let name =
                String::from_utf8(entry.path_bytes().into_owned()).map_err(io::Error::other)?;
            if !entry.header().entry_type().is_file()
                || !is_inside(&name)
                || name.len() > 1_024
                || !seen.insert(name.clone())
            {
                return Err(io::Error::other(format!(
                    "{name:?} is not a regular file with a relative path of its own"
                )));
            }

            visitor(name, &mut entry)?;
        }

        Ok(())
    };
    visit_all().map_err(|error: io::Error| ArtifactError::InvalidPackage { error })
}

/// Validates a package's entries, and reads its metadata.
pub fn read_metadata(package: &Path) -> Result<Metadata, ArtifactError> {
    let mut metadata = Metadata::default();
    let mut total = 0_u64;
    visit(package, |name, entry| {
        let Some(name) = name.strip_prefix(METADATA_DIR) else {
            return Ok(());
        };

        total = total.saturating_add(entry.size());
        if total > METADATA_BYTES_MAX {
            return Err(io::Error::other("the metadata exceeds 32 MiB"));
        }

        metadata
            .0
            .insert(name.to_owned(), io::read_to_string(entry)?);
        Ok(())
    })?;

    Ok(metadata)
}

/// Durably extracts the project's files into a new directory that everyone can read.
pub fn unpack(package: &Path, dir: &Path) -> Result<(), ArtifactError> {
    let create_dir = |path: &Path| {
        fs::create_dir_all(path)?;
        path.ancestors()
            .take_while(|ancestor| ancestor.starts_with(dir))
            .try_for_each(|ancestor| fs::set_permissions(ancestor, Permissions::from_mode(0o755)))
    };
    create_dir(dir).map_err(file_error("create", dir))?;

    visit(package, |name, entry| {
        if name.starts_with(METADATA_DIR) {
            return Ok(());
        }

        let path = dir.join(name);
        create_dir(path.parent().unwrap_or(dir))?;

        let mut file = OpenOptions::new().write(true).create_new(true).open(path)?;
        io::copy(entry, &mut file)?;
        file.set_permissions(Permissions::from_mode(mode(entry.header().mode()?)))?;
        file.sync_all()
    })
}
