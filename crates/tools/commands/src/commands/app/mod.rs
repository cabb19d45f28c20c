//! `dujiang app`: creates, deploys, runs and scales applications.

mod cache;
mod deploy;
mod deployment;
mod drill;
mod dump;
mod exec;
mod import;
mod local;
mod masking;
pub(super) mod project;
mod restore;
mod source;

use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::application::instances::UPDATED;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::host::HostSpec;
use dujiang_api::operation::command::{BackupVolume, RestartApplication};
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_api::unit::{Phase, UnitSpec};
use dujiang_api::{Condition, ConditionStatus};
use dujiang_client::Client;
use dujiang_release::project::{PROJECT_FILE, Project};
use dujiang_types::{AppId, Failure, ScopeLevel};
use serde_json::json;
use tokio::time::{sleep, timeout};

use self::deployment::Deployment;
use self::project::Template;
use self::source::Source;
use super::log_search;
use crate::context::Context;
use crate::edit::{self, edit, existing};
use crate::operations::{self, FollowOptions, StartOptions};
use crate::output::{self, Format};
use crate::progress::Progress;
use crate::provision::awaits_approval;
use crate::scopes;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Create, deploy, scale or restore an application
#[derive(Debug, clap::Args)]
#[command(after_help = "\
`dujiang get apps` lists them.

Examples:
  dujiang app new hello --template python
  dujiang app deploy hello
  dujiang app scale hello --instances 2")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create a project directory from a template
    #[command(after_help = "Example:\n  dujiang app new hello --template java")]
    New {
        /// The name of the application and of its directory
        name: AppId,
        /// The programming language of the new project
        #[arg(long, value_enum, default_value = "python")]
        template: Template,
    },
    Import(import::ImportArgs),
    /// Build a directory with its dependencies, and roll the release out; the old version serves until the new one is ready
    #[command(
        after_help = "Examples:\n  dujiang app deploy hello\n  dujiang app deploy shop --only orders,stock"
    )]
    Deploy {
        /// The directory with dujiang.yaml
        #[arg(default_value = ".")]
        dir: PathBuf,
        /// Deploy only these entries of `applications`, even if they have not changed
        #[arg(long, value_name = "APPLICATION", value_delimiter = ',')]
        only: Vec<AppId>,
        #[command(flatten)]
        options: FollowOptions,
    },
    /// Return to the previous release; the database keeps its schema
    #[command(after_help = "Example:\n  dujiang app rollback hello")]
    Rollback {
        /// The application
        #[arg(value_name = "APPLICATION")]
        name: AppId,
        /// Roll back although a primary does not confirm that the earlier version can use its data
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        options: StartOptions,
    },
    Restore(restore::RestoreArgs),
    Cache(cache::CacheArgs),
    Masking(masking::MaskingArgs),
    Drill(drill::DrillArgs),
    /// Run a project on this machine, with the database, cache and services of its deployment in dev/test
    #[command(after_help = "Example:\n  dujiang app run hello")]
    Run {
        /// The directory with dujiang.yaml
        #[arg(default_value = ".")]
        dir: PathBuf,
    },
    /// Show the output of an application's instances in all data centers
    #[command(after_help = "Example:\n  dujiang app logs hello -f")]
    Logs {
        /// The application
        #[arg(value_name = "APPLICATION")]
        name: AppId,
        /// Stream new lines until Ctrl-C
        #[arg(short, long)]
        follow: bool,
        /// Start with the last N lines
        #[arg(short = 'n', long, value_name = "N", default_value_t = 20)]
        lines: usize,
        /// Output format; json prints JSON lines
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Run a command once with an application's code and bindings, and exit with its status
    #[command(
        after_help = "Examples:\n  dujiang app exec hello -- python3 --version\n  dujiang app exec hello --enter -t -- sh"
    )]
    Exec(exec::ExecArgs),
    Dump(dump::DumpArgs),
    /// Print the output of a command that you requested, for example after its approval; Ctrl-C stops the command
    #[command(after_help = "Example:\n  dujiang app attach hello exec-hello-019b5f3a7c2e41d0")]
    Attach(exec::AttachArgs),
    /// Replace the instances, one data center at a time; the old ones serve until the new ones are ready
    #[command(after_help = "Example:\n  dujiang app restart hello")]
    Restart {
        /// The application
        #[arg(value_name = "APPLICATION")]
        name: AppId,
        #[command(flatten)]
        options: StartOptions,
    },
    /// Back up the application's volume and bucket now, in addition to their scheduled backups
    #[command(after_help = "Example:\n  dujiang app backup forge")]
    Backup {
        /// The application
        #[arg(value_name = "APPLICATION")]
        name: AppId,
        #[command(flatten)]
        options: StartOptions,
    },
    /// Change the number of instances
    #[command(after_help = "Example:\n  dujiang app scale hello --instances 2")]
    Scale {
        /// The application
        #[arg(value_name = "APPLICATION")]
        name: AppId,
        /// Instances per host
        #[arg(long, value_name = "N")]
        instances: u16,
        #[command(flatten)]
        options: FollowOptions,
    },
}

