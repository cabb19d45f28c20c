//! The controller's inputs: the unit's record, reports with their age, and state carried between decisions.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::datacenter::TimingProfile;
use dujiang_api::operation::Operation;
use dujiang_api::protocol::report::{
    DataState, GatewayReport, ReplicaReport, ReplicaState, StandbyReport,
};
use dujiang_api::unit::rpo::{HostStats, ReplicaStats};
use dujiang_api::unit::{Phase, Unit};
use dujiang_types::{DcId, Epoch};
use jiff::Timestamp;

use crate::Timing;
use crate::damage::ends_record;
use crate::durability::may_acknowledge;
use crate::election::Detached;
use crate::leadership::PreviousLeader;
use crate::path::{HostPath, RequestPath};

/// The delay before the next promotion after two failed promotions in a row, in milliseconds. The delay doubles with
/// each further failure.
const BACKOFF_MIN_MS: u64 = 500;
/// The upper limit, in milliseconds, of the delay before the next promotion. The delay doubles with repeated failed
/// promotions.
const BACKOFF_MAX_MS: u64 = 30_000;
/// A promotion counts as failed if another election begins within this many milliseconds. Repeated failures delay the
/// next promotion.
const STABLE_MS: u64 = 2_000;
/// A promotion also counts as failed if its primary ends with a reported error after less than this many milliseconds.
const STABLE_WITH_ERROR_MS: u64 = 60_000;
/// A unit's hosts count as overloaded after this many elections in a row that a stall has caused.
const OVERLOAD_STALLS: u32 = 3;
/// Two such elections are in a row if they are less than this many milliseconds apart.
const OVERLOAD_WINDOW_MS: u64 = 120_000;

/// The latest series of elections in which a reachable primary without a fault had lost its lease.
#[derive(Debug, Clone, Copy, Default)]
struct Stalls {
    count: u32,
    last_epoch: Option<Epoch>,
    last_ms: u64,
}

impl Stalls {
    fn record(&mut self, epoch: Epoch, now_ms: u64) {
        if self.last_epoch == Some(epoch) {
            return;
        }

        let is_in_a_row = now_ms.saturating_sub(self.last_ms) < OVERLOAD_WINDOW_MS;
        *self = Self {
            count: if is_in_a_row {
                self.count.saturating_add(1)
            } else {
                1
            },
            last_epoch: Some(epoch),
            last_ms: now_ms,
        };
    }
}

/// A report and how long ago it arrived.
#[derive(Debug, Clone)]
pub struct Observation<R> {
    /// The latest report.
    pub report: R,
    /// Milliseconds since the report arrived.
    pub age_ms: u64,
}

/// The state that the controller keeps in memory between its decisions about one unit. The state is not persisted: a
/// new controller assumes the worst case, which can only delay a decision.
#[derive(Debug, Clone)]
pub struct ControllerState {
    /// When this server last granted a lease, or must assume that one was granted.
    pub last_grant_ms: u64,
    /// The latest times at which the previous leader may have granted leases, if they are known.
    previous_leader: Option<PreviousLeader>,
    observed_ms: u64,
    /// Since when this controller has received reports without a pause.
    listening_since_ms: u64,
    pub(crate) phase_since_ms: u64,
    phase_of: Option<(Phase, Epoch)>,
    not_streaming_since_ms: BTreeMap<DcId, u64>,
    pub(crate) home_stopped_cleanly: bool,
    /// The home's primary had no fault, but was stopped because its lease expired.
    pub(crate) home_stalled: bool,
    stalls: Stalls,
    /// Consecutive promotions that did not produce a stable primary.
    pub(crate) failed_promotions: u32,
    /// When this controller last saw a promotion in progress.
    promoting_ms: Option<u64>,
    /// Since when the home has had a fault that a move would remedy.
    pub(crate) fault_since_ms: Option<u64>,
    /// When this controller first saw that the home's sync set had detached for the current election.
    pub(crate) detached_ms: Option<u64>,
}

impl ControllerState {
    /// The controller's initial in-memory state for a unit. The state assumes that a previous leader has granted a
    /// lease at `now_ms`, so that no lease is taken as expired too early.
    pub fn new(now_ms: u64) -> Self {
        Self {
            last_grant_ms: now_ms,
            previous_leader: None,
            observed_ms: now_ms,
            listening_since_ms: now_ms,
            phase_since_ms: now_ms,
            phase_of: None,
            not_streaming_since_ms: BTreeMap::new(),
            home_stopped_cleanly: false,
            home_stalled: false,
            stalls: Stalls::default(),
            failed_promotions: 0,
            promoting_ms: None,
            fault_since_ms: None,
            detached_ms: None,
        }
    }

