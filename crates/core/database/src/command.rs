//! The commands that the control plane sends to the agent of a replica.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dujiang_api::unit::import::DatabaseImportSource;
use dujiang_api::unit::migration::Migration;
use dujiang_types::{AppId, DcId, Epoch, OperationId, Revision, SlotRange};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::health::HealthProbe;
use crate::import::ImportCommand;
use crate::lineage::BackupSource;
use crate::masking::Masking;
pub use crate::publisher::Publisher;
use crate::reconciliation::{Peer, Precheck, Reconciliation};
use crate::series::RecoveryTarget;

/// A command for the agent of a replica. If an agent's restart interrupts a command, the command starts over, so every
/// command except `CancelSession` must be safe to repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "name", rename_all = "kebab-case")]
pub enum Command {
    /// Archives all WAL of the primary. Returns its `BackupStatus`, and the error if archiving failed.
    Archive,
    /// Takes a backup of the unit's primary, and returns the `BackupSet` that describes the new backup.
    Backup {
        /// Whether to take a full backup. If false, a differential backup is taken, provided that a full backup exists.
        full: bool,
    },
    /// Returns every `Series` of the unit in its repository.
    ListSeries,
    /// Reads the list of backups and the state of the archived WAL of one database from a repository, and returns them
    /// as a `Series`. The database may belong to any unit.
    ReadSeries {
        /// The location and credentials of the series of backups to read.
        source: Box<BackupSource>,
    },
    /// Deletes a series of backups of any unit, with its archived WAL, unless the series has a backup after `before`.
    /// Returns whether the series is gone.
    DeleteSeries {
        /// The location and credentials of the series of backups to delete.
        source: Box<BackupSource>,
        /// The series is kept if it has a backup after this time, as happens when another platform still writes to the
        /// series.
        before: Timestamp,
    },
    /// Restores a series of any unit into a new copy, which gets this unit's names and passwords. Returns the `DatabaseCopy`.
    Restore {
        /// The copy's name.
        copy: String,
        /// The location and credentials of the series of backups to restore.
        source: Box<BackupSource>,
        /// The point up to which the copy is restored: the end of the WAL archive, a time, or the end of a backup.
        target: RecoveryTarget,
        /// The operation, by which a repeated command recognizes its own copy.
        operation: String,
    },
    /// Like `Restore`, but the copy has only masked data. This is a command of its own, because an agent that ignored an
    /// unknown field of `Restore` would make an unmasked copy.
    RestoreMasked {
        /// The copy's name.
        copy: String,
        /// The location and credentials of the series of backups to restore.
        source: Box<BackupSource>,
        /// The point up to which the copy is restored.
        target: RecoveryTarget,
        /// The operation, by which a repeated command recognizes its own copy.
        operation: String,
        /// The rules and their key.
        masking: Box<Masking>,
    },
    /// Returns each `Table` of the primary that needs masking rules.
    ListMaskableTables,
    /// Starts a restored copy's server so that agents can write to it. Returns the `WritableCopy`.
    OpenWritableCopy {
        /// The copy's name.
        copy: String,
        /// The application from whose backups the copy was restored.
        origin: AppId,
    },
    /// Applies migrations to a writable copy, and reduces it to the unit's slots with the application's split hooks.
    PrepareCopy {
        /// The copy's name.
        copy: String,
        /// The schema migrations that the database copy has not applied yet, in the order in which to apply them.
        #[serde(deserialize_with = "dujiang_types::tolerant::deserialize")]
        migrations: Vec<Migration>,
        /// The `is_new` argument for the application's `prepare` split hook, which a restore runs on this copy.
        ///
        /// A restore to a time before a split makes several copies of one database. The value is false for the one copy
        /// that continues that database, and true for the other copies, which start like the new unit of a split.
        is_new: bool,
    },
    /// Reads every backup and WAL segment of the primary's series, and records in the repository which are damaged or missing.
    /// Returns a description of each damage.
    VerifyRepository,
    /// Does the same as `VerifyRepository`, and then records a successful test restore. Only the primary writes to the
    /// repository.
    MarkVerified {
        /// The pgBackRest label of the backup whose test restore has succeeded.
        backup: String,
    },
    /// Starts a copy's server unless it is running. Returns its `CopyEndpoint`.
    OpenCopy {
        /// The copy's name.
        copy: String,
    },
    /// Deletes a copy, and cancels the job that creates it.
    DeleteCopy {
        /// The copy's name.
        copy: String,
        /// If true, a complete copy is kept, and only an unfinished copy is deleted.
        only_incomplete: bool,
    },
    /// Lists the client sessions on the database server, each as a `DatabaseSession`.
    ListSessions,
    /// Returns the primary's rows of a health report, each as `HealthValues`.
    Examine(HealthProbe),
    /// Returns the `StatementPlan` of a statement that the primary has run.
    Explain {
        /// The statement's `queryid` in `pg_stat_statements`.
        query_id: i64,
    },
    /// Vacuums and analyzes the primary's tables. Returns a sentence about the result.
    Vacuum {
        /// The only table to vacuum.
        table: Option<String>,
        /// Whether to freeze all rows.
        freeze: bool,
    },
    /// Rebuilds the primary's indexes without blocking writes. Returns a sentence about the result.
    RebuildIndexes {
        /// The only table whose indexes are rebuilt.
        table: Option<String>,
    },
    /// Runs the application's `precheck` hook on the primary. Returns the reason for a refusal, or null.
    PrecheckRestore(Box<Precheck>),
    /// Reconciles a copy with the application's other databases. Returns the `ReconciliationReport`.
    Reconcile(Box<Reconciliation>),
    /// Runs the application's checks on a copy, once all copies are reconciled.
    CheckCopy(Box<Reconciliation>),
    /// Cancels the SQL statement that a client's database session is running.
    CancelSession {
        /// The process id of the PostgreSQL backend whose statement is cancelled.
        pid: i32,
        /// Whether to close the session too, instead of only cancelling its statement.
        terminate: bool,
    },
    /// Returns the PostgreSQL versions that are installed on the host.
    ListVersions,
    /// Returns every `DataDependency` of the database, with the version that another installed release would provide.
    ProbeDependencies {
        /// The installed PostgreSQL release whose library versions are examined, such as `18.6`.
        version: String,
    },
    /// Reindexes the primary's indexes that depend on a mismatched collation. Returns the `ReindexOutcome`.
    Reindex,
    /// Runs `pg_amcheck` on the copy of a test restore. Returns the names of the corrupt tables and indexes.
    CheckIntegrity {
        /// The copy's name.
        copy: String,
    },
    /// Requests the restart of a standby with the unit's current version and settings.
    Restart,
    /// Reads the primary's applied migrations and schema objects, and returns them as a `SchemaState`.
    InspectSchema,
    /// Applies a migration on the primary, unless it was applied before.
    Migrate {
        /// The schema change to apply.
        #[serde(deserialize_with = "dujiang_types::tolerant::deserialize")]
        migration: Migration,
        /// How long one attempt may wait for a lock, in milliseconds.
        lock_timeout_ms: u32,
    },
    /// Checks that logical replication can copy everything in the primary. Returns notes on what it would change.
    CheckReplicable,
    /// Prepares the cutover of a major upgrade: checks that the replica's data directory can be exchanged with the
    /// directory of the other unit, and runs a checkpoint so that the replica restarts quickly.
    PrepareExchange,
    /// Does the preparation of a planned move that is possible before clients' requests are held. Every replica of the
    /// unit runs this command.
    PrepareMove {
        /// The data center to which the unit's primary is about to move.
        to: DcId,
        /// The move's operation, which becomes the unit's active operation when the hold begins.
        operation: OperationId,
    },
    /// Runs a checkpoint, so that a shutdown has little to write.
    Checkpoint,
    /// Runs a step of a slot transfer on the primary, once its fence and passwords match the unit's record.
    Transfer {
        /// The lowest revision of the unit's record under which the agent may run the step.
        revision: Revision,
        /// The primary's epoch. No other primary may run the step.
        epoch: Epoch,
        /// The step of the transfer by logical replication that the primary runs.
        step: TransferCommand,
    },
    /// Checks that the primary can import an external database, and changes nothing. Returns warnings.
    CheckImport {
        /// The external database that would be imported, with its encrypted password.
        #[serde(deserialize_with = "dujiang_types::tolerant::deserialize")]
        source: Box<DatabaseImportSource>,
        /// Whether the check accepts a unit whose database already has content.
        replace: bool,
        /// Whether the check accepts restrictions of single roles, which will not apply to the application's own role.
        #[serde(default)]
        as_owner: bool,
    },
    /// Runs a step of an online import, under the same conditions as `Transfer`.
    Import {
        /// The lowest revision of the unit's record under which the agent may run the step.
        revision: Revision,
        /// The primary's epoch.
        epoch: Epoch,
        /// The step of the online import that the primary runs.
        step: ImportCommand,
    },
}

