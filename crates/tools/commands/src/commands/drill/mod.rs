//! `dujiang drill`: parses the arguments of a drill, a drill plan or a readiness check, and runs it.

mod print;

use std::path::PathBuf;
use std::time::Duration;

use dujiang_drill::lock::{request_stop, run_exclusive};
use dujiang_drill::plan::Plan;
use dujiang_drill::{LoadSpec, Options, Scenario, readiness};
use dujiang_types::{DcId, Failure, OperationId, RegionId, UnitId, parse_duration};

use crate::context::Context;
use crate::output::{self, Format};
use crate::progress::Progress;
use crate::scopes;

/// Inject a fault under load, measure the outage and verify the data
///
/// Starts the application's workload hook, injects the fault, waits for recovery and runs the application's checker. Exits with 1
/// if data was lost or the platform did not recover.
///
/// Except for a region loss, a drill is an operation. In production, one that injects a fault needs four-eyes approval.
///
/// From another machine, pass --control and --identity. It needs the application's hooks, and a route to the gateways and
/// databases. Journals and evidence are then kept in ~/.local/state/dujiang.
///
/// Ctrl-C or `dujiang drill stop` heals the fault and reports the measurements so far. A second Ctrl-C skips the report.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  dujiang drill dc-loss chengdu-1
  dujiang drill moves unit-1 --count 10
  dujiang drill readiness")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t)]
    output: Format,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Kill every process of a data center, and restart them later
    #[command(
        after_help = "Example:\n  dujiang drill dc-loss chengdu-1 --outage 60s --rate 100 --strict -o json"
    )]
    DcLoss {
        /// The data center whose processes are killed
        dc: DcId,
        /// Duration of the outage [default: 15s]
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        outage: Option<Duration>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Lose a region, and verify that the other region serves
    ///
    /// Kills the region's data centers. Units with the failure domain `region` must continue by themselves, and lose nothing.
    /// The control plane must survive the region.
    ///
    /// If a unit has the failure domain `datacenter`, THE DRILL LOSES ACKNOWLEDGED WRITES and is rejected in production. It
    /// then stalls replication first, force-promotes with four-eyes approval, and verifies the loss manifests.
    #[command(
        after_help = "Examples:\n  dujiang drill region-loss chengdu\n  dujiang drill region-loss chengdu --approver li.pem --lag 10s --outage 60s"
    )]
    RegionLoss {
        /// The region whose loss is simulated
        region: RegionId,
        /// How long replication is stalled first, under `dujiang up` only [default: 5s]
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        lag: Option<Duration>,
        /// How long the region stays down once the survivors serve [default: 15s]
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        outage: Option<Duration>,
        /// Certificate of a second operator [default: wait for `dujiang approve`]
        #[arg(long, value_name = "FILE")]
        approver: Option<PathBuf>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Kill a unit's PostgreSQL primary
    #[command(after_help = "Example:\n  dujiang drill primary-crash unit-1 --strict")]
    PrimaryCrash {
        /// The unit
        unit: UnitId,
        /// How long to observe before measuring the rejoin [default: 5s]
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        watch: Option<Duration>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Move a unit through its data centers
    #[command(after_help = "Example:\n  dujiang drill moves unit-1 --count 3 --pause 5s")]
    Moves {
        /// The unit
        unit: UnitId,
        /// Number of moves
        #[arg(long, default_value_t = Scenario::MOVES, value_parser = clap::value_parser!(u32).range(1..))]
        count: u32,
        /// Pause between moves [default: 2s]
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        pause: Option<Duration>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Run a sequence of drills from a file, until one fails
    #[command(after_help = "A plan:
  name: quarter
  load: { rate: 20, keys: 60, seed: 1 }
  steps:
    - readiness: test-promotion   # or skip-test-promotion
    - { dc-loss: chengdu-1, outage: 20s }
    - pause: 30s
    - { moves: unit-1, count: 3 }
    - primary-crash: unit-2
    - { region-loss: chengdu, lag: 5s, approver: li.pem }

Examples:
  dujiang drill plan quarter.yaml --check
  dujiang drill plan quarter.yaml -o json")]
    Plan {
        /// The file with the drill plan
        file: PathBuf,
        /// Only validate the plan and list its steps
        #[arg(long)]
        check: bool,
    },
    /// Check that every failover would succeed, without failing over
    ///
    /// Checks replication, sync set, capacity and certificates of each standby. Its agent then promotes an isolated copy, writes
    /// to it and deletes it. Exits with 1 if a standby is not ready.
    #[command(after_help = "Example:\n  dujiang drill readiness --unit unit-1 --dc guiyang-1")]
    Readiness {
        /// Only this unit; may be repeated
        #[arg(long)]
        unit: Vec<UnitId>,
        /// Only this data center; may be repeated
        #[arg(long)]
        dc: Vec<DcId>,
        /// Do not copy and promote the standbys
        #[arg(long)]
        skip_test_promotion: bool,
    },
    /// Cancel the running drill or plan and heal its fault
    #[command(after_help = "Example:\n  dujiang drill stop")]
    Stop,
    /// Run a drill that was requested in the console; `dujiang up` does this by itself
    #[command(after_help = "Example:\n  dujiang drill execute drill-20261201-090000-3fa9c1")]
    Execute {
        /// The operation of the requested drill
        operation: OperationId,
    },
}

#[derive(Debug, clap::Args)]
struct CommonArgs {
    /// The application whose workload the drill runs [default: the unit's, or the first that declares a workload]
    #[arg(long)]
    application: Option<String>,
    /// How many workload operations the drill starts per second
    #[arg(long, default_value_t = LoadSpec::default().rate, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// How many routing keys the workload spreads over the units
    #[arg(long, default_value_t = LoadSpec::default().keys)]
    keys: u32,
    /// Seed of the workload
    #[arg(long, default_value_t = LoadSpec::default().seed)]
    seed: u64,
    /// The journal to append to [default: journal-APPLICATION.jsonl in the data directory]
    #[arg(long, value_name = "FILE")]
    journal: Option<PathBuf>,
    /// Also fail if a measurement exceeds its limit
    #[arg(long)]
    strict: bool,
}

/// Runs a drill, a drill plan or a failover readiness check and prints the report, or stops a running drill.
#[expect(clippy::too_many_lines, reason = "one match arm per command")]
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let data = &context.drill_dir()?;
    let selected = &context.selected()?.scope;
    let spinner = Progress::new();
    let progress = |message: &str| spinner.update(message);
    let drill = |scenario: Scenario, duration: &Option<Duration>, common: &CommonArgs| {
        let report = context.block_on(run_exclusive(data, async |cancel| {
            let client = context.client()?.unscoped();
            let application = common
                .application
                .as_deref()
                .map(|name| scopes::id_of(selected, name))
                .transpose()?;
            let environment = scenario
                .environment(&client, data, application.as_deref())
                .await?;
            let load = LoadSpec {
                rate: common.rate,
                keys: common.keys,
                seed: common.seed,
            };

            let mut options = Options {
                load,
                duration: *duration,
                ..Options::new(data, &environment.application, cancel)
            };
            options.journal = common.journal.clone().unwrap_or(options.journal);
            dujiang_drill::request_and_run(&client, &environment, &scenario, &options, &progress)
                .await
        }));

        spinner.clear();
        print::report(&report?, common.strict, args.output)
    };

    match &args.command {
        Command::DcLoss { dc, outage, common } => {
            drill(Scenario::DcLoss(dc.clone()), outage, common)
        }
        Command::PrimaryCrash {
            unit,
            watch,
            common,
        } => drill(
            Scenario::PrimaryCrash(scopes::qualify(selected, unit)?),
            watch,
            common,
        ),
        Command::Moves {
            unit,
            count,
            pause,
            common,
        } => drill(
            Scenario::Moves(scopes::qualify(selected, unit)?, *count),
            pause,
            common,
        ),
        Command::RegionLoss {
            region,
            lag,
            outage,
            approver,
            common,
        } => {
            let lag = lag.unwrap_or(Scenario::LAG);
            drill(
                Scenario::RegionLoss {
                    region: region.clone(),
                    lag,
                    approver: approver.clone(),
                },
                outage,
                common,
            )
        }
        Command::Plan { file, check: true } => print::plan(&Plan::read(file)?, args.output),
        Command::Plan { file, check: false } => {
            let plan = Plan::read(file)?;
            let client = context.client()?.unscoped();
            let results = context.block_on(run_exclusive(data, async |cancel| {
                Ok(plan.run(&client, data, cancel, &progress).await)
            }));
            spinner.clear();
            print::plan_results(&plan, &results?, args.output)
        }
        Command::Readiness {
            unit,
            dc,
            skip_test_promotion,
        } => {
            let scope = readiness::Scope {
                units: unit
                    .iter()
                    .map(|name| scopes::qualify(selected, name))
                    .collect::<Result<_, _>>()?,
                data_centers: dc.clone(),
                skip_test_promotion: *skip_test_promotion,
            };
            let report = context.block_on(readiness::run(
                &context.client()?.unscoped(),
                data,
                &scope,
                &progress,
            ));
            spinner.clear();

            print::readiness(report?, args.output)
        }
        Command::Stop => {
            request_stop(data)?;
            output::line(
                "cancellation requested; the drill reports once the platform has recovered",
            )
        }
        Command::Execute { operation } => {
            let report = context.block_on(run_exclusive(data, async |cancel| {
                dujiang_drill::execute(
                    &context.client()?.unscoped(),
                    data,
                    operation.as_str(),
                    cancel,
                    &progress,
                )
                .await
            }))?;
            print::report(&report, false, args.output)
        }
    }
}
