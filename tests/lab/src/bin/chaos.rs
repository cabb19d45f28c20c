//! `make chaos`: runs the fault matrix, random fault sequences, timed drills or a network soak test in the
//! network lab.

#![expect(clippy::print_stdout, reason = "a command-line tool")]

use std::error::Error;
use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::Parser;
use dujiang_drill::health::ClientExt as _;
use dujiang_lab::catalog::Equipment;
use dujiang_lab::matrix::{Cell, Matrix, Selection, brief};
use dujiang_lab::result_log::{Origin, ResultLog, UNKNOWN};
use dujiang_lab::sequence_log::{SEQUENCES_PER_PLATFORM, SequenceLog};
use dujiang_lab::soak::SoakResult;
use dujiang_lab::testbed::{CaseResult, Testbed};
use dujiang_lab::topology::Lab;
use dujiang_lab::{drills, namespaces, observer, page, sequence};
use dujiang_platform::cluster::binaries;
use dujiang_types::error::chain;
use jiff::Timestamp;
use procfs::{Current as _, Meminfo};
use tokio::time::Instant;

/// Inject faults into a complete platform and verify the ledger after each
#[derive(Debug, Parser)]
#[command(
    after_help = "Examples:\n  make chaos                                          the full matrix\n  make chaos ARGS='--fault partition --phase load'    rerun these cells and keep the other results\n  make chaos ARGS='--continue'                        only cells not yet run on this commit\n  make chaos ARGS='--seed 1 --sequences 100'          random fault sequences of 30 s each\n  make chaos ARGS='--soak-minutes 20'                 200 ms jitter and 1 % loss without a failover\n  make chaos ARGS='--drills 3'                        measure failover times, three rounds"
)]
struct Args {
    /// Only faults whose name contains this; may be repeated
    #[arg(long)]
    fault: Vec<String>,
    /// Only phases whose name contains this; may be repeated
    #[arg(long)]
    phase: Vec<String>,
    /// Start no new cell or sequence after this many minutes
    #[arg(long, default_value_t = u64::MAX / 60)]
    minutes: u64,
    /// Markdown report to update
    #[arg(long, default_value = "docs/reference/fault-matrix.md")]
    out: PathBuf,
    /// First seed of the random sequences
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run this many random sequences instead of the matrix
    #[arg(long)]
    sequences: Option<u64>,
    /// Skip cells and sequences that have a conclusive result for this commit
    #[arg(long = "continue", conflicts_with_all = ["soak_minutes", "drills"])]
    resume: bool,
    /// Run a soak test with 200 ms jitter and 1 % packet loss instead of the matrix
    #[arg(long)]
    soak_minutes: Option<u64>,
    /// Run this many rounds of every drill instead of the matrix
    #[arg(long)]
    drills: Option<u32>,
    /// Directory for results, and for the logs of failed cases
    #[arg(long, default_value = "target/chaos")]
    artifacts: PathBuf,
}

