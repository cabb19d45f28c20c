//! The package of a release: a reproducible tar archive with the metadata in `.dujiang/`, and then files and symbolic links.
//!
//! An uploaded source tree has the same format, without metadata.
//!
//! The last entry lists the empty directories, if there are any. They are not entries of their own, because version 0.1
//! refuses a package with a directory entry, and its hosts must still run new releases during an upgrade.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, BufWriter, Read, Seek, Write};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use dujiang_api::application::paths::is_inside;
use dujiang_release::project::Project;
use tar::{Archive, Builder, Entry, EntryType, Header};

use crate::error::{ArtifactError, file_error};
use crate::files::{FILES_MAX, METADATA_BYTES_MAX, METADATA_DIR, expand, list_files};
use crate::metadata::Metadata;
use crate::metered::Metered;

/// The maximum total size of the files in a package: 1 GiB.
pub const PACKAGE_BYTES_MAX: u64 = 1 << 30;
const PATH_BYTES_MAX: usize = 1_024;
/// The maximum size of the headers of one tar entry, including its long name, its link target and PAX records.
const HEADER_BYTES_MAX: u64 = 16 << 10;
/// The maximum total size of the paths and link targets of all entries, which are kept in memory.
const NAMES_BYTES_MAX: usize = 32 << 20;
const BUFFER_BYTES: usize = 256 << 10;
/// The name of the tar entry that lists a package's empty directories. Each path in the entry is followed by a zero
/// byte.
const DIRECTORIES_ENTRY: &str = ".dujiang/empty-directories";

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

/// Writes a release's package to `output`: a reproducible tar archive with `metadata`, followed by the files of the
/// project in `dir`. Fails if the files exceed 1 GiB.
pub fn pack(
    dir: &Path,
    project: &Project,
    metadata: &Metadata,
    mut output: impl Write,
) -> Result<(), ArtifactError> {
    write(dir, &list_files(dir, project)?, metadata, &mut output)
}

/// Writes a tar archive of the files and directories with these `names` within `dir` to `output`, to be uploaded as the
/// source of a pipeline run.
pub fn pack_source(
    dir: &Path,
    names: Vec<String>,
    mut output: impl Write,
) -> Result<(), ArtifactError> {
    write(dir, &expand(dir, names)?, &Metadata::default(), &mut output)
}

pub(crate) fn write(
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
    let mut directories = String::new();
    for name in files {
        let path = dir.join(name);
        let info = fs::symlink_metadata(&path).map_err(file_error("read", &path))?;
        if info.is_dir() {
            directories.extend([name.as_str(), "\0"]);
            continue;
        }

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

    if !directories.is_empty() {
        let mut header = header(EntryType::Regular, directories.len() as u64, 0);
        builder
            .append_data(&mut header, DIRECTORIES_ENTRY, directories.as_bytes())
            .map_err(|error| ArtifactError::Write { error })?;
    }

    builder
        .into_inner()
        .and_then(|mut output| output.flush())
        .map_err(|error| ArtifactError::Write { error })
}

fn invalid(error: io::Error) -> ArtifactError {
    ArtifactError::InvalidPackage { error }
}

/// Calls `visitor` for each entry of an untrusted package, until `visitor` returns `false`. Fails at a hard link, a
/// device, a repeated path, or a path that leaves the package's directory.
fn visit<R: Read + Seek>(
    package: R,
    mut visitor: impl FnMut(String, &mut Entry<'_, Metered<'_, R>>) -> io::Result<bool>,
) -> io::Result<()> {
    let allowance = Cell::new(HEADER_BYTES_MAX);
    let mut archive = Archive::new(Metered {
        input: package,
        allowance: &allowance,
    });
    let mut seen = BTreeSet::new();
    let mut names_bytes = 0;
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
                "{:?} is not a regular file or symbolic link with a relative path of its own",
                &name[..name.floor_char_boundary(PATH_BYTES_MAX)]
            )));
        }
        if seen.len() > FILES_MAX {
            return Err(io::Error::other(format!(
                "it has more than {FILES_MAX} files"
            )));
        }

        names_bytes += name.len() + entry.link_name_bytes().map_or(0, |target| target.len());
        if names_bytes > NAMES_BYTES_MAX {
            return Err(io::Error::other("its paths exceed 32 MiB in total"));
        }

        allowance.set(entry.size());
        if !visitor(name, &mut entry)? {
            break;
        }
        allowance.set(HEADER_BYTES_MAX);
    }

    Ok(())
}

/// Reads the paths of the empty directories to create from the [`DIRECTORIES_ENTRY`] of an untrusted package. Fails if
/// the list is too long, or a path would leave the package's directory.
fn read_directories(entry: &mut Entry<'_, impl Read>) -> io::Result<Vec<String>> {
    if entry.size() > NAMES_BYTES_MAX as u64 {
        return Err(io::Error::other("its paths exceed 32 MiB in total"));
    }

    let mut names = Vec::new();
    for name in io::read_to_string(entry)?.split_terminator('\0') {
        if !is_inside(name) || name.len() > PATH_BYTES_MAX || names.len() >= FILES_MAX {
            return Err(io::Error::other(
                "its list of empty directories is too long, or has a path that is not relative",
            ));
        }
        names.push(name.to_owned());
    }

    Ok(names)
}

/// Checks that an untrusted package is safe to unpack, without extracting it. Fails for an entry that is not a regular
/// file or symbolic link, a repeated path, or a path that leaves the package's directory.
pub fn validate(package: &Path) -> Result<(), ArtifactError> {
    let file = File::open(package).map_err(invalid)?;
    visit(&file, |name, entry| {
        if name == DIRECTORIES_ENTRY {
            read_directories(entry)?;
        }
        Ok(true)
    })
    .map_err(invalid)
}

