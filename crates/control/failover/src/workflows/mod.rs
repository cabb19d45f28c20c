//! The workflows of the failover service, one per module.

mod acknowledge_loss;
mod allow_failover;
mod cordon;
mod cutover;
mod drain;
mod drain_host;
mod drill;
mod failback;
mod failover;
mod force_promote;
mod move_unit;
mod rebuild;
mod recover_other_data;
mod recover_units;
mod repair_member;
mod suspend_sync;

use dujiang_api::operation::{Failover, RestartPrimary};

pub(crate) use cutover::APPROVAL_TTL;
pub(crate) use drain_host::move_target;

pub(crate) fn register(workflows: &mut dujiang_control_core::operations::Workflows) {
    workflows.register::<acknowledge_loss::AcknowledgeLossWorkflow>();
    workflows.register::<allow_failover::AllowFailoverWorkflow>();
    workflows.register::<drain::DrainWorkflow>();
    workflows.register::<drain::UndrainWorkflow>();
    workflows.register::<cordon::CordonWorkflow>();
    workflows.register::<cordon::UncordonWorkflow>();
    workflows.register::<drain_host::DrainHostWorkflow>();
    workflows.register::<drill::DrillWorkflow>();
    workflows.register::<failover::ElectionWorkflow<Failover>>();
    workflows.register::<failover::ElectionWorkflow<RestartPrimary>>();
    workflows.register::<force_promote::ForcePromoteWorkflow>();
    workflows.register::<move_unit::MoveWorkflow>();
    workflows.register::<rebuild::RebuildWorkflow>();
    workflows.register::<failback::FailbackWorkflow>();
    workflows.register::<recover_units::RecoverUnitsWorkflow>();
    workflows.register::<repair_member::RepairMemberWorkflow>();
    workflows.register::<suspend_sync::SuspendSyncWorkflow>();
}
