//! The simulated agent's observations and actions. An action takes time, persists the state file first, and can be
//! interrupted between its steps.

use dujiang_api::postgres::health::ReplicaHealth;
use dujiang_api::protocol::report::StandbyReport;
use dujiang_api::unit::{SyncSet, Unit};
use dujiang_types::{DcId, Epoch, Lsn, Position};
use dujiang_unit::agent::{Action, Data, LocalState, PROMOTE, Process as Seen, Step};

use crate::InjectedBug;
use crate::event::{Continuation, Event};
use crate::network::Channel;
use crate::postgres::{Content, Mismatch, Process, RecordKind, Setting};
use crate::topology::{Dc, Proc, ReplicaId, dc_id, dc_index};
use crate::trace::{MS, Micros, SECOND};
use crate::world::World;

/// Interval between write probes.
const PROBE: Micros = 200 * MS;
/// Timeout of a promotion.
const PROMOTION_MAX: Micros = 10 * SECOND;

/// Converts a sync set to `synchronous_standby_names`.
pub fn setting_of(set: &SyncSet) -> Setting {
    Setting::new(set.members.iter().filter_map(dc_index), set.required_acks)
}

fn set_of(setting: Setting) -> SyncSet {
    SyncSet {
        members: setting.list().map(dc_id).collect(),
        required_acks: setting.required_acks,
    }
}

impl World {
    /// Observes a replica as its agent would.
    pub fn observe(&mut self, at: ReplicaId) -> LocalState {
        self.follow_confirmation(at);
        let replica = self.replica(at);
        let promoting = self.is_promoting(at);
        let leads_twice = self.options.has_bug(InjectedBug::LeadTwice);
        let data = match self.db(at).content {
            Content::Absent => Data::Absent,
            Content::Broken => Data::Broken,
            Content::Present => Data::Present,
        };

        LocalState {
            epoch_seen: replica.epoch_seen,
            primary_epoch: if leads_twice {
                None
            } else {
                replica.primary_epoch
            },
            data,
            process: self.observe_process(at),
            diverged: matches!(replica.mismatch, Some(Mismatch::Diverged | Mismatch::Ahead)),
            wal_removed: replica.mismatch == Some(Mismatch::Removed),
            health: ReplicaHealth {
                has_read_leases: true,
                is_refused_by_upstream: self.is_refused(at),
                ..ReplicaHealth::default()
            },
            busy: if promoting {
                Some(PROMOTE)
            } else {
                replica.busy
            },
        }
    }

    fn observe_process(&self, at: ReplicaId) -> Seen {
        let db = self.db(at);
        let replica = self.replica(at);
        let responses = self.processes.runs(Proc::Postgres(at));
        match db.process {
            Process::Down if db.sealed && db.content == Content::Present => {
                let start = db.flushed.saturating_sub(1);
                let sealed = Position {
                    timeline: db.timeline(),
                    flushed: Lsn(db.end_of(start)),
                };
                Seen::Stopped {
                    sealed: Some(sealed),
                }
            }
            Process::Down => Seen::Stopped { sealed: None },
            _ if !responses => Seen::Starting,
            Process::Starting | Process::Stopping => Seen::Starting,
            Process::Standby | Process::Promoting => {
                let pretends = replica.pretends_detached;
                let receiving = db.receiver.is_some() && !pretends;
                let upstream = if pretends {
                    None
                } else {
                    db.file_upstream.or(db.upstream)
                };
                Seen::Standby {
                    upstream: upstream.map(dc_id),
                    receiving,
                    streaming: receiving
                        && db.receiver.as_ref().map(|receiver| receiver.from) == upstream,
                    position: self.observe_position(at, receiving),
                    replayed: Some(Lsn(db.end_of(db.replayed))),
                }
            }
            Process::Primary => Seen::Primary {
                epoch: Epoch(db.fence),
                open: db.open,
                applied: self.observe_applied(at),
                confirmed: replica.confirmed.clone(),
                standbys: self.observe_standbys(at),
                position: Some(Position {
                    timeline: db.timeline(),
                    flushed: Lsn(db.end_of(db.flushed)),
                }),
                healthy: self.now.saturating_sub(replica.probed)
                    <= self.options.timing(replica.timing()).probe_ms_max * MS,
            },
        }
    }

