//! Compares a canary with the stable version during one step of a rollout.
//!
//! A step fails only on statistical evidence that persists, and passes only on a sufficient sample without a measured
//! regression. Anything else waits, until a timeout.

use dujiang_api::application::canary::TrackSample;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Standard deviations of the canary's lower confidence bound: one-sided 0.1 %, because it is tested repeatedly.
const Z_CANARY: f64 = 3.1;
/// Standard deviations of the stable version's upper confidence bound.
const Z_STABLE: f64 = 1.0;
/// How much the canary's share of slow requests may exceed the stable version's share before the canary counts as a
/// regression: 5 percentage points.
const SLOW_TOLERANCE: f64 = 0.05;
/// The status class of client errors (RFC 9110, section 15.5).
const CLIENT_ERRORS: u8 = 4;
/// The latency in milliseconds below which canary analysis never counts a request as slow, however fast the stable
/// version is.
const SLOW_MS_MIN: u32 = 100;
/// How long a canary's failure must persist before the step fails. This time exceeds the time until a failover starts,
/// and a failover discards the sample.
const CONFIRMATION: SignedDuration = SignedDuration::from_secs(5);
/// The interval at which the canary's counters are remembered. The requests of the last one or two intervals are also
/// tested alone, so that a long step cannot dilute a recent failure.
const RECENT: SignedDuration = SignedDuration::from_secs(15);

/// The longest measurement of a singleton before its replacement.
const BASELINE_MAX: SignedDuration = SignedDuration::from_secs(60);

/// Why a metric check has no verdict, which never counts as a pass.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum CheckError {
    #[error("missing data: the query of {check} does not yield one number")]
    MissingData { check: String },
}

/// The limits by which a rollout compares a canary with the stable version, such as error rate and latency. A canary
/// that exceeds a limit is rolled back.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AnalysisSpec {
    /// The fewest requests that the canary must serve in each step.
    pub min_requests: u32,
    /// The percentage points by which the canary's share of 5xx responses may exceed the stable version's share.
    pub max_error_increase: f64,
    /// The percentage points by which the canary's share of any other status class may exceed the stable version's
    /// share.
    pub max_status_increase: f64,
    /// A request is slow beyond this multiple of the stable version's p95 latency, and beyond 100 ms.
    pub max_latency_ratio: u32,
    /// Seconds for which a step may continue after its duration. A step that has not passed by then fails.
    pub timeout_s: u32,
    /// Further checks of the canary, each a PromQL query with limits on its result.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<MetricCheck>,
}

impl Default for AnalysisSpec {
    fn default() -> Self {
        Self {
            min_requests: 100,
            max_error_increase: 1.0,
            max_status_increase: 10.0,
            max_latency_ratio: 2,
            timeout_s: 600,
            checks: Vec::new(),
        }
    }
}

/// A PromQL query that must yield one number within its limits.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MetricCheck {
    /// The check's name.
    pub name: String,
    /// The query, in which `$instances` is replaced by the label matchers of one revision.
    pub query: String,
    /// The lowest value that the query may yield for the canary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min: Option<f64>,
    /// The highest value that the query may yield for the canary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<f64>,
    /// The highest value that the query may yield for the canary, as a multiple of the stable version's value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_ratio: Option<f64>,
}

impl AnalysisSpec {
    /// Checks that the limits of a canary analysis are within their allowed ranges, and returns `FIELD: MESSAGE` for
    /// each error.
    pub(crate) fn validate(&self) -> Vec<String> {
        let has_limit = |check: &MetricCheck| check.min.or(check.max).or(check.max_ratio).is_some();
        let rules = [
            (self.min_requests >= 10, "min_requests: must be at least 10"),
            (
                (0.0..=10.0).contains(&self.max_error_increase),
                "max_error_increase: must be between 0 and 10",
            ),
            (
                (0.0..=100.0).contains(&self.max_status_increase),
                "max_status_increase: must be between 0 and 100",
            ),
            (
                (1..=100).contains(&self.max_latency_ratio),
                "max_latency_ratio: must be between 1 and 100",
            ),
            (
                self.checks.len() <= 8 && self.checks.iter().all(has_limit),
                "checks: at most 8 are allowed, each with min, max or max_ratio",
            ),
        ];

        rules
            .iter()
            .filter(|(is_valid, _)| !is_valid)
            .map(|(_, message)| (*message).to_owned())
            .collect()
    }
}

