//! Damage detection, rebuilds and WAL replay, from the agent's decision to the controller's.

use dujiang_types::health::{RebuildOutcome, Replay, ReplayMode};
use dujiang_unit::agent::{self, Action, AgentView, Data, Local, Process};
use dujiang_unit::controller::{provable, request_rebuild};
use dujiang_unit::damage::{Detector, FAILURES_MAX, STABLE_MS, is_crash};
use dujiang_unit::lease::Promises;
use dujiang_unit::rebuild::REBUILDS_PER_HOUR_MAX;

use super::*;

const STOPPED: Process = Process::Stopped { sealed: None };

fn damaged() -> ReplicaHealth {
    ReplicaHealth { damage: Some("invalid page".to_owned()), timeline: 2, ..ReplicaHealth::default() }
}

fn replay(mode: ReplayMode, lag_bytes: u64, lag_ms: u64) -> ReplicaHealth {
    ReplicaHealth { replay: Some(Replay { mode, lag_bytes, lag_ms }), ..ReplicaHealth::default() }
}

fn standby(upstream: Option<&str>, position: Option<Position>) -> Process {
    let receiving = upstream.is_some();
    Process::Standby { upstream: upstream.map(dc), receiving, streaming: receiving, position, replayed: None }
}

/// The next action of the agent in b, and the remedy that it reports.
fn agent_b(unit: &Unit, data: Data, process: Process, health: ReplicaHealth) -> (Option<Action>, String) {
    let epoch_seen = unit.status.epoch;
    let local = Local {
        epoch_seen,
        primary_epoch: None,
        data,
        process,
        diverged: false,
        starved: false,
        health,
        busy: None,
    };
    let promises = Promises::after_start(0, &Timing::default());
    let view =
        AgentView { dc: &dc("b"), unit: Some(unit), local: &local, lease: None, promises, now_ms: 10_000 };
    (agent::next(&view).action, agent::report(&view, "").health.remedy.unwrap_or_default())
}

#[test]
fn a_damaged_replica_is_rebuilt_unless_it_may_hold_the_only_copy() {
    let record = |home, phase| unit(2, home, phase, vec![claim(2, home, &["c"])]);
    let mut forced = record("a", Phase::Serving);
    forced.status.unproven_epoch = Some(Epoch(2));
    let running = ReplicaHealth { replay: Some(Replay::default()), ..damaged() };
    let looping = ReplicaHealth { recent_rebuilds: REBUILDS_PER_HOUR_MAX, ..damaged() };
    for (unit, health, blocked) in [
        (record("a", Phase::Serving), damaged(), None),
        (record("a", Phase::Promoting { from: dc("b") }), damaged(), None),
        (forced.clone(), ReplicaHealth { timeline: 3, ..damaged() }, None),
        (
            unit(2, "a", Phase::Serving, vec![claim(2, "a", &["b"])]),
            running,
            Some("last synchronous standby"),
        ),
        (forced, damaged(), Some("forced promotion")),
        (record("a", Phase::Electing), damaged(), Some("only copy")),
        (record("a", Phase::Sealing { to: dc("c") }), damaged(), Some("only copy")),
        (record("b", Phase::Forming), damaged(), Some("is the primary")),
        (record("a", Phase::Serving), looping, Some("dujiang db rebuild unit-1 --dc b")),
    ] {
        for data in [Data::Present, Data::Broken] {
            let (action, remedy) = agent_b(&unit, data, STOPPED, health.clone());
            if let Some(expected) = blocked {
                assert!(matches!(action, None | Some(Action::Start)), "{expected}: {action:?}");
                assert!(remedy.contains(expected), "{remedy}");
            } else {
                assert_eq!(
                    (action, remedy.as_str()),
                    (Some(Action::Rebuild { from: dc("a"), request: None }), "")
                );
            }
        }
    }
}

#[test]
fn only_repeated_failures_that_the_environment_does_not_explain_are_damage() {
    let mut detector = Detector::default();
    for _ in 0..FAILURES_MAX {
        detector.failed("could not bind IPv4 address: Address already in use");
        detector.failed("PANIC: could not write to file: No space left on device");
        assert_eq!(detector.damage(), None);
        detector.observe(&mut standby(None, None), 0);
        detector.failed("invalid page");
    }
    detector.observe(&mut standby(None, None), STABLE_MS);
    assert_eq!(detector.damage().as_deref(), Some("invalid page"));
    detector.observe(&mut standby(None, None), 2 * STABLE_MS);
    assert_eq!(detector.damage(), None, "repaired in place");
    assert!(is_crash("startup process (PID 7) exited with exit code 1"));
    assert!(!is_crash("startup process (PID 7) was terminated by signal 9: Killed"));
}

#[test]
fn a_standby_that_lost_flushed_wal_has_no_position() {
    // A flush position on a page boundary may lie inside a record, which a restart legitimately discards.
    for (flushed, lost) in [(8000, false), (8192, false), (8200, true)] {
        let mut detector = Detector::default();
        detector.observe(&mut standby(Some("a"), Some(at(2, flushed))), 0);
        let mut restarted = standby(None, Some(at(2, 8000)));
        detector.observe(&mut restarted, 0);
        assert_eq!(
            (restarted == standby(None, None), detector.damage().is_some()),
            (lost, lost),
            "{flushed}"
        );
    }
}

fn electing() -> Bench {
    let mut bench = Bench::serving();
    bench.hears("a", stopped(1, None));
    bench.changes(&Phase::Electing);
    bench.hears("b", detached(2, None, at(2, 90)));
    bench
}

