//! `dujiang app`: creates, deploys, runs and scales applications.

mod exec;
mod local;
pub(super) mod project;

use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::command::RestartApplication;
use dujiang_api::host::HostSpec;
use dujiang_api::operation::OperationSpec;
use dujiang_api::platform::{Application, ApplicationSpec, DataCenterSpec};
use dujiang_api::unit::{Phase, UnitSpec};
use dujiang_api::{AppId, ConditionStatus, ScopeLevel};
use dujiang_client::Client;
use dujiang_install::{Failure, parse_duration};
use dujiang_release::project::{PROJECT_FILE, Project, initial_spec, with_fields};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use self::project::Template;
use super::{apply, log_search};
use crate::context::Context;
use crate::edit::{self, edit, existing};
use crate::operations::{self, StartOptions};
use crate::output::{self, Format};
use crate::progress::Progress;
use crate::provision::awaits_approval;
use crate::scopes;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Create, deploy or scale an application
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
        /// The language
        #[arg(long, value_enum, default_value = "python")]
        template: Template,
    },
    /// Deploy a project, one data center at a time; the old version serves until the new one is ready
    #[command(after_help = "Example:\n  dujiang app deploy hello")]
    Deploy {
        /// The directory with dujiang.yaml
        #[arg(default_value = ".")]
        dir: PathBuf,
        #[command(flatten)]
        options: RolloutOptions,
    },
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
    #[command(after_help = "Example:\n  dujiang app exec hello -- python3 --version")]
    Exec(exec::ExecArgs),
    /// Print the output of a command that you requested, for example after its approval; Ctrl-C stops the command
    #[command(after_help = "Example:\n  dujiang app attach hello exec-hello-019b5f3a7c2e41d0")]
    Attach(exec::AttachArgs),
    /// Replace the instances, one data center at a time; the old ones serve until the new ones are ready
    #[command(after_help = "Example:\n  dujiang app restart hello")]
    Restart {
        /// The application
        name: AppId,
        #[command(flatten)]
        options: StartOptions,
    },
    /// Change the number of instances
    #[command(after_help = "Example:\n  dujiang app scale hello --instances 2")]
    Scale {
        /// The application
        name: AppId,
        /// Instances per host
        #[arg(long, value_name = "N")]
        instances: u16,
        #[command(flatten)]
        options: RolloutOptions,
    },
}

#[derive(Debug, clap::Args)]
struct RolloutOptions {
    /// How long to wait for the rollout, which continues afterwards
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_duration)]
    timeout: Duration,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// Runs the command.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    match &args.command {
        Command::New { name, template } => {
            template.create(name, &context.selected()?.scope)?;
            output::line(format_args!(
                "created {name}/; next: dujiang app deploy {name}"
            ))
        }
        Command::Deploy { dir, options } => {
            let project = project::read(dir)?;
            let client = project_client(&project, context)?;
            context.block_on(async {
                let response = deploy(&client, &project, dir).await?;
                if awaits_approval(&response) {
                    return edit::print::<ApplicationSpec>(response, options.output);
                }
                follow_rollout(&client, &project.name, options).await
            })
        }
        Command::Run { dir } => {
            let project = project::read(dir)?;
            context.block_on(local::run(
                &project_client(&project, context)?,
                &project,
                dir,
            ))
        }
        Command::Exec(args) => context.block_on(exec::exec(&context.client()?, args)),
        Command::Attach(args) => context.block_on(exec::attach(&context.client()?, args)),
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
            log_search::run(&[("process", Some(id))], *lines, *follow, *output, context)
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

/// A client for the environment that the project names, or else for the selected one.
fn project_client(project: &Project, context: &Context) -> Result<Client, Failure> {
    let client = context.client()?;
    let scope = project.environment.as_ref().unwrap_or(client.scope());
    context.check_scope(scope)?;

    Ok(client.with_scope(&scopes::at_level(scope, ScopeLevel::Environment)?))
}

/// Deploys a project unless its application exists, and applies the other YAML files of its directory. Returns its URLs.
pub(super) async fn install(client: &Client, dir: &Path) -> Result<Vec<String>, Failure> {
    let project = project::read(dir)?;
    let client = &client.with_scope(project.environment.as_ref().unwrap_or(client.scope()));
    if client
        .resources::<ApplicationSpec>()
        .get_opt(project.name.as_str())
        .await?
        .is_none()
    {
        let response = deploy(client, &project, dir).await?;
        if awaits_approval(&response) {
            let operation = crate::resources::name(&response);
            return Err(Failure::rejected(format!(
                "it awaits approval: dujiang approve {operation}"
            )));
        }

        let files = std::fs::read_dir(dir)
            .map_err(Failure::file("read", dir))?
            .flatten()
            .map(|entry| entry.path());
        for file in files.filter(|file| {
            file.extension()
                .is_some_and(|extension| extension == "yaml")
                && !file.ends_with(PROJECT_FILE)
        }) {
            apply::apply(client, apply::read(&file)?, false, drop).await?;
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

/// Creates or updates the application. Returns it, or the operation that awaits approval.
async fn deploy(client: &Client, project: &Project, dir: &Path) -> Result<Value, Failure> {
    let fields = project::fields(project, dir)?;

    edit::<ApplicationSpec>(client, project.name.as_str(), |old| {
        let base = old.map_or_else(initial_spec, |old| json!(old.spec));
        serde_json::from_value(with_fields(base, &fields))
            .map_err(|error| Failure::because("invalid project", &error))
    })
    .await
}

async fn follow_rollout(
    client: &Client,
    name: &AppId,
    options: &RolloutOptions,
) -> Result<(), Failure> {
    let spinner = Progress::new();
    let result = timeout(options.timeout, wait_until_updated(client, name, &spinner)).await;
    spinner.clear();

    let timed_out = |_| {
        Failure::failed("the rollout has not finished")
            .hint(format!("see `dujiang describe app {name}`"))
    };
    let application = result.map_err(timed_out)??;
    if options.output == Format::Json {
        return output::json(&application);
    }

    output::line(format_args!(
        "{name}: {}",
        application.status.conditions[0].reason
    ))?;
    urls(client, &application)
        .await?
        .iter()
        .try_for_each(output::line)
}

/// The address of each route at one gateway, with the `Host` header that it needs.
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

/// Waits until the application's condition is true and its databases exist.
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
        match application
            .status
            .conditions
            .first()
            .filter(|_| is_current)
            .map(|condition| (condition.status, &condition.reason))
        {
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
                    .hint("any earlier instances keep serving, under the new routes; fix the cause and deploy again"));
            }
            Some((ConditionStatus::Unknown, reason)) => spinner.update(reason),
            None => {}
        }

        sleep(POLL_INTERVAL).await;
    }
}
