//! Restricts logs, traces, metrics and alerts to the resources that the caller may see.

use std::collections::BTreeSet;

use axum::Json;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use dujiang_access::promql::{self, PromqlError};
use dujiang_access::query_cost;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::telemetry::{LogSources, OWNER_LABEL, RESOURCE_LABELS};
use dujiang_api::unit::UnitSpec;
use dujiang_types::{Code, Scope};
use serde_json::Value;

use crate::error::{ApiError, ApiResult};
use crate::{Cluster, proxy};

/// The resource kinds that can own metric series of the platform, so that a tenant may see the series of its own
/// resources.
const OWNER_KINDS: [&str; 6] = [
    "applications",
    "machines",
    "pipelines",
    "tenants",
    "units",
    "volumes",
];
/// The Prometheus query parameters that select no series, and so are passed on unchanged in a request that is
/// restricted to a tenant. Unknown parameters are dropped.
const PLAIN_PARAMETERS: [&str; 6] = ["end", "limit", "start", "step", "time", "timeout"];
/// The maximum number of PromQL expressions in a request that is restricted to a tenant, which bounds the size of the
/// rewritten request.
const EXPRESSIONS_MAX: usize = 8;
/// The name prefix of the recording rules whose series describe one unit. Lacking the owner label, these
/// series are restricted to a tenant by unit.
const UNIT_RULES: &str = "unit:";
const ALERTS_BYTES_MAX: usize = 16 << 20;

/// Restricts queries for logs, metrics and alerts to the resources in the scopes that a caller may see. It holds the
/// names under which those resources appear in telemetry.
#[derive(Debug, Default)]
pub struct TelemetryFilter {
    sources: LogSources,
    /// The values of the metric label [`OWNER_LABEL`] that the caller may see: the store keys of the resources in the
    /// caller's scopes, and the UIDs of the applications there.
    owners: BTreeSet<String>,
}

impl TelemetryFilter {
    /// Creates the filter that permits the telemetry of the resources that are within `scopes` now. Resources that are
    /// created later are not included.
    pub fn new(cluster: &Cluster, scopes: &[Scope]) -> Self {
        let cache = cluster.unguarded_snapshot();
        let mut filter = Self::default();

        for scope in scopes {
            for plural in OWNER_KINDS {
                let resources = cache.documents_in(plural, scope);
                filter
                    .owners
                    .extend(resources.map(|resource| format!("{plural}/{}", resource.id())));
            }
            for application in cache.list_in::<ApplicationSpec>(scope) {
                let created_at = application.metadata.created_at.unwrap_or_default();
                filter
                    .sources
                    .applications
                    .insert(application.id().to_owned(), created_at);
                filter.owners.insert(application.metadata.uid.clone());
            }
            let units = cache.list_in::<UnitSpec>(scope);
            filter
                .sources
                .units
                .extend(units.map(|unit| unit.id().to_owned()));
        }

        // An empty value would select the series without an owner.
        filter.owners.remove("");
        filter
    }

    /// Forwards a request for logs, metrics or alerts to a telemetry collector, and returns only data about the
    /// resources that this filter permits. Fails with 403 for an endpoint that cannot be restricted.
    pub async fn serve(
        &self,
        cluster: &Cluster,
        path: &str,
        parameters: Vec<(String, String)>,
    ) -> ApiResult<Response> {
        let segments: Vec<&str> = path.split('/').skip(1).collect();
        let is_label = |name: &str| {
            name.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        };
        let (method, parameters) = match segments[..] {
            ["v1", "logs"] | ["v1", "logs", "tail"] => {
                (Method::GET, self.restrict_logs(parameters)?)
            }
            ["api", "v1", "query" | "query_range"] => {
                (Method::POST, self.restrict_series(parameters, "query")?)
            }
            ["api", "v1", "series" | "labels"] => {
                (Method::POST, self.restrict_series(parameters, "match[]")?)
            }
            ["api", "v1", "label", name, "values"] if is_label(name) => {
                (Method::GET, self.restrict_series(parameters, "match[]")?)
            }
            ["api", "v1", "status", "buildinfo"] => (Method::GET, Vec::new()),
            ["api", "v2", "alerts" | "silences"] => {
                let response = proxy::to_collector(
                    cluster,
                    proxy::collector_request(Method::GET, path, &parameters)?,
                )
                .await?;
                return self.filter_alerts(response).await;
            }
            _ => {
                return Err(ApiError::new(
                    Code::Forbidden,
                    format!("{path} covers all tenants, and needs a role for the whole platform"),
                ));
            }
        };

        proxy::to_collector(
            cluster,
            proxy::collector_request(method, path, &parameters)?,
        )
        .await
    }

