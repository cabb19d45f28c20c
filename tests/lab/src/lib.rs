//! Network lab for fault injection: three data centers in network namespaces, connected by a user-space
//! router that delays and drops packets.
//!
//! Tests run in their own [`namespaces`], so their processes, mounts and devices disappear when they exit.

pub mod case;
pub mod clients;
pub mod clock;
pub mod disk;
pub mod drills;
pub mod fault;
pub mod link;
pub mod matrix;
pub mod namespaces;
pub mod page;
pub mod payments;
pub mod result_log;
pub mod router;
pub mod sequence;
pub mod sequence_log;
pub mod soak;
pub mod topology;
pub mod tunnels;
