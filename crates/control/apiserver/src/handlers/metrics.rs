//! `GET /metrics`: the process metrics, and gauges computed from the platform status on each scrape.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use dujiang_api::ConditionStatus;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::OperationSpec;
use dujiang_api::status::{ApplicationState, Status, UnitView};
use dujiang_api::unit::Durability;
use dujiang_control_core::controller::Statistics;
use dujiang_control_core::error::{ApiError, ApiResult};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

use crate::authn::certificate_expiry::CertificateExpiries;
use crate::flow_control::FlowControl;
use crate::state::App;

type Gauges<T> = Family<Vec<(&'static str, String)>, Gauge<T, AtomicU64>>;

/// Returns the Prometheus metrics of this API server, and gauges for the state of the platform's units, hosts,
/// operations and root keys.
#[utoipa::path(get, path = "/metrics", tag = "platform",
    responses((status = 200, body = String, content_type = "application/openmetrics-text")))]
pub(super) async fn get(State(app): State<App>) -> ApiResult<impl IntoResponse> {
    let mut registry = app.metrics.clone().into_registry();
    registry.register(
        "shed_requests",
        "Requests refused because their tenant exceeded its share",
        app.extension::<FlowControl>().refusals.0.clone(),
    );
    registry.register(
        "transaction_conflicts",
        "Commits refused because of a concurrent write",
        ConstCounter::new(app.cache.conflicts()),
    );

    let status = crate::status::status(&app);
    let mut gauge =
        |name: &str, help: &str, value: u64| registry.register(name, help, ConstGauge::new(value));
    gauge(
        "is_leader",
        "1 if this server is the leader",
        app.leader.term().is_some().into(),
    );
    gauge(
        "records_unreadable",
        "Store records that this server cannot decode",
        status.unreadable.len() as u64,
    );
    gauge(
        "upgrade_unfinalized",
        "1 while an upgrade of Dujiang is neither finalized nor rolled back",
        status
            .version
            .as_ref()
            .is_some_and(|version| version.target.is_some())
            .into(),
    );
    gauge(
        "datacenters",
        "Number of data centers",
        status.agents.len() as u64,
    );
    gauge("hosts", "Number of hosts", status.hosts.len() as u64);
    gauge(
        "applications",
        "Number of applications",
        app.unguarded_snapshot().applications.len() as u64,
    );
    gauge("units", "Number of units", status.units.len() as u64);
    gauge(
        "operations",
        "Number of unfinished operations",
        status.operations.len() as u64,
    );

    let members = status
        .hosts
        .values()
        .filter_map(|host| host.member.as_ref());
    gauge(
        "store_members_not_voting",
        "Control hosts and witnesses whose etcd member does not vote",
        members.filter(|member| !member.is_voting()).count() as u64,
    );

    if let Some(store) = &status.store {
        gauge("store_size_bytes", "Size of the store on disk", store.bytes);
        gauge(
            "store_quota_bytes",
            "Size at which the store rejects writes",
            store.quota_bytes,
        );
        gauge(
            "store_alarm",
            "1 if the store is full or nearly full",
            store.alarm.is_some().into(),
        );
    }

    let ages = Gauges::<f64>::default();
    for (host, agent) in &app.observed().agents {
        ages.get_or_create(&vec![("name", host.to_string())])
            .set(app.clock.since(agent.at).as_secs_f64());
    }

    registry.register(
        "agent_report_age_seconds",
        "Age of the agent's latest report",
        ages,
    );
    operation_gauges(&mut registry, &app);
    key_gauges(&mut registry, &app);
    certificate_gauges(&mut registry, &app);
    app.extension::<Statistics>().export(&mut registry);
    unit_gauges(&mut registry, &status);
    fault_gauge(&mut registry, &status);
    application_gauges(&mut registry, &status);
    lag_gauges(&mut registry, &status);

    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).map_err(ApiError::internal)?;
    Ok((
        [(header::CONTENT_TYPE, dujiang_service::metrics::MEDIA_TYPE)],
        text,
    ))
}

fn certificate_gauges(registry: &mut Registry, app: &App) {
    let cache = app.unguarded_snapshot();
    let expiries = Gauges::<f64>::default();
    for certificate in cache.certificates.values() {
        let application = cache.get::<ApplicationSpec>(certificate.id());
        if application.is_some_and(|application| application.metadata.deleted_at.is_none()) {
            expiries
                .get_or_create(&vec![("application", certificate.id().to_owned())])
                .set(certificate.status.expires_at.as_duration().as_secs_f64());
        }
    }

    registry.register(
        "tls_certificate_expiry_timestamp_seconds",
        "Expiry of an application's own TLS certificate",
        expiries,
    );

    let operators = Gauges::<f64>::default();
    for (operator, expiry) in app.extension::<Arc<CertificateExpiries>>().list(app) {
        operators
            .get_or_create(&vec![("operator", operator)])
            .set(expiry.as_duration().as_secs_f64());
    }

    registry.register(
        "operator_certificate_expiry_timestamp_seconds",
        "Latest expiry of the long-lived certificates that an operator has used at this server",
        operators,
    );
}

