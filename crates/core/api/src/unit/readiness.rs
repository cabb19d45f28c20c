//! Failover readiness, and the preflight checks with which agents verify it.

use std::fmt;

use dujiang_types::{DcId, UnitId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Whether each unit could fail over to each data center, according to the latest reports, as `GET /v1/readiness`
/// returns it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Readiness {
    /// Time of the evaluation.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// The failover readiness for each combination of a unit and a data center.
    pub candidates: Vec<FailoverReadiness>,
}

/// Whether a unit could fail over to a data center.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FailoverReadiness {
    /// The unit whose failover is checked.
    pub unit: UnitId,
    /// The data center to which the unit would fail over.
    pub dc: DcId,
    /// Whether the data center is the unit's current home.
    pub home: bool,
    /// The result of each readiness check for this data center. The list is empty if the data center is the unit's
    /// current home.
    pub checks: Vec<Check>,
}

impl FailoverReadiness {
    /// Whether every check passed.
    pub fn is_ready(&self) -> bool {
        self.checks.iter().all(|check| check.passed)
    }
}

/// The result of one check of whether a unit could fail over to a data center.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Check {
    /// The precondition of a failover that this check examines.
    pub aspect: Aspect,
    /// Whether the check passed.
    pub passed: bool,
    /// What the readiness check has observed, in one sentence, such as the reason why it failed.
    pub detail: String,
}

/// The condition that one failover readiness check examines, such as the replica's lag or the data center's capacity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Aspect {
    /// The unit is serving and has no operation in progress.
    Unit,
    /// Checks that the replica in the target data center streams from the primary with low lag.
    Replica,
    /// Checks that the replica in the target data center is in the sync set, the standbys that may confirm a commit.
    SyncSet,
    /// Checks that, if the unit's home were lost, a remaining replica could be proven to have every acknowledged
    /// commit.
    NoDataLoss,
    /// Checks that enough data centers are serving, and that the target data center's agent and gateway are reporting.
    DataCenter,
    /// Checks that the target data center has enough database connections, CPU and disk space to run the unit's
    /// primary.
    Capacity,
    /// Checks that every required process in the target data center presents a valid certificate, whose renewal is not
    /// overdue.
    Certificates,
    /// A copy of the replica was promoted and accepted a write.
    TestPromotion,
}

impl fmt::Display for Aspect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A request that an agent check whether a unit could fail over to its data center, as the body of `POST
/// /v1/preflight-checks`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PreflightRequest {
    /// The unit whose failover is checked.
    pub unit: UnitId,
    /// The data center whose agent runs the check.
    pub dc: DcId,
    /// Whether to also promote a copy of the replica.
    pub test_promotion: bool,
}

/// The task in which an agent checks that a unit could fail over to its host, by verifying certificates and optionally
/// promoting a copy of the replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PreflightCheck {
    /// The unit whose failover is checked.
    pub unit: UnitId,
    /// Whether to also promote a copy of the replica.
    pub test_promotion: bool,
}

/// Status of a preflight check, as reported by the agent and returned by `GET /v1/preflight-checks/{id}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PreflightStatus {
    /// Identifier of the check.
    pub id: String,
    /// The unit whose failover is checked.
    pub unit: UnitId,
    /// A sentence that says what the preflight check is doing now.
    pub progress: String,
    /// The results of the preflight check; `None` until the agent has finished the check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub findings: Option<Findings>,
}

/// The results of a preflight check for a failover: the certificates that the agent examined, and the outcome of any
/// test promotion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Findings {
    /// Certificates of the agent, gateway, database and application instances.
    pub certificates: Vec<CertificateStatus>,
    /// Outcome of the test promotion, if requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub test_promotion: Option<TestPromotion>,
}

/// The certificate that a process presented to the agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CertificateStatus {
    /// The process that presented the certificate: `agent`, `gateway`, `database`, or the name of an application's
    /// instance.
    pub process: String,
    /// Expiry time; `None` without a valid certificate.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub not_after: Option<Timestamp>,
    /// When the process's certificate is due for renewal, which is at half of its lifetime.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub renew_at: Option<Timestamp>,
    /// Why the agent could not connect to the process or verify its certificate; `None` on success.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Outcome of promoting a temporary copy of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "outcome", rename_all = "lowercase")]
pub enum TestPromotion {
    /// The temporary copy of the replica was promoted successfully, with these measurements.
    Promoted(PromotionStats),
    /// The test was not started or was cancelled, so it proves nothing.
    Rejected {
        /// The reason why the test promotion was not started or was cancelled.
        reason: String,
    },
    /// The test promotion of a temporary copy of the replica failed.
    Failed {
        /// The reason why the test promotion failed.
        reason: String,
    },
}

/// Measurements of a successful test promotion, by the agent's monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PromotionStats {
    /// The resulting timeline, which a real failover would also use.
    pub timeline: u32,
    /// Size of the copy in bytes.
    pub bytes: u64,
    /// The time taken to copy the replica's data for the test promotion, in milliseconds.
    pub copied_ms: u64,
    /// The milliseconds from starting PostgreSQL on the finished copy until the copy was consistent and accepted
    /// connections. A real failover does not need this time, because its standby is already running.
    pub started_ms: u64,
    /// The milliseconds from the promotion request to the first commit in the new epoch.
    pub promoted_ms: u64,
}