/// The measurements of the canary and the stable version in the current window of a step.
#[derive(Debug, Clone, Default)]
pub struct Observation {
    /// The counts of the stable version's responses in the window, by status and latency.
    pub stable: TrackSample,
    /// The counts of the canary's responses in the window, by status and latency.
    pub canary: TrackSample,
    /// The values of each metric check, for the canary and for the stable version. A value is `None` unless the query
    /// yielded exactly one number.
    pub checks: Vec<[Option<f64>; 2]>,
    /// Why an instance of the canary has exited; `None` if no instance has exited.
    pub crash: Option<String>,
}

/// The measurements of a singleton before its replacement. The old and the new version never run together, so the
/// analysis compares the new version with these measurements.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Baseline {
    /// When the measurement started.
    #[schema(value_type = String, format = DateTime)]
    pub started_at: Timestamp,
    /// The counts of the old version's responses.
    pub responses: TrackSample,
    /// The old version's value of each metric check.
    pub checks: Vec<Option<f64>>,
    /// Whether the measurement has ended.
    pub is_complete: bool,
}

impl Baseline {
    /// The identifier of the measurement's window, which precedes the windows of all steps.
    pub fn window(&self) -> u64 {
        self.started_at.as_millisecond().unsigned_abs()
    }

    /// Records the old version's measurements, and completes the baseline once it has enough requests, or no more time.
    pub fn record(&mut self, spec: &AnalysisSpec, seen: Observation, now: Timestamp) {
        self.responses = seen.stable;
        self.checks = seen.checks.iter().map(|[_, stable]| *stable).collect();
        self.is_complete = self.responses.requests() >= spec.min_requests.into()
            || now.duration_since(self.started_at) >= BASELINE_MAX;
    }

    /// Puts the old version's measurements into `seen`, which has only the new version's.
    pub fn complete(&self, mut seen: Observation) -> Observation {
        seen.stable.clone_from(&self.responses);
        for ([_, stable], before) in seen.checks.iter_mut().zip(&self.checks) {
            *stable = *before;
        }
        seen
    }
}

/// The result of analyzing a canary during one step of a rollout: wait, pass or fail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// The analysis cannot pass or fail the canary yet, for the given reason, so the step continues.
    Wait(String),
    /// The canary is as good as the stable version.
    Pass,
    /// The canary must be rolled back, for this reason.
    Fail(String),
}

/// The state of the canary analysis in one step of a rollout, with the request counts on which its decision is based.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct StepAnalysis {
    /// A description of the step's customers, such as `staff, 10 % of customers`.
    pub description: String,
    /// When the step started.
    #[schema(value_type = String, format = DateTime)]
    pub started_at: Timestamp,
    /// The start of the current window: the period over which requests are counted, which starts again after a move or
    /// a failover.
    #[schema(value_type = String, format = DateTime)]
    pub window_at: Timestamp,
    /// The sum of the epochs of the application's units at the start of the window. A different sum reveals a move or a
    /// failover.
    pub epochs: u64,
    /// The stable version's requests in the window or, if they are too few, including those of earlier steps.
    pub stable: TrackSample,
    /// The counts of the canary's responses in the step's current measurement window, by status and latency.
    pub canary: TrackSample,
    /// Whether the step has passed.
    pub is_passed: bool,
    /// The reason why the step has not passed.
    pub note: String,
    #[schema(value_type = Option<String>, format = DateTime)]
    failing_since: Option<Timestamp>,
    /// Snapshots of the canary's request counters, taken every 15 seconds of the window; the last two are kept. The
    /// analysis subtracts the older snapshot in order to test the recent requests alone.
    marks: Vec<TrackSample>,
    marked: i64,
}

impl StepAnalysis {
    /// Starts the analysis of a canary step at `now`, without any measurements. `epochs` is the sum of the epochs of
    /// the application's units, by which a later move or failover is detected.
    pub fn new(description: String, epochs: u64, now: Timestamp) -> Self {
        Self {
            description,
            started_at: now,
            window_at: now,
            epochs,
            ..Self::default()
        }
    }

    /// The identifier of the current measurement window: its start in Unix milliseconds. Gateways restart their canary
    /// counters when this number increases.
    pub fn window(&self) -> u64 {
        self.window_at.as_millisecond().unsigned_abs()
    }

