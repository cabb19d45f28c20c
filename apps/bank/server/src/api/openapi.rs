//! Adds the parts that all operations share to the OpenAPI document.

use utoipa::openapi::path::{Operation, ParameterBuilder, ParameterIn};
use utoipa::openapi::schema::{ObjectBuilder, Type};
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{Content, OpenApi, PathItem, Ref, RefOr, Required, ResponseBuilder, Schema};

use crate::policy::scope::Scope;

/// The name under which the OpenAPI document declares authentication by bearer token.
const BEARER: &str = "bearer";

/// The regular expressions that the OpenAPI document states for common parameters, such as `account`, by parameter
/// name.
const PATTERNS: [(&str, &str); 7] = [
    ("Idempotency-Key", "^[!-~]{1,128}$"),
    ("account", "^[0-9]{18}$"),
    ("customer", "^[A-Za-z0-9-]{1,32}$"),
    ("member", "^[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?$"),
    ("officer", "^[A-Za-z0-9-]{1,32}$"),
    ("posting", "^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$"),
    ("day", "^[0-9]{4}-[0-9]{2}-[0-9]{2}$"),
];

/// Completes the bank's OpenAPI document with what all operations share: the security scheme, each operation's scope,
/// error responses and idempotency key, and the format of common parameters.
pub(crate) fn complete(mut document: OpenApi) -> OpenApi {
    let description =
        "OAuth 2 access token with the claims `sub`, `scope`, `principal_type` and `member`.";
    let bearer = HttpBuilder::new()
        .scheme(HttpAuthScheme::Bearer)
        .bearer_format("JWT")
        .description(Some(description));
    document
        .components
        .get_or_insert_default()
        .add_security_scheme(BEARER, SecurityScheme::Http(bearer.build()));

    for (route, item) in &mut document.paths.paths {
        for (method, operation) in operations(item) {
            let scope = Scope::of_endpoint(method, route).map(Scope::name);
            operation.security = Some(vec![SecurityRequirement::new(BEARER, scope)]);
            add_error_responses(operation);
            if method != "GET" {
                add_idempotency_key(operation);
            }

            for parameter in operation.parameters.iter_mut().flatten() {
                let RefOr::T(parameter) = parameter else {
                    continue;
                };

                let form = PATTERNS.iter().find(|(name, _)| *name == parameter.name);
                if let Some((_, pattern)) = form {
                    let text = ObjectBuilder::new()
                        .schema_type(Type::String)
                        .pattern(Some(*pattern));
                    parameter.schema = Some(RefOr::T(Schema::Object(text.build())));
                }
            }
        }
    }

    document
}

fn add_error_responses(operation: &mut Operation) {
    for (status, description) in [
        (
            "4XX",
            "Rejected. With `Idempotency-Outcome: unknown`, an earlier attempt may have been executed",
        ),
        (
            "5XX",
            "The outcome is unknown; retry with the same Idempotency-Key",
        ),
    ] {
        let problem = Content::new(Some(Ref::from_schema_name("Problem")));
        let response = ResponseBuilder::new()
            .description(description)
            .content("application/problem+json", problem);
        operation
            .responses
            .responses
            .insert(status.to_owned(), response.build().into());
    }
}

/// Adds the `Idempotency-Key` header to an operation's parameters, unless the operation already documents that header.
fn add_idempotency_key(operation: &mut Operation) {
    let header = ParameterBuilder::new()
        .name("Idempotency-Key")
        .parameter_in(ParameterIn::Header)
        .required(Required::True)
        .description(Some("Unique for each new request; reuse it for retries within 30 days. A key that has booked a posting never expires"))
        .build();
    let parameters = operation.parameters.get_or_insert_default();

    if !parameters
        .iter()
        .any(|parameter| matches!(parameter, RefOr::T(own) if own.name == header.name))
    {
        parameters.push(RefOr::T(header));
    }
}

fn operations(item: &mut PathItem) -> impl Iterator<Item = (&'static str, &mut Operation)> {
    let all = [
        &mut item.get,
        &mut item.put,
        &mut item.post,
        &mut item.delete,
        &mut item.patch,
    ];
    let methods = ["GET", "PUT", "POST", "DELETE", "PATCH"]
        .into_iter()
        .zip(all);

    methods.filter_map(|(method, operation)| Some((method, operation.as_mut()?)))
}
