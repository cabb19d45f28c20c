//! The workflows of the database service, one per module.

mod backup;
pub mod barrier;
mod cancel_session;
mod delete_copy;
mod dump;
mod finalize;
mod fleet;
mod import;
mod import_finalize;
mod import_rollback;
mod import_steps;
mod locks;
mod migrate;
mod reconcile;
mod reindex;
mod restore;
mod restore_application;
mod restore_checks;
mod restore_steps;
mod rotate;
mod steps;
mod transfer;
mod transfer_plan;
mod transfer_steps;
mod update;
mod vacuum;
pub(crate) mod verify;
pub(crate) mod write_access;

use dujiang_database::operation::{RollBackUpgrade, SplitUnit, UpgradeDatabase};

pub(crate) fn register(workflows: &mut dujiang_control_core::operations::Workflows) {
    workflows.register::<backup::BackupWorkflow>();
    workflows.register::<cancel_session::CancelSessionWorkflow>();
    workflows.register::<delete_copy::DeleteCopyWorkflow>();
    workflows.register::<finalize::FinalizeWorkflow>();
    workflows.register::<fleet::FleetWorkflow>();
    workflows.register::<dump::ExportWorkflow>();
    workflows.register::<dump::ImportDumpWorkflow>();
    workflows.register::<import::ImportWorkflow>();
    workflows.register::<import_finalize::FinalizeImportWorkflow>();
    workflows.register::<import_rollback::RollBackImportWorkflow>();
    workflows.register::<migrate::MigrateWorkflow>();
    workflows.register::<reconcile::ReconcileWorkflow>();
    workflows.register::<reindex::ReindexWorkflow>();
    workflows.register::<rotate::RotateWorkflow>();
    workflows.register::<transfer::TransferWorkflow<RollBackUpgrade>>();
    workflows.register::<transfer::TransferWorkflow<SplitUnit>>();
    workflows.register::<transfer::TransferWorkflow<UpgradeDatabase>>();
    workflows.register::<write_access::WriteAccessWorkflow>();
    workflows.register::<restore::RestoreWorkflow>();
    workflows.register::<restore_application::RestoreApplicationWorkflow>();
    workflows.register::<update::UpdateWorkflow>();
    workflows.register::<vacuum::RebuildIndexesWorkflow>();
    workflows.register::<vacuum::VacuumWorkflow>();
    workflows.register::<verify::VerifyWorkflow>();
}