fn main() -> ExitCode {
    let args = Args::parse();
    if let Err(error) = namespaces::enter() {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }

    match run(&args) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {}", chain(&*error));
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<bool, Box<dyn Error>> {
    let lab = Lab::set_up(args.seed)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    let Origin {
        commit,
        machine,
        profile,
    } = origin();
    println!("commit {commit}, {profile}, {machine}");

    runtime.block_on(async {
        if let Some(count) = args.sequences {
            sequences(&lab, args, count).await
        } else if let Some(minutes) = args.soak_minutes {
            soak_test(&lab, args, minutes).await
        } else if let Some(rounds) = args.drills {
            drills(&lab, args, rounds).await
        } else {
            matrix(&lab, args).await
        }
    })
}

/// Runs the selected cells. Returns whether all were conclusive and passed.
async fn matrix(lab: &Lab, args: &Args) -> Result<bool, Box<dyn Error>> {
    let end = Instant::now() + Duration::from_secs(args.minutes.min(100_000) * 60);
    let selection = Selection {
        faults: args.fault.clone(),
        phases: args.phase.clone(),
        resume: args.resume,
    };
    let mut log = ResultLog::<Cell>::open(
        &args.artifacts.join("cells.jsonl"),
        &origin(),
        selection.keeps_results(),
    )?;

    let mut table: Matrix = log.results().iter().cloned().collect();
    let cells = selection.cells(&table);
    println!(
        "{} cells to run, {} results of this commit are kept",
        cells.len(),
        log.results().len()
    );

    let run = format!("{:.0}", Timestamp::now());
    let mut testbed: Option<Testbed> = None;
    for (row, phase) in cells {
        if Instant::now() > end {
            break;
        }

        // The old platform stops first, because two platforms cannot share the lab's addresses.
        let equipment = row.fault.equipment();
        let mut current = match testbed.take().filter(|old| old.equipment == equipment) {
            Some(current) => current,
            None => Testbed::set_up(lab, equipment, args.seed).await?,
        };

        let name = row.name;
        println!("{} {name}, {phase}: started", Timestamp::now());
        let result = current.run(row, phase).await;
        let result = result.unwrap_or_else(CaseResult::from);
        println!(
            "{} {name}, {phase}: {}",
            Timestamp::now(),
            summarize(&result)
        );

        if result.notes().next().is_some() {
            let directory = format!("{name} {phase}").replace(' ', "-");
            save_logs(&current, &args.artifacts, &directory);
        }

        // A damaged platform would fail the following cases too.
        if !result.has_failed() && !row.fault.spoils_platform() {
            testbed = Some(current);
        }

        let cell = Cell {
            run: run.clone(),
            at: format!("{:.0}", Timestamp::now()),
            fault: name.to_owned(),
            phase,
            result,
        };
        log.add(cell.clone())?;
        table.add(cell);

        let previous = read_page(&args.out);
        let matrix = table.page(log.origin(), &previous);
        fs::write(&args.out, page::replace_section(&previous, &matrix))?;
    }

    Ok(table.passed())
}

/// Runs random sequences. Returns whether these and the resumed ones all passed.
async fn sequences(lab: &Lab, args: &Args, count: u64) -> Result<bool, Box<dyn Error>> {
    let end = Instant::now() + Duration::from_secs(args.minutes.min(100_000) * 60);
    let mut log = SequenceLog::open(
        &args.artifacts.join("sequences.jsonl"),
        &origin(),
        args.resume,
    )?;
    let seeds = args.seed..args.seed.saturating_add(count);
    let remaining: Vec<u64> = seeds.filter(|seed| !log.has(*seed)).collect();
    println!(
        "{} sequences of 30 s to run, {} have been run",
        remaining.len(),
        log.results().len()
    );

    let mut testbed: Option<Testbed> = None;
    // Sequences run on the current platform.
    let mut age = 0;
    for (number, seed) in (1..).zip(&remaining) {
        if Instant::now() > end {
            break;
        }
        if age == SEQUENCES_PER_PLATFORM {
            drop(testbed.take());
        }

        if testbed.is_none() {
            testbed = Some(Testbed::set_up(lab, Equipment::None, *seed).await?);
            age = 0;
        }

        let Some(current) = &mut testbed else {
            continue;
        };

        age += 1;
        let planned = sequence::plan(*seed);
        let (result, faults) = sequence::run(current, &planned).await;
        println!(
            "{} {number}/{}: seed {seed}, {faults} of {} faults took effect: {}",
            Timestamp::now(),
            remaining.len(),
            planned.len(),
            summarize(&result)
        );

        let failed = !result.failures.is_empty();
        if failed {
            print!("{}", sequence::describe(&planned));
            lab.heal();
            save_logs(current, &args.artifacts, &format!("seed-{seed}"));
            // A damaged platform would fail the following sequences too.
            testbed = None;
        }

        log.add(*seed, faults, planned.len(), result)?;
        fs::write(
            &args.out,
            page::replace_section(&read_page(&args.out), &log.section()),
        )?;
    }

    println!("{}", log.summary());
    Ok(log.failed().next().is_none())
}

fn read_page(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Runs the drills. Returns whether all passed within their targets.
async fn drills(lab: &Lab, args: &Args, rounds: u32) -> Result<bool, Box<dyn Error>> {
    let testbed = Testbed::set_up(lab, Equipment::None, args.seed).await?;
    let results = drills::run(&testbed, rounds, |message| {
        println!("{} {message}", Timestamp::now());
    })
    .await?;
    let section = drills::section(&results, &origin());
    println!("{section}");
    fs::write(
        &args.out,
        page::replace_section(&read_page(&args.out), &section),
    )?;

    Ok(results.iter().all(drills::DrillSeries::passed))
}

/// Runs the soak test. Returns whether it passed without a failover.
async fn soak_test(lab: &Lab, args: &Args, minutes: u64) -> Result<bool, Box<dyn Error>> {
    let mut testbed = Testbed::set_up(lab, Equipment::None, 1).await?;
    let before = testbed.injector.cluster.wait_healthy().await?;
    let load = testbed.load().await?;
    let mut cut_off = testbed.cut_off().await?;
    let started_at = observer::now();
    lab.change_all(|link| (link.jitter_us, link.loss_per_mille) = (200_000, 10));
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

    let mut failed_over = Vec::new();
    for (unit, view) in &before.units {
        let old = &view.unit.status;
        let new = &after.units[unit].unit.status;
        println!(
            "{unit}: home {} epoch {} before, home {} epoch {} after",
            old.home, old.epoch, new.home, new.epoch
        );
        if old.epoch != new.epoch {
            failed_over.push(unit.clone());
        }
    }

    let units: Vec<_> = history.units.keys().cloned().collect();
    let failed = history.failed_attempts(&units, started_at);
    println!("{}; {failed} failed requests", summarize(&result));

    let soak = SoakResult {
        minutes,
        failed_over,
        result,
    };
    let origin = origin();
    println!("{}", soak.summary(&origin));
    fs::write(
        &args.out,
        page::replace_section(&read_page(&args.out), &soak.section(&origin)),
    )?;

    Ok(soak.passed())
}

fn summarize(result: &CaseResult) -> String {
    let seconds =
        |value: Option<f64>| value.map_or("-".to_owned(), |value| format!("{value:.1} s"));
    let mut text = format!(
        "{}; cured after {}, recovered after {}, {} payments and {} transactions acknowledged",
        brief(result),
        seconds(result.cured_after_s),
        seconds(result.recovery_s),
        result.acknowledged,
        result.transactions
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

fn origin() -> Origin {
    Origin {
        commit: commit(),
        machine: machine(),
        profile: profile(),
    }
}

/// Cargo puts the binaries of the release profile into a directory of that name.
fn profile() -> String {
    let is_release = binaries().is_ok_and(|directory| directory.ends_with("release"));
    if is_release { "release" } else { "debug" }.to_owned()
}

/// Git pathspec of the code under test. Changes to the lab do not invalidate results.
const TESTED: [&str; 3] = ["--", "crates", "apps"];

/// The last commit that changed the code under test, plus a hash of any uncommitted changes.
fn commit() -> String {
    let git = |args: &[&str]| {
        let output = Command::new("git")
            .args(args)
            .output()
            .ok()
            .filter(|output| output.status.success())?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let of_tested = |args: &[&str]| git(&[args, &TESTED].concat());
    let Some(hash) = of_tested(&["log", "-1", "--format=%h"]) else {
        return UNKNOWN.to_owned();
    };

    let changes = of_tested(&["diff", "HEAD"]).unwrap_or_default();
    if changes.is_empty() {
        return hash;
    }

    let mut hasher = DefaultHasher::new();
    changes.hash(&mut hasher);
    format!("{hash} with changes {:08x}", hasher.finish() >> 32)
}

fn machine() -> String {
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let memory_gb = Meminfo::current().map_or(0, |memory| memory.mem_total >> 30);
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let user = if nix::unistd::geteuid().is_root() {
        "as root"
    } else {
        "as an ordinary user"
    };

    format!(
        "{cores} cores, {memory_gb} GB, Linux {}, {user}",
        release.trim()
    )
}
