//! The command tree: registration, grouped help and dispatch.

use std::error::Error as _;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::Write as _;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, FromArgMatches as _};
use dujiang_commands::commands::{
    alerts, api, api_resources, app, app_token, approve, audit, billing, certificate, config,
    context, controllers, database_proxy, datacenter, delete, describe, disk_backup, drill,
    environment, evidence, flow, get, host, image, keys, login, logout, logs, machine, member,
    move_unit, operation, operator, pipeline, platform, pool, port_forward, query, reject, relay,
    release, report, rollout, runner, sandbox, secret, service, sidecar, slo, snapshot, standards,
    status, trace, traffic, undelete, unit, user, verify, version, volume, wait,
};
use dujiang_commands::context::{Context, Globals};
use dujiang_commands::output::{self, Paint};
use dujiang_commands::{names, scopes, terminal};
use dujiang_types::ids::NameError;
use dujiang_types::{Failure, Scope};

use crate::commands::{
    agent, apply, bucket_archive, control, db, diff, disk, doctor, down, enter_image, gateway,
    guard, init, join, mainframe, manifest, mount_volume, pass_fuse_device, s3_gateway, store,
    support_bundle, telemetry, token, up, watchdog,
};

const AFTER_HELP: &str = "\
Examples:
  dujiang up --detach
  dujiang status
  dujiang move unit-1 --to chengdu-2
  dujiang down

Exit codes:
  0  success
  1  failure
  2  invalid arguments or input; nothing was changed
  3  rejected by a safety rule, or not confirmed
  4  the platform is not running, or its control plane is unreachable or has not answered

Environment:
  DUJIANG_DATA, DUJIANG_CONTROL, DUJIANG_IDENTITY  defaults of the global options
  DUJIANG_CONTEXT, DUJIANG_SCOPE                   likewise
  DUJIANG_LOG                                      log filter, e.g. dujiang_agent=debug,info
  NO_COLOR                                         disables colors";

/// The commands on the first help page, in the order in which a new user needs them.
const COMMON: [&str; 12] = [
    "up", "status", "login", "get", "describe", "apply", "app", "db", "logs", "doctor", "drill",
    "down",
];

const MORE_HELP: &str = "\
`dujiang help all` lists every command, the global options and the exit codes.
`dujiang help COMMAND` explains one command, with examples.";

/// Commands under this heading are hidden from help and completion.
const INTERNAL: &str = "Internal";