/// Runs a `dujiang app` subcommand, such as creating a project, or deploying, scaling or restoring an application.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    match &args.command {
        Command::New { name, template } => {
            template.create(name, &context.selected()?.scope)?;
            output::line(format_args!(
                "created {name}/; next: dujiang app deploy {name}"
            ))
        }
        Command::Deploy { dir, only, options } => {
            let applications = &project::read_all(dir)?;
            let client = &project_client(&applications[0], context)?;
            let deployment = Deployment {
                client,
                applications,
                only,
                options,
            };
            context.block_on(build_and_roll_out(&deployment, dir))
        }
        Command::Rollback {
            name,
            force,
            options,
        } => {
            let spec = context.block_on(deploy::rollback(&context.client()?, name, *force))?;
            operations::start(&spec, options, context)
        }
        Command::Drill(args) => drill::run(args, context),
        Command::Restore(args) => restore::run(args, context),
        Command::Cache(args) => cache::run(args, context),
        Command::Masking(args) => masking::run(args, context),
        Command::Run { dir } => {
            let project = project::read(dir)?;
            context.block_on(local::run(
                &project_client(&project, context)?,
                &project,
                dir,
            ))
        }
        Command::Exec(args) => context.block_on(exec::exec(&context.client()?, args)),
        Command::Dump(args) => context.block_on(dump::run(&context.client()?, args)),
        Command::Import(args) => import::run(args, context),
        Command::Attach(args) => context.block_on(exec::attach(&context.client()?, args)),
        Command::Backup { name, options } => {
            let backup = BackupVolume {
                application: name.clone(),
                skip_volume: false,
                skip_bucket: false,
            };
            operations::start(&OperationSpec::new(&backup), options, context)
        }
        Command::Restart { name, options } => {
            let restart = RestartApplication {
                application: name.clone(),
            };
            operations::start(&OperationSpec::new(&restart), options, context)
        }
        Command::Logs {
            name,
            follow,
            lines,
            output,
        } => {
            let id = scopes::id_of(&context.selected()?.scope, name.as_str())?;
            context.block_on(reject_unknown(&context.client()?, name))?;

            // The spans that the sidecar adds to the log are not the program's output.
            let without_spans = ("query", Some("-\"span kind\"".to_owned()));
            let filters = [("process", Some(id)), without_spans];
            log_search::run(&filters, *lines, *follow, *output, context)
        }
        Command::Scale {
            name,
            instances,
            options,
        } => context.block_on(async {
            let client = context.client()?;
            let response = edit(&client, name.as_str(), |old| {
                Ok(ApplicationSpec {
                    instances: *instances,
                    ..existing(old, name.as_str())?.spec
                })
            })
            .await?;
            if awaits_approval(&response) {
                return edit::print::<ApplicationSpec>(response, options.output);
            }

            follow_rollout(&client, name, options).await
        }),
    }
}

