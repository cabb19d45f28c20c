//! The `Operation` kind, which records one run of a workflow, and the parameters of the built-in workflows.

pub mod command;
pub mod cutover;
pub mod drill;
pub mod session;
pub mod upgrade;

use std::collections::{BTreeMap, BTreeSet};

use dujiang_types::error::{Code, Problem};
use dujiang_types::ids::{AppId, DcId, Epoch, HostId, RegionId, Revision, UnitId};
use dujiang_types::keys::{RevokeHostKey, RotateKeys};
use dujiang_types::rule::Verdict;
use dujiang_types::scope::{Scope, ScopeLevel};
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::datacenter::DataCenterSpec;
use crate::host::HostSpec;
use crate::resource::Resource;
use crate::resource::access_class::AccessClass;
use crate::resource::diff::FieldChange;
use crate::resource::kind::{AuthzAttributes, Kind, Reference};
use crate::unit::UnitSpec;
use crate::unit::rpo::PotentialDataLoss;

/// The name of the operation event in which a preflight check leaves a note for the requester.
pub const NOTE_EVENT: &str = "note";

/// An `Operation` resource, which records one run of a workflow, such as a move or a restore.
pub type Operation = Resource<OperationSpec, OperationStatus>;

/// The parameters of one type of operation as a Rust type, such as the unit and the destination of a move. An operation
/// stores them in `spec.params`.
pub trait Params: Serialize + DeserializeOwned + ToSchema + Send + Sync + 'static {
    /// The workflow's name, which is the operation's `spec.type`.
    const TYPE: &'static str;

    /// The object that the workflow acts on.
    fn target(&self) -> Target;
}

/// The object of an operation. Requests and approvals are authorized against it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = OperationTarget)]
pub struct Target {
    /// The plural of the target's kind, such as `units`.
    pub kind: String,
    /// The id of the object that the operation acts on.
    pub name: String,
    /// Another data center that the operation affects, such as the destination of a move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dc: Option<DcId>,
}

impl Target {
    /// Creates the target of an operation from the plural of a resource kind, such as `units`, and the resource's id.
    pub fn new(kind: &str, name: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            name: name.to_owned(),
            dc: None,
        }
    }

    fn unit(unit: &UnitId, dc: Option<&DcId>) -> Self {
        Self {
            dc: dc.cloned(),
            ..Self::new(UnitSpec::PLURAL, unit.as_str())
        }
    }

    /// The authorization attributes of an operation on this target.
    pub fn attributes(&self) -> AuthzAttributes {
        let target = Some(format!("{}/{}", self.kind, self.name));
        AuthzAttributes {
            target,
            data_centers: self.dc.iter().cloned().collect(),
            ..AuthzAttributes::default()
        }
    }
}

/// A run of a workflow, such as a move, a failover or a drill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OperationSpec {
    /// The name of the workflow that the operation runs, such as `move`. `GET /v1/workflows` lists the names.
    #[serde(rename = "type")]
    pub kind: String,
    /// The workflow's parameters, which must match the schema of that workflow.
    #[schema(value_type = BTreeMap<String, Value>)]
    pub params: Value,
    /// The object on which the operation acts. The server derives it from the parameters.
    #[serde(default)]
    pub target: Target,
    /// Set by the server: the authenticated requester, or `controller`.
    #[serde(default)]
    pub requested_by: String,
}

impl OperationSpec {
    /// Builds the spec of an operation that runs the workflow of `params`, and derives the target from the parameters.
    /// The requester stays empty until [`Self::by`] sets it.
    pub fn new<P: Params>(params: &P) -> Self {
        let json = serde_json::to_value(params).expect("parameters serialize to JSON");
        Self {
            kind: P::TYPE.to_owned(),
            params: json,
            target: params.target(),
            requested_by: String::new(),
        }
    }

    /// Returns this spec with `requester` recorded as the user or controller that requested the operation.
    #[must_use]
    pub fn by(self, requester: &str) -> Self {
        Self {
            requested_by: requester.to_owned(),
            ..self
        }
    }

