//! Takes the final backup of a deleted service or of a deleted application's own members. The members keep running until
//! that backup has succeeded.

use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::backup::DEFAULT_REPOSITORY;
use dujiang_api::operation::OperationSpec;
use dujiang_api::service::{BackupService, Service};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_databases::final_backup::{ensure, has_repository};
use dujiang_databases::instances::has_instances;
use dujiang_types::version::Feature;
use dujiang_types::{AppId, ObjectMeta};

use crate::observation::{ObservedMember, observe};

/// Starts the final backup of `service`, whose members `application` runs. Returns `true` when no backup is missing.
pub(crate) async fn advance(
    cluster: &Cluster,
    service: &Service,
    application: Option<&Application>,
) -> ApiResult<bool> {
    match application.filter(|application| has_served(cluster, application)) {
        Some(application) => back_up(cluster, &service.metadata, application).await,
        None => Ok(true),
    }
}

/// Like [`advance`], for an application's own members. The backup starts once the members are closed, because they can
/// have a published port.
pub(crate) async fn advance_own(cluster: &Cluster, application: &Application) -> ApiResult<bool> {
    let is_open = observe(cluster, application)
        .iter()
        .filter_map(ObservedMember::report)
        .any(|report| report.health.serves(false));
    let set = application.status.members.as_ref();
    if is_open
        || set.is_none_or(|set| !set.is_closed)
        || cluster.check_feature(Feature::MemberBackup).is_err()
    {
        return Ok(false);
    }
    back_up(cluster, &application.metadata, application).await
}

/// `deleted` is the metadata of the service, or of `application` itself.
async fn back_up(
    cluster: &Cluster,
    deleted: &ObjectMeta,
    application: &Application,
) -> ApiResult<bool> {
    if has_stopping_caller(cluster, application) || !has_repository(cluster, DEFAULT_REPOSITORY) {
        return Ok(false);
    }

    let backup = OperationSpec::new(&BackupService {
        service: AppId::new(application.id()).map_err(ApiError::internal)?,
    });
    let summary = format!("final backup of {}", application.name());
    ensure(cluster, deleted, backup, &summary).await
}

/// Members that have never started have no data.
fn has_served(cluster: &Cluster, application: &Application) -> bool {
    let set = application.status.members.as_ref();
    set.is_some_and(|set| set.is_initialized)
        || observe(cluster, application)
            .iter()
            .any(ObservedMember::is_ready)
}

/// The backup must include the requests that the instances of a deleted application finish while they stop.
pub(crate) fn has_stopping_caller(cluster: &Cluster, application: &Application) -> bool {
    let cache = cluster.unguarded_snapshot();
    let mut neighbors = cache.list_in::<ApplicationSpec>(application.scope());
    neighbors.any(|neighbor| {
        let mut used = neighbor.declared_uses().into_keys();
        used.any(|name| name == application.name()) && has_instances(cluster, neighbor.id())
    })
}
