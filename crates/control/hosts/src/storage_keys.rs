//! Rotates the object store's key on one host at a time, because each change of a host's keys restarts its storage
//! servers.
//!
//! All hosts must keep trusting each other throughout. So the hosts first add the new version, then start to use it,
//! and only then drop the old version. Each change waits until all hosts report and all volumes are replicated.
//!
//! For example, the hosts in chengdu-1 and chengdu-2 both have the versions `[1]`, and version 2 becomes active. Each
//! host in turn changes to `[1, 2]`, and then each in turn to `[2, 1]`. After version 1 is retired, each in turn
//! changes to `[2]`.

use std::collections::BTreeMap;

use async_trait::async_trait;
use dujiang_api::Object;
use dujiang_api::storage::object_store::{OBJECT_STORE, ObjectStoreSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::keys::{KeyConsumer, Stage};
use dujiang_control_core::operations::Context;
use dujiang_types::HostId;
use dujiang_types::keys::{KeyName, RotateKeys};

use crate::keys::{AssignmentKeys, KeySnapshot};
use crate::reports::work_report;

/// The versions of the object store's key that each host trusts. A host uses the first version in its list.
type KeyVersions = BTreeMap<HostId, Vec<u32>>;

fn target(keys: &KeySnapshot) -> Vec<u32> {
    keys.object_store_secret().trusted().numbers()
}

/// Returns the key versions assigned to each SeaweedFS host. A host without recorded versions gets the versions of
/// another host, or else the current versions. Empty for an existing S3 service.
pub(crate) fn assigned(store: &Object<ObjectStoreSpec>, keys: &KeySnapshot) -> KeyVersions {
    if store.spec.s3.is_some() {
        return KeyVersions::new();
    }

    let recorded = &store.status.key_versions;
    let versions = |host: &HostId| {
        let known = recorded.get(host).or_else(|| recorded.values().next());
        (host.clone(), known.cloned().unwrap_or_else(|| target(keys)))
    };
    store.spec.hosts.iter().map(versions).collect()
}

/// Returns the key versions to record in the object store's status. If every host is healthy and has loaded its
/// assigned versions, one host moves one step toward the current versions.
pub(crate) fn advance(
    cluster: &Cluster,
    store: &Object<ObjectStoreSpec>,
    keys: &KeySnapshot,
) -> KeyVersions {
    let mut versions = assigned(store, keys);
    let is_settled = versions
        .iter()
        .all(|(host, own)| obstacle(cluster, host, own).is_none());
    if is_settled {
        step(&mut versions, &target(keys));
    }

    versions
}

/// Moves at most one host's key versions one step toward `target`, so that all hosts still trust each other. After a
/// restore of the control store, the hosts can be several rotations behind.
fn step(versions: &mut KeyVersions, target: &[u32]) {
    let Some(active) = target.first() else { return };

    if let Some(own) = versions.values_mut().find(|own| !own.contains(active)) {
        own.push(*active);
    } else if let Some(own) = versions
        .values_mut()
        .find(|own| own.first() != Some(active))
    {
        own.sort_by_key(|number| number != active);
    } else if let Some(own) = versions.values_mut().find(|own| own.as_slice() != target) {
        *own = target.to_vec();
    }
}

/// Returns the reason why an object store host does not count as serving with these key `versions`, or `None` if the
/// host does.
fn obstacle(cluster: &Cluster, host: &HostId, versions: &[u32]) -> Option<String> {
    let Some(report) = work_report(cluster, host).and_then(|report| report.storage.clone()) else {
        return Some("it does not report, and the store needs all its hosts".to_owned());
    };

    // While one host restarts, both other hosts must have room for new objects.
    if let Some(cause) = report.failure.as_ref().or(report.disk_failure.as_ref()) {
        Some(cause.clone())
    } else if report.unreplicated_volumes != Some(0) {
        Some("not all volumes are replicated".to_owned())
    } else {
        (report.key_versions != versions).then(|| "it has not restarted yet".to_owned())
    }
}

pub(crate) struct StorageKeys;

#[async_trait]
impl KeyConsumer for StorageKeys {
    fn key(&self) -> KeyName {
        KeyName::ObjectStore
    }

    async fn converge(
        &self,
        ctx: &mut Context,
        _: Stage,
        _: &RotateKeys,
    ) -> ApiResult<Vec<String>> {
        let cache = ctx.cluster.unguarded_snapshot();
        let Some(store) = cache.get::<ObjectStoreSpec>(OBJECT_STORE) else {
            return Ok(Vec::new());
        };

        let keys = AssignmentKeys::of(&ctx.cluster).current();
        let target = target(&keys);
        let pending = assigned(store, &keys).into_keys().filter_map(|host| {
            let obstacle = obstacle(&ctx.cluster, &host, &target)?;
            Some(format!("the object store on {host}: {obstacle}"))
        });
        Ok(pending.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_trust_each_other_at_every_step() {
        let mut versions =
            KeyVersions::from(["a", "b", "c"].map(|host| (host.parse().unwrap(), vec![1])));

        for (target, restarts) in [(vec![1, 2], 3), (vec![2, 1], 3), (vec![2], 3), (vec![5], 9)] {
            for _ in 0..restarts {
                step(&mut versions, &target);
                for own in versions.values() {
                    assert!(
                        versions.values().all(|other| other.contains(&own[0])),
                        "{versions:?}"
                    );
                }
            }
            assert!(versions.values().all(|own| *own == target), "{versions:?}");
        }
    }
}