    fn observe_applied(&self, at: ReplicaId) -> Option<SyncSet> {
        let relaxed = self.options.has_bug(InjectedBug::RelaxBeforeRecording)
            && self.db(at).file_setting.required_acks == 0;
        let recorded = || {
            self.replica(at)
                .record
                .as_ref()?
                .status
                .desired_set()
                .cloned()
        };

        if relaxed {
            recorded()
        } else {
            Some(set_of(self.db(at).file_setting))
        }
    }

    /// Injected bug: stops waiting for a lost standby.
    fn relax(&mut self, at: ReplicaId) {
        let db = self.db(at);
        let stuck = db.is_primary() && db.open && !db.waiting.is_empty() && db.senders.is_empty();
        if stuck
            && db.file_setting.required_acks > 0
            && self.options.has_bug(InjectedBug::RelaxBeforeRecording)
        {
            self.set_names(at, Setting::default());
        }
    }

    fn observe_position(&self, at: ReplicaId, receiving: bool) -> Option<Position> {
        let db = self.db(at);
        let by_replay = self.options.has_bug(InjectedBug::ReplayPosition);
        let count = if by_replay { db.replayed } else { db.flushed };
        let timeline = count.checked_sub(1).map_or(0, |last| db.log[last].timeline);
        let known = receiving || by_replay || db.replayed == db.flushed;
        known.then(|| Position {
            timeline,
            flushed: Lsn(db.end_of(count)),
        })
    }

    fn observe_standbys(&self, at: ReplicaId) -> std::collections::BTreeMap<DcId, StandbyReport> {
        let db = self.db(at);
        let all = db.end_of(db.flushed);
        let standby = |flushed: usize| StandbyReport {
            streaming: true,
            flushed: Lsn(db.end_of(flushed.min(db.log.len()))),
            lag_bytes: all.saturating_sub(db.end_of(flushed.min(db.log.len()))),
        };

        db.senders
            .iter()
            .map(|(dc, sender)| (dc_id(*dc), standby(sender.flushed)))
            .collect()
    }

    /// Advances the confirmation of a new sync set. A set is confirmed once every PostgreSQL process has read the
    /// setting *and* enough members have flushed a commit that was made afterwards.
    fn follow_confirmation(&mut self, at: ReplicaId) {
        let Some((setting, from)) = self.replica(at).confirming else {
            return;
        };

        let db = self.db(at);
        if !db.is_primary() || db.file_setting != setting {
            return;
        }

        if self.options.has_bug(InjectedBug::ConfirmByStatistics) {
            if setting.list().filter(|dc| db.reports_sync(*dc)).count()
                >= usize::from(setting.required_acks)
            {
                self.replica_mut(at).confirmed = Some(set_of(setting));
            }
            return;
        }

        match from {
            None if db.setting_seen_by_all() => {
                let later = self.write_record(at, RecordKind::Probe) + 1;
                self.replica_mut(at).confirming = Some((setting, Some(later)));
            }
            Some(later)
                if db.setting_seen_by_all()
                    && db.flushed_by(setting, later) >= usize::from(setting.required_acks) =>
            {
                let replica = self.replica_mut(at);
                replica.confirmed = Some(set_of(setting));
                replica.confirming = None;
                self.log(Proc::Agent(at.dc), || {
                    format!("{at}: the sync set is confirmed")
                });
            }
            _ => {}
        }
    }