    /// The controller's initial in-memory state for a unit, on a new leader that knows the latest times at which its
    /// predecessor may have granted leases. A failover can then start earlier than with [`Self::new`].
    pub fn after(previous: PreviousLeader, now_ms: u64) -> Self {
        Self {
            last_grant_ms: 0,
            previous_leader: Some(previous),
            ..Self::new(now_ms)
        }
    }

    /// The milliseconds until the read leases on the former primary of an election have expired, while those are awaited.
    pub fn read_leases_left_ms(&self, timing: &Timing, now_ms: u64) -> Option<u64> {
        (self.detached_ms? + timing.read_lease_wait_ms).checked_sub(now_ms)
    }

    /// The latest time at which `home` may have been granted a lease.
    pub(crate) fn granted_ms(&self, home: &DcId) -> u64 {
        let before_ms = self
            .previous_leader
            .as_ref()
            .map_or(0, |previous| previous.granted_ms(home));
        self.last_grant_ms.max(before_ms)
    }

    pub(crate) fn observe(&mut self, view: &View) {
        let status = &view.unit.status;
        let now_ms = view.now_ms;
        if now_ms.saturating_sub(self.observed_ms) > view.timing.fresh_ms {
            // The controller itself was paused, so missing reports prove nothing. Behave as after a restart.
            self.last_grant_ms = now_ms;
            self.listening_since_ms = now_ms;
            self.phase_since_ms = now_ms;
            self.not_streaming_since_ms.clear();
            self.fault_since_ms = None;
        }

        self.observed_ms = now_ms;
        if matches!(status.phase, Phase::Promoting { .. }) {
            self.promoting_ms = Some(now_ms);
        }

        let phase = (status.phase.clone(), status.epoch);
        if self.phase_of.as_ref() != Some(&phase) {
            if status.phase == Phase::Electing {
                let failed = self.promotion_failed(view);
                self.failed_promotions = if failed {
                    self.failed_promotions.saturating_add(1)
                } else {
                    0
                };
            }

            // No replica could stream from the new primary so far. Counting the earlier time would remove the former
            // home from the sync set and add it again, while requests are held.
            if matches!(status.phase, Phase::Promoting { .. }) {
                self.not_streaming_since_ms.clear();
            }

            self.phase_of = Some(phase);
            self.phase_since_ms = now_ms;
            self.detached_ms = None;
        }

        if let Some(report) = view.fresh(&status.home)
            && let ReplicaState::Stopped { sealed } = &report.state
        {
            self.home_stopped_cleanly = sealed.is_some();
            self.home_stalled = report.health.lease_expired && report.error.is_none();
        } else if view.home_standbys().is_some() {
            self.home_stalled = false;
        }

        if self.home_stalled && status.phase == Phase::Electing {
            self.stalls.record(status.epoch, now_ms);
        }

        let streaming = view.home_standbys().map_or_default(streaming_of);
        // A replica that was removed from the spec has to leave the sync set too.
        let members = status
            .desired_set()
            .into_iter()
            .flat_map(|set| &set.members);

        for dc in view.unit.spec.replicas.iter().chain(members) {
            if streaming.contains(dc) {
                self.not_streaming_since_ms.remove(dc);
            } else {
                self.not_streaming_since_ms
                    .entry(dc.clone())
                    .or_insert(now_ms);
            }
        }
    }

    /// Whether the election of `epoch` continues a series of elections that stalls have caused. Each election adds load,
    /// so another primary with a short lease would probably lose that lease too.
    pub(crate) fn is_overloaded(&self, epoch: Epoch) -> bool {
        self.stalls.last_epoch == Some(epoch) && self.stalls.count >= OVERLOAD_STALLS
    }

    /// True if the election that has just begun follows the last promotion too soon for it to count as successful.
    fn promotion_failed(&self, view: &View) -> bool {
        let has_error = view
            .fresh(&view.unit.status.home)
            .is_some_and(|report| report.error.is_some());
        let stable_ms = if has_error {
            STABLE_WITH_ERROR_MS
        } else {
            STABLE_MS
        };

        self.promoting_ms
            .is_some_and(|at_ms| view.now_ms.saturating_sub(at_ms) < stable_ms)
    }

    /// The milliseconds for which the current election must wait before it promotes a replica, because earlier
    /// promotions have failed. The delay is 0 until two have failed in a row, and then doubles from 500 ms up to 30 s.
    pub(crate) fn backoff_ms(&self) -> u64 {
        let Some(doublings) = self.failed_promotions.checked_sub(2) else {
            return 0;
        };
        BACKOFF_MIN_MS
            .saturating_mul(2_u64.saturating_pow(doublings))
            .min(BACKOFF_MAX_MS)
    }

    /// Whether the agent in `dc` has not reported, although this controller has listened for long enough.
    pub(crate) fn is_silent(&self, view: &View, dc: &DcId) -> bool {
        view.fresh(dc).is_none()
            && view.now_ms.saturating_sub(self.listening_since_ms) > view.timing.fresh_ms
    }

