//! The controller that turns the state of each logical replication into metrics, and into a condition of the unit that serves.

use std::collections::BTreeSet;
use std::time::Duration;

use dujiang_api::unit::import::DatabaseImportStage;
use dujiang_api::unit::{LOGICAL_REPLICATION, Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::ApiResult;
use dujiang_database::replication::ReplicationState;
use tokio::sync::Mutex;

use crate::agents;
use crate::conditions::set_fault;

/// The replication monitor's only queue key. One pass handles all units, because the series of a gauge are replaced
/// together.
const ALL: &str = "all";
const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct ReplicationMonitor {
    /// The units whose logical replication did not work in the previous pass. Every cutover interrupts replication for
    /// a moment, so a fault other than `Failed` is shown only when seen twice in a row.
    suspects: Mutex<BTreeSet<String>>,
}

impl Controller for ReplicationMonitor {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add(ALL);
        }

        for unit in event.versions::<UnitSpec>() {
            if unit.status.ownership.is_some() {
                queue.add_after(ALL, INTERVAL);
            }
        }
    }

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();
        let mut suspects = self.suspects.lock().await;
        let earlier = std::mem::take(&mut *suspects);
        let mut working = Vec::new();
        let mut lag = Vec::new();

        for unit in cache.list::<UnitSpec>() {
            let mut fault = None;
            if !unit.spec.slots.is_empty()
                && let Some(link) = agents::link_status(cluster, unit)
            {
                let labels = vec![("unit", unit.id().to_owned())];
                lag.extend(link.lag_bytes.map(|bytes| (labels.clone(), sample(bytes))));
                working.push((labels, f64::from(link.state.is_working())));

                if !link.state.is_working() {
                    suspects.insert(unit.id().to_owned());
                    let is_lasting =
                        link.state == ReplicationState::Failed || earlier.contains(unit.id());
                    fault = is_lasting.then_some(link.state);
                }
            }

            set_fault(
                cluster,
                unit,
                LOGICAL_REPLICATION,
                fault.map(|state| describe_fault(unit, state)),
            )
            .await?;
        }

        let is_idle = working.is_empty();
        cluster.metrics.set_gauge(
            "logical_replication_working",
            "Whether the logical replication of a unit is copying or streaming",
            working,
        );
        cluster.metrics.set_gauge(
            "logical_replication_lag_bytes",
            "WAL that the subscriber of a logical replication has not confirmed",
            lag,
        );

        Ok(if is_idle {
            Action::Done
        } else {
            Action::RequeueAfter(INTERVAL)
        })
    }
}

#[allow(clippy::cast_precision_loss, reason = "exact up to 8 PiB")]
pub(crate) fn sample(bytes: u64) -> f64 {
    bytes as f64
}

fn describe_fault(unit: &Unit, state: ReplicationState) -> &'static str {
    if unit
        .status
        .import()
        .is_some_and(|import| import.stage == DatabaseImportStage::Abandoned)
    {
        return "a failed import may have left its source sealed or with a replication slot; run `dujiang db import finalize`";
    }

    match state {
        ReplicationState::Failed => {
            "logical replication has failed, so the data must be copied again before a cutover"
        }
        ReplicationState::Diverged => {
            "a cutover would be refused, because logical replication has omitted a large object, or a change of the schema or of a role's settings"
        }
        ReplicationState::Disconnected => "logical replication is disconnected",
        _ => "the state of logical replication is unknown",
    }
}
