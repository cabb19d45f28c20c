//! Instance health: active readiness probes and a passive circuit breaker.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dujiang_service::lock;
use dujiang_types::headers::HEADER_STABLE;

use crate::limits::{
    EJECTION_TIME, PASSIVE_FAILURES, PROBE_DOWN_INTERVAL, PROBE_FAILURES, PROBE_INTERVAL,
    PROBE_TIMEOUT,
};
use crate::upstream::direct::DirectCalls;

/// Health of one instance, shared by all threads. Read on every request, written only when something changes.
#[derive(Debug)]
pub(crate) struct Health {
    created_at: Instant,
    /// Whether failed readiness probes have marked the instance as down.
    down: AtomicBool,
    /// Whether the instance is a stable instance, as opposed to a canary.
    is_stable: AtomicBool,
    probe_failures: AtomicU32,
    exchange_failures: AtomicU32,
    /// The time until which the circuit breaker keeps requests away from the instance after repeated request failures,
    /// in milliseconds since `created_at`; 0 if the instance is not ejected.
    ejected_until_ms: AtomicU64,
}

impl Health {
    /// Creates the health state of a new instance. It starts as healthy, before any probe, so that a restarted gateway
    /// serves immediately.
    fn new() -> Self {
        Self {
            created_at: Instant::now(),
            down: AtomicBool::new(false),
            is_stable: AtomicBool::new(false),
            probe_failures: AtomicU32::new(0),
            exchange_failures: AtomicU32::new(0),
            ejected_until_ms: AtomicU64::new(0),
        }
    }

    /// Whether a request may be sent to the instance: false while probes mark it as down, or while the circuit breaker
    /// has ejected it. When an ejection expires, one call returns true for a trial request, and starts the next
    /// ejection period.
    pub(crate) fn admits(&self) -> bool {
        if self.down.load(Ordering::Relaxed) {
            return false;
        }
        let until = self.ejected_until_ms.load(Ordering::Relaxed);
        until == 0 || self.half_open(until, self.created_at.elapsed())
    }

