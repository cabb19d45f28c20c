//! The OpenAPI document: what all operations have in common is said here, once.

use utoipa::openapi::path::Operation;
use utoipa::openapi::schema::{ObjectBuilder, Type};
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{OpenApi, PathItem, RefOr, Schema};

use crate::policy::Scope;

/// Name of the security scheme.
const BEARER: &str = "bearer";

/// What parameters have to look like, by their names.
const FORMS: [(&str, &str); 7] = [
    ("Idempotency-Key", "^[!-~]{1,128}$"),
    ("account", "^[0-9]{18}$"),
    ("customer", "^[A-Za-z0-9-]{1,32}$"),
    ("member", "^[a-z0-9]{1,32}$"),
    ("officer", "^[A-Za-z0-9-]{1,32}$"),
    ("posting", "^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$"),
    ("day", "^[0-9]{4}-[0-9]{2}-[0-9]{2}$"),
];

/// Adds the security scheme, each operation's scope, and the format of common parameters.
pub(crate) fn complete(mut document: OpenApi) -> OpenApi {
    let description = "OAuth 2 access token with the claims `sub`, `scope`, `principal_type` and `member`.";
    let bearer =
        HttpBuilder::new().scheme(HttpAuthScheme::Bearer).bearer_format("JWT").description(Some(description));
    document
        .components
        .get_or_insert_default()
        .add_security_scheme(BEARER, SecurityScheme::Http(bearer.build()));
    for (route, item) in &mut document.paths.paths {
        for (method, operation) in operations(item) {
            let scope = Scope::of_endpoint(method, route).map(Scope::name);
            operation.security = Some(vec![SecurityRequirement::new(BEARER, scope)]);
            for parameter in operation.parameters.iter_mut().flatten() {
                let RefOr::T(parameter) = parameter else { continue };
                let form = FORMS.iter().find(|(name, _)| *name == parameter.name);
                if let Some((_, pattern)) = form {
                    let text = ObjectBuilder::new().schema_type(Type::String).pattern(Some(*pattern));
                    parameter.schema = Some(RefOr::T(Schema::Object(text.build())));
                }
            }
        }
    }
    document
}

fn operations(item: &mut PathItem) -> impl Iterator<Item = (&'static str, &mut Operation)> {
    let all = [&mut item.get, &mut item.put, &mut item.post, &mut item.delete, &mut item.patch];
    let methods = ["GET", "PUT", "POST", "DELETE", "PATCH"].into_iter().zip(all);
    methods.filter_map(|(method, operation)| Some((method, operation.as_mut()?)))
}
