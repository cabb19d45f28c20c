//! The gateway's background work: it probes the store, reconciles the buckets and writes its report.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Method;
use dujiang_api::storage::bucket::BucketPhase;
use dujiang_assignment::StorageReport;
use dujiang_service::files::{self, MODE_SECRET};
use dujiang_service::lock;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::error::Error;
use crate::gateway::Gateway;
use crate::request::S3Request;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const READ_INTERVAL: Duration = Duration::from_secs(5);
const WRITE_INTERVAL: Duration = Duration::from_secs(60);
/// The most buckets that the S3 gateway creates, measures or erases at the same time in the background.
const CONCURRENCY: usize = 8;

/// Probes the object store periodically, and keeps the gateway's health report current. Never returns.
pub(crate) async fn probe_store(gateway: &Gateway) {
    let mut written_at = Instant::now();
    loop {
        let started_at = Instant::now();
        let has_failed_request = gateway
            .buckets()
            .values()
            .any(|(_, bucket)| gateway.has_failed_since_probe(bucket));
        let writes =
            has_failed_request || !gateway.is_ready() || written_at.elapsed() >= WRITE_INTERVAL;
        if writes {
            written_at = started_at;
        }

        if let Err(error) = Box::pin(probe(gateway, writes)).await {
            gateway.fail(&error);
            sleep(POLL_INTERVAL).await;
            continue;
        }

        gateway.pass(started_at);
        let unreplicated = gateway.upstream.unreplicated_volumes().await;
        lock(&gateway.health).unreplicated_volumes = unreplicated;
        sleep(READ_INTERVAL).await;
    }
}

/// Reads this gateway's probe object from the store, after writing it if `writes` is set. The first write also quiets a
/// SeaweedFS filer, which until then polls its metadata store every 10 ms.
async fn probe(gateway: &Gateway, writes: bool) -> Result<(), Error> {
    let Gateway {
        upstream,
        uid,
        address,
        ..
    } = gateway;
    let key = address.to_string();

    if !gateway.is_ready() {
        upstream.create_bucket(uid).await?;
    }
    if writes {
        upstream.put(uid, &key, "probe".to_owned()).await?;
    }
    upstream
        .read(uid, S3Request::new(Method::GET, &key))
        .await
        .map(drop)
}

/// The S3 gateway's background loop, which never returns. Creates, measures or erases each bucket that needs it, and
/// writes the report file for the agent whenever the report changes.
pub(crate) async fn maintain_buckets(gateway: &Arc<Gateway>) {
    let permits = Arc::new(Semaphore::new(CONCURRENCY));
    let path = gateway.dir.join(StorageReport::FILE);
    let mut written = Vec::new();
    let mut tasks = BTreeMap::<String, JoinHandle<()>>::new();

    loop {
        tasks.retain(|_, task| !task.is_finished());
        let mut report = lock(&gateway.health).clone();
        report.key_versions.clone_from(&gateway.key_versions);

        for (assigned, bucket) in gateway.buckets().values() {
            report
                .buckets
                .extend(bucket.report().map(|report| (bucket.uid.clone(), report)));

            let phase = assigned.phase;
            // A full store fails the probe, and erasing a bucket is the way to free space.
            if (report.failure.is_none() || phase == BucketPhase::Erasing)
                && bucket.has_work(phase)
                && !tasks.contains_key(&bucket.uid)
            {
                let uid = bucket.uid.clone();
                let gateway = Arc::clone(gateway);
                let bucket = Arc::clone(bucket);
                let permits = Arc::clone(&permits);
                let task = tokio::spawn(async move {
                    let _permit = permits.acquire().await;
                    bucket.reconcile(&gateway.upstream, phase).await;
                });
                tasks.insert(uid, task);
            }
        }

        let json = serde_json::to_vec(&report).unwrap_or_default();
        if json != written {
            written = json;
            if let Err(error) = files::write_atomically(&path, &written, MODE_SECRET) {
                tracing::error!(%error, "cannot write the report");
                // On a full disk, the last report would otherwise pass for the current one.
                let _ = files::remove_file(&path);
                written.clear();
            }
        }

        sleep(POLL_INTERVAL).await;
    }
}
