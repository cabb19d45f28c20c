//! The harness for tests of the controller's state machine.

mod dependencies;
mod diagnosis;
mod durability;
mod elections;
mod failure_domains;
mod fencing;
mod flapping;
mod forced;
mod health;
mod maintenance;
mod moves;
mod operations;
mod placement;
mod readiness;
mod regions;
mod remedies;
mod restored;
mod rpo;
mod rules;
mod stand_ins;
mod suspension;
mod sync_set;
mod timing;
mod upgrades;

use std::collections::BTreeMap;

use dujiang_api::operation::{Move, Operation, OperationSpec, OperationState, OperationStatus};
use dujiang_api::postgres::health::ReplicaHealth;
use dujiang_api::protocol::report::{
    DataState, GatewayReport, ReplicaReport, ReplicaState, StandbyReport,
};
use dujiang_api::unit::rpo::{CurrentRpo, HostStats, ReplicaStats};
use dujiang_api::unit::{
    BUFFERS_MB_DEFAULT, Claim, Durability, FailoverPolicy, FailureDomain, LastFailover, Phase,
    Placement, SyncSet, Unit, UnitSpec, UnitStatus,
};
use dujiang_api::{ConditionStatus, Kind as _};
use dujiang_types::{AppId, DcId, Epoch, Lsn, OperationId, Position, Revision, UnitId};
use dujiang_unit::Timing;
use dujiang_unit::controller::{
    Change, ControllerState, Decision, Observation, View, check_force_promote, decide, force,
    move_rejection,
};
use dujiang_unit::rpo::{FULLY_REPLICATED, LagTracker, current_rpo};
use dujiang_unit::safety::{
    FLAPPING_WINDOW_S, MOVES_MAX, Rule, RuleViolation, SafetyContext, Serving,
};
use jiff::Timestamp;

fn dc(name: &str) -> DcId {
    DcId::new(name).unwrap()
}

fn set(members: &[&str], need: u8) -> SyncSet {
    SyncSet {
        members: members.iter().map(|member| dc(member)).collect(),
        required_acks: need,
    }
}

fn claim(epoch: u64, primary: &str, members: &[&str]) -> Claim {
    Claim {
        epoch: Epoch(epoch),
        primary: dc(primary),
        set: set(members, 1),
    }
}

/// A unit with the replicas a, b and c.
fn unit(epoch: u64, home: &str, phase: Phase, claims: Vec<Claim>) -> Unit {
    let spec = UnitSpec {
        application: AppId::new("app").unwrap(),
        home: dc("a"),
        replicas: ["a", "b", "c"].iter().map(|name| dc(name)).collect(),
        slots: vec!["0-16383".parse().unwrap()],
        durability: Durability::Synchronous,
        failure_domain: None,
        port: None,
        failover: FailoverPolicy::default(),
        buffers_mb: BUFFERS_MB_DEFAULT,
        memory_mib: None,
        version: None,
        parameters: [].into(),
        backup_repository: None,
    };

    let placement = [("a", "west"), ("b", "west"), ("c", "south")].map(|(name, region)| {
        let host = format!("{name}-host").parse().unwrap();
        let region = region.parse().unwrap();
        (
            dc(name),
            Placement {
                host,
                port: 15_000,
                region,
                evicting: false,
                stands_in_at: None,
            },
        )
    });

    let status = UnitStatus {
        placement: placement.into(),
        epoch: Epoch(epoch),
        home: dc(home),
        phase,
        claims,
        ..spec.initial_status(Timestamp::UNIX_EPOCH)
    };

    Unit::new("unit-1".to_owned(), spec, status).with_revision(Revision(10))
}

fn at(timeline: u32, flushed: u64) -> Position {
    Position {
        timeline,
        flushed: Lsn(flushed),
    }
}

fn report(
    state: ReplicaState,
    primary_epoch: Option<u64>,
    position: Option<Position>,
) -> ReplicaReport {
    ReplicaReport {
        revision: Revision(10),
        epoch_seen: Epoch(0),
        data: DataState::Present {
            primary_epoch: primary_epoch.map(Epoch),
        },
        health: ReplicaHealth::default(),
        state,
        position,
        replayed: position.map(|position| position.flushed),
        promised_ms: 0,
        note: String::new(),
        error: None,
        drift: Vec::new(),
        unverified: None,
        loss_history: None,
        declined_move: None,
        unlogged_tables: Vec::new(),
    }
}

