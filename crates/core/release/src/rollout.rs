//! The `Rollout` kind, through which a release's workflow asks the application controller for a canary.

use dujiang_types::ScopeLevel;
use dujiang_types::error::{Code, Problem};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::application::canary::CanaryTraffic;
use dujiang_api::application::instances::InstanceTemplate;
use dujiang_api::resource::Empty;
use dujiang_api::{AccessClass, Kind, Object, Reference};

/// A `Rollout` resource, through which a release's workflow asks for a canary of an application.
pub type Rollout = Object<RolloutSpec>;

/// The canary that the application of the same name is to run while a release is rolled out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RolloutSpec {
    /// The operation that writes this `Rollout`. The `Rollout` is removed when that operation has finished.
    pub operation: String,
    /// The UID of the operation that writes this `Rollout`. The application's `status.canary` repeats the UID once the
    /// canary exists.
    pub operation_uid: String,
    /// The program and settings with which the canary's instances run.
    pub template: InstanceTemplate,
    /// The requests that the canary's instances should receive.
    pub traffic: CanaryTraffic,
    /// Whether the canary's instances must wait for the release command. Meanwhile, hosts prepare the release and the
    /// bindings.
    #[serde(default)]
    pub is_held: bool,
}

impl Kind for RolloutSpec {
    type Status = Empty;

    const KIND: &'static str = "Rollout";
    const PLURAL: &'static str = "rollouts";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Release", "/spec/template/release/name"),
        ("Percent", "/spec/traffic/percent"),
        ("Operation", "/spec/operation"),
    ];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const RELATED: &'static [&'static str] = &[ApplicationSpec::PLURAL];
    const ACCESS: AccessClass = AccessClass::Workload;
    const WRITABLE: bool = false;
    const DELETABLE_IF_CORRUPT: bool = true;

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }

    fn references(rollout: &Rollout) -> Vec<Reference> {
        vec![Reference::to::<ApplicationSpec>(
            "metadata.name",
            rollout.id(),
        )]
    }

    fn check_deletion(rollout: &Rollout) -> Result<(), Problem> {
        Err(Problem::new(
            Code::Rejected,
            format!(
                "the rollout ends with {}; run `dujiang rollout undo`",
                rollout.spec.operation
            ),
        ))
    }
}
