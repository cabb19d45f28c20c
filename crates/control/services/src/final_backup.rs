//! Takes the final backup of a deleted service, whose members keep running until that backup has succeeded.

use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::backup::DEFAULT_REPOSITORY;
use dujiang_api::operation::OperationSpec;
use dujiang_api::service::{BackupService, Service};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_databases::final_backup::{ensure, has_instances, has_repository};
use dujiang_types::AppId;

use crate::observation::{ObservedMember, observe};

/// Starts the final backup of `service`, whose members `application` runs. Returns `true` when no backup is missing.
pub(crate) async fn advance(
    cluster: &Cluster,
    service: &Service,
    application: Option<&Application>,
) -> ApiResult<bool> {
    if !application.is_some_and(|application| has_served(cluster, application)) {
        return Ok(true);
    }
    if has_stopping_caller(cluster, service) || !has_repository(cluster, DEFAULT_REPOSITORY) {
        return Ok(false);
    }

    let backup = OperationSpec::new(&BackupService {
        service: AppId::new(service.id()).map_err(ApiError::internal)?,
    });
    let summary = format!("final backup of {}", service.name());
    ensure(cluster, &service.metadata, backup, &summary).await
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
fn has_stopping_caller(cluster: &Cluster, service: &Service) -> bool {
    let cache = cluster.unguarded_snapshot();
    let mut neighbors = cache.list_in::<ApplicationSpec>(service.scope());
    neighbors.any(|neighbor| {
        let mut used = neighbor.declared_uses().into_keys();
        used.any(|name| name == service.name()) && has_instances(cluster, neighbor.id())
    })
}