impl Command {
    /// The application's other databases to which a reconciliation command connects, mutable so that the control plane
    /// can fill in their passwords. Empty for any other command.
    pub fn peers_mut(&mut self) -> &mut [Peer] {
        match self {
            Self::Reconcile(request) | Self::CheckCopy(request) => request.peers.as_mut_slice(),
            Self::Transfer {
                step: TransferCommand::Reconcile { peers, .. },
                ..
            } => peers.as_mut_slice(),
            _ => &mut [],
        }
    }

    /// The series of backups that the command reads, restores or deletes, mutable so that the control plane can fill in
    /// the credentials. `None` if the command names no series.
    pub fn source_mut(&mut self) -> Option<&mut BackupSource> {
        match self {
            Self::ReadSeries { source }
            | Self::DeleteSeries { source, .. }
            | Self::Restore { source, .. }
            | Self::RestoreMasked { source, .. } => Some(source.as_mut()),
            _ => None,
        }
    }
}

/// The steps that agents run to transfer a unit's data to another unit by logical replication, in a major upgrade or a
/// split. The source has the data, and the target receives it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "name", rename_all = "kebab-case")]
pub enum TransferCommand {
    /// Does no work. The step's success proves that the primary's fence and passwords match the unit's record.
    Confirm,
    /// On the source: forbids schema changes, and publishes all tables.
    Publish,
    /// On the target: replaces the schema by the source's, and starts to copy the data.
    Copy(Publisher),
    /// Runs on the target, and returns a `CopyProgress`, which says how many tables have finished their initial copy.
    Progress,
    /// On the target: compares the schema and all rows with the source's, and gathers statistics. Returns the row count.
    Compare(Publisher),
    /// On the source: subscribes to the target, without starting to replicate.
    PrepareReverse(Publisher),
    /// On the target: waits until everything that the source has committed is applied. Fails if the schemas differ.
    CatchUp(Publisher),
    /// Runs on the source after its fence has closed, and ends the application's database sessions there.
    Seal,
    /// On a closed unit: ends the application's sessions, even within a transaction. This step needs no replication
    /// link.
    Close,
    /// After a promotion without proof: reconciles the primary, and admits the application. It needs no link.
    /// Returns the `ReconciliationReport`, or null if there was nothing to reconcile.
    Reconcile {
        /// The operation, by which a repeated step recognizes its own changes.
        operation: String,
        /// The primaries of the application's other units, against which this unit's primary is reconciled.
        peers: Vec<Peer>,
    },
    /// On the target: applies the sealed source's last commits and sequences, and stops replicating.
    TakeOver {
        /// The database to replicate from.
        source: Publisher,
        /// The value that identifies the cutover to which this step belongs.
        token: String,
        /// For a split, the slots of the target and those of the source.
        split: Option<[Vec<SlotRange>; 2]>,
    },
    /// On the shadow, which now has the replaced database: starts the reverse replication.
    Follow(Publisher),
    /// After a split: calls the application's cleanup hook until it has finished.
    CleanUp,
}

