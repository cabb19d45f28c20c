//! Parameters of a drill, which injects a fault or moves a unit under load and measures the effect on clients.

use std::fmt;
use std::time::Duration;

use dujiang_types::UnitId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::Kind;
use crate::datacenter::DataCenterSpec;
use crate::operation::{Params, Target};
use crate::unit::UnitSpec;

/// The kind of object that a drill acts on, such as a data center, a unit or a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub enum DrillTarget {
    /// The drill powers off a whole data center.
    #[serde(rename = "datacenters")]
    DataCenter,
    /// A unit, which is moved or whose primary is killed.
    #[serde(rename = "units")]
    Unit,
    /// A region, which is powered off. That can lose acknowledged writes of a unit whose failure domain is a data center.
    #[serde(rename = "regions")]
    Region,
}

/// Injects a fault or moves a unit under load, and measures the effect on clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Drill {
    /// Whether the drill targets a data center, a region or a unit.
    pub kind: DrillTarget,
    /// The name of the data center, region or unit that the drill targets.
    pub object: String,
    /// Moves the unit this many times instead of injecting a fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moves: Option<u32>,
    /// Duration of the outage, of the observation after a crash, or of the pause between moves.
    #[serde(default = "default_seconds")]
    pub seconds: u32,
    /// Requests per second of the application's workload.
    #[serde(default = "default_rate")]
    pub rate: u32,
    /// Whether the requester's own command runs the drill. Otherwise `dujiang up` or `dujiang drill execute` does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub attended: bool,
}

/// A drill's fault, which an agent injects as a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "name", rename_all = "kebab-case")]
pub enum HostFault {
    /// Kills every process of the host, and keeps them down.
    PowerOff {
        /// The name of the drill's operation. The outage ends early if that operation is cancelled.
        operation: String,
        /// The number of seconds for which the host's processes are kept down.
        seconds: u32,
    },
    /// Kills the postmaster of a unit's replica.
    KillPostmaster {
        /// The unit whose replica is affected.
        unit: UnitId,
    },
}

impl HostFault {
    /// The delay between the report of the task's outcome and the simulated power failure. The delay lets a control
    /// server on that host respond to the drill.
    pub const POWER_OFF_DELAY: Duration = Duration::from_millis(500);
}

/// The default duration of a drill in seconds, which is long enough for every component to react and settle.
fn default_seconds() -> u32 {
    15
}

/// The default request rate of a drill, per second. This rate measures an outage to a few hundredths of a second.
fn default_rate() -> u32 {
    60
}

impl Params for Drill {
    const TYPE: &'static str = "drill";

    fn target(&self) -> Target {
        match self.kind {
            DrillTarget::DataCenter => Target::new(DataCenterSpec::PLURAL, &self.object),
            DrillTarget::Region => Target::new("regions", &self.object),
            DrillTarget::Unit => Target::new(UnitSpec::PLURAL, &self.object),
        }
    }
}

impl fmt::Display for Drill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            kind,
            object,
            moves,
            seconds,
            rate,
            ..
        } = self;
        match (kind, moves) {
            (_, Some(1)) => write!(f, "move {object}"),
            (_, Some(count)) => write!(f, "move {object} {count} times"),
            (DrillTarget::DataCenter | DrillTarget::Region, None) => {
                write!(f, "power off {object} for {seconds} s")
            }
            (DrillTarget::Unit, None) => write!(f, "kill the primary of {object}"),
        }?;

        write!(f, " at {rate} requests/s")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn displays_summary() {
        let summary = |json: &str| serde_json::from_str::<Drill>(json).unwrap().to_string();
        let outage = summary(r#"{"kind": "datacenters", "object": "chengdu-1"}"#);
        assert_eq!(outage, "power off chengdu-1 for 15 s at 60 requests/s");
        let crash = summary(r#"{"kind": "units", "object": "unit-1", "rate": 20}"#);
        assert_eq!(crash, "kill the primary of unit-1 at 20 requests/s");
        let moves = summary(r#"{"kind": "units", "object": "unit-1", "moves": 3, "rate": 20}"#);
        assert_eq!(moves, "move unit-1 3 times at 20 requests/s");
    }
}