fn primary(epoch: u64, confirmed: &SyncSet, standbys: &[&str]) -> ReplicaReport {
    let standby = |name: &&str| {
        (
            dc(name),
            StandbyReport {
                streaming: true,
                flushed: Lsn(90),
                lag_bytes: 0,
            },
        )
    };

    let state = ReplicaState::Primary {
        epoch: Epoch(epoch),
        open: true,
        confirmed: Some(confirmed.clone()),
        standbys: standbys.iter().map(standby).collect(),
    };
    report(state, Some(epoch), Some(at(2, 90)))
}

fn following(from: &str, epoch: u64, position: Position) -> ReplicaReport {
    report(
        ReplicaState::Following {
            from: dc(from),
            epoch: Epoch(epoch),
            streaming: true,
        },
        None,
        Some(position),
    )
}

fn detached(epoch: u64, primary_epoch: Option<u64>, position: Position) -> ReplicaReport {
    report(
        ReplicaState::Detached {
            epoch: Epoch(epoch),
        },
        primary_epoch,
        Some(position),
    )
}

fn stopped(primary_epoch: u64, sealed: Option<Position>) -> ReplicaReport {
    report(ReplicaState::Stopped { sealed }, Some(primary_epoch), None)
}

/// A controller with its inputs, driven by hand.
struct Harness {
    unit: Unit,
    reports: BTreeMap<DcId, Observation<ReplicaReport>>,
    gateways: BTreeMap<DcId, Observation<GatewayReport>>,
    requested: Option<Operation>,
    context: SafetyContext,
    memory: ControllerState,
    now_ms: u64,
    timing: Timing,
}

impl Harness {
    fn new(unit: Unit) -> Self {
        let now_ms = 1_000_000;
        Self {
            unit,
            reports: BTreeMap::new(),
            gateways: BTreeMap::new(),
            requested: None,
            context: SafetyContext::default(),
            memory: ControllerState::new(now_ms),
            now_ms,
            timing: Timing::FAST,
        }
    }

    /// A healthy unit serving in a under epoch 1.
    fn serving() -> Self {
        let mut harness = Self::new(unit(
            1,
            "a",
            Phase::Serving,
            vec![claim(1, "a", &["b", "c"])],
        ));
        harness.receive("a", primary(1, &set(&["b", "c"], 1), &["b", "c"]));
        harness.receive("b", following("a", 1, at(2, 90)));
        harness.receive("c", following("a", 1, at(2, 80)));

        harness
    }

    /// The unit after a has crashed and b has been elected for epoch 2.
    fn promoting() -> Self {
        let mut harness = Self::serving();
        harness.receive("a", stopped(1, None));
        harness.assert_enters(&Phase::Electing);
        harness.receive("b", detached(2, None, at(2, 90)));
        harness.receive("c", detached(2, None, at(2, 80)));
        harness.assert_enters(&Phase::Promoting { from: dc("a") });
        harness
    }

    /// The agent of `from` reports, having seen the current record.
    fn receive(&mut self, from: &str, mut report: ReplicaReport) {
        report.revision = self.unit.metadata.revision;
        self.reports
            .insert(dc(from), Observation { report, age_ms: 0 });
    }

    /// Advances time. Reachable agents repeat their last report; decisions are discarded.
    fn advance(&mut self, ms: u64, unreachable: &[&str]) {
        self.decide();
        for _ in 0..ms {
            self.now_ms += 1;
            for (_, seen) in self
                .reports
                .iter_mut()
                .filter(|(dc, _)| unreachable.contains(&dc.as_str()))
            {
                seen.age_ms += 1;
            }

            if !unreachable.contains(&self.unit.status.home.as_str()) {
                self.memory.last_grant_ms = self.now_ms;
            }
            if self.now_ms.is_multiple_of(100) {
                self.decide();
            }
        }
    }