    /// Runs the agent's write probe on a running primary, which checks that the primary can still flush a real write to
    /// its WAL.
    pub fn probe(&mut self, at: ReplicaId) {
        if !self.processes.runs(Proc::Postgres(at)) || !self.db(at).is_primary() {
            return;
        }

        self.relax(at);
        let flushed = self.db(at).flushed;
        let now = self.now;
        let replica = self.replica_mut(at);
        if let Some((index, since)) = replica.probe {
            if index < flushed {
                replica.probed = now.min(since + PROBE);
                replica.probe = None;
            } else {
                return;
            }
        }

        if now.saturating_sub(self.replica(at).probed) >= PROBE {
            let index = self.write_record(at, RecordKind::Probe);
            self.replica_mut(at).probe = Some((index, now));
        }
    }

    // Execution

    /// Starts an action. Only a stop can start while the state file is being written.
    pub(crate) fn begin_step(&mut self, at: ReplicaId, step: Step, record: Option<Unit>) {
        let replica = self.replica(at);
        if let Some(record) = &record
            && record.status.epoch > replica.epoch_seen
            && !replica.persisting
        {
            self.persist_epoch(at, record.status.epoch, Continuation::Nothing);
        }

        if self.has_promotion_timed_out(at) {
            self.begin_kill(at);
            return;
        }

        let Some(action) = &step.action else { return };
        let replica = self.replica(at);
        let occupied = replica.persisting || self.is_promoting(at);
        if occupied && *action != Action::StopNow {
            return;
        }

        let Some(record) = record else {
            // Only a stop is decided without a record.
            self.begin_kill(at);
            return;
        };

        let duration = self.between(100, 3 * MS);
        self.after(
            duration,
            Proc::Agent(at.dc),
            Event::Act {
                at,
                step,
                record: Box::new(record),
            },
        );
    }

    fn is_promoting(&self, at: ReplicaId) -> bool {
        self.replica(at)
            .promoting
            .is_some_and(|(_, since)| self.now.saturating_sub(since) < PROMOTION_MAX)
            || self.has_promotion_timed_out(at)
    }

    /// The agent stops such a server, and stays busy until the server has exited.
    fn has_promotion_timed_out(&self, at: ReplicaId) -> bool {
        self.db(at).process == Process::Promoting
            && self
                .replica(at)
                .promoting
                .is_some_and(|(_, since)| self.now.saturating_sub(since) >= PROMOTION_MAX)
    }

    fn persist_epoch(&mut self, at: ReplicaId, epoch: Epoch, then: Continuation) {
        let replica = self.replica_mut(at);
        replica.persisting = true;

        let duration = self.between(200, 3 * MS) + self.stalled_for(at.dc);
        self.after(
            duration,
            Proc::Agent(at.dc),
            Event::Persisted { at, epoch, then },
        );
    }

    pub(crate) fn act(&mut self, at: ReplicaId, step: Step, record: &Unit) {
        let Some(action) = step.action.clone() else {
            return;
        };
        if self.replica(at).persisting && action != Action::StopNow {
            return;
        }

        let again = self.replica(at).last_action.as_ref() == Some(&action);
        if !again {
            self.log(Proc::Agent(at.dc), || {
                format!("{at}: {action:?}, because {}", step.reason)
            });
            self.replica_mut(at).last_action = Some(action.clone());
        }

        self.fault_at_action(at);
        if !self.processes.runs(Proc::Agent(at.dc)) {
            return;
        }

        if action == Action::StopNow {
            self.begin_kill(at);
            return;
        }

        let epoch = record.status.epoch.max(self.replica(at).epoch_seen);
        let then = match action {
            Action::Promote { .. } => Continuation::Promote(step),
            Action::Rewind { .. } => Continuation::Work(step),
            _ if epoch > self.replica(at).epoch_seen => Continuation::Act(step),
            _ => return self.perform(at, &action),
        };
        self.persist_epoch(at, epoch, then);
    }