/// Fails if the API answers that the application does not exist. Any other error is ignored, because the logs must stay
/// readable while, for example, the control store has no quorum.
async fn reject_unknown(client: &Client, name: &AppId) -> Result<(), Failure> {
    let applications = client.resources::<ApplicationSpec>();
    match applications.get(name.as_str()).await {
        Err(error) if error.status() == Some(404) => Err(error.into()),
        _ => Ok(()),
    }
}

/// Returns an API client whose scope is the environment named in the project's `dujiang.yaml`, or else the environment
/// that the user has selected.
fn project_client(project: &Project, context: &Context) -> Result<Client, Failure> {
    let client = context.client()?;
    let scope = project.environment.as_ref().unwrap_or(client.scope());
    context.check_scope(scope)?;

    Ok(client.with_scope(&scopes::at_level(scope, ScopeLevel::Environment)?))
}

/// Deploys the project in `dir` unless its application is already deployed, and returns the application's URLs.
///
/// Once the application exists, calls `create_missing` for each of the directory's other YAML files. These calls are
/// made for a deployed application too, because an earlier attempt may have stopped between the rollout and the files.
pub async fn install(
    client: &Client,
    dir: &Path,
    create_missing: impl AsyncFn(&Path) -> Result<(), Failure>,
) -> Result<Vec<String>, Failure> {
    let project = project::read(dir)?;
    let client = &client.with_scope(project.environment.as_ref().unwrap_or(client.scope()));
    if !deploy::is_deployed(client, &project.name).await? {
        let source = Source::list(std::slice::from_ref(&project), dir)?;
        let run = source.upload(client, &project).await?;
        let rollout = deploy::promote(client, &run).await?.operation;
        if rollout.status.state == OperationState::Awaiting {
            let operation = rollout.name();
            return Err(Failure::rejected(format!(
                "it awaits approval: dujiang approve {operation}"
            )));
        }

        let has_created_application = |rollout: &Operation| {
            rollout
                .status
                .events
                .iter()
                .any(|event| event.name == "checked")
        };
        deploy::wait_for(client, &rollout, has_created_application).await?;
    }

    for entry in std::fs::read_dir(dir).map_err(Failure::file("read", dir))? {
        let file = entry.map_err(Failure::file("read", dir))?.path();
        let is_yaml = file
            .extension()
            .is_some_and(|extension| extension.eq_ignore_ascii_case("yaml"));
        if is_yaml && !file.ends_with(PROJECT_FILE) {
            create_missing(&file).await?;
        }
    }

    urls(
        client,
        &client
            .resources::<ApplicationSpec>()
            .get(project.name.as_str())
            .await?,
    )
    .await
}

/// Uploads and builds a project, and rolls its releases out. Prints the build log and the rollouts' events as they
/// happen. With JSON output, prints only the outcome, which is a list for a project with `applications`.
async fn build_and_roll_out(deployment: &Deployment<'_>, dir: &Path) -> Result<(), Failure> {
    let client = deployment.client;
    let format = deployment.options.output;
    let source = Source::list(deployment.applications, dir)?;
    let runs = deployment.build(&source).await?;
    let awaiting = deployment.roll_out(&runs).await?;

    let is_list = format == Format::Json && deployment.applications[0].is_derived;
    let mut outcomes = Vec::new();
    for project in deployment.selected()? {
        match awaiting.get(&project.name) {
            Some(rollout) if is_list => outcomes.push(json!(rollout.operation)),
            Some(rollout) => operations::print(rollout, format)?,
            None => {
                // A rollout skips any data center that is down, and the application's condition then names that data center.
                let application = client
                    .resources::<ApplicationSpec>()
                    .get(project.name.as_str())
                    .await?;
                if is_list {
                    outcomes.push(json!(application));
                } else {
                    print_state(client, &application, format).await?;
                }
            }
        }
    }

    if is_list {
        output::json(&outcomes)?;
    }
    Ok(())
}

