//! The files of a project that `app deploy` uploads.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::operation::Operation;
use dujiang_api::unit::UnitSpec;
use dujiang_artifact::pack_source;
use dujiang_client::{Client, Method};
use dujiang_release::java::{GRADLE_FILES, POM_FILE};
use dujiang_release::job::SOURCE_FILE;
use dujiang_release::project::{PROJECT_FILE, Project};
use dujiang_types::Failure;
use tempfile::TempDir;

const UPLOAD_TIMEOUT: Duration = Duration::from_secs(1_800);

/// The source of a project. Uploading the same bytes for each application lets their runs share one build.
pub(super) struct Source {
    dir: PathBuf,
    names: Vec<String>,
    /// Whether Maven or Gradle builds one of the applications.
    has_java_build: bool,
    scratch: TempDir,
    /// The path of the file that was modified last, relative to the project.
    pub(super) last_modified: PathBuf,
}

impl Source {
    /// Lists the project in `dir`. Ignored files and the output of Maven and Gradle are left out, unless an application names them.
    pub(super) fn list(applications: &[Project], dir: &Path) -> Result<Self, Failure> {
        let scratch = tempfile::tempdir()
            .map_err(|error| Failure::because("cannot create a temporary directory", &error))?;
        let mut names = dujiang_runner::unignored_files(dir, scratch.path())
            .map_err(|error| Failure::because("cannot list the project's files", &error))?;
        if applications.iter().any(Project::needs_java_command) {
            let declared: Vec<PathBuf> = applications
                .iter()
                .flat_map(|project| declared(project, dir))
                .collect();
            names.retain(|name| {
                !(is_maven_output(dir, name) || is_gradle_output(dir, name))
                    || declared
                        .iter()
                        .any(|path| Path::new(name).starts_with(path))
            });
        }
        names.push(PROJECT_FILE.to_owned());
        names.extend(applications.iter().flat_map(|project| named(project, dir)));

        let modified_at = |name: &&String| {
            dir.join(name)
                .metadata()
                .and_then(|file| file.modified())
                .ok()
        };
        let last_modified = names
            .iter()
            .max_by_key(modified_at)
            .map_or_default(PathBuf::from);
        Ok(Self {
            dir: dir.to_owned(),
            has_java_build: applications.iter().any(|project| {
                let is_there = project
                    .ready_archive()
                    .is_some_and(|name| dir.join(name).is_file());
                project.module.is_some() || project.needs_java_command() && !is_there
            }),
            names,
            scratch,
            last_modified,
        })
    }

    /// Uploads the source for one application, and returns the pipeline run that builds it, without waiting for the build.
    pub(super) async fn upload(
        &self,
        client: &Client,
        project: &Project,
    ) -> Result<Operation, Failure> {
        check_database(client, project).await?;

        let archive = self.pack(project)?;
        let path = format!("/v1/applications/{}/content", project.name);
        let request = client.request(Method::PUT, &path).file(&archive);
        Ok(request.timeout(UPLOAD_TIMEOUT).json().await?)
    }

    fn pack(&self, project: &Project) -> Result<PathBuf, Failure> {
        let own = self.names_if_ready(project);
        let archive = self.scratch.path().join(if own.is_some() {
            "ready.tar"
        } else {
            SOURCE_FILE
        });
        if own.is_some() || !archive.exists() {
            let output = File::create(&archive).map_err(Failure::file("create", &archive))?;
            pack_source(&self.dir, own.unwrap_or_else(|| self.names.clone()), output)
                .map_err(Failure::usage)?;
        }
        Ok(archive)
    }

    /// Whether the upload for `project` may lack files of the other applications.
    pub(super) fn is_partial(&self, project: &Project) -> bool {
        self.names_if_ready(project).is_some()
    }

    /// The files of an application that needs no build, without the large archives of the other applications.
    fn names_if_ready(&self, project: &Project) -> Option<Vec<String>> {
        let has_packages = ["package.json", "requirements.txt"]
            .iter()
            .any(|name| self.dir.join(name).exists());
        let is_ready_archive =
            project.is_derived && project.ready_archive().is_some() && !has_packages;
        let is_ready =
            is_ready_archive || project.root_image.is_some() || project.front_end.is_some();
        if !is_ready || project.has_own_steps() || self.has_java_build {
            return None;
        }

        let declared = declared(project, &self.dir);
        let is_needed = |name: &&String| {
            let is_metadata = [PROJECT_FILE, "Procfile", "openapi", "migrations/"]
                .iter()
                .any(|start| name.starts_with(start));
            is_metadata
                || declared
                    .iter()
                    .any(|path| Path::new(name).starts_with(path))
        };
        Some(self.names.iter().filter(is_needed).cloned().collect())
    }
}

/// The paths that an application names, relative to the project.
fn declared(project: &Project, dir: &Path) -> Vec<PathBuf> {
    let module = Path::new(project.module.as_deref().unwrap_or_default());
    let archive = project.java.iter().flat_map(|java| &java.archive);
    let archive = archive.filter(|name| {
        project.ready_archive().is_some() || !is_maven_output(&dir.join(module), name)
    });
    let names = project
        .files
        .iter()
        .chain(archive)
        .chain(&project.pipeline.sbom)
        .map(String::as_str);

    let inputs = project.mounted().chain(project.image_path());
    names.chain(inputs).map(|name| module.join(name)).collect()
}

/// The declared paths that are sent even if they are ignored, such as a program that was compiled here. A directory is
/// among them only if no step can write it.
fn named(project: &Project, dir: &Path) -> Vec<String> {
    let module = Path::new(project.module.as_deref().unwrap_or_default());
    let is_input = |path: &Path| {
        project
            .mounted()
            .chain(project.image_path())
            .any(|name| module.join(name) == path)
    };
    let is_sent = |path: &PathBuf| {
        dir.join(path).is_file()
            || dir.join(path).is_dir() && !project.has_own_steps() && is_input(path)
    };
    let paths = declared(project, dir).into_iter().filter(is_sent);
    paths.map(|path| path.display().to_string()).collect()
}

/// Fails if the project asks for a new database that its data centers cannot hold. The server refuses such a release
/// too, but only after the build.
async fn check_database(client: &Client, project: &Project) -> Result<(), Failure> {
    let (Some(options), Some(data_centers)) = (&project.database, &project.data_centers) else {
        return Ok(());
    };
    let Err(error) = options.check_data_centers(data_centers.len()) else {
        return Ok(());
    };

    // An administrator may have created the unit, which then has its own durability.
    let id = client.scope().qualify(project.name.as_str());
    let units = client.resources::<UnitSpec>().list(None).await?;
    if units
        .iter()
        .any(|unit| unit.spec.application.as_str() == id)
    {
        return Ok(());
    }

    Err(Failure::usage(error))
}

/// Whether the file `name` is in the directory `target` of a Maven module. Maven could package outdated classes from there.
fn is_maven_output(dir: &Path, name: &str) -> bool {
    Path::new(name).ancestors().any(|parent| {
        parent.ends_with("target") && dir.join(parent).with_file_name(POM_FILE).is_file()
    })
}

/// Whether the file `name` is in the directory `build` or `.gradle` of a Gradle module.
fn is_gradle_output(dir: &Path, name: &str) -> bool {
    Path::new(name).ancestors().skip(1).any(|parent| {
        let is_beside = |script: &&str| dir.join(parent).with_file_name(script).is_file();
        (parent.ends_with("build") || parent.ends_with(".gradle"))
            && GRADLE_FILES.iter().any(is_beside)
    })
}
