//! Runs rows of the fault matrix, random fault sequences, timed drills or a network soak test in the network lab.
//! `make verify` runs this program for each such part, and passes it consecutive rows through `--more-rows`.

#![allow(clippy::print_stdout, reason = "a command-line tool")]

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use clap::{ArgGroup, Parser};
use dujiang_drill::health::ClientExt as _;
use dujiang_lab::activity::Activity;
use dujiang_lab::catalog::{Equipment, ROWS, Row};
use dujiang_lab::fault::JITTER_US;
use dujiang_lab::findings::{Findings, Verdict, brief};
use dujiang_lab::testbed::{CaseResult, Testbed};
use dujiang_lab::topology::Lab;
use dujiang_lab::{drills, misreports, namespaces, observer, sequence};
use dujiang_types::error::chain;
use jiff::Timestamp;

/// The exit status that tells `make verify` that a part has proved nothing.
const EXIT_NOT_RUN: u8 = 77;
/// The number of sequences after which the platform is replaced, because checking its complete history gets slower as
/// the history grows.
const SEQUENCES_PER_PLATFORM: u32 = 20;
/// The number of rows, of five cells each, after which the platform is replaced for the same reason.
const ROWS_PER_PLATFORM: u32 = 4;
/// How often a cell is run at most, until its fault hits the move or the failover.
const CELL_ATTEMPTS_MAX: u32 = 5;
/// The target for the longest write gap in the soak test. Repeated TCP retransmissions alone can take 10 s.
const SOAK_GAP_TARGET: Duration = Duration::from_secs(20);
/// With `--more-rows`, this line reports that a row has passed. The same text is in `verify/matrix.py`.
const PROMPT: &str = "the row has passed; waiting for the name of the next row";
/// The order in which the cells of a row run. The move is last, because any later cell would first have to move the
/// units back.
const PHASES: [Activity; 5] = [
    Activity::Load,
    Activity::Failover,
    Activity::Rebuild,
    Activity::Idle,
    Activity::Move,
];

/// Inject faults into a complete platform and verify the ledger after each
#[derive(Debug, Parser)]
#[command(
    group(ArgGroup::new("mode").required(true)),
    after_help = "Exit status: 0 passed, 1 failed, 77 inconclusive or not possible on this machine"
)]
struct Args {
    /// Print the names of the rows of the fault matrix
    #[arg(long, group = "mode")]
    list: bool,
    /// Run the row with this name
    #[arg(long, group = "mode")]
    row: Option<String>,
    /// Run this many random sequences of 30 s
    #[arg(long, group = "mode", value_parser = clap::value_parser!(u64).range(1..))]
    sequences: Option<u64>,
    /// Run a soak test with 200 ms jitter and 1 % packet loss
    #[arg(long, group = "mode")]
    soak_minutes: Option<u64>,
    /// Run this many rounds of every drill
    #[arg(long, group = "mode", value_parser = clap::value_parser!(u32).range(1..))]
    drills: Option<u32>,
    /// Run this command among the lab's clients, with 15 ms between the regions, as for `bench/run regional-commit`
    #[arg(long, group = "mode", num_args = 1.., allow_hyphen_values = true)]
    exec: Vec<String>,
    /// Run only the row's cells whose column name contains this text, such as "load"
    #[arg(long, requires = "row")]
    phase: Option<String>,
    /// While rows pass and their platform can be used again, read the name of another row from standard input
    #[arg(long, requires = "row")]
    more_rows: bool,
    /// Seed of the lab, and of the first random sequence
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Report a missed target for an outage or a latency, but do not fail
    #[arg(long)]
    allow_missed_targets: bool,
    /// File to which the measurements are written as JSON
    #[arg(long, env = "VERIFY_RESULT")]
    result: Option<PathBuf>,
    /// Directory for the logs of failed cases
    #[arg(long, default_value = "target/chaos")]
    artifacts: PathBuf,
}

