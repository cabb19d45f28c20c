//! The scope of a request: turns the names in its path into ids, and finds the scope that an id belongs to.

use std::sync::Arc;

use axum::extract::{Query, Request, State};
use axum::http::Uri;
use axum::middleware::Next;
use axum::response::Response;
use dujiang_api::operation::OperationSpec;
use dujiang_api::{Document, DynKind, Kind as _};
use dujiang_types::scope::{ID_SEPARATOR, SCOPE_KINDS};
use dujiang_types::{FieldError, Scope, ScopeLevel};
use serde::Deserialize;
use serde_json::Value;

use crate::Cluster;
use crate::error::{ApiError, ApiResult};

/// The `scope` query parameter of a request, in which the resource names in the request are resolved. It holds `None`
/// if the parameter is absent or names the platform. Every request has this value as an extension.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestScope(pub Option<Scope>);

#[derive(Deserialize)]
struct ScopeQuery {
    scope: Option<Scope>,
}

impl RequestScope {
    /// Converts a resource `name` from a request into the resource's id within the request's scope. The name is
    /// returned unchanged if it is already an id, or if the request has no scope.
    ///
    /// # Errors
    /// 400 if the scope is above the kind's level, such as a tenant for a kind that belongs to environments, because
    /// the name could be ambiguous.
    pub fn id_of(&self, kind: &DynKind, name: &str) -> ApiResult<String> {
        let is_id = name.contains(ID_SEPARATOR) || kind.info.kind == OperationSpec::KIND;
        let scope = match &self.0 {
            Some(scope) if !is_id => scope,
            _ => return Ok(name.to_owned()),
        };

        if scope.level() == ScopeLevel::Environment && is_implicit_name(&kind.info.plural, name) {
            return Ok(scope.id_of(name));
        }

        let scope = scope.truncate(kind.info.level);
        kind.check_level("scope", &scope)
            .map_err(|error| vec![error])?;
        Ok(scope.id_of(name))
    }

    /// The scope within which a request lists a kind that belongs to `level`: the request's scope, shortened to that
    /// level. For example, `emei/loans/dev` gives `emei/loans` for a kind that belongs to projects. Without a requested
    /// scope, this is the platform.
    pub fn subtree(&self, level: ScopeLevel) -> Scope {
        self.0
            .as_ref()
            .map_or_default(|scope| scope.truncate(level))
    }
}

/// Whether `name` is reserved for an application's implicit pipeline or its releases, which lie in its environment.
///
/// The name alone decides, because a lookup before authorization would disclose what exists.
pub fn is_implicit_name(plural: &str, name: &str) -> bool {
    let pipeline = match plural {
        "pipelines" => Some(name),
        "releases" => name.rsplit_once('-').map(|(pipeline, _)| pipeline),
        _ => None,
    };
    pipeline.is_some_and(|pipeline| pipeline.ends_with("-deploy"))
}

/// Rewrites `/v1/PLURAL/NAME` to `/v1/PLURAL/ID` before routing, so that authorization and handlers see the same id.
pub async fn resolve_path(
    State(cluster): State<Arc<Cluster>>,
    mut request: Request,
    next: Next,
) -> ApiResult<Response> {
    let Query(query) = Query::<ScopeQuery>::try_from_uri(request.uri())
        .map_err(|error| ApiError::invalid(error.body_text()))?;
    let scope = RequestScope(query.scope.filter(|scope| !scope.is_platform()));

    if scope.0.is_some() {
        *request.uri_mut() = with_id(&cluster, &scope, request.uri())?;
    }

    request.extensions_mut().insert(scope);
    Ok(next.run(request).await)
}

fn with_id(cluster: &Cluster, scope: &RequestScope, uri: &Uri) -> ApiResult<Uri> {
    let mut segments: Vec<String> = uri.path().split('/').map(str::to_owned).collect();
    if let [_, version, plural, name, ..] = &mut segments[..]
        && version == "v1"
        && let Some(kind) = cluster.kinds.get(plural)
    {
        *name = scope.id_of(kind, name)?;
    }

    uri_of(&segments.join("/"), uri.query().unwrap_or_default())
}

