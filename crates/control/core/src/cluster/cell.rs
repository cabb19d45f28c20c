//! Per-unit synchronization between the controller's writes and lease grants.
//!
//! A lease renewal must never wait for the store, so there are two locks. The write lock covers a read-modify-write of
//! the unit. The state mutex covers only one decision or grant. While a write is in flight, a lease is granted only if
//! both the old and the new status allow it.
//!
//! For example, the controller decides to fail over unit-1 from chengdu-1, and the store needs 300 ms for that write. A
//! renewal from chengdu-1 during those 300 ms is refused at once. Granting it would extend a lease that the controller
//! has already counted as ending.

use std::sync::{Arc, Mutex, MutexGuard};

use dujiang_api::unit::{Unit, UnitStatus};
use dujiang_service::lock;
use dujiang_types::{DcId, Epoch, Revision};
use dujiang_unit::Timing;
use dujiang_unit::controller::{ControllerState, Decision};
use dujiang_unit::lease::may_grant;
use tokio::sync::OwnedMutexGuard;

/// The leader's in-memory state of one unit. It orders lease grants and the controller's writes, so that no lease is
/// granted against a decision that is still being stored.
#[derive(Debug)]
pub struct UnitCell {
    write_lock: Arc<tokio::sync::Mutex<()>>,
    state: Mutex<CellState>,
    /// Why the unit's controller last left the unit unchanged, as shown in the platform status. Empty before its first
    /// decision.
    waiting: Mutex<String>,
}

/// The guard of a unit's write lock. It is held during a read-modify-write of the unit's record, so that this server
/// makes only one such change at a time.
pub type WriteGuard = OwnedMutexGuard<()>;

#[derive(Debug)]
struct CellState {
    controller: ControllerState,
    /// The committed unit. During a term only this server changes its phase, home or epoch.
    committed: Option<Unit>,
    /// The new unit status that the controller is writing to the store now; `None` if no write is in flight. Meanwhile,
    /// a lease is granted only if both this status and the committed one allow it.
    writing: Option<UnitStatus>,
    /// Incremented when a write starts or ends, to detect reads that raced with it.
    write_sequence: u64,
}

