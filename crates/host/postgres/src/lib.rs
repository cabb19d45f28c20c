//! Manages one PostgreSQL replica of a unit, from initialization through promotion to rejoining after a failover.
//!
//! [`Replica`] executes the actions that the state machine in `dujiang_unit::agent` chooses; each module adds one group
//! of them. PostgreSQL always runs under a [`guard`], and [`State`] is what survives a restart of the agent.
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

mod amcheck;
pub mod backup;
mod bootstrap;
mod catalog;
mod certificate;
mod column_versions;
mod config;
mod deleted_wal;
mod dependencies;
mod drain;
mod drift;
pub mod dump;
mod enforce;
mod environment;
mod error;
pub mod exchange;
mod extension_policy;
mod extensions;
mod feed;
pub mod guard;
mod health;
mod import;
mod inspection;
mod installation;
mod lifecycle;
mod logged_tables;
mod logical;
mod losses;
mod masking;
mod materialized_views;
mod metrics;
mod monitor;
mod move_preparation;
mod observe;
mod options;
mod origins;
mod partial_segments;
mod passwords;
mod postmaster;
mod primary;
mod read_only;
mod rebuild;
pub mod reconciliation;
mod recovery_target;
mod recycled_segments;
mod reindex;
mod repair;
mod replica;
mod rewind;
mod rows;
mod schema;
mod settings;
pub mod shared_memory;
mod size_limit;
mod size_parameters;
mod slots;
mod space;
mod sql;
mod standby;
mod standby_readers;
mod state;
mod stats;
pub mod test_promotion;
mod tool_progress;
mod unproven_promotion;
pub mod wal;
mod workbench;
mod write_restriction;

pub use drain::Drained;
pub use error::{PostgresError, RowError};
pub use extension_policy::with_allowed_extensions;
pub use feed::FeedKeeper;
pub use import::{Import, ReverseReplication};
pub use inspection::Inspection;
pub use installation::Installation;
pub use logical::LogicalReplication;
pub use logical::divergence::DivergenceMonitor;
pub use masking::maskable_tables;
pub use metrics::collect_metrics;
pub use postmaster::PostmasterWatch;
pub use replica::Replica;
pub use rewind::Rewind;
pub use settings::{ListenMode, ROLE_AGENT, ROLE_REPLICATION, Settings, Tuning};
pub use size_parameters::size_parameters;
pub use space::{SpaceLimits, SpaceStatus};
pub use standby::WalCompatibility;
pub use state::{RebuildHistory, State, Upstream};
pub use unproven_promotion::UnprovenPromotion;
