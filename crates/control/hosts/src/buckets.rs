//! The bucket controller: creates the buckets and volumes that applications declare, records what the S3 gateways
//! observe, and has a deleted bucket or volume erased after its retention period and its final backup.

use std::time::Duration;

use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::resource::finalizers::{FINAL_BACKUP_FINALIZER, RETENTION_FINALIZER};
use dujiang_api::storage::bucket::{
    BucketBacked, BucketPhase, BucketSpec, BucketUsage, storage_uid,
};
use dujiang_api::storage::object_store::{OBJECT_STORE, ObjectStoreSpec};
use dujiang_api::storage::replicated_volume::{MOUNT_PROCESS, ReplicatedVolumeSpec};
use dujiang_api::{Condition, ConditionStatus, Kind as _, Object, Resource};
use dujiang_assignment::{BucketReport, StorageReport};
use dujiang_control_core::Cluster;
use dujiang_control_core::admission::new_object;
use dujiang_control_core::cache::{ResourceCache, transaction};
use dujiang_control_core::conditions::renewed;
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON, Settings};
use dujiang_control_core::deletion::{
    DependencyGraph, PURGE_FINALIZER, awaits_final_backup, final_backups,
};
use dujiang_control_core::error::ApiResult;
use dujiang_store::Txn;
use dujiang_types::HostId;
use jiff::{SignedDuration, Timestamp};

use crate::keys::AssignmentKeys;
use crate::reports::{instance_fault, work_report};
use crate::{storage_keys, store_recovery};

/// The names of the status conditions that the object store and each bucket report, in the order in which they are
/// listed.
const CONDITIONS: [&str; 2] = ["Ready", "Replicated"];
/// How often the hosts' reports are examined for the object store itself, and for a bucket that is being created or
/// erased.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum time between updates of a bucket's usage, which bounds the writes to the control store that a busy
/// bucket causes.
const USAGE_INTERVAL: SignedDuration = SignedDuration::from_secs(10);

/// The controller of buckets and of the object store. Its queue keys are bucket ids, and [`SINGLETON`] for the object
/// store itself.
pub(crate) struct BucketController;

impl BucketController {
    pub(crate) const SETTINGS: Settings = Settings::new("buckets").backoff_max(IDLE_INTERVAL);
}

impl Controller for BucketController {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.affects(&[ObjectStoreSpec::PLURAL]) {
            let cache = cluster.unguarded_snapshot();
            let declaring = cache
                .list::<ApplicationSpec>()
                .filter(|application| uses_store(application));
            queue.add(SINGLETON);
            queue.add_all(declaring.map(Resource::id));
            queue.add_all(cache.list::<BucketSpec>().map(Resource::id));
            queue.add_all(cache.list::<ReplicatedVolumeSpec>().map(Resource::id));
        }

        let application = event.written::<ApplicationSpec>();
        queue.add_all(
            application
                .filter(|application| uses_store(application))
                .map(Resource::id),
        );
        queue.add_all(event.changed::<BucketSpec>());
        queue.add_all(event.changed::<ReplicatedVolumeSpec>());
    }

    async fn reconcile(&self, cluster: &Cluster, key: &str) -> ApiResult<Action> {
        if key == SINGLETON {
            export_metrics(cluster);
            return reconcile_store(cluster).await;
        }

        let bucket = transaction(|| reconcile_bucket::<BucketSpec>(cluster, key)).await?;
        let volume = transaction(|| reconcile_bucket::<ReplicatedVolumeSpec>(cluster, key)).await?;
        Ok(bucket
            .into_iter()
            .chain(volume)
            .min()
            .map_or(Action::Done, Action::RequeueAfter))
    }
}

fn uses_store(application: &Application) -> bool {
    application.declared_bucket().is_some() || application.declared_volume().is_some()
}

/// The part of the conditions that differs between a bucket and a volume.
trait Conditions: BucketBacked {
    /// The reason of the condition `Ready` after a deletion.
    const DELETED: &'static str;

