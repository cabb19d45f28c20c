//! Runs the seeds that the environment selects, each regardless of the others' failures.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::time::Instant;
use std::{env, thread};

use crate::platform::Platform;
use crate::runner::{Coverage, run_sequence};

const SEEDS_VARIABLE: &str = "DUJIANG_SEQUENCE_SEEDS";
const STEPS_VARIABLE: &str = "DUJIANG_SEQUENCE_STEPS";
const JOBS_VARIABLE: &str = "DUJIANG_SEQUENCE_JOBS";
const STEPS_DEFAULT: usize = 6;
/// With more seeds, only the steps of failed ones are printed.
const PRINTED_SEEDS_MAX: usize = 100;

/// Creates the platform of a seed.
type Start = dyn Fn(u64) -> Box<dyn Platform> + Sync;

fn setting(variable: &str, default: usize) -> usize {
    env::var(variable).map_or(default, |text| text.parse().expect(variable))
}

/// Parses a list such as `3,10-19`.
fn parse_seeds(text: &str) -> Vec<u64> {
    let parse = |number: &str| number.parse::<u64>().expect(SEEDS_VARIABLE);
    text.split(',')
        .map(|part| part.split_once('-').unwrap_or((part, part)))
        .flat_map(|(first, last)| parse(first)..=parse(last))
        .collect()
}

fn run_seed(start: &Start, seed: u64, is_printed: bool) -> Option<Coverage> {
    let steps = setting(STEPS_VARIABLE, STEPS_DEFAULT);
    let started = Instant::now();
    let mut lines = Vec::new();
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        run_sequence(&mut *start(seed), seed, steps, &mut |line| lines.push(line))
    }));

    if is_printed || outcome.is_err() {
        let verdict = if outcome.is_ok() { "passed" } else { "FAILED" };
        eprintln!(
            "seed {seed} {verdict} after {:.1?}\n  {}",
            started.elapsed(),
            lines.join("\n  ")
        );
    }
    outcome.ok()
}

/// Runs a sequence for each seed on the platform that `start` creates for it, and then panics if one has failed.
///
/// `DUJIANG_SEQUENCE_SEEDS` replaces `seeds`, a list such as `3,10-19`. `DUJIANG_SEQUENCE_STEPS` sets the length of a
/// sequence, and `DUJIANG_SEQUENCE_JOBS` how many run at once.
pub fn run_seeds(seeds: &str, start: &Start) -> Coverage {
    let seeds = parse_seeds(env::var(SEEDS_VARIABLE).as_deref().unwrap_or(seeds));
    assert!(!seeds.is_empty(), "{SEEDS_VARIABLE} selects no seed");
    let pending = Mutex::new(seeds.iter().copied());
    let next_seed = || pending.lock().unwrap().next();
    let outcomes = Mutex::new(Vec::new());

    thread::scope(|scope| {
        for _ in 0..setting(JOBS_VARIABLE, 1).max(1) {
            let job = || {
                while let Some(seed) = next_seed() {
                    let outcome = run_seed(start, seed, seeds.len() <= PRINTED_SEEDS_MAX);
                    outcomes.lock().unwrap().push((seed, outcome));
                }
            };
            scope.spawn(job);
        }
    });

    let mut total = Coverage::new();
    let mut failed = Vec::new();
    for (seed, outcome) in outcomes.into_inner().unwrap() {
        failed.extend(outcome.is_none().then(|| seed.to_string()));
        for (name, count) in outcome.unwrap_or_default() {
            *total.entry(name).or_default() += count;
        }
    }

    eprintln!(
        "{} of {} sequences passed: {total:?}",
        seeds.len() - failed.len(),
        seeds.len()
    );
    assert!(
        failed.is_empty(),
        "repeat the failures with {SEEDS_VARIABLE}={}",
        failed.join(",")
    );
    total
}
