//! The built-in HTTP handlers, and the action of each route.

mod access_tokens;
mod app_reports;
mod app_tokens;
mod audit;
mod certificates;
mod controllers;
mod databases;
mod dependents;
mod diagnosis;
mod discovery;
mod join;
mod keys;
mod members;
mod metrics;
mod oidc;
mod reports;
mod resources;
mod routing;
mod search;
mod second_factor;
mod sessions;
mod status;
mod store;
mod telemetry;

mod users;
mod watch;

pub(crate) use app_reports::ReportCache;

pub(crate) use discovery::DiscoveryCache;
use dujiang_access::Action;
use dujiang_control_core::router::Routes;
use dujiang_service::routes;

use crate::openapi;
use crate::state::App;

pub(crate) use routing::RoutingEvents;

pub(crate) fn routes() -> Routes<App> {
    let mut all = Routes::default();
    all.add(Action::HealthRead, routes!(status::healthz));
    all.add(Action::HealthRead, routes!(status::readyz));
    all.add(Action::MetricsRead, routes!(metrics::get));
    all.add(Action::DiscoveryRead, routes!(openapi::get));
    all.add(Action::DiscoveryRead, routes!(discovery::discovery));
    all.add(Action::DiscoveryRead, routes!(discovery::permissions));
    all.add(Action::DiscoveryRead, routes!(resources::schema));
    all.add(Action::DiscoveryRead, routes!(app_tokens::jwks));
    all.add(Action::StatusRead, routes!(status::status));
    all.add(Action::StatusRead, routes!(status::watch_status));
    all.add_filtered(Action::ResourcesRead, routes!(resources::list));
    all.add_filtered(Action::ResourcesRead, routes!(resources::list_operations));
    all.add(Action::ResourcesRead, routes!(resources::get));
    all.add_filtered(Action::ResourcesRead, routes!(watch::watch));
    all.add_filtered(Action::ResourcesRead, routes!(search::search));
    all.add_deferred(Action::ResourcesWrite, routes!(resources::put));
    all.add(Action::ResourcesDelete, routes!(resources::delete));
    all.add(Action::ResourcesDelete, routes!(dependents::dependents));
    all.add(Action::RoutingRead, routes!(routing::table));
    all.add(Action::RoutingRead, routes!(routing::watch));
    all.add(Action::AgentsReport, routes!(reports::agent));
    all.add(Action::GatewaysReport, routes!(reports::gateway));
    all.add(Action::CertificatesIssue, routes!(certificates::issue));
    all.add(Action::CertificatesIssue, routes!(certificates::keyring));
    all.add(Action::AgentsRenew, routes!(keys::renew_agent));
    all.add(Action::OperatorsRenew, routes!(keys::renew_operator));
    all.add(Action::KeysRead, routes!(keys::list_keys));
    all.add(Action::TokensRead, routes!(join::list));
    all.add_deferred(Action::TokensWrite, routes!(join::create));
    all.add(Action::TokensWrite, routes!(join::delete));
    all.add(Action::HostsJoin, routes!(join::join));
    all.add(
        Action::ControllersRead,
        routes!(controllers::list_controllers),
    );
    all.add(Action::StoreCompact, routes!(store::compact));
    all.add(Action::SessionsCreate, routes!(sessions::login));
    all.add(Action::SessionsCreate, routes!(oidc::start, oidc::complete));
    all.add(Action::SessionsRead, routes!(sessions::get));
    all.add(Action::SessionsRead, routes!(second_factor::generate));
    all.add(Action::SessionsDelete, routes!(sessions::logout));
    all.add(Action::PasswordsChange, routes!(sessions::change_password));
    all.add(Action::SecondFactorsChange, routes!(second_factor::enroll));
    all.add(Action::AccessTokensRead, routes!(access_tokens::list));
    all.add(Action::AccessTokensWrite, routes!(access_tokens::create));
    all.add(Action::AccessTokensWrite, routes!(access_tokens::delete));
    all.add(Action::MembersRead, routes!(members::list));
    all.add(Action::MembersRead, routes!(members::get));
    all.add(Action::MembersWrite, routes!(members::put, members::delete));
    all.add(Action::MembersWrite, routes!(members::reset));
    all.add(Action::UsersRead, routes!(users::list));
    all.add(Action::UsersRead, routes!(users::get));
    all.add(Action::UsersWrite, routes!(users::put, users::delete));
    all.add(Action::UsersWrite, routes!(users::reset));
    all.add_filtered(Action::AuditRead, routes!(audit::list));
    all.add(Action::AppTokensIssue, routes!(app_tokens::issue_app_token));
    all.add(Action::DatabasesRead, routes!(databases::credentials));
    all.add(Action::DatabasesRead, routes!(databases::losses));
    all.add(Action::DatabasesList, routes!(databases::lost_transactions));
    all.add(Action::LogsRead, routes!(databases::responses));
    all.add(Action::HostsDiagnose, routes!(diagnosis::diagnose_host));
    all.add(Action::ReportsRead, routes!(app_reports::get));
    all.add_filtered(Action::LogsRead, routes!(telemetry::logs));
    all.add_filtered(Action::LogsRead, routes!(telemetry::tail));
    all.add_filtered(
        Action::MetricsRead,
        routes!(telemetry::query, telemetry::query_form),
    );
    all.add_filtered(Action::MetricsRead, routes!(telemetry::label));
    all.add_filtered(Action::MetricsRead, routes!(telemetry::status));
    all.add_filtered(Action::MetricsRead, routes!(telemetry::alertmanager));
    all.add_filtered(Action::MetricsRead, routes!(telemetry::silences));
    all.add(Action::AlertsSilence, routes!(telemetry::silence));
    all.add(Action::AlertsSilence, routes!(telemetry::end_silence));

    all
}
