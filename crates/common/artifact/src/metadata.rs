//! The files that describe a release: its project, provenance, migrations, OpenAPI document, SBOM and test reports.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use dujiang_api::application::process::RELEASE;
use dujiang_api::unit::migration::{Migration, select_files};
use dujiang_release::procfile::PROCFILE;
use dujiang_release::project::{NODE_DIR, PROJECT_FILE, PYTHON_DIR, Project};
use dujiang_release::release::{Provenance, TestSummary, is_commit};
use dujiang_sbom::cyclonedx;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

use crate::digest::{sha256, sha256_of_file};
use crate::error::{ArtifactError, file_error};
use crate::files::{check_inside, expand, is_dependency, list_files, read_text, read_verbatim};
use crate::junit::summarize_tests;
use crate::timers::{TIMERS_FILE, Timers, find_timers};
use crate::{libraries, scripts};

const PROVENANCE_FILE: &str = "provenance.json";
const SBOM_FILE: &str = "sbom.cdx.json";
const OPENAPI_FILES: [&str; 3] = ["openapi.json", "openapi.yaml", "openapi.yml"];
/// The metadata entry that holds the files of a project with a container image, as a JSON map from path to text.
/// Kubernetes receives these files as text.
const INLINE_FILES: &str = "files.json";
const MIGRATIONS: &str = "migrations/";
const TESTS: &str = "tests/";
/// The metadata entry with the SHA-256 of the release's dependency layer, in hexadecimal.
pub(crate) const DEPENDENCIES_ENTRY: &str = "dependencies.sha256";

/// A digest of the files in `dir` that a release takes as they are: the project's `files`, mounts, image, migrations, Procfile,
/// OpenAPI document, and the packages of pip and npm.
pub fn digest_of_inputs(dir: &Path, project: &Project) -> Result<String, ArtifactError> {
    let optional = OPENAPI_FILES
        .iter()
        .chain(&[PROCFILE, MIGRATIONS, PYTHON_DIR, NODE_DIR]);
    let mut roots = project.files.clone();
    roots.extend(
        project
            .mounted()
            .chain(project.image_path())
            .map(str::to_owned),
    );
    roots.extend(
        optional
            .filter(|name| dir.join(name).exists())
            .map(ToString::to_string),
    );

    let mut entries = Vec::new();
    for name in expand(dir, roots)? {
        let path = dir.join(&name);
        let content = path.is_file().then(|| sha256_of_file(&path)).transpose()?;
        let mode = path.metadata().ok().map(|metadata| metadata.mode());
        let target = path
            .read_link()
            .ok()
            .map(|target| target.display().to_string());
        entries.push((name, content, mode, target));
    }

    Ok(sha256(json!(entries).to_string().as_bytes()))
}

/// Bundles the `text` of the OpenAPI document in `dir` with the files of the project that the document refers to.
fn bundle_openapi(dir: &Path, text: &str) -> Result<String, ArtifactError> {
    let unreadable = Cell::new(None);
    let bundled = dujiang_release::openapi::bundle(text, &|name| {
        check_inside(dir, name).ok()?;
        let path = Some(dir.join(name)).filter(|path| path.is_file())?;
        read_text(&path)
            .map_err(|error| unreadable.set(Some(file_error("read", &path)(error))))
            .ok()
    });

    unreadable.into_inner().map_or(Ok(bundled), Err)
}

/// What a build has produced besides the project's files.
#[derive(Debug, Clone)]
pub struct BuildOutputs {
    /// The source commit, and the container image if one was built.
    pub provenance: Provenance,
    /// The paths of the `JUnit` test reports.
    pub junit: Vec<PathBuf>,
    /// The path of an SBOM in `CycloneDX` JSON, if the build wrote one.
    pub sbom: Option<PathBuf>,
}

/// The text files that describe a release, such as its project file, migrations and SBOM. The key is the path below
/// `.dujiang/` in the package.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Metadata(pub BTreeMap<String, String>);

impl Metadata {
    /// Gathers the metadata of the project in `dir`. If the build supplied no SBOM, generates an SBOM from the
    /// project's own files and its libraries.
    pub fn collect(
        dir: &Path,
        project: &Project,
        outputs: &BuildOutputs,
    ) -> Result<Self, ArtifactError> {
        Self::collect_with_cache(dir, project, outputs, None)
    }

