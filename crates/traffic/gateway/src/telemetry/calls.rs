//! State for each pair of caller and application: metrics, rate limit and retry budget.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use dujiang_api::net::rate_limit::{Rate, RateLimiter};
use dujiang_routing::CompiledTable;
use dujiang_routing::authorization::{Caller, authorize};
use dujiang_routing::table::Grant;
use dujiang_service::lock;
use dujiang_types::AppId;

use crate::telemetry::stats::Shard;

/// The number of requests that earn one retry in the retry budget, so that retries add at most 20 % to an application's
/// load.
const REQUESTS_PER_RETRY: u32 = 5;
/// The maximum number of retries that the retry budget can save up. A new routing table, as after a failover, refills
/// the budget.
const RETRY_BURST: u32 = 50;

/// The identity of an edge, the traffic from one caller to one application: the values of the metric labels `caller`,
/// `service` and `api`, in this order.
pub(crate) type EdgeLabels = [String; 3];

/// The access grant, such as an API subscription, that permitted a response that may never end, such as an event
/// stream. It is kept so that the gateway can end the response if the grant is revoked.
pub(crate) struct StreamGrant {
    pub(crate) application: AppId,
    pub(crate) grant: Grant,
    pub(crate) path: String,
}

impl StreamGrant {
    /// Whether the access grant behind a running response is gone: true if the routing table `table` would deny the
    /// same request, or no longer has the application.
    pub(crate) fn is_revoked(&self, table: &CompiledTable) -> bool {
        let caller = match &self.grant.key_sha256 {
            Some(digest) => Caller::Key(digest),
            None => Caller::Application(&self.grant.caller),
        };

        table
            .application(self.application.as_str())
            .is_none_or(|index| {
                authorize(&table.applications[index].grants, caller, &self.path).is_err()
            })
    }
}

/// The traffic from one caller to one application, which is an edge of the service map. It holds the request counters
/// and the rate limiter, and is shared by all threads.
#[derive(Debug)]
pub(crate) struct Edge {
    /// The edge's counters: one shard per worker thread, and a last shard for direct calls between sidecars.
    pub(crate) shards: Vec<Arc<Shard>>,
    limiter: Mutex<RateLimiter>,
    created_at: Instant,
}

/// The counters and rate limiters of every pair of caller and application that the gateway has seen since its start, by
/// their metric labels.
#[derive(Debug, Default)]
pub(crate) struct Edges(Mutex<BTreeMap<EdgeLabels, Arc<Edge>>>);

impl Edges {
    /// Returns the handle with which worker `thread` of `threads` counts and limits the calls from one caller to one
    /// application, which `labels` name. Creates the shared state on first use. Each handle starts with a full retry
    /// budget.
    pub(crate) fn view(&self, labels: [&str; 3], thread: usize, threads: usize) -> EdgeView {
        let mut edges = lock(&self.0);
        let edge = edges.entry(labels.map(str::to_owned)).or_insert_with(|| {
            let shards = (0..=threads).map(|_| Arc::default()).collect();
            Arc::new(Edge {
                shards,
                limiter: Mutex::default(),
                created_at: Instant::now(),
            })
        });

        EdgeView {
            shard: edge.shards[thread].clone(),
            edge: edge.clone(),
            retry_credit: Cell::new(RETRY_BURST * REQUESTS_PER_RETRY),
        }
    }

    pub(crate) fn all(&self) -> BTreeMap<EdgeLabels, Arc<Edge>> {
        lock(&self.0).clone()
    }
}

/// One worker thread's handle on the calls from one caller to one application: the thread's counters and retry budget,
/// and the rate limiter that all threads share.
pub(crate) struct EdgeView {
    pub(crate) shard: Arc<Shard>,
    edge: Arc<Edge>,
    retry_credit: Cell<u32>,
}

impl EdgeView {
    /// Applies the caller's rate limit to a request, and returns whether the request may proceed. The limit allows a
    /// burst of one second's requests, and `None` means no limit. An admitted request also adds to the retry budget.
    pub(crate) fn admit(&self, requests_per_second: Option<u32>, now: Instant) -> bool {
        let is_allowed = requests_per_second.is_none_or(|limit| {
            let rate = Rate::per_second(limit);
            lock(&self.edge.limiter)
                .try_acquire(rate, now.saturating_duration_since(self.edge.created_at))
        });
        self.retry_credit.update(|credit| {
            (credit + u32::from(is_allowed)).min(RETRY_BURST * REQUESTS_PER_RETRY)
        });

        is_allowed
    }

    /// Takes one retry from the caller's retry budget, which keeps retries from multiplying the load on an application.
    /// Returns false, and takes nothing, if the budget is used up.
    pub(crate) fn try_retry(&self) -> bool {
        self.retry_credit
            .get()
            .checked_sub(REQUESTS_PER_RETRY)
            .map(|rest| self.retry_credit.set(rest))
            .is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn limit_spans_threads_and_requests_earn_retries() {
        let edges = Edges::default();
        let [first, second] = [0, 1].map(|thread| edges.view(["a", "b", ""], thread, 2));
        let now = Instant::now();
        assert!(
            first.admit(Some(2), now) && second.admit(Some(2), now) && !first.admit(Some(2), now)
        );
        assert!(first.admit(Some(2), now + Duration::from_millis(500)));
        assert!((0..RETRY_BURST).all(|_| first.try_retry()) && !first.try_retry());
        assert!((0..REQUESTS_PER_RETRY).all(|_| first.admit(None, now)));
        assert!(first.try_retry() && !first.try_retry());
    }
}
