//! Exports how much of their quota the applications' files use, so that an alert precedes the first refusal.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::Kind as _;
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_backup::Repository;
use dujiang_backup::file_usage::{FileUsage, quota_gib, records_dir};
use dujiang_control_core::Cluster;
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON};
use dujiang_control_core::error::ApiResult;
use tokio::time::timeout;

const INTERVAL: Duration = Duration::from_secs(300);
const TIMEOUT: Duration = Duration::from_secs(10);

/// The controller that reads the usage records in the repositories. Its only queue key is [`SINGLETON`].
pub(crate) struct FileUsageMetrics;

/// The names of an application's usage records; `None` if the repository does not answer.
async fn records(spec: &BackupRepositorySpec, application: &str) -> Option<Vec<String>> {
    let repository = Repository::open(spec).ok()?;
    let dir = records_dir(application);
    timeout(TIMEOUT, repository.list(&dir)).await.ok()?.ok()
}

impl Controller for FileUsageMetrics {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        if event.affects(&[BackupRepositorySpec::PLURAL]) {
            queue.add(SINGLETON);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();
        let mut usages = BTreeMap::<&str, FileUsage>::new();
        let mut quotas = BTreeMap::<&str, u64>::new();

        for repository in cache.list::<BackupRepositorySpec>() {
            let Some(files) = &repository.spec.files else {
                continue;
            };

            let bytes = quota_gib(repository).saturating_mul(1 << 30);
            for application in &files.applications {
                let id = application.as_str();
                let quota = quotas.entry(id).or_insert(bytes);
                *quota = bytes.min(*quota);

                // Each repository has all records, so one that answers is enough.
                if let Some(records) = records(&repository.spec, id).await {
                    usages.entry(id).or_default().merge(&records);
                }
            }
        }

        #[expect(clippy::cast_precision_loss, reason = "Prometheus samples are floats")]
        let sample = |id: &str, bytes: u64| (vec![("application", id.to_owned())], bytes as f64);
        let used = usages.iter().map(|(id, usage)| sample(id, usage.total()));
        cluster.metrics.set_gauge(
            "application_files_used_bytes",
            "Size of the application's files in backup repositories",
            used.collect(),
        );
        cluster.metrics.set_gauge(
            "application_files_quota_bytes",
            "Size beyond which new files are refused",
            quotas
                .iter()
                .map(|(id, bytes)| sample(id, *bytes))
                .collect(),
        );

        Ok(if quotas.is_empty() {
            Action::Done
        } else {
            Action::RequeueAfter(INTERVAL)
        })
    }
}
