//! Serves the health reports of the databases that a caller may see, and the plans of their statements.

mod history;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, Query, State};
use axum::{Extension, Json};
use dujiang_access::Action;
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::router::Routes;
use dujiang_control_core::selector::Selector;
use dujiang_control_core::visibility::Visibility;
use dujiang_database::command::Command;
use dujiang_database::health::{
    HealthProbe, HealthReport, HealthRow, HealthTopic, ROWS_MAX, StatementPlan,
};
use dujiang_service::routes;
use dujiang_types::UnitId;
use serde::Deserialize;
use tokio::time::sleep;
use utoipa::IntoParams;

use crate::agents;

const ROWS_DEFAULT: usize = 20;
/// After this time, a report is returned without the units that have not answered.
const REPORT_TIMEOUT: Duration = Duration::from_secs(18);
const HOUR_S: u32 = 3_600;

pub(crate) fn routes(routes: &mut Routes) {
    routes.add_filtered(Action::DatabasesList, routes!(get_database_health));
    // The whole text of a statement reveals as much as the log of slow statements does.
    routes.add(Action::LogsRead, routes!(explain_statement));
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct HealthQuery {
    /// The subject of the report. The default is `statements`.
    #[serde(default)]
    #[param(inline)]
    topic: HealthTopic,
    /// The id of the only unit to examine. By default, all visible units are examined.
    unit: Option<UnitId>,
    /// A label selector for the units.
    #[serde(default)]
    selector: String,
    /// For waits and growth, the seconds of history. For statements, the seconds for which to sample from now on.
    range_s: Option<u32>,
    /// Whether to include the statements that the platform itself sends.
    #[serde(default)]
    with_platform: bool,
    /// The most rows to return, up to 100. The default is 20.
    limit: Option<usize>,
}

impl HealthQuery {
    fn range_s(&self) -> ApiResult<u32> {
        let (default, min, max) = match self.topic {
            HealthTopic::Waits => (HOUR_S, 300, 7 * 24 * HOUR_S),
            HealthTopic::Growth => (24 * HOUR_S, 300, 365 * 24 * HOUR_S),
            _ => (0, 0, 10),
        };

        Some(self.range_s.unwrap_or(default))
            .filter(|seconds| (min..=max).contains(seconds))
            .ok_or_else(|| {
                ApiError::invalid(format!(
                    "the period of this report must be {min} to {max} seconds"
                ))
            })
    }
}

/// Reports on the statements, waits, blocking sessions, growth, bloat or unused indexes of the visible databases.
#[utoipa::path(get, path = "/v1/database-health", tag = "databases", params(HealthQuery),
    responses((status = 200, body = HealthReport)))]
async fn get_database_health(
    State(cluster): State<Arc<Cluster>>,
    Extension(visibility): Extension<Visibility>,
    Query(query): Query<HealthQuery>,
) -> ApiResult<Json<HealthReport>> {
    let range_s = query.range_s()?;
    let selector: Selector = query
        .selector
        .parse()
        .map_err(|error| ApiError::invalid(format!("selector: {error}")))?;

    let cache = cluster.unguarded_snapshot();
    let mut units = BTreeMap::<&UnitId, &Unit>::new();
    for (id, unit) in &cache.units {
        // A unit without slots only replicates from its peer, so all its indexes would seem unused.
        if visibility.includes(unit.scope())
            && !unit.spec.slots.is_empty()
            && selector.matches(&unit.metadata.labels)
            && query.unit.as_ref().is_none_or(|only| only == id)
        {
            units.insert(id, unit);
        }
    }
    if let Some(only) = &query.unit
        && units.is_empty()
    {
        return Err(ApiError::not_found("Unit", only.as_str()));
    }

    let ids: Vec<&UnitId> = units.keys().copied().collect();
    let mut results = match query.topic {
        HealthTopic::Waits => history::waits(&cluster, &ids, range_s).await?,
        HealthTopic::Growth => history::growth(&cluster, &ids, range_s).await?,
        topic => {
            let command = Command::Examine(HealthProbe {
                topic,
                sample_s: range_s,
                with_platform: query.with_platform,
            });
            history::Results {
                rows: agents::call_primaries(&cluster, &units, &command, sleep(REPORT_TIMEOUT))
                    .await,
                warnings: Vec::new(),
            }
        }
    };

    let mut rows = Vec::new();
    let mut missing = BTreeMap::new();
    for id in ids {
        let no_answer = || Err(rejected("the primary did not respond in time"));
        match results.rows.remove(id).unwrap_or_else(no_answer) {
            Ok(found) => rows.extend(found.into_iter().map(|values| HealthRow {
                unit: id.clone(),
                values,
            })),
            Err(error) => {
                missing.insert(id.clone(), error.0.detail);
            }
        }
    }

    let limit = query.limit.unwrap_or(ROWS_DEFAULT).min(ROWS_MAX);
    Ok(Json(HealthReport {
        warnings: results.warnings,
        ..HealthReport::new(query.topic, rows, missing, limit)
    }))
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct PlanQuery {
    /// The statement's `query_id` in the health report on statements.
    query_id: i64,
}

/// Returns the generic plan of a statement that the unit's primary has run. The statement is not run again.
#[utoipa::path(get, path = "/v1/units/{name}/plan", tag = "databases", params(("name" = String, Path,), PlanQuery),
    responses((status = 200, body = StatementPlan)))]
async fn explain_statement(
    State(cluster): State<Arc<Cluster>>,
    Path(name): Path<String>,
    Query(PlanQuery { query_id }): Query<PlanQuery>,
) -> ApiResult<Json<StatementPlan>> {
    let unit = cluster.require::<UnitSpec>(&name).await?;

    agents::call(
        &cluster,
        &unit,
        &unit.status.home,
        Command::Explain { query_id },
    )
    .await
    .map(Json)
}
