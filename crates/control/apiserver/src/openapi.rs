//! Builds and serves the OpenAPI 3.1 document from the registered routes and kinds.

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use bytes::Bytes;
use dujiang_api::Registry;
use dujiang_api::operation::UserChange;
use dujiang_api::resource::Deleted;
use dujiang_api::resource::kind::collect_schemas;
use dujiang_types::error::PROBLEM_MEDIA_TYPE;
use dujiang_types::{Problem, ScopeLevel};
use serde_json::{Value, json};
use utoipa::openapi::OpenApi;

use crate::state::App;

/// The collections, such as `audit` in `/v1/audit`, whose routes get the `scope` query parameter in the OpenAPI
/// document. The routes of kinds below the platform scope get that parameter too, without being listed here.
const SCOPED_COLLECTIONS: &[&str] = &[
    "{kind}",
    "audit",
    "billing",
    "compliance",
    "database-status",
    "flows",
    "logs",
    "permissions",
    "search",
    "watch",
];

/// The API server's OpenAPI document as JSON, built once at startup and served at `/openapi.json`.
#[derive(Clone)]
pub(crate) struct OpenApiDocument(Bytes);

impl OpenApiDocument {
    pub(crate) fn new(routes: &OpenApi, kinds: &Registry) -> Self {
        let mut document = json!(routes);
        document["info"] = json!({
            "title": "Dujiang control plane",
            "description": "Resources, operations, watches and status. Errors are RFC 9457 problem details.",
            "version": dujiang_service::build::current().version,
        });
        add_kinds(&mut document["components"]["schemas"], kinds);

        for (path, item) in document["paths"].as_object_mut().into_iter().flatten() {
            for (method, operation) in item.as_object_mut().into_iter().flatten() {
                complete_operation(method, path, operation, kinds);
            }
        }

        document.sort_all_objects();
        Self(format!("{document:#}\n").into())
    }
}

fn schema_ref(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

/// Adds the schemas of all resource kinds to the OpenAPI `components`, and the types `Resource`, `ResourceInput` and
/// `ResourceList`, which the routes for any kind refer to.
fn add_kinds(components: &mut Value, kinds: &Registry) {
    let mut schemas = Vec::new();
    collect_schemas::<Problem>(&mut schemas);
    collect_schemas::<Deleted>(&mut schemas);
    collect_schemas::<UserChange>(&mut schemas);
    kinds.iter().for_each(|kind| (kind.schemas)(&mut schemas));
    for (name, schema) in schemas {
        let known = &mut components[&name];
        let schema = json!(schema);
        assert!(
            known.is_null() || *known == schema,
            "two different schemas are named {name}"
        );
        *known = schema;
    }

    let input = |name: &str| {
        let mut properties = components[name]["properties"].clone();
        properties["status"] = json!({"description": "Ignored."});
        json!({"type": "object", "required": ["spec"], "properties": properties, "additionalProperties": false})
    };
    let inputs: Value = kinds
        .iter()
        .filter(|kind| kind.info.writable)
        .map(|kind| input(&kind.info.kind))
        .collect();
    components["ResourceInput"] = json!({"anyOf": inputs});
    components["Resource"] =
        json!({"oneOf": kinds.iter().map(|kind| schema_ref(&kind.info.kind)).collect::<Value>()});
    components["ResourceList"] = json!({"type": "object", "required": ["revision", "items"], "properties": {
        "revision": schema_ref("Revision"),
        "items": {"type": "array", "items": schema_ref("Resource")},
        "next": {"type": "string", "description": "The `after` parameter of the next page."},
    }});
}

/// Completes the OpenAPI description of one route. Adds a unique `operationId`, the allowed values of `{kind}`, the
/// `scope` parameter where it applies, and the error responses that any route can return.
fn complete_operation(method: &str, path: &str, operation: &mut Value, kinds: &Registry) {
    operation["operationId"] = json!(format!(
        "{method}{}",
        path.replace(['{', '}'], "").replace(['/', '-', '.'], "_")
    ));

    let parameters = operation
        .get_mut("parameters")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten();
    for parameter in parameters.filter(|parameter| parameter["name"] == "kind") {
        parameter["schema"]["enum"] = kinds.iter().map(|kind| kind.info.plural.as_str()).collect();
    }

    if takes_scope(path, kinds) {
        add_scope_parameter(operation);
    }

    let mut content = json!({PROBLEM_MEDIA_TYPE: {"schema": schema_ref("Problem")}});
    // Prometheus and Alertmanager have their own error formats.
    if path.starts_with("/api/") {
        content["application/json"] = json!({});
    }

    let responses = &mut operation["responses"];
    responses["4XX"] = json!({"description": "Client error"});
    responses["5XX"] = json!({"description": "Server error"});
    for (status, response) in responses.as_object_mut().into_iter().flatten() {
        if status.starts_with(['4', '5']) {
            response["content"] = content.clone();
        }
        if response["description"].is_null() {
            response["description"] = json!(
                status
                    .parse()
                    .ok()
                    .and_then(|code| StatusCode::canonical_reason(&code))
            );
        }
    }
}

/// Whether the `scope` query parameter has an effect on the route at `path`. All other routes accept the parameter and
/// ignore it.
fn takes_scope(path: &str, kinds: &Registry) -> bool {
    let collection = path.split('/').nth(2).unwrap_or_default();
    SCOPED_COLLECTIONS.contains(&collection)
        || kinds
            .get(collection)
            .is_some_and(|kind| kind.info.level != ScopeLevel::Platform)
}

fn add_scope_parameter(operation: &mut Value) {
    let description = "The scope in which names are resolved; by default union/core/production. \
                       For a collection, the subtree to return; by default all that the caller may see.";
    let mut parameters = operation["parameters"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    parameters.push(json!({"name": "scope", "in": "query", "required": false, "description": description, "schema": {"type": "string"}}));
    operation["parameters"] = parameters.into();
}

/// Returns the OpenAPI document of this API.
#[utoipa::path(get, path = "/openapi.json", tag = "platform", responses((status = 200, body = Object)))]
pub(crate) async fn get(State(app): State<App>) -> impl IntoResponse {
    (
        [(header::CONTENT_TYPE, "application/json")],
        app.extension::<OpenApiDocument>().0.clone(),
    )
}
