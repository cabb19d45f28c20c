//! Reads projects and standards from directories.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use dujiang_artifact::{TIMERS_FILE, find_timers};
use dujiang_release::openapi::bundle;
use dujiang_sbom::osv::Database;
use dujiang_sbom::{ReadError, cyclonedx, jar};
use dujiang_service::text_file;

use crate::files::{FileKind, document};
use crate::kinds::{Enforcement, StandardSpec};
use crate::nacos_export::{ExportError, NacosExport};
use crate::{openapi, resources};

/// The directories of build outputs and dependencies, which are not read. Hidden directories are skipped too.
const SKIPPED: [&str; 3] = ["node_modules", "target", "vendor"];
/// The directory of a release's metadata that holds the sources of an upload.
const UPLOADED_DIR: &str = "sources/";
const METADATA_FILE: &str = "standard.yaml";
const BUILT_IN: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/built_in.rs"));

/// Why a directory of sources or standards cannot be read.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum DirectoryError {
    #[error("cannot list {dir}: {error}")]
    List { dir: PathBuf, error: io::Error },
    #[error("cannot read {path}: {error}")]
    Read { path: PathBuf, error: io::Error },
    #[error("cannot read {path}: {error}")]
    Export { path: PathBuf, error: ExportError },
    #[error("{path} is not a regular file")]
    NotRegular { path: PathBuf },
    #[error("{path}: {cause}")]
    InvalidOpenApi { path: PathBuf, cause: String },
    #[error("{path} is not an OSV record: {error}")]
    InvalidAdvisory { path: PathBuf, error: ReadError },
    #[error(
        "{dir} has no OSV records of crates.io, Maven, npm or PyPI; unpack their all.zip there"
    )]
    NoAdvisories { dir: PathBuf },
    #[error("{dir} contains no {METADATA_FILE}")]
    NoStandards { dir: PathBuf },
    #[error("{id}/{name} is missing")]
    MissingFile { id: String, name: String },
    #[error("{id}/{METADATA_FILE}: {error}")]
    Metadata {
        id: String,
        error: dujiang_yaml::Error,
    },
}

/// The contents of the text files that were read from a directory, keyed by each file's relative path.
pub type Files = BTreeMap<String, String>;

/// Reads the files below `root` whose relative path `is_selected` accepts, as texts by that path. A Java archive is
/// replaced by its SBOM. Hidden directories, build outputs and links to directories are skipped, and a file above 16
/// MiB is an error.
fn read_files(
    root: &Path,
    mut is_selected: impl FnMut(&str) -> bool,
) -> Result<Files, DirectoryError> {
    let mut files = Files::new();
    let mut pending = vec![root.to_owned()];
    while let Some(dir) = pending.pop() {
        let entries = fs::read_dir(&dir).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        for entry in entries.map_err(|error| DirectoryError::List {
            dir: dir.clone(),
            error,
        })? {
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().into_owned();
            let relative = path
                .strip_prefix(root)
                .unwrap_or(&path)
                .to_string_lossy()
                .into_owned();

            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                pending.extend(
                    (!name.starts_with('.') && !SKIPPED.contains(&name.as_str())).then_some(path),
                );
            } else if is_selected(&relative) {
                if jar::is_archive(&name) {
                    files.insert(relative, sbom_of_archive(&path, &name));
                    continue;
                }
                if !path.is_file() {
                    return Err(DirectoryError::NotRegular { path });
                }

                match text_file::read(&path) {
                    // Java and pip also end a line at a lone CR, so that a comment would hide the rest of the file.
                    Ok(text) => {
                        files.insert(relative, text.replace("\r\n", "\n").replace('\r', "\n"));
                    }
                    Err(error)
                        if error.kind() == io::ErrorKind::InvalidData
                            && is_irrelevant(&path, &relative) => {}
                    Err(error) => return Err(DirectoryError::Read { path, error }),
                }
            }
        }
    }

    Ok(files)
}

/// The archive's SBOM as a JSON object, or in plain text the reason why the archive cannot be read.
fn sbom_of_archive(path: &Path, name: &str) -> String {
    let metadata = path
        .metadata()
        .ok()
        .filter(|metadata| metadata.is_file() && metadata.len() <= jar::BYTES_MAX);
    let archive = metadata
        .and_then(|_| fs::read(path).ok())
        .ok_or(ReadError::Format("a readable file of at most 256 MiB"));

    match archive.and_then(|archive| jar::read(name, &archive)) {
        Ok(inventory) => cyclonedx::write(&inventory, &[]),
        Err(error) => error.to_string(),
    }
}