#[test]
fn a_damaged_former_primary_is_elected_only_as_a_last_resort() {
    for (c_reports, winner) in [(true, "b"), (false, "a")] {
        let mut bench = electing();
        bench.hears("a", ReplicaReport { health: damaged(), ..detached(2, Some(1), at(2, 95)) });
        if c_reports {
            bench.hears("c", detached(2, None, at(2, 80)));
        } else {
            bench.reports.remove(&dc("c"));
        }
        assert_eq!(bench.changes(&Phase::Promoting { from: dc("a") }).status.home, dc(winner));
    }
}

#[test]
fn a_former_primary_with_truncated_wal_loses_to_a_standby_that_has_not_replayed_it() {
    let mut bench = electing();
    bench.hears("a", detached(2, Some(1), at(2, 92)));
    bench.hears("c", following("a", 1, at(2, 90)));
    bench.keeps("final WAL positions");
    bench.hears("c", ReplicaReport { replayed: None, ..detached(2, None, at(2, 95)) });
    assert_eq!(bench.changes(&Phase::Promoting { from: dc("a") }).status.home, dc("c"));
}

#[test]
fn lost_data_proves_nothing_and_leaves_the_decision_to_operators() {
    let unusable = ReplicaReport { health: damaged(), ..report(ReplicaState::Starting, None, None) };
    for home in [
        ReplicaReport { health: damaged(), ..stopped(1, None) },
        ReplicaReport { data: DataState::Absent, ..stopped(1, None) },
        detached(2, Some(1), at(2, 70)),
    ] {
        let mut bench = electing();
        bench.hears("a", home);
        bench.hears("c", unusable.clone());
        bench.keeps("may be missing");
        assert!(provable(&bench.view()).is_err());
        assert_eq!(request_rebuild(&bench.view(), &dc("c")).unwrap_err().rule, Rule::NothingLost);
        assert_eq!(bench.forcible("c").unwrap_err().rule, Rule::TargetReady);
        bench.forcible("b").unwrap();
        bench.unit.status = force(&bench.unit, &dc("b"), OperationId::new("force-1").unwrap());
        assert_eq!(bench.changes(&Phase::Promoting { from: dc("a") }).status.unproven_epoch, Some(Epoch(2)));
    }
}

#[test]
fn a_rebuild_request_is_checked_and_executed_once() {
    let rule = |bench: &Bench, name| request_rebuild(&bench.view(), &dc(name)).unwrap_err().rule;
    let mut bench = Bench::serving();
    assert_eq!(rule(&bench, "a"), Rule::NothingLost);
    let request = request_rebuild(&bench.view(), &dc("b")).unwrap();
    let requested_at = request.requested_at;
    bench.unit.status.rebuild = Some(request.clone());
    bench.now_ms += 1;
    assert_eq!(request_rebuild(&bench.view(), &dc("b")), Ok(request));
    assert_eq!(rule(&bench, "c"), Rule::OneOperation);
    assert!(bench.refusal("b").unwrap().why.contains("being rebuilt"));

    let next = |unit: &Unit, last_request| {
        let health = ReplicaHealth { last_request, ..ReplicaHealth::default() };
        agent_b(unit, Data::Present, standby(Some("a"), None), health).0
    };
    assert_eq!(next(&bench.unit, None), Some(Action::Rebuild { from: dc("a"), request: Some(requested_at) }));
    assert_eq!(next(&bench.unit, Some(RebuildOutcome { requested_at, error: None })), None);
    bench.unit.status.epoch = Epoch(2);
    assert_eq!(next(&bench.unit, None), None);

    let mut bench = Bench::serving();
    bench.hears("a", primary(1, &set(&["b", "c"], 1), &["b"]));
    assert_eq!(rule(&bench, "b"), Rule::ServingMinimum);
    bench.reports.remove(&dc("a"));
    assert_eq!(rule(&bench, "c"), Rule::NothingLost);
}

#[test]
fn a_move_to_a_standby_that_does_not_replay_holds_no_request() {
    for (health, expected) in [
        (replay(ReplayMode::Paused, 0, 0), "paused"),
        (replay(ReplayMode::Delayed, 0, 0), "delayed"),
        (replay(ReplayMode::Running, 1 << 30, 0), "lagging"),
        (replay(ReplayMode::Running, 1, 3_000), "lagging"),
        (damaged(), "damaged"),
    ] {
        let mut bench = Bench::serving();
        bench.hears("b", ReplicaReport { health, ..following("a", 1, at(2, 90)) });
        bench.hears(
            "c",
            ReplicaReport { health: replay(ReplayMode::Running, 4096, 500), ..following("a", 1, at(2, 90)) },
        );
        assert_eq!(bench.refusal("c"), None);
        bench.asks_to_move("b");
        assert!(bench.changes(&Phase::Serving).operations[0].step.reason.contains(expected));
    }
}

#[test]
fn replay_is_resumed_only_when_the_primary_changes() {
    for mode in [ReplayMode::Paused, ReplayMode::Delayed] {
        for (home, phase, resumes) in [
            ("a", Phase::Serving, false),
            ("a", Phase::Sealing { to: dc("b") }, true),
            ("a", Phase::Electing, true),
            ("b", Phase::Promoting { from: dc("a") }, true),
            ("c", Phase::Serving, true),
        ] {
            let unit = unit(2, home, phase, Vec::new());
            let (action, _) = agent_b(&unit, Data::Present, standby(Some("a"), None), replay(mode, 1, 1));
            assert_eq!(action, resumes.then_some(Action::ResumeReplay), "{:?}", unit.status);
        }
    }
}
