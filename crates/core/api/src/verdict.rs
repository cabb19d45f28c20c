//! The verdict on a unit: whether a customer's request can commit, and if not, which part fails and what remedies the failure.
//!
//! `dujiang status`, `dujiang doctor`, the alerts and the console all show this one value.

use std::fmt;

use dujiang_types::HostId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Whether requests to a unit can commit, and the part that fails.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = UnitHealth)]
pub struct Verdict {
    /// Whether requests can commit.
    pub state: Health,
    /// The most serious fault. Absent if the unit is healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<Fault>,
}

impl Verdict {
    /// Whether the unit's requests are known to commit, which is true if the verdict is `healthy` or `degraded`.
    pub fn is_serving(&self) -> bool {
        matches!(self.state, Health::Healthy | Health::Degraded)
    }
}

/// Whether requests to a unit can commit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = UnitHealthState)]
pub enum Health {
    /// Requests commit, and every part on their path works.
    Healthy,
    /// Requests commit, but a part on their path has a fault.
    Degraded,
    /// Requests cannot commit.
    Unavailable,
    /// It is unknown whether requests can commit, because the host of the unit's primary does not report.
    #[default]
    Unknown,
}

/// A failing part on the path of a unit's requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = UnitFault)]
pub struct Fault {
    /// The part that fails.
    pub part: Part,
    /// The host of the unit's primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostId>,
    /// A description, for operators, of the symptom that was observed in the failing part.
    pub message: String,
    /// What the platform does about the fault, or expects from an operator.
    pub remedy: Remedy,
}

/// The component that a health verdict names as failing on the path of a unit's requests, such as the gateway, the
/// database or its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = UnitPart)]
pub enum Part {
    /// The host of the primary, or its agent.
    Host,
    /// The gateway on the host of the primary.
    Gateway,
    /// The application's instances on the host of the primary, with their sidecars.
    Instance,
    /// The application's cache server on the host of the primary.
    Cache,
    /// The primary database.
    Database,
    /// The file system of the primary.
    Disk,
    /// The standbys that must acknowledge a commit.
    Standby,
}

/// The response to a fault. The platform tries `restart`, `move` and `failover` in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = UnitRemedy)]
pub enum Remedy {
    /// The host restarts the failing part, such as a gateway or a database, in place.
    Restart,
    /// The unit moves to a data center in which the part works.
    Move,
    /// The unit fails over: an election chooses a standby, which replaces the primary.
    Failover,
    /// The part is starting or busy, and the fault is expected to end without help.
    Wait,
    /// No automatic remedy would help, so an operator must act.
    Operator,
}

impl Remedy {
    /// A sentence for an operator, which says what happens next.
    pub fn advice(self) -> &'static str {
        match self {
            Self::Restart => {
                "the host restarts a process that is hung or has exited, but not one that is only overloaded"
            }
            Self::Move => "the unit moves to another data center unless the fault ends first",
            Self::Failover => "the unit fails over",
            Self::Wait => "wait, and follow the runbook UnitNotServing if the fault lasts",
            Self::Operator => "no automatic remedy helps; follow the runbook UnitNotServing",
        }
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
