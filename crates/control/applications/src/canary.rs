//! Brings the canary in an application's status in line with its `Rollout`.

use dujiang_api::ConditionStatus;
use dujiang_api::application::Application;
use dujiang_api::application::canary::Canary;
use dujiang_api::application::instances::UPDATED;
use dujiang_api::application::instances::{ApplicationStatus, DataCenterInstances};
use dujiang_control_core::conditions;
use dujiang_release::rollout::RolloutSpec;
use dujiang_types::DcId;

/// Updates the canary in the application's status to match `rollout`: starts the canary, changes its share of traffic,
/// or ends it if `rollout` is `None` or the application is suspended. The rollout state machine then starts or stops
/// the canary's instances.
pub(crate) fn apply(
    application: &mut Application,
    rollout: Option<&RolloutSpec>,
    is_reporting: impl Fn(&DcId) -> bool,
) {
    let rollout = if application.spec.suspended {
        None
    } else {
        rollout
    };
    let status = &mut application.status;
    match (&mut status.canary, rollout) {
        (None, None) => return,
        (Some(canary), Some(rollout)) if canary.operation_uid == rollout.operation_uid => {
            canary.traffic.clone_from(&rollout.traffic);
            status.held_revision = rollout.is_held.then_some(canary.revision);
            return;
        }
        _ => {}
    }

    if let Some(revision) = status.canary.as_ref().map(|ended| ended.revision) {
        let is_promoted = status.template(revision) == Some(&application.spec.template());
        let has_failed = conditions::find(&status.conditions, UPDATED)
            .is_some_and(|condition| condition.status == ConditionStatus::False);
        if is_promoted && !has_failed {
            for dc in application
                .spec
                .data_centers
                .iter()
                .filter(|dc| !is_reporting(dc))
            {
                switch_unseen(status, dc, revision);
            }
        }
    }

    status.canary = rollout.map(|rollout| Canary {
        operation_uid: rollout.operation_uid.clone(),
        revision: status.revision_for(
            &rollout.template,
            application.spec.workload(),
            application.metadata.generation,
        ),
        is_ready: false,
        traffic: rollout.traffic.clone(),
    });

    // The hold outlasts a failed rollout, whose instance sets are removed a moment later.
    if let Some((rollout, canary)) = rollout.zip(status.canary.as_ref()) {
        status.held_revision = rollout.is_held.then_some(canary.revision);
    }

    // The condition described other instances.
    status.conditions.clear();
}

/// Makes `revision` the serving revision in a data center that is not reporting. That data center must not return with
/// the old release, because a later migration may have removed parts of the schema that the old release needs.
fn switch_unseen(status: &mut ApplicationStatus, dc: &DcId, revision: u64) {
    let successor = status.instances_in(dc).serving.successor(revision);
    let serving = status.canary_in(dc).unwrap_or(successor);
    status.data_centers.insert(
        dc.clone(),
        DataCenterInstances {
            serving,
            idle: None,
        },
    );
}
