//! Records the exports of version 0.2, of which only the operations tell, so that their dumps stay out of the dev/test zone.
//!
//! Operations move to the archive, and expire there. The controller therefore reads the store and the archive once.

use std::time::Duration;

use dujiang_api::Kind as _;
use dujiang_api::operation::OperationSpec;
use dujiang_control_core::archive::{Archive, Record, open_if_needed};
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON};
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::{Cluster, codec};
use dujiang_database::import::ExportDatabase;
use dujiang_store::{Entry, Txn, resources};
use dujiang_types::Scope;

use crate::masking::record_export;

/// The store key that exists once all earlier exports are recorded.
const COMPLETE_KEY: &str = "unmasked-exports/complete";
const UPGRADE_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct EarlierExports;

impl Controller for EarlierExports {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add(SINGLETON);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        if cluster.store().get(COMPLETE_KEY).await?.is_some() {
            return Ok(Action::Done);
        }
        // A leader of the earlier version could still finish an export.
        if cluster.unguarded_snapshot().is_platform_upgrading() {
            return Ok(Action::RequeueAfter(UPGRADE_INTERVAL));
        }

        // The store comes first, so that an operation that leaves the store meanwhile is found in the archive.
        let prefix = format!("{}/", OperationSpec::PLURAL);
        let stored = cluster.store().list(&prefix).await?.entries;
        let exports = stored.iter().filter_map(export_of).collect();
        record(cluster, exports).await?;

        if let Some(archive) = open_if_needed(cluster, OperationSpec::PLURAL, None).await? {
            // One damaged month does not hold back the others.
            let mut result = Ok(());
            for month in archive.list(OperationSpec::PLURAL).await? {
                let partition = format!("{prefix}{month}");
                let outcome = Box::pin(record_archived(cluster, &archive, &partition)).await;
                result = result.and(outcome);
            }
            result?;
        }

        let complete = Txn::new().put(COMPLETE_KEY, codec::encode(&true)?);
        cluster.commit(complete).await?;
        Ok(Action::Done)
    }
}

/// The dump's SHA-256 and the environment, if `entry` is the operation of an export that has produced a dump.
fn export_of(entry: &Entry) -> Option<(String, Scope)> {
    let operation = resources::decode::<OperationSpec>(entry).ok()?;
    if !operation.spec.is::<ExportDatabase>() {
        return None;
    }

    let sha256 = operation.status.result.as_ref()?["sha256"].as_str()?;
    Some((sha256.to_owned(), operation.scope().clone()))
}

async fn record_archived(cluster: &Cluster, archive: &Archive, partition: &str) -> ApiResult<()> {
    let mut exports = Vec::new();
    let mut collect = |archived: Record| -> ApiResult<()> {
        exports.extend(export_of(&archived.into_entry()));
        Ok(())
    };
    archive.scan(partition, None, &mut collect).await?;

    record(cluster, exports).await
}

async fn record(cluster: &Cluster, exports: Vec<(String, Scope)>) -> ApiResult<()> {
    for (sha256, environment) in exports {
        let mut txn = Txn::new();
        let cache = cluster.unguarded_snapshot();
        record_export(&cache, &sha256, &environment, &mut txn)?;
        if !txn.writes.is_empty() {
            cluster.commit(txn).await?;
        }
    }

    Ok(())
}
