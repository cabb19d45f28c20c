//! Rotates the secrets that a former host still knows, because Redis and SeaweedFS read no revocation list.
//!
//! * A removed host knows passwords that are derived from the platform secret, such as those of caches.
//! * A host of SeaweedFS cannot be removed, but is reinstalled under its name. Its old disk has the object store's key.
//!
//! The need for a rotation is not stored. It follows from the times of the revocations and of the trusted key versions,
//! so any rotation that finishes satisfies the need, and a rotation that fails or began too early does not.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_api::storage::object_store::{OBJECT_STORE, ObjectStoreSpec};
use dujiang_control_core::cache::{REVOKED_HOST_KEYS, REVOKED_HOSTS, transaction};
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON};
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::operations::{Context, Lock, PLATFORM_UPGRADE, controller_operation};
use dujiang_control_core::{Cluster, codec};
use dujiang_service::lock;
use dujiang_types::Scope;
use dujiang_types::keys::{KeyName, RotateKeys};
use dujiang_types::validation::join;
use jiff::Timestamp;
use serde::Deserialize;

use super::rotate::{AUTOMATIC_LABEL, check_hosts, is_automatic, is_in_overlap};
use crate::host_keys::RevokedHostKey;

/// How long after its removal a host may still learn a new key version. The time covers the servers' caches and the
/// differences between their clocks, and lets one rotation serve the removal of several hosts.
const REMOVAL_MARGIN: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The least time between the starts of two rotations. After cancelling a rotation, an operator has this time to start
/// an upgrade.
const RETRY_DELAY: Duration = Duration::from_secs(10 * 60);
/// How long a rotation may be outstanding before operators are alerted.
const OVERDUE_AFTER: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Deserialize)]
struct Removal {
    at: Timestamp,
}

/// For each key of which a former host may know a trusted version, the earliest time from which a rotation helps.
fn outstanding(cluster: &Cluster) -> BTreeMap<KeyName, Timestamp> {
    let cache = cluster.unguarded_snapshot();
    let mut cutoffs = Vec::new();
    for record in cache.records(&format!("{REVOKED_HOSTS}/")) {
        if let Ok(removal) = codec::decode::<Removal>(&record.entry) {
            cutoffs.push((KeyName::PlatformSecret, removal.value.at + REMOVAL_MARGIN));
        }
    }

    // An old disk can fetch the assignment of the host with its name until the agent's certificate expires.
    let lifetime = Duration::from_secs(cache.settings().certificates.lifetime_s);
    let store = cache.get::<ObjectStoreSpec>(OBJECT_STORE);
    let seaweedfs = store.filter(|store| store.spec.s3.is_none());
    for record in cache.records(&format!("{REVOKED_HOST_KEYS}/")) {
        if let Some(store) = seaweedfs
            && let Ok(revoked) = codec::decode::<RevokedHostKey>(&record.entry)
            && let RevokedHostKey {
                host, at: Some(at), ..
            } = revoked.value
            && store.spec.hosts.iter().any(|own| own.as_str() == host)
        {
            cutoffs.push((KeyName::ObjectStore, at + lifetime + REMOVAL_MARGIN));
        }
    }

    let keys = cluster.public_keys();
    let mut outstanding = BTreeMap::new();
    for (name, cutoff) in cutoffs {
        let trusted = keys.trusted(name);
        if trusted.iter().any(|version| version.created_at < cutoff) {
            let earliest = outstanding.entry(name).or_insert(cutoff);
            *earliest = cutoff.min(*earliest);
        }
    }
    outstanding
}

/// Whether the rotation of the key `name` that a former host has made necessary is outstanding for too long.
pub(super) fn is_overdue(cluster: &Cluster, name: KeyName) -> bool {
    outstanding(cluster)
        .get(&name)
        .is_some_and(|since| *since + OVERDUE_AFTER < cluster.now())
}

/// The controller that starts the outstanding rotations, as soon as nothing is in their way.
#[derive(Default)]
pub(crate) struct FormerHosts {
    started_at: Mutex<Option<Timestamp>>,
}

impl Controller for FormerHosts {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        if event.affects(&[REVOKED_HOSTS, REVOKED_HOST_KEYS]) {
            queue.add(SINGLETON);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        let mut keys = outstanding(cluster);
        if keys.is_empty() {
            return Ok(Action::Done);
        }

        let now = cluster.now();
        keys.retain(|_, since| *since <= now);
        let params = RotateKeys {
            keys: keys.into_keys().collect(),
            without: [].into(),
            overlap_s: 5,
            recovery_key: None,
        };
        let is_resting = lock(&self.started_at).is_some_and(|at| now < at + RETRY_DELAY);
        if !params.keys.is_empty() && !is_resting && transaction(|| start(cluster, &params)).await?
        {
            *lock(&self.started_at) = Some(now);
        }
        Ok(Action::RequeueAfter(CHECK_INTERVAL))
    }
}

/// Starts the rotation unless it must wait, and returns whether it has started.
async fn start(cluster: &Cluster, params: &RotateKeys) -> ApiResult<bool> {
    // A former control host could read the new keys in a store backup. Only a person can replace the recovery key.
    let is_futile = cluster.public_keys().active(KeyName::Recovery).exposed;
    if is_futile || check_hosts(cluster, params).await.is_err() || is_busy(cluster) {
        return Ok(false);
    }

    let summary = format!("rotate {}, which a former host knows", join(&params.keys));
    let spec = OperationSpec::new(params);
    let mut operation = controller_operation(spec, &summary, &Scope::PLATFORM, cluster.now());
    let labels = &mut operation.metadata.labels;
    labels.insert(AUTOMATIC_LABEL.to_owned(), "true".to_owned());
    cluster.save(operation).await?;
    Ok(true)
}

/// Whether a rotation must wait for an upgrade of the platform, another rotation, or a database's upgrade or split.
fn is_busy(cluster: &Cluster) -> bool {
    let ctx = Context::new(cluster);
    let rotations = ctx.active(|other| other.spec.is::<RotateKeys>());
    let is_idle = |other: &Operation| {
        other.status.state == OperationState::Awaiting
            || is_in_overlap(other) && !is_automatic(other)
    };
    let upgrade = Lock::check(PLATFORM_UPGRADE, "");
    let cache = cluster.unguarded_snapshot();

    !rotations.iter().all(is_idle)
        || ctx.check_lock(&upgrade, None).is_err()
        || cache
            .units
            .values()
            .any(|unit| unit.status.link().is_some())
}
