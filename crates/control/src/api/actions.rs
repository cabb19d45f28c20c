//! Every call of the API is one action. What is not listed is not served: a new call is refused until it is.

use axum::http::Method;
use dujiang_access::Action;

/// Method and path, and what is asked by it.
#[rustfmt::skip]
pub(crate) const CALLS: &[(&str, &str, Action)] = &[
    ("GET", "/healthz", Action::HealthRead),
    ("GET", "/readyz", Action::HealthRead),
    ("GET", "/metrics", Action::MetricsRead),
    ("GET", "/openapi.json", Action::DescriptionRead),
    ("GET", "/v1/status", Action::StatusRead),
    ("GET", "/v1/status/watch", Action::StatusRead),
    ("GET", "/v1/readiness", Action::ReadinessRead),
    ("POST", "/v1/examinations", Action::ReadinessExamine),
    ("GET", "/v1/examinations/{id}", Action::ReadinessRead),
    ("GET", "/v1/evidence", Action::EvidenceRead),
    ("POST", "/v1/evidence", Action::EvidenceCreate),
    ("GET", "/v1/evidence/{id}", Action::EvidenceRead),
    ("GET", "/v1/{kind}", Action::ResourcesRead),
    ("GET", "/v1/{kind}/{name}", Action::ResourcesRead),
    ("PUT", "/v1/{kind}/{name}", Action::ResourcesWrite),
    ("DELETE", "/v1/{kind}/{name}", Action::ResourcesDelete),
    ("GET", "/v1/watch", Action::ResourcesRead),
    ("GET", "/v1/operations", Action::ResourcesRead),
    ("POST", "/v1/operations", Action::OperationsCreate),
    ("POST", "/v1/operations/{name}/approve", Action::OperationsApprove),
    ("POST", "/v1/operations/{name}/refuse", Action::OperationsRefuse),
    ("POST", "/v1/operations/{name}/steps", Action::EvidenceCreate),
    ("POST", "/v1/operations/{name}/stop", Action::OperationsCreate),
    ("POST", "/v1/units/{name}/allow-failover", Action::UnitsAllowFailover),
    ("POST", "/v1/units/{name}/rebuild", Action::UnitsRebuild),
    ("GET", "/v1/units/{name}/books/{report}", Action::BooksRead),
    ("POST", "/v1/sites/{name}/drain", Action::SitesDrain),
    ("POST", "/v1/sites/{name}/undrain", Action::SitesDrain),
    ("GET", "/v1/store/backup", Action::StoreBackup),
    ("POST", "/v1/store/compact", Action::StoreCompact),
    ("GET", "/v1/routing", Action::RoutingRead),
    ("GET", "/v1/routing/watch", Action::RoutingRead),
    ("POST", "/v1/agents/{dc}/report", Action::AgentsReport),
    ("POST", "/v1/gateways/{dc}/report", Action::GatewaysReport),
    ("POST", "/v1/identities", Action::IdentitiesCertify),
    ("GET", "/v1/jwks", Action::DescriptionRead),
    ("POST", "/v1/applications/{name}/tokens", Action::AppTokensIssue),
    ("GET", "/v1/tokens", Action::TokensRead),
    ("POST", "/v1/tokens", Action::TokensWrite),
    ("DELETE", "/v1/tokens/{id}", Action::TokensWrite),
    ("POST", "/v1/join", Action::MachinesJoin),
    ("POST", "/v1/session", Action::SessionsBegin),
    ("GET", "/v1/session", Action::SessionsRead),
    ("DELETE", "/v1/session", Action::SessionsEnd),
    ("POST", "/v1/session/password", Action::PasswordsChange),
    ("GET", "/v1/session/provider", Action::SessionsBegin),
    ("POST", "/v1/session/provider", Action::SessionsBegin),
    ("GET", "/v1/session/second-factor", Action::SessionsRead),
    ("POST", "/v1/session/second-factor", Action::SecondFactorsChange),
    ("GET", "/v1/users/{name}/tokens", Action::AccessTokensRead),
    ("POST", "/v1/users/{name}/tokens", Action::AccessTokensWrite),
    ("DELETE", "/v1/users/{name}/tokens/{id}", Action::AccessTokensWrite),
    ("GET", "/v1/users", Action::UsersRead),
    ("GET", "/v1/users/{name}", Action::UsersRead),
    ("PUT", "/v1/users/{name}", Action::UsersWrite),
    ("DELETE", "/v1/users/{name}", Action::UsersWrite),
    ("POST", "/v1/users/{name}/reset", Action::UsersWrite),
    ("GET", "/v1/audit", Action::AuditRead),
    ("GET", "/v1/logs", Action::LogsRead),
    ("GET", "/v1/logs/tail", Action::LogsRead),
    ("GET", "/api/v1/{call}", Action::MetricsRead),
    ("POST", "/api/v1/{call}", Action::MetricsRead),
    ("GET", "/api/v1/label/{name}/values", Action::MetricsRead),
    ("GET", "/api/v1/status/{of}", Action::MetricsRead),
    ("GET", "/api/v2/{call}", Action::MetricsRead),
    ("GET", "/api/v2/silences", Action::MetricsRead),
    ("POST", "/api/v2/silences", Action::AlertsSilence),
    ("DELETE", "/api/v2/silence/{id}", Action::AlertsSilence),
];

/// Whether the body of a call says what it is about, or what becomes of that: an [`super::undecided::Undecided`] for its handler.
pub(super) fn is_named_by_body(method: &Method, route: &str) -> bool {
    matches!(
        (method.as_str(), route),
        ("POST", "/v1/operations" | "/v1/examinations" | "/v1/units/{name}/rebuild" | "/v1/tokens")
            | ("PUT", "/v1/{kind}/{name}")
    )
}

/// What a request asks, by the path that matched it.
pub(super) fn asked(method: &Method, route: &str) -> Option<Action> {
    // A `HEAD` is answered as a `GET` whose body is left out.
    let method = if *method == Method::HEAD { "GET" } else { method.as_str() };
    let call = CALLS.iter().find(|(asked, path, _)| *asked == method && *path == route);
    call.map(|(_, _, action)| *action)
}
