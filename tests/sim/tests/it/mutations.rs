//! Mutation tests: each injected bug violates the expected invariant within a bounded number of seeds.

use dujiang_sim::{InjectedBug, Options, Scenario, liveness, parts, run, run_many};

/// Seeds within which each bug must be detected; several times the number needed.
const SEEDS_MAX: u64 = 1_500;

fn assert_detected(bug: InjectedBug, scenario: Scenario, rules: &[&str]) -> u64 {
    let failed = run_many(1, SEEDS_MAX, &Options::new(scenario).with(bug), |_| {});
    let failed = failed.unwrap_or_else(|| panic!("{bug:?} went unnoticed in {SEEDS_MAX} seeds"));
    let violation = failed.violation.expect("a failure has a violation");
    assert!(
        rules.iter().any(|rule| violation.rule.starts_with(rule)),
        "found by another rule, {}: {}",
        violation.rule,
        violation.detail
    );

    failed.seed
}

/// Asserts that a stall during an outage is detected by the continuous liveness check only.
fn assert_detected_during_outage(bug: InjectedBug, scenario: Scenario) {
    let seed = assert_detected(bug, scenario, &[liveness::RULE]);
    let options = Options {
        liveness_at_end_only: true,
        ..Options::new(scenario).with(bug)
    };
    let violation = run(seed, &options).violation;
    assert!(
        violation.is_none(),
        "seed {seed} is found at the end, too: {violation:?}"
    );
}

const SINGLE_PRIMARY: &[&str] = &["one database serves", "an election waits for the lease"];
const CLAIMS: &str = "the record claims no more than PostgreSQL does";
/// Matches the rule for a data center and the rule for a region.
const COPIES: &str = "no acknowledged commit depends on one";
const LOSS: &str = "no acknowledged commit is lost";
const PROOF: &str = "what claims prove is complete";
const SPLIT: &str = "no split brain";

#[test]
#[ignore = "full: hundreds of simulator seeds"]
fn detects_skipped_lease_margin() {
    assert_detected(
        InjectedBug::SkipMargin,
        Scenario::Everything,
        SINGLE_PRIMARY,
    );
}

#[test]
fn detects_skipped_read_lease() {
    assert_detected(
        InjectedBug::SkipReadLease,
        Scenario::Partitions,
        SINGLE_PRIMARY,
    );
}

#[test]
fn detects_unrecorded_relaxation() {
    // Split brain is possible because a resumed machine runs briefly before its guard acts, and an
    // asynchronous primary can then acknowledge.
    assert_detected(
        InjectedBug::RelaxBeforeRecording,
        Scenario::Crashes,
        &[CLAIMS, COPIES, SPLIT],
    );
}

#[test]
#[ignore = "extended: many simulator seeds"]
fn detects_election_by_replay_position() {
    assert_detected(InjectedBug::ReplayPosition, Scenario::Crashes, &[LOSS]);
}

#[test]
#[ignore = "extended: many simulator seeds"]
fn detects_running_receivers() {
    assert_detected(
        InjectedBug::KeepReceivers,
        Scenario::Crashes,
        &["a detached replica stays as it was reported"],
    );
}

#[test]
fn detects_unknown_as_absent() {
    assert_detected(
        InjectedBug::UnknownIsAbsent,
        Scenario::Partitions,
        SINGLE_PRIMARY,
    );
}

#[test]
#[ignore = "full: hundreds of simulator seeds"]
fn detects_forgotten_grants() {
    assert_detected(
        InjectedBug::ForgetGrants,
        Scenario::Everything,
        SINGLE_PRIMARY,
    );
}

#[test]
fn detects_confirmation_by_statistics() {
    assert_detected(
        InjectedBug::ConfirmByStatistics,
        Scenario::Crashes,
        &[CLAIMS, COPIES, PROOF],
    );
}

#[test]
#[ignore = "extended: many simulator seeds"]
fn detects_trusted_cancelled_wait() {
    assert_detected(
        InjectedBug::TrustCancelled,
        Scenario::Crashes,
        &[CLAIMS, COPIES],
    );
}

#[test]
fn detects_unreplicated_replay() {
    assert_detected(
        InjectedBug::ReplayAtOnce,
        Scenario::Partitions,
        &[CLAIMS, COPIES],
    );
}

#[test]
fn detects_double_promotion() {
    assert_detected(
        InjectedBug::LeadTwice,
        Scenario::Crashes,
        &["an epoch's primary runs once"],
    );
}

#[test]
fn detects_election_waiting_for_all() {
    assert_detected_during_outage(InjectedBug::WaitForAll, Scenario::Crashes);
}

#[test]
#[ignore = "full: hundreds of simulator seeds"]
fn detects_missing_detach() {
    assert_detected_during_outage(InjectedBug::DetachIfReached, Scenario::Partitions);
}

#[test]
#[ignore = "extended: many simulator seeds"]
fn detects_prematurely_shortened_lease() {
    assert_detected(InjectedBug::ShortenAtOnce, Scenario::Stalls, SINGLE_PRIMARY);
}

#[test]
fn detects_failover_after_short_disk_stall() {
    assert_detected(
        InjectedBug::ImpatientProbe,
        Scenario::Busy,
        &[liveness::STALL_RULE],
    );
}

#[test]
#[ignore = "extended: many simulator seeds"]
fn detects_health_that_ignores_the_request_path() {
    assert_detected(
        InjectedBug::IgnoreParts,
        Scenario::Parts,
        &[parts::VERDICT_RULE],
    );
}

#[test]
#[ignore = "extended: many simulator seeds"]
fn detects_a_move_to_an_equally_faulty_data_center() {
    assert_detected(
        InjectedBug::TrustTargets,
        Scenario::Parts,
        &[parts::NO_MOVE_RULE],
    );
}
