//! The schema of an evidence report.

use std::collections::BTreeMap;

pub use dujiang_types::rule::Verdict;
use dujiang_types::{DcId, Epoch, UnitId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::Digest;

/// The name and version of the evidence format, which every report states in [`Report::format`]. A report with another
/// value is refused.
pub const FORMAT: &str = "dujiang-evidence/1";

/// The evidence of one move, failover, drill, reconciliation or other operation, which the platform signs for auditors.
/// Timestamps are wall clock, and durations are their differences unless stated otherwise.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Report {
    /// The version of the report's format, which is always [`FORMAT`].
    pub format: String,
    /// The report's unique id: the name of the operation that it covers, or `drill-...` for a drill.
    pub id: String,
    /// The name of the Dujiang platform on which the reported event took place.
    pub platform: String,
    /// Whether the report covers a move, a failover, a drill, a reconciliation or another operation.
    pub kind: Kind,
    /// A title, such as `move of unit-1 to chengdu-2`.
    pub subject: String,
    /// How the move, failover, drill or other operation ended.
    pub outcome: Outcome,
    /// The explanation of why the operation or drill has this outcome.
    pub conclusion: String,
    /// The time at which the reported operation or drill began.
    #[schema(value_type = String, format = DateTime)]
    pub started_at: Timestamp,
    /// The time at which the reported operation or drill ended.
    #[schema(value_type = String, format = DateTime)]
    pub ended_at: Timestamp,
    /// Creation time of the report.
    #[schema(value_type = String, format = DateTime)]
    pub created_at: Timestamp,
    /// Who requested the operation. The server always sets this field itself.
    #[serde(default)]
    pub requested_by: String,
    /// The people who approved the operation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub approved_by: Vec<String>,
    /// One section for each unit that the event affected, with the unit's timeline and recovery times.
    pub units: Vec<UnitReport>,
    /// For each safety rule that was checked, whether the rule held during the event.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<Verdict>,
    /// The quantities that were measured during the event, each with its limit if it has one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub measurements: Vec<Measurement>,
    /// What the workload's clients observed, such as the numbers of sent and failed requests; `None` if no workload
    /// ran.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<Load>,
    /// The result of the application's checker, which shows whether any acknowledged write was lost; `None` if no
    /// checker ran.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verification: Option<Verification>,
    /// Caveats, and anything that could not be observed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remarks: Vec<String>,
    /// Operations that the event caused; each has its own report.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operations: Vec<String>,
    /// The versions of the software involved, by component, such as `dujiang` or `postgresql@chengdu-1`.
    pub versions: BTreeMap<String, String>,
    /// The id and digest of the preceding report, which chain the reports so that a removal is detected; `None` for the
    /// first report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Link>,
}

/// The kind of event that an evidence report covers, such as a move, a failover or a drill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = EvidenceKind)]
pub enum Kind {
    /// The report covers a planned change of a unit's home data center.
    Move,
    /// The report covers a failover or a forced promotion. Version 0.1 also gave this kind to the restart of a primary
    /// in the same data center, and to the suspension of synchronous replication.
    Failover,
    /// The report covers a drill: a deliberate failure under load, followed by a check that nothing was lost.
    Drill,
    /// The report covers a reconciliation: a comparison of imported data with its source.
    Reconciliation,
    /// The report covers an operation that has no kind of its own here, such as a restore or an upgrade.
    Operation,
}

/// How the operation or drill that an evidence report covers has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// The operation or drill completed, and met its objectives.
    Succeeded,
    /// The operation or drill did not complete, or missed an objective.
    Failed,
    /// An approver rejected the request for the operation, so the operation did not run.
    Rejected,
    /// The operation was withdrawn, was not approved in time, or was cancelled and rolled back.
    Cancelled,
}

/// The section of a report about one unit.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct UnitReport {
    /// The unit that these results describe.
    pub unit: UnitId,
    /// The unit's home data center before the event.
    pub from: Option<DcId>,
    /// The unit's home data center after the event.
    pub to: Option<DcId>,
    /// The unit's epoch after the event.
    pub epoch: Option<Epoch>,
    /// The steps that the unit went through during the event, such as detection and promotion, oldest first.
    pub timeline: Vec<TimelineEvent>,
    /// Recovery time by layer: milliseconds from the beginning until the layer served again.
    pub recovery_ms: BTreeMap<Layer, f64>,
    /// Statistics of the unit's requests during the event, as the gateways saw them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<Requests>,
}

