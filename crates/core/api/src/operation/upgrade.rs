//! Parameters and progress of the workflows that upgrade Dujiang itself.
//!
//! The leader changes its version while they run, so adjacent versions must agree on these types and on the steps.

use std::collections::BTreeSet;

use dujiang_types::ids::{HostId, UnitId};
use dujiang_types::tolerant;
use dujiang_types::version::COMPONENT;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::operation::{Operation, Params, Target};

/// The entry that appears among a replica's pending restarts while the replica's guard runs another version of Dujiang
/// than the agent.
pub const PENDING_GUARD: &str = "guard";

/// Switches all hosts to another version of Dujiang, one at a time. It can be rolled back until it is finalized.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct UpgradePlatform {
    /// A version whose package is installed on every host. A check defaults to the newest one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// If true, the operation only runs the checks that precede an upgrade, and switches no host.
    pub check: bool,
}

/// Returns all hosts to the version before an upgrade that is not finalized.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RollBackPlatform {
    /// The version to return to.
    pub version: String,
    /// Whether to roll back although a primary does not confirm that the earlier version can use its data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Makes an upgrade of Dujiang permanent, and migrates the stored records to its format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FinalizePlatform {
    /// The version that all hosts run.
    pub version: String,
}

/// The target that the upgrade, the rollback and the finalization of Dujiang all have in their operations: the platform
/// as a whole.
pub fn target() -> Target {
    Target::new("platform", COMPONENT)
}

impl Params for UpgradePlatform {
    const TYPE: &'static str = "upgrade-platform";

    fn target(&self) -> Target {
        target()
    }
}

impl Params for RollBackPlatform {
    const TYPE: &'static str = "roll-back-platform";

    fn target(&self) -> Target {
        target()
    }
}

impl Params for FinalizePlatform {
    const TYPE: &'static str = "finalize-platform";

    fn target(&self) -> Target {
        target()
    }
}

/// The progress of an upgrade of Dujiang or of its rollback, which the operation records as its result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeProgress {
    /// The version that the hosts switch to.
    pub version: String,
    /// The hosts that have finished switching to the version.
    pub done: BTreeSet<HostId>,
    /// The progress of the host that is being switched now, if any.
    pub host: Option<HostProgress>,
    /// What the operation waits for.
    pub waiting: Option<String>,
}

impl UpgradeProgress {
    /// Reads the progress from an upgrade or rollback operation. Returns `None` for any other workflow, and before the
    /// first step has completed.
    pub fn of(operation: &Operation) -> Option<Self> {
        if !operation.spec.is::<UpgradePlatform>() && !operation.spec.is::<RollBackPlatform>() {
            return None;
        }
        tolerant::from_value(operation.status.result.as_ref()?).ok()
    }
}

/// The progress of the one host that an upgrade or a rollback of Dujiang is currently switching.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostProgress {
    /// The name of the host that is being switched to another version of Dujiang.
    pub name: HostId,
    /// The stage that the host's upgrade has reached.
    pub stage: HostStage,
    /// When the current stage began.
    pub since: Timestamp,
    /// The units whose primaries have moved away from the host, and move back afterwards.
    pub moved: BTreeSet<UnitId>,
    /// The number of moves that this stage has started.
    pub moves: usize,
    /// The instances that were not ready beforehand, and are not waited for.
    pub unready: BTreeSet<String>,
}

/// The stages through which each host passes in an upgrade or a rollback of Dujiang, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HostStage {
    /// The host's gateway leaves DNS, and the host's primaries move to other data centers.
    Evacuate,
    /// The host's agent and the agent's processes restart. PostgreSQL and etcd keep running.
    Switch,
    /// The host's gateway is in DNS again, and the host's standbys restart under new guards.
    RestartStandbys,
    /// The primaries that were moved away before the host switched its version are moved back to the host.
    MoveBack,
}