    /// True if this is a run of `P`'s workflow.
    pub fn is<P: Params>(&self) -> bool {
        self.kind == P::TYPE
    }

    /// Decodes the operation's parameters as `P`; `None` if the operation runs another workflow, or its parameters
    /// cannot be decoded.
    pub fn parse<P: Params>(&self) -> Option<P> {
        self.is::<P>()
            .then(|| dujiang_types::tolerant::from_value(&self.params).ok())?
    }

    /// The `unit` parameter, if the workflow has one.
    pub fn unit(&self) -> Option<UnitId> {
        UnitId::new(self.params["unit"].as_str()?).ok()
    }
}

impl Kind for OperationSpec {
    type Status = OperationStatus;

    const KIND: &'static str = "Operation";
    const PLURAL: &'static str = "operations";
    const SHORT_NAMES: &'static [&'static str] = &["op", "ops"];
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Type", "/spec/type"),
        ("Target", "/spec/target/name"),
        ("State", "/status/state"),
        ("Step", "/status/step/name"),
        ("Requester", "/spec/requested_by"),
    ];
    const RELATED: &'static [&'static str] = &[UnitSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Any;
    const ACCESS: AccessClass = AccessClass::Platform;
    const OUTLIVES_SCOPE: bool = true;
    const WRITABLE: bool = false;
    const DELETABLE_IF_CORRUPT: bool = true;

    fn initial_status(&self, _now: Timestamp) -> OperationStatus {
        OperationStatus::default()
    }

    fn references(operation: &Operation) -> Vec<Reference> {
        if operation.status.state.is_finished() {
            return Vec::new();
        }

        let unit = operation.spec.unit();
        unit.iter()
            .map(|unit| Reference::to::<UnitSpec>("spec.params.unit", unit.as_str()))
            .collect()
    }

    fn check_deletion(operation: &Operation) -> Result<(), Problem> {
        let reason = if operation.status.state.is_finished() {
            "is a record and cannot be deleted; it moves to the archive by itself"
        } else {
            "is in progress; wait for it to finish or cancel it"
        };
        Err(Problem::new(
            Code::Rejected,
            format!("{} {reason}", operation.name()),
        ))
    }

    fn attributes(operation: &Operation) -> AuthzAttributes {
        AuthzAttributes {
            requested_by: Some(operation.spec.requested_by.clone()),
            ..operation.spec.target.attributes()
        }
    }
}

/// The lifecycle state of an operation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum OperationState {
    /// The operation does not start until a second person approves it.
    Awaiting,
    /// The operation is ready to run, but its first step has not started.
    #[default]
    Pending,
    /// The operation is running a step, or is undoing a step in a rollback.
    Running,
    /// All steps completed.
    Succeeded,
    /// A step failed, or none started in time. The last event gives the reason.
    Failed,
    /// An approver rejected the operation. Nothing was changed.
    Rejected,
    /// The operation was withdrawn, was not approved in time, or was cancelled and rolled back.
    Cancelled,
}

impl OperationState {
    /// Whether the operation has ended: it has succeeded, failed, been rejected or been cancelled.
    pub fn is_finished(self) -> bool {
        self == Self::Succeeded || self.is_unsuccessful()
    }

    /// True for the terminal states other than [`Self::Succeeded`].
    pub fn is_unsuccessful(self) -> bool {
        matches!(self, Self::Failed | Self::Rejected | Self::Cancelled)
    }

    /// The state's name as the API and the metrics show it, such as `running`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Awaiting => "awaiting",
            Self::Pending => "pending",
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Rejected => "rejected",
            Self::Cancelled => "cancelled",
        }
    }
}

