//! Network lab for fault injection: three data centers in network namespaces, connected by a user-space
//! router that delays and drops packets.
//!
//! Tests run in their own [`namespaces`], so their processes, mounts and devices disappear when they exit.

pub mod activity;
pub mod case;
pub mod catalog;
pub mod clients;
pub mod clock;
pub mod disk;
pub mod drills;
pub mod fault;
pub mod findings;
pub mod history;
pub mod link;
pub mod misreports;
pub mod namespaces;
pub mod observer;
pub mod router;
pub mod sequence;
mod sustained_writes;
mod tenant;
pub mod testbed;
pub mod topology;
pub mod tunnels;
pub mod victims;
mod visits;
