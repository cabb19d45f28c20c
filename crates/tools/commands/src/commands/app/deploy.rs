//! The requests of `app deploy` and `app rollback`, which use the application's implicit pipeline.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::{Operation, OperationResponse, OperationSpec};
use dujiang_api::unit::UnitSpec;
use dujiang_artifact::pack_source;
use dujiang_client::{Client, Method};
use dujiang_release::build::BuildProgress;
use dujiang_release::java::{GRADLE_FILES, POM_FILE};
use dujiang_release::job::SOURCE_FILE;
use dujiang_release::operation::{Promote, RollBackRelease};
use dujiang_release::pipeline::{PipelineSpec, is_implicit};
use dujiang_release::project::{PROJECT_FILE, Project};
use dujiang_release::release::pipeline_of;
use dujiang_types::{AppId, Failure};
use tempfile::TempDir;

use crate::operations;

const UPLOAD_TIMEOUT: Duration = Duration::from_secs(1_800);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Whether the application `name` has been deployed. The result is false if the application is missing, if it is only a
/// placeholder for its configuration, or if `app deploy` has created it but no rollout has become final.
///
/// For example, the platform is stopped during the first rollout. That rollout times out at the next start, and leaves
/// a suspended application, which does not count as deployed.
pub(super) async fn is_deployed(client: &Client, name: &AppId) -> Result<bool, Failure> {
    let applications = client.resources::<ApplicationSpec>();
    let Some(application) = applications.get_opt(name.as_str()).await? else {
        return Ok(false);
    };
    let Some(release) = &application.spec.release else {
        return Ok(!application.spec.is_placeholder());
    };

    let pipelines = client.resources::<PipelineSpec>();
    let pipeline = pipelines.get_opt(&pipeline_of(&release.name)).await?;

    Ok(pipeline
        .is_none_or(|pipeline| !is_implicit(&pipeline) || !pipeline.status.deployments.is_empty()))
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

/// The packed source of a project. Uploading the same bytes for each application lets their runs share one build.
pub(super) struct Source {
    scratch: TempDir,
    /// The path of the file that was modified last, relative to the project.
    pub(super) last_modified: PathBuf,
}

impl Source {
    /// Packs the project in `dir`. Ignored files and the output of Maven and Gradle are left out, unless an application names them.
    pub(super) fn pack(applications: &[Project], dir: &Path) -> Result<Self, Failure> {
        let scratch = tempfile::tempdir()
            .map_err(|error| Failure::because("cannot create a temporary directory", &error))?;
        let mut names = dujiang_runner::unignored_files(dir, scratch.path())
            .map_err(|error| Failure::because("cannot list the project's files", &error))?;
        names.push(PROJECT_FILE.to_owned());

        let mut declared = Vec::new();
        for project in applications {
            let module = Path::new(project.module.as_deref().unwrap_or_default());
            let archive = project
                .java
                .iter()
                .flat_map(|java| &java.archive)
                .filter(|name| !is_maven_output(&dir.join(module), name));
            declared.extend(
                project
                    .files
                    .iter()
                    .chain(archive)
                    .map(|name| module.join(name)),
            );
        }
        if applications.iter().any(Project::needs_java_command) {
            names.retain(|name| {
                !(is_maven_output(dir, name) || is_gradle_output(dir, name))
                    || declared
                        .iter()
                        .any(|path| Path::new(name).starts_with(path))
            });
        }

        // A file that the project names is sent even if it is ignored, such as a program that was compiled here.
        declared.retain(|path| dir.join(path).is_file());
        names.extend(declared.iter().map(|path| path.display().to_string()));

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

        let archive = scratch.path().join(SOURCE_FILE);
        let output = File::create(&archive).map_err(Failure::file("create", &archive))?;
        pack_source(dir, names, output).map_err(Failure::usage)?;
        Ok(Self {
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

        let archive = self.scratch.path().join(SOURCE_FILE);
        let path = format!("/v1/applications/{}/content", project.name);
        let request = client.request(Method::PUT, &path).file(&archive);
        Ok(request.timeout(UPLOAD_TIMEOUT).json().await?)
    }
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

/// Waits until a pipeline run has built its release, and returns the run's result. Fails if the build fails.
pub(super) async fn wait_for_build(
    client: &Client,
    run: &Operation,
) -> Result<BuildProgress, Failure> {
    let run = wait_for(client, run, |_| false).await?;
    serde_json::from_value(run.status.result.unwrap_or_default())
        .map_err(|error| Failure::because("cannot decode the run's result", &error))
}

/// Waits until a pipeline run has built its release, and requests the rollout of that release to the run's environment.
/// Returns the rollout's operation, which may await approval. Fails if the build fails.
pub(super) async fn promote(
    client: &Client,
    run: &Operation,
) -> Result<OperationResponse, Failure> {
    let params = Promote {
        release: wait_for_build(client, run)
            .await?
            .release
            .unwrap_or_default(),
        stage: run.scope().name().to_owned(),
    };
    let request = client.submission(&OperationSpec::new(&params));
    Ok(request.json().await?)
}

/// Polls an operation, without output, until it has succeeded or `is_enough` returns true for it. Returns an error if
/// the operation fails.
pub(super) async fn wait_for(
    client: &Client,
    operation: &Operation,
    is_enough: fn(&Operation) -> bool,
) -> Result<Operation, Failure> {
    loop {
        let current = client.operation(operation.name()).await?;
        operations::outcome(&current)?;
        if current.status.state.is_finished() || is_enough(&current) {
            return Ok(current);
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Builds the request that rolls an application back to its previous release, using the pipeline that produced the
/// running release. Fails if there is no previous release.
pub(super) async fn rollback(
    client: &Client,
    name: &AppId,
    force: bool,
) -> Result<OperationSpec, Failure> {
    let no_previous = || {
        Failure::rejected(format!("{name} has no previous release"))
            .hint("deploy the version that you need")
    };
    let application = client
        .resources::<ApplicationSpec>()
        .get(name.as_str())
        .await?;
    let running = application.spec.release.as_ref().ok_or_else(no_previous)?;

    let pipeline = client
        .resources::<PipelineSpec>()
        .get(&pipeline_of(&running.name))
        .await?;
    let stage = pipeline
        .spec
        .stages
        .iter()
        .find(|stage| stage.application.as_str() == application.id())
        .ok_or_else(no_previous)?;
    let state = pipeline.status.stages.get(&stage.name);

    Ok(OperationSpec::new(&RollBackRelease {
        release: state
            .and_then(|state| state.previous.clone())
            .ok_or_else(no_previous)?,
        stage: stage.name.clone(),
        force,
    }))
}
