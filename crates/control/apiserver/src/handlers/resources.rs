//! The generic resource API: schemas, list, get, put and delete for every registered kind.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{Extension, Path, Query, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use dujiang_api::backup::archive::Period;
use dujiang_api::operation::{OperationResponse, OperationSpec};
use dujiang_api::resource::ResourceList;
use dujiang_api::{Document, DynKind, Kind};
use dujiang_control_core::admission::{self, AdmissionRequest};
use dujiang_control_core::authz::UnauthorizedBody;
use dujiang_control_core::cache::{Record, transaction};
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::scopes::{self, RequestScope};
use dujiang_control_core::selector::Selector;
use dujiang_control_core::visibility::Visibility;
use dujiang_control_core::{archive, codec, deletion};
use dujiang_types::Code;
use serde::Deserialize;
use serde_json::Value;
use utoipa::IntoParams;

use crate::operations;
use crate::precondition::{Precondition, WriteQuery, resource_response};
use crate::state::App;

/// The maximum number of resources in one page of a list, which keeps a page below a few MiB.
const PAGE_MAX: usize = 500;
/// The maximum number of `Warning` headers in a response, which bounds the size of the response head.
const WARNINGS_MAX: usize = 10;
const WARNING_CHARS_MAX: usize = 400;

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ListQuery {
    /// Label selector: comma-separated `key=value`, `key!=value`, `key` or `!key`.
    selector: Option<String>,
    /// The maximum number of resources to return in one page, from 1 to 500.
    limit: Option<usize>,
    /// Continues the list after an earlier page. Pass the `next` value of that page.
    after: Option<String>,
    /// Lists the finished operations, invoices or adjustments of a month or a day in UTC, including archived ones. Without
    /// `limit`, they form one page.
    #[param(value_type = Option<String>, example = "2026-11")]
    period: Option<Period>,
}

pub(super) fn parse_selector(text: Option<&str>) -> ApiResult<Selector> {
    text.unwrap_or_default()
        .parse()
        .map_err(|error| ApiError::invalid(format!("selector: {error}")))
}

pub(super) fn page_size(limit: Option<usize>) -> ApiResult<usize> {
    let limit = limit.unwrap_or(PAGE_MAX);
    if !(1..=PAGE_MAX).contains(&limit) {
        return Err(ApiError::invalid(format!(
            "limit: {limit} is not between 1 and {PAGE_MAX}"
        )));
    }

    Ok(limit)
}

/// Returns the JSON Schema that describes the documents of one resource kind.
#[utoipa::path(get, path = "/v1/schemas/{kind}", tag = "resources", params(("kind" = String, Path)),
    responses((status = 200, body = Value)))]
pub(super) async fn schema(
    State(app): State<App>,
    Path(kind): Path<String>,
) -> ApiResult<Json<Value>> {
    Ok(Json(app.kind(&kind)?.json_schema()))
}

/// Lists the resources of a kind, ordered by id.
#[utoipa::path(get, path = "/v1/{kind}", tag = "resources", params(("kind" = String, Path), ListQuery),
    responses((status = 200, body = ref("#/components/schemas/ResourceList"))))]
pub(super) async fn list(
    State(app): State<App>,
    Extension(visibility): Extension<Visibility>,
    Path(kind): Path<String>,
    Query(query): Query<ListQuery>,
) -> ApiResult<Json<ResourceList>> {
    let kind = app.kind(&kind)?;
    let selector = parse_selector(query.selector.as_deref())?;
    let limit = page_size(query.limit)?;

    if let Some(period) = &query.period {
        return Box::pin(list_period(&app, kind, period, &visibility, &query))
            .await
            .map(Json);
    }

    let cache = app.cache.linearizable().await?;
    let after = query.after.unwrap_or_default();
    // A corrupt record fails the request instead of silently missing from it.
    let is_selected = |record: &&Record| {
        record
            .document()
            .is_none_or(|document| selector.matches(&document.metadata.labels))
    };

    // One more than a page from each subtree shows whether another page follows.
    let mut records = BTreeMap::new();
    for scope in visibility.subtrees() {
        let selected = cache
            .records_after(&kind.info.plural, &scope, &after)
            .filter(is_selected);
        records.extend(
            selected
                .take(limit + 1)
                .map(|record| (&record.entry.key, record)),
        );
    }

    let page = records
        .values()
        .take(limit)
        .map(|record| codec::document(&record.entry));
    let items: Vec<Document> = page.collect::<Result<_, _>>()?;
    let next = if records.len() > limit {
        items.last().map(|last| last.id().to_owned())
    } else {
        None
    };
    Ok(Json(ResourceList {
        revision: cache.revision,
        items,
        next,
    }))
}

