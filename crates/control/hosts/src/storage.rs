//! Derives what hosts learn about the object store. The object store's own hosts get its key and buckets, and all other
//! hosts get only the addresses of its S3 gateways.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use dujiang_api::Object;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::storage::bucket::{BucketBacked, BucketPhase, BucketSpec, storage_uid};
use dujiang_api::storage::object_store::{OBJECT_STORE, ObjectStoreSpec, ports};
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_assignment::{AssignedBucket, StorageAssignment};
use dujiang_control_core::cache::ResourceCache;
use dujiang_pki::StorageKey;
use dujiang_types::versioned_secret::{SecretVersion, VersionedSecret};
use dujiang_types::{DcId, HostId};

use crate::keys::KeySnapshot;
use crate::storage_keys;

pub(crate) type StorageAssignments = BTreeMap<HostId, Arc<StorageAssignment>>;

/// Builds the storage assignment of each host of the object store. Returns `None` if there is no object store, or if
/// its record or the record of one of its hosts is unreadable.
pub(crate) fn assignments(cache: &ResourceCache, keys: &KeySnapshot) -> Option<StorageAssignments> {
    let store = cache.get::<ObjectStoreSpec>(OBJECT_STORE)?;
    let address = |host: &HostId| Some((host.clone(), cache.hosts.get(host)?.spec.address));

    let shared = StorageAssignment {
        uid: match store.generation() {
            0 => store.metadata.uid.clone(),
            generation => format!("{}-{generation}", store.metadata.uid),
        },
        key: VersionedSecret::default(),
        recovery: store.status.recovery.clone(),
        hosts: store.serving_hosts().map(address).collect::<Option<_>>()?,
        s3: store.spec.s3.clone(),
        buckets: cache
            .list::<BucketSpec>()
            .map(Object::id)
            .chain(cache.list::<ReplicatedVolumeSpec>().map(Object::id))
            .flat_map(|id| buckets_of(cache, id))
            .collect(),
    };

    let secret = StorageKey::of_generation(keys.object_store_secret(), store.generation()).0;
    let versions = storage_keys::assigned(store, keys);
    let mut assignments = StorageAssignments::new();
    for host in store.serving_hosts() {
        let mut own = shared.clone();
        for &number in versions.get(host).into_iter().flatten() {
            // A host trusts a retired version until it is its turn to restart.
            own.key.0.push(SecretVersion {
                is_retired: false,
                ..secret.get(number)?.clone()
            });
        }
        assignments.insert(host.clone(), Arc::new(own));
    }

    Some(assignments)
}

/// The buckets in the object store that hold the bucket and the volume of the application `id`, by UID. The result
/// leaves out their usage, which changes often.
pub(crate) fn buckets_of(cache: &ResourceCache, id: &str) -> BTreeMap<String, AssignedBucket> {
    let mut buckets = BTreeMap::new();
    if let Some(bucket) = cache.get::<BucketSpec>(id) {
        let mut active = assigned(cache, bucket);
        active.is_mounted = bucket.spec.mount;
        buckets.extend(copies(bucket, active));
    }

    if let Some(volume) = cache.get::<ReplicatedVolumeSpec>(id) {
        let mut active = assigned(cache, volume);
        active.id = volume.key();
        active.volume_of = Some(active.application_uid.take().unwrap_or_default());
        buckets.extend(copies(volume, active));
    }

    buckets
}

/// The `active` copy of a bucket or a volume, and the copies that belong to a restore, by UID. An application can reach
/// only the active copy.
fn copies<K: BucketBacked>(
    resource: &Object<K>,
    active: AssignedBucket,
) -> BTreeMap<String, AssignedBucket> {
    let mut copies = BTreeMap::new();
    for (uid, phase) in &resource.status.inactive_copies {
        let copy = AssignedBucket {
            id: format!("{}/{uid}", resource.key()),
            application_uid: None,
            quota_bytes: active.quota_bytes,
            phase: *phase,
            volume_of: active.volume_of.is_some().then(String::new),
            is_mounted: false,
        };
        copies.insert(uid.clone(), copy);
    }

    copies.insert(storage_uid(resource).clone(), active);
    copies
}

fn assigned<K: BucketBacked>(cache: &ResourceCache, bucket: &Object<K>) -> AssignedBucket {
    // A program would take the answer of an empty store for the truth.
    let store = cache.get::<ObjectStoreSpec>(OBJECT_STORE);
    let owner = cache
        .get::<ApplicationSpec>(bucket.id())
        .filter(|_| store.is_none_or(|store| !bucket.status.is_lost(store)))
        .map(|application| &application.metadata)
        .filter(|owner| owner.deleted_at.is_none() && bucket.metadata.deleted_at.is_none());

    AssignedBucket {
        id: bucket.id().to_owned(),
        application_uid: owner.map(|owner| owner.uid.clone()),
        quota_bytes: bucket.spec.quota_bytes(),
        phase: bucket.status.phase,
        volume_of: None,
        is_mounted: false,
    }
}

/// The S3 gateways for an application's instances in `dc`, nearest first. `None` until its bucket has been created.
pub fn s3_gateways(cache: &ResourceCache, application: &str, dc: &DcId) -> Option<Vec<SocketAddr>> {
    let bucket = cache.get::<BucketSpec>(application)?;
    if bucket.status.phase != BucketPhase::Active || bucket.metadata.deleted_at.is_some() {
        return None;
    }

    let store = cache.get::<ObjectStoreSpec>(OBJECT_STORE)?;
    let region = |dc: &DcId| cache.datacenters.get(dc).map(|record| &record.spec.region);
    let mut hosts: Vec<_> = store
        .serving_hosts()
        .filter_map(|host| cache.hosts.get(host))
        .collect();
    hosts.sort_by_key(|host| (host.spec.dc != *dc, region(&host.spec.dc) != region(dc)));

    Some(
        hosts
            .iter()
            .map(|host| host.spec.socket(ports::GATEWAY))
            .collect(),
    )
}
