//! `dujiang up`: runs the local platform's supervisor in the foreground or as a background process.

mod decisions;
mod demonstration;
mod example;
mod report;
mod requirements;
mod schema;
mod unlogged_tables;
mod verdict;

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use dujiang_api::status::summary::Summary as Verdict;
use dujiang_api::unit::{RECONCILED, UnitSpec};
use dujiang_commands::commands::{app, status};
use dujiang_commands::context::{Context, shutdown_signal};
use dujiang_commands::output::{self, Format, Paint};
use dujiang_commands::progress::Progress;
use dujiang_install::supervisor::{Options, STOPPING, Started, Supervisor};
use dujiang_install::{Reporter as _, first_user, readiness};
use dujiang_local::data_dir::{MANIFEST_FILE, SUPERVISOR_LOG};
use dujiang_local::{DataDir, RunState, VERSION};
use dujiang_types::Failure;
use tokio::signal::unix::{SignalKind, signal};

use self::demonstration::Demonstration;
use self::example::Example;
use self::report::{Message, Output, Summary, Terminal};
use super::apply;

/// Start a complete platform on this machine
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "\
Runs `init`, and `join` for one host per data center.
Waits until every unit and application serves, runs the smoke tests, prints a summary, and then reports
failovers, moves and problems. Ctrl-C stops the platform gracefully. The next `up` resumes with the
same data, also after a crash.

Only the fields that changed in the manifest since the last `up` are applied, and each is printed.
Changes made with `dujiang apply` or in the console are preserved.

The first `up` without a manifest starts the example: a bank in three data centers, its mobile bank,
and made-up customers. The example's files are in the directory `example` of the data directory.

Examples:
  dujiang up                                 starts the example, or resumes with the last manifest
  dujiang up -f platform.yaml --ha --detach")]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub struct Args {
    /// The manifest [default: the one applied last, or the example]
    #[arg(short = 'f', long = "filename", value_name = "MANIFEST")]
    manifest: Option<PathBuf>,
    /// Replicate the control plane with etcd, in both regions and at the witness; later runs remember this
    #[arg(long)]
    ha: bool,
    /// Return once the platform is ready, and keep it running until `dujiang down`
    #[arg(short, long)]
    detach: bool,
    /// Deploy this project, and create the missing resources of its other YAML files
    #[arg(long, value_name = "DIR")]
    deploy: Vec<PathBuf>,
    /// Run this program beside the platform to fill it with made-up data and traffic; refused in production
    #[arg(long, value_name = "PROGRAM")]
    demo: Option<PathBuf>,
    /// Start the example without made-up data and traffic; later runs remember this
    #[arg(long, conflicts_with = "demo")]
    no_demo: bool,
    /// The file `keys/root.json` of an earlier platform, whose backups this one can then restore
    #[arg(long, value_name = "FILE")]
    secret: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
    /// Run as the background process of --detach
    #[arg(long, hide = true, conflicts_with = "detach")]
    supervise: bool,
}

/// Starts a complete platform on this machine, in the foreground or with `--detach` in the background. If the platform
/// is already running, prints its status.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let args = &with_example(args.clone(), context.data())?;
    let options = Options {
        manifest: args.manifest.clone(),
        data: context.data().to_owned(),
        ha: args.ha,
        secret: args.secret.clone(),
    };
    if args.supervise {
        // Leave the terminal's session. This fails only for a process group leader, which a new child is not.
        let _ = nix::unistd::setsid();
        let result = context.block_on(supervise(&options, args, &Output::Pipe));
        Output::Pipe.send(&Message::Exited(result));
        return Ok(());
    }

    let terminal = Output::Terminal(Box::new(Terminal::new(args.output, args.detach)));
    let started = if args.detach {
        detach(&options, args, &terminal)
    } else {
        context.block_on(supervise(&options, args, &terminal))
    };
    drop(terminal);

    if !started? {
        return show_running(args, context);
    }
    if args.detach {
        return Ok(());
    }

    super::down::warn_of_unarchived_wal(&DataDir::open(&options.data)?);
    if args.output == Format::Table {
        output::line(format_args!(
            "platform stopped; its data remains in {}",
            options.data.display()
        ))?;
    }

    Ok(())
}