async fn list_period(
    app: &App,
    kind: &DynKind,
    period: &Period,
    visibility: &Visibility,
    query: &ListQuery,
) -> ApiResult<ResourceList> {
    let plural = &kind.info.plural;
    let collection = archive::collection_of(app, plural)
        .ok_or_else(|| ApiError::invalid(format!("period: {plural} are not archived")))?;
    let selector = parse_selector(query.selector.as_deref())?;
    let revision = app.unguarded_snapshot().revision;

    let mut items = Vec::new();
    for entry in archive::search(app, collection, period, visibility).await? {
        let document = codec::document(&entry)?;
        if Some(document.id()) > query.after.as_deref()
            && selector.matches(&document.metadata.labels)
        {
            items.push(document);
        }
    }

    let limit = query.limit.unwrap_or(usize::MAX);
    let next = (items.len() > limit).then(|| items[limit - 1].id().to_owned());
    items.truncate(limit);
    Ok(ResourceList {
        revision,
        items,
        next,
    })
}

/// Lists operations, ordered by name.
// `POST /v1/operations` shadows the generic route.
#[utoipa::path(get, path = "/v1/operations", tag = "operations", params(ListQuery),
    responses((status = 200, body = ref("#/components/schemas/ResourceList"))))]
pub(super) async fn list_operations(
    app: State<App>,
    visibility: Extension<Visibility>,
    query: Query<ListQuery>,
) -> ApiResult<Json<ResourceList>> {
    list(
        app,
        visibility,
        Path(OperationSpec::PLURAL.to_owned()),
        query,
    )
    .await
}

/// Reads a resource, from the archive if it has moved there.
#[utoipa::path(get, path = "/v1/{kind}/{name}", tag = "resources",
    params(("kind" = String, Path), ("name" = String, Path)),
    responses((status = 200, body = ref("#/components/schemas/Resource"), headers(("ETag" = String)))))]
pub(super) async fn get(
    State(app): State<App>,
    Path((plural, name)): Path<(String, String)>,
) -> ApiResult<Response> {
    let kind = app.kind(&plural)?;
    let entry = archive::find(&app, &plural, &name)
        .await?
        .ok_or_else(|| ApiError::not_found(&kind.info.kind, &name))?;
    Ok(resource_response(StatusCode::OK, &codec::document(&entry)?))
}

/// Creates a resource or replaces its spec. Omitted labels, owners and finalizers are kept.
#[utoipa::path(put, path = "/v1/{kind}/{name}", tag = "resources",
    params(("kind" = String, Path), ("name" = String, Path), WriteQuery,
        ("If-Match" = Option<String>, Header, description = "The expected ETag, or *"),
        ("If-None-Match" = Option<String>, Header, description = "* to only create")),
    request_body = ref("#/components/schemas/ResourceInput"), responses(
    (status = 200, body = ref("#/components/schemas/Resource"), description = "Updated or unchanged"),
    (status = 201, body = ref("#/components/schemas/Resource"), description = "Created"),
    (status = 202, body = OperationResponse, description = "Awaiting approval")))]
pub(super) async fn put(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Path((plural, name)): Path<(String, String)>,
    Extension(requested): Extension<RequestScope>,
    Query(query): Query<WriteQuery>,
    headers: HeaderMap,
    body: UnauthorizedBody,
) -> ApiResult<Response> {
    let kind = app.kind(&plural)?;
    check_writable(
        kind,
        app.unguarded_snapshot().document(&kind.info.plural, &name),
    )?;

    let mut input = body.for_admission()?;
    scopes::default_scope(&app, kind, &name, &requested, &mut input).await?;

    write(
        &app,
        &caller,
        kind,
        &name,
        Some(&input),
        &headers,
        WriteOptions {
            dry_run: query.dry_run,
            cascade: false,
        },
    )
    .await
}

