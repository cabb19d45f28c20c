//! Tells a client when a response about metrics, alerts or logs may be incomplete.
//!
//! An empty result does not prove that all is well. For example, the disk of chengdu-1's collector fills:
//!
//! 1. That collector's Prometheus stops, and the other collectors receive no samples from chengdu-1. After 25 seconds, their
//!    responses warn about chengdu-1. The alert `MetricsMissing` follows more than a minute later.
//! 2. An operator frees the disk. Prometheus is ready within seconds, but has neither recent samples nor pending alerts.
//!    Its collector marks its responses as incomplete, and the control server prefers another collector.
//! 3. The first samples reach the other collectors, but some targets are scraped only every 30 seconds. The responses of
//!    the other collectors keep a warning about chengdu-1 until every target has had its turn.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;
use dujiang_access::query_window::QueryWindow;
use dujiang_api::telemetry::INCOMPLETE_HEADER;
use dujiang_service::http::problem_response;
use dujiang_types::{Code, Problem};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use crate::engine::Backend;
use crate::engines::Backends;
use crate::unverified::{SOURCE_LABEL, UNVERIFIED_METRIC};

/// A PromQL query for the data centers from which a sample has arrived within the last 25 seconds. The age is the same
/// as in the rule `platform:data_center:scraped`.
const FRESH: &str = r#"group by (dc) (timestamp(up{job="telemetry"}) > time() - 25)"#;
/// A PromQL query for the data centers whose samples have arrived without a gap for long enough to include every target.
///
/// The subquery looks back in nine steps of 5 seconds, and each step must find a sample of the preceding 25 seconds. A data
/// center that returns therefore counts after 35 to 45 seconds: the longest scrape interval (30 seconds), and the time
/// for which remote write batches samples. A gap that the steps miss is too short for a series to disappear from queries.
const STEADY: &str =
    r#"count_over_time((group by (dc) (count_over_time(up{job="telemetry"}[25s])))[45s:5s]) >= 9"#;
/// How long after its start Prometheus may lack recent samples, and the alerts about lost hosts and units.
const WARM_UP: SignedDuration = SignedDuration::from_secs(90);
/// How long after its start another Prometheus may know more alerts. A restart resets the timer of every rule whose `for`
/// is shorter than this, which is Prometheus' `--rules.alert.for-grace-period`.
const ALERTS_WARM_UP: SignedDuration = SignedDuration::from_mins(10);
/// The recording rule that keeps each mark of an unverified sample visible for long enough to reach the long-term
/// Prometheus, which copies only one sample per five minutes.
const RECENTLY_UNVERIFIED_METRIC: &str = "platform:collector:recently_unverified";
/// A PromQL selector for the alerts about collectors that cannot evaluate a rule.
const RULES_FAILING: &str = r#"ALERTS{alertname="RuleEvaluationFailing"}"#;
/// How many seconds in the future a stored sample can be, rounded up.
const AHEAD_S: f64 = 3_600.0;
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// The largest response to which warnings are added: more than the samples that one query may load.
const RESPONSE_BYTES_MAX: usize = 512 << 20;

/// Whether a client asks for metrics or for alerts. After a restart of Prometheus, answers about alerts count as
/// incomplete for longer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    Metrics,
    Alerts,
}

/// The Prometheus that answers a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Store {
    /// The Prometheus that scrapes, and evaluates the rules.
    Recent,
    /// The Prometheus with the downsampled history.
    LongTerm,
}

impl Store {
    /// The store's server among the collector's child processes.
    pub(crate) fn backend(self, local: &Backends) -> &Backend {
        match self {
            Self::Recent => &local.metrics,
            Self::LongTerm => &local.long_term,
        }
    }

