//! The workflows of the delivery service.

mod canary;
mod first_rollout;
mod hold;
mod plan;
mod release_command;
mod rollout;
mod run;
mod schema;

use dujiang_release::operation::{Promote, PromoteInEmergency, RollBackRelease};

pub(crate) fn register(workflows: &mut dujiang_control_core::operations::Workflows) {
    workflows.register::<hold::LiftHoldWorkflow>();
    workflows.register::<rollout::RolloutWorkflow<Promote>>();
    workflows.register::<rollout::RolloutWorkflow<PromoteInEmergency>>();
    workflows.register::<rollout::RolloutWorkflow<RollBackRelease>>();
    workflows.register::<run::RunWorkflow>();
}
