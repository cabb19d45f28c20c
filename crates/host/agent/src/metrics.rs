//! The agent's Prometheus metrics: reports, replica roles, replication lag, health, drift and backups.

#![expect(clippy::cast_precision_loss, reason = "Prometheus samples are floats")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use dujiang_api::postgres::health::ReplayMode;
use dujiang_api::protocol::report::{ReplicaReport, ReplicaState};
use dujiang_database::report::BackupStatus;
use dujiang_service::metrics::MetricFamily;
use dujiang_types::UnitId;
use jiff::Timestamp;
use prometheus_client::metrics::counter::Counter;

use crate::assignment::ResourceCache;
use crate::replica::handle::ReplicaHandle;

/// Name, help text and value of a per-unit gauge. An unknown value is not exported.
type UnitGauge = (
    &'static str,
    &'static str,
    fn(&ReplicaReport) -> Option<u64>,
);

const GAUGES: [UnitGauge; 8] = [
    (
        "dujiang_agent_primary",
        "1 if the local replica is the unit's primary",
        |report| Some(matches!(report.state, ReplicaState::Primary { .. }).into()),
    ),
    (
        "dujiang_agent_accepting_connections",
        "1 if the local primary accepts application connections",
        |report| Some(matches!(report.state, ReplicaState::Primary { open: true, .. }).into()),
    ),
    (
        "dujiang_agent_replica_damaged",
        "1 if a file of the replica is damaged",
        |report| Some(report.health.damage.is_some().into()),
    ),
    (
        "dujiang_agent_replica_recent_rebuilds",
        "Rebuilds completed in the last hour",
        |report| report.health.recent_rebuilds.try_into().ok(),
    ),
    (
        "dujiang_agent_replay_paused",
        "1 if WAL replay is paused or delayed",
        |report| Some((report.health.replay?.mode != ReplayMode::Running).into()),
    ),
    (
        "dujiang_agent_replay_lag_bytes",
        "WAL received but not replayed",
        |report| Some(report.health.replay?.lag_bytes),
    ),
    (
        "dujiang_agent_replay_lag_seconds",
        "Time for which received WAL has awaited replay",
        |report| Some(report.health.replay?.lag_ms / 1000),
    ),
    (
        "dujiang_agent_database_full",
        "1 if the primary refuses new data, because of its size limit or a full disk",
        |report| Some(report.health.write_restriction.is_some().into()),
    ),
];

/// The name, help text and accessor of a backup timestamp gauge that a primary exports. A missing timestamp is exported
/// as 0.
type BackupGauge = (
    &'static str,
    &'static str,
    fn(&BackupStatus) -> Option<Timestamp>,
);

const BACKUP_GAUGES: [BackupGauge; 3] = [
    (
        "dujiang_agent_backup_timestamp_seconds",
        "Unix time of the newest backup, or 0",
        BackupStatus::backed_up_at,
    ),
    (
        "dujiang_agent_backup_verified_timestamp_seconds",
        "Unix time of the last successful test restore, or 0",
        BackupStatus::verified_at,
    ),
    (
        "dujiang_agent_restorable_timestamp_seconds",
        "The latest restorable Unix time, or 0",
        BackupStatus::restorable_until,
    ),
];

fn unresolved(handles: &BTreeMap<UnitId, Arc<ReplicaHandle>>) -> MetricFamily {
    let mut family = MetricFamily::gauge(
        "dujiang_agent_restore_unresolved",
        "Discrepancies that await a correction; at least 1 while a promotion awaits its reconciliation",
    );
    for (unit, handle) in handles {
        let maintenance = handle.maintenance();
        let Some(report) = maintenance.and_then(|maintenance| maintenance.report()) else {
            continue;
        };

        if let Some(count) = report
            .unresolved
            .max(report.awaits_reconciliation.then_some(1))
        {
            family.add(vec![("unit", unit.to_string())], count as f64);
        }
    }

    family
}

fn repository_damage(handles: &BTreeMap<UnitId, Arc<ReplicaHandle>>) -> MetricFamily {
    let mut family = MetricFamily::gauge(
        "dujiang_agent_backup_damage",
        "Known gaps in the WAL archive, plus backups with damaged or missing files",
    );
    for (unit, handle) in handles {
        let maintenance = handle.maintenance();
        let series = maintenance.and_then(|maintenance| maintenance.report()?.backups?.series);
        if let Some(series) = series {
            family.add(
                vec![("unit", unit.to_string())],
                series.damage().len() as f64,
            );
        }
    }

    family
}