/// Whether a file that is not text can be skipped: it is YAML or Java that lacks the word for which standards search it.
fn is_irrelevant(path: &Path, relative: &str) -> bool {
    let word: &[u8] = match FileKind::of(relative) {
        Some(FileKind::Yaml)
            if !relative.ends_with(METADATA_FILE) && !relative.contains("examples/") =>
        {
            b"kind:"
        }
        Some(FileKind::JavaSource) => b"Scheduled",
        _ => return false,
    };

    fs::read(path).is_ok_and(|bytes| {
        !bytes.contains(&0) && !bytes.windows(word.len()).any(|part| part == word)
    })
}

/// Reads the OSV records below a directory, except the reports of malicious packages (`MAL-`), which are too many for
/// the control store. Fails if a record is invalid, or if there are no records.
pub fn read_advisories(dir: &Path) -> Result<Database, DirectoryError> {
    let is_record = |path: &str| {
        path.rsplit('.').next() == Some("json")
            && path
                .rsplit('/')
                .next()
                .is_some_and(|name| !name.starts_with("MAL-"))
    };

    let mut database = Database::default();
    for (path, text) in read_files(dir, is_record)? {
        database
            .add(&text)
            .map_err(|error| DirectoryError::InvalidAdvisory {
                path: dir.join(path),
                error,
            })?;
    }

    if database.0.is_empty() {
        return Err(DirectoryError::NoAdvisories {
            dir: dir.to_owned(),
        });
    }
    Ok(database)
}

/// Reads the files of a project that standards can check, such as migrations, manifests and OpenAPI documents.
pub fn read_project(dir: &Path) -> Result<Files, DirectoryError> {
    let mut exports = Vec::new();
    let mut paths = Vec::new();
    let mut files = read_files(dir, |path| {
        paths.push(path.to_owned());
        if is_nacos_archive(path) {
            exports.push(path.to_owned());
        }
        match FileKind::of(path) {
            // JSON files are mostly data, of any size. What `dujiang apply` cannot read has no resources.
            Some(FileKind::Json) => {
                let path = dir.join(path);
                path.is_file()
                    && text_file::read(&path).is_ok_and(|text| resources::may_be_in(&text))
            }
            kind => kind.is_some(),
        }
    })?;

    for path in exports {
        files.extend(read_nacos_export(&dir.join(&path), &path)?);
    }
    files.retain(|path, text| is_worth_checking(path, text));
    let timers = find_timers(dir, paths.iter().map(String::as_str));
    files.extend(timers.map(|timers| (TIMERS_FILE.to_owned(), timers)));

    for (path, text) in &mut files {
        if FileKind::of(path) == Some(FileKind::OpenApi) {
            *text = bundle_within(dir, &dir.join(path), text)?;
        }
    }
    Ok(files)
}

/// Reads the files that a build checks, but that the metadata of a package lacks: Flyway's migrations, Spring's
/// configuration and scheduled methods. An uploaded release carries these files, so that the platform checks them.
pub fn read_uploaded_sources(dir: &Path) -> Result<Files, DirectoryError> {
    let files = read_files(dir, |path| {
        matches!(
            FileKind::of(path),
            Some(FileKind::Flyway | FileKind::Spring | FileKind::JavaSource)
        )
    })?;

    Ok(files
        .into_iter()
        .filter(|(path, text)| is_worth_checking(path, text))
        .map(|(path, text)| (format!("{UPLOADED_DIR}{path}"), text))
        .collect())
}

/// False for Java or Kotlin code without a scheduled method.
fn is_worth_checking(path: &str, text: &str) -> bool {
    FileKind::of(path) != Some(FileKind::JavaSource) || text.contains("Scheduled")
}

/// Whether a file has the name that Nacos gives an export, such as `nacos_config_export_20260310.zip`.
fn is_nacos_archive(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    name.starts_with("nacos_config") && name.rsplit('.').next() == Some("zip")
}