/// Adds the example's files to the arguments of an `up` that names no manifest, if that `up` starts the example.
fn with_example(mut args: Args, data: &Path) -> Result<Args, Failure> {
    // The background process of --detach gets complete arguments. A platform with --secret is meant for a restore.
    if args.manifest.is_some() || args.supervise || args.secret.is_some() {
        return Ok(args);
    }
    let Some(example) = Example::prepare(data, args.ha)? else {
        return Ok(args);
    };

    if example.manifest.is_some() {
        eprintln!(
            "there is no platform in {} yet; starting the example",
            data.display()
        );
    }
    args.manifest = example.manifest;
    args.deploy.insert(0, example.mobile_bank);
    if !args.no_demo {
        args.demo.get_or_insert(example.demonstration);
    }
    Ok(args)
}

/// Runs the local platform until a signal arrives, then stops the platform and returns true. Returns false, without
/// starting anything, if another supervisor is already running the platform.
async fn supervise(options: &Options, args: &Args, output: &Output) -> Result<bool, Failure> {
    let started = Instant::now();
    let shutdown = shutdown_signal()?;
    let mut hangup = signal(SignalKind::hangup())
        .map_err(|error| Failure::because("cannot handle SIGHUP", &error))?;
    let Some(mut supervisor) = Supervisor::new(options)? else {
        return Ok(false);
    };
    if supervisor.is_new() {
        decisions::close(&supervisor.data)?;
    } else if decisions::are_open(&supervisor.data) {
        unlogged_tables::keep_rows(&supervisor.data)?;
    }
    let demonstration =
        Demonstration::prepare(&mut supervisor, args.demo.as_deref(), output).await?;

    let result = tokio::select! {
        Err(failure) = Box::pin(serve(&supervisor, &args.deploy, demonstration, started, output)) => {
            tracing::error!(%failure, "startup failed");
            Err(failure)
        }
        never = supervisor.maintain() => match never {},
        () = shutdown => Ok(()),
        _ = hangup.recv() => Ok(()),
    };
    output.progress(STOPPING);

    result.and(supervisor.stop().await).map(|()| true)
}

async fn serve(
    supervisor: &Supervisor,
    projects: &[PathBuf],
    mut demonstration: Option<Demonstration>,
    started: Instant,
    output: &Output,
) -> Result<!, Failure> {
    let is_new = supervisor.is_new();
    let platform = supervisor.start(output).await?;
    let prepare = async {
        let serving = supervisor.wait_until_serving(&platform, output).await;
        serving.map_err(|error| error.to_string())?;

        let migrated = Box::pin(schema::migrate(&platform, output)).await;
        migrated.map_err(|failure| format!("cannot migrate the schema: {failure}"))?;
        Ok::<_, String>(summarize(&platform, &supervisor.data, started, output).await)
    };
    let deployment = Box::pin(deploy(&platform, projects, output));
    let prepare_and_deploy = async {
        // The hosts of a new platform have just joined. After a restart, a rollout would skip those that do not report yet.
        if is_new {
            tokio::try_join!(prepare, async { Ok(deployment.await) })
        } else {
            Ok((prepare.await?, deployment.await))
        }
    };
    let report = async {
        let message = match Box::pin(prepare_and_deploy).await {
            Ok((mut summary, deployed)) => {
                summary.deployed = deployed;
                if let Err(failure) =
                    decisions::report(&platform.client, &supervisor.data, output).await
                {
                    output.note(&format!(
                        "cannot check the data of the earlier version: {failure}"
                    ));
                }

                // A new demonstration creates weeks of data, which would take the CPU from the starting applications.
                let mut status = None;
                if is_new {
                    status = verdict::settled(&platform.client, output).await;
                }

                if let Some(demonstration) = &mut demonstration {
                    output.progress("starting the demonstration");
                    match demonstration.start(&summary).await {
                        Ok(welcome) => summary.demonstration = Some(welcome),
                        Err(failure) => summary.demonstration_error = Some(failure.to_string()),
                    }
                } else if let Err(failure) = demonstration::remove(&supervisor.data).await {
                    output.note(&format!("cannot remove the demonstration: {failure}"));
                }

                if !is_new {
                    status = verdict::settled(&platform.client, output).await;
                }
                if let Some(status) = status {
                    summary.units = status.units.len();
                    summary.verdict = status.summary;
                }
                summary.ready_ms = elapsed_ms(started);
                Message::Ready(Box::new(summary))
            }
            Err(reason) => Message::NotReady(reason),
        };
        output.send(&message);
        let is_ready = matches!(&message, Message::Ready(summary) if summary.verdict.is_ready());

        tokio::select! {
            never = output.report_changes(&platform.client, is_ready) => never,
            never = demonstration::keep_running(demonstration, output) => never,
        }
    };

    tokio::select! {
        never = report => Ok(never),
        never = dujiang_drill::run_requested(&platform.client, supervisor.data.path()) => Ok(never),
    }
}