    pub(crate) fn on_persisted(&mut self, at: ReplicaId, epoch: Epoch, then: Continuation) {
        let replica = self.replica_mut(at);
        replica.persisting = false;
        replica.epoch_seen = replica.epoch_seen.max(epoch);
        match then {
            Continuation::Nothing => {}
            Continuation::Act(step) => {
                if let Some(action) = step.action {
                    self.perform(at, &action);
                }
            }
            Continuation::Promote(step) => {
                if let Some(Action::Promote { epoch, set }) = step.action {
                    // The agent reports the promotion as in progress until the fence is written.
                    replica.primary_epoch = Some(epoch);
                    self.fault_at_action(at);
                    self.promote(at, epoch, &set);
                }
            }
            Continuation::Work(step) => {
                replica.primary_epoch = None;
                if let Some(action) = step.action {
                    self.fault_at_action(at);
                    self.perform(at, &action);
                }
            }
            Continuation::Fence => self.fence(at, epoch),
        }

        self.reconcile(at);
    }

    fn perform(&mut self, at: ReplicaId, action: &Action) {
        if !self.processes.runs(Proc::Agent(at.dc)) {
            return;
        }

        match action {
            Action::Init => self.work(at, "init", at.dc),
            Action::Clone { from } | Action::Rebuild { from, .. } => {
                self.kill_database(at, "to be cloned");
                self.work(at, "clone", dc_index(from).unwrap_or(at.dc));
            }
            Action::Rewind { from } => {
                self.kill_database(at, "to be rewound");
                self.db_mut(at).content = Content::Broken;
                self.work(at, "rewind", dc_index(from).unwrap_or(at.dc));
            }
            Action::Start => {
                self.db_mut(at).file_upstream = None;
                self.replica_mut(at).mismatch = None;
                self.start_database(at);
            }
            Action::Follow { from } => {
                self.replica_mut(at).pretends_detached = false;
                self.set_upstream(at, dc_index(from));
            }
            Action::Detach => {
                if self.options.has_bug(InjectedBug::KeepReceivers) {
                    self.replica_mut(at).pretends_detached = true;
                } else if self.skips_detach(at) {
                    // The next poll retries. Reconciling at once would turn every poll into another endless chain of events.
                    return;
                } else {
                    self.set_upstream(at, None);
                }
            }
            Action::SetSync { set } => self.set_sync(at, set),
            Action::Open => self.db_mut(at).open = true,
            Action::Seal => {
                self.db_mut(at).open = false;
                self.shut_down(at);
            }
            Action::Promote { .. } | Action::StopNow | Action::ResumeReplay => {}
        }

        if matches!(action, Action::SetSync { .. }) {
            // Regular polling completes the confirmation.
            return;
        }

        let soon = self.between(5 * MS, 30 * MS);
        self.after(soon, Proc::Agent(at.dc), Event::Reconcile { at });
    }

    /// Injected bug: does not detach from an unreachable home.
    fn skips_detach(&self, at: ReplicaId) -> bool {
        let Some(dc) = self.db(at).file_upstream else {
            return false;
        };

        let reached = self
            .processes
            .runs(Proc::Postgres(ReplicaId { dc, unit: at.unit }))
            && self.net.passes(Channel::Replication, dc, at.dc);
        !reached && self.options.has_bug(InjectedBug::DetachIfReached)
    }

    fn set_sync(&mut self, at: ReplicaId, set: &SyncSet) {
        let setting = setting_of(set);
        if !self.db(at).is_primary() {
            return;
        }

        let changed = self.db(at).file_setting != setting;
        if changed {
            self.set_names(at, setting);
        }

        let replica = self.replica_mut(at);
        if changed || replica.confirming.map(|(pending, _)| pending) != Some(setting) {
            replica.confirmed = None;
            replica.confirming = Some((setting, None));
        }
    }

    /// Promotes the replica. The guard is armed first, so an agent paused in between cannot create a primary
    /// without a lease.
    fn promote(&mut self, at: ReplicaId, epoch: Epoch, set: &SyncSet) {
        let lease = self.replica(at).lease.filter(|lease| lease.epoch == epoch);
        let Some(lease) = lease else { return };
        if !self.processes.runs(Proc::Agent(at.dc)) || self.db(at).process != Process::Standby {
            return;
        }

        let now = self.now;
        let replica = self.replica_mut(at);
        replica.promoting = Some((epoch, now));
        replica.confirmed = None;
        replica.confirming = Some((setting_of(set), None));
        replica.probe = None;
        replica.probed = now;

        let db = self.db_mut(at);
        db.file_setting = setting_of(set);
        self.armed(at, epoch, lease.until_ms);

        let timeline = u32::try_from(epoch.0 + 1).unwrap_or(u32::MAX);
        self.promote_database(at, timeline);
    }

