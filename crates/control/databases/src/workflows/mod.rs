//! The workflows of the database service, one per module.

mod activate;
mod backup;
mod cancel_session;
mod delete_copy;
mod fleet;
mod restore;
mod steps;
mod update;
mod verify;

pub(crate) fn register(workflows: &mut dujiang_apiserver::operations::Workflows) {
    workflows.register::<activate::ActivateWorkflow>();
    workflows.register::<backup::BackupWorkflow>();
    workflows.register::<cancel_session::CancelSessionWorkflow>();
    workflows.register::<delete_copy::DeleteCopyWorkflow>();
    workflows.register::<fleet::FleetWorkflow>();
    workflows.register::<restore::RestoreWorkflow>();
    workflows.register::<update::UpdateWorkflow>();
    workflows.register::<verify::VerifyWorkflow>();
}
