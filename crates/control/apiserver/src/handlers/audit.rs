//! `GET /v1/audit`: queries the audit log.

use axum::extract::{Extension, Query, State};
use dujiang_access::api::AuditPage;
use dujiang_access::audit::Entry;
use dujiang_api::backup::archive::Period;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::scopes::RequestScope;
use dujiang_control_core::visibility::Visibility;
use serde::Deserialize;
use utoipa::IntoParams;

use crate::audit_history::Search;
use crate::state::App;

/// The maximum number of audit entries that a client may request in one page.
const PAGE_MAX: usize = 1_000;
/// The number of audit entries in a page when the request sets no `limit`.
const PAGE: usize = 100;

/// The query parameters of `GET /v1/audit`, which filter the audit entries and select a page of them.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct AuditQuery {
    /// Returns only the entries whose sequence number is lower than this one. Use it to request the next, older page.
    before: Option<u64>,
    /// The maximum number of entries to return, from 1 to 1000. The default is 100.
    limit: Option<usize>,
    /// Returns only the entries that record this user's actions. A name without `@TENANT` also matches the members of
    /// tenants with that name.
    user: Option<String>,
    /// Returns only the entries about these resources, including the requests, approvals and cancellations of operations
    /// on them. Each resource is `PLURAL/NAME`, and commas separate several resources.
    #[param(example = "applications/shop")]
    object: Option<String>,
    /// Filters by action, such as `operations.create`.
    action: Option<String>,
    /// Filters by result, such as `done` or an error code.
    result: Option<String>,
    /// Only the entries of a month or a day in UTC.
    #[param(value_type = Option<String>, example = "2026-11")]
    period: Option<Period>,
}

/// Turns `PLURAL/NAME` into a store key. The name of a resource is resolved in the request's scope.
fn key_of(app: &App, requested: &RequestScope, object: &str) -> ApiResult<String> {
    let (plural, name) = object.trim().split_once('/').ok_or_else(|| {
        ApiError::invalid("object: write PLURAL/NAME, such as applications/shop or users/li")
    })?;

    match app.kinds.get(plural) {
        Some(kind) => Ok(kind.key(&requested.id_of(kind, name)?)),
        None => Ok(format!("{plural}/{name}")),
    }
}

/// Lists audit entries, newest first, including archived entries. A tenant's administrator gets the entries about the
/// resources in their scope.
#[utoipa::path(get, path = "/v1/audit", tag = "users", params(AuditQuery),
    responses((status = 200, body = AuditPage)))]
pub(super) async fn list(
    State(app): State<App>,
    Extension(visibility): Extension<Visibility>,
    Extension(requested): Extension<RequestScope>,
    Query(query): Query<AuditQuery>,
) -> ApiResult<axum::Json<AuditPage>> {
    let limit = query.limit.unwrap_or(PAGE);
    if !(1..=PAGE_MAX).contains(&limit) {
        return Err(ApiError::invalid(format!(
            "limit: {limit} is not between 1 and {PAGE_MAX}"
        )));
    }

    let is =
        |wanted: &Option<String>, value: &str| wanted.as_ref().is_none_or(|wanted| wanted == value);

    let objects = query.object.iter().flat_map(|list| list.split(','));
    let keys = objects
        .map(|object| key_of(&app, &requested, object))
        .collect::<ApiResult<Vec<_>>>()?;

    let matches = |entry: &Entry| {
        query.user.as_ref().is_none_or(|user| entry.is_by(user))
            && (keys.is_empty() || keys.iter().any(|key| entry.concerns(key)))
            && is(&query.action, &entry.action)
            && is(&query.result, &entry.result)
    };

    let search = Search {
        cluster: &app,
        visibility: &visibility,
        period: query.period.as_ref(),
        matches: &matches,
    };
    Ok(axum::Json(search.page(query.before, limit).await?))
}
