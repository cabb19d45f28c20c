//! The schema of an evidence report.

use std::collections::BTreeMap;

pub use dujiang_types::rule::Verdict;
use dujiang_types::{DcId, Epoch, UnitId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::Digest;

/// The value of [`Report::format`].
pub const FORMAT: &str = "dujiang-evidence/1";

/// The record of one move, failover or drill. Timestamps are wall clock, and durations are their differences
/// unless stated otherwise.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Report {
    /// [`FORMAT`].
    pub format: String,
    /// The operation's name, or `drill-...`.
    pub id: String,
    /// The platform's name.
    pub platform: String,
    /// The kind of event.
    pub kind: Kind,
    /// A title, such as `move of unit-1 to chengdu-2`.
    pub subject: String,
    /// How the run ended.
    pub outcome: Outcome,
    /// The reason for the outcome.
    pub conclusion: String,
    /// Start of the event.
    #[schema(value_type = String, format = DateTime)]
    pub started_at: Timestamp,
    /// End of the event.
    #[schema(value_type = String, format = DateTime)]
    pub ended_at: Timestamp,
    /// Creation time of the report.
    #[schema(value_type = String, format = DateTime)]
    pub created_at: Timestamp,
    /// The requester; always set by the server.
    #[serde(default)]
    pub requested_by: String,
    /// The approvers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub approved_by: Vec<String>,
    /// The affected units.
    pub units: Vec<UnitReport>,
    /// The verdicts of the safety rules.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<Verdict>,
    /// Measurements with their limits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub measurements: Vec<Measurement>,
    /// Client-side results of the workload, if one ran.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<Load>,
    /// The result of the application's checker, which proves the recovery point.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verification: Option<Verification>,
    /// Caveats, and anything that could not be observed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remarks: Vec<String>,
    /// Operations that the event caused; each has its own report.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operations: Vec<String>,
    /// Component versions: `dujiang`, `postgresql@chengdu-1`, ...
    pub versions: BTreeMap<String, String>,
    /// The preceding report in the hash chain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Link>,
}

/// The kind of event that a report covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = EvidenceKind)]
pub enum Kind {
    /// A planned move.
    Move,
    /// A failover.
    Failover,
    /// A fault injected under load.
    Drill,
    /// A comparison of imported data with its source.
    Reconciliation,
    /// Any other workflow.
    Operation,
}

/// The outcome of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// Completed and met its objectives.
    Succeeded,
    /// Did not complete, or missed an objective.
    Failed,
    /// An approver rejected the request.
    Rejected,
    /// Withdrawn, not approved in time, or cancelled and rolled back.
    Cancelled,
}

/// The section of a report about one unit.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct UnitReport {
    /// The unit that these results describe.
    pub unit: UnitId,
    /// Its home before.
    pub from: Option<DcId>,
    /// Its home afterwards.
    pub to: Option<DcId>,
    /// Its epoch afterwards.
    pub epoch: Option<Epoch>,
    /// Events, oldest first.
    pub timeline: Vec<TimelineEvent>,
    /// Recovery time by layer: milliseconds from the beginning until the layer served again.
    pub recovery_ms: BTreeMap<Layer, f64>,
    /// Its requests, as the gateways saw them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<Requests>,
}

/// An entry of a timeline.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TimelineEvent {
    /// Wall-clock time.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// Milliseconds since the report's beginning.
    pub after_ms: f64,
    /// The layer in which it occurred.
    pub layer: Layer,
    /// `detected`, `fenced`, `promoted`, `published`, `first success`, or the phase entered.
    pub name: String,
    /// Details in one sentence.
    pub detail: String,
}

/// Layers of the platform, in the order a recovery passes them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Layer {
    /// Control plane decisions.
    Control,
    /// Database fencing and promotion.
    Data,
    /// Gateway routing.
    Access,
    /// Application responses.
    Application,
}

impl Layer {
    /// All layers, in recovery order.
    pub const ALL: [Self; 4] = [Self::Control, Self::Data, Self::Access, Self::Application];

    /// Its name in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Data => "data",
            Self::Access => "access",
            Self::Application => "application",
        }
    }
}

/// Request statistics of a cutover, summed over all gateways.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Requests {
    /// Requests held and then served by the new home.
    pub held: u64,
    /// The longest hold in milliseconds.
    pub longest_hold_ms: f64,
    /// 5xx responses, counted from ten seconds before the new epoch.
    pub failed: u64,
    /// Gateways that reported; the others were idle or unreachable.
    pub gateways: u32,
}

/// A measured value with an optional limit.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Measurement {
    /// The quantity measured.
    pub name: String,
    /// In the measurement's unit.
    pub value: f64,
    /// Its unit of measurement: `ms`, `requests`.
    pub unit: String,
    /// The largest value allowed, if there is a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<f64>,
}

impl Measurement {
    /// True if there is no limit, or the value is within it.
    pub fn is_within(&self) -> bool {
        self.limit.is_none_or(|limit| self.value <= limit)
    }
}

/// Client-side results of a workload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Load {
    /// Requests sent.
    pub sent: u64,
    /// Writes acknowledged.
    pub acknowledged: u64,
    /// Requests that failed.
    pub failed: u64,
    /// Digest of the clients' request and response journal.
    pub journal: Digest,
    /// Size of that journal.
    pub journal_bytes: u64,
}

/// The result of checking that acknowledged writes exist once, rejected ones never, and unknown ones at most
/// once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Verification {
    /// Writes acknowledged and present.
    pub acknowledged: u64,
    /// Writes rejected and absent.
    pub rejected: u64,
    /// Writes whose outcome the client did not learn.
    pub unknown: u64,
    /// Violations found. RPO 0 requires no violations and no lost writes.
    pub violations: u64,
    /// Acknowledged writes lost by a forced promotion and listed in loss manifests. They are not violations.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub lost: u64,
    /// The first violations.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub examples: Vec<String>,
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// A reference to the preceding report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Link {
    /// Its name; empty if the store was restored from a backup without reports.
    pub id: String,
    /// Digest of its payload.
    pub digest: Digest,
    /// When the store was last restored. The chain branches there, because the archive keeps what followed the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub restored_at: Option<Timestamp>,
}

/// The response of `GET /v1/evidence`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct EvidenceList {
    /// Reports, newest first.
    pub items: Vec<EvidenceSummary>,
    /// The months with further reports in the archive, if they were requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub archived_months: Vec<String>,
    /// The PEM-encoded verification key.
    pub key: String,
    /// Its fingerprint.
    pub fingerprint: String,
}

/// The main fields of a [`Report`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct EvidenceSummary {
    /// The report's id.
    pub id: String,
    /// The kind of event.
    pub kind: Kind,
    /// The title.
    pub subject: String,
    /// How the run ended.
    pub outcome: Outcome,
    /// Start of the event.
    #[schema(value_type = String, format = DateTime)]
    pub started_at: Timestamp,
    /// The requester.
    pub requested_by: String,
    /// Digest of the signed payload.
    pub digest: Digest,
}
