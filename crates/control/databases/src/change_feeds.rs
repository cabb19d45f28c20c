//! Turns the primaries' reports on change feeds into each feed's status and into metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::unit::change_feed::{
    ChangeFeed, ChangeFeedSpec, ChangeFeedStatus, FeedReport, FeedState,
};
use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_api::{Condition, ConditionStatus, Kind as _};
use dujiang_control_core::Cluster;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::ApiResult;
use jiff::Timestamp;

use crate::agents;
use crate::replication::sample;

/// The only queue key. One pass handles all feeds, because the series of a gauge are replaced together.
const ALL: &str = "all";
/// The lag changes constantly, so this is also how often a busy feed's status is stored.
const INTERVAL: Duration = Duration::from_secs(5);

/// A gauge's name, its description, and its value for one feed in one unit.
type Gauge = (&'static str, &'static str, fn(&FeedReport) -> Option<f64>);
const GAUGES: [Gauge; 5] = [
    (
        "change_feed_ready",
        "Whether a unit is known to keep the changes of a change feed",
        |report| Some(f64::from(report.state <= FeedState::Disconnected)),
    ),
    (
        "change_feed_stopped",
        "Whether a change feed has stopped in a unit",
        |report| Some(f64::from(report.state == FeedState::Stopped)),
    ),
    (
        "change_feed_lag_seconds",
        "Age of the oldest change that the consumer has not confirmed",
        |report| report.lag_s.map(f64::from),
    ),
    (
        "change_feed_backlog_bytes",
        "Size of the changes that the consumer has not confirmed",
        |report| report.backlog_bytes.map(sample),
    ),
    (
        "change_feed_limit_bytes",
        "Backlog at which a change feed stops",
        |report| report.limit_bytes.map(sample),
    ),
];

pub(crate) struct FeedMonitor;

impl Controller for FeedMonitor {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        let has_new_spec = event
            .written::<ChangeFeedSpec>()
            .is_some_and(|feed| feed.status.observed_generation != feed.metadata.generation);
        if event.is_resync() || has_new_spec {
            queue.add(ALL);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();
        let feeds: Vec<&ChangeFeed> = cache.list::<ChangeFeedSpec>().collect();
        let mut result = Ok(if feeds.is_empty() {
            Action::Done
        } else {
            Action::RequeueAfter(INTERVAL)
        });

        let mut series = Vec::new();
        for feed in feeds {
            if feed.metadata.deleted_at.is_some() {
                continue;
            }

            let mut reports = BTreeMap::new();
            let source = ApplicationSpec::key(feed.spec.application.as_str());
            for unit in cache.referring::<UnitSpec>(&source) {
                if !unit.spec.slots.is_empty() {
                    let report = observe(cluster, feed, unit);
                    let labels = vec![
                        ("feed", feed.name().to_owned()),
                        ("unit", unit.id().to_owned()),
                    ];
                    series.push((labels, report.clone()));
                    reports.insert(unit.name().to_owned(), report);
                }
            }

            let mut updated = feed.clone();
            updated.status = status(feed, reports, cluster.now());
            if updated.status != feed.status
                && let Err(error) = cluster.save(updated).await
            {
                result = Err(error);
            }
        }

        for (name, help, value) in GAUGES {
            let samples: Vec<_> = series
                .iter()
                .filter_map(|(labels, report)| Some((labels.clone(), value(report)?)))
                .collect();
            cluster.metrics.set_gauge(name, help, samples);
        }
        result
    }
}

fn observe(cluster: &Cluster, feed: &ChangeFeed, unit: &Unit) -> FeedReport {
    let mut replicas = agents::view(cluster, unit).replicas;
    if unit.status.phase == Phase::Serving
        && let Some(primary) = replicas.get_mut(&unit.status.home)
        && let Some(report) = primary.feeds.remove(&feed.role(unit.name()))
    {
        return report;
    }

    FeedReport {
        reason: Some("no open primary has reported on the feed".to_owned()),
        ..FeedReport::default()
    }
}

/// Derives a feed's next status from the reports of all units, by name.
fn status(
    feed: &ChangeFeed,
    units: BTreeMap<String, FeedReport>,
    now: Timestamp,
) -> ChangeFeedStatus {
    let mut started = feed.status.started.clone();
    for (unit, report) in &units {
        if !matches!(report.state, FeedState::Pending | FeedState::Unknown) {
            started.insert(unit.clone(), feed.restarts(unit));
        }
    }

    let worst = units.iter().max_by_key(|(_, report)| report.state);
    let state = worst.map_or(FeedState::Pending, |(_, report)| report.state);
    let reason = match worst.map(|(unit, report)| (unit, &report.reason)) {
        None => "the application has no database".to_owned(),
        Some((unit, Some(reason))) => format!("{unit}: {reason}"),
        Some((_, None)) => "all units keep their changes for the consumer".to_owned(),
    };
    let ready = match state {
        FeedState::Streaming | FeedState::Disconnected => ConditionStatus::True,
        FeedState::Pending | FeedState::Unknown => ConditionStatus::Unknown,
        FeedState::Stopped => ConditionStatus::False,
    };

    let unchanged = feed
        .status
        .conditions
        .iter()
        .find(|old| old.status == ready);
    let lags: Option<Vec<u32>> = units.values().map(|report| report.lag_s).collect();
    ChangeFeedStatus {
        observed_generation: feed.metadata.generation,
        state,
        lag_s: lags.and_then(|lags| lags.into_iter().max()),
        units,
        started,
        conditions: vec![Condition {
            kind: "Ready".to_owned(),
            status: ready,
            reason,
            since: unchanged.map_or(now, |old| old.since),
        }],
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn status_shows_the_worst_unit_and_remembers_a_start() {
        let spec = json!({"application": "shop", "consumer": "sink", "tables": ["orders"]});
        let mut feed = ChangeFeed::new("f", from_value(spec).unwrap(), ChangeFeedStatus::default());
        let streaming = json!({"state": "Streaming", "lag_s": 1});
        let behind = json!({"state": "Disconnected", "lag_s": 9});

        for (second, state, lag_s, started) in [
            (json!({"state": "Pending"}), FeedState::Pending, None, 1),
            (behind, FeedState::Disconnected, Some(9), 2),
            (json!({}), FeedState::Unknown, None, 2),
            (json!({"state": "Stopped"}), FeedState::Stopped, None, 2),
        ] {
            let units = from_value(json!({"a": streaming, "b": second})).unwrap();
            feed.status = status(&feed, units, Timestamp::UNIX_EPOCH);
            assert_eq!((feed.status.state, feed.status.lag_s), (state, lag_s));
            assert_eq!(feed.status.started.len(), started);
        }
    }
}
