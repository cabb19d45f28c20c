//! The health reports that come from the metrics: waits and growth.

use std::collections::BTreeMap;

use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::proxy::{self, RangeResult, RangeSeries};
use dujiang_database::health::{HealthValue, HealthValues, mean, slope};
use dujiang_types::UnitId;

/// The number of intervals in a trend.
const POINTS: u32 = 30;
const DAY_S: f64 = 86_400.0;
/// The most units that a query names. A query for more units reads the series of all units.
const NAMED_UNITS_MAX: usize = 50;

/// What the examination of some units has found.
pub(super) struct Results {
    /// The rows of each unit, or the reason why the unit has none.
    pub(super) rows: BTreeMap<UnitId, ApiResult<Vec<HealthValues>>>,
    /// Why the metrics may be incomplete.
    pub(super) warnings: Vec<String>,
}

/// One row for each wait event of each unit. The rows count the sessions of all replicas, so a move leaves no gap.
pub(super) async fn waits(
    cluster: &Cluster,
    units: &[&UnitId],
    range_s: u32,
) -> ApiResult<Results> {
    let step_s = range_s / POINTS;
    let labels = matchers(units);

    // An event has a sample only while a session waits for that event, but `CPU` has a sample in every scrape.
    // An interval counts only if the primary was measured, because the standbys alone would show an idle database.
    let promql = format!(
        "sum by (unit, wait_event) (sum_over_time(pg_stat_activity_active_sessions{{{labels}}}[{step_s}s]) / ignoring (wait_event) group_left \
         count_over_time(pg_stat_activity_active_sessions{{{labels},wait_event=\"CPU\"}}[{step_s}s])) \
         and on (unit) min_over_time(pg_replication_is_replica{{{labels}}}[{step_s}s]) == 0"
    );
    let all = proxy::query_range(cluster, &promql, step_s, POINTS).await?;
    let events = by_unit(&all);

    Ok(per_unit(units, &all, |unit| wait_rows(events.get(unit)?)))
}

fn wait_rows(events: &[&RangeSeries]) -> Option<Vec<HealthValues>> {
    let measured = &events
        .iter()
        .find(|series| series.label("wait_event") == "CPU")?
        .values;

    let rows = events.iter().filter_map(|series| {
        let intervals = series.values.iter().zip(measured);
        let trend: Vec<Option<f64>> = intervals
            .map(|(value, cpu)| cpu.map(|_| value.unwrap_or_default()))
            .collect();
        let values = || trend.iter().flatten().copied();
        let peak = values().reduce(f64::max).filter(|peak| *peak > 0.0)?;

        let mut row = row(
            &trend,
            &[("mean_sessions", mean(values())), ("peak", Some(peak))],
        );
        row.insert(
            "wait_event".to_owned(),
            HealthValue::Text(series.label("wait_event").to_owned()),
        );
        Some(row)
    });
    Some(rows.collect())
}

/// One row for each unit.
pub(super) async fn growth(
    cluster: &Cluster,
    units: &[&UnitId],
    range_s: u32,
) -> ApiResult<Results> {
    let step_s = range_s / POINTS;
    let labels = matchers(units);

    // Only the primary reports these metrics. After a failed scrape, the database must not seem to have no limit.
    let read_latest = async |metric: &str| {
        let series = format!("{metric}{{{labels}}}");
        let promql =
            format!("max by (unit) ({series}) or max by (unit) (last_over_time({series}[15m]))");
        proxy::query_range(cluster, &promql, step_s, 1).await
    };

    let promql = format!("max by (unit) (pg_database_size_bytes{{{labels}}})");
    let sizes = proxy::query_range(cluster, &promql, step_s, POINTS).await?;
    let limits = read_latest("dujiang_agent_database_limit_bytes").await?;
    let used = read_latest("dujiang_agent_database_used_bytes").await?;

    let trends = by_unit(&sizes);
    let limits = by_unit(&limits);
    let used = by_unit(&used);

    Ok(per_unit(units, &sizes, |unit| {
        let current = |all: &SeriesByUnit<'_>| *all.get(unit)?.first()?.values.last()?;
        let trend = &trends.get(unit)?.first()?.values;
        Some(vec![growth_row(
            trend,
            step_s,
            current(&limits),
            current(&used),
        )])
    }))
}