impl UnitCell {
    pub(crate) fn new(controller: ControllerState) -> Self {
        let state = CellState {
            controller,
            committed: None,
            writing: None,
            write_sequence: 0,
        };
        Self {
            write_lock: Arc::default(),
            state: Mutex::new(state),
            waiting: Mutex::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, CellState> {
        lock(&self.state)
    }

    /// A copy of the controller's state, for a decision that does not affect leases.
    pub fn controller_state(&self) -> ControllerState {
        self.state().controller.clone()
    }

    /// Waits for, and takes, the exclusive right to read, modify and write this unit. Lease grants do not need this
    /// lock.
    pub async fn lock(&self) -> WriteGuard {
        Arc::clone(&self.write_lock).lock_owned().await
    }

    /// Takes the exclusive right to write this unit without waiting. Returns `None` if another task holds the lock.
    pub fn try_lock(&self) -> Option<WriteGuard> {
        Arc::clone(&self.write_lock).try_lock_owned().ok()
    }

    /// Whether this server knows a committed version of the unit that is newer than `revision`. If so, a copy of the
    /// unit at `revision` is stale.
    pub fn is_newer_than(&self, revision: Revision) -> bool {
        self.state()
            .committed
            .as_ref()
            .is_some_and(|committed| committed.metadata.revision > revision)
    }

    /// Runs one decision of the unit controller. The caller must hold the write lock. If the decision changes the unit,
    /// later lease grants must also be allowed by the new status.
    pub fn decide(&self, decide: impl FnOnce(&mut ControllerState) -> Decision) -> Decision {
        let mut state = self.state();
        let decision = decide(&mut state.controller);
        state.writing = match &decision {
            Decision::Change(change) => Some(change.status.clone()),
            Decision::Keep { .. } => None,
        };
        state.write_sequence += u64::from(state.writing.is_some());

        decision
    }

    /// Records that the controller's write of the unit has ended, so that lease grants depend only on the committed
    /// unit again. Pass the unit as committed, or `None` if the unit must be read from the store before the next grant.
    pub fn finish_write(&self, committed: Option<Unit>) {
        let mut state = self.state();
        state.committed = committed;
        state.writing = None;
        state.write_sequence += 1;
    }

    /// Returns a token if the committed unit is unknown and must be read from the store before a lease is granted;
    /// otherwise `None`. Pass the token to [`Self::finish_read`], which uses it to detect a write during the read.
    pub(crate) fn start_read(&self) -> Option<u64> {
        let state = self.state();
        state.committed.is_none().then_some(state.write_sequence)
    }

    /// Accepts a unit read from the store, unless the read raced with a write and may be stale.
    pub(crate) fn finish_read(&self, record: &Unit, token: u64) {
        let mut state = self.state();
        if state.committed.is_none() && state.write_sequence == token {
            state.committed = Some(record.clone());
        }
    }

    /// Updates the committed unit from the store's watch. A record from the watch may be stale, so it only replaces an
    /// older revision.
    pub(crate) fn follow(&self, record: &Unit) {
        let mut state = self.state();
        if state
            .committed
            .as_ref()
            .is_some_and(|known| known.metadata.revision < record.metadata.revision)
        {
            state.committed = Some(record.clone());
        }
    }

    /// Grants a lease to the unit's primary in `dc` for `epoch`, and returns its duration in milliseconds. The time of
    /// the grant is recorded, so that no other replica is promoted before the lease expires. Returns `None` if the unit
    /// is not loaded yet, or if its committed status or a write in flight forbids the lease.
    pub(crate) fn grant(&self, dc: &DcId, epoch: Epoch, now_ms: u64) -> Option<u64> {
        let mut state = self.state();
        let committed = state.committed.as_ref()?;
        let lease_ms = Timing::of(committed.status.timing).lease_ms;
        let after = state.writing.as_ref().map(|status| Unit {
            status: status.clone(),
            ..committed.clone()
        });
        let granted = may_grant(committed, dc, epoch)
            && after.is_none_or(|after| may_grant(&after, dc, epoch));
        if granted {
            state.controller.last_grant_ms = state.controller.last_grant_ms.max(now_ms);
        }

        granted.then_some(lease_ms)
    }

    /// Why the unit controller last made no transition; empty before its first decision.
    pub fn waiting(&self) -> String {
        lock(&self.waiting).clone()
    }

    /// Records why the unit's controller is leaving the unit unchanged, for the platform status. Returns whether this
    /// reason differs from the previous one.
    pub fn set_waiting(&self, reason: &str) -> bool {
        let mut waiting = lock(&self.waiting);
        let new = *waiting != reason;
        if new {
            reason.clone_into(&mut waiting);
        }
        new
    }
}

#[cfg(test)]
mod tests {
    use dujiang_api::unit::Phase;
    use dujiang_unit::controller::Change;

    use super::*;
    use crate::cluster::fixture;

    const EPOCH: Epoch = Epoch(1);

    fn serving() -> Unit {
        let cache = fixture::cache();
        let mut unit = cache.units.values().next().unwrap().clone();
        unit.status.phase = Phase::Serving;
        unit.status.epoch = EPOCH;
        unit
    }

    /// Starts a write that changes the phase.
    fn change(cell: &UnitCell, unit: &Unit, phase: Phase) {
        let status = UnitStatus {
            phase,
            ..unit.status.clone()
        };
        let change = Change {
            status,
            operations: Vec::new(),
        };
        cell.decide(|_| Decision::Change(Box::new(change)));
    }

    #[test]
    fn grant_respects_write_in_flight() {
        let cell = UnitCell::new(ControllerState::new(0));
        let unit = serving();
        let home = unit.status.home.clone();
        assert!(
            cell.grant(&home, EPOCH, 10).is_none(),
            "nothing is known to be committed"
        );
        cell.finish_read(&unit, cell.start_read().unwrap());
        assert!(cell.grant(&home, EPOCH, 20).is_some());
        assert!(cell.grant(&fixture::dc("elsewhere"), EPOCH, 30).is_none());

        change(
            &cell,
            &unit,
            Phase::Holding {
                to: fixture::dc("elsewhere"),
            },
        );
        assert!(
            cell.grant(&home, EPOCH, 40).is_some(),
            "it keeps its lease whether that is written or not"
        );
        cell.finish_write(Some(unit.clone()));
        change(&cell, &unit, Phase::Electing);
        assert!(
            cell.grant(&home, EPOCH, 50).is_none(),
            "it may be written already"
        );
        cell.finish_write(None);
        assert!(
            cell.grant(&home, EPOCH, 60).is_none(),
            "the outcome is unknown"
        );
        cell.decide(|controller| {
            assert_eq!(
                controller.last_grant_ms, 40,
                "decisions count from the last one granted"
            );
            Decision::Keep {
                reason: String::new(),
            }
        });
    }

    #[test]
    fn ignores_stale_read() {
        let cell = UnitCell::new(ControllerState::new(0));
        let mut unit = serving();
        let read = unit.clone();
        let token = cell.start_read().unwrap();
        unit.metadata.revision = Revision(unit.metadata.revision.0 + 1);
        unit.status.phase = Phase::Electing;
        cell.finish_read(&unit, token);
        assert_eq!(cell.start_read(), None);

        cell.finish_read(&read, token);
        cell.follow(&read);
        assert!(cell.grant(&read.status.home, EPOCH, 10).is_none());
        assert!(
            cell.is_newer_than(read.metadata.revision)
                && !cell.is_newer_than(unit.metadata.revision)
        );

        unit.metadata.revision = Revision(unit.metadata.revision.0 + 1);
        cell.follow(&unit);
        assert!(
            !cell.is_newer_than(unit.metadata.revision)
                && cell.is_newer_than(read.metadata.revision)
        );
    }

    #[test]
    fn ignores_read_racing_with_write() {
        let cell = UnitCell::new(ControllerState::new(0));
        let unit = serving();
        let home = unit.status.home.clone();
        let before = cell.start_read().unwrap();
        change(&cell, &unit, Phase::Electing);

        let during = cell.start_read().unwrap();
        cell.finish_write(None);
        for token in [before, during] {
            cell.finish_read(&unit, token);
            cell.follow(&unit);
            assert!(
                cell.grant(&home, EPOCH, 10).is_none(),
                "the read may predate the election"
            );
        }

        cell.finish_read(&unit, cell.start_read().unwrap());
        assert!(
            cell.grant(&home, EPOCH, 20).is_some(),
            "it was read after the write, which has not taken effect"
        );
    }
}
