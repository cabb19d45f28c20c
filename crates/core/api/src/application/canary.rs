//! Canaries: a new revision runs beside the stable revision. Defines which requests go to the canary, and what the
//! gateways measure.

use std::collections::BTreeMap;

use dujiang_types::UnitId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The header in which a client or a front end names the customer of a request that has no routing key.
pub const HEADER_CUSTOMER: &str = "x-customer-id";
/// The header whose value, the UID of a rollout, selects its canary.
pub const HEADER_PREVIEW: &str = "x-canary-preview";

/// A new revision of an application that runs beside the stable revision during a rollout, and receives a selected part
/// of the requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Canary {
    /// The UID of the operation whose `Rollout` requested the canary.
    pub operation_uid: String,
    /// The number of the application's new revision, which the canary's instances run.
    pub revision: u64,
    /// Whether all of the canary's instances on reporting hosts are ready.
    pub is_ready: bool,
    /// The requests that are routed to the canary.
    pub traffic: CanaryTraffic,
}

/// Selects the requests that go to a canary. A request is selected if it matches `percent`, `units` or `cohorts`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CanaryTraffic {
    /// Identifies a period of measurement. Gateways restart their counters when it increases.
    pub window: u64,
    /// The percentage of customers that are routed to the canary. A higher percentage includes all customers of a lower
    /// percentage.
    pub percent: u8,
    /// The units whose customers are all routed to the canary.
    pub units: Vec<UnitId>,
    /// The groups of customers, selected by a header or a token claim, that are routed to the canary.
    pub cohorts: Vec<Cohort>,
}

/// The customers whose requests have one of some values in a header, or in a claim of their access token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Cohort {
    /// The request header, in lower case, whose value decides whether a request belongs to the cohort.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub header: Option<String>,
    /// The name of a string claim. The gateway does not verify the token; the application does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<String>,
    /// The values of the header or claim that make a request belong to the cohort.
    pub values: Vec<String>,
}

/// The gateways' counts of one application's responses in a measurement period, separately for the stable revision and
/// the canary, so that a rollout can compare the two.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CanarySample {
    /// The measurement period to which the counts belong; see [`CanaryTraffic::window`].
    pub window: u64,
    /// The responses of the stable revision.
    pub stable: TrackSample,
    /// The responses of the canary.
    pub canary: TrackSample,
}

/// The counts of responses by status and latency for one side of a canary comparison: the stable revision or the
/// canary. A retry counts as a further request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TrackSample {
    /// The number of requests that got a 5xx status or no response.
    pub errors: u64,
    /// The numbers of requests that got a 1xx, 2xx, 3xx and 4xx status, in this order.
    #[schema(value_type = Vec<u64>)]
    pub status_classes: [u64; 4],
    /// The latency histogram of all requests: the number of requests in each bucket, keyed by the bucket's upper bound
    /// in milliseconds.
    pub latency_ms: BTreeMap<u32, u64>,
}

impl TrackSample {
    /// The total number of requests in this sample, including the failed requests.
    pub fn requests(&self) -> u64 {
        self.slower_than(0)
    }

    /// The counts of the status classes below 5xx that occur, such as `310 2xx, 6 4xx`; `none` without any.
    pub fn describe_status_classes(&self) -> String {
        let classes: Vec<String> = (1..)
            .zip(self.status_classes)
            .filter(|(_, count)| *count > 0)
            .map(|(class, count)| format!("{count} {class}xx"))
            .collect();

        if classes.is_empty() {
            "none".to_owned()
        } else {
            classes.join(", ")
        }
    }

    /// The number of requests in the latency buckets whose upper bound exceeds `bound_ms` milliseconds.
    pub fn slower_than(&self, bound_ms: u32) -> u64 {
        let slower = self
            .latency_ms
            .iter()
            .filter(|(bound, _)| **bound > bound_ms);
        slower.fold(0, |sum, (_, count)| sum.saturating_add(*count))
    }

    /// The 95th percentile of the latency in milliseconds, rounded up to the upper bound of its histogram bucket; 0
    /// without requests.
    pub fn p95_ms(&self) -> u32 {
        let slowest = self.requests() / 20;
        self.latency_ms
            .keys()
            .copied()
            .find(|bound| self.slower_than(*bound) <= slowest)
            .unwrap_or_default()
    }

    /// Adds the error, status and latency counts of `other` to this sample.
    pub fn add(&mut self, other: &Self) {
        self.errors = self.errors.saturating_add(other.errors);
        for (sum, count) in self.status_classes.iter_mut().zip(other.status_classes) {
            *sum = sum.saturating_add(count);
        }
        for (bound, count) in &other.latency_ms {
            let sum = self.latency_ms.entry(*bound).or_default();
            *sum = sum.saturating_add(*count);
        }
    }

    /// Subtracts an `earlier` reading of the same counters, and returns the counts of the requests in between. `None`
    /// if a counter has decreased, which means that it was reset.
    pub fn since(&self, earlier: &Self) -> Option<Self> {
        let mut latency_ms = self.latency_ms.clone();
        for (bound, before) in &earlier.latency_ms {
            let count = latency_ms.entry(*bound).or_default();
            *count = count.checked_sub(*before)?;
        }

        let mut status_classes = self.status_classes;
        for (count, before) in status_classes.iter_mut().zip(earlier.status_classes) {
            *count = count.checked_sub(before)?;
        }

        Some(Self {
            status_classes,
            errors: self.errors.checked_sub(earlier.errors)?,
            latency_ms,
        })
    }
}