    /// Discards the step's measurements and starts a new measurement window at `now`, because a move or a failover has
    /// distorted them. The step's start time, and whether it has passed, are kept.
    pub fn restart(&mut self, epochs: u64, now: Timestamp) {
        *self = Self {
            started_at: self.started_at,
            is_passed: self.is_passed,
            ..Self::new(self.description.clone(), epochs, now)
        };
    }

    /// Records the latest measurements of a canary step, and decides whether the step passes, fails or must wait. The
    /// step cannot pass before `duration_s` seconds, and a regression must persist for 5 seconds before it fails the
    /// step.
    ///
    /// `baseline` holds the stable version's requests of the previous step, which are added if the stable version has
    /// too few requests in this step.
    pub fn evaluate(
        &mut self,
        spec: &AnalysisSpec,
        duration_s: u32,
        seen: Observation,
        baseline: &TrackSample,
        now: Timestamp,
    ) -> Decision {
        let elapsed = now.duration_since(self.window_at);
        let duration = SignedDuration::from_secs(duration_s.into());
        self.stable = seen.stable;
        self.canary = seen.canary;
        if self.stable.requests() < spec.min_requests.into() {
            self.stable.add(baseline);
        }

        if elapsed.as_secs() / RECENT.as_secs() > self.marked {
            self.marked = elapsed.as_secs() / RECENT.as_secs();
            self.marks.push(self.canary.clone());
            self.marks.drain(..self.marks.len().saturating_sub(2));
        }

        let recent = self.marks.first().and_then(|mark| self.canary.since(mark));
        let checks: Vec<_> = spec
            .checks
            .iter()
            .zip(&seen.checks)
            .map(|(check, values)| check.violation(*values))
            .collect();
        let proven =
            |canary: &TrackSample| regression(spec, canary, &self.stable, Z_CANARY, Z_STABLE);
        let failure = proven(&self.canary).or_else(|| proven(recent.as_ref()?));

        let failure = seen
            .crash
            .or(failure)
            .or_else(|| checks.iter().find_map(|check| check.clone().ok()?));
        if let Some(reason) = failure {
            let is_confirmed =
                now.duration_since(*self.failing_since.get_or_insert(now)) >= CONFIRMATION;
            self.note.clone_from(&reason);
            return if is_confirmed {
                Decision::Fail(reason)
            } else {
                Decision::Wait(reason)
            };
        }

        self.failing_since = None;
        let requests = self.canary.requests();
        let doubt = (requests < spec.min_requests.into())
            .then(|| {
                format!(
                    "missing data: the canary has served {requests} of {} requests",
                    spec.min_requests
                )
            })
            .or_else(|| {
                checks
                    .into_iter()
                    .find_map(Result::err)
                    .map(|error| error.to_string())
            })
            .or_else(|| regression(spec, &self.canary, &self.stable, 0.0, 0.0));
        self.note = doubt.clone().unwrap_or_default();

        match doubt {
            _ if self.is_passed => Decision::Pass,
            Some(reason)
                if elapsed > duration + SignedDuration::from_secs(spec.timeout_s.into()) =>
            {
                Decision::Fail(reason)
            }
            Some(reason) => Decision::Wait(reason),
            None if elapsed < duration => {
                Decision::Wait(format!("healthy after {requests} requests"))
            }
            None => Decision::Pass,
        }
    }
}

impl MetricCheck {
    /// Checks the canary's value of this metric against the limits. `values` holds the canary's value and then the
    /// stable version's value. Returns a message about the violated limit, or `None` if all limits hold; fails if a
    /// needed value is missing or not finite.
    fn violation(&self, values: [Option<f64>; 2]) -> Result<Option<String>, CheckError> {
        let [canary, stable] = values.map(|value| value.filter(|value| value.is_finite()));
        let missing = || CheckError::MissingData {
            check: self.name.clone(),
        };
        let canary = canary.ok_or_else(missing)?;
        let relative = self
            .max_ratio
            .map(|ratio| stable.map(|stable| ratio * stable).ok_or_else(missing))
            .transpose()?;

        let above = self
            .max
            .into_iter()
            .chain(relative)
            .find(|max| canary > *max)
            .map(|max| format!("above {max}"));
        let below = self
            .min
            .filter(|min| canary < *min)
            .map(|min| format!("below {min}"));

        Ok(above
            .or(below)
            .map(|limit| format!("{} is {canary}, {limit}", self.name)))
    }
}