fn key_gauges(registry: &mut Registry, app: &App) {
    let keys = app.trust.keys.current();
    let versions = Gauges::<u64>::default();
    let ages = Gauges::<f64>::default();
    let due = Gauges::<u64>::default();
    for key in crate::keys::list(app).items {
        let active = keys.active(key.name);
        let labels = vec![("key", key.name.to_string())];
        versions.get_or_create(&labels).set(active.number.into());
        ages.get_or_create(&labels)
            .set(app.now().duration_since(active.created_at).as_secs_f64());
        due.get_or_create(&labels)
            .set(key.rotation_due.is_some().into());
    }

    registry.register("root_key_version", "Number of the active version", versions);
    registry.register("root_key_age_seconds", "Age of the active version", ages);
    registry.register(
        "root_key_rotation_due",
        "1 if the key should be rotated now",
        due,
    );
}

fn operation_gauges(registry: &mut Registry, app: &App) {
    let counts = Gauges::<u64>::default();
    for operation in app.unguarded_snapshot().list::<OperationSpec>() {
        let state = operation.status.state.as_str().to_owned();
        counts
            .get_or_create(&vec![
                ("type", operation.spec.kind.clone()),
                ("state", state),
            ])
            .inc();
    }

    registry.register(
        "operations_retained",
        "Operations in the store, by type and state",
        counts,
    );
}

fn unit_gauges(registry: &mut Registry, status: &Status) {
    let mut gauge = |name: &str, help: &str, value: fn(&UnitView) -> Option<u64>| {
        let family = Gauges::<u64>::default();
        for (unit, value) in status
            .units
            .iter()
            .filter_map(|(unit, view)| Some((unit, value(view)?)))
        {
            family
                .get_or_create(&vec![("name", unit.to_string())])
                .set(value);
        }

        registry.register(name, help, family);
    };

    gauge("unit_epoch", "Current epoch", |view| {
        Some(view.unit.status.epoch.0)
    });
    gauge(
        "unit_serving",
        "1 while requests are known to commit",
        |view| Some(view.health.is_serving().into()),
    );
    gauge(
        "unit_planned_closure",
        "1 while the unit is closed on purpose",
        |view| Some(view.health.planned.into()),
    );
    gauge(
        "unit_shed_percent",
        "Percentage of recent requests that overload has rejected",
        |view| Some(view.health.shed_percent.unwrap_or(0).into()),
    );
    gauge("unit_dev_test", "1 in the zone dev-test", |view| {
        view.dev_test.then_some(1)
    });
    gauge(
        "unit_sync_replication_required",
        "1 if durability is synchronous",
        |view| Some((view.unit.spec.durability == Durability::Synchronous).into()),
    );
    gauge(
        "unit_fully_replicated",
        "1 if every standby is in the sync set",
        |view| Some((view.rpo.durability.fully_replicated == ConditionStatus::True).into()),
    );
    gauge(
        "unit_commits_in_one_region",
        "1 while a unit with the failure domain region acknowledges commits without the other region",
        |view| Some(view.commits_in_one_region().into()),
    );
    gauge(
        "unit_failover_automatic",
        "0 if failover needs an operator",
        |view| Some(view.rpo.automatic.into()),
    );
    gauge(
        "unit_at_risk_bytes",
        "0 while the standbys are proven to have every acknowledged commit",
        |view| view.rpo.at_risk_bytes,
    );
}

fn application_gauges(registry: &mut Registry, status: &Status) {
    let (unavailable, closed) = <(Gauges<u64>, Gauges<u64>)>::default();
    for (id, view) in &status.applications {
        let labels = vec![("application", id.to_string())];
        let is_unavailable = view.state == ApplicationState::Unavailable && !view.dev_test;
        unavailable
            .get_or_create(&labels)
            .set(is_unavailable.into());
        let is_closed = view.state == ApplicationState::Closed;
        closed.get_or_create(&labels).set(is_closed.into());
    }

    registry.register(
        "application_unavailable",
        "1 while an application outside the zone dev-test has no ready instance",
        unavailable,
    );
    registry.register(
        "application_planned_closure",
        "1 while an application has no ready instance, and a unit that is closed on purpose",
        closed,
    );
}

fn fault_gauge(registry: &mut Registry, status: &Status) {
    let faults = Gauges::<u64>::default();
    for (unit, view) in &status.units {
        let Some(fault) = &view.health.fault else {
            continue;
        };

        let host = fault.host.as_ref().map(ToString::to_string);
        let labels = vec![
            ("name", unit.to_string()),
            ("part", fault.part.to_string()),
            ("host", host.unwrap_or_default()),
            ("remedy", fault.remedy.to_string()),
        ];
        faults.get_or_create(&labels).set(1);
    }

    registry.register(
        "unit_fault",
        "1 for the part on the request path that fails",
        faults,
    );
}

fn lag_gauges(registry: &mut Registry, status: &Status) {
    let (bytes, seconds, transactions) = <(Gauges<u64>, Gauges<f64>, Gauges<u64>)>::default();
    for (unit, view) in &status.units {
        for (dc, lag) in &view.rpo.lag {
            let labels = vec![("name", unit.to_string()), ("replica", dc.to_string())];
            bytes.get_or_create(&labels).set(lag.bytes);
            seconds
                .get_or_create(&labels)
                .set(Duration::from_millis(lag.lag_ms).as_secs_f64());
            if let Some(count) = lag.transactions {
                transactions.get_or_create(&labels).set(count);
            }
        }
    }

    registry.register(
        "replication_lag_bytes",
        "Replication lag in WAL bytes",
        bytes,
    );
    registry.register(
        "replication_lag_seconds",
        "Replication lag in seconds",
        seconds,
    );
    registry.register(
        "replication_lag_transactions",
        "Replication lag in transactions",
        transactions,
    );
}
