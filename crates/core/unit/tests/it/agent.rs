//! Table tests of the agent's decisions, reports and promises.

use std::collections::BTreeMap;

use dujiang_api::Kind as _;
use dujiang_api::postgres::health::ReplicaHealth;
use dujiang_api::protocol::PromiseRequest;
use dujiang_api::protocol::report::{DataState, ReplicaState};
use dujiang_api::unit::{
    BUFFERS_MB_DEFAULT, Claim, Durability, FailoverPolicy, Phase, SyncSet, Unit, UnitSpec,
    UnitStatus,
};
use dujiang_types::{AppId, DcId, Epoch, Lsn, Position, Revision, UnitId};
use dujiang_unit::Timing;
use dujiang_unit::agent::{
    Action, AgentView, Data, LocalState, PROMOTE, Process, next, renewal, report,
    required_promisers,
};
use dujiang_unit::lease::{HeldLease, Promises};
use jiff::Timestamp;

const NOW_MS: u64 = 10_000;

fn dc(name: &str) -> DcId {
    DcId::new(name).unwrap()
}

fn set(members: &[&str]) -> SyncSet {
    SyncSet {
        members: members.iter().map(|member| dc(member)).collect(),
        required_acks: 1,
    }
}

fn unit(epoch: u64, home: &str, phase: Phase) -> Unit {
    let claim = Claim {
        epoch: Epoch(epoch),
        primary: dc(home),
        set: set(&["b", "c"]),
    };
    let spec = UnitSpec {
        application: AppId::new("app").unwrap(),
        home: dc("a"),
        replicas: ["a", "b", "c"].iter().map(|name| dc(name)).collect(),
        slots: Vec::new(),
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

    let status = UnitStatus {
        epoch: Epoch(epoch),
        home: dc(home),
        phase,
        claims: vec![claim],
        ..spec.initial_status(Timestamp::UNIX_EPOCH)
    };

    Unit::new("unit-1".to_owned(), spec, status).with_revision(Revision(7))
}

fn local(epoch_seen: u64, primary_epoch: Option<u64>, process: Process) -> LocalState {
    LocalState {
        epoch_seen: Epoch(epoch_seen),
        primary_epoch: primary_epoch.map(Epoch),
        data: Data::Present,
        process,
        diverged: false,
        wal_removed: false,
        health: ReplicaHealth::default(),
        busy: None,
    }
}

fn primary(
    epoch: u64,
    open: bool,
    applied: Option<SyncSet>,
    confirmed: Option<SyncSet>,
) -> Process {
    let standbys = BTreeMap::new();
    Process::Primary {
        epoch: Epoch(epoch),
        open,
        applied,
        confirmed,
        standbys,
        position: None,
        healthy: true,
    }
}

fn serving_primary(epoch: u64) -> Process {
    primary(epoch, true, Some(set(&["b", "c"])), Some(set(&["b", "c"])))
}

fn standby(upstream: Option<&str>, receiving: bool) -> Process {
    let position = Some(Position {
        timeline: 2,
        flushed: Lsn(90),
    });
    Process::Standby {
        upstream: upstream.map(dc),
        receiving,
        streaming: receiving,
        position,
        replayed: None,
    }
}

fn stopped() -> Process {
    Process::Stopped { sealed: None }
}

struct Input {
    at: &'static str,
    unit: Option<Unit>,
    local: LocalState,
    lease: Option<HeldLease>,
    promises: Promises,
}

impl Input {
    fn new(at: &'static str, unit: Unit, local: LocalState) -> Self {
        let lease = HeldLease {
            epoch: unit.status.epoch,
            until_ms: NOW_MS + 1_000,
        };
        Self {
            at,
            unit: Some(unit),
            local,
            lease: Some(lease),
            promises: Promises::after_start(0),
        }
    }

    fn lease(mut self, lease: Option<(u64, u64)>) -> Self {
        self.lease = lease.map(|(epoch, until_ms)| HeldLease {
            epoch: Epoch(epoch),
            until_ms,
        });
        self
    }

    fn promised(mut self) -> Self {
        self.promises = Promises::after_start(NOW_MS);
        self
    }

    fn local(mut self, change: impl FnOnce(&mut LocalState)) -> Self {
        change(&mut self.local);
        self
    }

    fn with<R>(&self, look: impl FnOnce(&AgentView) -> R) -> R {
        let dc = dc(self.at);
        look(&AgentView {
            dc: &dc,
            unit: self.unit.as_ref(),
            local: &self.local,
            lease: self.lease,
            promises: self.promises,
            now_ms: NOW_MS,
        })
    }
}

#[test]
fn chooses_next_action() {
    use Action::{
        Clone, Detach, Follow, Init, Open, Promote, Rewind, Seal, SetSync, Start, StopNow,
    };

    let serving = || unit(2, "a", Phase::Serving);
    let electing = || unit(3, "a", Phase::Electing);
    let promoting = || unit(3, "b", Phase::Promoting { from: dc("a") });
    let sealing = || unit(2, "a", Phase::Sealing { to: dc("b") });
    let forming = || unit(1, "a", Phase::Initializing);
    let full = || set(&["b", "c"]);
    let promote = |epoch: u64| {
        Some(Promote {
            epoch: Epoch(epoch),
            set: full(),
        })
    };

    let follow_a = || Some(Follow { from: dc("a") });
    let clone_a = || Some(Clone { from: dc("a") });
    let standby_a = || standby(Some("a"), true);
    #[rustfmt::skip]
    let cases: Vec<(&str, Input, Option<Action>)> = vec![
        // The lease comes before everything else.
        ("a primary without a lease stops", Input::new("a", serving(), local(2, Some(2), serving_primary(2))).lease(None), Some(StopNow)),
        ("a primary whose lease has expired stops", Input::new("a", serving(), local(2, Some(2), serving_primary(2))).lease(Some((2, NOW_MS))), Some(StopNow)),
        ("a lease of another epoch is none", Input::new("a", serving(), local(2, Some(2), serving_primary(2))).lease(Some((1, NOW_MS + 9))), Some(StopNow)),
        ("a leased primary continues without any record", Input { unit: None, ..Input::new("a", serving(), local(2, Some(2), serving_primary(2))) }, None),
        // Stale records are ignored.
        ("a record of a lower epoch is ignored", Input::new("b", serving(), local(3, None, stopped())), None),
        // Initializing.
        ("nothing there: init", Input::new("a", forming(), local(1, None, stopped())).local(|local| local.data = Data::Absent), Some(Init)),
        ("created: start", Input::new("a", forming(), local(1, None, stopped())), Some(Start)),
        ("started: promote", Input::new("a", forming(), local(1, None, standby(None, false))), promote(1)),
        ("others clone", Input::new("b", forming(), local(1, None, stopped())).local(|local| local.data = Data::Absent), clone_a()),
        // Serving, on the primary.
        ("healthy", Input::new("a", serving(), local(2, Some(2), serving_primary(2))), None),
        ("the record has another sync set", Input::new("a", serving(), local(2, Some(2), primary(2, true, Some(set(&["b"])), Some(set(&["b"]))))), Some(SetSync { set: full() })),
        ("named but not confirmed", Input::new("a", serving(), local(2, Some(2), primary(2, true, Some(full()), None))), Some(SetSync { set: full() })),
        ("confirmed: open", Input::new("a", serving(), local(2, Some(2), primary(2, false, Some(full()), Some(full())))), Some(Open)),
        ("never open before", Input::new("a", promoting(), local(3, Some(2), primary(2, false, Some(full()), None))).lease(Some((2, NOW_MS + 9))), Some(StopNow)),
        ("an epoch's primary runs once", Input::new("a", serving(), local(2, Some(2), stopped())), None),
        // Serving, on a standby.
        ("an old primary stops", Input::new("b", serving(), local(1, Some(1), serving_primary(1))).lease(Some((1, NOW_MS + 9))), Some(StopNow)),
        ("follow the home", Input::new("b", serving(), local(2, None, standby(None, false))), follow_a()),
        ("change over to the home", Input::new("b", serving(), local(2, None, standby(Some("c"), true))), follow_a()),
        ("following is enough", Input::new("b", serving(), local(2, None, standby_a())), None),
        ("incomplete: clone again", Input::new("b", serving(), local(2, None, stopped())).local(|local| local.data = Data::Broken), clone_a()),
        ("diverged: rewind", Input::new("b", serving(), local(2, Some(1), standby_a())).local(|local| local.diverged = true), Some(Rewind { from: dc("a") })),
        ("diverged, but the home has no confirmed copy yet: keep the data", Input::new("c", promoting(), local(3, Some(1), standby(Some("b"), true))).local(|local| local.diverged = true), Some(Clone { from: dc("b") })),
        ("WAL removed: clone", Input::new("b", serving(), local(2, None, standby_a())).local(|local| local.wal_removed = true), clone_a()),
        ("one thing at a time", Input::new("b", serving(), local(2, None, stopped())).local(|local| local.busy = Some("clone")), None),
        // Sealing.
        ("the home seals", Input::new("a", sealing(), local(2, Some(2), serving_primary(2))), Some(Seal)),
        ("and stays stopped", Input::new("a", sealing(), local(2, Some(2), stopped())), None),
        ("the target keeps following", Input::new("b", sealing(), local(2, None, standby_a())), None),
        // Electing.
        ("the old primary stops", Input::new("a", electing(), local(3, Some(2), serving_primary(2))).lease(Some((2, NOW_MS + 9))), Some(StopNow)),
        ("and stands as a standby", Input::new("a", electing(), local(3, Some(2), stopped())), Some(Start)),
        ("a standby detaches", Input::new("b", electing(), local(3, None, standby_a())), Some(Detach)),
        ("a receiver that lingers too", Input::new("b", electing(), local(3, None, standby(None, true))), Some(Detach)),
        ("detached: wait", Input::new("b", electing(), local(3, None, standby(None, false))), None),
        // Promoting.
        ("the winner is promoted", Input::new("b", promoting(), local(3, None, standby(None, false))), promote(3)),
        ("not without a lease", Input::new("b", promoting(), local(3, None, standby(None, false))).lease(None), None),
        ("not behind a promise", Input::new("b", promoting(), local(3, None, standby(None, false))).promised(), None),
        ("not while it receives", Input::new("b", promoting(), local(3, None, standby_a())), Some(Detach)),
        ("not twice", Input::new("b", promoting(), local(3, Some(3), standby(None, false))), None),
        ("a promotion in progress is left alone", Input::new("b", promoting(), local(3, Some(3), serving_primary(2))).local(|local| local.busy = Some(PROMOTE)), None),
        ("the others follow it", Input::new("c", promoting(), local(3, None, standby(None, false))), Some(Follow { from: dc("b") })),
    ];

    for (case, input, expected) in cases {
        let step = input.with(next);
        assert_eq!(step.action, expected, "{case}: {}", step.reason);
        assert!(!step.reason.is_empty(), "{case}: the reason is empty");
    }
}

#[test]
fn only_healthy_or_elected_home_renews() {
    let serving = || unit(2, "a", Phase::Serving);
    let primary = Input::new("a", serving(), local(2, Some(2), serving_primary(2)));
    assert_eq!(primary.with(renewal), Some(Epoch(2)));
    assert_eq!(primary.with(required_promisers).unwrap().len(), 2);

    let mut unhealthy = Input::new("a", serving(), local(2, Some(2), serving_primary(2)));
    if let Process::Primary { healthy, .. } = &mut unhealthy.local.process {
        *healthy = false;
    }

    assert_eq!(
        (unhealthy.with(renewal), unhealthy.with(required_promisers)),
        (None, None)
    );

    let promoting = || unit(3, "b", Phase::Promoting { from: dc("a") });
    assert_eq!(
        Input::new("b", promoting(), local(3, None, standby(None, false))).with(renewal),
        Some(Epoch(3))
    );
    assert_eq!(
        Input::new("b", promoting(), local(3, Some(3), standby(None, false))).with(renewal),
        None
    );
    assert_eq!(
        Input::new("c", promoting(), local(3, None, standby(None, false))).with(renewal),
        None
    );
}

#[test]
fn reports_only_verified_state() {
    let electing = unit(3, "a", Phase::Electing);
    let lingering = Input::new("b", electing.clone(), local(3, None, standby(None, true)));
    let actual = lingering.with(|view| report(view, ""));
    assert_eq!(
        (actual.state, actual.position),
        (ReplicaState::Starting, None)
    );

    let detached = Input::new("b", electing.clone(), local(3, None, standby(None, false)));
    let actual = detached.with(|view| report(view, ""));
    assert_eq!(actual.state, ReplicaState::Detached { epoch: Epoch(3) });
    assert_eq!(actual.revision, Revision(7));

    // The revision is not reported until the record's epoch is persisted.
    let not_yet = Input::new("b", electing, local(2, None, standby(None, false)));
    let actual = not_yet.with(|view| report(view, ""));
    assert_eq!(
        (actual.state, actual.revision),
        (ReplicaState::Detached { epoch: Epoch(2) }, Revision(0))
    );

    // A promotion in progress must not look like a failed one.
    let promoting = unit(3, "b", Phase::Promoting { from: dc("a") });
    let halfway = Input::new("b", promoting, local(3, Some(3), standby(None, false)))
        .local(|local| local.busy = Some(PROMOTE));
    assert_eq!(
        halfway.with(|view| report(view, "")).state,
        ReplicaState::Starting
    );
    assert_eq!(halfway.with(renewal), Some(Epoch(3)));

    let broken = Input::new("b", unit(2, "a", Phase::Serving), local(2, None, stopped()))
        .local(|local| local.data = Data::Broken);
    assert_eq!(broken.with(|view| report(view, "")).data, DataState::Absent);
}

#[test]
fn promise_includes_margin() {
    let timing = Timing::FAST;
    let record = unit(2, "a", Phase::Serving);
    let request = |epoch, ttl_ms| PromiseRequest {
        unit: UnitId::new("unit-1").unwrap(),
        epoch: Epoch(epoch),
        dc: dc("a"),
        ttl_ms,
    };
    let mut promises = Promises::after_start(0);

    for (case, unit, request) in [
        ("unknown unit", None, request(2, 100)),
        ("another epoch", Some(&record), request(1, 100)),
        ("too long", Some(&record), request(2, timing.lease_ms + 1)),
        (
            "no longer at home there",
            Some(&unit(2, "b", Phase::Serving)),
            request(2, 100),
        ),
        (
            "an election",
            Some(&unit(2, "a", Phase::Electing)),
            request(2, 100),
        ),
    ] {
        assert!(!promises.request(unit, &request, NOW_MS).granted, "{case}");
        assert_eq!(promises.remaining_ms(NOW_MS), 0, "{case}");
    }

    assert!(
        promises
            .request(Some(&record), &request(2, timing.lease_ms), NOW_MS)
            .granted
    );
    assert_eq!(
        promises.remaining_ms(NOW_MS),
        timing.lease_ms + timing.margin_ms
    );
}
