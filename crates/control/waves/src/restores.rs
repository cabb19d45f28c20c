//! Keeps restores from undoing a cutover. The legacy system is not restored, so both systems would serve the wave, or neither.

use async_trait::async_trait;
use dujiang_api::operation::OperationSpec;
use dujiang_api::platform::ApplicationSpec;
use dujiang_api::{AppId, Kind as _};
use dujiang_apiserver::App;
use dujiang_apiserver::admission::{AdmissionRequest, AdmissionStep};
use dujiang_apiserver::error::ApiResult;
use dujiang_apiserver::operations::Context;
use dujiang_database::operation::RestoreApplication;

use crate::kind::{WavePhase, WaveSpec};
use crate::session::rejected;

/// Rejects the request for a restore that would contradict one of the application's waves.
pub(crate) struct KeepCutovers;

fn requested_restore(request: &AdmissionRequest<'_>) -> Option<RestoreApplication> {
    let document = request.new.as_ref()?;
    if request.old.is_some() || document.kind != OperationSpec::KIND {
        return None;
    }

    document.typed::<OperationSpec>().ok()?.spec.parse()
}

#[async_trait]
impl AdmissionStep for KeepCutovers {
    async fn admit(&self, app: &App, request: &mut AdmissionRequest<'_>) -> ApiResult<()> {
        let Some(restore) = requested_restore(request) else {
            return Ok(());
        };

        // A wave cannot end while a database is lost, so the end of the archive must remain restorable.
        let is_clone = restore.source.is_some();
        if restore.time.is_none() && !is_clone {
            return Ok(());
        }

        let reader = app.cache.read().await?;
        let application = ApplicationSpec::key(restore.application.as_str());
        for wave in reader.referring::<WaveSpec>(&application) {
            let name = wave.name();
            if matches!(
                wave.status.phase,
                WavePhase::Migrating | WavePhase::FallingBack
            ) {
                return Err(rejected(format!(
                    "the cutover of the wave {name} is running; wait for it, or cancel it"
                )));
            }

            if let Some(at) = wave.status.switched_at
                && (is_clone || restore.time < Some(at))
            {
                return Err(rejected(format!(
                    "this would undo the cutover of the wave {name} at {at}; restore to a later time, or into another environment"
                )));
            }
        }

        Ok(())
    }
}

/// Fails while the application has an unfinished restore, even one that awaits approval: it was admitted without this cutover.
pub(crate) fn require_no_restore(ctx: &Context, application: &AppId) -> ApiResult<()> {
    let target = application.clone();
    let restores = ctx.active(move |other| {
        other.spec.is::<RestoreApplication>() && other.spec.target.name == target.as_str()
    });

    match restores.first() {
        Some(restore) => Err(rejected(format!(
            "{} is unfinished; wait for it, or cancel it",
            restore.name()
        ))),
        None => Ok(()),
    }
}
