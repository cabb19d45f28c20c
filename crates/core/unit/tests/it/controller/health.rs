//! Damage detection, rebuilds and WAL replay, from the agent's decision to the controller's.

use dujiang_api::postgres::health::{RebuildOutcome, Replay, ReplayMode};
use dujiang_unit::agent::{self, Action, AgentView, Data, LocalState, Process};
use dujiang_unit::controller::{proven_candidate, request_rebuild};
use dujiang_unit::damage::{Detector, FAILURES_MAX, STABLE_MS, is_crash};
use dujiang_unit::lease::Promises;
use dujiang_unit::rebuild::REBUILDS_PER_HOUR_MAX;

use super::*;

const STOPPED: Process = Process::Stopped { sealed: None };

fn damaged() -> ReplicaHealth {
    ReplicaHealth {
        damage: Some("invalid page".to_owned()),
        timeline: 2,
        ..ReplicaHealth::default()
    }
}

fn replay(mode: ReplayMode, lag_bytes: u64, lag_ms: u64) -> ReplicaHealth {
    ReplicaHealth {
        replay: Some(Replay {
            mode,
            lag_bytes,
            lag_ms,
        }),
        ..ReplicaHealth::default()
    }
}

fn standby(upstream: Option<&str>, position: Option<Position>) -> Process {
    let receiving = upstream.is_some();
    Process::Standby {
        upstream: upstream.map(dc),
        receiving,
        streaming: receiving,
        position,
        replayed: None,
    }
}

/// The next action of the agent in b, and the remedy that it reports.
fn agent_b(
    unit: &Unit,
    data: Data,
    process: Process,
    health: ReplicaHealth,
) -> (Option<Action>, String) {
    let epoch_seen = unit.status.epoch;
    let local = LocalState {
        epoch_seen,
        primary_epoch: None,
        data,
        process,
        diverged: false,
        wal_removed: false,
        health,
        busy: None,
    };

    let promises = Promises::after_start(0);
    let view = AgentView {
        dc: &dc("b"),
        unit: Some(unit),
        local: &local,
        lease: None,
        promises,
        now_ms: 10_000,
    };

    (
        agent::next(&view).action,
        agent::report(&view, "").health.remedy.unwrap_or_default(),
    )
}

#[test]
fn rebuilds_damaged_replica_unless_only_copy() {
    let record = |home, phase| unit(2, home, phase, vec![claim(2, home, &["c"])]);
    let mut forced = record("a", Phase::Serving);
    forced.status.unproven_epoch = Some(Epoch(2));

    let running = ReplicaHealth {
        replay: Some(Replay::default()),
        ..damaged()
    };
    let looping = ReplicaHealth {
        recent_rebuilds: REBUILDS_PER_HOUR_MAX,
        ..damaged()
    };

    for (unit, health, blocked) in [
        (record("a", Phase::Serving), damaged(), None),
        (
            record("a", Phase::Promoting { from: dc("b") }),
            damaged(),
            None,
        ),
        (
            forced.clone(),
            ReplicaHealth {
                timeline: 3,
                ..damaged()
            },
            None,
        ),
        (
            unit(2, "a", Phase::Serving, vec![claim(2, "a", &["b"])]),
            running,
            Some("last synchronous standby"),
        ),
        (forced, damaged(), Some("forced promotion")),
        (record("a", Phase::Electing), damaged(), Some("only copy")),
        (
            record("a", Phase::Sealing { to: dc("c") }),
            damaged(),
            Some("only copy"),
        ),
        (
            record("b", Phase::Initializing),
            damaged(),
            Some("is the primary"),
        ),
        (
            record("a", Phase::Serving),
            looping,
            Some("dujiang db rebuild unit-1 --dc b"),
        ),
    ] {
        for data in [Data::Present, Data::Broken] {
            let (action, remedy) = agent_b(&unit, data, STOPPED, health.clone());
            if let Some(expected) = blocked {
                assert!(
                    matches!(action, None | Some(Action::Start)),
                    "{expected}: {action:?}"
                );
                assert!(remedy.contains(expected), "{remedy}");
            } else {
                assert_eq!(
                    (action, remedy.as_str()),
                    (
                        Some(Action::Rebuild {
                            from: dc("a"),
                            request: None
                        }),
                        ""
                    )
                );
            }
        }
    }
}

#[test]
fn ignores_environmental_failures() {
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
    assert!(!is_crash(
        "startup process (PID 7) was terminated by signal 9: Killed"
    ));
}

#[test]
fn lost_wal_hides_position() {
    // A flush position on a page boundary may lie inside a record, which a restart legitimately discards.
    for (flushed, lost) in [(8000, false), (8192, false), (8200, true)] {
        let mut detector = Detector::default();
        detector.observe(&mut standby(Some("a"), Some(at(2, flushed))), 0);

        let mut restarted = standby(None, Some(at(2, 8000)));
        detector.observe(&mut restarted, 0);
        assert_eq!(
            (
                restarted == standby(None, None),
                detector.damage().is_some()
            ),
            (lost, lost),
            "{flushed}"
        );
    }
}

fn electing() -> Harness {
    let mut harness = Harness::serving();
    harness.receive("a", stopped(1, None));
    harness.assert_enters(&Phase::Electing);
    harness.receive("b", detached(2, None, at(2, 90)));
    harness
}

#[test]
fn elects_damaged_primary_last() {
    for (c_reports, winner) in [(true, "b"), (false, "a")] {
        let mut harness = electing();
        harness.receive(
            "a",
            ReplicaReport {
                health: damaged(),
                ..detached(2, Some(1), at(2, 95))
            },
        );

        if c_reports {
            harness.receive("c", detached(2, None, at(2, 80)));
        } else {
            harness.reports.remove(&dc("c"));
        }

        assert_eq!(
            harness
                .assert_enters(&Phase::Promoting { from: dc("a") })
                .status
                .home,
            dc(winner)
        );
    }
}

