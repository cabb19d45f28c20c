//! Encrypts the password of an import's source, so that no operation, task or audit entry contains it.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use dujiang_access::Action;
use dujiang_api::unit::UnitSpec;
use dujiang_api::unit::import::{DatabaseImportSource, ExternalDatabase};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::router::Routes;
use dujiang_control_core::{Cluster, body};
use dujiang_database::import::ImportSourceRequest;
use dujiang_service::routes;
use dujiang_types::{FieldErrors, UnitId};

use crate::keys::DatabaseKeys;

const PASSWORD_BYTES_MAX: usize = 1024;

pub(crate) fn routes(routes: &mut Routes) {
    routes.add(Action::DatabasesTransfer, routes!(encrypt_import_source));
}

fn validate(database: &ExternalDatabase, field: &str) -> ApiResult<()> {
    let mut errors = FieldErrors::default();
    database.validate(field, &mut errors);
    if errors.0.is_empty() {
        Ok(())
    } else {
        Err(errors.0.into())
    }
}

/// Fails unless the external database of an import is described validly, and its password was encrypted for this unit
/// and that database.
pub(crate) fn check(
    cluster: &Cluster,
    unit: &UnitId,
    source: &DatabaseImportSource,
) -> ApiResult<()> {
    validate(&source.database, "params.server.database")?;

    let keys = DatabaseKeys::of(cluster).keyring().import_keys(unit);
    let password = keys.decrypt(
        &source.database.password_context(),
        &source.encrypted_password,
    );
    password.map(drop).ok_or_else(|| {
        ApiError::invalid("params.server.encrypted_password: was not encrypted for this unit and database; use `dujiang db import`")
    })
}

/// Encrypts the password of an external database for an `import-database` operation on the unit. Nothing is stored.
#[utoipa::path(post, path = "/v1/units/{name}/import-source", tag = "databases", params(("name" = String, Path,)),
    request_body = ImportSourceRequest, responses((status = 200, body = DatabaseImportSource)))]
async fn encrypt_import_source(
    State(cluster): State<Arc<Cluster>>,
    Path(name): Path<String>,
    body::Json(request): body::Json<ImportSourceRequest>,
) -> ApiResult<Json<DatabaseImportSource>> {
    cluster.require::<UnitSpec>(&name).await?;
    let unit = UnitId::new(name).map_err(ApiError::internal)?;

    let ImportSourceRequest { database, password } = request;
    validate(&database, "database")?;
    if password.0.len() > PASSWORD_BYTES_MAX || password.0.contains(char::is_control) {
        return Err(ApiError::invalid(format!(
            "password: must have at most {PASSWORD_BYTES_MAX} bytes, without control characters"
        )));
    }

    let key = DatabaseKeys::of(&cluster)
        .keyring()
        .import_keys(&unit)
        .active();
    let encrypted_password = key
        .encrypt(&database.password_context(), &password.0)
        .map_err(ApiError::internal)?;
    Ok(Json(DatabaseImportSource {
        database,
        encrypted_password,
    }))
}