    /// Queries the reasons to doubt the samples in `window`: the marks of unverified samples, and the alerts about rules
    /// that have failed.
    async fn doubts(self, local: &Backends, window: QueryWindow) -> Option<Value> {
        // A mark precedes its sample by up to a minute. Recording rules read a host's samples for two minutes, and the
        // lookback delta prolongs their results. In the long-term store, the copy of a mark can also follow the sample.
        let (metric, before_s, after_s) = match self {
            Self::Recent => (UNVERIFIED_METRIC, 300.0, 0.0),
            Self::LongTerm => (RECENTLY_UNVERIFIED_METRIC, 1_800.0, 600.0),
        };

        let now_s = Timestamp::now().as_duration().as_secs_f64();
        let latest_s = window.latest_s.clamp(0.0, now_s + AHEAD_S) + after_s;
        let range_s = latest_s - window.earliest_s.clamp(0.0, latest_s) + before_s;
        let query = [metric, RULES_FAILING]
            .map(|selector| format!("last_over_time({selector}[{range_s:.0}s])"))
            .join(" or ");

        let parameters = [("query", query.as_str()), ("time", &latest_s.to_string())];
        get(self.backend(local), "query", &parameters).await
    }
}

/// How long the local Prometheus has been running, and from which data centers it has recent samples. Both decide
/// whether a response may be incomplete.
#[derive(Debug)]
pub(crate) struct Observation {
    uptime: SignedDuration,
    /// The data centers with recent samples.
    fresh: BTreeSet<String>,
    /// The data centers whose samples have arrived for long enough to include every target.
    steady: BTreeSet<String>,
    /// The data center and the host of each untrusted collector with a sample that the request can read.
    untrusted: BTreeSet<(String, String)>,
    /// The data centers whose collector could not evaluate a rule in the period that the request can read.
    rules_failed: BTreeSet<String>,
}

impl Observation {
    /// Asks the local Prometheus how long it has been running, and from which data centers it has recent samples.
    /// Also asks `store` for unverified samples within the request's `window`.
    /// Returns `None` if either Prometheus does not respond properly in time.
    pub(crate) async fn read(local: &Backends, store: Store, window: QueryWindow) -> Option<Self> {
        let prometheus = &local.metrics;
        let (runtime, fresh, steady, doubts) = tokio::join!(
            get(prometheus, "status/runtimeinfo", &[]),
            get(prometheus, "query", &[("query", FRESH)]),
            get(prometheus, "query", &[("query", STEADY)]),
            store.doubts(local, window)
        );

        let doubts = doubts?;
        let rules_failed = label_pairs(&doubts, "alertname")?;
        let started_at: Timestamp = runtime?["data"]["startTime"].as_str()?.parse().ok()?;
        Some(Self {
            uptime: Timestamp::now().duration_since(started_at),
            fresh: data_centers(&fresh?)?,
            steady: data_centers(&steady?)?,
            untrusted: label_pairs(&doubts, SOURCE_LABEL)?,
            rules_failed: rules_failed.into_iter().map(|(dc, _)| dc).collect(),
        })
    }
}

/// Calls the Prometheus API at `/api/v1/PATH`. `None` if Prometheus does not respond with JSON in time.
async fn get(prometheus: &Backend, path: &str, parameters: &[(&str, &str)]) -> Option<Value> {
    let url = format!("{}/api/v1/{path}", prometheus.base);
    let url = reqwest::Url::parse_with_params(&url, parameters).ok()?;
    let request = prometheus.client.get(url).timeout(CHECK_TIMEOUT);
    request.send().await.ok()?.json().await.ok()
}

