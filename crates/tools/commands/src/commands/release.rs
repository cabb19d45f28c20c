//! `dujiang release`: creates, lists and promotes releases.

use std::path::PathBuf;
use std::time::Duration;

use dujiang_api::operation::OperationSpec;
use dujiang_artifact::{BuildOutputs, Metadata, pack};
use dujiang_client::Method;
use dujiang_release::operation::{Promote, PromoteInEmergency};
use dujiang_release::release::{Provenance, Release, ReleaseSpec};
use dujiang_types::validation::join;
use dujiang_types::{AppId, Failure};
use serde_json::json;

use super::app::project;
use crate::context::Context;
use crate::delivery::pipeline_id;
use crate::operations::{self, StartOptions};
use crate::output::{self, Format};
use crate::progress::Progress;
use crate::table::Table;

const UPLOAD_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Create, list or promote signed releases
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  dujiang release list hello
  dujiang release promote hello-3 --to production")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create a release from a project that your own CI has built and tested
    #[command(
        after_help = "Example:\n  dujiang release create hello --junit results.xml --sbom sbom.json"
    )]
    Create(CreateArgs),
    /// List a pipeline's releases, with their outcome in each stage
    #[command(after_help = "Example:\n  dujiang release list hello")]
    List {
        /// The pipeline
        pipeline: AppId,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Roll a release out to a stage; --dry-run shows the differences
    #[command(after_help = "Example:\n  dujiang release promote hello-3 --to production")]
    Promote {
        /// The release
        release: String,
        /// The pipeline stage that receives the release
        #[arg(long, value_name = "STAGE")]
        to: String,
        /// Skip approval, pauses and freeze windows, but no verification; needs the operator role, and is audited
        #[arg(long, value_name = "REASON")]
        emergency: Option<String>,
        #[command(flatten)]
        options: StartOptions,
    },
    /// Print the public key with which cosign verifies releases
    #[command(after_help = "Example:\n  dujiang release key")]
    Key {
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
}

#[derive(Debug, clap::Args)]
struct CreateArgs {
    /// The directory with dujiang.yaml, within a Git checkout
    #[arg(default_value = ".")]
    dir: PathBuf,
    /// The pipeline [default: the project's name]
    #[arg(long, value_name = "NAME")]
    pipeline: Option<AppId>,
    /// A test report in JUnit XML; can be repeated
    #[arg(long, value_name = "FILE")]
    junit: Vec<PathBuf>,
    /// An SBOM in CycloneDX JSON [default: the packaged files and their libraries]
    #[arg(long, value_name = "FILE")]
    sbom: Option<PathBuf>,
    /// The built container image, as NAME@sha256:DIGEST
    #[arg(long, value_name = "IMAGE")]
    image: Option<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// Creates, lists or promotes signed releases, or prints the public key that verifies them.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    match &args.command {
        Command::Create(args) => create(args, context),
        Command::List { pipeline, output } => context.block_on(async {
            let client = context.client()?;
            let pipeline = pipeline_id(&client, pipeline.as_str()).await?;
            let mut releases = client.resources::<ReleaseSpec>().list(None).await?;
            releases.retain(|release| release.spec.pipeline == pipeline);
            releases.sort_by_key(|release| release.spec.number);

            if *output == Format::Json {
                output::json(&releases)
            } else {
                print(&releases)
            }
        }),
        Command::Promote {
            release,
            to,
            emergency,
            options,
        } => {
            let release = release.clone();
            let stage = to.clone();
            let spec = match emergency.clone() {
                Some(reason) => OperationSpec::new(&PromoteInEmergency {
                    release,
                    stage,
                    reason,
                }),
                None => OperationSpec::new(&Promote { release, stage }),
            };

            operations::start(&spec, options, context)
        }
        Command::Key { output } => context.block_on(async {
            let response = context
                .client()?
                .request(Method::GET, "/v1/release-key")
                .send()
                .await?;
            let key = response
                .text()
                .await
                .map_err(|error| Failure::because("cannot read the response", &error))?;

            if *output == Format::Json {
                output::json(&json!({"public_key": key}))
            } else {
                output::text(&key)
            }
        }),
    }
}

fn create(args: &CreateArgs, context: &Context) -> Result<(), Failure> {
    let project = project::read(&args.dir)?;
    let client = context.client()?;
    let progress = Progress::new();
    let no_commit = |cause| {
        Failure::usage(format!("cannot determine the commit: {cause}"))
            .hint("a release is built from a Git checkout")
    };
    let (provenance, is_modified) = dujiang_runner::commit_of(&args.dir).map_err(no_commit)?;
    if is_modified {
        return Err(Failure::rejected("the project has uncommitted changes")
            .hint("commit them, so that the release matches its commit"));
    }

    let sbom = args
        .sbom
        .clone()
        .or_else(|| Some(args.dir.join(project.pipeline.sbom.as_ref()?)));
    let outputs = BuildOutputs {
        provenance: Provenance {
            image: args.image.clone(),
            ..provenance
        },
        junit: args.junit.clone(),
        sbom,
    };

    progress.update("packaging");
    let package = tempfile::NamedTempFile::new()
        .map_err(|error| Failure::because("cannot create a temporary file", &error))?;
    let mut metadata = Metadata::collect(&args.dir, &project, &outputs).map_err(Failure::usage)?;
    let sources = dujiang_standards::read_uploaded_sources(&args.dir).map_err(Failure::usage)?;
    metadata.0.extend(sources);
    pack(&args.dir, &project, &metadata, &package).map_err(Failure::usage)?;
    progress.update("uploading");

    let path = format!(
        "/v1/pipelines/{}/content",
        args.pipeline.as_ref().unwrap_or(&project.name)
    );
    let release: Release = context.call(
        client
            .request(Method::PUT, &path)
            .file(package.path())
            .timeout(UPLOAD_TIMEOUT)
            .json(),
    )?;
    progress.clear();

    if args.output == Format::Json {
        output::json(&release)
    } else {
        output::line(format_args!(
            "{} is {}",
            release.name(),
            release.spec.digest
        ))
    }
}

fn print(releases: &[Release]) -> Result<(), Failure> {
    let mut table = Table::new(&[
        "RELEASE", "COMMIT", "DIGEST", "TESTS", "WARNINGS", "ORIGIN", "STAGES",
    ]);
    for Release {
        metadata,
        spec,
        status,
        ..
    } in releases
    {
        let mut stages: Vec<_> = status.stages.iter().collect();
        stages.sort_by_key(|(_, record)| record.at);

        let stages = join(stages.iter().map(|(stage, record)| {
            let drill = match status.drills.get(*stage) {
                Some(drill) if drill.passed => " (drill passed)",
                Some(_) => " (drill failed)",
                None => "",
            };
            match &record.cancelled_by {
                Some(user) => format!("{stage}: cancelled by {user}{drill}"),
                None => format!(
                    "{stage}: {}{drill}",
                    json!(record.outcome).as_str().unwrap_or_default()
                ),
            }
        }));
        let commit = format!("{:.12}", spec.provenance.commit);
        let digest = format!("{:.19}", spec.digest);
        table.row(
            [
                metadata.name.clone(),
                commit,
                digest,
                spec.tests.passed.to_string(),
                spec.findings.to_string(),
                spec.origin.label().to_owned(),
                stages,
            ]
            .map(Into::into),
        );
    }

    table.print()
}