/// The stored progress of an operation, such as its state, current step and event log. The operation resumes from this
/// status after a crash.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OperationStatus {
    /// Whether the operation awaits approval, is pending, is running, or has ended, and with which result.
    pub state: OperationState,
    /// The event log, oldest first.
    pub events: Vec<OperationEvent>,
    /// The required or granted approval, if the operation needs one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval: Option<Approval>,
    /// The application that the operation changes, if the target is another resource, such as the pipeline of a rollout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub destination: Option<Destination>,
    /// The step being run or undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<CurrentStep>,
    /// No further step runs until the operation is resumed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// Why the operation undoes its steps: the cancellation or the error that caused the rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub abort: Option<String>,
    /// The user whose cancellation causes the rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancelled_by: Option<String>,
    /// The progress or the result that the workflow has recorded. Its format depends on the workflow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<Value>,
}

/// The application to which an operation delivers a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Destination {
    /// The id of the application, which may not exist yet.
    pub application: AppId,
    /// The environment of the application.
    pub environment: Scope,
}

impl OperationStatus {
    /// Appends an event to the operation's log. The event repeats the unit's epoch from the previous event, or has
    /// epoch 0 if it is the first.
    pub fn log(&mut self, name: &str, reason: impl Into<String>, at: Timestamp) {
        let epoch = self.events.last().map_or_default(|event| event.epoch);
        let name = name.to_owned();
        let reason = reason.into();
        self.events.push(OperationEvent {
            name,
            at,
            epoch,
            reason,
            rules: Vec::new(),
        });
    }

    /// Sets the state. A finished operation has no current step and is not paused.
    pub fn set_state(&mut self, state: OperationState) {
        self.state = state;
        if state.is_finished() {
            self.step = None;
            self.paused = false;
        }
    }

    /// Logs an event and marks the operation as failed, without a rollback.
    pub fn fail(&mut self, event: &str, reason: impl Into<String>, at: Timestamp) {
        self.finish(OperationState::Failed, event, reason, at);
    }

    /// Logs an event and sets a terminal state, without a rollback.
    pub fn finish(
        &mut self,
        state: OperationState,
        event: &str,
        reason: impl Into<String>,
        at: Timestamp,
    ) {
        self.log(event, reason, at);
        self.set_state(state);
    }
}

/// The workflow step that an operation is running or undoing, with the time from which the step's timeout counts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CurrentStep {
    /// The step's name.
    pub name: String,
    /// Start of the step's timeout. Wall clock, because it must survive a change of leader.
    #[schema(value_type = String, format = DateTime)]
    pub since: Timestamp,
    /// True from the point of no return on: the operation can no longer be paused or cancelled.
    pub irreversible: bool,
}

/// The four-eyes approval of an operation: what the approver is shown, the deadline, and who has approved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Approval {
    /// Every field that the operation changes, by path.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub changes: BTreeMap<String, FieldChange>,
    /// The data that the operation may lose, as known at the time of the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_loss: Option<PotentialDataLoss>,
    /// The deadline for approving.
    #[schema(value_type = String, format = DateTime)]
    pub expires_at: Timestamp,
    /// The approver, who is never the requester.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

/// An operation, with a secret that is returned only once.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct OperationResponse {
    /// The operation that the request concerned, with its current status.
    #[serde(flatten, deserialize_with = "dujiang_types::tolerant::deserialize")]
    pub operation: Operation,
    /// One share of a user's one-time password. Requester and approver each get one, so neither can sign in as the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_share: Option<String>,
}

/// An entry of an operation's event log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OperationEvent {
    /// `requested`, `approved`, `failed`, a unit's new phase, or a name chosen by the workflow.
    pub name: String,
    /// The wall-clock time at which the event was logged.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// The unit's epoch, or 0 if the operation has no unit.
    pub epoch: Epoch,
    /// One sentence that explains what happened, or why.
    pub reason: String,
    /// The result of each safety rule that was evaluated for the decision that this event records.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<Verdict>,
}