    fn view(&self) -> View<'_> {
        View {
            unit: &self.unit,
            reports: &self.reports,
            gateways: &self.gateways,
            requested: self.requested.as_ref(),
            context: &self.context,
            now_ms: self.now_ms,
            wall: Timestamp::from_millisecond(i64::try_from(self.now_ms).unwrap()).unwrap(),
            timing: &self.timing,
        }
    }

    fn decide(&mut self) -> Decision {
        let mut memory = self.memory.clone();
        let decision = decide(&self.view(), &mut memory);
        self.memory = memory;
        decision
    }

    fn rejection(&self, to: &str) -> Option<RuleViolation> {
        move_rejection(&self.view(), &dc(to))
    }

    fn check_force_promote(&self, to: &str) -> Result<String, RuleViolation> {
        check_force_promote(&self.view(), &dc(to))
    }

    fn rpo(&self, progress: &LagTracker) -> CurrentRpo {
        current_rpo(&self.view(), progress)
    }

    #[track_caller]
    fn assert_waits(&mut self, expected: &str) {
        match self.decide() {
            Decision::Keep { reason } => {
                assert!(reason.contains(expected), "unexpected reason {reason:?}");
            }
            Decision::Change(change) => panic!("changed: {}", change.status.reason),
        }
    }

    /// Asserts a transition to `to`, commits it and delivers it to all agents.
    #[track_caller]
    fn assert_enters(&mut self, to: &Phase) -> Change {
        match self.decide() {
            Decision::Keep { reason } => panic!("no transition: {reason}"),
            Decision::Change(change) => {
                assert_eq!(change.status.phase, *to, "{}", change.status.reason);
                self.unit.status = change.status.clone();
                self.timing = Timing::of(change.status.timing);
                self.unit.metadata.revision = Revision(self.unit.metadata.revision.0 + 1);
                for seen in self.reports.values_mut() {
                    seen.report.revision = self.unit.metadata.revision;
                }

                *change
            }
        }
    }

    fn request_move(&mut self, to: &str) {
        let spec = OperationSpec::new(&Move {
            unit: UnitId::new("unit-1").unwrap(),
            to: dc(to),
        })
        .by("li");
        self.requested = Some(Operation::new("move-1", spec, OperationStatus::default()));
    }

    fn gateway(&mut self, at: &str, table: u64, in_flight: u64) {
        let in_flight = BTreeMap::from([(UnitId::new("unit-1").unwrap(), in_flight)]);
        let report = GatewayReport {
            table: Revision(table),
            in_flight,
            canaries: BTreeMap::new(),
            held: BTreeMap::new(),
            cutovers: BTreeMap::new(),
            requests: BTreeMap::new(),
        };
        self.gateways
            .insert(dc(at), Observation { report, age_ms: 0 });
    }
}

/// A unit whose home and one of its two other replicas are lost.
fn unprovable() -> Harness {
    let mut harness = Harness::serving();
    harness.advance(
        harness.timing.lease_ms + harness.timing.margin_ms + 1,
        &["a", "b"],
    );
    harness.assert_waits(
        "nothing-lost: a is unreachable and its lease has expired, but a failover cannot be proven",
    );

    harness
}

fn with_forced_promotion() -> Harness {
    let mut harness = unprovable();
    let operation = OperationId::new("force-1").unwrap();
    harness.unit.status = force(&harness.unit, &dc("c"), operation);
    harness
}

fn replication_condition(status: &UnitStatus) -> (ConditionStatus, &str) {
    let condition = status
        .conditions
        .iter()
        .find(|condition| condition.kind == FULLY_REPLICATED)
        .unwrap();
    (condition.status, condition.reason.as_str())
}

fn host(load_percent: u32, disk_free_mib: u64) -> HostStats {
    HostStats {
        cpus: 4,
        load_percent,
        disk_free_bytes: disk_free_mib << 20,
        disk_bytes: 10_240 << 20,
    }
}

fn safety_context(
    hosts: &[(&str, HostStats)],
    meters: &[(&str, ReplicaStats)],
    serving: &[&str],
) -> SafetyContext {
    SafetyContext {
        hosts: hosts.iter().map(|(name, host)| (dc(name), *host)).collect(),
        replica_stats: meters
            .iter()
            .map(|(name, stats)| (dc(name), *stats))
            .collect(),
        serving: Some(Serving {
            available: serving.iter().map(|name| dc(name)).collect(),
            total: 3,
        }),
        ..SafetyContext::default()
    }
}
