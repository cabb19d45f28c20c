//! A model of the servers of durable caches, which replicate without lag.

use std::collections::BTreeMap;

use dujiang_api::storage::cache::{CacheReport, EpochMarker};
use dujiang_assignment::Assignment;
use dujiang_types::{AppId, HostId};

use super::world::WorldState;

/// The report of each cache server that runs on `host`, by application.
pub(super) fn cache_reports(
    assignment: &Assignment,
    host: &HostId,
    world: &WorldState,
) -> BTreeMap<AppId, CacheReport> {
    let local = assignment
        .caches
        .iter()
        .filter(|(_, status)| status.members.contains_key(host));

    let mut reports = BTreeMap::new();
    for (id, status) in local {
        let is_open = status.is_primary(host) && !status.sealing;
        let replicas = status
            .members
            .keys()
            .filter(|other| is_open && *other != host && !world.down.contains(*other));

        let has_primary = status
            .primary
            .as_ref()
            .is_some_and(|primary| primary != host && !world.down.contains(primary));

        let report = CacheReport {
            run_id: host.to_string(),
            marker: EpochMarker {
                epoch: status.epoch,
                is_sealed: status.sealing,
            },
            offset: 1,
            sync_version: status.sync.version,
            is_streaming: has_primary,
            is_open,
            is_locked: is_open && status.is_locked(),
            lag_ms: replicas.map(|replica| (replica.clone(), 0)).collect(),
            ..CacheReport::default()
        };
        reports.insert(id.clone(), report);
    }

    reports
}
