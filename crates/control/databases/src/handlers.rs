//! Access to the databases: the fleet, backups, sessions, copies, schemas and credentials for writing.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::{Extension, Json};
use dujiang_access::Action;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::postgres::access::{DatabaseCredentials, DatabaseCredentialsRequest};
use dujiang_api::unit::UnitSpec;
use dujiang_api::unit::migration::MigrationSetSpec;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::router::Routes;
use dujiang_control_core::visibility::Visibility;
use dujiang_control_core::{Cluster, body};
use dujiang_database::command::{Command, CopyEndpoint, OpenCopyRequest};
use dujiang_database::report::{DatabaseSession, DatabaseView};
use dujiang_database::schema::{SchemaDrift, drift};
use dujiang_database::series::Series;
use dujiang_pki::{DBA_DATABASE_ROLE, SpiffeId, credential_name};
use dujiang_service::routes;
use dujiang_types::{Secret, UnitId};

use crate::keys::DatabaseKeys;
use crate::workflows::write_access;
use crate::{agents, lineage};

pub(crate) fn routes(routes: &mut Routes) {
    routes.add_filtered(Action::DatabasesList, routes!(list_databases));
    routes.add(Action::DatabasesList, routes!(list_backups));
    routes.add(Action::DatabasesRead, routes!(list_database_sessions));
    routes.add(Action::DatabasesRead, routes!(open_copy));
    routes.add(Action::DatabasesList, routes!(get_schema_drift));
    routes.add(Action::DatabasesRead, routes!(issue_write_credentials));
}

/// Lists every visible unit's database with its version, size, pending restarts, backups and copies.
#[utoipa::path(get, path = "/v1/database-status", tag = "databases",
    responses((status = 200, body = BTreeMap<String, DatabaseView>)))]
async fn list_databases(
    State(cluster): State<Arc<Cluster>>,
    Extension(visibility): Extension<Visibility>,
) -> Json<BTreeMap<UnitId, DatabaseView>> {
    let cache = cluster.unguarded_snapshot();
    let visible = cache
        .units
        .iter()
        .filter(|(_, unit)| visibility.includes(unit.scope()));

    Json(
        visible
            .map(|(id, unit)| (id.clone(), agents::view(&cluster, unit)))
            .collect(),
    )
}

/// Reads the unit's backups from its repository, including those of earlier databases.
#[utoipa::path(get, path = "/v1/units/{name}/backups", tag = "databases", params(("name" = String, Path,)),
    responses((status = 200, body = Vec<Series>)))]
async fn list_backups(
    State(cluster): State<Arc<Cluster>>,
    Path(name): Path<String>,
) -> ApiResult<Json<Vec<Series>>> {
    let unit = cluster.require::<UnitSpec>(&name).await?;
    let view = agents::view(&cluster, &unit);
    let dc = agents::worker(&unit, &view)?;
    let mut all: Vec<Series> = agents::call(&cluster, &unit, &dc, Command::ListSeries).await?;

    // The directory may also hold the backups of an earlier owner of the unit's name.
    let known = lineage::of(&cluster.unguarded_snapshot(), &unit.spec.application).databases;
    let written = view.backups().and_then(|status| status.series.as_ref());
    all.retain(|series| {
        let name = Some(&series.name);
        written.map(|own| &own.name) == name
            || known
                .iter()
                .any(|database| database.status.series.as_ref() == name)
    });

    Ok(Json(all))
}

/// Lists the client sessions on the unit's primary, with their statements and the sessions that block them.
#[utoipa::path(get, path = "/v1/units/{name}/sessions", tag = "databases", params(("name" = String, Path,)),
    responses((status = 200, body = Vec<DatabaseSession>)))]
async fn list_database_sessions(
    State(cluster): State<Arc<Cluster>>,
    Path(name): Path<String>,
) -> ApiResult<Json<Vec<DatabaseSession>>> {
    let unit = cluster.require::<UnitSpec>(&name).await?;
    agents::call(&cluster, &unit, &unit.status.home, Command::ListSessions)
        .await
        .map(Json)
}

/// Starts the PostgreSQL server of one of the unit's read-only database copies, and returns where to connect with
/// read-only database credentials.
#[utoipa::path(post, path = "/v1/units/{name}/copies/{copy}/open", tag = "databases",
    params(("name" = String, Path,), ("copy" = String, Path,)), request_body = OpenCopyRequest,
    responses((status = 200, body = CopyEndpoint)))]
async fn open_copy(
    State(cluster): State<Arc<Cluster>>,
    Path((name, copy)): Path<(String, String)>,
    body::Json(OpenCopyRequest { dc }): body::Json<OpenCopyRequest>,
) -> ApiResult<Json<CopyEndpoint>> {
    let unit = cluster.require::<UnitSpec>(&name).await?;
    let view = agents::view(&cluster, &unit);
    let dc = dc.as_ref().or_else(|| Some(view.find_copy(&copy)?.0));
    let dc = dc.ok_or_else(|| ApiError::not_found("Copy", &copy))?;
    agents::call(&cluster, &unit, dc, Command::OpenCopy { copy })
        .await
        .map(Json)
}

/// Compares the schema of each of the application's units with its `MigrationSet` and with the other units.
#[utoipa::path(get, path = "/v1/applications/{name}/schema", tag = "databases", params(("name" = String, Path,)),
    responses((status = 200, body = BTreeMap<String, SchemaDrift>)))]
async fn get_schema_drift(
    State(cluster): State<Arc<Cluster>>,
    Path(name): Path<String>,
) -> ApiResult<Json<BTreeMap<UnitId, SchemaDrift>>> {
    cluster.require::<ApplicationSpec>(&name).await?;
    let desired = cluster
        .resources
        .get::<MigrationSetSpec>(&name)
        .await?
        .map_or_default(|set| set.spec);
    let states = agents::schema_states(&cluster, &name)
        .await
        .into_iter()
        .map(|(unit, state)| (unit, state.map_err(|error| error.0.detail)))
        .collect();

    Ok(Json(drift(&states, &desired.migrations)))
}

/// Issues credentials of the DBA role, until the caller's approved `grant-write-access` operation expires.
#[utoipa::path(post, path = "/v1/units/{name}/write-credentials", tag = "databases", params(("name" = String, Path,)),
    request_body = DatabaseCredentialsRequest, responses((status = 200, body = DatabaseCredentials)))]
async fn issue_write_credentials(
    State(cluster): State<Arc<Cluster>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    body::Json(body): body::Json<DatabaseCredentialsRequest>,
) -> ApiResult<Json<DatabaseCredentials>> {
    let unit = cluster.require::<UnitSpec>(&name).await?;
    let keys = DatabaseKeys::of(&cluster);
    let public_keys = cluster.public_keys();
    let lifetime = write_access::remaining(&cluster, &caller, &name).await?;
    let dba = SpiffeId::dba(public_keys.platform());
    let certificate = keys
        .issue_certificate(&cluster, &caller, &body.request, &dba, lifetime)
        .await?;
    let id = UnitId::new(name).map_err(ApiError::internal)?;
    let role = credential_name(DBA_DATABASE_ROLE, unit.status.password_generation);
    let password = Secret(keys.keyring().password(&id, &role));

    Ok(Json(DatabaseCredentials {
        certificate,
        ca_certificate: public_keys.ca_certificate(),
        passwords: [(id, password)].into(),
    }))
}