/// Reads the Nacos export at `path` as files of a project, named `NAME!/GROUP/DATA_ID`.
pub fn read_nacos_export(path: &Path, name: &str) -> Result<Files, DirectoryError> {
    let export = NacosExport::read(path, None).map_err(|error| DirectoryError::Export {
        path: path.to_owned(),
        error,
    })?;
    Ok(export
        .documents
        .into_iter()
        .map(|(key, text)| (format!("{name}!/{key}"), text))
        .collect())
}

/// Reads an OpenAPI document that the user has named, bundled with the files that the document refers to. Fails if the
/// document cannot be parsed or is invalid.
pub fn read_openapi(path: &Path) -> Result<String, DirectoryError> {
    let text = text_file::read(path).map_err(|error| DirectoryError::Read {
        path: path.to_owned(),
        error,
    })?;
    let text = bundle_within(Path::new("/"), path, &text)?;

    let invalid = |cause| DirectoryError::InvalidOpenApi {
        path: path.to_owned(),
        cause,
    };
    let parsed = document(&text).map_err(|(_, cause)| invalid(cause))?;
    openapi::validate(&parsed).map_err(|error| invalid(error.to_string()))?;
    Ok(text)
}

/// Bundles the `text` of the OpenAPI document at `path` with the files that it refers to. Files outside `root` are
/// never read, whether a reference or a symbolic link leads there.
fn bundle_within(root: &Path, path: &Path, text: &str) -> Result<String, DirectoryError> {
    let unreadable = Cell::new(None);
    let bundled = bundle(text, &|name| {
        let path = path.parent()?.join(name).canonicalize().ok()?;
        if !path.starts_with(root.canonicalize().ok()?) || !path.is_file() {
            return None;
        }

        text_file::read(&path)
            .map_err(|error| unreadable.set(Some(DirectoryError::Read { path, error })))
            .ok()
    });

    unreadable.into_inner().map_or(Ok(bundled), Err)
}

/// Reads standards by ID from `dir`, which is either the directory of one standard or a directory of such directories.
/// Fails if no standard is found.
pub fn read_standards(dir: &Path) -> Result<BTreeMap<String, StandardSpec>, DirectoryError> {
    let mut files = read_files(dir, |_| true)?;
    if files.contains_key(METADATA_FILE) {
        let id = dir
            .canonicalize()
            .ok()
            .and_then(|dir| Some(dir.file_name()?.to_str()?.to_owned()))
            .unwrap_or_default();
        files = files
            .into_iter()
            .map(|(path, text)| (format!("{id}/{path}"), text))
            .collect();
    }

    let standards = assemble(&files)?;
    if standards.is_empty() {
        Err(DirectoryError::NoStandards {
            dir: dir.to_owned(),
        })
    } else {
        Ok(standards)
    }
}

/// The standards that the platform ships, by ID. Each has the enforcement `warn`, unless its file says `enforce`.
pub fn built_in() -> BTreeMap<String, StandardSpec> {
    let files = BUILT_IN
        .iter()
        .map(|(path, text)| ((*path).to_owned(), (*text).to_owned()))
        .collect();
    let mut standards = assemble(&files).expect("a test reads the built-in standards");
    for standard in standards.values_mut() {
        standard.enforcement = standard.enforcement.max(Enforcement::Warn);
    }

    standards
}

fn assemble(files: &Files) -> Result<BTreeMap<String, StandardSpec>, DirectoryError> {
    let mut standards = BTreeMap::new();
    for (id, _) in files.keys().filter_map(|path| path.split_once('/')) {
        if standards.contains_key(id) {
            continue;
        }

        let file = |name: &str| {
            files
                .get(&format!("{id}/{name}"))
                .ok_or_else(|| DirectoryError::MissingFile {
                    id: id.to_owned(),
                    name: name.to_owned(),
                })
        };
        let mut spec: StandardSpec =
            dujiang_yaml::parse(file(METADATA_FILE)?).map_err(|error| {
                DirectoryError::Metadata {
                    id: id.to_owned(),
                    error,
                }
            })?;
        spec.rule.clone_from(file("rule.rego")?);

        let prefix = format!("{id}/examples/");
        spec.examples = files
            .iter()
            .filter_map(|(path, text)| Some((path.strip_prefix(&prefix)?.to_owned(), text.clone())))
            .collect();
        standards.insert(id.to_owned(), spec);
    }

    Ok(standards)
}
