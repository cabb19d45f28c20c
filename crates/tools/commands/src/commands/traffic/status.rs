//! `dujiang traffic status`: joins traffic policies with the gateways' metrics.

use std::collections::BTreeMap;

use dujiang_api::Object;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::traffic::policy::TrafficPolicySpec;
use dujiang_client::Client;
use dujiang_types::Failure;
use dujiang_types::scope::name_of;
use serde::Serialize;

use crate::commands::query;
use crate::format::join;
use crate::output::{self, Format};
use crate::table::Table;

const REQUESTS_QUERY: &str =
    "sum by (service, policy, outcome) (dujiang_gateway_policy_requests_total)";
const BREAKERS_QUERY: &str = "max by (service, policy, host) (dujiang_gateway_policy_circuit_open)";

/// A row of `dujiang traffic status`.
#[derive(Serialize)]
struct PolicyStatus {
    policy: String,
    spec: TrafficPolicySpec,
    /// The number of requests by outcome; empty if no gateway has reported the policy.
    requests: BTreeMap<String, f64>,
    /// Whether the circuit breaker is open, by the host of each gateway that has reported.
    circuit_open: BTreeMap<String, bool>,
}

pub(super) async fn run(
    client: &Client,
    application: Option<&str>,
    format: Format,
) -> Result<(), Failure> {
    let policies = client.resources::<TrafficPolicySpec>();
    let mut policies = policies.list(None).await?;
    if let Some(name) = application {
        let application = client.resources::<ApplicationSpec>().get(name).await?;
        policies.retain(|policy| policy.spec.application.as_str() == application.id());
    }

    let requests = query::instant(client, REQUESTS_QUERY).await?;
    let breakers = query::instant(client, BREAKERS_QUERY).await?;
    let rows: Vec<_> = policies
        .iter()
        .map(|policy| PolicyStatus {
            policy: policy.path(),
            spec: policy.spec.clone(),
            requests: values_by("outcome", &requests, policy).collect(),
            circuit_open: values_by("host", &breakers, policy)
                .map(|(host, value)| (host, value > 0.0))
                .collect(),
        })
        .collect();
    if format == Format::Json {
        return output::json(&rows);
    }

    let mut table = Table::new(&[
        "POLICY",
        "APPLICATION",
        "CALLER",
        "PREFIX",
        "LIMITS",
        "BREAKER",
        "SUCCEEDED",
        "FAILED",
        "TIMED OUT",
        "REJECTED",
    ]);
    for row in rows {
        let cells = [
            row.policy.clone(),
            name_of(row.spec.application.as_str()).to_owned(),
            row.spec.caller.as_deref().unwrap_or("*").to_owned(),
            row.spec.prefix.as_deref().unwrap_or("/").to_owned(),
            row.limits(),
            row.breaker(),
            row.count(&["succeeded"]),
            row.count(&["failed"]),
            row.count(&["timed_out"]),
            row.count(&["rate_limited", "concurrency_limited", "circuit_open"]),
        ];
        table.row(cells.map(Into::into));
    }

    table.print()
}

/// Selects the samples of one policy, each with its value of `label`.
fn values_by(
    label: &str,
    samples: &[(BTreeMap<String, String>, f64)],
    policy: &Object<TrafficPolicySpec>,
) -> impl Iterator<Item = (String, f64)> {
    samples.iter().filter_map(move |(labels, value)| {
        let is_own = labels.get("service")? == policy.spec.application.as_str()
            && labels.get("policy")? == policy.name();
        let key = labels.get(label)?;
        is_own.then(|| (key.clone(), *value))
    })
}

impl PolicyStatus {
    fn limits(&self) -> String {
        let spec = &self.spec;
        let limits = [
            spec.requests_per_second.map(|rate| format!("{rate}/s")),
            spec.concurrent_requests
                .map(|count| format!("{count} concurrent")),
            spec.timeout_ms.map(|timeout| format!("{timeout} ms")),
            spec.circuit_breaker
                .map(|breaker| format!("{}% failures", breaker.failure_percent)),
        ];
        join(limits.into_iter().flatten())
    }

    fn breaker(&self) -> String {
        let open = self
            .circuit_open
            .iter()
            .filter_map(|(host, is_open)| is_open.then_some(host));
        let hosts = join(open);

        match self.spec.circuit_breaker {
            None => "-".to_owned(),
            Some(_) if self.circuit_open.is_empty() => "unknown".to_owned(),
            Some(_) if hosts.is_empty() => {
                format!("closed ({} reporting)", self.circuit_open.len())
            }
            Some(_) => format!("open on {hosts}"),
        }
    }

    fn count(&self, outcomes: &[&str]) -> String {
        let total: Option<f64> = outcomes
            .iter()
            .map(|outcome| self.requests.get(*outcome))
            .sum();
        total.map_or_else(|| "unknown".to_owned(), |total| total.to_string())
    }
}