fn main() -> ExitCode {
    let args = Args::parse();
    if args.list {
        for row in ROWS {
            println!("{}", row.name);
        }
        return ExitCode::SUCCESS;
    }

    if let Err(error) = namespaces::enter() {
        eprintln!("error: {error}");
        return ExitCode::from(EXIT_NOT_RUN);
    }

    let mut findings = Findings::new(args.result.clone());
    if let Err(error) = run(&args, &mut findings) {
        eprintln!("error: {}", chain(&*error));
        return ExitCode::FAILURE;
    }

    if !args.exec.is_empty() {
        return ExitCode::SUCCESS;
    }

    match findings.verdict(args.allow_missed_targets) {
        Verdict::Passed => ExitCode::SUCCESS,
        Verdict::Failed => ExitCode::FAILURE,
        Verdict::Inconclusive => {
            println!("inconclusive: a fault could not be injected, or had no effect");
            ExitCode::from(EXIT_NOT_RUN)
        }
    }
}

fn run(args: &Args, findings: &mut Findings) -> Result<(), Box<dyn Error>> {
    let lab = Lab::set_up(args.seed)?;
    if let [program, arguments @ ..] = args.exec.as_slice() {
        lab.separate_regions();
        let launchers = serde_json::to_string(&lab.networks().launchers)?;
        let mut command = Command::new(program);
        let status = command
            .args(arguments)
            .env("DUJIANG_LAB_LAUNCHERS", launchers)
            .status()?;
        return status
            .success()
            .ok_or_else(|| format!("{program}: {status}").into());
    }

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;

    runtime.block_on(async {
        if let Some(count) = args.sequences {
            sequences(&lab, args, count, findings).await
        } else if let Some(minutes) = args.soak_minutes {
            soak_test(&lab, args, minutes, findings).await
        } else if let Some(rounds) = args.drills {
            drills(&lab, args, rounds, findings).await
        } else {
            matrix_rows(&lab, args, findings).await
        }
    })
}

/// Runs the row that `--row` names and, with `--more-rows`, the rows that standard input names. Afterwards, `findings`
/// has the results of the last row. All earlier rows have passed.
async fn matrix_rows(
    lab: &Lab,
    args: &Args,
    findings: &mut Findings,
) -> Result<(), Box<dyn Error>> {
    let mut name = args.row.clone().unwrap_or_default();
    let mut testbed: Option<Testbed> = None;
    // The number of rows that have run on the current platform.
    let mut age = 0;
    loop {
        let row =
            Row::named(name.trim_end()).ok_or("there is no such row; --list prints the rows")?;
        if let Some(previous) = testbed.take() {
            testbed = Box::pin(reuse(previous, row)).await;
        }

        age = if testbed.is_some() { age + 1 } else { 1 };
        testbed = Box::pin(matrix_row(lab, args, row, testbed, findings)).await?;

        let has_passed = findings.verdict(args.allow_missed_targets) == Verdict::Passed;
        let is_reusable = testbed.is_some() && age < ROWS_PER_PLATFORM;
        if !(args.more_rows && has_passed && is_reusable) {
            return Ok(());
        }

        println!("{PROMPT}");
        name.clear();
        if io::stdin().read_line(&mut name)? == 0 {
            return Ok(());
        }
        *findings = Findings::new(args.result.clone());
    }
}

/// Prepares the platform of the previous row for `row`. Stops the platform and returns `None` if `row` needs a new one.
async fn reuse(testbed: Testbed, row: Row) -> Option<Testbed> {
    let started_at = Instant::now();
    let prepared = testbed.prepare_reuse(row.fault).await;
    if let Err(reason) = prepared {
        println!("replacing the previous row's platform: {}", chain(&*reason));
        return None;
    }

    let seconds = started_at.elapsed().as_secs_f64();
    println!("prepared the previous row's platform in {seconds:.1} s");
    Some(testbed)
}