/// Defines `Command`, its dispatch and `HEADINGS` from groups of `Variant => module`.
macro_rules! register {
    ($($heading:tt { $($variant:ident => $module:ident,)+ })+) => {
        #[derive(Debug, clap::Subcommand)]
        enum Command {
            $($(#[command(hide = $heading == INTERNAL)] $variant($module::Args),)+)+
            /// Print a shell completion script
            #[command(after_help = "Examples:\n  source <(dujiang completion bash)\n  dujiang completion zsh > _dujiang")]
            Completion {
                /// Target shell
                shell: clap_complete::Shell,
            },
        }

        /// The help heading of each variant, in declaration order.
        const HEADINGS: &[(&str, &str)] = &[$($(($heading, stringify!($variant)),)+)+ ("Other", "Completion")];

        fn dispatch(subcommand: &Command, context: &Context) -> Result<(), Failure> {
            match subcommand {
                $($(Command::$variant(args) => $module::run(args, context),)+)+
                Command::Completion { shell } => {
                    let mut script = Vec::new();
                    clap_complete::generate(*shell, &mut command(), "dujiang", &mut script);
                    output::bytes(&script)
                }
            }
        }
    };
}

register! {
    "Local cluster" {
        Up => up,
        Down => down,
        Manifest => manifest,
    }
    "Installation" {
        Init => init,
        Join => join,
        Disk => disk,
        Host => host,
        Token => token,
        Platform => platform,
    }
    "Resources" {
        Get => get,
        Describe => describe,
        Apply => apply,
        Diff => diff,
        Delete => delete,
        Wait => wait,
        ApiResources => api_resources,
    }
    "Applications" {
        App => app,
        Config => config,
        Service => service,
        PortForward => port_forward,
        Secret => secret,
        Certificate => certificate,
        Api => api,
        Traffic => traffic,
    }
    "Delivery" {
        Pipeline => pipeline,
        Release => release,
        Rollout => rollout,
        Standards => standards,
        Mainframe => mainframe,
    }
    "Cloud" {
        Env => environment,
        Machine => machine,
        Volume => volume,
        Snapshot => snapshot,
        DiskBackup => disk_backup,
        Undelete => undelete,
        Flow => flow,
        Billing => billing,
        Pool => pool,
        Image => image,
    }
    "Operations" {
        Move => move_unit,
        Operation => operation,
        Approve => approve,
        Reject => reject,
        Unit => unit,
        Db => db,
        Datacenter => datacenter,
        Store => store,
    }
    "Monitoring" {
        Status => status,
        Doctor => doctor,
        SupportBundle => support_bundle,
        Logs => logs,
        Trace => trace,
        Query => query,
        Alerts => alerts,
        Controllers => controllers,
        Slo => slo,
        Report => report,
    }
    "Drills and audit" {
        Drill => drill,
        Verify => verify,
        Evidence => evidence,
        Audit => audit,
    }
    "Access" {
        Login => login,
        Logout => logout,
        Context => context,
        Member => member,
        User => user,
        Operator => operator,
        Keys => keys,
        AppToken => app_token,
    }
    "Internal" {
        Control => control,
        Agent => agent,
        Gateway => gateway,
        S3Gateway => s3_gateway,
        BucketArchive => bucket_archive,
        MountVolume => mount_volume,
        PassFuseDevice => pass_fuse_device,
        EnterImage => enter_image,
        Watchdog => watchdog,
        Sidecar => sidecar,
        DatabaseProxy => database_proxy,
        Relay => relay,
        Sandbox => sandbox,
        Runner => runner,
        Telemetry => telemetry,
    }
    "Other" {
        Version => version,
    }
}

/// Dujiang: a private cloud platform that runs applications active-active across data centers
#[derive(Debug, clap::Parser)]
#[command(name = "dujiang", version = dujiang_service::build::current().version, after_help = AFTER_HELP, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    globals: Globals,
}

/// Builds the command tree. Its help is the first page, which lists only the [`COMMON`] commands.
pub fn command() -> clap::Command {
    let cli = Cli::command();
    let header = *cli.get_styles().get_header();
    let common = COMMON.iter().filter_map(|name| cli.find_subcommand(name));
    let list: String = common.map(summary).collect();

    cli.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{header}Common commands:{header:#}\n{list}\n{MORE_HELP}"
    ))
}

/// Formats the line that lists a command in the CLI's help: its name and its one-line description.
fn summary(command: &clap::Command) -> String {
    let about = command.get_about().unwrap_or_default();
    format!("  {:<14} {about}\n", command.get_name())
}

/// Builds the command tree with the page of `dujiang help all` as its help. clap has no headings for subcommands, so the
/// help template lists them itself.
pub fn command_with_full_help() -> clap::Command {
    let cli = Cli::command();
    let header = *cli.get_styles().get_header();
    let mut list = String::new();
    let mut previous = "";
    for (subcommand, &(heading, _)) in cli
        .get_subcommands()
        .zip(HEADINGS)
        .filter(|(subcommand, _)| !subcommand.is_hide_set())
    {
        if std::mem::replace(&mut previous, heading) != heading {
            let _ = writeln!(list, "\n{header}{heading}:{header:#}");
        }
        list.push_str(&summary(subcommand));
    }

    cli.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n{list}\n{header}Global options:{header:#}\n{{options}}{{after-help}}"
    ))
}

