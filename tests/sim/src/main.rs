//! `dujiang-sim`: runs seeds and prints the trace of the first that violates an invariant.

use std::io::Write as _;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};

use clap::Parser;
use dujiang_sim::{InjectedBug, Options, Outcome, Scenario, run, run_many};

/// Trace lines printed for a failing seed without `--trace`.
const TRACE_TAIL_LINES: usize = 60;

/// Default number of seeds per scenario.
const SEEDS: u64 = 100;

/// Runs whole clusters in virtual time from a seed and checks every invariant after every event.
#[derive(Debug, Parser)]
#[command(
    version,
    after_help = "\
Examples:
  dujiang-sim --seeds 1000                              1000 seeds of every scenario, from 1
  dujiang-sim --scenario crashes --seed 17              that seed alone
  dujiang-sim --scenario crashes --seed 17 --seeds 5    17 to 21
  dujiang-sim --scenario crashes --seed 17 --trace      its full trace"
)]
struct Args {
    /// How many seeds to run, per scenario [default: 100; 1 with --seed or --trace].
    #[arg(long, value_name = "N")]
    seeds: Option<u64>,
    /// The seed to run, or the first of --seeds [default: 1].
    #[arg(long, value_name = "S")]
    seed: Option<u64>,
    /// Print the full trace of each seed.
    #[arg(long)]
    trace: bool,
    /// Run only this scenario.
    #[arg(long)]
    scenario: Option<Scenario>,
    /// Inject a bug to test the invariants.
    #[arg(long)]
    inject_bug: Option<InjectedBug>,
}

impl Args {
    /// The first seed and the count, which defaults to 1 with `--seed` or `--trace`.
    fn seeds(&self) -> (u64, u64) {
        let single = self.seed.is_some() || self.trace;
        (
            self.seed.unwrap_or(1),
            self.seeds.unwrap_or(if single { 1 } else { SEEDS }),
        )
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    let (first, count) = args.seeds();
    let seeds = if count == 1 {
        format!("seed {first}")
    } else {
        format!("{count} seeds from {first}")
    };
    let scenarios = args
        .scenario
        .map_or(Scenario::ALL.to_vec(), |one| vec![one]);
    let mut out = std::io::stdout().lock();

    for scenario in scenarios {
        let options = Options {
            trace: args.trace,
            injected_bug: args.inject_bug,
            ..Options::new(scenario)
        };
        let writes = AtomicU64::new(0);
        let epochs = AtomicU64::new(0);
        let waited_us = AtomicU64::new(0);
        let failed = run_many(first, count, &options, |outcome| {
            writes.fetch_add(outcome.acknowledged as u64, Ordering::Relaxed);
            epochs.fetch_add(outcome.epoch, Ordering::Relaxed);
            waited_us.fetch_max(outcome.longest_wait_us, Ordering::Relaxed);
            if args.trace {
                print(&mut std::io::stderr(), &outcome.trace);
            }
        });

        if let Some(outcome) = failed {
            print_failure(&mut out, scenario, &options, &outcome);
            return ExitCode::FAILURE;
        }

        let _ = writeln!(
            out,
            "{scenario:?}: {seeds}, {} writes acknowledged, {} changes of epoch, no unit waited longer than {} s \
             while it could serve, no invariant broken",
            writes.into_inner(),
            epochs.into_inner(),
            waited_us.into_inner().div_ceil(1_000_000)
        );
    }

    ExitCode::SUCCESS
}

fn print(out: &mut impl std::io::Write, lines: &[String]) {
    for line in lines {
        let _ = writeln!(out, "{line}");
    }
}

/// Prints the violation of a failing seed. Unless tracing was already on, first runs the seed again with a trace and
/// prints the end of that trace.
fn print_failure(
    out: &mut impl std::io::Write,
    scenario: Scenario,
    options: &Options,
    outcome: &Outcome,
) {
    if !options.trace {
        let again = run(
            outcome.seed,
            &Options {
                trace: true,
                ..options.clone()
            },
        );
        print(
            out,
            &again.trace[again.trace.len().saturating_sub(TRACE_TAIL_LINES)..],
        );
    }
    if let Some(violation) = &outcome.violation {
        let name = scenario.name();
        let _ = writeln!(
            out,
            "\nseed {} ({name}) breaks \"{}\": {}",
            outcome.seed, violation.rule, violation.detail
        );
        let _ = writeln!(
            out,
            "see all: cargo run -p dujiang-sim -- --scenario {name} --seed {} --trace",
            outcome.seed
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seeds(words: &str) -> (u64, u64) {
        Args::parse_from(["dujiang-sim"].into_iter().chain(words.split_whitespace())).seeds()
    }

    #[test]
    fn explicit_seed_defaults_to_one_run() {
        assert_eq!(seeds(""), (1, SEEDS));
        assert_eq!(seeds("--seeds 7"), (1, 7));
        assert_eq!(seeds("--seed 42"), (42, 1));
        assert_eq!(seeds("--seed 42 --seeds 7"), (42, 7));
        assert_eq!(seeds("--seed 42 --trace"), (42, 1));
        assert_eq!(seeds("--trace"), (1, 1));
        assert_eq!(seeds("--seeds 7 --seed 42 --trace"), (42, 7));
    }
}
