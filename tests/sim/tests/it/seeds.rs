//! Runs fixed seed ranges of every scenario. A failure prints the command that reproduces it.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use dujiang_sim::{Options, Scenario, run, run_many};

/// How many seeds each scenario runs.
const COUNTS: [(Scenario, u64); 12] = [
    (Scenario::Calm, 200),
    (Scenario::Moves, 300),
    (Scenario::Crashes, 600),
    (Scenario::Partitions, 500),
    (Scenario::Everything, 600),
    (Scenario::Restored, 600),
    (Scenario::Regions, 400),
    (Scenario::Busy, 300),
    (Scenario::Stalls, 500),
    (Scenario::Parts, 300),
    (Scenario::Mixed, 300),
    (Scenario::RegionLoss, 400),
];
/// The minimum number of distinct seeds over all scenarios.
const DISTINCT_MIN: u64 = 2_000;

/// A scenario's seed range. Ranges are disjoint, because equal seeds start with the same choices.
fn seeds_of(scenario: Scenario) -> Range<u64> {
    let mut first = 1;
    for (other, count) in COUNTS {
        if other == scenario {
            return first..first + count;
        }
        first += count;
    }

    panic!("{scenario:?} has no seeds");
}

fn check_scenario(scenario: Scenario) {
    check_first(scenario, u64::MAX);
}

/// Runs a scenario's first `count` seeds and asserts that they exercised the system.
fn check_first(scenario: Scenario, count: u64) {
    let Range { start, end } = seeds_of(scenario);
    let seeds = count.min(end - start);
    let acknowledged = AtomicU64::new(0);
    let absences = AtomicU64::new(0);
    let failed = run_many(start, seeds, &Options::new(scenario), |outcome| {
        acknowledged.fetch_add(outcome.acknowledged as u64, Ordering::Relaxed);
        absences.fetch_add(outcome.long_absence.into(), Ordering::Relaxed);
    });
    let name = scenario.name();

    if let Some(failed) = failed {
        let detail = failed.violation.map_or_else(String::new, |violation| {
            format!("{}: {}", violation.rule, violation.detail)
        });
        let again = format!(
            "cargo run -p dujiang-sim -- --scenario {name} --seed {} --trace",
            failed.seed
        );
        panic!("seed {} breaks {detail}\n{again}", failed.seed);
    }

    assert!(
        acknowledged.into_inner() > seeds * 50,
        "hardly any write was acknowledged in {name}"
    );

    // Liveness is only tested by long outages.
    let enough = !scenario.has_faults() || absences.into_inner() * 10 > seeds;
    assert!(
        enough,
        "hardly any data center stayed away for long in {name}"
    );
}

#[test]
fn seed_ranges_are_disjoint() {
    let mut next = 1;
    for scenario in Scenario::ALL {
        let seeds = seeds_of(scenario);
        assert!(
            seeds.start == next && !seeds.is_empty(),
            "{scenario:?} runs {seeds:?}"
        );
        next = seeds.end;
    }

    assert!(
        next > DISTINCT_MIN,
        "only {} distinct seeds are run",
        next - 1
    );
}

/// A firewall refuses the standbys while flap protection forbids an election, so the home needs another sync set.
#[test]
fn refused_standbys_do_not_block_a_home_that_stays() {
    let outcome = run(2_027_010_900_276, &Options::new(Scenario::RegionLoss));
    assert!(outcome.violation.is_none(), "{:?}", outcome.violation);
}

/// A disk stalls for longer than a promotion may take, and the server would finish that promotion during a later election.
#[test]
fn late_promotion_does_not_disturb_an_election() {
    let outcome = run(2_027_010_912_385, &Options::new(Scenario::Regions));
    assert!(outcome.violation.is_none(), "{:?}", outcome.violation);
}

