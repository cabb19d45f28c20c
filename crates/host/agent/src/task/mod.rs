//! One task per replica, which observes PostgreSQL, runs the agent state machine and executes its actions.

mod decide;
mod event_loop;
mod probe;
mod state;

pub(crate) use event_loop::spawn;
pub(crate) use state::TaskContext;
