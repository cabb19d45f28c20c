//! Stores signed reports as an append-only hash chain, and prunes the oldest.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use dujiang_api::operation::OperationSpec;
use dujiang_api::{Code, Revision};
use dujiang_apiserver::error::{ApiError, ApiResult};
use dujiang_cluster::Cluster;
use dujiang_cluster::controller::{Action, Controller, Event, Queue, SINGLETON};
use dujiang_evidence::{Envelope, Kind, Link, Outcome, Report};
use dujiang_store::{Entry, Txn, TxnOutcome};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::signing::EvidenceKey;

/// Reports are not resources, so the API cannot modify or delete them.
pub(super) const PREFIX: &str = "evidence/";
/// Holds the link to the newest report.
const HEAD_KEY: &str = "evidence-head";
/// Reports retained, at about 8 KiB each. `dujiang evidence export` preserves older ones.
pub(super) const RETAINED_MAX: usize = 1_000;
/// One pass serves all operations, and so all reports, within this time.
const PRUNE_DELAY: Duration = Duration::from_secs(60);
/// Attempts to append under contention.
const ATTEMPTS: usize = 8;

pub(super) fn internal(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(Code::Internal, format!("invalid evidence: {error}"))
}

/// Adds the platform's name and versions to a report, signs it and appends it to the chain.
pub(super) async fn append(cluster: &Cluster, mut report: Report) -> ApiResult<Envelope> {
    let signing = EvidenceKey::of(cluster);
    report.platform = signing.platform();
    report.versions.extend(cluster.observed().versions());
    report.versions.insert(
        "dujiang@control".to_owned(),
        dujiang_service::build::current().version.to_owned(),
    );

    let key = format!("{PREFIX}{}", report.id);
    for _ in 0..ATTEMPTS {
        let head = cluster.store().get(HEAD_KEY).await?;
        report.previous = head.as_ref().map(decode).transpose()?;

        let envelope = signing.sign(&report).await?;
        let link = Link {
            id: report.id.clone(),
            digest: envelope
                .digest(signing.public()?.algorithm())
                .map_err(internal)?,
        };
        let txn = Txn::new()
            .check(&key, Revision(0))
            .check(HEAD_KEY, head.map_or(Revision(0), |head| head.revision))
            .put(&key, json!(envelope).to_string())
            .put(HEAD_KEY, json!(link).to_string());

        match cluster
            .store()
            .transact(txn)
            .await
            .map_err(|error| ApiError::of_write(&error))?
        {
            TxnOutcome::Committed(_) => {
                if (report.kind, report.outcome) == (Kind::Drill, Outcome::Failed) {
                    cluster
                        .metrics
                        .drill_failed
                        .set(report.created_at.as_second());
                }
                return Ok(envelope);
            }
            TxnOutcome::Conflict { key: conflict, .. } if conflict == key => {
                return Err(ApiError::new(
                    Code::AlreadyExists,
                    format!("report {} already exists", report.id),
                ));
            }
            TxnOutcome::Conflict { .. } => {}
        }
    }

    Err(ApiError::new(
        Code::RevisionConflict,
        "too many concurrent reports; retry",
    ))
}

/// All reports, by id.
pub(super) async fn list(cluster: &Cluster) -> ApiResult<BTreeMap<String, Envelope>> {
    let entries = cluster.store().list(PREFIX).await?.entries;
    entries
        .iter()
        .map(|entry| Ok((entry.key[PREFIX.len()..].to_owned(), decode(entry)?)))
        .collect()
}

pub(super) async fn get(cluster: &Cluster, id: &str) -> ApiResult<Option<Envelope>> {
    if dujiang_api::OperationId::new(id).is_err() {
        return Ok(None);
    }
    cluster
        .store()
        .get(&format!("{PREFIX}{id}"))
        .await?
        .as_ref()
        .map(decode)
        .transpose()
}

fn decode<T: DeserializeOwned>(entry: &Entry) -> ApiResult<T> {
    serde_json::from_slice(&entry.value)
        .map_err(|error| internal(format!("{}: {error}", entry.key)))
}

/// Enforces the retention limit.
pub(crate) struct Retention;

#[async_trait]
impl Controller for Retention {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() || event.changed::<OperationSpec>().is_some() {
            queue.add_after(SINGLETON, PRUNE_DELAY);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        prune(cluster).await?;
        Ok(Action::Done)
    }
}

async fn prune(cluster: &Cluster) -> dujiang_store::Result<()> {
    let mut entries = cluster.store().list(PREFIX).await?.entries;
    entries.sort_by_key(|entry| entry.created);
    entries.truncate(entries.len().saturating_sub(RETAINED_MAX));
    for entry in entries {
        // Reports never change, so a conflict means that it is already deleted.
        let _ = cluster
            .store()
            .delete_if(&entry.key, entry.revision)
            .await?;
    }

    Ok(())
}