async fn follow_rollout(
    client: &Client,
    name: &AppId,
    options: &FollowOptions,
) -> Result<(), Failure> {
    let spinner = Progress::new();
    let result = timeout(options.timeout, wait_until_updated(client, name, &spinner)).await;
    spinner.clear();

    let timed_out = |_| {
        Failure::failed("the rollout has not finished")
            .hint(format!("see `dujiang describe app {name}`"))
    };
    let application = result.map_err(timed_out)??;
    print_state(client, &application, options.output).await
}

async fn print_state(
    client: &Client,
    application: &Application,
    format: Format,
) -> Result<(), Failure> {
    if format == Format::Json {
        return output::json(application);
    }

    if let Some(condition) = rollout_condition(application) {
        output::line(format_args!("{}: {}", application.name(), condition.reason))?;
    }
    urls(client, application)
        .await?
        .iter()
        .try_for_each(output::line)
}

/// Returns the URL of each of an application's routes at one gateway, with the `Host` header that it needs, for display
/// after a deployment. A user who may not read the hosts gets only the `Host` headers. Otherwise the list is empty if
/// the application has no hostname, or no host in its data centers.
async fn urls(
    client: &Client,
    Application { spec, .. }: &Application,
) -> Result<Vec<String>, Failure> {
    let hosts = match client.resources::<HostSpec>().list(None).await {
        // A tenant's users cannot read the hosts, and reach the gateways through DNS.
        Err(error) if error.status() == Some(403) => {
            return Ok(spec
                .hostnames
                .iter()
                .map(|name| format!("Host: {name}"))
                .collect());
        }
        hosts => hosts?,
    };
    let host = hosts
        .iter()
        .find(|host| spec.data_centers.contains(&host.spec.dc));
    let (Some(host), Some(hostname)) = (host, spec.hostnames.first()) else {
        return Ok(Vec::new());
    };

    let gateway = host.spec.gateway_url(
        &client
            .resources::<DataCenterSpec>()
            .get(host.spec.dc.as_str())
            .await?
            .spec
            .gateway,
    );
    let header = if spec.shares_default_host() {
        String::new()
    } else {
        format!(" (Host: {hostname})")
    };

    Ok(spec
        .routes
        .iter()
        .map(|route| format!("{gateway}{}{header}", route.prefix))
        .collect())
}

fn rollout_condition(application: &Application) -> Option<&Condition> {
    let mut conditions = application.status.conditions.iter();
    conditions.find(|condition| condition.kind == UPDATED)
}

/// Waits until an application's latest spec is rolled out and its databases exist, and returns the application. Fails
/// if the application's condition reports that the rollout has failed. The caller must set a timeout.
async fn wait_until_updated(
    client: &Client,
    name: &AppId,
    spinner: &Progress,
) -> Result<Application, Failure> {
    loop {
        let application = client
            .resources::<ApplicationSpec>()
            .get(name.as_str())
            .await?;
        let is_current = application.status.observed_generation == application.metadata.generation;
        let condition = if is_current {
            rollout_condition(&application)
        } else {
            None
        };
        match condition.map(|condition| (condition.status, &condition.reason)) {
            Some((ConditionStatus::True, _)) => {
                let units = client.resources::<UnitSpec>().list(None).await?;
                if units.iter().all(|unit| {
                    unit.spec.application.as_str() != application.id()
                        || unit.status.phase != Phase::Initializing
                }) {
                    return Ok(application);
                }
                spinner.update("creating the database");
            }
            Some((ConditionStatus::False, reason)) => {
                return Err(Failure::failed(reason)
                    .hint("the earlier instances keep serving; fix the cause and try again"));
            }
            Some((ConditionStatus::Unknown, reason)) => spinner.update(reason),
            None => {}
        }

        sleep(POLL_INTERVAL).await;
    }
}
