//! Recent state transitions of replicas, for evidence timelines. They are in memory only, so a leader change
//! shortens the timeline.

use std::collections::{BTreeMap, VecDeque};

use dujiang_api::protocol::AgentReport;
use dujiang_api::protocol::report::ReplicaState;
use dujiang_types::{DcId, Epoch, UnitId};
use jiff::Timestamp;

/// The maximum number of replica state changes that are kept in memory for each unit. This is enough for several
/// failovers.
const TRANSITIONS_MAX: usize = 64;

/// A change of a replica's state, such as becoming primary, as the control plane first saw it in an agent's report.
/// These changes form the timeline in an operation's evidence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transition {
    /// When the control plane received the report that first showed the new state.
    pub at: Timestamp,
    /// The replica's data center.
    pub dc: DcId,
    /// The replica's new state: `primary`, `sealed`, `stopped`, `detached`, `following`, or the name of the task with
    /// which the replica is being prepared.
    pub state: String,
    /// The unit's epoch in which the replica is primary, following or detached. `None` for the other states.
    pub epoch: Option<Epoch>,
}

/// The most recent state changes of each unit's replicas, kept in memory for the timelines in evidence.
#[derive(Debug, Default)]
pub struct Transitions(BTreeMap<UnitId, VecDeque<Transition>>);

impl Transitions {
    /// Records each replica whose state differs between an agent's previous report, `before`, and its new report,
    /// `now`. Only the latest [`TRANSITIONS_MAX`] changes of a unit are kept.
    pub(crate) fn record(
        &mut self,
        before: Option<&AgentReport>,
        now: &AgentReport,
        at: Timestamp,
    ) {
        for (unit, report) in &now.units {
            let previous = before
                .and_then(|before| before.units.get(unit))
                .map(|before| label(&before.state));
            let Some((state, epoch)) = label(&report.state) else {
                continue;
            };
            if previous.flatten().as_ref() == Some(&(state.clone(), epoch)) {
                continue;
            }

            let transitions = self.0.entry(unit.clone()).or_default();
            transitions.push_back(Transition {
                at,
                dc: now.dc.clone(),
                state,
                epoch,
            });

            if transitions.len() > TRANSITIONS_MAX {
                transitions.pop_front();
            }
        }
    }

    /// The recorded state changes of a unit's replicas, such as becoming primary, oldest first.
    pub fn of(&self, unit: &UnitId) -> Vec<Transition> {
        self.0.get(unit).into_iter().flatten().cloned().collect()
    }

    /// Forgets the replica state changes of every unit for which `exists` returns false.
    pub(crate) fn retain(&mut self, exists: impl Fn(&UnitId) -> bool) {
        self.0.retain(|unit, _| exists(unit));
    }
}

/// Returns the name and epoch under which a replica's state appears in the evidence timeline. Returns `None` for a
/// state that is left out: a replica that is starting, a primary that does not accept connections yet, or a standby
/// that is not streaming.
fn label(state: &ReplicaState) -> Option<(String, Option<Epoch>)> {
    Some(match state {
        ReplicaState::Preparing { task: work } => (work.clone(), None),
        ReplicaState::Stopped { sealed: Some(_) } => ("sealed".to_owned(), None),
        ReplicaState::Stopped { sealed: None } => ("stopped".to_owned(), None),
        ReplicaState::Starting
        | ReplicaState::Primary { open: false, .. }
        | ReplicaState::Following {
            streaming: false, ..
        } => return None,
        ReplicaState::Detached { epoch } => ("detached".to_owned(), Some(*epoch)),
        ReplicaState::Following { epoch, .. } => ("following".to_owned(), Some(*epoch)),
        ReplicaState::Primary { epoch, .. } => ("primary".to_owned(), Some(*epoch)),
    })
}