/// Whether an untrusted package has an entry with any of the paths `wanted`.
pub fn contains(package: &Path, wanted: &[&str]) -> Result<bool, ArtifactError> {
    let file = File::open(package).map_err(invalid)?;
    let mut is_found = false;
    visit(&file, |name, _| {
        is_found = wanted.iter().any(|path| name == *path);
        Ok(!is_found)
    })
    .map_err(invalid)?;

    Ok(is_found)
}

/// Reads the files that describe a release, such as its project file and SBOM, from `.dujiang/` at the start of a
/// package. Fails if they exceed 32 MiB.
pub fn read_metadata(package: &Path) -> Result<Metadata, ArtifactError> {
    let file = File::open(package).map_err(invalid)?;
    let mut metadata = Metadata::default();
    let mut total = 0_u64;
    visit(&file, |name, entry| {
        if name == DIRECTORIES_ENTRY {
            return Ok(false);
        }
        let Some(name) = name.strip_prefix(METADATA_DIR) else {
            return Ok(false);
        };

        total = total.saturating_add(entry.size());
        if total > METADATA_BYTES_MAX {
            return Err(io::Error::other("the metadata exceeds 32 MiB"));
        }

        // Packages of version 0.2 have the byte order marks of their sources.
        let text = io::read_to_string(entry)?;
        let text = text.trim_start_matches('\u{feff}').to_owned();
        metadata.0.insert(name.to_owned(), text);
        Ok(true)
    })
    .map_err(invalid)?;

    Ok(metadata)
}

/// Extracts the project's files from a release's package into the new directory `dir`, which everyone can read. The
/// package's metadata is not extracted.
pub fn unpack(package: &Path, dir: &Path) -> Result<(), ArtifactError> {
    extract(&File::open(package).map_err(invalid)?, dir)
}

/// Flushes an unpacked directory to disk, by syncing the whole file system that holds it.
pub fn flush(dir: &Path) -> Result<(), ArtifactError> {
    // Dependencies are tens of thousands of files, which would take minutes to flush one by one.
    File::open(dir)
        .and_then(|root| Ok(rustix::fs::syncfs(root)?))
        .map_err(file_error("flush", dir))
}

/// Extracts the project's files from a package that is already open, as [`unpack`] does from a path. `dir` must be
/// empty or missing.
pub fn extract(package: &File, dir: &Path) -> Result<(), ArtifactError> {
    create_public_dir(dir).map_err(file_error("create", dir))?;

    let mut links = Vec::new();
    let mut buffer = vec![0; BUFFER_BYTES];
    visit(package, |name, entry| {
        if name == DIRECTORIES_ENTRY {
            for directory in read_directories(entry)? {
                create_public_dir(&dir.join(directory))?;
            }
        }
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

    // Symbolic links are created last, when every parent is a real directory, so that nothing is written through a
    // link.
    links
        .into_iter()
        .try_for_each(|(target, path)| symlink(target, path))
        .map_err(invalid)
}

pub(crate) fn create_public_dir(dir: &Path) -> io::Result<()> {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// An archive that is generated while it is read. `block` returns the 512 bytes with the given number.
    struct Generated<F> {
        block: F,
        position: usize,
    }

    impl<F: Fn(usize) -> [u8; 512]> Read for Generated<F> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let block = (self.block)(self.position / 512);
            let length = (&block[self.position % 512..]).read(buffer)?;
            self.position += length;
            Ok(length)
        }
    }

    impl<F> Seek for Generated<F> {
        fn seek(&mut self, position: io::SeekFrom) -> io::Result<u64> {
            if let io::SeekFrom::Current(offset) = position {
                self.position += usize::try_from(offset).unwrap();
            }
            Ok(self.position as u64)
        }
    }

    fn block(name: &str, kind: EntryType, size: u64) -> [u8; 512] {
        let mut header = header(kind, size, 0);
        header.set_path(name).unwrap();
        header.as_gnu_mut().unwrap().set_is_extended(true);
        header.set_cksum();
        *header.as_bytes()
    }

    #[test]
    fn stops_reading_an_oversized_header() {
        // The same filler block is a valid continuation of a long name, a PAX record and a sparse map.
        let mut filler = [0; 512];
        filler[504] = 1;

        for kind in [
            EntryType::GNULongName,
            EntryType::GNULongLink,
            EntryType::XHeader,
            EntryType::GNUSparse,
        ] {
            let first = block("a", kind, 150 << 20);
            let mut package = Generated {
                block: |number| if number == 0 { first } else { filler },
                position: 0,
            };

            let error = visit(&mut package, |_, _| Ok(true)).unwrap_err();
            assert!(error.to_string().contains("16 KiB"), "{kind:?}: {error}");
            assert_eq!(package.position as u64, HEADER_BYTES_MAX);
        }
    }

    #[test]
    fn bounds_the_sum_of_link_targets() {
        let target = block("a", EntryType::GNULongLink, 28 * 512);
        let endless = Generated {
            block: |number: usize| match number % 30 {
                0 => target,
                29 => block(&number.to_string(), EntryType::Symlink, 0),
                _ => [b'a'; 512],
            },
            position: 0,
        };

        let error = visit(endless, |_, _| Ok(true)).unwrap_err();
        assert!(error.to_string().contains("32 MiB"), "{error}");
    }

    #[test]
    fn refuses_large_metadata_before_reading() {
        let package = tempfile::NamedTempFile::new().unwrap();
        let first = block(".dujiang/a", EntryType::Regular, METADATA_BYTES_MAX + 1);
        fs::write(&package, first).unwrap();

        let error = read_metadata(package.path()).unwrap_err();
        assert!(error.to_string().contains("32 MiB"), "{error}");
    }
}
