//! Stops an application's one-off commands when a restore replaces its databases or its files.
//!
//! An `exec`, a scheduled run, a release command or the workload of a drill can hold discarded data in its memory, and
//! write that data back. The switch therefore cancels the operation of each running command, and the restored data
//! cannot be written until the commands have stopped. A command that starts after the switch has read no discarded row.
//! It can still read the old files, so it is cancelled too until the restored files are in place.

use dujiang_assignment::{Task, Work};
use dujiang_control_core::cache::TASKS_PREFIX;
use dujiang_control_core::error::ApiResult;
use dujiang_hosts::{tasks, work_report};
use dujiang_types::tolerant;
use dujiang_workflow::{Progress, cancel};

use super::attempt::Attempt;
use super::state::CancelledCommand;
use crate::workflows::steps::CALL_INTERVAL;

impl Attempt<'_> {
    /// Adds the cancellation of the application's running commands to the step's transaction.
    pub(super) fn cancel_commands(&mut self) -> ApiResult<()> {
        let cluster = self.ctx.cluster.clone();
        let cache = cluster.unguarded_snapshot();
        let assigned = cache
            .records(TASKS_PREFIX)
            .filter_map(|record| tolerant::from_slice::<Task>(&record.entry.value).ok());

        for task in assigned {
            let (Work::Command(request), Some(host)) = (&task.work, task.hosts.first()) else {
                continue;
            };
            let mut cancelled = self.restore.cancelled_commands.iter();
            if request.application != self.restore.application
                || cancelled.any(|command| command.task == task.id)
                || tasks::state(&cluster, host, &task.id).is_finished()
            {
                continue;
            }

            // Without an operation, the task is already withdrawn, but its process may still be stopping.
            let owner = task.operation.as_ref();
            if let Some(mut owner) = owner.and_then(|id| cache.operations.get(id)).cloned() {
                // A rollout beyond its point of no return only keeps the task of a release command that has ended.
                if cancel(&mut owner, self.operation.name(), cluster.now()).is_err() {
                    continue;
                }
                self.ctx.txn.save(&owner)?;
                let reason = format!("the restore stops the command of {}", owner.name());
                self.log("switching", reason);
            }

            self.restore.cancelled_commands.push(CancelledCommand {
                host: host.clone(),
                task: task.id.clone(),
                grace: request.template.grace_period(),
                // A Pod outlives its task, and an agent of an earlier version does not report a stopping command.
                is_reported: request.template.image.is_none() && !cache.is_platform_upgrading(),
            });
        }
        Ok(())
    }

    /// Returns the step's result while a cancelled command may still run.
    pub(super) fn await_commands(&mut self) -> Option<Progress> {
        let has_stopped = |command: &CancelledCommand| {
            let report = work_report(&self.ctx.cluster, &command.host);
            let is_gone = report.is_some_and(|report| !report.tasks.contains_key(&command.task));
            command.is_reported && is_gone || self.has_outlasted(command.grace)
        };
        let mut commands = self.restore.cancelled_commands.iter();
        let host = &commands.find(|command| !has_stopped(command))?.host;

        let reason = format!("waiting for {host} to stop a cancelled command");
        self.ctx.retry_after = Some(CALL_INTERVAL);
        Some(self.wait(reason))
    }
}