    /// Corrects the conditions that follow from the state of the object store alone.
    fn refine(_: &Cluster, _: &Object<Self>, _: &mut [(ConditionStatus, String); 2]) {}
}

impl Conditions for BucketSpec {
    const DELETED: &'static str = "deleted; declare `bucket` again to restore it";

    fn refine(
        _: &Cluster,
        bucket: &Object<Self>,
        [_, replicated]: &mut [(ConditionStatus, String); 2],
    ) {
        if replicated.0 == ConditionStatus::True {
            "every object is in two data centers, which can be in one region"
                .clone_into(&mut replicated.1);
        }

        // A backup of replaced objects says nothing about the current objects.
        let status = &bucket.status;
        let last = status.backups.last();
        let exposure = match last.filter(|backup| backup.replaced_at.is_none()) {
            Some(backup) if status.backup_failure.is_none() => format!(
                "the loss of the object store would lose the changes since {}",
                backup.time
            ),
            _ => "the current objects have no verified backup".to_owned(),
        };
        replicated.1 = format!("{}; {exposure}", replicated.1);
    }
}

impl Conditions for ReplicatedVolumeSpec {
    const DELETED: &'static str = "deleted; declare `volume` again to restore it";

    fn refine(
        cluster: &Cluster,
        volume: &Object<Self>,
        [ready, replicated]: &mut [(ConditionStatus, String); 2],
    ) {
        if replicated.0 == ConditionStatus::True {
            "synced writes are in two data centers; a crash can lose other recent writes, and the loss of a region can lose the volume".clone_into(&mut replicated.1);
        }
        if ready.0 != ConditionStatus::True {
            return;
        }

        *ready = match mount_fault(cluster, volume) {
            Some(fault) => (ConditionStatus::False, fault),
            None => (ConditionStatus::True, "mounted and writable".to_owned()),
        };
    }
}

/// The reason why a volume cannot be written on a reporting host that should mount the volume.
fn mount_fault(cluster: &Cluster, volume: &Object<ReplicatedVolumeSpec>) -> Option<String> {
    let cache = cluster.unguarded_snapshot();
    let application = cache.get::<ApplicationSpec>(volume.id());
    let holder = application.and_then(|application| application.status.singleton_host());

    match holder.filter(|host| cluster.is_reporting(host)) {
        Some(host) => instance_fault(cluster, host, &format!("{}-{MOUNT_PROCESS}", volume.id())),
        None => Some("no reporting host mounts the volume".to_owned()),
    }
}

/// What the hosts of the object store currently report, from which the conditions of the store and of a bucket are
/// computed.
#[derive(Default)]
struct Observation {
    /// For each working S3 gateway, the number of volumes that lack a second copy, or `None` if the gateway does not
    /// know.
    unreplicated_volumes: Vec<Option<usize>>,
    /// The reports of the S3 gateways about the one bucket that is being examined.
    bucket: Vec<BucketReport>,
    /// A description of each host that is silent or failing. Tenants must not read these texts.
    problems: Vec<String>,
    has_reports: bool,
    has_low_disk: bool,
}

impl Observation {
    fn of(cluster: &Cluster, store: &ObjectStoreSpec, bucket_uid: Option<&str>) -> Self {
        let mut observation = Self::default();
        for host in &store.hosts {
            let work = work_report(cluster, host);
            let report = work.as_ref().and_then(|work| work.storage.as_deref());
            observation.add(host, report, bucket_uid);
        }

        observation
    }