    fn half_open(&self, until: u64, now: Duration) -> bool {
        let now = millis(now);
        let next = now + millis(EJECTION_TIME);
        now >= until
            && self
                .ejected_until_ms
                .compare_exchange(until, next, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }

    /// Whether consecutive failed readiness probes have marked the instance as down. An ejection by the circuit breaker
    /// does not count.
    pub(crate) fn is_down(&self) -> bool {
        self.down.load(Ordering::Relaxed)
    }

    pub(crate) fn is_healthy(&self) -> bool {
        !self.is_down() && self.ejected_until_ms.load(Ordering::Relaxed) == 0
    }

    pub(crate) fn record_success(&self) {
        if self.exchange_failures.load(Ordering::Relaxed) != 0 {
            self.exchange_failures.store(0, Ordering::Relaxed);
            self.ejected_until_ms.store(0, Ordering::Relaxed);
        }
    }

    /// Records that a request to the instance failed in transport: connection refused, reset or timeout. After several
    /// failures in a row, the circuit breaker keeps requests away from the instance for a short time.
    pub(crate) fn record_failure(&self) {
        if self.exchange_failures.fetch_add(1, Ordering::Relaxed) + 1 >= PASSIVE_FAILURES {
            let until = millis(self.created_at.elapsed() + EJECTION_TIME);
            self.ejected_until_ms.store(until, Ordering::Relaxed);
        }
    }

    /// Records the result of a readiness probe. Several failures in a row mark the instance as down, and one success
    /// marks it as up and resets its circuit breaker. Returns true if the instance changed between up and down.
    fn record_probe(&self, healthy: bool) -> bool {
        if healthy {
            self.probe_failures.store(0, Ordering::Relaxed);
            self.record_success();
            return self.down.swap(false, Ordering::Relaxed);
        }
        let failures = self.probe_failures.fetch_add(1, Ordering::Relaxed) + 1;
        failures >= PROBE_FAILURES && !self.down.swap(true, Ordering::Relaxed)
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Tracks the health of all application instances on this host, by address. The probe tasks and all worker threads
/// share it.
///
/// A later instance can get the address of a removed instance, as when a rollout follows a failed rollout. The later
/// instance gets a new [`Health`], because no probe updates the removed instance's health any more.
#[derive(Debug, Default)]
pub(crate) struct HealthRegistry {
    instances: Mutex<HashMap<SocketAddr, Arc<Health>>>,
}

impl HealthRegistry {
    /// The health of the instance at `address`. If a newer routing table has already removed the address, returns a
    /// healthy state that is not tracked.
    pub(crate) fn get(&self, address: SocketAddr) -> Arc<Health> {
        let tracked = lock(&self.instances).get(&address).cloned();
        tracked.unwrap_or_else(|| Arc::new(Health::new()))
    }

    /// Whether `health` belongs to the instance that has `address` now.
    pub(crate) fn is_current(&self, address: SocketAddr, health: &Arc<Health>) -> bool {
        lock(&self.instances)
            .get(&address)
            .is_some_and(|tracked| Arc::ptr_eq(tracked, health))
    }

    /// The address and health of every tracked instance on this host, sorted by address.
    pub(crate) fn all(&self) -> Vec<(SocketAddr, Arc<Health>)> {
        let instances = lock(&self.instances);
        let mut all: Vec<_> = instances
            .iter()
            .map(|(address, health)| (*address, health.clone()))
            .collect();
        all.sort_by_key(|(address, _)| *address);
        all
    }

    /// Replaces the set of tracked instances with `addresses`. Returns the instances that were not tracked before,
    /// which need a probe task.
    pub(crate) fn set_instances(&self, addresses: &[SocketAddr]) -> Vec<(SocketAddr, Arc<Health>)> {
        let mut instances = lock(&self.instances);
        instances.retain(|address, _| addresses.contains(address));

        let mut new = Vec::new();
        for address in addresses {
            instances.entry(*address).or_insert_with(|| {
                let health = Arc::new(Health::new());
                new.push((*address, health.clone()));
                health
            });
        }

        new
    }

    /// Marks exactly these instances as stable, meaning that they are not canaries. Their readiness probes then carry a
    /// header that tells them so.
    pub(crate) fn set_stable(&self, addresses: &[SocketAddr]) {
        for (address, health) in lock(&self.instances).iter() {
            health
                .is_stable
                .store(addresses.contains(address), Ordering::Relaxed);
        }
    }
}

/// Probes the readiness of the instance at `address` and updates its health, until the instance is removed from the
/// registry. Also collects the counts of direct calls that a sidecar reports in its responses.
pub(crate) async fn probe(
    registry: Arc<HealthRegistry>,
    direct: Arc<DirectCalls>,
    client: reqwest::Client,
    address: SocketAddr,
    health: Arc<Health>,
) {
    let url = format!("https://{address}/readyz");
    while registry.is_current(address, &health) {
        let mut request = client.get(&url).timeout(PROBE_TIMEOUT);
        if health.is_stable.load(Ordering::Relaxed) {
            request = request.header(HEADER_STABLE, "1");
        }

        let response = request.send().await;
        let healthy = response
            .as_ref()
            .is_ok_and(|response| response.status().is_success());
        if health.record_probe(healthy) {
            tracing::info!(instance = %address, healthy, "instance readiness changed");
        }
        if let Ok(response) = response {
            direct.collect(address, response).await;
        }

        let delay = if healthy {
            PROBE_INTERVAL
        } else {
            PROBE_DOWN_INTERVAL
        };
        tokio::time::sleep(delay).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn circuit_breaker_ejects_and_half_opens() {
        let health = Health::new();
        health.record_failure();
        health.record_failure();
        health.record_success();
        health.record_failure();
        health.record_failure();
        assert!(health.admits(), "only consecutive failures count");

        health.record_failure();
        assert!(!health.is_healthy());

        let until = health.ejected_until_ms.load(Ordering::Relaxed);
        let later = Duration::from_millis(until);
        assert!(!health.half_open(until, Duration::from_millis(until - 1)));
        assert!(health.half_open(until, later));
        assert!(!health.half_open(until, later), "only one");

        let next = health.ejected_until_ms.load(Ordering::Relaxed);
        assert!(
            health.half_open(next, later + EJECTION_TIME),
            "a trial that never completes is followed by another"
        );

        health.record_success();
        assert!(health.is_healthy() && health.admits());
    }

    #[test]
    fn probes_mark_down_and_up() {
        let health = Health::new();
        assert!(!health.record_probe(false) && health.admits());
        assert!(health.record_probe(false) && !health.admits());
        assert!(!health.record_probe(false));
        assert!(health.record_probe(true) && health.admits());
    }

    #[test]
    fn registry_tracks_routing_table() {
        let registry = HealthRegistry::default();
        let a = SocketAddr::from(([127, 0, 0, 1], 1));
        let b = SocketAddr::from(([127, 0, 0, 1], 2));
        let added = |addresses: &[SocketAddr]| -> Vec<SocketAddr> {
            let new = registry.set_instances(addresses);
            new.into_iter().map(|(address, _)| address).collect()
        };
        assert_eq!(added(&[a]), [a]);

        let first = registry.get(a);
        assert_eq!(added(&[a, b]), [b]);
        assert!(registry.is_current(a, &first));

        assert_eq!(added(&[b]), []);
        assert!(!registry.is_current(a, &registry.get(a)));

        assert_eq!(added(&[a, b]), [a]);
        assert!(!registry.is_current(a, &first));
    }
}