/// The store is restored after a primary has committed alone, and while a paused host has an obsolete promotion.
#[test]
fn restored_store_forgets_claims_and_epochs_safely() {
    for seed in [2_027_010_929_083, 2_027_010_923_504] {
        let outcome = run(seed, &Options::new(Scenario::Restored));
        assert!(outcome.violation.is_none(), "{:?}", outcome.violation);
    }
}

/// A thawed agent still follows the former home, which is now a standby with less WAL.
#[test]
fn standby_is_not_rewound_for_being_ahead_of_another() {
    let outcome = run(2_027_010_922_517, &Options::new(Scenario::Restored));
    assert!(outcome.violation.is_none(), "{:?}", outcome.violation);
}

#[test]
#[ignore = "full: hundreds of simulator seeds"]
fn calm() {
    check_scenario(Scenario::Calm);
}

#[test]
#[ignore = "full: hundreds of simulator seeds"]
fn moves() {
    check_scenario(Scenario::Moves);
}

#[test]
#[ignore = "full: hundreds of simulator seeds"]
fn crashes() {
    check_scenario(Scenario::Crashes);
}

#[test]
#[ignore = "full: hundreds of simulator seeds"]
fn partitions() {
    check_scenario(Scenario::Partitions);
}

#[test]
fn everything() {
    check_first(Scenario::Everything, 40);
}

#[test]
#[ignore = "full: hundreds of simulator seeds"]
fn restored() {
    check_scenario(Scenario::Restored);
}

#[test]
#[ignore = "extended: many simulator seeds"]
fn regions() {
    check_first(Scenario::Regions, 80);
}

#[test]
#[ignore = "extended: many simulator seeds"]
fn busy() {
    check_first(Scenario::Busy, 60);
}

#[test]
#[ignore = "extended: many simulator seeds"]
fn stalls() {
    check_first(Scenario::Stalls, 100);
}

#[test]
fn either_region_can_be_lost() {
    check_first(Scenario::RegionLoss, 20);
}

#[test]
#[ignore = "full: hundreds of simulator seeds"]
fn all_seeds_of_region_loss() {
    check_scenario(Scenario::RegionLoss);
}

#[test]
fn first_seeds_of_stalls() {
    check_first(Scenario::Busy, 4);
    check_first(Scenario::Stalls, 6);
}

#[test]
fn lasting_faults_are_cured_and_reported() {
    check_first(Scenario::Parts, 12);
}

#[test]
#[ignore = "extended: many simulator seeds"]
fn remedies_keep_every_invariant_under_other_faults() {
    check_first(Scenario::Mixed, 60);
}

#[test]
#[ignore = "full: hundreds of simulator seeds"]
fn all_seeds_of_everything() {
    check_scenario(Scenario::Everything);
}

#[test]
#[ignore = "full: hundreds of simulator seeds"]
fn all_seeds_of_regions() {
    check_scenario(Scenario::Regions);
}

#[test]
#[ignore = "full: hundreds of simulator seeds"]
fn all_seeds_of_busy() {
    check_scenario(Scenario::Busy);
}

#[test]
#[ignore = "full: hundreds of simulator seeds"]
fn all_seeds_of_stalls() {
    check_scenario(Scenario::Stalls);
}

#[test]
#[ignore = "full: hundreds of simulator seeds"]
fn all_seeds_of_parts() {
    check_scenario(Scenario::Parts);
}

#[test]
#[ignore = "full: hundreds of simulator seeds"]
fn all_seeds_of_mixed() {
    check_scenario(Scenario::Mixed);
}

#[test]
#[ignore = "extended: many simulator seeds"]
fn runs_are_deterministic() {
    for scenario in Scenario::ALL {
        let options = Options {
            trace: true,
            ..Options::new(scenario)
        };
        let first = run(7, &options);
        let second = run(7, &options);
        assert!(first.trace.len() > 20);
        assert!(
            first.trace == second.trace,
            "{scenario:?}: seed 7 took two different courses"
        );
    }
}
