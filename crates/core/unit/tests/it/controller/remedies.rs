//! The verdict on a unit, and the ladder of remedies.

use dujiang_api::postgres::health::Stall;
use dujiang_api::status::verdict::{Health, Part, Remedy};
use dujiang_unit::controller::verdict;
use dujiang_unit::path::{HostPath, PartState};

use super::*;

const RESTART_MS: u64 = Timing::FAST.restart_ms_max;
const GIB: u64 = 1 << 30;

fn failed() -> PartState {
    PartState::Failed("exited with status 1".to_owned())
}

impl Harness {
    /// A serving unit whose hosts all have working parts and free space.
    fn with_parts() -> Self {
        let mut harness = Self::serving();
        for name in ["a", "b", "c"] {
            harness
                .context
                .path
                .hosts
                .insert(dc(name), HostPath::default());
            harness.set_free_bytes(name, 50 * GIB);
        }
        harness
    }

    fn host(&mut self, name: &str) -> &mut HostPath {
        self.context.path.hosts.get_mut(&dc(name)).unwrap()
    }

    fn replica(&mut self, name: &str) -> &mut ReplicaReport {
        &mut self.reports.get_mut(&dc(name)).unwrap().report
    }

    /// Reports a primary as its agent does when the query of the primary's state has timed out.
    fn miss_observation(&mut self, name: &str) {
        let report = self.replica(name);
        report.health.stall = Some(Stall::Queries);
        if let ReplicaState::Primary { standbys, .. } = &mut report.state {
            standbys.clear();
        }
    }

    fn set_free_bytes(&mut self, name: &str, disk_free_bytes: u64) {
        let stats = HostStats {
            cpus: 2,
            load_percent: 0,
            disk_free_bytes,
            disk_bytes: 100 * GIB,
        };
        self.context.hosts.insert(dc(name), stats);
    }

    fn summary(&self) -> (Health, Option<(Part, Remedy)>) {
        let verdict = verdict(&self.view());
        (
            verdict.state,
            verdict.fault.map(|fault| (fault.part, fault.remedy)),
        )
    }

    /// Lets the instances at the home fail until the controller holds requests for a move to b.
    fn begin_relocation(&mut self) -> Change {
        self.host("a").instances = failed();
        self.advance(RESTART_MS, &[]);
        self.assert_enters(&Phase::Holding { to: dc("b") })
    }
}