/// Compares the canary's shares of errors, status classes and slow requests with the stable version's shares. Returns a
/// message about the first exceeded limit, or `None`. `z_canary` and `z_stable` are the widths of the confidence
/// intervals in standard deviations; 0 compares the measured shares directly.
fn regression(
    spec: &AnalysisSpec,
    canary: &TrackSample,
    stable: &TrackSample,
    z_canary: f64,
    z_stable: f64,
) -> Option<String> {
    let total = canary.requests();
    let stable_total = stable.requests();
    let exceeds = |count, stable_count, tolerance: f64| {
        wilson(count, total, -z_canary) > wilson(stable_count, stable_total, z_stable) + tolerance
    };
    let describe = |count, stable_count, what: &str| {
        format!(
            "{count} of the canary's {total} requests {what}, and {stable_count} of the stable version's {stable_total}"
        )
    };

    if exceeds(
        canary.errors,
        stable.errors,
        spec.max_error_increase / 100.0,
    ) {
        return Some(describe(canary.errors, stable.errors, "failed"));
    }

    let classes = canary.status_classes.into_iter().zip(stable.status_classes);
    for (class, (count, stable_count)) in (1..).zip(classes) {
        // Without a stable sample, only refusals are suspect.
        let is_comparable = stable_total > 0 || class == CLIENT_ERRORS;
        // A canary that fixes the stable version's errors may give these requests any status.
        let explained = stable_count.saturating_add(stable.errors);

        if is_comparable && exceeds(count, explained, spec.max_status_increase / 100.0) {
            return Some(describe(
                count,
                stable_count,
                &format!("had a {class}xx status"),
            ));
        }
    }

    let slow_ms = stable
        .p95_ms()
        .saturating_mul(spec.max_latency_ratio)
        .max(SLOW_MS_MIN);

    // A bucket counts only if all its requests are slow. The gateway's bounds are at most 2.5 times apart.
    let [slow, stable_slow] =
        [canary, stable].map(|sample| sample.slower_than((slow_ms / 2).saturating_mul(5) - 1));
    (stable_total > 0 && exceeds(slow, stable_slow, SLOW_TOLERANCE))
        .then(|| describe(slow, stable_slow, &format!("took more than {slow_ms} ms")))
}

