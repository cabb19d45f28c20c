//! The controller that compares the records of waves with the imports in their application, and reports differences.

use std::time::Duration;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::OperationSpec;
use dujiang_api::unit::{Phase, Unit, UnitSpec, WAVES_MATCH};
use dujiang_api::{Kind as _, Object};
use dujiang_control_core::Cluster;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::ApiResult;
use dujiang_databases::set_fault;

use crate::imports::{self, Import, is_consistent, remedy};
use crate::kind::{WavePhase, WaveSpec};

/// How long the monitor waits after a unit has changed, so that one comparison covers all changes within that time.
const CHANGE_DELAY: Duration = Duration::from_secs(2);

/// The controller that marks a wave as interrupted when the wave's record differs from the application's imports. Its
/// queue keys are application ids. It watches units, because only a restore causes a difference, and every restore
/// changes the units.
pub(crate) struct WaveMonitor;

impl Controller for WaveMonitor {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add_all(cluster.unguarded_snapshot().applications.keys());
        }
        for wave in event.versions::<WaveSpec>() {
            queue.add(&wave.spec.application);
        }
        for unit in event.versions::<UnitSpec>() {
            queue.add_after(&unit.spec.application, CHANGE_DELAY);
        }

        if let Some(operation) = event.written::<OperationSpec>()
            && operation.status.state.is_finished()
            && let Some(wave) = cluster
                .unguarded_snapshot()
                .get::<WaveSpec>(&operation.spec.target.name)
        {
            queue.add(&wave.spec.application);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();
        let key = ApplicationSpec::key(id);
        let waves: Vec<&Object<WaveSpec>> = cache.referring::<WaveSpec>(&key).collect();
        let units: Vec<&Unit> = cache
            .referring::<UnitSpec>(&key)
            .filter(|unit| !unit.spec.slots.is_empty())
            .collect();

        if let Some(wave) = waves.iter().find(|wave| wave.status.phase.is_running()) {
            if cache
                .operations
                .values()
                .all(|operation| operation.name() != wave.status.operation)
            {
                interrupt(cluster, wave).await?;
            }
            return Ok(Action::Done);
        }

        let has_import_api = cache
            .get::<ApplicationSpec>(id)
            .filter(|application| application.metadata.deleted_at.is_none())
            .and_then(|application| application.spec.hooks.as_ref())
            .is_some_and(|hooks| hooks.import.is_some());
        let was_restored =
            cache.restored.is_some() || units.iter().any(|unit| unit.status.activation.is_some());
        let serves = units
            .iter()
            .all(|unit| unit.status.phase == Phase::Serving && unit.status.closed.is_none());
        let is_due = has_import_api && serves && (was_restored || !waves.is_empty());
        if !is_due {
            return Ok(Action::Done);
        }
        let Some(first) = units.first() else {
            return Ok(Action::Done);
        };

        let imports = Box::pin(imports::list(cluster, &first.spec.application)).await?;
        let mut fault = unrecorded(&waves, &imports);
        for wave in waves {
            if !is_consistent(wave, &imports) {
                interrupt(cluster, wave).await?;
                fault = Some(remedy(wave));
            }
        }

        for unit in units {
            set_fault(cluster, unit, WAVES_MATCH, fault.as_deref()).await?;
        }
        Ok(Action::Done)
    }
}

/// Sets the wave's phase to `Interrupted`. Fails if an operation has changed the wave since the caller read it.
async fn interrupt(cluster: &Cluster, wave: &Object<WaveSpec>) -> ApiResult<()> {
    if wave.status.phase == WavePhase::Interrupted {
        return Ok(());
    }

    let mut wave = wave.clone();
    wave.status.phase = WavePhase::Interrupted;
    cluster.save(wave).await.map(drop)
}

/// Returns a message for the operator if the application has an import that is not live and has no `Wave` resource, as
/// after a restore of the control store. `None` if there is no such import.
fn unrecorded(waves: &[&Object<WaveSpec>], imports: &[Import]) -> Option<String> {
    let lost = imports.iter().find(|import| {
        !import.is_live()
            && waves
                .iter()
                .all(|wave| wave.spec.selector != import.selector)
    })?;

    Some(format!(
        "the cutover of {} was interrupted, and its requests may be held; plan a wave with that selector, and run `dujiang mainframe wave resolve`",
        lost.selector
    ))
}