#[test]
#[expect(clippy::too_many_lines, reason = "one table of cases")]
fn verdict_names_the_failing_part_and_its_remedy() {
    use Health::{Degraded, Unavailable, Unknown};
    type Case = (&'static str, fn(&mut Harness), Health, Part, Remedy);

    let cases: [Case; 22] = [
        (
            "reserved space in use",
            |unit| unit.replica("a").health.write_restriction = Some("the disk is full".to_owned()),
            Unavailable,
            Part::Disk,
            Remedy::Move,
        ),
        (
            "size limit",
            |unit| unit.replica("a").health.size_limit_reached = true,
            Unavailable,
            Part::Database,
            Remedy::Operator,
        ),
        (
            "write restriction of the former primary",
            |unit| unit.replica("a").health.inherited_write_restriction = true,
            Unavailable,
            Part::Database,
            Remedy::Wait,
        ),
        (
            "slow standbys",
            |unit| unit.replica("a").health.commits_stalled = true,
            Unavailable,
            Part::Standby,
            Remedy::Operator,
        ),
        (
            "hung gateway",
            |unit| unit.host("a").gateway = PartState::NotReady,
            Unavailable,
            Part::Gateway,
            Remedy::Restart,
        ),
        (
            "gateway that cannot start",
            |unit| unit.host("a").gateway = failed(),
            Unavailable,
            Part::Gateway,
            Remedy::Move,
        ),
        (
            "hung instance",
            |unit| unit.host("a").instances = PartState::NotReady,
            Unavailable,
            Part::Instance,
            Remedy::Restart,
        ),
        (
            "overloaded instance",
            |unit| {
                unit.host("a").instances = PartState::NotReady;
                unit.context.path.responses.record(1, 0, unit.now_ms);
            },
            Degraded,
            Part::Instance,
            Remedy::Restart,
        ),
        (
            "instance that other hosts replace",
            |unit| {
                unit.host("a").instances = failed();
                unit.context.path.is_active_active = true;
            },
            Degraded,
            Part::Instance,
            Remedy::Restart,
        ),
        (
            "release that answers with errors",
            |unit| {
                unit.context
                    .path
                    .responses
                    .record(0, 2, unit.now_ms - 11_000);
                unit.context.path.responses.record(0, 2, unit.now_ms);
            },
            Unavailable,
            Part::Instance,
            Remedy::Operator,
        ),
        (
            "cache",
            |unit| unit.host("a").cache = failed(),
            Degraded,
            Part::Cache,
            Remedy::Restart,
        ),
        (
            "hung postmaster",
            |unit| unit.replica("a").health.stall = Some(Stall::Connections),
            Unavailable,
            Part::Database,
            Remedy::Restart,
        ),
        (
            "hung WAL senders",
            |unit| {
                for name in ["b", "c"] {
                    if let ReplicaState::Following { streaming, .. } = &mut unit.replica(name).state
                    {
                        *streaming = false;
                    }
                }
            },
            Unavailable,
            Part::Standby,
            Remedy::Wait,
        ),
        (
            "silent primary",
            |unit| unit.miss_observation("a"),
            Unavailable,
            Part::Database,
            Remedy::Wait,
        ),
        (
            "overloaded primary",
            |unit| {
                unit.miss_observation("a");
                unit.context.path.responses.record(1, 0, unit.now_ms);
            },
            Degraded,
            Part::Database,
            Remedy::Wait,
        ),
        (
            "hung postmaster without a standby, while reads succeed",
            |unit| {
                unit.miss_observation("a");
                unit.replica("a").health.stall = Some(Stall::Connections);
                unit.context.path.responses.record(1, 0, unit.now_ms);
                unit.reports.retain(|reporter, _| *reporter == dc("a"));
            },
            Unavailable,
            Part::Standby,
            Remedy::Operator,
        ),
        (
            "stalled disk",
            |unit| unit.replica("a").health.stall = Some(Stall::Writes),
            Unavailable,
            Part::Database,
            Remedy::Failover,
        ),
        (
            "full disk",
            |unit| unit.set_free_bytes("a", 0),
            Unavailable,
            Part::Disk,
            Remedy::Move,
        ),
        (
            "nearly full disk",
            |unit| unit.set_free_bytes("a", GIB / 2),
            Degraded,
            Part::Disk,
            Remedy::Move,
        ),
        (
            "nearly full disks",
            |unit| {
                for (name, free_bytes) in [("a", GIB / 2), ("b", GIB), ("c", GIB)] {
                    unit.set_free_bytes(name, free_bytes);
                }
            },
            Degraded,
            Part::Disk,
            Remedy::Operator,
        ),
        (
            "no standby",
            |unit| unit.receive("a", primary(1, &set(&["b", "c"], 1), &[])),
            Unavailable,
            Part::Standby,
            Remedy::Wait,
        ),
        (
            "silent host",
            |unit| unit.reports.get_mut(&dc("a")).unwrap().age_ms = 9_000,
            Unknown,
            Part::Host,
            Remedy::Failover,
        ),
    ];

    assert_eq!(Harness::with_parts().summary(), (Health::Healthy, None));
    for (name, inject, state, part, remedy) in cases {
        let mut harness = Harness::with_parts();
        inject(&mut harness);
        assert_eq!(harness.summary(), (state, Some((part, remedy))), "{name}");
    }
}

#[test]
fn moves_only_after_the_restart_has_failed() {
    let mut harness = Harness::with_parts();
    harness.host("a").instances = failed();
    harness.advance(RESTART_MS - 100, &[]);
    harness.assert_waits("serving");

    // A successful restart resets the timer.
    harness.host("a").instances = PartState::Ready;
    harness.advance(100, &[]);
    harness.host("a").instances = failed();
    harness.advance(RESTART_MS - 100, &[]);
    harness.assert_waits("serving");

    harness.advance(100, &[]);
    let change = harness.assert_enters(&Phase::Holding { to: dc("b") });
    assert!(change.status.reason.contains("exited with status 1"));
    assert!(change.operations[0].create.as_ref().unwrap().is::<Move>());
}

#[test]
fn moves_to_a_standby_that_keeps_up_with_its_replay() {
    let mut harness = Harness::with_parts();
    harness.replica("b").position.as_mut().unwrap().flushed.0 += GIB;
    harness.host("a").instances = failed();
    harness.advance(RESTART_MS, &[]);
    harness.assert_enters(&Phase::Holding { to: dc("c") });
}

#[test]
fn overload_and_bad_releases_raise_no_epoch() {
    let cases: [fn(&mut Harness); 4] = [
        |unit| unit.host("a").instances = PartState::NotReady,
        |unit| {
            for name in ["a", "b", "c"] {
                unit.host(name).instances = failed();
            }
        },
        |unit| {
            for name in ["a", "b", "c"] {
                unit.set_free_bytes(name, 0);
            }
        },
        |unit| {
            unit.host("a").instances = failed();
            unit.host("a").revision = 2;
        },
    ];

    for inject in cases {
        let mut harness = Harness::with_parts();
        inject(&mut harness);
        harness.advance(2 * RESTART_MS, &[]);

        harness.assert_waits("serving");
        assert_eq!(harness.summary().0, Health::Unavailable);
    }
}

#[test]
fn nearly_full_disk_moves_a_unit_to_a_host_with_room() {
    let mut harness = Harness::with_parts();
    harness.advance(30_000, &[]);
    harness.set_free_bytes("a", GIB / 2);
    harness.set_free_bytes("b", GIB);

    harness.advance(Timing::FAST.fresh_ms, &[]);
    harness.assert_enters(&Phase::Holding { to: dc("c") });
}

#[test]
fn move_that_cannot_drain_becomes_a_failover() {
    let mut harness = Harness::with_parts();
    let operation = harness.begin_relocation().status.operation;

    harness.gateway("a", harness.unit.metadata.revision.0, 7);
    harness.advance(Timing::FAST.drain_ms_max + 100, &[]);
    harness.assert_enters(&Phase::Sealing { to: dc("b") });

    harness.replica("a").declined_move = operation;
    harness.assert_enters(&Phase::Electing);

    // The former home is complete too, but its instances have failed.
    harness.receive("a", detached(2, Some(1), at(2, 95)));
    harness.receive("b", detached(2, None, at(2, 90)));
    harness.receive("c", detached(2, None, at(2, 80)));
    let change = harness.assert_enters(&Phase::Promoting { from: dc("a") });
    assert_eq!(change.status.home, dc("b"));
}

#[test]
fn remedies_are_rate_limited() {
    let mut harness = Harness::with_parts();
    harness.begin_relocation();
    harness.assert_enters(&Phase::Sealing { to: dc("b") });
    harness.receive("a", stopped(1, Some(at(2, 80))));
    let change = harness.assert_enters(&Phase::Promoting { from: dc("a") });
    let first = change
        .status
        .last_failover
        .expect("the move counts as a failover");

    let mut harness = Harness::with_parts();
    harness.unit.status.last_failover = Some(LastFailover {
        at: harness.view().wall,
        consecutive: first.consecutive + 1,
        ..first
    });
    harness.host("a").instances = failed();
    harness.advance(2 * RESTART_MS, &[]);

    harness.assert_waits("serving");
    let fault = verdict(&harness.view()).fault.unwrap();
    assert_eq!(fault.remedy, Remedy::Operator);
    assert!(
        fault.message.contains("allow-failover"),
        "{}",
        fault.message
    );

    // Another failover would not help if every data center has the fault.
    harness.host("b").instances = failed();
    harness.host("c").instances = failed();
    let fault = verdict(&harness.view()).fault.unwrap();
    assert!(fault.message.ends_with("either"), "{}", fault.message);
}

#[test]
fn long_polling_behind_a_sidecar_does_not_block_a_move() {
    let mut harness = Harness::with_parts();
    harness.context.path.holds_statements = true;
    harness.request_move("b");
    harness.assert_enters(&Phase::Holding { to: dc("b") });

    harness.gateway("a", harness.unit.metadata.revision.0, 3);
    harness.assert_waits("3 requests in flight");
    harness.advance(Timing::FAST.drain_ms_max + 100, &[]);
    harness.assert_enters(&Phase::Sealing { to: dc("b") });
}

#[test]
fn no_data_loss_names_only_a_standby_that_could_serve() {
    let cases: [fn(&mut Harness); 5] = [
        |unit| unit.replica("b").state = ReplicaState::Starting,
        |unit| unit.replica("b").health.stall = Some(Stall::Connections),
        |unit| unit.replica("b").health.damage = Some("invalid page".to_owned()),
        |unit| unit.host("b").gateway = failed(),
        |unit| unit.set_free_bytes("b", 0),
    ];

    assert_eq!(
        Harness::with_parts().rpo(&LagTracker::default()).to,
        Some(dc("b"))
    );
    for (number, inject) in cases.into_iter().enumerate() {
        let mut harness = Harness::with_parts();
        inject(&mut harness);
        assert_ne!(
            harness.rpo(&LagTracker::default()).to,
            Some(dc("b")),
            "case {number}"
        );
    }
}
