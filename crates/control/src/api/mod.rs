//! The HTTP interface: every route, and what all of them share.

mod access_tokens;
mod actions;
mod app_tokens;
mod around;
mod audit;
mod body;
mod books;
mod caller;
mod concern;
mod drills;
mod evidence;
mod factors;
mod figures;
mod forced;
mod identities;
mod moves;
mod operations;
mod platform;
mod precondition;
mod provider;
mod readiness;
mod rebuild;
mod reports;
mod resources;
mod routing;
mod sessions;
mod sites;
mod steadiness;
mod store;
mod stream;
mod tokens;
mod two;
mod undecided;
mod users;
mod watch;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::{Router, middleware};
use dujiang_types::error::PROBLEM_MEDIA_TYPE;
use dujiang_types::operation::{OperationSpec, OperationStatus};
use dujiang_types::platform::{ApplicationSpec, DataCenterSpec, Empty};
use dujiang_types::unit::{UnitSpec, UnitStatus};
use dujiang_types::{Kind, Problem};
use serde_json::{Value, json};
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub use access_tokens::{AccessToken, AccessTokenList, AccessTokenReply, AccessTokenRequest};
pub use audit::AuditPage;
pub(crate) use body::BODY_BYTES_MAX;
pub(crate) use books::Books;
pub(crate) use drills::{BEGINS_WITHIN, is_too_late};
pub use evidence::{EvidenceLine, EvidenceList};
pub use factors::{FactorOffer, FactorReply};
pub use sessions::Session;
pub use sites::Sites;
pub(crate) use stream::Hangup;
pub use tokens::{TokenList, TokenReply, TokenRequest};
pub use users::{User, UserIntent, UserList};

use crate::state::Shared;

/// What handlers work with.
#[derive(Debug, Clone)]
pub(crate) struct App {
    pub(crate) shared: Arc<Shared>,
    /// Where machines and certificates come to this server.
    address: SocketAddr,
    /// The OpenAPI document.
    document: Arc<str>,
}

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Dujiang control plane",
        description = "Resources, operations, watches and status of a Dujiang platform. Errors are RFC 9457 problem \
            documents with stable codes."
    ),
    tags(
        (name = "platform", description = "Health, metrics, status"),
        (name = "resources", description = "What the platform knows: intent and state"),
        (name = "operations", description = "Moves, promotions and drills"),
        (name = "evidence", description = "Signed reports of what happened"),
        (name = "agents", description = "Reports of agents, leases of primaries"),
        (name = "gateways", description = "Routing table, reports of gateways"),
        (name = "identities", description = "Certificates of a data center's processes"),
        (name = "people", description = "Who may sign in to the workbench, and who did what"),
    ),
    components(schemas(resources::AnyResource, resources::AnySpec, UnitSpec, UnitStatus, OperationSpec, OperationStatus,
        DataCenterSpec, ApplicationSpec, Empty, watch::Snapshot, watch::Deleted, Kind, Problem))
)]
struct Document;

fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::with_openapi(Document::openapi())
        .routes(routes!(platform::healthz))
        .routes(routes!(platform::readyz))
        .routes(routes!(platform::metrics))
        .routes(routes!(platform::openapi))
        .routes(routes!(platform::status))
        .routes(routes!(platform::watch_status))
        .routes(routes!(readiness::readiness))
        .routes(routes!(readiness::examine))
        .routes(routes!(readiness::examination))
        .routes(routes!(evidence::list, evidence::create))
        .routes(routes!(evidence::get))
        .routes(routes!(resources::list))
        .routes(routes!(resources::get, resources::put, resources::delete))
        .routes(routes!(operations::create, resources::list_operations))
        .routes(routes!(forced::approve))
        .routes(routes!(two::refuse))
        .routes(routes!(drills::advance))
        .routes(routes!(drills::stop))
        .routes(routes!(steadiness::allow_failover))
        .routes(routes!(rebuild::rebuild))
        .routes(routes!(sites::drain))
        .routes(routes!(sites::undrain))
        .routes(routes!(store::backup))
        .routes(routes!(store::compact))
        .routes(routes!(watch::watch))
        .routes(routes!(routing::table))
        .routes(routes!(routing::watch))
        .routes(routes!(reports::agent))
        .routes(routes!(reports::gateway))
        .routes(routes!(identities::certify))
        .routes(routes!(app_tokens::jwks))
        .routes(routes!(app_tokens::issue_app_token))
        .routes(routes!(tokens::list, tokens::create))
        .routes(routes!(tokens::delete))
        .routes(routes!(tokens::join))
        .routes(routes!(sessions::get, sessions::begin, sessions::end))
        .routes(routes!(sessions::change_password))
        .routes(routes!(provider::offer, provider::begin))
        .routes(routes!(factors::offer, factors::set_up))
        .routes(routes!(access_tokens::list, access_tokens::create))
        .routes(routes!(access_tokens::delete))
        .routes(routes!(users::list))
        .routes(routes!(users::get, users::put, users::delete))
        .routes(routes!(users::reset))
        .routes(routes!(audit::list))
        .routes(routes!(figures::logs))
        .routes(routes!(figures::tail))
        .routes(routes!(figures::ask, figures::ask_by_form))
        .routes(routes!(figures::label))
        .routes(routes!(figures::status))
        .routes(routes!(figures::notified))
        .routes(routes!(figures::silences, figures::silence))
        .routes(routes!(figures::end_silence))
        .routes(routes!(books::read))
}

