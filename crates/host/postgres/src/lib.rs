//! Manages one PostgreSQL replica of a unit, from initialization through promotion to rejoining after a failover.
//!
//! [`Replica`] executes the actions that the state machine in `dujiang_unit::agent` chooses. The directories `server`,
//! `replication`, `database`, `admission` and `statistics` add its methods, one group in each file.
//! PostgreSQL always runs under a [`guard`], and [`State`] is what survives a restart of the agent.
//!
//! Longer procedures are types of their own. They use a replica, and the replica never calls them:
//!
//! | Type | Purpose |
//! |---|---|
//! | [`backup::Repository`] | Backups, the WAL archive and restores |
//! | [`Rewind`] | Returns a former primary to the new primary's history |
//! | [`LogicalReplication`] | Copies a database to another unit, for an upgrade or a split |
//! | [`dump::Dump`] | Exports and loads plain dumps |
//! | [`Import`] | Imports an external database while that database serves |
//! | [`reconciliation::ReplicaReconciler`] | Reconciles restored data with the application's other databases |

mod admission;
pub mod backup;
mod configuration;
mod database;
pub mod dump;
mod environment;
mod error;
pub mod exchange;
mod feed;
pub mod guard;
mod import;
mod logical;
mod masking;
mod metrics;
mod monitor;
mod programs;
pub mod reconciliation;
mod replica;
mod replication;
mod rewind;
mod rows;
mod server;
pub mod shared_memory;
mod space;
mod sql;
mod statistics;
pub mod test_promotion;
pub mod wal;
mod workbench;

pub use admission::drain::Drained;
pub use admission::unproven_promotion::UnprovenPromotion;
pub use configuration::extension_policy::with_allowed_extensions;
pub use configuration::settings::{ListenMode, ROLE_AGENT, ROLE_REPLICATION, Settings, Tuning};
pub use configuration::size_parameters::size_parameters;
pub use configuration::state::{RebuildHistory, State, Upstream};
pub use error::{PostgresError, RowError};
pub use feed::FeedKeeper;
pub use import::{Import, ReverseReplication};
pub use logical::LogicalReplication;
pub use logical::divergence::DivergenceMonitor;
pub use masking::maskable_tables;
pub use metrics::collect_metrics;
pub use programs::installation::Installation;
pub use replica::Replica;
pub use replication::standby::{WalCompatibility, upstream_version};
pub use rewind::Rewind;
pub use server::changes::wait_for_refusal;
pub use server::postmaster::PostmasterWatch;
pub use space::{SpaceLimits, SpaceStatus};
pub use statistics::inspection::Inspection;
