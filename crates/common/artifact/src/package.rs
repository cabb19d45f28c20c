//! The package of a release: a reproducible tar archive with the metadata in `.dujiang/`, and then files and symbolic links.
//!
//! An uploaded source tree has the same format, without metadata.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, BufWriter, Read as _, Write};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use dujiang_release::project::{Project, is_inside};
use tar::{Archive, Builder, Entry, EntryType, Header};

use crate::error::{ArtifactError, file_error};
use crate::files::{FILES_MAX, METADATA_BYTES_MAX, METADATA_DIR, expand, list_files};
use crate::metadata::Metadata;

/// The largest package.
pub const PACKAGE_BYTES_MAX: u64 = 1 << 30;
const PATH_BYTES_MAX: usize = 1_024;
const BUFFER_BYTES: usize = 256 << 10;

fn mode(original: u32) -> u32 {
    if original & 0o100 == 0 { 0o644 } else { 0o755 }
}

fn header(kind: EntryType, size: u64, permissions: u32) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_mode(mode(permissions));
    header.set_uid(0);
    header.set_gid(0);
    header
}

/// Writes the package of the project in `dir`.
pub fn pack(
    dir: &Path,
    project: &Project,
    metadata: &Metadata,
    mut output: impl Write,
) -> Result<(), ArtifactError> {
    write(dir, &list_files(dir, project)?, metadata, &mut output)
}

/// Writes the files and directories with these `names` within `dir`, as the source of a pipeline run.
pub fn pack_source(
    dir: &Path,
    names: Vec<String>,
    mut output: impl Write,
) -> Result<(), ArtifactError> {
    write(dir, &expand(dir, names)?, &Metadata::default(), &mut output)
}

fn write(
    dir: &Path,
    files: &BTreeSet<String>,
    metadata: &Metadata,
    output: &mut dyn Write,
) -> Result<(), ArtifactError> {
    let mut builder = Builder::new(BufWriter::with_capacity(BUFFER_BYTES, output));
    for (name, text) in &metadata.0 {
        let mut header = header(EntryType::Regular, text.len() as u64, 0);
        builder
            .append_data(
                &mut header,
                format!("{METADATA_DIR}{name}"),
                text.as_bytes(),
            )
            .map_err(file_error("pack", name.as_ref()))?;
    }

    let mut total = 0;
    for name in files {
        let path = dir.join(name);
        let info = fs::symlink_metadata(&path).map_err(file_error("read", &path))?;
        total += info.len();
        if total > PACKAGE_BYTES_MAX {
            return Err(ArtifactError::TooLarge);
        }

        let appended = if info.is_symlink() {
            let mut header = header(EntryType::Symlink, 0, 0);
            fs::read_link(&path).and_then(|target| builder.append_link(&mut header, name, target))
        } else {
            let mut header = header(EntryType::Regular, info.len(), info.permissions().mode());
            File::open(&path)
                .and_then(|file| builder.append_data(&mut header, name, file.take(info.len())))
        };
        appended.map_err(file_error("pack", &path))?;
    }

    builder
        .into_inner()
        .and_then(|mut output| output.flush())
        .map_err(|error| ArtifactError::Write { error })
}

fn invalid(error: io::Error) -> ArtifactError {
    ArtifactError::InvalidPackage { error }
}

/// Visits the entries of an untrusted package for as long as `visitor` returns `true`. Fails at a hard link, a device, a
/// repeated path or one that leaves the directory.
fn visit(
    package: &File,
    mut visitor: impl FnMut(String, &mut Entry<'_, &File>) -> io::Result<bool>,
) -> io::Result<()> {
    let mut archive = Archive::new(package);
    let mut seen = BTreeSet::new();
    for entry in archive.entries_with_seek()? {
        let mut entry = entry?;
        let name = String::from_utf8(entry.path_bytes().into_owned()).map_err(io::Error::other)?;
        let is_supported = matches!(
            entry.header().entry_type(),
            EntryType::Regular | EntryType::Symlink
        );
        if !is_supported
            || !is_inside(&name)
            || name.len() > PATH_BYTES_MAX
            || !seen.insert(name.clone())
        {
            return Err(io::Error::other(format!(
                "{name:?} is not a regular file or symbolic link with a relative path of its own"
            )));
        }
        if seen.len() > FILES_MAX {
            return Err(io::Error::other(format!(
                "it has more than {FILES_MAX} files"
            )));
        }

        if !visitor(name, &mut entry)? {
            break;
        }
    }

    Ok(())
}

/// Checks the type and path of each of a package's entries.
pub fn validate(package: &Path) -> Result<(), ArtifactError> {
    let file = File::open(package).map_err(invalid)?;
    visit(&file, |_, _| Ok(true)).map_err(invalid)
}

/// Reads the metadata at the start of a package.
pub fn read_metadata(package: &Path) -> Result<Metadata, ArtifactError> {
    let file = File::open(package).map_err(invalid)?;
    let mut metadata = Metadata::default();
    let mut total = 0_u64;
    visit(&file, |name, entry| {
        let Some(name) = name.strip_prefix(METADATA_DIR) else {
            return Ok(false);
        };

        total = total.saturating_add(entry.size());
        if total > METADATA_BYTES_MAX {
            return Err(io::Error::other("the metadata exceeds 32 MiB"));
        }

        metadata
            .0
            .insert(name.to_owned(), io::read_to_string(entry)?);
        Ok(true)
    })
    .map_err(invalid)?;

    Ok(metadata)
}

/// Extracts the project's files into a new directory that everyone can read.
pub fn unpack(package: &Path, dir: &Path) -> Result<(), ArtifactError> {
    extract(&File::open(package).map_err(invalid)?, dir)
}

/// Makes an unpacked directory durable.
pub fn flush(dir: &Path) -> Result<(), ArtifactError> {
    // Dependencies are tens of thousands of files, which would take minutes to flush one by one.
    File::open(dir)
        .and_then(|root| Ok(rustix::fs::syncfs(root)?))
        .map_err(file_error("flush", dir))
}

/// Like [`unpack`], for an open package. `dir` must be empty or missing.
pub fn extract(package: &File, dir: &Path) -> Result<(), ArtifactError> {
    create_public_dir(dir).map_err(file_error("create", dir))?;

    let mut links = Vec::new();
    let mut buffer = vec![0; BUFFER_BYTES];
    visit(package, |name, entry| {
        if name.starts_with(METADATA_DIR) {
            return Ok(true);
        }

        let path = dir.join(name);
        create_public_dir(path.parent().unwrap_or(dir))?;
        if entry.header().entry_type().is_symlink() {
            links.push((entry.link_name()?.unwrap_or_default().into_owned(), path));
            return Ok(true);
        }

        let mut file = OpenOptions::new().write(true).create_new(true).open(path)?;
        let mut size = 0;
        while let length @ 1.. = entry.read(&mut buffer)? {
            file.write_all(&buffer[..length])?;
            size += length as u64;
        }
        if size != entry.size() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        file.set_permissions(Permissions::from_mode(mode(entry.header().mode()?)))?;
        Ok(true)
    })
    .map_err(invalid)?;

    // Links come last, when every parent is a real directory, so nothing is written through one.
    links
        .into_iter()
        .try_for_each(|(target, path)| symlink(target, path))
        .map_err(invalid)
}

fn create_public_dir(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = dir
        .ancestors()
        .take_while(|ancestor| !ancestor.exists())
        .collect();
    for path in missing.into_iter().rev() {
        fs::create_dir(path)?;
        fs::set_permissions(path, Permissions::from_mode(0o755))?;
    }

    Ok(())
}