#[test]
fn truncated_primary_loses_election() {
    let mut harness = electing();
    harness.receive("a", detached(2, Some(1), at(2, 92)));
    harness.receive("c", following("a", 1, at(2, 90)));
    harness.assert_waits("final WAL positions");
    harness.receive(
        "c",
        ReplicaReport {
            replayed: None,
            ..detached(2, None, at(2, 95))
        },
    );
    assert_eq!(
        harness
            .assert_enters(&Phase::Promoting { from: dc("a") })
            .status
            .home,
        dc("c")
    );
}

#[test]
fn lost_data_requires_forced_promotion() {
    let unusable = ReplicaReport {
        health: damaged(),
        ..report(ReplicaState::Starting, None, None)
    };
    for home in [
        ReplicaReport {
            health: damaged(),
            ..stopped(1, None)
        },
        ReplicaReport {
            data: DataState::Absent,
            ..stopped(1, None)
        },
        detached(2, Some(1), at(2, 70)),
    ] {
        let mut harness = electing();
        harness.receive("a", home);
        harness.receive("c", unusable.clone());
        harness.assert_waits("may be missing");
        assert!(proven_candidate(&harness.view()).is_err());
        assert_eq!(
            request_rebuild(&harness.view(), &dc("c")).unwrap_err().rule,
            Rule::NothingLost
        );
        assert_eq!(
            harness.check_force_promote("c").unwrap_err().rule,
            Rule::TargetReady
        );

        harness.check_force_promote("b").unwrap();
        harness.unit.status = force(
            &harness.unit,
            &dc("b"),
            OperationId::new("force-1").unwrap(),
        );
        assert_eq!(
            harness
                .assert_enters(&Phase::Promoting { from: dc("a") })
                .status
                .unproven_epoch,
            Some(Epoch(2))
        );
    }
}

#[test]
fn executes_rebuild_request_once() {
    let rule = |harness: &Harness, name| {
        request_rebuild(&harness.view(), &dc(name))
            .unwrap_err()
            .rule
    };
    let mut harness = Harness::serving();
    assert_eq!(rule(&harness, "a"), Rule::NothingLost);
    let request = request_rebuild(&harness.view(), &dc("b")).unwrap();
    let requested_at = request.requested_at;
    harness.unit.status.rebuild = Some(request.clone());
    harness.now_ms += 1;
    assert_eq!(request_rebuild(&harness.view(), &dc("b")), Ok(request));
    assert_eq!(rule(&harness, "c"), Rule::OneOperation);
    assert!(
        harness
            .rejection("b")
            .unwrap()
            .reason
            .contains("being rebuilt")
    );

    let next = |unit: &Unit, last_request| {
        let health = ReplicaHealth {
            last_request,
            ..ReplicaHealth::default()
        };
        agent_b(unit, Data::Present, standby(Some("a"), None), health).0
    };
    assert_eq!(
        next(&harness.unit, None),
        Some(Action::Rebuild {
            from: dc("a"),
            request: Some(requested_at)
        })
    );
    assert_eq!(
        next(
            &harness.unit,
            Some(RebuildOutcome {
                requested_at,
                error: None
            })
        ),
        None
    );
    harness.unit.status.epoch = Epoch(2);
    assert_eq!(next(&harness.unit, None), None);

    let mut harness = Harness::serving();
    harness.receive("a", primary(1, &set(&["b", "c"], 1), &["b"]));
    assert_eq!(rule(&harness, "b"), Rule::ServingMinimum);
    harness.reports.remove(&dc("a"));
    assert_eq!(rule(&harness, "c"), Rule::NothingLost);
}

#[test]
fn rejects_move_to_stalled_replay() {
    for (health, expected) in [
        (replay(ReplayMode::Paused, 0, 0), "paused"),
        (replay(ReplayMode::Delayed, 0, 0), "delayed"),
        (replay(ReplayMode::Running, 1 << 30, 0), "lagging"),
        (replay(ReplayMode::Running, 1, 3_000), "lagging"),
        (damaged(), "damaged"),
    ] {
        let mut harness = Harness::serving();
        harness.receive(
            "b",
            ReplicaReport {
                health,
                ..following("a", 1, at(2, 90))
            },
        );
        harness.receive(
            "c",
            ReplicaReport {
                health: replay(ReplayMode::Running, 4096, 500),
                ..following("a", 1, at(2, 90))
            },
        );
        assert_eq!(harness.rejection("c"), None);

        harness.request_move("b");
        assert!(
            harness.assert_enters(&Phase::Serving).operations[0]
                .event
                .reason
                .contains(expected)
        );
    }
}

#[test]
fn resumes_replay_on_primary_change() {
    for mode in [ReplayMode::Paused, ReplayMode::Delayed] {
        for (home, phase, resumes) in [
            ("a", Phase::Serving, false),
            ("a", Phase::Sealing { to: dc("b") }, true),
            ("a", Phase::Electing, true),
            ("b", Phase::Promoting { from: dc("a") }, true),
            ("c", Phase::Serving, true),
        ] {
            let unit = unit(2, home, phase, Vec::new());
            let (action, _) = agent_b(
                &unit,
                Data::Present,
                standby(Some("a"), None),
                replay(mode, 1, 1),
            );
            assert_eq!(
                action,
                resumes.then_some(Action::ResumeReplay),
                "{:?}",
                unit.status
            );
        }
    }
}
