//! The cutover between two units keeps its invariants, and each injected bug violates one.

use dujiang_sim::transfer::{TransferBug, run};

const SEEDS: u64 = 100;

#[test]
fn each_slot_has_one_writer_and_every_commit() {
    let switches: u32 = (0..SEEDS)
        .map(|seed| run(seed, None).unwrap_or_else(|error| panic!("seed {seed}: {error}")))
        .sum();
    assert!(switches > 500, "only {switches} cutovers completed");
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
