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
    /// Whether an operation, such as an import or a restore, keeps the unit closed on purpose. Such a unit pages nobody.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub planned: bool,
    /// The percentage of the unit's recent requests that were rejected because of overload. Absent below 1 %.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shed_percent: Option<u8>,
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
    /// It is unknown whether requests can commit, for example because the host of the unit's primary does not report.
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
    /// What an operator can run and read about the fault.
    #[serde(default)]
    pub next: NextStep,
}

impl Fault {
    /// A sentence for an operator, which says what the platform does about the fault, and what the operator can do.
    pub fn advice(&self) -> String {
        let automatic = match self.remedy {
            Remedy::Restart => {
                "the host restarts a process that is hung or has exited, but not one that is only overloaded"
            }
            Remedy::Move => "the unit moves to another data center unless the fault ends first",
            Remedy::Failover => "the unit fails over",
            Remedy::Wait => "wait",
            Remedy::Operator => return self.next.to_string(),
        };
        format!("{automatic}; if the fault lasts, {}", self.next)
    }
}

/// What an operator does next about a problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NextStep {
    /// The name of the runbook that covers the problem, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runbook: Option<String>,
    /// A complete command that ends the problem or shows its cause. The command contains only names of resources.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
}

impl NextStep {
    /// The step of following a runbook.
    pub fn runbook(name: &str) -> Self {
        Self {
            runbook: Some(name.to_owned()),
            command: None,
        }
    }

    /// The step of running a command that no runbook covers.
    pub fn command(command: String) -> Self {
        Self {
            runbook: None,
            command: Some(command),
        }
    }

    /// Adds the runbook's command for this problem, with its arguments filled in.
    #[must_use]
    pub fn with_command(self, command: String) -> Self {
        Self {
            command: Some(command),
            ..self
        }
    }
}

impl Default for NextStep {
    fn default() -> Self {
        Self::runbook("UnitNotServing")
    }
}

impl fmt::Display for NextStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.runbook, &self.command) {
            (Some(runbook), Some(command)) => {
                write!(f, "follow the runbook {runbook}, and run `{command}`")
            }
            (Some(runbook), None) => write!(f, "follow the runbook {runbook}"),
            (None, Some(command)) => write!(f, "run `{command}`"),
            (None, None) => Ok(()),
        }
    }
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
