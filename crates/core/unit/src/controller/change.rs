//! The result of one decision of the unit controller: either no change, or one transition with the events to record in
//! operations.

use dujiang_api::operation::{
    Failover, Operation, OperationEvent, OperationSpec, OperationState, RestartPrimary,
};
use dujiang_api::unit::UnitStatus;
use dujiang_types::rule::Verdict;
use dujiang_types::{OperationId, UnitId};

use super::operation_name;
use crate::view::View;

/// What the failover state machine has decided for a unit: to keep the unit's record, or to change it.
#[derive(Debug, Clone, PartialEq)]
pub enum Decision {
    /// The unit's record stays as it is.
    Keep {
        /// Why nothing changes: the unit's current state, or the condition that the controller is waiting for.
        reason: String,
    },
    /// The unit makes a transition, which the caller must commit to the control store.
    Change(Box<Change>),
}

/// One transition of a unit's state machine: the unit's new status, and the updates of operations that must be
/// committed with it.
#[derive(Debug, Clone, PartialEq)]
pub struct Change {
    /// The status that the unit's record has after the transition.
    pub status: UnitStatus,
    /// Operation updates to commit in the same transaction.
    pub operations: Vec<Effect>,
}

/// The update of an operation, such as a move or a failover, that accompanies a unit's transition: a new state and one
/// event for its log.
#[derive(Debug, Clone, PartialEq)]
pub struct Effect {
    /// The operation's name.
    pub id: OperationId,
    /// Creates the operation with this spec if it does not exist.
    pub create: Option<OperationSpec>,
    /// The operation's new state.
    pub state: OperationState,
    /// The event that is appended to the operation's log.
    pub event: OperationEvent,
    /// True if an election has chosen the data center that served last. The election's operation is then no failover.
    pub keeps_home: bool,
}

impl Effect {
    /// Appends the event to an operation and sets its state. A failover whose election keeps the home becomes a
    /// [`RestartPrimary`].
    pub fn apply(&self, operation: &mut Operation) {
        if self.keeps_home
            && let Some(Failover { unit, from }) = operation.spec.parse()
        {
            let restart = OperationSpec::new(&RestartPrimary { unit, dc: from });
            operation.spec = restart.by(&operation.spec.requested_by);
        }

        operation.status.events.push(self.event.clone());
        operation.status.set_state(self.state);
    }
}

pub(super) fn keep(reason: impl Into<String>) -> Decision {
    Decision::Keep {
        reason: reason.into(),
    }
}

pub(super) fn change(view: &View, status: UnitStatus, reason: String) -> Change {
    Change {
        status: UnitStatus {
            reason,
            since: view.wall,
            ..status
        },
        operations: Vec::new(),
    }
}

impl Change {
    pub(super) fn record_event(
        mut self,
        id: OperationId,
        create: Option<OperationSpec>,
        state: OperationState,
    ) -> Self {
        let name = match state {
            OperationState::Failed => "failed".to_owned(),
            _ => self.status.phase.to_string(),
        };
        let event = OperationEvent {
            name,
            at: self.status.since,
            epoch: self.status.epoch,
            reason: self.status.reason.clone(),
            rules: Vec::new(),
        };
        self.operations.push(Effect {
            id,
            create,
            state,
            event,
            keeps_home: false,
        });

        self
    }

    /// Creates the operation of the election that this change begins, and makes it the unit's active operation. The
    /// operation is a failover until the winner is known; see [`Self::keeping_home`].
    pub(super) fn record_election(mut self, view: &View) -> Self {
        let id = operation_name::election(view.unit, self.status.epoch);
        let (Some(id), Ok(unit)) = (id, UnitId::new(view.unit.id())) else {
            return self;
        };

        let from = self.status.home.clone();
        let spec = OperationSpec::new(&Failover { unit, from });
        self.status.operation = Some(id.clone());
        self.record_event(id, Some(spec), OperationState::Running)
    }

    /// States in the last recorded event whether an election has chosen the data center that served last.
    pub(super) fn keeping_home(mut self, keeps_home: bool) -> Self {
        if let Some(effect) = self.operations.last_mut() {
            effect.keeps_home = keeps_home;
        }
        self
    }

    /// Attaches safety rule verdicts to the last recorded event.
    pub(super) fn with_verdicts(mut self, rules: Vec<Verdict>) -> Self {
        if let Some(effect) = self.operations.last_mut() {
            effect.event.rules = rules;
        }
        self
    }

    /// Appends an event to the unit's active operation, if any.
    pub(super) fn update_operation(self, state: OperationState) -> Self {
        match self.status.operation.clone() {
            Some(id) => self.record_event(id, None, state),
            None => self,
        }
    }

    pub(super) fn decide(self) -> Decision {
        Decision::Change(Box::new(self))
    }
}

/// Builds a decision that stores `status` without restarting the phase: the `since` time stays as it is.
pub(super) fn change_within_phase(status: UnitStatus, reason: String) -> Decision {
    Decision::Change(Box::new(Change {
        status: UnitStatus { reason, ..status },
        operations: Vec::new(),
    }))
}
