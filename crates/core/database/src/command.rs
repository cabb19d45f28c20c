//! The commands that the control plane sends to the agent of a replica.

use dujiang_api::DcId;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::series::RecoveryTarget;

/// Body of an agent's `POST /v1/units/{unit}/jobs`. Repeating it polls the job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRequest {
    /// Chosen by the caller.
    pub id: String,
    /// What the job executes.
    pub command: Command,
}

/// A command. Each is safe to repeat, because an agent forgets a job when it restarts or has delivered its outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "name", rename_all = "kebab-case")]
pub enum Command {
    /// Archives all WAL of the primary. Returns its `BackupStatus`, and the error if archiving failed.
    Archive,
    /// Backs up the primary. Returns the `Backup`.
    Backup {
        /// False takes a differential backup if there is a full one.
        full: bool,
    },
    /// Returns every `Series` of the unit in its repository.
    ListSeries,
    /// Restores into a new copy. Returns the `DatabaseCopy`.
    Restore {
        /// The copy's name.
        copy: String,
        /// The series.
        series: String,
        /// Where recovery stops.
        target: RecoveryTarget,
        /// The operation, by which a repeated command recognizes its own copy.
        operation: String,
    },
    /// Restores to the end of the archive, runs the application's check and deletes the copy. Returns the `DatabaseCopy`.
    Verify {
        /// The series.
        series: String,
    },
    /// Records a successful test restore in the repository. Only the primary writes to it.
    MarkVerified {
        /// The backup's label.
        backup: String,
    },
    /// Starts a copy's server unless it is running. Returns its `CopyEndpoint`.
    OpenCopy {
        /// Its name.
        copy: String,
    },
    /// Deletes a copy, and cancels the job that creates it.
    DeleteCopy {
        /// Its name.
        copy: String,
        /// Spares a complete copy.
        only_incomplete: bool,
    },
    /// Returns the `Activity` of a copy or of the replica.
    ListActivity {
        /// The copy, if any.
        copy: Option<String>,
        /// Older records are ignored.
        since: Timestamp,
    },
    /// Returns every `DatabaseSession`.
    ListSessions,
    /// Cancels a session's statement.
    CancelSession {
        /// The server process.
        pid: i32,
        /// Also closes the session.
        terminate: bool,
    },
    /// Returns the PostgreSQL versions that are installed on the host.
    ListVersions,
    /// Requests the restart of a standby with the unit's current version and settings.
    Restart,
}

/// The state of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JobState {
    /// Not finished.
    Running,
    /// Finished with the command's result.
    Succeeded(Value),
    /// Failed, with the root cause.
    Failed(String),
}

/// Body of `POST /v1/units/{name}/copies/{copy}/open`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OpenCopyRequest {
    /// The copy's data center. Default: that of the latest primary among the copies with the name.
    #[serde(default)]
    pub dc: Option<DcId>,
}

/// A running copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CopyEndpoint {
    /// The copy's data center.
    pub dc: DcId,
    /// Where its server listens for the next three hours.
    #[schema(value_type = String)]
    pub address: std::net::SocketAddr,
    /// The time of its last commit, to within a second.
    #[schema(value_type = String, format = DateTime)]
    pub recovered_until: Timestamp,
}
