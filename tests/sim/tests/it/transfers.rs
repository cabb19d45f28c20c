//! The cutover between two units keeps its invariants, and each injected bug violates one.

use dujiang_sim::transfer::{TransferBug, run};

const SEEDS: u64 = 100;

/// Runs the first `seeds` seeds, which must complete more than five cutovers each on average.
fn check_first(seeds: u64) {
    let switches: u32 = (0..seeds)
        .map(|seed| run(seed, None).unwrap_or_else(|error| panic!("seed {seed}: {error}")))
        .sum();
    assert!(
        u64::from(switches) > 5 * seeds,
        "only {switches} cutovers completed"
    );
}

#[test]
fn each_slot_has_one_writer_and_every_commit() {
    check_first(20);
}

#[test]
#[ignore = "extended: many simulator seeds"]
fn all_seeds_keep_one_writer_and_every_commit() {
    check_first(SEEDS);
}

#[test]
fn detects_injected_transfer_bugs() {
    use TransferBug::{
        IgnoreGeneration, IgnoreInterruption, IgnoreSlots, KeepSessions, SkipCatchUp,
    };
    for bug in [
        KeepSessions,
        IgnoreGeneration,
        IgnoreSlots,
        IgnoreInterruption,
        SkipCatchUp,
    ] {
        assert!(
            (0..SEEDS).any(|seed| run(seed, Some(bug)).is_err()),
            "{bug:?} went unnoticed"
        );
    }
}
