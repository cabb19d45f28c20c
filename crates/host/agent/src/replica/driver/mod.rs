//! One driver per replica, which observes PostgreSQL, runs the agent state machine and executes its actions.

mod clone_order;
mod commit_wait;
mod decide;
mod event_loop;
mod idle;
mod member_names;
mod probe;
mod state;
mod urgency;

pub(crate) use event_loop::spawn;
pub(crate) use member_names::member_name;
pub(crate) use state::{ReplicaContext, takes_upstream_version};