/// Removes the `scope` parameter, which handlers would reject as unknown.
pub fn remove_parameter(uri: &mut Uri) -> ApiResult<()> {
    if let Some(query) = uri.query() {
        let others: Vec<&str> = query
            .split('&')
            .filter(|pair| !pair.starts_with("scope="))
            .collect();
        *uri = uri_of(uri.path(), &others.join("&"))?;
    }

    Ok(())
}

fn uri_of(path: &str, query: &str) -> ApiResult<Uri> {
    let separator = if query.is_empty() { "" } else { "?" };
    Uri::try_from(format!("{path}{separator}{query}"))
        .map_err(|error| ApiError::invalid(error.to_string()))
}

/// Returns a placeholder for a resource that does not exist. Authorization treats the placeholder like a real
/// resource, so that a denial does not reveal whether the resource exists.
///
/// The placeholder is in the scope from which `id` was derived, or in the platform scope if no such scope exists.
/// `requested` is only a hint that can save the search for the scope.
pub fn placeholder(
    cluster: &Cluster,
    kind: &DynKind,
    id: &str,
    requested: &RequestScope,
) -> Document {
    let mut document = kind.placeholder(id);
    let level = kind.info.level;
    if level == ScopeLevel::Platform || kind.info.kind == OperationSpec::KIND {
        return document;
    }

    let likely = [requested.subtree(level), kind.default_scope()]
        .into_iter()
        .find(|scope| !scope.is_platform() && scope.has_id(id));
    document.metadata.scope = match likely {
        Some(scope) => scope,
        None => search(cluster, id).unwrap_or_default(),
    };

    document
}

/// Finds the existing scope from which the resource id `id` was derived, by the scope tag in the id.
fn search(cluster: &Cluster, id: &str) -> Option<Scope> {
    let cache = cluster.unguarded_snapshot();

    SCOPE_KINDS
        .iter()
        .flat_map(|(_, plural)| cache.documents(plural))
        .map(Document::inner_scope)
        .find(|scope| scope.has_id(id))
}

/// Fills in `metadata.scope` in the input for a new resource, unless the input names a scope or needs none.
pub async fn default_scope(
    cluster: &Cluster,
    kind: &DynKind,
    id: &str,
    requested: &RequestScope,
    input: &mut Value,
) -> ApiResult<()> {
    // Decoding reports a malformed document.
    let metadata = &input["metadata"];
    let is_omitted = input.is_object()
        && (metadata.is_null() || metadata.is_object())
        && metadata["scope"].is_null();
    let may_differ = requested.0.is_some() || id.contains(ID_SEPARATOR);
    if !is_omitted || !may_differ || cluster.entry(&kind.info.plural, id).await?.is_some() {
        return Ok(());
    }

    let scope = placeholder(cluster, kind, id, requested).metadata.scope;
    if !scope.is_platform() {
        input["metadata"]["scope"] = scope.as_str().into();
    }

    Ok(())
}

/// Checks that the scope of a new resource exists. If the resource is itself a tenant, project or environment, also
/// checks that the ids derived in its scope would not collide with the ids of another scope.
pub async fn check_creation(cluster: &Cluster, new: &Document) -> ApiResult<()> {
    let scope = new.scope();
    // An operation can be the request to create its scope.
    let needs_definition = !scope.is_built_in() && new.kind != OperationSpec::KIND;
    if needs_definition
        && let Some((kind, plural)) = scope.kind()
        && cluster.entry(plural, &scope.id()).await?.is_none()
    {
        let message = format!("{kind} {scope} does not exist; see `dujiang get {plural}`");
        return Err(vec![FieldError::new("metadata.scope", message)].into());
    }

    let defined = new.inner_scope();
    if defined != *scope
        && !defined.is_built_in()
        && search(cluster, &defined.id_of(new.name())).is_some_and(|other| other != defined)
    {
        return Err(vec![FieldError::new(
            "metadata.name",
            "is not available; choose another",
        )]
        .into());
    }

    Ok(())
}