    fn add(&mut self, host: &HostId, report: Option<&StorageReport>, bucket_uid: Option<&str>) {
        let Some(report) = report else {
            self.problems.push(format!("{host} is not reporting"));
            return;
        };

        let causes = report.failure.iter().chain(&report.disk_failure);
        self.problems
            .extend(causes.map(|cause| format!("{host}: {cause}")));
        self.has_reports = true;
        self.has_low_disk |= report.disk_failure.is_some();

        let is_working = report.failure.is_none();
        if is_working {
            self.unreplicated_volumes.push(report.unreplicated_volumes);
        }

        // A failing gateway's measurements are outdated, but an erasure is final.
        let bucket = bucket_uid
            .and_then(|uid| report.buckets.get(uid))
            .filter(|bucket| is_working || **bucket == BucketReport::Erased);
        self.bucket.extend(bucket.cloned());
    }

    fn ready(&self) -> Verdict {
        if !self.has_reports {
            (ConditionStatus::Unknown, "no S3 gateway is reporting")
        } else if self.unreplicated_volumes.is_empty() {
            (
                ConditionStatus::False,
                "no S3 gateway can write to the object store",
            )
        } else {
            (ConditionStatus::True, "an S3 gateway can write and read")
        }
    }

    fn replicated(&self, store: &ObjectStoreSpec) -> Verdict {
        if store.s3.is_some() {
            (
                ConditionStatus::Unknown,
                "the existing S3 service is responsible for replication",
            )
        } else if !self.has_reports {
            self.ready()
        } else if self.has_low_disk {
            (
                ConditionStatus::False,
                "a host of the object store is low on disk space",
            )
        } else if !self.problems.is_empty() || self.unreplicated_volumes.contains(&None) {
            (
                ConditionStatus::False,
                "a host of the object store is unavailable",
            )
        } else if self
            .unreplicated_volumes
            .iter()
            .all(|count| *count == Some(0))
        {
            (
                ConditionStatus::True,
                "every volume has copies in two data centers",
            )
        } else {
            (
                ConditionStatus::False,
                "a volume of the object store has only one copy",
            )
        }
    }

    /// The newest measurement of the bucket's object count and size by any S3 gateway; `None` if no gateway reports
    /// one.
    fn usage(&self) -> Option<BucketUsage> {
        let measurements = self.bucket.iter().filter_map(|report| match report {
            BucketReport::Measured(usage) => Some(*usage),
            BucketReport::Erased | BucketReport::Failed => None,
        });
        measurements.max_by_key(|usage| usage.measured_at)
    }
}

