//! Request routing: keys, slots and the routing table. Performs no IO; shared by gateways and applications.

pub mod affinity;
pub mod authorization;
pub mod boundary;
mod call_graph;
pub mod canary;
pub mod counts;
pub mod decision;
pub mod direct;
pub mod discovery;
mod dmz;
mod incomplete;
pub mod key;
mod load_balancer;
pub mod policy;
pub mod profile;
pub mod table;

pub use decision::{CompiledTable, Destination, HeaderText, RoutingRejection, Target};
pub use key::{KeyError, slot_of_key};
pub use table::{Mode, RoutingTable, UnitRoute};