    pub(crate) fn lost_for_ms(&self, dc: &DcId, now_ms: u64) -> u64 {
        self.not_streaming_since_ms
            .get(dc)
            .map_or(0, |since| now_ms.saturating_sub(*since))
    }
}

/// Everything from which the controller decides about one unit: the unit's record, the latest reports, a requested move
/// and the time.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    /// The unit's record, as it is committed in the control store.
    pub unit: &'a Unit,
    /// The latest report of each replica's agent about this unit. The state of a replica without a report is *unknown*.
    pub reports: &'a BTreeMap<DcId, Observation<ReplicaReport>>,
    /// Latest reports of the gateways, combined by data center.
    pub gateways: &'a BTreeMap<DcId, Observation<GatewayReport>>,
    /// The move that is waiting to start, if any.
    pub requested: Option<&'a Operation>,
    /// The further facts that the safety rules need, such as host statistics and the number of running moves.
    pub context: &'a SafetyContext,
    /// Monotonic time in milliseconds.
    pub now_ms: u64,
    /// The current wall-clock time. It is used for timestamps, and for the rule that keeps a unit from failing over
    /// repeatedly within a short time.
    pub wall: Timestamp,
    /// The timeouts of the profile in the unit's status.
    pub timing: &'a Timing,
}

impl View<'_> {
    pub(crate) fn fresh(&self, dc: &DcId) -> Option<&ReplicaReport> {
        self.reports
            .get(dc)
            .filter(|latest| latest.age_ms <= self.timing.fresh_ms)
            .map(|latest| &latest.report)
    }

    pub(crate) fn others(&self) -> impl Iterator<Item = &DcId> {
        self.unit
            .spec
            .replicas
            .iter()
            .filter(|dc| **dc != self.unit.status.home)
    }

    /// Whether the standby in `dc` belongs in the sync set of the current home, unless the other region is lost.
    pub(crate) fn may_acknowledge(&self, dc: &DcId) -> bool {
        may_acknowledge(
            &self.unit.spec,
            &self.unit.status,
            &self.unit.status.home,
            dc,
        )
    }

    /// How long the unit has been in its current phase according to its record, in milliseconds.
    pub(crate) fn phase_age_ms(&self) -> u64 {
        let age = self.wall.duration_since(self.unit.status.since);
        u64::try_from(age.as_millis()).unwrap_or(u64::MAX)
    }

    /// Whether the gateway and the application's instances at the home are ready, as far as they are known.
    pub(crate) fn is_home_path_ready(&self) -> bool {
        let home = self.context.path.hosts.get(&self.unit.status.home);
        home.is_none_or(HostPath::is_ready)
    }

    pub(crate) fn is_evicting(&self, dc: &DcId) -> bool {
        self.unit
            .status
            .placement
            .get(dc)
            .is_some_and(|placement| placement.evicting)
    }

    /// Whether the replica is a stand-in that must leave the sync set, even if commits then have one copy.
    pub(crate) fn is_leaving_stand_in(&self, dc: &DcId) -> bool {
        self.is_evicting(dc) && self.unit.status.is_stand_in(dc)
    }

    /// Whether the replica would survive the loss of the home's data center.
    pub(crate) fn is_elsewhere(&self, dc: &DcId) -> bool {
        *self.unit.status.location_of(dc) != self.unit.status.home
    }

    pub(crate) fn home_standbys(&self) -> Option<&BTreeMap<DcId, StandbyReport>> {
        match &self.fresh(&self.unit.status.home)?.state {
            ReplicaState::Primary {
                epoch, standbys, ..
            } if *epoch == self.unit.status.epoch => Some(standbys),
            _ => None,
        }
    }

    /// The replicas that have stopped streaming under the record's epoch, with their final WAL positions. The age of a
    /// report does not matter here: an agent that has detached under an epoch never again receives WAL under a lower
    /// epoch.
    pub(crate) fn detached(&self) -> BTreeMap<DcId, Detached> {
        let epoch = self.unit.status.epoch;
        let mut detached = BTreeMap::new();
        for dc in &self.unit.spec.replicas {
            let Some(latest) = self.reports.get(dc) else {
                continue;
            };
            if let (
                ReplicaState::Detached { epoch: under },
                Some(position),
                DataState::Present { primary_epoch },
            ) = (
                &latest.report.state,
                latest.report.position,
                &latest.report.data,
            ) && *under == epoch
                && !self.has_lost_wal(&latest.report)
            {
                detached.insert(
                    dc.clone(),
                    Detached {
                        position,
                        primary_epoch: *primary_epoch,
                    },
                );
            }
        }

        detached
    }

    /// True if `report` comes from a former primary whose WAL ends before a record that another replica has received on
    /// the same timeline. A primary sends only flushed WAL, so that primary's files have lost WAL and cannot serve as
    /// proof in an election.
    pub(crate) fn has_lost_wal(&self, report: &ReplicaReport) -> bool {
        let (
            DataState::Present {
                primary_epoch: Some(promoted_epoch),
            },
            Some(end),
        ) = (&report.data, report.position)
        else {
            return false;
        };

        let is_ahead = |other: &ReplicaReport| {
            let Some(at) = other.position.filter(|at| at.timeline == end.timeline) else {
                return false;
            };
            other.replayed > Some(end.flushed) || (ends_record(at) && at.flushed > end.flushed)
        };
        u64::from(end.timeline) == promoted_epoch.next().0
            && self.reports.values().any(|latest| is_ahead(&latest.report))
    }

    /// Returns the evidence, in words, that the home can no longer acknowledge commits: its agent reports the primary
    /// as stopped, its lease and the safety margin have both passed, or its [standbys have left](crate::fencing). The winner of an election is not promoted while
    /// the result is `None`.
    pub(crate) fn fenced(&self, memory: &ControllerState) -> Option<&'static str> {
        let is_silenced = memory.detached_ms.is_some()
            && memory
                .read_leases_left_ms(self.timing, self.now_ms)
                .is_none();
        self.stopped(memory, self.timing.margin_ms)
            .or(is_silenced
                .then_some("its standbys have detached, and its read leases have expired"))
    }

    /// Like [`Self::fenced`], but without waiting for the safety margin after the lease. This weaker evidence is enough
    /// to start an election, so that the election runs during the margin.
    pub(crate) fn lapsed(&self, memory: &ControllerState) -> Option<&'static str> {
        self.stopped(memory, 0)
    }

    /// Returns the evidence, in words, that the home's primary has stopped: its agent reports so, or its lease expired
    /// more than `margin_ms` ago. `None` if the primary may still be running.
    pub(crate) fn stopped(&self, memory: &ControllerState, margin_ms: u64) -> Option<&'static str> {
        let status = &self.unit.status;
        if let Some(latest) = self.reports.get(&status.home)
            && latest.report.revision >= self.unit.metadata.revision
            && surely_not_primary(&latest.report.state)
        {
            return Some("its agent reports it as stopped");
        }

        let lapse_ms = memory.granted_ms(&status.home) + self.timing.lease_ms + margin_ms;
        (self.now_ms > lapse_ms).then_some("its lease has expired")
    }

    pub(crate) fn promised_ms(&self) -> u64 {
        let promised = |dc| self.fresh(dc).map_or(0, |report| report.promised_ms);
        self.others().map(promised).max().unwrap_or(0)
    }
}