    /// Gathers the metadata like [`Self::collect`], and keeps what was found in Java libraries in the directory `cache`.
    pub fn collect_with_cache(
        dir: &Path,
        project: &Project,
        outputs: &BuildOutputs,
        cache: Option<&Path>,
    ) -> Result<Self, ArtifactError> {
        let read = |path: &Path| read_text(path).map_err(file_error("read", path));
        let mut names = Vec::new();
        names.extend(
            OPENAPI_FILES
                .iter()
                .chain(&[PROCFILE])
                .filter(|name| dir.join(name).exists())
                .map(ToString::to_string),
        );

        // With a release command, the `migrations/` directory belongs to the project's own migration tool.
        let has_release_command = project.template().processes.contains_key(RELEASE);
        let listing = if has_release_command {
            None
        } else {
            fs::read_dir(dir.join(MIGRATIONS)).ok()
        };
        let entries = listing.into_iter().flatten().flatten();
        let listed = entries.map(|entry| entry.file_name().display().to_string());
        let migrations = select_files(listed.collect()).map_err(ArtifactError::MigrationFiles)?;
        names.extend(migrations.iter().map(|name| format!("{MIGRATIONS}{name}")));

        let mut files = BTreeMap::from([(
            PROVENANCE_FILE.to_owned(),
            json!(outputs.provenance).to_string(),
        )]);
        if project.is_derived {
            files.insert(
                PROJECT_FILE.to_owned(),
                format!("{:#}", json!(project.document)),
            );
        } else {
            names.push(PROJECT_FILE.to_owned());
        }
        for name in names {
            check_inside(dir, &name)?;
            files.insert(name.clone(), read(&dir.join(name))?);
        }

        for name in OPENAPI_FILES {
            if let Some(text) = files.get_mut(name) {
                *text = bundle_openapi(dir, text)?;
            }
        }

        for (index, path) in outputs.junit.iter().enumerate() {
            files.insert(format!("{TESTS}{index}.xml"), read(path)?);
        }

        let mut packaged = list_files(dir, project)?;
        packaged.retain(|name| {
            let path = dir.join(name);
            !is_dependency(name) && !path.is_symlink() && !path.is_dir()
        });
        scripts::check(dir, project, &packaged)?;

        // The project file can configure a scheduler through a variable.
        let searched = packaged.iter().map(String::as_str).chain([PROJECT_FILE]);
        files.extend(find_timers(dir, searched).map(|timers| (TIMERS_FILE.to_owned(), timers)));

        if project.image.is_some() {
            let inline: Result<BTreeMap<_, _>, _> = packaged
                .iter()
                .map(|name| {
                    let path = dir.join(name);
                    let text = read_verbatim(&path).map_err(file_error("read", &path));
                    text.map(|text| (name, text))
                })
                .collect();
            files.insert(INLINE_FILES.to_owned(), json!(inline?).to_string());
        }

        let generate = || -> Result<String, ArtifactError> {
            let mut own = Vec::new();
            for name in packaged.difference(&project.libraries) {
                own.push((name.clone(), sha256_of_file(&dir.join(name))?));
            }

            let inventory = libraries::inventory(dir, &packaged, project.has_image(), cache)?;
            Ok(cyclonedx::write(&inventory, &own))
        };
        files.insert(
            SBOM_FILE.to_owned(),
            outputs.sbom.as_deref().map_or_else(generate, read)?,
        );

        Ok(Self(files))
    }

    /// The SHA-256 of the release's dependency layer in hexadecimal; `None` if the package contains everything.
    pub fn dependencies(&self) -> Result<Option<&str>, ArtifactError> {
        match self.0.get(DEPENDENCIES_ENTRY) {
            // The digest becomes a file name.
            Some(digest) if !is_commit(digest) => Err(ArtifactError::AlteredPackage),
            digest => Ok(digest.map(String::as_str)),
        }
    }

    fn file(&self, name: &str) -> Result<&str, ArtifactError> {
        self.0
            .get(name)
            .map(String::as_str)
            .ok_or_else(|| ArtifactError::MissingFile {
                name: name.to_owned(),
            })
    }