/// `used` is what counts toward the `limit`, and is the size to show. The `trend` leaves out temporary files, and so gives a
/// steadier rate. All sizes are in bytes.
fn growth_row(
    trend: &[Option<f64>],
    step_s: u32,
    limit: Option<f64>,
    used: Option<f64>,
) -> HealthValues {
    let size = used.or(trend.last().copied().flatten());
    let per_day = slope(trend).map(|per_step| per_step * DAY_S / f64::from(step_s));
    let forecast = size
        .zip(per_day)
        .map(|(size, per_day)| (size + 30.0 * per_day).max(0.0));

    let full_in = match (limit.zip(used), per_day) {
        (Some((limit, used)), _) if used >= limit => Some(0.0),
        (Some((limit, used)), Some(per_day)) if per_day >= 1.0 => {
            Some((limit - used) / per_day * DAY_S)
        }
        _ => None,
    };

    row(
        trend,
        &[
            ("size", size),
            ("per_day", per_day),
            ("in_30_days", forecast),
            ("limit", limit),
            ("full_in", full_in),
        ],
    )
}

/// The label matchers for the units' series. An application can export any series under its own job, so only the agents'
/// series count. An id has no character that is special in a regular expression.
fn matchers(units: &[&UnitId]) -> String {
    let ids: Vec<&str> = units.iter().map(|unit| unit.as_str()).collect();
    let pattern = if ids.len() > NAMED_UNITS_MAX {
        ".+".to_owned()
    } else {
        ids.join("|")
    };
    format!("job=\"agent\",unit=~\"{pattern}\"")
}

type SeriesByUnit<'a> = BTreeMap<&'a str, Vec<&'a RangeSeries>>;

fn by_unit(result: &RangeResult) -> SeriesByUnit<'_> {
    let mut grouped = SeriesByUnit::new();
    for series in &result.series {
        grouped
            .entry(series.label("unit"))
            .or_default()
            .push(series);
    }
    grouped
}

fn per_unit(
    units: &[&UnitId],
    source: &RangeResult,
    rows_of: impl Fn(&str) -> Option<Vec<HealthValues>>,
) -> Results {
    let no_metrics = || rejected("the database has no metrics for this period");
    let rows = units.iter().map(|unit| {
        (
            (*unit).clone(),
            rows_of(unit.as_str()).ok_or_else(no_metrics),
        )
    });

    Results {
        rows: rows.collect(),
        warnings: source.warnings.clone(),
    }
}

fn row(trend: &[Option<f64>], numbers: &[(&str, Option<f64>)]) -> HealthValues {
    numbers
        .iter()
        .filter_map(|(name, number)| Some(((*name).to_owned(), HealthValue::Number((*number)?))))
        .chain([("trend".to_owned(), HealthValue::Trend(trend.to_vec()))])
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn interval_without_a_wait_differs_from_an_interval_without_metrics() {
        let series = |event: &str, values: [Option<f64>; 3]| RangeSeries {
            labels: [("wait_event".to_owned(), event.to_owned())].into(),
            values: values.into(),
        };
        let cpu = series("CPU", [None, Some(0.0), Some(0.0)]);
        let lock = series("Lock:tuple", [None, None, Some(4.0)]);

        assert_eq!(
            json!(wait_rows(&[&cpu, &lock])),
            json!([{"wait_event": "Lock:tuple", "mean_sessions": 2.0, "peak": 4.0, "trend": [null, 0.0, 4.0]}])
        );
        assert_eq!(wait_rows(&[]), None);
    }

    #[test]
    fn forecasts_when_the_limit_is_reached() {
        let growing = [100.0, 110.0, 120.0, 130.0, 140.0].map(Some);
        let row = json!(growth_row(&growing, 43_200, Some(200.0), Some(160.0)));
        assert_eq!(
            [&row["per_day"], &row["in_30_days"], &row["full_in"]],
            [&json!(20.0), &json!(760.0), &json!(172_800.0)]
        );

        let constant = [Some(100.0); 5];
        assert!(!growth_row(&constant, 60, Some(200.0), Some(160.0)).contains_key("full_in"));
    }
}