/// Returns a warning for each of the `expected` data centers whose latest log lines may be missing. Each host's collector
/// forwards that host's log lines, so lines are missing if such a collector is down or its data center sends no samples.
pub(crate) async fn log_warnings(prometheus: &Backend, expected: &[&str]) -> Vec<String> {
    let query = format!(r#"({FRESH}) unless on (dc) (up{{job="telemetry"}} == 0)"#);
    let response = get(prometheus, "query", &[("query", &query)]).await;
    let Some(complete) = response.as_ref().and_then(data_centers) else {
        let warning = "the collector cannot check whether all hosts send their logs, so recent lines may be missing; see `dujiang status`";
        return vec![warning.to_owned()];
    };

    let incomplete = expected.iter().filter(|dc| !complete.contains(**dc));
    incomplete
        .map(|dc| {
            format!("not every collector in {dc} is known to run, so recent log lines from there may be missing; see `dujiang status`")
        })
        .collect()
}

/// Appends each warning to `headers` as a `Warning` header (RFC 7234, section 5.5).
pub(crate) fn append_warnings(headers: &mut HeaderMap, warnings: &[String]) {
    for warning in warnings {
        if let Ok(value) = HeaderValue::try_from(format!("299 - \"{warning}\"")) {
            headers.append(header::WARNING, value);
        }
    }
}

/// The values of the label `dc` in Prometheus' response to an instant query. `None` if the query has failed.
fn data_centers(response: &Value) -> Option<BTreeSet<String>> {
    let series = response["data"]["result"].as_array()?.iter();
    let names = series.filter_map(|series| series["metric"]["dc"].as_str());
    Some(names.map(str::to_owned).collect())
}

/// The values of the labels `dc` and `other`, for each series with both labels in Prometheus' response to an instant
/// query. `None` if the query has failed.
fn label_pairs(response: &Value, other: &str) -> Option<BTreeSet<(String, String)>> {
    let pair = |series: &Value| {
        let label = |name: &str| Some(series["metric"][name].as_str()?.to_owned());
        label("dc").zip(label(other))
    };

    let series = response["data"]["result"].as_array()?;
    Some(series.iter().filter_map(pair).collect())
}

/// The ways in which a response about metrics or alerts may be incomplete, as warnings for the client: for example,
/// Prometheus has just started, or a data center's samples are missing.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Coverage {
    warnings: Vec<String>,
    /// Whether this collector itself lacks data, because its Prometheus has just started, does not respond, or lacks
    /// recent samples of its own data center. Another collector may then know more.
    pub(crate) is_incomplete: bool,
}

impl Coverage {
    /// Works out what a response of the collector in the data center `own` may lack. That collector should also have
    /// the samples of the data centers `others`. `observation` is `None` if the state of Prometheus is unknown, which
    /// counts as incomplete.
    pub(crate) fn of(
        observation: Option<&Observation>,
        own: &str,
        others: &[&str],
        subject: Subject,
    ) -> Self {
        let Some(Observation {
            uptime,
            fresh,
            steady,
            untrusted,
            rules_failed,
        }) = observation
        else {
            let warning = format!(
                "the collector in {own} cannot check whether its metrics are current, so results and alerts may be missing; see `dujiang logs telemetry`"
            );
            return Self {
                warnings: vec![warning],
                is_incomplete: true,
            };
        };

        let mut warnings = Vec::new();
        if *uptime < WARM_UP {
            warnings.push(format!(
                "Prometheus in {own} has just started, so recent results and alerts may be missing; try again in two minutes"
            ));
        } else if subject == Subject::Alerts && *uptime < ALERTS_WARM_UP {
            // Alertmanager also keeps, for a few minutes, an alert that ended while Prometheus was down.
            warnings.push(format!(
                "Prometheus in {own} has run for less than ten minutes, so alerts may be missing or already resolved"
            ));
        }

        for dc in others.iter().copied().chain([own]) {
            if !fresh.contains(dc) {
                warnings.push(format!(
                    "no current metrics have arrived from {dc}, so its results and alerts are missing or stale; see `dujiang status` and the runbook MetricsMissing"
                ));
            } else if !steady.contains(dc) && *uptime >= WARM_UP {
                // During the warm-up, the warning about the start of Prometheus already says this for every data center.
                warnings.push(format!(
                    "metrics from {dc} have only just begun to arrive, so some of its results and alerts may be missing; try again in a minute"
                ));
            }
        }

        for (dc, host) in untrusted {
            warnings.push(format!(
                "this answer may include metrics of {dc} from {host}, which is not a control host; these metrics cannot be verified, so compare them with `dujiang status`"
            ));
        }

        if rules_failed.contains(own) {
            warnings.push(format!(
                "the collector in {own} could not evaluate some rules, so alerts and error budgets may be missing from this answer; see the runbook RuleEvaluationFailing"
            ));
        }

        let warm_up = match subject {
            Subject::Metrics => WARM_UP,
            Subject::Alerts => ALERTS_WARM_UP,
        };
        Self {
            warnings,
            is_incomplete: *uptime < warm_up || !fresh.contains(own) || !steady.contains(own),
        }
    }

