//! Keeps restores from undoing a cutover. The legacy system is not restored, so both systems would serve the wave, or neither.
//!
//! A cutover sets one barrier before its switch and one after it. Between them, a restore can only return to the complete
//! data while neither side serves it, and the workflow then repeats the application's part of the switch.

use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_api::platform::ApplicationSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_api::{Kind as _, Object};
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::Context;
use dujiang_database::operation::RestoreApplication;
use dujiang_databases::barrier;
use dujiang_types::AppId;
use dujiang_workflow::Progress;

use crate::kind::{WavePhase, WaveSpec};
use crate::session::set_phase;

/// Rejects the request for a restore to a time while one of the application's waves is being cut over.
pub(crate) struct KeepCutovers;

fn requested_restore(request: &AdmissionRequest<'_>) -> Option<RestoreApplication> {
    let document = request.new.as_ref()?;
    if request.old.is_some() || document.kind != OperationSpec::KIND {
        return None;
    }

    document.typed::<OperationSpec>().ok()?.spec.parse()
}

impl AdmissionStep for KeepCutovers {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        let Some(restore) = requested_restore(request) else {
            return Ok(());
        };

        // A wave cannot end while a database is lost, so the end of the archive must remain restorable.
        let is_clone = restore.source.is_some();
        if restore.time.is_none() && !is_clone {
            return Ok(());
        }

        let application = ApplicationSpec::key(restore.application.as_str());
        for wave in context.reader.referring::<WaveSpec>(&application) {
            let name = wave.name();
            if wave.status.phase.is_running() {
                return Err(rejected(format!(
                    "the cutover of the wave {name} is running; wait for it, or cancel it"
                )));
            }
        }

        Ok(())
    }
}

/// Fails while the application has an unfinished restore, even one that awaits approval: it was admitted without this cutover.
pub(crate) fn require_no_restore(ctx: &Context, application: &AppId) -> ApiResult<()> {
    ctx.check_lock(&barrier::no_restore(application), None)
}

/// Keeps restores from discarding what the wave's operation has done so far.
///
/// The step must have called [`require_no_restore`] before it has read or changed anything that the barrier is to protect.
pub(crate) async fn set_barrier(
    ctx: &mut Context,
    operation: &mut Operation,
    wave: &Object<WaveSpec>,
) -> ApiResult<Progress> {
    let reason = format!("the cutover of the wave {}", wave.name());
    Box::pin(barrier::set(ctx, operation, &wave.spec.application, reason)).await
}

/// The last step before a switch. Fails if a restore may have discarded some of what was reconciled.
pub(crate) async fn archive_reconciled(
    ctx: &mut Context,
    operation: &mut Operation,
    wave: &Object<WaveSpec>,
) -> ApiResult<Progress> {
    let application = &wave.spec.application;
    require_no_restore(ctx, application)?;

    let is_restored = ctx
        .cluster
        .unguarded_snapshot()
        .referring::<UnitSpec>(&ApplicationSpec::key(application.as_str()))
        .filter_map(|unit| unit.status.activation.as_ref())
        .any(|activation| Some(activation.at) > operation.metadata.created_at);
    if is_restored {
        return Err(rejected(
            "the application was restored since the request; request the cutover again",
        ));
    }

    set_barrier(ctx, operation, wave).await
}

/// The last step of a cutover, which ends once the repository has its barrier.
pub(crate) async fn release(
    ctx: &mut Context,
    operation: &mut Operation,
    wave: Object<WaveSpec>,
    phase: WavePhase,
) -> ApiResult<Progress> {
    let progress = barrier::await_recorded(ctx, operation, &wave.spec.application).await;
    if progress == Progress::Done {
        set_phase(ctx, wave, phase)?;
    }

    Ok(progress)
}
