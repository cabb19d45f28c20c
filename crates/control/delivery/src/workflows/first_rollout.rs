//! Undoes a failed first rollout. There is no stable version to return to, and the failed version must not keep
//! running.

use dujiang_api::Kind as _;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_control_core::admission;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::Context;
use dujiang_databases::instances::reported;
use dujiang_release::operation::RolloutProgress;
use dujiang_types::Code;

/// Suspends the application of a failed first rollout in the step's transaction, and withdraws its routes unless the
/// application uses the SDK. The write skips admission, which must not refuse an undo.
pub(super) async fn suspend(
    ctx: &mut Context,
    release: &str,
    progress: &RolloutProgress,
) -> ApiResult<()> {
    let Some(mut application) = owned_application(ctx, release, progress).await? else {
        return Ok(());
    };

    application.spec.suspended = true;
    // With the SDK, routes are not part of a release, so the next one would not restore them.
    if application.spec.workload().has_routes_in_release() {
        application.spec.routes.clear();
    }
    application.metadata.generation += 1;

    Ok(ctx.txn.save(&application)?)
}

/// Deletes the suspended application of a failed first rollout. The application stays if anything depends on it, such
/// as a database, a secret or the volume of a member.
pub(super) async fn remove(
    ctx: &Context,
    release: &str,
    progress: &RolloutProgress,
) -> ApiResult<()> {
    let Some(application) = owned_application(ctx, release, progress).await? else {
        return Ok(());
    };
    let name = application.id();

    // A new application of this name starts at the same revision, and would take these instances for its own.
    if !application.status.revisions.is_empty() || !reported(&ctx.cluster, name).is_empty() {
        return Err(ApiError::new(
            Code::UnitUnavailable,
            format!("the instances of {name} are stopping"),
        ));
    }

    if application.spec.members.is_some() {
        return Ok(());
    }

    match admission::delete(&ctx.cluster, ApplicationSpec::PLURAL, name).await {
        Err(error) if error.0.code == Code::Rejected => {
            tracing::info!(
                application = name,
                reason = error.0.detail,
                "the application stays suspended"
            );
            Ok(())
        }
        result => result,
    }
}

/// Returns the application that this rollout has created or resumed from suspension, so that an undo may suspend or
/// delete it. Returns `None` if the application was already running before the rollout, is gone, or has another release
/// by now.
async fn owned_application(
    ctx: &Context,
    release: &str,
    progress: &RolloutProgress,
) -> ApiResult<Option<Application>> {
    if !progress.owns_application {
        return Ok(None);
    }

    let stored = ctx
        .cluster
        .resources
        .get::<ApplicationSpec>(&progress.application)
        .await?;
    Ok(stored.filter(|stored| {
        stored
            .spec
            .release
            .as_ref()
            .is_some_and(|running| running.name == release)
    }))
}
