//! Stores signed reports as an append-only hash chain, which continues in the archive.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::Kind as _;
use dujiang_api::backup::archive::Period;
use dujiang_api::operation::OperationSpec;
use dujiang_control_core::archive::{self, Collection, Description};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::visibility::Visibility;
use dujiang_control_core::{Cluster, codec};
use dujiang_evidence::{Digest, Envelope, Kind, Link, Outcome, Report, SignatureAlgorithm};
use dujiang_store::{Entry, Txn, TxnOutcome};
use dujiang_types::{Code, Revision};
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::keys::EvidenceKey;

/// The prefix of the store keys of signed reports. Reports are not resources, so the API cannot modify or delete them.
pub(crate) const PREFIX: &str = "evidence/";
/// The store key that holds the id and digest of the newest report, to which the next report links.
pub(crate) const HEAD_KEY: &str = "evidence-head";
/// How many times `append` tries to write a report while other reports are being appended.
const ATTEMPTS: usize = 8;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The archiving policy for evidence reports: the control store keeps up to 1,000 reports for 35 days. A report has
/// about 8 KiB.
pub(crate) const COLLECTION: Collection = Collection {
    name: "evidence",
    stored_days: 35,
    stored_max: 1_000,
    is_indexed: true,
    describe,
};

pub(super) fn internal(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(Code::Internal, format!("invalid evidence: {error}"))
}

/// Adds the platform's name and software versions to an evidence report, signs it, and stores it as the newest entry of
/// the hash chain of reports. Returns the signed report. Fails if a report with the same id exists.
pub(super) async fn append(cluster: &Cluster, mut report: Report) -> ApiResult<Envelope> {
    if Box::pin(is_archived(cluster, &report)).await? {
        return Err(already_exists(&report));
    }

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
        report.previous = link_to(cluster, head.as_ref())?;

        let envelope = signing.sign(&report).await?;
        let link = Link {
            id: report.id.clone(),
            digest: envelope
                .digest(signing.public()?.algorithm())
                .map_err(internal)?,
            restored_at: None,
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
                return Err(already_exists(&report));
            }
            TxnOutcome::Conflict { .. } => {}
        }
    }

    Err(ApiError::new(
        Code::RevisionConflict,
        "too many concurrent reports; retry",
    ))
}

/// Builds the `previous` link for the next evidence report from `head`, the stored id and digest of the newest report.
/// The link also carries the time of the store's last restore, if any. `None` for the first report of a store that was
/// never restored.
fn link_to(cluster: &Cluster, head: Option<&Entry>) -> ApiResult<Option<Link>> {
    let restored_at = cluster
        .unguarded_snapshot()
        .restored
        .as_ref()
        .map(|restored| restored.at);

    Ok(match head {
        Some(head) => Some(Link {
            restored_at,
            ..decode::<Link>(head)?
        }),
        None => restored_at.is_some().then(|| Link {
            id: String::new(),
            digest: Digest::of(SignatureAlgorithm::Ed25519, &[]),
            restored_at,
        }),
    })
}

/// Whether the archive already has a report with the same id.
///
/// A report whose operation started before the control store was restored may already have been signed, so that lookup
/// must succeed. For any other report, a slow or failed lookup counts as "not archived".
async fn is_archived(cluster: &Cluster, report: &Report) -> ApiResult<bool> {
    let lookup = archive::find_archived(cluster, COLLECTION.name, &report.id);
    let restored_at = cluster
        .unguarded_snapshot()
        .restored
        .as_ref()
        .map(|restored| restored.at);
    if Some(report.started_at) < restored_at {
        return Ok(lookup.await?.is_some());
    }

    let found = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await;
    Ok(matches!(found, Ok(Ok(Some(_)))))
}

fn already_exists(report: &Report) -> ApiError {
    ApiError::new(
        Code::AlreadyExists,
        format!("report {} already exists", report.id),
    )
}

/// Returns signed reports by id: all reports of `period`, including archived reports, or without a period the reports
/// that are still in the control store.
pub(super) async fn list(
    cluster: &Cluster,
    period: Option<&Period>,
) -> ApiResult<BTreeMap<String, Envelope>> {
    let entries = match period {
        Some(period) => archive::search(cluster, &COLLECTION, period, &Visibility::All).await?,
        None => cluster.store().list(PREFIX).await?.entries,
    };

    entries
        .iter()
        .map(|entry| Ok((entry.key[PREFIX.len()..].to_owned(), decode(entry)?)))
        .collect()
}

pub(super) async fn get(cluster: &Cluster, id: &str) -> ApiResult<Option<Envelope>> {
    let entry = archive::find(cluster, COLLECTION.name, id).await?;
    entry.as_ref().map(decode).transpose()
}

fn decode<T: DeserializeOwned>(entry: &Entry) -> ApiResult<T> {
    serde_json::from_slice(&entry.value)
        .map_err(|error| internal(format!("{}: {error}", entry.key)))
}

fn describe(entry: &Entry) -> dujiang_store::Result<Option<Description>> {
    let envelope: Envelope = codec::decode(entry)?.value;
    let report = envelope
        .read_unverified()
        .map_err(|error| dujiang_store::Error::Corrupt {
            key: entry.key.clone(),
            detail: error.to_string(),
        })?;

    Ok(Some(Description {
        at: report.created_at,
        // The report must stay in the store as long as its operation, or a new leader would sign a second report.
        outlives: Some(OperationSpec::key(&report.id)),
        ..Description::default()
    }))
}