/// Runs the cells of one row, on `testbed` or on a new platform. The cells share a platform until a cell fails. Returns
/// the platform if another cell could use it.
async fn matrix_row(
    lab: &Lab,
    args: &Args,
    row: Row,
    mut testbed: Option<Testbed>,
    findings: &mut Findings,
) -> Result<Option<Testbed>, Box<dyn Error>> {
    let name = row.name;
    let column = args.phase.as_deref().unwrap_or_default();
    let mut phases = PHASES.to_vec();
    phases.retain(|phase| phase.to_string().contains(column));
    if phases.is_empty() {
        return Err("--phase matches no column".into());
    }

    for phase in phases {
        let mut current = if let Some(current) = testbed.take() {
            current
        } else {
            let started_at = Instant::now();
            let new = Testbed::set_up(lab, row.fault.equipment(), args.seed).await?;
            let seconds = started_at.elapsed().as_secs_f64();
            println!("started a platform in {seconds:.1} s");
            new
        };

        println!("{} {name}, {phase}: started", Timestamp::now());
        let result = Box::pin(matrix_cell(&mut current, row, phase)).await;
        println!(
            "{} {name}, {phase}: {}",
            Timestamp::now(),
            summarize(&result)
        );
        println!("  steps: {}", step_durations(&result));
        findings.add(&phase.to_string(), brief(&result), &result)?;

        if result.notes().next().is_some() {
            let directory = format!("{name} {phase}").replace(' ', "-");
            save_logs(&current, &args.artifacts, &directory);
        }

        // A damaged platform would fail the following cases too.
        if !result.has_failed() && !row.fault.spoils_platform() {
            testbed = Some(current);
        }
    }

    Ok(testbed)
}

/// Runs a cell, and repeats it if the fault has missed a move or a failover, which can end within a second. A cell that
/// has failed is never repeated.
async fn matrix_cell(testbed: &mut Testbed, row: Row, phase: Activity) -> CaseResult {
    let may_miss = matches!(phase, Activity::Move | Activity::Failover);
    let mut attempts = 1;
    loop {
        let result = testbed.run(row, phase).await;
        let result = result.unwrap_or_else(CaseResult::from);
        match result.inconclusive() {
            Some(reason) if may_miss && attempts < CELL_ATTEMPTS_MAX => {
                println!("  repeating the cell: {reason}");
                attempts += 1;
            }
            _ => return result,
        }
    }
}

/// Runs `count` random sequences, with consecutive seeds.
async fn sequences(
    lab: &Lab,
    args: &Args,
    count: u64,
    findings: &mut Findings,
) -> Result<(), Box<dyn Error>> {
    let mut testbed: Option<Testbed> = None;
    // The number of sequences that have run on the current platform.
    let mut age = 0;
    for seed in args.seed..args.seed.saturating_add(count) {
        let mut current = if let Some(current) = testbed.take() {
            current
        } else {
            age = 0;
            Testbed::set_up(lab, Equipment::None, seed).await?
        };

        age += 1;
        let planned = sequence::plan(seed);
        let (result, faults) = sequence::run(&mut current, &planned).await;
        let effect = format!("{faults} of {} faults took effect", planned.len());
        println!(
            "{} seed {seed}, {effect}: {}",
            Timestamp::now(),
            summarize(&result)
        );
        let measurement = format!("{}; {effect}; {}", brief(&result), throughput(&result));
        findings.add(&format!("seed {seed}"), measurement, &result)?;

        // A damaged platform would fail the following sequences too.
        if result.has_failed() {
            print!("{}", sequence::describe(&planned));
            lab.heal();
            save_logs(&current, &args.artifacts, &format!("seed-{seed}"));
        } else if age < SEQUENCES_PER_PLATFORM {
            testbed = Some(current);
        }
    }

    Ok(())
}

/// Runs every drill `rounds` times.
async fn drills(
    lab: &Lab,
    args: &Args,
    rounds: u32,
    findings: &mut Findings,
) -> Result<(), Box<dyn Error>> {
    let testbed = Testbed::set_up(lab, Equipment::None, args.seed).await?;
    let results = drills::run(&testbed, rounds, |message| {
        println!("{} {message}", Timestamp::now());
    })
    .await?;

    for series in results {
        let result = series.result();
        let measurement = format!("{}: {}", series.outages(), brief(&result));
        println!("{}: {measurement} {:?}", series.name, result.failures);
        findings.add(series.name, measurement, &result)?;
    }

    Ok(())
}

