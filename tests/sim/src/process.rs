//! Simulated process states. Events for a frozen process are deferred until it is thawed.

use crate::event::Scheduled;
use crate::topology::{DC_COUNT, Proc};

/// The maximum number of events that are kept for a frozen process. Further events are dropped, as a real process's
/// connections would be reset.
const BACKLOG_MAX: usize = 4_096;

#[derive(Debug, Default)]
struct State {
    alive: bool,
    incarnation: u64,
    freezes: u32,
    backlog: Vec<Scheduled>,
}

/// The disposition of a due event.
#[derive(Debug)]
pub enum Dispatch {
    /// The event is to be handled now.
    Run(Scheduled),
    /// The event is dropped, because its process is dead or has restarted.
    Dropped,
    /// The event is deferred, because its process is frozen.
    Deferred,
}

/// All simulated processes.
#[derive(Debug, Default)]
pub struct Processes {
    /// The state of each process, at the process's [`slot`]. The invariants read these states after every event.
    states: Vec<Option<(Proc, State)>>,
}

/// A small number that differs for all processes.
fn slot(proc: Proc) -> usize {
    const KINDS: usize = 7;
    let (kind, index) = match proc {
        Proc::World => (0, 0),
        Proc::Control => (1, 0),
        Proc::Agent(dc) => (2, dc),
        Proc::Guard(at) => (3, at.unit * DC_COUNT + at.dc),
        Proc::Postgres(at) => (4, at.unit * DC_COUNT + at.dc),
        Proc::Gateway(dc) => (5, dc),
        Proc::Client(index) => (6, index),
    };
    index * KINDS + kind
}

impl Processes {
    fn state(&self, proc: Proc) -> Option<&State> {
        let (_, state) = self.states.get(slot(proc))?.as_ref()?;
        Some(state)
    }

    fn state_mut(&mut self, proc: Proc) -> &mut State {
        let slot = slot(proc);
        if self.states.len() <= slot {
            self.states.resize_with(slot + 1, || None);
        }
        let (_, state) = self.states[slot].get_or_insert_with(|| (proc, State::default()));
        state
    }

    /// Starts a new incarnation of a process.
    pub fn start(&mut self, proc: Proc) {
        let state = self.state_mut(proc);
        state.alive = true;
        state.incarnation += 1;
        state.backlog.clear();
    }

    /// Ends a process, frozen or not.
    pub fn end(&mut self, proc: Proc) {
        let state = self.state_mut(proc);
        state.alive = false;
        state.freezes = 0;
        state.incarnation += 1;
        state.backlog.clear();
    }

    /// Whether the process is alive, even if it is frozen.
    pub fn alive(&self, proc: Proc) -> bool {
        proc == Proc::World || self.state(proc).is_some_and(|state| state.alive)
    }

    /// Whether the process is frozen.
    pub fn frozen(&self, proc: Proc) -> bool {
        self.state(proc).is_some_and(|state| state.freezes > 0)
    }

    /// Whether the process is alive and not frozen.
    pub fn runs(&self, proc: Proc) -> bool {
        self.alive(proc) && !self.frozen(proc)
    }

    /// The process's current incarnation.
    pub fn incarnation(&self, proc: Proc) -> u64 {
        self.state(proc).map_or(0, |state| state.incarnation)
    }

    /// Freezes a process. Freezes nest, as for a stopped process on a paused machine.
    pub fn freeze(&mut self, proc: Proc) {
        self.state_mut(proc).freezes += 1;
    }

    /// Undoes one freeze of a process. If the process can now run, returns the events that were deferred for it.
    pub fn thaw(&mut self, proc: Proc) -> Vec<Scheduled> {
        let state = self.state_mut(proc);
        state.freezes = state.freezes.saturating_sub(1);
        if state.freezes == 0 {
            std::mem::take(&mut state.backlog)
        } else {
            Vec::new()
        }
    }

    /// Every process that is frozen.
    pub fn all_frozen(&self) -> Vec<Proc> {
        let mut frozen: Vec<Proc> = self
            .states
            .iter()
            .flatten()
            .filter(|(_, state)| state.freezes > 0)
            .map(|(proc, _)| *proc)
            .collect();
        frozen.sort_unstable();
        frozen
    }

    /// Decides whether to run, drop or defer an event.
    pub fn dispatch(&mut self, event: Scheduled) -> Dispatch {
        if event.owner == Proc::World {
            return Dispatch::Run(event);
        }

        let state = self.state_mut(event.owner);
        if !state.alive
            || event
                .incarnation
                .is_some_and(|life| life != state.incarnation)
        {
            return Dispatch::Dropped;
        }

        if state.freezes == 0 {
            return Dispatch::Run(event);
        }
        if state.backlog.len() < BACKLOG_MAX {
            state.backlog.push(event);
        }

        Dispatch::Deferred
    }
}
