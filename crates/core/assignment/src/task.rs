//! Tasks: the only way in which the control plane makes a host do something once.
//!
//! Messages can be lost and the leader can change, but the work must not be repeated and its outcome must not be lost:
//!
//! 1. The control plane stores the task, which then appears in the host's assignment.
//! 2. The host starts the task once, and includes the task's state in every [`WorkReport`].
//! 3. The control plane removes the task to acknowledge the outcome.
//!
//! For example, a backup of unit-1 finishes in chengdu-1 at 02:10, while the leader is down. The agent keeps reporting
//! the success. A new leader finds the stored task and reads that outcome, so no second backup starts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use dujiang_api::operation::command::CommandRequest;
use dujiang_api::operation::drill::HostFault;
use dujiang_api::operation::session::SessionRequest;
use dujiang_api::unit::readiness::PreflightCheck;
use dujiang_database::command::Command;
use dujiang_database::import::DumpTask;
use dujiang_database::report::DatabaseReport;
use dujiang_types::{AppId, HostId, OperationId, Scope, UnitId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::member_task::MemberTask;
use crate::storage::StorageReport;
use crate::volume_task::VolumeTask;

/// The stored record of a task. It contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// The ID of this execution of the task. A retry of the task has another ID.
    pub id: String,
    /// The hosts that run the task.
    pub hosts: BTreeSet<HostId>,
    /// The work that each of the hosts does.
    pub work: Work,
    /// The operation to which the task belongs. The task ends when that operation ends or rolls back. A task without an
    /// operation expires instead.
    pub operation: Option<OperationId>,
    /// Distinguishes the successive tasks of one operation, for example by the name of the step.
    pub label: String,
    /// When the task was stored.
    pub created_at: Timestamp,
}

/// The work that a task asks a host to do once, such as a database command, a build or a drill's fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Work {
    /// Runs a command on a replica. The command's documentation gives the result.
    Database {
        /// The unit on whose replica the command runs.
        unit: UnitId,
        /// The database command that the replica's agent runs, such as a backup.
        command: Command,
    },
    /// Imports or exports a dump on a unit's primary. Its result is a `DumpReport`.
    Dump(DumpTask),
    /// Backs up or restores a volume.
    Volume(Box<VolumeTask>),
    /// Backs up, restores or loads the data of a service.
    Member(Box<MemberTask>),
    /// Runs a command with an application's bindings. Both its progress and its result are a `CommandOutput`.
    Command(Box<CommandRequest>),
    /// Connects a user to a sandbox. Its progress is `true` while the user may connect, and its result is the exit code.
    Session(Box<SessionRequest>),
    /// Runs a preflight check. Its progress is a sentence, and its result the `Findings`.
    Preflight(PreflightCheck),
    /// Makes the host cause a deliberate fault for a drill.
    Fault(HostFault),
    /// Kills the host's processes of one environment, and keeps them down until the task is withdrawn. While they are
    /// down, the task's progress is the list of their names. The task succeeds when its time is up.
    Outage {
        /// The environment whose instances, replicas, caches and members are killed.
        environment: Scope,
        /// Seconds after which the host ends the outage without being told to.
        seconds: u32,
    },
    /// Returns the `BuildInfo` of each installed version of Dujiang that can run on the host.
    ListBuilds,
    /// Makes the host run an installed version of Dujiang. It succeeds once the restarted processes are ready.
    SwitchVersion {
        /// The installed version of Dujiang that the host is to run.
        version: String,
        /// The names of the instances whose readiness the version switch does not wait for.
        unready: BTreeSet<String>,
    },
    /// Adds the host's etcd member to the cluster again, with fresh data, unless the member already votes. The task
    /// ends when the member votes.
    RepairMember,
    /// Returns the commit at the head of a pipeline's branch. The task's input is the `Repository`.
    ResolveBranch {
        /// The pipeline for which the host looks up the latest commit of the Git branch.
        pipeline: AppId,
    },
    /// Builds a commit. The task's input is a `BuildRequest`, and both its progress and its result are a `BuildProgress`.
    Build {
        /// The pipeline for which the commit is built.
        pipeline: AppId,
        /// The operation of the pipeline run to which this build belongs.
        run: OperationId,
        /// The Git commit whose source is built.
        commit: String,
    },
}

impl Work {
    /// Whether the task starts over if the agent restarts before the task has an outcome. If not, such a restart fails
    /// the task.
    pub fn is_repeatable(&self) -> bool {
        match self {
            // By then, the process ID may be that of another session.
            Self::Database { command, .. } => !matches!(command, Command::CancelSession { .. }),
            Self::Command(_)
            | Self::Session(_)
            | Self::Volume(_)
            | Self::Member(_)
            | Self::Preflight(_)
            | Self::Fault(_)
            | Self::Outage { .. }
            | Self::RepairMember => false,
            // The runner recognizes a run that it has started before.
            Self::ResolveBranch { .. }
            | Self::Build { .. }
            | Self::Dump(_)
            | Self::ListBuilds
            | Self::SwitchVersion { .. } => true,
        }
    }
}

/// The state of a task on one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TaskState {
    /// The task cannot start yet, for this reason.
    Blocked(String),
    /// The task is running. The value is its progress, or null.
    Running(Value),
    /// The task has succeeded, with this result.
    Succeeded(Value),
    /// The task has failed, with this root cause.
    Failed(String),
}

impl TaskState {
    /// Whether the task has succeeded or failed. Such a state never changes again.
    pub fn is_finished(&self) -> bool {
        matches!(self, Self::Succeeded(_) | Self::Failed(_))
    }
}

/// Body of `POST /v1/agents/{host}/assignment/report`, which an agent sends to every control server when it changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkReport {
    /// The session identifier of the agent's other reports. This work report is valid only while the reports of that
    /// session are fresh.
    pub session: String,
    /// Sequence number within the session. Reordered reports are ignored.
    pub sequence: u64,
    /// The assigned tasks that the agent has received, by ID.
    pub tasks: BTreeMap<String, Arc<TaskState>>,
    /// The reports of the host's open replicas. These reports reflect the effects of all finished `tasks`.
    pub databases: BTreeMap<UnitId, DatabaseReport>,
    /// The report of the host's S3 gateway, if the host belongs to the object store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<Arc<StorageReport>>,
    /// The IP addresses of the host's interfaces; `None` if the agent does not know them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addresses: Option<BTreeSet<IpAddr>>,
}

impl WorkReport {
    /// Maximum size of one task's outcome as JSON. The largest is a database's `Activity`.
    pub const OUTCOME_BYTES_MAX: usize = 24 << 20;
    /// Maximum size of a report as JSON.
    pub const BYTES_MAX: usize = 64 << 20;
}
