//! Gives the hosts of the object store new versions of its key one at a time, because each change restarts their servers.

use std::collections::BTreeMap;

use async_trait::async_trait;
use dujiang_api::Object;
use dujiang_api::object_store::{OBJECT_STORE, ObjectStoreSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::keys::{KeyConsumer, Stage};
use dujiang_control_core::operations::Context;
use dujiang_types::HostId;
use dujiang_types::keys::{KeyName, RotateKeys};

use crate::keys::{AssignmentKeys, KeySnapshot};
use crate::reports::work_report;

/// The versions that each host trusts. It uses the first.
type KeyVersions = BTreeMap<HostId, Vec<u32>>;

fn target(keys: &KeySnapshot) -> Vec<u32> {
    keys.object_store_secret().trusted().numbers()
}

/// The versions of each host of SeaweedFS. One that has none recorded gets those of another, or else the current ones.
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

/// The versions to record: the assigned ones, with one step toward the current ones if the store can spare a host.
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

/// Changes at most one host, so that all still trust each other. After a store restore, they can be several rotations behind.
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

/// Why a host does not count as serving with these versions.
fn obstacle(cluster: &Cluster, host: &HostId, versions: &[u32]) -> Option<String> {
    let Some(report) = work_report(cluster, host).and_then(|report| report.storage.clone()) else {
        return Some("it does not report, and the store needs all its hosts".to_owned());
    };

    if report.failure.is_some() {
        report.failure.clone()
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
