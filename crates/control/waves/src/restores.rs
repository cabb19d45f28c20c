//! Keeps restores from undoing a cutover. The legacy system is never restored, so after such a restore both systems
//! would serve the wave, or neither.
//!
//! A cutover sets one restore barrier before its switch, and one after the switch. A restore to a time between the
//! barriers yields the complete data, which neither system serves. The workflow then repeats the application's part of
//! the switch.

use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::{Operation, OperationSpec};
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

/// The admission step that rejects a point-in-time restore or a clone into an application while one of the
/// application's waves is being cut over.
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

        // Allow a restore to the end of the archive: a cutover cannot finish while a database is lost, so that restore
        // must stay possible.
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

/// Fails while the application has an unfinished restore. A restore that still awaits approval counts too, because its
/// admission did not take this cutover into account.
pub(crate) fn require_no_restore(ctx: &Context, application: &AppId) -> ApiResult<()> {
    ctx.check_lock(&barrier::no_restore(application), None)
}

/// Sets a restore barrier, so that no restore can discard what the wave's operation has done so far.
///
/// The step must call [`require_no_restore`] before it reads or changes anything that the barrier is to protect.
pub(crate) async fn set_barrier(
    ctx: &mut Context,
    operation: &mut Operation,
    wave: &Object<WaveSpec>,
) -> ApiResult<Progress> {
    let reason = format!("the cutover of the wave {}", wave.name());
    Box::pin(barrier::set(ctx, operation, &wave.spec.application, reason)).await
}

/// Sets the restore barrier that protects the reconciled data, as the last step before a switch. Fails if the
/// application was restored since the operation was requested, because that restore may have discarded reconciled data.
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

/// Runs the last step of a cutover: waits until the backup repository has the restore barrier, and then sets the wave's
/// final `phase`.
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