/// True if the reported state rules out a running primary. `Starting` does not rule one out, because that state only
/// means that the server is unresponsive.
pub(crate) fn surely_not_primary(state: &ReplicaState) -> bool {
    match state {
        ReplicaState::Primary { .. } | ReplicaState::Starting => false,
        ReplicaState::Preparing { .. }
        | ReplicaState::Stopped { .. }
        | ReplicaState::Detached { .. }
        | ReplicaState::Following { .. } => true,
    }
}

pub(crate) fn streaming_of(standbys: &BTreeMap<DcId, StandbyReport>) -> BTreeSet<DcId> {
    standbys
        .iter()
        .filter(|(_, standby)| standby.streaming)
        .map(|(dc, _)| dc.clone())
        .collect()
}

/// Inputs of the safety rules beyond the unit's record and reports. A missing value never causes a rejection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SafetyContext {
    /// The CPU load and the disk space of the unit's hosts, by data center.
    pub hosts: BTreeMap<DcId, HostStats>,
    /// The transaction counter and the connection counts of each of the unit's replicas, by data center.
    pub replica_stats: BTreeMap<DcId, ReplicaStats>,
    /// The data centers whose agent and gateway are reporting, if known.
    pub serving: Option<Serving>,
    /// The data centers in which the host of the unit's replica is in maintenance. Such a host may reboot at any time.
    pub in_maintenance: BTreeSet<DcId>,
    /// The number of unfinished moves of other units that come before this unit's move. Too many concurrent moves
    /// reject a further move.
    pub active_moves: usize,
    /// The platform's timing profile, which the unit adopts when that is safe.
    pub timing: TimingProfile,
    /// Whether the unit is closed, and the operation that has closed it is unfinished.
    pub is_closed_by_active_operation: bool,
    /// The gateways and instances through which the unit's requests pass.
    pub path: RequestPath,
}

/// Which data centers have a reporting agent and gateway, and how many data centers exist. A move needs a minimum
/// number that serve.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Serving {
    /// The data centers whose agent and gateway are both reporting.
    pub available: BTreeSet<DcId>,
    /// The number of all data centers, whether or not they serve.
    pub total: usize,
}