/// The description of one workflow, with its parameters and steps, as `GET /v1/workflows` lists it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WorkflowInfo {
    /// The workflow's name, which an operation gives as its `spec.type` to run the workflow.
    #[serde(rename = "type")]
    pub kind: String,
    /// True if clients can request this workflow with `POST /v1/operations`.
    pub requestable: bool,
    /// The permission that is needed to request this workflow.
    pub action: Option<String>,
    /// JSON Schema of `spec.params`.
    pub schema: Value,
    /// The workflow's steps; empty if another process defines and runs the steps.
    pub steps: Vec<StepInfo>,
}

/// The description of one step of a workflow: its name, its timeout, and whether it is the point of no return.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StepInfo {
    /// The step's name.
    pub name: String,
    /// The step's timeout in seconds.
    pub timeout_s: Option<u64>,
    /// True if this step is the workflow's point of no return, from which the operation can no longer be paused or
    /// cancelled.
    pub irreversible: bool,
}

/// Defines parameter structs, each with its workflow's name and target.
#[macro_export]
macro_rules! params {
    ($($(#[$doc:meta])* $name:ident = $kind:literal, |$params:ident| $target:expr, $fields:tt)*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, ::serde::Serialize, ::serde::Deserialize, ::utoipa::ToSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name $fields

        impl $crate::operation::Params for $name {
            const TYPE: &'static str = $kind;

            fn target(&self) -> $crate::operation::Target {
                let $params = self;
                $target
            }
        }
    )*};
}

params! {
    /// Moves a unit's primary to another data center without losing a request.
    Move = "move", |params| Target::unit(&params.unit, Some(&params.to)), {
        /// The unit whose primary is moved.
        pub unit: UnitId,
        /// The data center that becomes the unit's home.
        pub to: DcId,
    }
    /// Replaces a lost primary by a standby in another data center. Only the controller starts it. If the election
    /// keeps the unit's home, the operation's type becomes `restart-primary`.
    Failover = "failover", |params| Target::unit(&params.unit, None), {
        /// The unit to act on.
        pub unit: UnitId,
        /// The unit's home before the failover.
        pub from: DcId,
    }
    /// Starts a unit's primary again in the same data center, after a shutdown, a crash or an expired lease. The first
    /// event gives the cause. Only the controller starts it.
    RestartPrimary = "restart-primary", |params| Target::unit(&params.unit, None), {
        /// The unit whose primary is started again.
        pub unit: UnitId,
        /// The unit's home before and after the restart.
        pub dc: DcId,
    }
    /// Promotes a replica that is not proven to hold every acknowledged commit. Requires approval.
    ForcePromote = "force-promote", |params| Target::unit(&params.unit, Some(&params.to)), {
        /// The unit whose replica is promoted by force.
        pub unit: UnitId,
        /// The data center of the replica that is promoted to primary.
        pub to: DcId,
    }
    /// Suspends synchronous replication until a standby returns. Requires approval.
    SuspendSync = "suspend-sync", |params| Target::unit(&params.unit, None), {
        /// The unit to act on.
        pub unit: UnitId,
    }
    /// Resets a unit's flap counter, which re-enables automatic failover.
    AllowFailover = "allow-failover", |params| Target::unit(&params.unit, None), {
        /// The unit to act on.
        pub unit: UnitId,
    }
    /// Declares that the data which a unit lost in promotions without proof has been corrected. This ends the warning
    /// about the loss.
    AcknowledgeLoss = "acknowledge-loss", |params| Target::unit(&params.unit, None), {
        /// The unit whose lost data has been corrected.
        pub unit: UnitId,
        /// How the lost data was corrected. This text is recorded in the operation's evidence report.
        pub reason: String,
    }
    /// Instructs an agent to replace its standby by a copy of the primary. The replica's health shows the outcome.
    RequestRebuild = "request-rebuild", |params| Target::unit(&params.unit, Some(&params.dc)), {
        /// The unit whose standby is rebuilt.
        pub unit: UnitId,
        /// The data center of the standby that is rebuilt.
        pub dc: DcId,
    }
    /// Stops directing new clients to a data center. Open connections are still served.
    Drain = "drain", |params| Target::new(DataCenterSpec::PLURAL, params.dc.as_str()), {
        /// The data center to which no new clients are to be directed.
        pub dc: DcId,
    }
    /// Stops placing replicas and instances on a host.
    CordonHost = "cordon-host", |params| Target::new(HostSpec::PLURAL, params.host.as_str()), {
        /// The host to act on.
        pub host: HostId,
    }
    /// Returns a cordoned or drained host to service.
    UncordonHost = "uncordon-host", |params| Target::new(HostSpec::PLURAL, params.host.as_str()), {
        /// The host to act on.
        pub host: HostId,
    }
    /// Moves a host's replicas to other hosts without failing a request.
    DrainHost = "drain-host", |params| Target::new(HostSpec::PLURAL, params.host.as_str()), {
        /// The host to act on.
        pub host: HostId,
        /// Moves only the primaries and the clients away, as before a reboot. The standbys and instances stay.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub keep_replicas: bool,
    }
    /// Ends the drain of a data center, so that DNS directs clients to the data center again.
    Undrain = "undrain", |params| Target::new(DataCenterSpec::PLURAL, params.dc.as_str()), {
        /// The drained data center that is to receive clients again.
        pub dc: DcId,
    }
    /// Restores the control store from a backup.
    RestoreStore = "restore-store", |params| Target::new("store", &params.revision.to_string()), {
        /// When the backup was taken.
        #[schema(value_type = String, format = DateTime)]
        pub taken_at: Timestamp,
        /// The revision of the control store at which the backup was taken.
        pub revision: Revision,
    }
    /// Recovers the control store from the loss of its quorum, with the data of its last surviving member. Requires
    /// approval.
    RecoverStore = "recover-store", |params| Target::new("store", params.from.as_str()), {
        /// The host of the surviving etcd member.
        pub from: HostId,
        /// The requester's reason for recovering the control store from its last surviving member.
        pub reason: String,
    }
    /// Adds a host's etcd member to the cluster again, after it has lost or damaged its data.
    RepairMember = "repair-member", |params| Target::new(HostSpec::PLURAL, params.host.as_str()), {
        /// The host whose etcd member is added to the cluster again.
        pub host: HostId,
    }
    /// Makes all units serve without lost hosts, by forced promotion and suspended synchronous replication. Requires approval.
    RecoverUnits = "recover-units", |_params| Target::new("platform", "all"), {
        /// The hosts that are lost, and without which the units must serve. None of them may still be reporting.
        pub hosts: BTreeSet<HostId>,
        /// The services, and the applications with members, whose last member shall continue alone.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        pub services: BTreeSet<AppId>,
        /// Whether to replace the object store, and to restore all buckets and volumes from their last backups.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub restore_files: bool,
    }
    /// Replaces an object store that has lost its majority, and restores all buckets and volumes. Part of `recover-units`.
    RecoverFiles = "recover-files", |_params| Target::new("platform", "files"), {
        /// The hosts that are lost.
        pub hosts: BTreeSet<HostId>,
    }
    /// Moves every unit whose `spec.home` is in a region back to that data center, one at a time.
    Failback = "failback", |params| Target::new("platform", params.region.as_ref().map_or("all", RegionId::as_str)), {
        /// The region whose units are moved back to their preferred homes. If absent, the units of all regions are
        /// moved back.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub region: Option<RegionId>,
    }
    /// Creates, updates, resets or deletes a user after approval.
    ChangeUser = "change-user", |params| Target::new("users", &params.user), {
        /// The name of the user account that is created, updated, reset or deleted.
        pub user: String,
        /// The change that is applied once the operation is approved.
        pub change: UserChange,
    }
    /// Creates or updates a resource after approval.
    Apply = "apply", |params| Target::new(&params.kind, &params.object), {
        /// The kind of the resource that is created or updated, as its plural name, such as `applications`.
        pub kind: String,
        /// The resource's id.
        pub object: String,
        /// The requested document, with its secrets encrypted.
        #[schema(value_type = BTreeMap<String, Value>)]
        pub document: Value,
        /// The resource's `UID/GENERATION` at the time of the request, if it existed. A later change rejects the operation.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub base: Option<String>,
    }
    /// Deletes a resource after approval.
    Delete = "delete", |params| Target::new(&params.kind, &params.object), {
        /// The kind of the resource that is deleted, as its plural name, such as `applications`.
        pub kind: String,
        /// The resource's id.
        pub object: String,
        /// The resource's UID at the time of the request. The operation is rejected if another resource has taken the
        /// name since.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub uid: Option<String>,
    }
    /// Makes a join token usable after approval, so that a new host can join the platform with the token.
    Join = "join", |params| Target::new(HostSpec::PLURAL, params.host.as_str()), {
        /// The host that may join the platform with the token.
        pub host: HostId,
        /// The id of the join token that starts to work once the operation is approved.
        pub token: String,
    }
    /// Issues an operator certificate to its requester, as `status.result`. Requires approval by another operator.
    CertifyOperator = "certify-operator", |params| Target::new("users", &params.operator), {
        /// The name of the user who requests the operator certificate, and to whom the certificate is issued.
        pub operator: String,
        /// Validity in days from the approval, at most 90.
        pub days: u16,
        /// A PEM certificate signing request for a key that only the requester has.
        pub request: String,
    }
}

impl CertifyOperator {
    /// The longest validity of an operator certificate in days, which bounds the use of a stolen certificate.
    pub const DAYS_MAX: u16 = 90;

    /// The lifetime of a certificate that is valid for `days`.
    pub fn lifetime(days: u16) -> std::time::Duration {
        std::time::Duration::from_secs(u64::from(days) * 24 * 60 * 60)
    }
}

impl Params for RotateKeys {
    const TYPE: &'static str = "rotate-keys";

    fn target(&self) -> Target {
        Target::new("keys", "root")
    }
}

impl Params for RevokeHostKey {
    const TYPE: &'static str = "revoke-host-key";

    fn target(&self) -> Target {
        Target::new(HostSpec::PLURAL, self.host.as_str())
    }
}

/// The label with which a recovery or a failback marks the operations that it starts. Its value is the parent's name.
pub const PARENT_LABEL: &str = "parent";

/// The `status.result` of an operation that withdraws a data center from DNS (drain), or advertises the data center
/// again (undrain).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainResult {
    /// The seconds for which DNS resolvers may still send clients according to an earlier response; 0 if the platform
    /// serves no DNS.
    pub ttl_s: u16,
    /// All data centers that are drained after this operation.
    pub drained: Vec<DcId>,
    /// False if the data center was already in the requested state.
    pub changed: bool,
}

/// The change of a user account that a `change-user` operation applies after approval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "to", rename_all = "kebab-case")]
pub enum UserChange {
    /// Creates the user, or replaces an existing user's display name, roles and disabled flag.
    Set {
        /// Whether the change must create the user. If true, the user must not exist yet.
        new: bool,
        /// The display name.
        display: String,
        /// The roles that the user holds after the change.
        roles: BTreeSet<String>,
        /// Whether the account is disabled after the change, so that the user cannot sign in.
        disabled: bool,
        /// A service account, which has tokens and no password.
        service: bool,
        /// The user's new name at the OIDC provider. An empty name removes the stored name.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        provider_name: Option<String>,
        /// The user's access at the time of the request. The change is rejected if it has changed since.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        was: Option<UserAccess>,
    },
    /// Replaces all of the user's credentials by a one-time password.
    Reset,
    /// Deletes the user.
    Delete,
}

/// A user's roles and disabled flag at the time when a change was requested. The approved change is rejected if they
/// have changed since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserAccess {
    /// The roles that the user held when the change was requested.
    pub roles: BTreeSet<String>,
    /// True if the user cannot sign in.
    pub disabled: bool,
}