/// One step on a unit's timeline in an evidence report, such as the detection of a failure or a promotion.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TimelineEvent {
    /// The wall-clock time at which this step occurred.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// How long after the beginning of the reported event this step occurred, in milliseconds.
    pub after_ms: f64,
    /// The layer of the platform in which the event occurred.
    pub layer: Layer,
    /// The event's name: `detected`, `fenced`, `promoted`, `published`, `first success`, or the name of the phase that
    /// the unit entered.
    pub name: String,
    /// One sentence that describes what happened in this step.
    pub detail: String,
}

/// Layers of the platform, in the order a recovery passes them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Layer {
    /// The control plane, which detects a failure and decides where a unit runs.
    Control,
    /// The databases, where the old primary is fenced and a standby is promoted.
    Data,
    /// The gateways, which route requests to the new primary.
    Access,
    /// The application, which answers requests again.
    Application,
}

impl Layer {
    /// All layers of the platform, in the order in which they return to service after a failure.
    pub const ALL: [Self; 4] = [Self::Control, Self::Data, Self::Access, Self::Application];

    /// The layer's name in lower case.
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
    /// The number of requests that gateways queued during the cutover, including any that then failed.
    pub held: u64,
    /// The longest time that a gateway queued a request, in milliseconds.
    pub longest_hold_ms: f64,
    /// The number of the unit's requests that got a 5xx response, counted from ten seconds before the new epoch.
    pub failed: u64,
    /// The number of gateways that reported statistics. The other gateways were idle or unreachable.
    pub gateways: u32,
}

/// A quantity that an evidence report states, such as a recovery time, with the largest allowed value if there is one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Measurement {
    /// The name of the measured quantity, as the evidence report shows it.
    pub name: String,
    /// The measured value, expressed in the measurement's `unit`.
    pub value: f64,
    /// The unit of measurement, such as `ms` or `requests`.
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

/// The section of an evidence report with what the workload's clients observed: the numbers of sent, acknowledged and
/// failed requests, and the digest of their journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Load {
    /// The number of requests that the workload's clients sent.
    pub sent: u64,
    /// The number of reads and writes for which the workload's clients received a successful response.
    pub acknowledged: u64,
    /// The number of requests that failed, as the workload's clients saw it.
    pub failed: u64,
    /// The digest of the journal in which the clients recorded every request and response. It ties that file to the
    /// signed report.
    pub journal: Digest,
    /// The size of the clients' request and response journal, in bytes.
    pub journal_bytes: u64,
}

/// The result of comparing a workload's writes with the database: an acknowledged write must exist exactly once, a
/// rejected write must not exist, and a write with an unknown outcome may exist at most once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Verification {
    /// The number of writes that were acknowledged to a client and are in the database.
    pub acknowledged: u64,
    /// The number of writes that were rejected and are, correctly, not in the database.
    pub rejected: u64,
    /// The number of writes whose outcome the client did not learn.
    pub unknown: u64,
    /// The number of violations that the application's checker found. RPO 0 requires no violations and no lost writes.
    pub violations: u64,
    /// The number of acknowledged writes that a forced promotion has lost and that loss manifests list. They are not
    /// violations.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub lost: u64,
    /// Descriptions of the first few violations that were found.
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

/// The reference from an evidence report to the preceding report. These references form a hash chain, which reveals
/// removed or modified reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Link {
    /// The id of the preceding report. Empty if the control store was restored from a backup without reports.
    pub id: String,
    /// The digest of the preceding report's signed payload.
    pub digest: Digest,
    /// When the control store was last restored. The hash chain branches at a restore, because the archive keeps the
    /// reports that were written after the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub restored_at: Option<Timestamp>,
}

/// A list of evidence reports with the public key that verifies them, as `GET /v1/evidence` returns it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct EvidenceList {
    /// The summaries of the listed evidence reports, newest first.
    pub items: Vec<EvidenceSummary>,
    /// The months for which the archive holds further reports. Filled only if the request asked for these months.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub archived_months: Vec<String>,
    /// The platform's public key, in PEM, with which the reports' signatures can be verified.
    pub key: String,
    /// The fingerprint of the verification key.
    pub fingerprint: String,
}

/// The main fields of an evidence [`Report`], such as its title and outcome, as a list of reports shows them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct EvidenceSummary {
    /// The report's id.
    pub id: String,
    /// Whether the report covers a move, a failover, a drill, a reconciliation or another operation.
    pub kind: Kind,
    /// The report's title, such as `move of unit-1 to chengdu-2`.
    pub subject: String,
    /// How the operation that the report covers ended.
    pub outcome: Outcome,
    /// The time at which the reported operation or drill began.
    #[schema(value_type = String, format = DateTime)]
    pub started_at: Timestamp,
    /// Who requested the operation that the report covers.
    pub requested_by: String,
    /// The digest of the report's signed content, by which the next report in the hash chain refers to this report.
    pub digest: Digest,
}