/// The document as it is served: any call may be refused, all in one way. Only Prometheus and its Alertmanager have words of their
/// own, beside ours.
fn described(document: &utoipa::openapi::OpenApi) -> Value {
    let mut document =
        serde_json::to_value(document).expect("the document has text for keys and no numbers that fail");
    for (path, operations) in document["paths"].as_object_mut().into_iter().flatten() {
        let mut content = json!({PROBLEM_MEDIA_TYPE: {"schema": {"$ref": "#/components/schemas/Problem"}}});
        if path.starts_with("/api/") {
            content["application/json"] = json!({});
        }
        let operations = operations.as_object_mut().into_iter().flat_map(|all| all.values_mut());
        for responses in operations.filter_map(|operation| operation.get_mut("responses")?.as_object_mut()) {
            for (status, why) in [("4XX", "Refused"), ("5XX", "Not done, or not known")] {
                responses.entry(status).or_insert_with(|| json!({"description": why}));
            }
            for (_, response) in responses.iter_mut().filter(|(status, _)| status.starts_with(['4', '5'])) {
                response["content"] = content.clone();
            }
        }
    }
    document
}

/// Everything the control plane serves.
pub(crate) fn router(shared: Arc<Shared>, address: SocketAddr) -> Router {
    let (router, document) = routes().split_for_parts();
    let app = App { shared, address, document: Arc::from(described(&document).to_string()) };
    router
        .method_not_allowed_fallback(around::method_not_allowed)
        .fallback(around::not_found)
        .layer(middleware::from_fn_with_state(app.clone(), caller::trace))
        .layer(middleware::from_fn_with_state(app.clone(), around::leader_writes))
        .layer(middleware::from_fn_with_state(app.clone(), caller::authorize))
        .layer(middleware::from_fn(around::to_the_end))
        .layer(middleware::from_fn(around::as_problem))
        .layer(middleware::from_fn_with_state(app.clone(), around::account))
        .with_state(app)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn references(value: &Value, found: &mut Vec<String>) {
        match value {
            Value::Object(map) => {
                if let Some(Value::String(reference)) = map.get("$ref") {
                    found.push(reference.clone());
                }
                map.values().for_each(|value| references(value, found));
            }
            Value::Array(list) => list.iter().for_each(|value| references(value, found)),
            _ => {}
        }
    }

    #[test]
    fn every_call_of_the_document_is_one_action_and_no_other_is() {
        let document = serde_json::to_value(routes().split_for_parts().1).unwrap();
        let mut described = Vec::new();
        for (path, item) in document["paths"].as_object().unwrap() {
            described
                .extend(item.as_object().unwrap().keys().map(|method| (method.to_uppercase(), path.clone())));
        }
        let listed =
            actions::CALLS.iter().map(|(method, path, _)| ((*method).to_owned(), (*path).to_owned()));
        let mut listed: Vec<_> = listed.collect();
        described.sort();
        listed.sort();
        assert_eq!(described, listed);
    }

    #[test]
    fn the_document_is_openapi_3_1_and_complete_in_itself() {
        let document = serde_json::to_value(routes().split_for_parts().1).unwrap();
        assert!(document["openapi"].as_str().unwrap().starts_with("3.1."), "{}", document["openapi"]);
        let mut found = Vec::new();
        references(&document, &mut found);
        assert!(found.len() > 20);
        found.retain(|reference| document.pointer(reference.strip_prefix('#').unwrap()).is_none());
        assert_eq!(found, Vec::<String>::new(), "references that lead nowhere");
        for (path, item) in document["paths"].as_object().unwrap() {
            let names: Vec<&str> = path.split(['{', '}']).skip(1).step_by(2).collect();
            for (method, operation) in item.as_object().unwrap() {
                assert!(!operation["responses"].as_object().unwrap().is_empty(), "{method} {path}");
                for name in &names {
                    let parameters = operation["parameters"].as_array().unwrap();
                    let is = |p: &&Value| p["in"] == "path" && p["name"] == **name && p["required"] == true;
                    assert_eq!(parameters.iter().filter(is).count(), 1, "{method} {path}: {name}");
                }
            }
        }
    }
}
