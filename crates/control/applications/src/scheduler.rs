//! Starts an operation for each tick of a scheduled process.
//!
//! The operation and the time of the tick are one transaction, so a tick runs once, whichever server leads.

use std::collections::BTreeMap;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::application::features::next_tick;
use dujiang_api::operation::command::RunScheduled;
use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::controller_operation;
use dujiang_store::Txn;
use dujiang_types::AppId;

/// The number of finished runs that are kept for each scheduled process. A frequent schedule would otherwise displace
/// all other operations from the store.
const HISTORY_MAX: usize = 3;

/// The controller that starts the runs of scheduled processes. Its queue keys are application ids.
pub(crate) struct Scheduler;

impl Controller for Scheduler {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add_all(cluster.unguarded_snapshot().applications.keys());
        }
        queue.add_all(event.changed::<ApplicationSpec>());

        let runs = event
            .versions::<OperationSpec>()
            .filter(|operation| operation.spec.is::<RunScheduled>());
        queue.add_all(runs.map(|run| run.spec.target.name.as_str()));
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();
        let Some(application) = cache.get::<ApplicationSpec>(id) else {
            return Ok(Action::Done);
        };

        let now = cluster.now();
        let is_running = application.is_active() && application.spec.held_by.is_none();
        let mut txn = Txn::new();
        let mut scheduled_at = BTreeMap::new();
        let mut upcoming = Vec::new();

        for (name, process) in &application.spec.processes {
            let schedule = match &process.schedule {
                Some(schedule) if is_running => schedule,
                _ => continue,
            };
            let last = application
                .status
                .scheduled_at
                .get(name)
                .copied()
                .unwrap_or(now);
            scheduled_at.insert(name.clone(), last);

            let next = next_tick(schedule, last).ok();
            if next.is_none_or(|next| next > now) {
                upcoming.extend(next);
                continue;
            }

            let spec = OperationSpec::new(&RunScheduled {
                application: AppId::new(id).map_err(ApiError::internal)?,
                process: name.clone(),
            });
            let mut runs: Vec<&Operation> = cache
                .list_in::<OperationSpec>(application.scope())
                .filter(|run| run.spec.kind == spec.kind && run.spec.params == spec.params)
                .collect();

            // Runs do not overlap, and missed ticks result in one.
            if runs.iter().all(|run| run.status.state.is_finished()) {
                runs.sort_by_key(|run| run.metadata.revision);
                for run in runs.iter().rev().skip(HISTORY_MAX).take(1) {
                    txn = txn.delete(run.key());
                }

                let summary = format!("run {name} of {}", application.name());
                txn.save(&controller_operation(
                    spec,
                    &summary,
                    application.scope(),
                    now,
                ))?;
                scheduled_at.insert(name.clone(), now);
            }
        }

        if scheduled_at != application.status.scheduled_at {
            let mut application = application.clone();
            application.status.scheduled_at = scheduled_at;
            txn.save(&application)?;
            cluster.commit(txn).await?;
        }

        let next = upcoming.into_iter().min();
        Ok(next.map_or(Action::Done, |next| {
            Action::RequeueAfter(cluster.clock.until(next))
        }))
    }
}
