//! The preview of a deletion, which clients show before they ask for confirmation.

use axum::Json;
use axum::extract::{Path, State};
use dujiang_api::Kind as _;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::backup::{BackupRepositorySpec, DEFAULT_REPOSITORY};
use dujiang_api::deletion::Dependents;
use dujiang_api::storage::bucket::BucketSpec;
use dujiang_api::storage::cache::DurableCacheSpec;
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_control_core::deletion::DependencyGraph;
use dujiang_control_core::error::{ApiError, ApiResult};

use crate::state::App;

/// Lists what would be deleted together with a resource, and what prevents the deletion. Requires the permission to
/// delete the resource.
#[utoipa::path(get, path = "/v1/{kind}/{name}/dependents", tag = "resources",
    params(("kind" = String, Path), ("name" = String, Path)), responses((status = 200, body = Dependents)))]
pub(super) async fn dependents(
    State(app): State<App>,
    Path((plural, id)): Path<(String, String)>,
) -> ApiResult<Json<Dependents>> {
    let kind = app.kind(&plural)?;
    let target = app
        .document(kind, &id)
        .await?
        .ok_or_else(|| ApiError::not_found(&kind.info.kind, &id))?;

    let graph = DependencyGraph::new(&app);
    let impact = graph.impact(&target);
    let resources = &graph.resources;
    let mut without_backup = impact.parts.clone();
    without_backup.retain(|part| {
        let repository = match &*part.kind {
            UnitSpec::KIND => resources
                .get::<UnitSpec>(part.id())
                .map(|unit| unit.spec.repository()),
            BucketSpec::KIND | ReplicatedVolumeSpec::KIND | DurableCacheSpec::KIND => {
                Some(DEFAULT_REPOSITORY)
            }
            ApplicationSpec::KIND if part.spec["members"]["scripts"]["backup"].is_array() => {
                Some(DEFAULT_REPOSITORY)
            }
            _ => None,
        };
        repository.is_some_and(|name| resources.get::<BackupRepositorySpec>(name).is_none())
    });

    Ok(Json(Dependents {
        parts: graph.describe(&impact.parts, &target),
        blockers: graph.describe(&impact.blockers, &target),
        without_backup: graph.describe(&without_backup, &target),
        retention_hours: graph.retention_hours(&target),
    }))
}