/// Parses the arguments. Like clap, this returns a request for help as an error that prints the help.
pub fn parse(cli: &mut clap::Command, args: &[OsString]) -> Result<clap::ArgMatches, clap::Error> {
    let is_help_all = matches!(args, [.., help, all] if help == "help" && all == "all");
    match cli.try_get_matches_from_mut(args) {
        // clap's `help` accepts only the names of commands.
        Err(error) if is_help_all && error.kind() == ErrorKind::InvalidSubcommand => {
            command_with_full_help().try_get_matches_from(["dujiang", "-h"])
        }
        // clap shows the help only if there is no argument, and counts a variable such as DUJIANG_DATA as an argument.
        Err(error) if error.kind() == ErrorKind::MissingSubcommand => command()
            .mut_args(|argument| argument.env(None))
            .try_get_matches_from(args)
            .and(Err(error)),
        Err(error) => match separate_scope(&error, args) {
            Some(separated) => cli.try_get_matches_from_mut(separated),
            None => Err(error),
        }
        .map_err(suggest_scope),
        matches => matches,
    }
}

/// Returns the scope and the name if `error` rejects a name that was given as `SCOPE/NAME`, the form in which the CLI
/// shows names.
fn rejected_path(error: &clap::Error) -> Option<(&str, &str)> {
    let invalid = error.source()?.downcast_ref::<NameError>()?;
    let (scope, name) = invalid.value.rsplit_once('/')?;
    (!name.is_empty() && scope.parse::<Scope>().is_ok()).then_some((scope, name))
}

/// Rewrites the unit or application that `error` rejects from `SCOPE/NAME` to `NAME --scope SCOPE`. Returns `None` for
/// any other error, and if `args` already select a scope.
fn separate_scope(error: &clap::Error, args: &[OsString]) -> Option<Vec<OsString>> {
    let (scope, name) = rejected_path(error)?;
    let argument = error.get(ContextKind::InvalidArg)?.to_string();
    let is_scoped_kind = argument.contains("UNIT") || argument.contains("APP");
    let has_scope = args
        .iter()
        .any(|word| word.to_string_lossy().starts_with("--scope"));
    if !is_scoped_kind || has_scope {
        return None;
    }

    let path = format!("{scope}/{name}");
    let position = args.iter().position(|word| *word == *path)?;
    let mut separated = args.to_vec();
    separated[position] = name.into();
    separated.insert(position + 1, format!("--scope={scope}").into());
    Some(separated)
}

/// Adds the working form to the error for a name that was given as `SCOPE/NAME`.
fn suggest_scope(mut error: clap::Error) -> clap::Error {
    if let Some((scope, name)) = rejected_path(&error) {
        let tip = format!("give the scope separately: `{name} --scope {scope}`");
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![tip.into()]),
        );
    }

    error
}

/// Parses the arguments, runs the command and prints any failure.
pub fn main() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    if let Some(exit_code) = guard::run(&args).or_else(|| dujiang_standards::serve_sandbox(&args)) {
        return exit_code;
    }

    let cli = parse(&mut command(), &args)
        .and_then(|matches| Cli::from_arg_matches(&matches))
        .unwrap_or_else(|error| error.exit());
    let result = Context::new(cli.globals).and_then(|context| {
        let lookup = context.clone();
        names::look_up_scopes_with(move || scopes::list_readable(&lookup).unwrap_or_default());

        dispatch(&cli.command, &context).map_err(|failure| context.advise(failure))
    });
    let Err(failure) = result else {
        return ExitCode::SUCCESS;
    };

    let paint = Paint::stderr();
    let mut stderr = std::io::stderr();
    if !failure.message().is_empty() {
        let message = terminal::escape(&names::replace_ids(&failure.to_string()));
        let _ = writeln!(stderr, "{} {message}", paint.red("error:"));
    }
    if let Some(hint) = &failure.hint {
        let hint = terminal::escape(&names::replace_ids(hint));
        let _ = writeln!(stderr, "{} {hint}", paint.cyan("hint:"));
    }

    ExitCode::from(failure.exit_code)
}
