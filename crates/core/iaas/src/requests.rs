//! Parameters of the cloud's workflows, and the bodies of its other endpoints.

use dujiang_api::Kind as _;
use dujiang_api::operation::Target;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::kinds::{PoolSpec, SnapshotSpec};

dujiang_api::params! {
    /// Reverts a machine's root disk or a volume to a snapshot. Later changes are lost.
    RestoreSnapshot = "restore-snapshot", |params| Target::new(SnapshotSpec::PLURAL, &params.snapshot), {
        /// The snapshot to which its machine or volume is reverted.
        pub snapshot: String,
    }
    /// Cancels the deletion of a resource within its retention period.
    Undelete = "undelete", |params| Target::new(&params.kind, &params.object), {
        /// The kind of the deleted resource, as a plural such as `machines`.
        pub kind: String,
        /// The name of the deleted resource.
        pub object: String,
    }
    /// Evacuates a member of a pool's Incus cluster.
    DrainMember = "drain-member", |params| Target::new(PoolSpec::PLURAL, &params.pool), {
        /// The pool whose Incus cluster contains the member.
        pub pool: String,
        /// The name of the Incus cluster member that is evacuated.
        pub member: String,
    }
    /// Records that a member that does not respond is powered off, so that its machines can be restored and run elsewhere.
    FenceMember = "fence-member", |params| Target::new(PoolSpec::PLURAL, &params.pool), {
        /// The pool whose Incus cluster contains the member.
        pub pool: String,
        /// The name of the Incus cluster member that is confirmed to be powered off.
        pub member: String,
    }
    /// Returns a drained member to service, with the machines that it had.
    UndrainMember = "undrain-member", |params| Target::new(PoolSpec::PLURAL, &params.pool), {
        /// The pool whose Incus cluster contains the member.
        pub pool: String,
        /// The name of the drained Incus cluster member that returns to service.
        pub member: String,
    }
}

/// A request to run a command inside a machine, as the body of `POST /v1/machines/{name}/exec`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExecRequest {
    /// The program and its arguments, which are recorded in the audit log. The program runs as root, without standard
    /// input.
    pub command: Vec<String>,
}

/// The exit status and the output of a command that was run inside a machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExecResponse {
    /// The command's exit status.
    pub exit_code: i64,
    /// The first MiB of the command's standard output.
    pub stdout: String,
    /// The first MiB of the command's standard error.
    pub stderr: String,
}