#[derive(Debug, Clone, Copy, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct WriteOptions {
    /// Runs admission and returns its result without storing anything.
    #[serde(default)]
    dry_run: bool,
    /// Confirms that the resource's parts are deleted too, such as an application's units.
    #[serde(default)]
    cascade: bool,
}

/// Deletes a resource that no other resource uses. A resource with parts can be restored until its retention period
/// ends.
#[utoipa::path(delete, path = "/v1/{kind}/{name}", tag = "resources",
    params(("kind" = String, Path), ("name" = String, Path), WriteOptions,
        ("If-Match" = Option<String>, Header, description = "The expected ETag, or *")), responses(
    (status = 200, body = ref("#/components/schemas/Resource"), description = "Waiting for finalizers"),
    (status = 202, body = OperationResponse, description = "Awaiting approval"),
    (status = 204, description = "Deleted")))]
pub(super) async fn delete(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Path((plural, name)): Path<(String, String)>,
    Query(query): Query<WriteOptions>,
    headers: HeaderMap,
) -> ApiResult<Response> {
    write(
        &app,
        &caller,
        app.kind(&plural)?,
        &name,
        None,
        &headers,
        query,
    )
    .await
}

/// Fails with 405 for a kind that only the platform writes. The exception is a resource that awaits its final backup,
/// of which admission accepts only the write that gives up the backup.
fn check_writable(kind: &DynKind, stored: Option<&Document>) -> ApiResult<()> {
    if kind.info.writable
        || stored.is_some_and(|stored| deletion::awaits_final_backup(&stored.metadata))
    {
        return Ok(());
    }

    let detail = format!("{} cannot be written with PUT", kind.info.plural);
    Err(ApiError::new(Code::MethodNotAllowed, detail))
}

/// Admits and commits a put, or a deletion if `input` is `None`. The store layer adds the audit entry.
async fn write(
    app: &App,
    caller: &Caller,
    kind: &DynKind,
    name: &str,
    input: Option<&Value>,
    headers: &HeaderMap,
    WriteOptions { dry_run, cascade }: WriteOptions,
) -> ApiResult<Response> {
    let precondition = Precondition::of(headers)?;
    transaction(|| async {
        let mut request = AdmissionRequest::load(app, caller, kind, name, input).await?;
        if input.is_some() {
            check_writable(kind, request.old.as_ref())?;
        }
        precondition.check(request.old.as_ref().map(|old| old.metadata.revision))?;
        admission::admit(app, &mut request).await?;
        if !cascade {
            request.require_no_parts(app)?;
        }

        let warnings = warning_headers(&request.warnings);
        if request.needs_approval(app).await? {
            let submitted = operations::defer_write(app, &request).await?;
            let response = if dry_run {
                submitted.response
            } else {
                submitted.commit(app).await?
            };
            return Ok((StatusCode::ACCEPTED, warnings, Json(response)).into_response());
        }

        let old = request.old.clone();
        let (mut new, txn) = request.into_txn()?;
        if !dry_run && (old.as_ref() != Some(&new) || deletion::is_complete(&new)) {
            new.metadata.revision = app.commit(txn).await?;
        }

        let response = match old {
            None => resource_response(StatusCode::CREATED, &new),
            Some(_) if input.is_none() && deletion::is_complete(&new) => {
                StatusCode::NO_CONTENT.into_response()
            }
            Some(_) => resource_response(StatusCode::OK, &new),
        };
        Ok((warnings, response).into_response())
    })
    .await
}

/// Encodes the warnings from admission as HTTP `Warning` headers, as Kubernetes does (RFC 7234, section 5.5). Long
/// warnings are shortened, and those beyond [`WARNINGS_MAX`] are dropped.
fn warning_headers(warnings: &[String]) -> HeaderMap {
    let values = warnings.iter().take(WARNINGS_MAX).filter_map(|text| {
        let text: String = text
            .chars()
            .filter(|character| !character.is_control())
            .take(WARNING_CHARS_MAX)
            .collect();
        HeaderValue::from_bytes(format!("299 - {}", Value::from(text)).as_bytes()).ok()
    });
    values.map(|value| (header::WARNING, value)).collect()
}