impl TransferCommand {
    /// Whether the step belongs to a logical replication, and therefore needs the unit's replication link.
    pub fn needs_link(&self) -> bool {
        !matches!(
            self,
            Self::Confirm | Self::Close | Self::Reconcile { .. } | Self::CleanUp
        )
    }

    /// The other unit's primary to which this step connects, mutable so that the control plane can fill in the
    /// passwords. `None` if the step does not replicate from or compare with another primary.
    pub fn publisher_mut(&mut self) -> Option<&mut Publisher> {
        match self {
            Self::Copy(publisher)
            | Self::Compare(publisher)
            | Self::PrepareReverse(publisher)
            | Self::CatchUp(publisher)
            | Self::Follow(publisher)
            | Self::TakeOver {
                source: publisher, ..
            } => Some(publisher),
            Self::Confirm
            | Self::Publish
            | Self::Progress
            | Self::Seal
            | Self::Close
            | Self::Reconcile { .. }
            | Self::CleanUp => None,
        }
    }
}

/// The progress of the initial copy in a logical replication: how many of the tables have been copied completely.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyProgress {
    /// The number of tables whose initial copy is complete, and which now follow the source.
    pub ready: u64,
    /// The total number of tables that the subscription replicates.
    pub tables: u64,
}

/// A request to start the server of a read-only database copy, as the body of `POST
/// /v1/units/{name}/copies/{copy}/open`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OpenCopyRequest {
    /// The copy's data center. By default, among the copies with this name, the copy that was most recently a primary
    /// is opened.
    #[serde(default)]
    pub dc: Option<DcId>,
}

/// A database copy whose server has been started so that agents can write to it, with its address and its applied
/// schema migrations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WritableCopy {
    /// The address at which the copy's server listens, until the agent restarts.
    pub address: SocketAddr,
    /// The checksum of each migration that the copy has applied, by version.
    pub applied: BTreeMap<i64, String>,
}

/// The connection details of a read-only database copy whose server has been started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CopyEndpoint {
    /// The copy's data center.
    pub dc: DcId,
    /// The address at which the copy's server listens for the next three hours.
    #[schema(value_type = String)]
    pub address: SocketAddr,
    /// The time of the copy's last commit, to within a second.
    #[schema(value_type = String, format = DateTime)]
    pub recovered_until: Timestamp,
    /// The version of the platform secret from which the copy's passwords are derived.
    pub secret_version: Option<u32>,
}