fn elapsed_ms(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// Deploys the projects of `--deploy`, and returns the name of each one's directory with its URLs. A failure becomes a
/// note, because the platform is useful without the project.
async fn deploy(
    platform: &Started,
    projects: &[PathBuf],
    output: &Output,
) -> Vec<(String, Vec<String>)> {
    let create_missing = async |file: &Path| {
        let documents = apply::read(file)?;
        apply::apply(
            &platform.client,
            documents,
            apply::Mode::CreateMissing,
            drop,
        )
        .await
    };

    let mut deployed = Vec::new();
    for project in projects {
        let name = project
            .file_name()
            .unwrap_or(project.as_os_str())
            .to_string_lossy();
        output.progress(&format!("deploying {name}"));
        match app::install(&platform.client, project, &create_missing).await {
            Ok(urls) => deployed.push((name.into_owned(), urls)),
            Err(failure) => output.note(&format!("cannot deploy {name}: {failure}")),
        }
    }

    deployed
}

/// Builds the summary that `dujiang up` prints once the platform serves. For this, it runs the applications' smoke
/// tests, and creates the platform's first user if needed. A failed smoke test is recorded in the summary.
async fn summarize(
    Started { client, manifest }: &Started,
    data: &DataDir,
    started: Instant,
    output: &Output,
) -> Summary {
    let serving_ms = elapsed_ms(started);
    tracing::info!(serving_ms, "the platform is ready");

    let mut serving = manifest.applications.clone();
    let units = client.resources::<UnitSpec>().list(None).await;
    let unit_count = units.as_ref().map_or(manifest.units.len(), Vec::len);
    for unit in units.unwrap_or_default() {
        let conditions = &unit.status.conditions;
        let obstacle = if unit.status.awaits_restore {
            "serves nothing until it is restored"
        } else if conditions
            .iter()
            .any(|condition| condition.kind == RECONCILED)
        {
            "gets no smoke test, because it may refuse writes until the discrepancies of a restore are corrected"
        } else {
            continue;
        };

        let application = &unit.spec.application;
        if serving.remove(application).is_some() {
            output.send(&Message::Note(format!(
                "{application} {obstacle}; see `dujiang status`"
            )));
        }
    }

    let smoke_test = dujiang_hooks::smoke_test(&serving, data.path()).await;
    let smoke_test =
        smoke_test.inspect_err(|error| tracing::error!(%error, "the smoke test failed"));
    let smoke_test_ms = elapsed_ms(started);
    let first_user = first_user::create(client, manifest.settings.production).await;
    let first_user =
        first_user.inspect_err(|error| tracing::error!(%error, "cannot create the first user"));

    Summary {
        platform: manifest.platform.to_string(),
        data_centers: manifest.data_centers.len(),
        units: unit_count,
        verdict: Verdict::default(),
        control: client.endpoints().join(" "),
        console: manifest.console_urls(),
        first_user: first_user.ok().flatten(),
        gateways: manifest
            .gateway_urls()
            .into_iter()
            .map(|(host, url)| (host.to_string(), url))
            .collect(),
        dmz_gateways: manifest.dmz_gateway_urls().into_values().collect(),
        data: data.path().to_owned(),
        serving_ms,
        smoke_test_error: smoke_test.as_ref().err().map(ToString::to_string),
        smoke_test: smoke_test.ok().flatten(),
        smoke_test_ms,
        ready_ms: elapsed_ms(started),
        deployed: Vec::new(),
        demonstration: None,
        demonstration_error: None,
    }
}

/// Starts the platform's supervisor as a background process, for `up --detach`, and shows its messages until the
/// platform is ready. Returns false if another supervisor is already running. After a timeout, a failed smoke test or a
/// failed demonstration, returns an error while the platform keeps running.
fn detach(options: &Options, args: &Args, terminal: &Output) -> Result<bool, Failure> {
    let spawn = || {
        let mut command = Command::new(std::env::current_exe()?);
        command
            .args(["up", "--supervise", "--data"])
            .arg(&options.data)
            .args(options.ha.then_some("--ha"));
        if let Some(manifest) = &options.manifest {
            command.arg("-f").arg(std::path::absolute(manifest)?);
        }
        if let Some(secret) = &options.secret {
            command.arg("--secret").arg(std::path::absolute(secret)?);
        }
        if let Some(program) = &args.demo {
            command.arg("--demo").arg(std::path::absolute(program)?);
        }
        for project in &args.deploy {
            command.arg("--deploy").arg(std::path::absolute(project)?);
        }

        command
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
    };

    let pipe = spawn()
        .map_err(|error| Failure::because("cannot start the supervisor", &error))?
        .stdout;
    let lines = pipe
        .into_iter()
        .flat_map(|pipe| BufReader::new(pipe).lines().map_while(Result::ok));

    for message in lines.filter_map(|line| serde_json::from_str(&line).ok()) {
        terminal.send(&message);
        match message {
            Message::Progress(_) | Message::Note(_) | Message::Exited(Ok(true)) => {}
            Message::Ready(summary) => {
                return summary
                    .smoke_test_error
                    .or(summary.demonstration_error)
                    .map(Failure::failed)
                    .map_or(Ok(true), Err);
            }
            Message::NotReady(_) => {
                return Err(Failure::silent(1).hint("see `dujiang status` and `dujiang logs`"));
            }
            Message::Exited(result) => return result,
        }
    }

    Err(
        Failure::failed("the supervisor exited during startup").hint(format!(
            "see {}",
            options.data.join(SUPERVISOR_LOG).display()
        )),
    )
}

/// Waits for a platform that another `up` has started, and prints its status.
fn show_running(args: &Args, context: &Context) -> Result<(), Failure> {
    let data = context.data().display();
    let Some(RunState {
        platform,
        supervisor,
        version,
        control,
        ..
    }) = RunState::find(context.data())?
    else {
        return Err(
            Failure::failed(format!("the platform in {data} is starting or stopping"))
                .hint("try again shortly"),
        );
    };

    eprintln!("{platform} is already running in {data} (supervisor process {supervisor})");
    if version != VERSION {
        eprintln!(
            "it runs version {version}; to switch to {VERSION}, run `dujiang down` and `dujiang up`"
        );
    }

    let applied = std::fs::read(context.data().join(MANIFEST_FILE)).ok();
    if let Some(file) = args
        .manifest
        .as_ref()
        .filter(|file| std::fs::read(file).ok() != applied)
    {
        eprintln!(
            "it uses another manifest; to switch, run `dujiang down` and `dujiang up -f {}`",
            file.display()
        );
    }

    let client = dujiang_client::Client::new(&control, &context.operator()?)?;
    let status = context.block_on(async {
        let progress = Progress::new();
        let ready = readiness::wait(
            &client,
            readiness::SERVING_TIMEOUT,
            |message| progress.update(message),
            readiness::starting,
        );

        ready.await.map_err(|reason| {
            Failure::failed(format!("the platform is not ready: {reason}"))
                .hint("see `dujiang status` and `dujiang logs`")
        })
    })?;

    eprintln!("{}", first_user::PASSWORD_HINT);
    match args.output {
        Format::Json => output::json(&status),
        Format::Table => output::text(&status::render(&status, false, Paint::stdout())),
    }
}