/// Runs the soak test, in which no unit may fail over or stop committing.
async fn soak_test(
    lab: &Lab,
    args: &Args,
    minutes: u64,
    findings: &mut Findings,
) -> Result<(), Box<dyn Error>> {
    let mut testbed = Testbed::set_up(lab, Equipment::None, 1).await?;
    let before = testbed.injector.cluster.wait_healthy().await?;
    let load = testbed.load().await?;
    let mut cut_off = testbed.cut_off().await?;
    let started_at = observer::now();
    lab.change_all(|link| (link.jitter_us, link.loss_per_mille) = (JITTER_US, 10));
    cut_off.release();

    for minute in 1..=minutes {
        tokio::time::sleep(Duration::from_secs(60)).await;
        println!(
            "{} minute {minute}: {} primaries seen so far, {} payments",
            Timestamp::now(),
            testbed.injector.cluster.primaries().intervals().len(),
            load.acknowledged()
        );
    }

    lab.heal();
    let mut result = CaseResult::default();
    testbed.await_recovery(&mut result, Some(&load)).await?;
    testbed.await_closed(&mut result, cut_off).await?;

    let after = testbed.injector.cluster.control()?.status().await?;
    let history = Testbed::stop_load(&mut result, load, started_at).await?;
    testbed.verify(&mut result).await?;

    result.misreports = misreports::find(&history);
    result.judge_gap(history.longest_gap(started_at), SOAK_GAP_TARGET);

    for (unit, view) in &before.units {
        let old = &view.unit.status;
        let new = &after.units[unit].unit.status;
        println!(
            "{unit}: home {} epoch {} before, home {} epoch {} after",
            old.home, old.epoch, new.home, new.epoch
        );
        if old.epoch != new.epoch {
            result.failures.push(format!("{unit} failed over"));
        }
    }

    if result.has_failed() || !result.missed_targets.is_empty() {
        save_logs(&testbed, &args.artifacts, "soak");
    }

    let units: Vec<_> = history.units.keys().cloned().collect();
    let failed = history.failed_attempts(&units, started_at);
    println!("{}; {failed} failed requests", summarize(&result));

    let measurement = format!("{}; {}", brief(&result), throughput(&result));
    Ok(findings.add(&format!("{minutes} minutes"), measurement, &result)?)
}

/// The durations of a cell's steps, such as `placement 2.1 s, warm-up 1.8 s`.
fn step_durations(result: &CaseResult) -> String {
    let steps: Vec<String> = result
        .steps
        .iter()
        .map(|(name, duration)| format!("{name} {:.1} s", duration.as_secs_f64()))
        .collect();
    steps.join(", ")
}

fn throughput(result: &CaseResult) -> String {
    format!(
        "{} payments and {} transactions acknowledged",
        result.acknowledged, result.transactions
    )
}

fn summarize(result: &CaseResult) -> String {
    let seconds =
        |value: Option<f64>| value.map_or("-".to_owned(), |value| format!("{value:.1} s"));
    let mut text = format!(
        "{}; cured after {}, recovered after {}, {}",
        brief(result),
        seconds(result.cured_after_s),
        seconds(result.recovery_s),
        throughput(result)
    );

    for note in result.notes() {
        text.push_str("\n  ");
        text.push_str(note);
    }
    text
}

/// Copies the logs and journals of a failed platform.
fn save_logs(testbed: &Testbed, dir: &Path, name: &str) {
    let to = dir.join(name);
    let data = testbed.injector.cluster.data();
    let script = "mkdir -p \"$1\" && cd \"$0\" && cp -a --parents log dc/*/log dc/*/units/*/log ../*.jsonl \"$1\" 2>/dev/null; \
                  true";
    let absolute = std::path::absolute(&to).unwrap_or(to);
    let copied = Command::new("sh")
        .args(["-c", script])
        .arg(data)
        .arg(&absolute)
        .status();
    println!("  logs are kept in {} ({copied:?})", absolute.display());
}
