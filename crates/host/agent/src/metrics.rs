//! The agent's Prometheus metrics: reports, replica roles, replication lag, health and drift.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use dujiang_api::UnitId;
use dujiang_api::health::{ReplayMode, ReplicaHealth};
use dujiang_api::report::ReplicaState;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

use crate::cache::ResourceCache;
use crate::handle::ReplicaHandle;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByUnit {
    unit: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByStandby {
    unit: String,
    standby: String,
}

/// Name, help text and value of a gauge. A value that is unknown is not exported.
type HealthGauge = (&'static str, &'static str, fn(&ReplicaHealth) -> Option<u64>);

const HEALTH: [HealthGauge; 5] = [
    ("replica_damaged", "1 if a file of the replica is damaged", |h| Some(h.damage.is_some().into())),
    ("replica_recent_rebuilds", "Rebuilds completed in the last hour", |h| h.recent_rebuilds.try_into().ok()),
    ("replay_paused", "1 if WAL replay is paused or delayed", |h| {
        Some((h.replay?.mode != ReplayMode::Running).into())
    }),
    ("replay_lag_bytes", "WAL received but not replayed", |h| Some(h.replay?.lag_bytes)),
    ("replay_lag_seconds", "Time for which received WAL has awaited replay", |h| {
        Some(h.replay?.lag_ms / 1000)
    }),
];

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct BySetting {
    unit: String,
    setting: String,
}

/// Counters and gauges, and where they are registered.
#[derive(Debug)]
pub(crate) struct Metrics {
    pub(crate) registry: Registry,
    pub(crate) reports_sent: Counter,
    pub(crate) reports_failed: Counter,
    primary: Family<ByUnit, Gauge>,
    open: Family<ByUnit, Gauge>,
    health: [Family<ByUnit, Gauge>; HEALTH.len()],
    lag: Family<ByStandby, Gauge>,
    lease_lost: Family<ByUnit, Gauge>,
    drift: Family<BySetting, Counter>,
    drift_at: Family<BySetting, Gauge>,
}

impl Metrics {
    pub(crate) fn new() -> Self {
        let mut registry = Registry::with_prefix("dujiang_agent");
        let (reports_sent, reports_failed) = (Counter::default(), Counter::default());
        let (primary, open, lag) = (Family::default(), Family::default(), Family::default());
        registry.register(
            "reports_sent",
            "Reports accepted by the control plane leader",
            reports_sent.clone(),
        );
        registry.register(
            "reports_failed",
            "Reports sent while no control plane leader was responding",
            reports_failed.clone(),
        );
        registry.register("primary", "1 if the local replica is the unit's primary", primary.clone());
        registry.register(
            "accepting_connections",
            "1 if the local primary accepts application connections",
            open.clone(),
        );
        registry.register(
            "standby_lag_bytes",
            "Replication lag of a standby of the local primary",
            lag.clone(),
        );
        let health = HEALTH.map(|(name, help, _)| {
            let family = Family::default();
            registry.register(name, help, family.clone());
            family
        });
        let lease_lost = Family::default();
        let help = "Unix time at which a local lease of the unit last expired; 0 if none has";
        registry.register_with_unit("lease_lost_timestamp", help, Unit::Seconds, lease_lost.clone());
        let (drift, drift_at) = (Family::default(), Family::default());
        registry.register("config_drift", "Detections of an overridden protected setting", drift.clone());
        let help = "Unix time at which an override of the setting was last detected";
        registry.register_with_unit("config_drift_timestamp", help, Unit::Seconds, drift_at.clone());
        Self {
            registry,
            reports_sent,
            reports_failed,
            primary,
            open,
            health,
            lag,
            lease_lost,
            drift,
            drift_at,
        }
    }

    /// Sets the gauges from the latest observations.
    pub(crate) fn update(&self, handles: &BTreeMap<UnitId, Arc<ReplicaHandle>>, resources: &ResourceCache) {
        // Drops the series of disconnected standbys.
        self.lag.clear();
        self.health.iter().for_each(Family::clear);
        for (unit, handle) in handles {
            let (report, _) = handle.report(resources);
            let (is_primary, is_open, standbys) = match report.state {
                ReplicaState::Primary { open, standbys, .. } => (true, open, standbys),
                _ => (false, false, BTreeMap::new()),
            };
            let unit = unit.to_string();
            self.primary.get_or_create(&ByUnit { unit: unit.clone() }).set(is_primary.into());
            self.open.get_or_create(&ByUnit { unit: unit.clone() }).set(is_open.into());
            let lost = handle.replica().and_then(|replica| replica.lease_lost());
            let lost = lost.and_then(|at| at.duration_since(SystemTime::UNIX_EPOCH).ok()).unwrap_or_default();
            let lost = i64::try_from(lost.as_secs()).unwrap_or(i64::MAX);
            self.lease_lost.get_or_create(&ByUnit { unit: unit.clone() }).set(lost);
            for (family, (_, _, value)) in self.health.iter().zip(HEALTH) {
                if let Some(value) = value(&report.health) {
                    family
                        .get_or_create(&ByUnit { unit: unit.clone() })
                        .set(value.try_into().unwrap_or(i64::MAX));
                }
            }
            // One series per unit starts at zero, so that "no drift" differs from "not scraped".
            let initial = BySetting { unit: unit.clone(), setting: "synchronous_standby_names".to_owned() };
            drop((self.drift.get_or_create(&initial), self.drift_at.get_or_create(&initial)));
            for drift in handle.replica().map(|replica| replica.drift()).unwrap_or_default() {
                let labels = BySetting { unit: unit.clone(), setting: drift.setting };
                self.drift.get_or_create(&labels).inner().store(drift.count, Ordering::Relaxed);
                self.drift_at.get_or_create(&labels).set(drift.at.as_second());
            }
            for (dc, standby) in standbys {
                let labels = ByStandby { unit: unit.clone(), standby: dc.to_string() };
                self.lag.get_or_create(&labels).set(i64::try_from(standby.lag_bytes).unwrap_or(i64::MAX));
            }
        }
    }
}
