//! The four delivery metrics of DORA's *Accelerate State of DevOps* reports, for a pipeline's last stage.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The maximum number of recent deployments that a pipeline's status keeps for its delivery metrics.
pub const DEPLOYMENTS_MAX: usize = 300;
const PERIOD: SignedDuration = SignedDuration::from_hours(30 * 24);

/// The record of a release that has begun to serve customers, from which a pipeline's DORA delivery metrics are
/// computed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Deployment {
    /// The name of the release.
    pub release: String,
    /// When the release first served customers.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// Seconds from the release's commit until its rollout became final; absent if the rollout never became final.
    pub lead_time_s: Option<i64>,
    /// Seconds from `at` until the release was rolled back; absent if it was not rolled back.
    pub recovery_s: Option<i64>,
}

/// A pipeline's four DORA delivery metrics over the last 30 days. A metric without data is absent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeliveryMetrics {
    /// The number of rollouts that became final in the last 30 days.
    pub deployments: usize,
    /// The median time in seconds from commit to final rollout.
    pub lead_time_s: Option<i64>,
    /// The percentage of the changes that were rolled back after they had reached customers.
    pub failure_percent: Option<usize>,
    /// The median time, in seconds, for which a change served customers before it was rolled back.
    pub recovery_s: Option<i64>,
}

impl DeliveryMetrics {
    /// Computes a pipeline's four DORA metrics from the deployments of the 30 days before `now`: their number, the
    /// median lead time, the failure rate and the median recovery time.
    pub fn of(deployments: &[Deployment], now: Timestamp) -> Self {
        let recent = || {
            deployments
                .iter()
                .filter(|deployment| now.duration_since(deployment.at) <= PERIOD)
        };
        let sorted = |field: fn(&Deployment) -> Option<i64>| {
            let mut values: Vec<i64> = recent().filter_map(field).collect();
            values.sort_unstable();
            values
        };

        let lead_times = sorted(|change| change.lead_time_s);
        let recoveries = sorted(|change| change.recovery_s);
        let median = |values: &[i64]| values.get(values.len() / 2).copied();
        Self {
            deployments: lead_times.len(),
            lead_time_s: median(&lead_times),
            failure_percent: (recoveries.len() * 100).checked_div(recent().count()),
            recovery_s: median(&recoveries),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn covers_thirty_days() {
        let day = |day: i64| Timestamp::from_second(day * 86_400).unwrap();
        let all = [
            (0, Some(999), Some(999)),
            (20, Some(30), None),
            (21, None, Some(8)),
            (22, Some(10), None),
            (23, Some(20), Some(8)),
        ]
        .map(|(at, lead_time_s, recovery_s)| Deployment {
            release: String::new(),
            at: day(at),
            lead_time_s,
            recovery_s,
        });

        let expected = DeliveryMetrics {
            deployments: 3,
            lead_time_s: Some(20),
            failure_percent: Some(50),
            recovery_s: Some(8),
        };
        assert_eq!(DeliveryMetrics::of(&all, day(40)), expected);
        assert_eq!(DeliveryMetrics::of(&all, day(99)).failure_percent, None);
    }
}
