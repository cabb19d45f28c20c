//! Replaces an object store that has lost its majority, and lets the new store grow back to all hosts.
//!
//! The survivor lacks the objects whose two copies were both in the lost region, so its data is not used. For example, Chengdu
//! is lost. guiyang-1 starts the empty generation 1 alone, into which the backups are restored. When both hosts in Chengdu report
//! again, they leave their old files aside, join, and receive copies. Then all three hosts run masters again.

use std::collections::BTreeSet;

use dujiang_api::Object;
use dujiang_api::operation::{OperationSpec, RecoverFiles};
use dujiang_api::storage::bucket::{BucketBacked, BucketSpec};
use dujiang_api::storage::object_store::{
    OBJECT_STORE, ObjectStoreSpec, RecoveryStage, StoreRecovery,
};
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_types::HostId;
use dujiang_types::version::Feature;

use crate::reports::work_report;

/// The object store as it continues without the `lost` hosts: unchanged if it still serves, and otherwise replaced.
pub fn without(cluster: &Cluster, lost: &BTreeSet<HostId>) -> ApiResult<Object<ObjectStoreSpec>> {
    cluster.check_feature(Feature::StoreRecovery)?;
    let cache = cluster.unguarded_snapshot();
    let mut store = cache
        .get::<ObjectStoreSpec>(OBJECT_STORE)
        .ok_or_else(|| rejected("the platform has no object store; omit --restore-files"))?
        .clone();

    if store.stops_without(|host| lost.contains(host) && !cluster.is_reporting(host)) {
        let mut hosts = store.spec.hosts.iter();
        let founder = hosts
            .find(|host| cluster.is_reporting(host))
            .ok_or_else(|| rejected("no host of the object store is reporting"))?;
        store.status.recovery = Some(StoreRecovery {
            generation: store.generation() + 1,
            founder: founder.clone(),
            stage: RecoveryStage::Alone,
        });
    }
    Ok(store)
}

/// What becomes of each volume and bucket without the `lost` hosts, for the approver.
pub fn risks(cluster: &Cluster, lost: &BTreeSet<HostId>) -> ApiResult<Vec<String>> {
    let (cache, store) = (cluster.unguarded_snapshot(), without(cluster, lost)?);
    let mut risks = risks_of::<ReplicatedVolumeSpec>(&cache, &store);
    risks.extend(risks_of::<BucketSpec>(&cache, &store));

    if risks.is_empty() && cache.get::<ObjectStoreSpec>(OBJECT_STORE) == Some(&store) {
        return Err(rejected(
            "the object store does not need the lost hosts; omit --restore-files",
        ));
    }
    Ok(risks)
}

fn risks_of<K: BucketBacked>(
    cache: &ResourceCache,
    store: &Object<ObjectStoreSpec>,
) -> Vec<String> {
    let all = cache.list::<K>();
    let lost = all.filter(|files| files.status.is_lost(store));
    lost.map(outcome).collect()
}

/// Says to which state a recovery returns a volume or a bucket.
pub fn outcome<K: BucketBacked>(files: &Object<K>) -> String {
    let (noun, name) = (K::FIELD, files.path());
    match files.status.last_own_backup() {
        Some(backup) => format!(
            "the {noun} of {name} returns to its backup of {:.0}",
            backup.time
        ),
        None => format!("the {noun} of {name} has no backup, and starts empty"),
    }
}

/// Moves a recovered store to its next stage, if that stage is due. Returns whether `store` has changed.
pub(crate) fn advance(cluster: &Cluster, store: &mut Object<ObjectStoreSpec>) -> bool {
    let Some(recovery) = &mut store.status.recovery else {
        return false;
    };

    let is_replicated = |host: &HostId| {
        let report = work_report(cluster, host).and_then(|report| report.storage.clone());
        report.is_some_and(|report| {
            report.failure.is_none() && report.unreplicated_volumes == Some(0)
        })
    };
    // Each stage restarts the servers, which would fail a running restore.
    let is_restoring = || {
        let cache = cluster.unguarded_snapshot();
        let mut operations = cache.list::<OperationSpec>();
        operations.any(|one| one.spec.is::<RecoverFiles>() && !one.status.state.is_finished())
    };

    let mut hosts = store.spec.hosts.iter();
    recovery.stage = match recovery.stage {
        RecoveryStage::Alone if hosts.all(|host| cluster.is_reporting(host)) && !is_restoring() => {
            RecoveryStage::Joining
        }
        RecoveryStage::Joining if hosts.all(is_replicated) => RecoveryStage::Complete,
        _ => return false,
    };
    true
}