    /// The agent notices that its database has been promoted and writes the fence.
    pub fn agent_sees_promotion(&mut self, at: ReplicaId) {
        if let Some((epoch, _)) = self.replica(at).promoting {
            let duration = self.between(MS, 10 * MS);
            self.after(
                duration,
                Proc::Agent(at.dc),
                Event::Persisted {
                    at,
                    epoch,
                    then: Continuation::Fence,
                },
            );
        }
    }

    fn fence(&mut self, at: ReplicaId, epoch: Epoch) {
        if self.db(at).is_primary() && self.processes.runs(Proc::Postgres(at)) {
            self.write_record(at, RecordKind::Fence { epoch: epoch.0 });
        }
        self.replica_mut(at).promoting = None;
    }

    /// Notifies the agent that its database has exited.
    pub fn agent_sees_exit(&mut self, at: ReplicaId) {
        let replica = self.replica_mut(at);
        replica.promoting = None;
        replica.probe = None;
        replica.confirmed = None;
        replica.confirming = None;
        replica.pretends_detached = false;

        let soon = self.between(100, 5 * MS);
        self.after(soon, Proc::Agent(at.dc), Event::Reconcile { at });
    }

    // Background tasks

    fn work(&mut self, at: ReplicaId, kind: &'static str, source: Dc) {
        if self.replica(at).busy.is_some() {
            return;
        }
        self.replica_mut(at).busy = Some(kind);
        let duration = self.between(100 * MS, 2 * SECOND) + self.stalled_for(at.dc);
        self.after(duration, Proc::Agent(at.dc), Event::WorkDone { at, source });
    }

    pub(crate) fn work_done(&mut self, at: ReplicaId, source: Dc) {
        let Some(kind) = self.replica_mut(at).busy.take() else {
            return;
        };

        let from = ReplicaId {
            dc: source,
            unit: at.unit,
        };
        let done = match kind {
            "init" => self.initialised(at),
            _ => self.copied(at, from, kind == "rewind"),
        };
        self.log(Proc::Agent(at.dc), || {
            format!(
                "{at}: {kind} is {}",
                if done { "done" } else { "not possible now" }
            )
        });
        self.checker.touch(at.unit);
        self.reconcile(at);
    }

    fn initialised(&mut self, at: ReplicaId) -> bool {
        let first = self.fresh_id();
        let second = self.fresh_id();
        let db = self.db_mut(at);
        db.log.clear();
        db.append(first, 1, 1_000, RecordKind::Created);
        db.append(second, 1, 100, RecordKind::Fence { epoch: 0 });
        db.flushed = db.log.len();
        db.replayed = db.flushed;
        db.content = Content::Present;

        true
    }

    fn copied(&mut self, at: ReplicaId, from: ReplicaId, rewind: bool) -> bool {
        let source_runs = matches!(self.db(from).process, Process::Standby | Process::Primary)
            && self.processes.runs(Proc::Postgres(from));
        let linked = self.net.passes(Channel::Replication, at.dc, from.dc)
            && self.net.passes(Channel::Replication, from.dc, at.dc);
        if at.dc == from.dc || !source_runs || !linked || self.db(at).process != Process::Down {
            return false;
        }

        // A source that was promoted a moment ago has no checkpoint on its new timeline: the rewind sees no
        // difference and changes nothing. The standby fails to follow and the agent tries again.
        if rewind && self.chance(100) {
            self.db_mut(at).content = Content::Present;
            return true;
        }

        if !rewind {
            self.replica_mut(at).primary_epoch = None;
        }

        self.replica_mut(at).mismatch = None;
        let (copy, source) = self.db_pair(at, from);
        copy.copy_from(source);
        true
    }
}