/// The size and the size limit of each primary's database that has a limit.
fn database_sizes(handles: &BTreeMap<UnitId, Arc<ReplicaHandle>>) -> [MetricFamily; 2] {
    let mut used = MetricFamily::gauge(
        "dujiang_agent_database_used_bytes",
        "Disk space that counts toward the database's size limit",
    );
    let mut limit = MetricFamily::gauge(
        "dujiang_agent_database_limit_bytes",
        "The database's size limit",
    );

    for (unit, handle) in handles {
        let space = handle.replica().map_or_default(|replica| replica.space());
        if let (Some(used_bytes), Some(limit_bytes)) = (space.used_bytes, space.limits.size_bytes())
        {
            used.add(vec![("unit", unit.to_string())], used_bytes as f64);
            limit.add(vec![("unit", unit.to_string())], limit_bytes as f64);
        }
    }

    [used, limit]
}

/// The counters that the reporter increments. All other values are read at scrape time.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    pub(crate) reports_sent: Counter,
    pub(crate) reports_failed: Counter,
}

impl Metrics {
    pub(crate) fn collect(
        &self,
        handles: &BTreeMap<UnitId, Arc<ReplicaHandle>>,
        resources: &ResourceCache,
    ) -> Vec<MetricFamily> {
        let gauge = MetricFamily::gauge;
        let counter = MetricFamily::counter;
        let mut gauges = GAUGES.map(|(name, help, _)| gauge(name, help));
        let mut backups = BACKUP_GAUGES.map(|(name, help, _)| gauge(name, help));
        let mut failing = gauge(
            "dujiang_agent_backup_failing",
            "1 if WAL archiving or the last backup has failed",
        );
        let mut lag = gauge(
            "dujiang_agent_standby_lag_bytes",
            "Replication lag of a standby",
        );

        let mut lease_lost = gauge(
            "dujiang_agent_lease_lost_timestamp_seconds",
            "Unix time of the last lease expiry, or 0",
        );
        let mut drift = counter(
            "dujiang_agent_config_drift",
            "Detected overrides of a protected setting",
        );
        let mut drift_at = gauge(
            "dujiang_agent_config_drift_timestamp_seconds",
            "Unix time of the last detected override",
        );

        for (unit, handle) in handles {
            let report = handle.report(resources).0;
            let replica = handle.replica();
            let unit = || ("unit", unit.to_string());
            for (family, (_, _, value)) in gauges.iter_mut().zip(GAUGES) {
                if let Some(value) = value(&report) {
                    family.add(vec![unit()], value as f64);
                }
            }

            if let ReplicaState::Primary { standbys, .. } = report.state {
                let status = handle
                    .maintenance()
                    .and_then(|maintenance| maintenance.report()?.backups)
                    .unwrap_or_default();
                if handle
                    .maintenance()
                    .is_none_or(|maintenance| !maintenance.is_transfer_target())
                {
                    for (family, (_, _, time)) in backups.iter_mut().zip(BACKUP_GAUGES) {
                        let seconds = time(&status).map_or(0, Timestamp::as_second);
                        family.add(vec![unit()], seconds as f64);
                    }
                }

                failing.add(vec![unit()], status.error.is_some().into());
                for (dc, standby) in standbys {
                    lag.add(
                        vec![unit(), ("standby", dc.to_string())],
                        standby.lag_bytes as f64,
                    );
                }
            }

            let lost = replica
                .as_ref()
                .and_then(|replica| replica.lease_lost()?.duration_since(UNIX_EPOCH).ok());
            lease_lost.add(vec![unit()], lost.unwrap_or_default().as_secs() as f64);

            // One series per unit starts at zero, so that "no drift" differs from "not scraped".
            let mut settings = BTreeMap::from([("synchronous_standby_names".to_owned(), (0, 0))]);
            let detected = replica.iter().flat_map(|replica| replica.drift());
            settings
                .extend(detected.map(|drift| (drift.setting, (drift.count, drift.at.as_second()))));
            for (setting, (count, at)) in settings {
                drift.add(vec![unit(), ("setting", setting.clone())], count as f64);
                drift_at.add(vec![unit(), ("setting", setting)], at as f64);
            }
        }

        let sent = counter(
            "dujiang_agent_reports_sent",
            "Reports accepted by the control plane leader",
        )
        .with_value(self.reports_sent.get() as f64);
        let failed = counter(
            "dujiang_agent_reports_failed",
            "Reports sent while no leader was responding",
        )
        .with_value(self.reports_failed.get() as f64);

        gauges
            .into_iter()
            .chain(backups)
            .chain([unresolved(handles), repository_damage(handles)])
            .chain(database_sizes(handles))
            .chain([failing, lag, lease_lost, drift, drift_at, sent, failed])
            .collect()
    }
}