/// The status of one condition of object storage, such as `Ready` or `Replicated`, with a short text that explains the
/// status.
type Verdict = (ConditionStatus, &'static str);

fn conditions(
    old: &[Condition],
    verdicts: [(ConditionStatus, impl AsRef<str>); 2],
    details: &[String],
    now: Timestamp,
) -> Vec<Condition> {
    let mut conditions = Vec::new();
    for (kind, (status, summary)) in CONDITIONS.into_iter().zip(verdicts) {
        let mut reasons = vec![summary.as_ref()];
        reasons.extend(details.iter().map(String::as_str));
        conditions.push(renewed(old, kind, (status, reasons.join("; ")), now));
    }

    conditions
}

async fn reconcile_store(cluster: &Cluster) -> ApiResult<Action> {
    let Some(mut store) = cluster
        .unguarded_snapshot()
        .get::<ObjectStoreSpec>(OBJECT_STORE)
        .cloned()
    else {
        return Ok(Action::Done);
    };

    let observation = Observation::of(cluster, &store.spec, None);
    let verdicts = [observation.ready(), observation.replicated(&store.spec)];
    let current = conditions(
        &store.status.conditions,
        verdicts,
        &observation.problems,
        cluster.now(),
    );
    let key_versions =
        storage_keys::advance(cluster, &store, &AssignmentKeys::of(cluster).current());
    let has_grown = store_recovery::advance(cluster, &mut store);
    if has_grown || current != store.status.conditions || key_versions != store.status.key_versions
    {
        store.status.key_versions = key_versions;
        store.status.conditions = current;
        cluster.save(store).await?;
    }

    Ok(Action::RequeueAfter(BUSY_INTERVAL))
}

/// Reconciles the bucket or the volume of the application `id`. Returns the time until the next check, if one is needed.
async fn reconcile_bucket<K: Conditions>(
    cluster: &Cluster,
    id: &str,
) -> ApiResult<Option<Duration>> {
    let resources = cluster.cache.reader();
    let Some(store) = resources.get::<ObjectStoreSpec>(OBJECT_STORE) else {
        return Ok(None);
    };
    let application = resources.get::<ApplicationSpec>(id);
    let live = application.filter(|application| application.metadata.deleted_at.is_none());
    let declared = live.and_then(K::declared_by);

    let Some(stored) = resources.get::<K>(id) else {
        // The admission of the application has covered its quota and approval.
        if let Some((application, spec)) = live.zip(declared) {
            let mut bucket = new_object(application.name(), spec).in_scope(application.scope());
            bucket
                .metadata
                .finalizers
                .insert(RETENTION_FINALIZER.to_owned());
            cluster.save(bucket).await?;
        }
        return Ok(None);
    };

    let observation = Observation::of(cluster, &store.spec, Some(storage_uid(stored)));
    let mut bucket = stored.clone();
    bucket.status.inactive_copies.retain(|uid, phase| {
        if stored.status.phase == BucketPhase::Erasing {
            *phase = BucketPhase::Erasing;
        }
        !Observation::of(cluster, &store.spec, Some(uid))
            .bucket
            .contains(&BucketReport::Erased)
    });

    if stored.status.phase == BucketPhase::Erasing {
        if observation.bucket.contains(&BucketReport::Erased)
            && bucket.status.inactive_copies.is_empty()
        {
            let mut txn = Txn::new()
                .check(stored.key(), stored.metadata.revision)
                .delete(stored.key());
            let uid = &stored.metadata.uid;
            let backups = &stored.status.backups;
            final_backups::keep(cluster, &stored.to_document(), uid, backups, &mut txn)?;
            cluster.commit(txn).await?;
            return Ok(None);
        }
    } else if let Some(spec) = declared {
        // Declaring a deleted bucket again restores it.
        bucket.metadata.deleted_at = None;
        bucket.metadata.finalizers.remove(FINAL_BACKUP_FINALIZER);
        bucket.metadata.generation += u64::from(spec != stored.spec);
        bucket.spec = spec;
    } else if application
        .is_some_and(|application| application.metadata.finalizers.contains(PURGE_FINALIZER))
        || is_expired(cluster, stored) && !awaits_final_backup(&stored.metadata)
    {
        bucket.status.phase = BucketPhase::Erasing;
    }

    update_status(cluster, &mut bucket, store, &observation);
    let interval = if bucket.status.phase == BucketPhase::Active {
        IDLE_INTERVAL
    } else {
        BUSY_INTERVAL
    };
    if bucket != *stored {
        cluster.save(bucket).await?;
    }

    Ok(Some(interval))
}

fn is_expired<K: BucketBacked>(cluster: &Cluster, bucket: &Object<K>) -> bool {
    DependencyGraph::new(cluster)
        .purge_at(&bucket.to_document())
        .is_some_and(|at| at <= cluster.now())
}

fn update_status<K: Conditions>(
    cluster: &Cluster,
    bucket: &mut Object<K>,
    store: &Object<ObjectStoreSpec>,
    observation: &Observation,
) {
    let now = cluster.now();
    let status = &mut bucket.status;
    let measured = observation.usage().filter(|_| !status.is_lost(store));
    if let Some(new) = measured {
        let is_due = status.usage.is_none_or(|old| {
            (old.objects, old.used_bytes) != (new.objects, new.used_bytes)
                && old.measured_at < new.measured_at
                && now.duration_since(old.measured_at) >= USAGE_INTERVAL
        });
        if is_due {
            status.usage = measured;
        }
        if status.phase == BucketPhase::Pending {
            status.phase = BucketPhase::Active;
            status.set_store(store);
        }
    }

    let ready = match observation.ready() {
        _ if status.phase == BucketPhase::Erasing => {
            (ConditionStatus::False, "its objects are being erased")
        }
        _ if bucket.metadata.deleted_at.is_some() => (ConditionStatus::False, K::DELETED),
        _ if status.is_lost(store) => (
            ConditionStatus::False,
            "the object store was replaced, and this data awaits its restore",
        ),
        (ConditionStatus::True, _) if measured.is_none() => (
            ConditionStatus::False,
            "no S3 gateway has been able to list it",
        ),
        verdict => verdict,
    };

    let mut verdicts = [ready, observation.replicated(&store.spec)]
        .map(|(status, reason)| (status, reason.to_owned()));
    K::refine(cluster, bucket, &mut verdicts);
    bucket.status.conditions = conditions(&bucket.status.conditions, verdicts, &[], now);
}

type Samples = Vec<(Vec<(&'static str, String)>, f64)>;

/// The used bytes and the quota of each bucket, or of each volume.
#[expect(clippy::cast_precision_loss, reason = "Prometheus samples are floats")]
fn usage_samples<K: BucketBacked>(cache: &ResourceCache) -> [Samples; 2] {
    let mut used = Vec::new();
    let mut quotas = Vec::new();
    for bucket in cache.list::<K>() {
        let labels = vec![("application", bucket.id().to_owned())];
        used.extend(
            bucket
                .status
                .usage
                .map(|usage| (labels.clone(), usage.used_bytes as f64)),
        );
        quotas.push((labels, bucket.spec.quota_bytes() as f64));
    }

    [used, quotas]
}

fn export_metrics(cluster: &Cluster) {
    let cache = cluster.unguarded_snapshot();
    let mut conditions = Vec::new();
    for condition in cache
        .list::<ObjectStoreSpec>()
        .flat_map(|store| &store.status.conditions)
    {
        if condition.status != ConditionStatus::Unknown {
            let is_met = condition.status == ConditionStatus::True;
            conditions.push((
                vec![("condition", condition.kind.clone())],
                f64::from(is_met),
            ));
        }
    }

    let [used, quotas] = usage_samples::<BucketSpec>(&cache);
    let [volume_used, volume_quotas] = usage_samples::<ReplicatedVolumeSpec>(&cache);

    let metrics = &cluster.metrics;
    metrics.set_gauge(
        "object_store_condition",
        "Whether the condition is met; absent if unknown",
        conditions,
    );
    metrics.set_gauge(
        "bucket_used_bytes",
        "Size of the objects and unfinished uploads",
        used,
    );
    metrics.set_gauge(
        "bucket_quota_bytes",
        "Size beyond which uploads are refused",
        quotas,
    );
    metrics.set_gauge(
        "replicated_volume_used_bytes",
        "Size of the files",
        volume_used,
    );
    metrics.set_gauge(
        "replicated_volume_quota_bytes",
        "Size beyond which writes are refused",
        volume_quotas,
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_disks_degrade_replication_but_only_the_probe_decides_readiness() {
        let store: ObjectStoreSpec = serde_json::from_str(r#"{"hosts": ["a", "b", "c"]}"#).unwrap();

        for (failure, ready) in [
            (None, ConditionStatus::True),
            (Some("500"), ConditionStatus::False),
        ] {
            let report = StorageReport {
                failure: failure.map(str::to_owned),
                disk_failure: Some("full".to_owned()),
                unreplicated_volumes: Some(0),
                buckets: [("1".to_owned(), BucketReport::Erased)].into(),
                ..StorageReport::default()
            };
            let mut observation = Observation::default();
            for host in &store.hosts {
                observation.add(host, Some(&report), Some("1"));
            }

            let (replicated, reason) = observation.replicated(&store);
            assert_eq!(observation.ready().0, ready);
            assert_eq!(replicated, ConditionStatus::False);
            assert!(reason.contains("disk space"), "{reason}");
            assert!(observation.bucket.contains(&BucketReport::Erased));
        }
    }
}