/// A bound of the Wilson score interval (Wilson, 1927) for the proportion `count / total`. A positive `z` gives the
/// upper bound, and a negative `z` the lower bound. Returns 0 if `total` is 0.
#[expect(
    clippy::cast_precision_loss,
    reason = "request counts are far below 2^52"
)]
fn wilson(count: u64, total: u64, z: f64) -> f64 {
    if total == 0 {
        return 0.0;
    }
    let n = total as f64;
    let p = count.min(total) as f64 / total as f64;
    (p + z * z / (2.0 * n) + z * (p * (1.0 - p) / n + z * z / (4.0 * n * n)).sqrt())
        / (1.0 + z * z / n)
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    /// The error rate and the usual latency of a version.
    type Behavior = (f64, u32);
    const HEALTHY: Behavior = (0.005, 25);

    fn second(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// Simulates a step of 30 seconds with 20 canary and 180 stable requests per second, and returns its first decision after `earliest`.
    fn simulate(seed: u64, earliest: i64, canary: impl Fn(i64) -> Behavior) -> (i64, Decision) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut statuses = ChaCha8Rng::seed_from_u64(!seed);
        let mut seen = Observation::default();
        let mut step = StepAnalysis::new(String::new(), 0, second(0));
        for now in 1.. {
            for (sample, count, (errors, latency_ms)) in [
                (&mut seen.canary, 20, canary(now)),
                (&mut seen.stable, 180, HEALTHY),
            ] {
                for _ in 0..count {
                    if random.random_bool(errors) {
                        sample.errors += 1;
                    } else {
                        let is_refused = statuses.random_bool(0.2);
                        sample.status_classes[if is_refused { 3 } else { 1 }] += 1;
                    }
                    *sample
                        .latency_ms
                        .entry(if random.random_bool(0.03) {
                            500
                        } else {
                            latency_ms
                        })
                        .or_default() += 1;
                }
            }
            match step.evaluate(
                &AnalysisSpec::default(),
                30,
                seen.clone(),
                &TrackSample::default(),
                second(now),
            ) {
                Decision::Pass if now < earliest => step.is_passed = true,
                Decision::Wait(_) => {}
                decision => return (now, decision),
            }
        }

        unreachable!()
    }

    #[test]
    fn identical_build_always_passes() {
        for seed in 0..300 {
            assert_eq!(
                simulate(seed, 0, |_| HEALTHY).1,
                Decision::Pass,
                "seed {seed}"
            );
        }
    }

    #[test]
    fn failing_or_slow_canary_is_rolled_back_quickly() {
        for (seed, (behavior, cause)) in (0..100).zip(
            [((0.2, 25), "failed"), ((0.005, 500), "took more than")]
                .into_iter()
                .cycle(),
        ) {
            let (at, decision) = simulate(seed, 0, |_| behavior);
            assert!(
                at <= 12 && matches!(&decision, Decision::Fail(reason) if reason.contains(cause)),
                "{at} {decision:?}"
            );
        }
    }

    #[test]
    fn canary_that_waits_for_a_person_can_still_fail() {
        let (at, decision) = simulate(
            1,
            i64::MAX,
            |now| if now < 600 { HEALTHY } else { (0.2, 25) },
        );
        assert!(
            (600..620).contains(&at) && matches!(decision, Decision::Fail(_)),
            "{at} {decision:?}"
        );
    }

    #[test]
    fn compares_every_status_class() {
        let sample = |counts: [u64; 5]| TrackSample {
            status_classes: [counts[0], counts[1], counts[2], counts[3]],
            errors: counts[4],
            latency_ms: [(25, counts.iter().sum())].into(),
        };

        for (canary, stable, cause) in [
            ([0, 0, 0, 300, 0], [0, 900, 0, 0, 0], Some("4xx")),
            ([0, 0, 0, 300, 0], [0; 5], Some("4xx")),
            ([0, 150, 150, 0, 0], [0, 900, 0, 0, 0], Some("3xx")),
            ([0, 300, 0, 0, 0], [0, 450, 0, 450, 0], Some("2xx")),
            ([0, 300, 0, 0, 0], [0, 450, 0, 0, 450], None),
            ([9, 190, 50, 51, 0], [30, 600, 140, 130, 0], None),
        ] {
            let seen = Observation {
                canary: sample(canary),
                stable: sample(stable),
                ..Observation::default()
            };
            let mut step = StepAnalysis::new(String::new(), 0, second(0));
            let [_, decision] = [1, 10].map(|now| {
                step.evaluate(
                    &AnalysisSpec::default(),
                    0,
                    seen.clone(),
                    &TrackSample::default(),
                    second(now),
                )
            });

            match (decision, cause) {
                (Decision::Fail(reason), Some(cause)) => {
                    assert!(reason.contains(cause), "{reason}");
                }
                other => assert_eq!(other, (Decision::Pass, None), "{canary:?}"),
            }
        }
    }

    #[test]
    fn missing_data_never_passes() {
        let check = MetricCheck {
            name: "declines".to_owned(),
            max_ratio: Some(2.0),
            ..MetricCheck::default()
        };
        let spec = AnalysisSpec {
            checks: vec![check],
            ..AnalysisSpec::default()
        };

        for (requests, values, expected) in [
            (100, [Some(2.0), Some(1.0)], ""),
            (100, [Some(3.0), Some(1.0)], "declines is 3, above 2"),
            (0, [Some(1.0), Some(1.0)], "missing data"),
            (100, [None, Some(1.0)], "missing data"),
            (100, [Some(f64::NAN), Some(1.0)], "missing data"),
            (100, [Some(1.0), Some(f64::INFINITY)], "missing data"),
        ] {
            let canary = TrackSample {
                errors: 0,
                status_classes: [0, requests, 0, 0],
                latency_ms: [(25, requests)].into(),
            };
            let seen = Observation {
                canary,
                checks: vec![values],
                ..Observation::default()
            };

            let mut step = StepAnalysis::new(String::new(), 0, second(0));
            match [1, 700].map(|now| {
                step.evaluate(&spec, 0, seen.clone(), &TrackSample::default(), second(now))
            }) {
                [Decision::Wait(_), Decision::Fail(reason)] => {
                    assert!(
                        !expected.is_empty() && reason.starts_with(expected),
                        "{reason}"
                    );
                }
                decisions => assert_eq!(
                    (decisions, expected),
                    ([Decision::Pass, Decision::Pass], "")
                ),
            }
        }
    }
}