    /// Adds the warnings to a successful response as `Warning` headers (RFC 7234, section 5.5). A response of the
    /// Prometheus API also gets them in its field `warnings`. Alertmanager's list of alerts has no such field.
    pub(crate) async fn annotate(&self, response: Response) -> Response {
        if !response.status().is_success() {
            return response;
        }

        let (mut parts, mut body) = response.into_parts();
        if self.is_incomplete {
            parts
                .headers
                .insert(INCOMPLETE_HEADER, HeaderValue::from_static("1"));
        }
        append_warnings(&mut parts.headers, &self.warnings);

        if !self.warnings.is_empty() {
            let bytes = match axum::body::to_bytes(body, RESPONSE_BYTES_MAX).await {
                Ok(bytes) => bytes,
                Err(error) => {
                    return problem_response(&Problem::new(Code::EngineFailed, error.to_string()));
                }
            };
            body = with_warnings(&bytes, &self.warnings).map_or_else(|_| bytes.into(), Body::from);
        }

        Response::from_parts(parts, body)
    }
}

/// Appends to the field `warnings` of a JSON object, without decoding the other fields. Fails for any other JSON value.
fn with_warnings(json: &[u8], warnings: &[String]) -> serde_json::Result<Vec<u8>> {
    let mut fields: BTreeMap<&str, &RawValue> = serde_json::from_slice(json)?;
    let mut all: Vec<String> = match fields.get("warnings") {
        Some(own) => serde_json::from_str(own.get())?,
        None => Vec::new(),
    };
    all.extend_from_slice(warnings);

    let all = to_raw_value(&all)?;
    fields.insert("warnings", &all);
    serde_json::to_vec(&fields)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use serde_json::json;

    use super::*;
    use crate::config::ENGINE_SCRAPE_INTERVAL;

    fn names(data_centers: &[&str]) -> BTreeSet<String> {
        data_centers.iter().map(|dc| (*dc).to_owned()).collect()
    }

    fn coverage(uptime_s: i64, fresh: &[&str], subject: Subject) -> Coverage {
        let observation = Observation {
            uptime: SignedDuration::from_secs(uptime_s),
            fresh: names(fresh),
            steady: names(fresh),
            untrusted: BTreeSet::new(),
            rules_failed: BTreeSet::new(),
        };
        Coverage::of(Some(&observation), "a", &["b"], subject)
    }

    #[test]
    fn warns_of_gaps_and_defers_to_other_collectors() {
        use Subject::{Alerts, Metrics};
        type Texts = &'static [&'static str];

        let cases: [(i64, Texts, Subject, Texts, bool); 6] = [
            (3_600, &["a", "b"], Alerts, &[], false),
            (3_600, &["a"], Alerts, &["arrived from b"], false),
            (3_600, &["b"], Metrics, &["arrived from a"], true),
            (9, &["a"], Metrics, &["just started", "from b"], true),
            (120, &["a", "b"], Metrics, &[], false),
            (120, &["a", "b"], Alerts, &["already resolved"], true),
        ];
        for (uptime_s, fresh, subject, expected, is_incomplete) in cases {
            let found = coverage(uptime_s, fresh, subject);
            assert_eq!(found.is_incomplete, is_incomplete, "{found:?}");
            assert_eq!(found.warnings.len(), expected.len(), "{found:?}");
            for (warning, part) in found.warnings.iter().zip(expected) {
                assert!(warning.contains(part), "{warning}");
            }
        }

        let unknown = Coverage::of(None, "a", &[], Metrics);
        assert_eq!((unknown.is_incomplete, unknown.warnings.len()), (true, 1));
    }

    #[test]
    fn warns_of_a_data_center_that_has_just_returned() {
        for (uptime_s, steady, expected, is_incomplete) in [
            (3_600, "a", "from b have only just begun", false),
            (3_600, "b", "from a have only just begun", true),
            (30, "a", "has just started", true),
        ] {
            let observation = Observation {
                uptime: SignedDuration::from_secs(uptime_s),
                fresh: names(&["a", "b"]),
                steady: names(&[steady]),
                untrusted: BTreeSet::new(),
                rules_failed: BTreeSet::new(),
            };
            let found = Coverage::of(Some(&observation), "a", &["b"], Subject::Metrics);

            assert_eq!(found.is_incomplete, is_incomplete, "{found:?}");
            assert_eq!(found.warnings.len(), 1, "{found:?}");
            assert!(found.warnings[0].contains(expected), "{found:?}");
        }
    }

    #[test]
    fn warns_of_unverified_samples_and_of_its_own_failed_rules() {
        let observation = Observation {
            uptime: SignedDuration::from_hours(1),
            fresh: names(&["a", "b"]),
            steady: names(&["a", "b"]),
            untrusted: BTreeSet::from([("b".to_owned(), "b2".to_owned())]),
            rules_failed: names(&["a", "b"]),
        };
        let found = Coverage::of(Some(&observation), "a", &["b"], Subject::Metrics);

        assert_eq!(found.warnings.len(), 2, "{found:?}");
        assert!(found.warnings[0].contains("of b from b2"), "{found:?}");
        assert!(found.warnings[1].contains("in a could not"), "{found:?}");
    }

    #[test]
    #[ignore = "engines: needs promtool"]
    fn a_data_center_is_covered_only_when_every_target_has_been_scraped() {
        let longest_interval: SignedDuration = ENGINE_SCRAPE_INTERVAL.parse().unwrap();
        let longest_interval_s = longest_interval.as_secs();
        let covered = format!("({FRESH}) and ({STEADY})");
        let expect = |time_s: i64, is_covered: bool| {
            let mut samples = Vec::new();
            if is_covered {
                samples.push(json!({"labels": r#"{dc="a"}"#, "value": 1}));
            }
            json!({"expr": covered, "eval_time": format!("{time_s}s"), "exp_samples": samples})
        };

        // Each case has one value per 10 s, and the time of the first sample after the gap.
        let cases = [
            // A normal start, which must be covered before the warm-up ends.
            ("_ _ 1x30", 20),
            // After a long gap, no earlier sample is left.
            ("1x10 _x20 1x30", 310),
            // After a short gap, the earlier samples must not count as the beginning of the new ones.
            ("1x10 _x3 1x30", 140),
        ];
        let mut tests = Vec::new();
        for (values, returned_s) in cases {
            let waiting = (0..=longest_interval_s).map(|wait_s| expect(returned_s + wait_s, false));
            let settled = (45..=75).map(|wait_s| expect(returned_s + wait_s, true));
            tests.push((values, waiting.chain(settled).collect::<Vec<_>>()));
        }

        // One skipped scrape is no gap.
        let always = (60..=200).map(|time_s| expect(time_s, true));
        tests.push(("1x10 _ 1x30", always.collect()));

        let test = |(values, checks): (&str, Vec<Value>)| {
            json!({"name": values, "interval": "10s", "promql_expr_test": checks,
                "input_series": [{"series": r#"up{job="telemetry",dc="a"}"#, "values": values}]})
        };
        let tests: Vec<Value> = tests.into_iter().map(test).collect();

        // promtool loads samples only up to its last evaluation, which by default is at a whole minute.
        let suite = json!({"evaluation_interval": "5s", "tests": tests});
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, suite.to_string()).unwrap();

        let mut promtool = Command::new("promtool");
        let out = promtool.args(["test", "rules"]).arg(file.path()).output();
        let out = out.expect("promtool is missing; run scripts/install-deps test");
        let output = [out.stdout, out.stderr].concat();
        assert!(out.status.success(), "{}", String::from_utf8_lossy(&output));
    }

    #[tokio::test]
    async fn keeps_the_body_and_the_warnings_of_prometheus() {
        let coverage = coverage(3_600, &["b"], Subject::Metrics);
        let warning = &coverage.warnings[0];
        for (body, expected) in [
            (json!([]), json!([])),
            (
                json!({"data": 1}),
                json!({"data": 1, "warnings": [warning]}),
            ),
            (
                json!({"warnings": ["own"]}),
                json!({"warnings": ["own", warning]}),
            ),
        ] {
            let response = Response::new(body.to_string().into());
            let (parts, body) = coverage.annotate(response).await.into_parts();
            let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();

            assert_eq!(serde_json::from_slice::<Value>(&body).unwrap(), expected);
            assert_eq!(parts.headers["warning"], format!("299 - \"{warning}\""));
            assert!(parts.headers.contains_key(INCOMPLETE_HEADER));
        }
    }
}