    /// Parses the release's project file. For a project that runs a container image, the image that the build produced,
    /// if any, replaces the declared image.
    pub fn project(&self) -> Result<Project, ArtifactError> {
        let mut project = Project::parse_with(self.file(PROJECT_FILE)?, self.file(PROCFILE).ok())
            .map_err(|error| ArtifactError::InvalidProject {
            file: PROJECT_FILE,
            cause: error.to_string(),
        })?;
        if project.image.is_some() {
            project.image = self.provenance()?.image.or(project.image);
        }

        Ok(project)
    }

    /// Fails if the project names its container image by a tag instead of a digest. A tag can be moved, so the
    /// release's signature would not cover the image's content.
    pub fn check_pinned(&self) -> Result<(), ArtifactError> {
        let is_pinned = |image: String| {
            image
                .rsplit_once("@sha256:")
                .is_some_and(|(_, hash)| is_commit(hash))
        };
        if self.project()?.image.is_none_or(is_pinned) {
            Ok(())
        } else {
            Err(ArtifactError::UnpinnedImage)
        }
    }

    /// The release's source commit and container image. Fails if the commit is not a full hash.
    pub fn provenance(&self) -> Result<Provenance, ArtifactError> {
        let provenance: Provenance =
            serde_json::from_str(self.file(PROVENANCE_FILE)?).map_err(|error| {
                ArtifactError::Json {
                    file: PROVENANCE_FILE,
                    error,
                }
            })?;
        if is_commit(&provenance.commit) {
            Ok(provenance)
        } else {
            Err(ArtifactError::InvalidCommit {
                file: PROVENANCE_FILE,
            })
        }
    }

    /// The files of a project that runs a container image, as text by path. Empty for other projects.
    pub fn inline_files(&self) -> BTreeMap<String, String> {
        self.0
            .get(INLINE_FILES)
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default()
    }

    /// The release's SQL migrations, sorted by version. Fails if a file name has no version number.
    pub fn migrations(&self) -> Result<Vec<Migration>, ArtifactError> {
        let parse = |(path, sql): (&String, &String)| {
            let unnumbered = || ArtifactError::UnnumberedMigration { path: path.clone() };
            Some(
                Migration::from_file(path.strip_prefix(MIGRATIONS)?, sql.clone())
                    .ok_or_else(unnumbered),
            )
        };
        let mut migrations: Vec<Migration> =
            self.0.iter().filter_map(parse).collect::<Result<_, _>>()?;
        migrations.sort_by_key(|migration| migration.version);

        Ok(migrations)
    }

    /// The numbers of passed, failed and skipped tests, summed over all `JUnit` reports of the release.
    pub fn tests(&self) -> Result<TestSummary, ArtifactError> {
        let mut summary = TestSummary::default();
        for (path, xml) in self.0.iter().filter(|(path, _)| path.starts_with(TESTS)) {
            summarize_tests(xml, &mut summary).map_err(|cause| ArtifactError::TestReport {
                path: path.clone(),
                cause,
            })?;
        }
        Ok(summary)
    }

    /// Returns the file name and the text of the release's software bill of materials (SBOM). Fails if the package has
    /// none.
    pub fn sbom(&self) -> Result<(String, String), ArtifactError> {
        Ok((SBOM_FILE.to_owned(), self.file(SBOM_FILE)?.to_owned()))
    }

    /// The number of top-level components, such as libraries, in the software bill of materials (SBOM).
    pub fn components(&self) -> Result<usize, ArtifactError> {
        /// Parses only enough of the SBOM to count its components. A full tree of JSON values could take thirty times
        /// the memory of the text.
        #[derive(Deserialize)]
        struct Outline {
            components: Option<Vec<IgnoredAny>>,
        }

        let sbom: Outline =
            serde_json::from_str(self.file(SBOM_FILE)?).map_err(|error| ArtifactError::Json {
                file: SBOM_FILE,
                error,
            })?;
        Ok(sbom.components.map_or(0, |components| components.len()))
    }

    /// How many workers the program's generators of ids all tell apart. `None` without a known generator.
    pub fn snowflake_workers(&self) -> Option<u16> {
        let found: Timers = serde_json::from_str(self.0.get(TIMERS_FILE)?).ok()?;
        found.snowflake_workers
    }

    /// The text of the OpenAPI document that describes the release's API; `None` if the project has no such document.
    pub fn openapi(&self) -> Option<String> {
        OPENAPI_FILES
            .iter()
            .find_map(|name| self.0.get(*name))
            .cloned()
    }
}