    fn restrict_logs(
        &self,
        mut parameters: Vec<(String, String)>,
    ) -> ApiResult<Vec<(String, String)>> {
        let sources = serde_json::to_string(&self.sources).map_err(ApiError::internal)?;
        parameters.retain(|(name, _)| name != LogSources::PARAMETER);
        parameters.push((LogSources::PARAMETER.to_owned(), sources));

        Ok(parameters)
    }

    /// Rewrites the PromQL expressions in the parameter named `selecting`, so that they match only the caller's series.
    /// If the request has no expression, one is added, because Prometheus would otherwise read all series.
    fn restrict_series(
        &self,
        parameters: Vec<(String, String)>,
        selecting: &str,
    ) -> ApiResult<Vec<(String, String)>> {
        let (mut expressions, mut restricted): (Vec<_>, Vec<_>) = parameters
            .into_iter()
            .partition(|(name, _)| name == selecting);
        restricted.retain(|(name, _)| PLAIN_PARAMETERS.contains(&name.as_str()));
        if expressions.len() > EXPRESSIONS_MAX {
            return Err(ApiError::invalid(format!(
                "{selecting}: at most {EXPRESSIONS_MAX} expressions"
            )));
        }
        if expressions.is_empty() {
            expressions.push((selecting.to_owned(), "{}".to_owned()));
        }

        for (name, expression) in expressions {
            let expression = self
                .restrict_expression(&expression)
                .map_err(|error| ApiError::invalid(format!("{name}: {error}")))?;
            restricted.push((name, expression));
        }

        Ok(restricted)
    }

    fn restrict_expression(&self, expression: &str) -> Result<String, PromqlError> {
        let matcher = |metric: &str| {
            if metric.starts_with(UNIT_RULES) {
                any_of("unit", &self.sources.units)
            } else {
                any_of(OWNER_LABEL, &self.owners)
            }
        };

        promql::restrict(expression, &matcher)
    }

    async fn filter_alerts(&self, response: Response) -> ApiResult<Response> {
        if !response.status().is_success() {
            return Ok(response);
        }

        let warnings = proxy::select(response.headers(), &["warning"]);
        let bytes = axum::body::to_bytes(response.into_body(), ALERTS_BYTES_MAX)
            .await
            .map_err(ApiError::internal)?;
        let mut items: Vec<Value> = serde_json::from_slice(&bytes).map_err(ApiError::internal)?;
        items.retain(|item| owner_of(item).is_some_and(|owner| self.owners.contains(&owner)));

        Ok((warnings, Json(items)).into_response())
    }
}

/// Rewrites a PromQL `expression` so that it matches only the series of the resources within `scope`. The platform
/// calls this before it evaluates an instant query on behalf of a resource in that scope.
///
/// Fails if the expression cannot be restricted, or is too expensive.
pub fn restrict_query(cluster: &Cluster, scope: &Scope, expression: &str) -> ApiResult<String> {
    query_cost::check_expression(expression, 0.0)
        .map_err(|error| ApiError::invalid(error.to_string()))?;

    TelemetryFilter::new(cluster, std::slice::from_ref(scope))
        .restrict_expression(expression)
        .map_err(|error| ApiError::invalid(error.to_string()))
}

/// Builds a PromQL matcher for any of `values`. The values must be ids, store keys or UIDs, which contain no character
/// that is special in a regular expression.
fn any_of(label: &str, values: &BTreeSet<String>) -> String {
    // No resource is named `-`, whereas an empty expression would match every series without the label.
    let alternatives: Vec<&str> = values.iter().map(String::as_str).chain(["-"]).collect();
    format!("{label}=~\"{}\"", alternatives.join("|"))
}

/// Returns the resource that owns an alert, or that owns all alerts which a silence matches. If a rule has aggregated
/// the owner label away, the owner is derived from another resource label.
fn owner_of(item: &Value) -> Option<String> {
    let label = |name: &str| {
        let is_exact = |matcher: &&Value| {
            matcher["name"] == name && matcher["isRegex"] != true && matcher["isEqual"] != false
        };
        item["labels"][name]
            .as_str()
            .or_else(|| item["matchers"].as_array()?.iter().find(is_exact)?["value"].as_str())
    };

    label(OWNER_LABEL).map(str::to_owned).or_else(|| {
        RESOURCE_LABELS
            .iter()
            .rev()
            .find_map(|(name, plural)| Some(format!("{plural}/{}", label(name)?)))
    })
}
