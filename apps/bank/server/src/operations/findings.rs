//! Stores the findings of `dujiang-bank-tools discrepancies check`, and lets officers dismiss them.

use dujiang_bank_domain::{Finding, FindingKind, UNREAD_LOSS_REPORT};
use dujiang_sdk::{Code, Failure, StoredResponse, Transaction};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use tokio_postgres::types::Json;
use utoipa::ToSchema;
use uuid::Uuid;

const ADD: &str = "
    INSERT INTO findings (finding, kind, reference, account, amount_minor, currency, detail)
    SELECT md5(kind || ' ' || reference)::uuid, kind, reference, account, (amount ->> 'minor')::bigint, amount ->> 'currency', detail
    FROM jsonb_to_recordset($1) AS found (kind text, reference text, account text, amount jsonb, detail text)
    ON CONFLICT DO NOTHING RETURNING finding";
const CLOSE: &str =
    "DELETE FROM findings WHERE finding = ANY ($1) AND dismissed_at IS NULL RETURNING finding";
const LOCK: &str = "
    SELECT to_jsonb(kind) AS kind, dismissed_at IS NOT NULL AS is_dismissed, reference FROM findings WHERE finding = $1 FOR UPDATE";
const DISMISS: &str =
    "UPDATE findings SET dismissed_by = $2, dismissed_at = now() WHERE finding = $1";

/// A request to add and close findings in one unit. A finding is a discrepancy that was found in a loss report or in a
/// channel's exported records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct FindingChanges {
    /// New findings. A finding that the unit already has, open or dismissed, is ignored.
    pub(crate) add: Vec<Finding>,
    /// The IDs of open findings to close, because the evidence no longer shows them. Other IDs are ignored.
    pub(crate) close: Vec<Uuid>,
}

/// The numbers of findings that a request has added and closed.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ChangedFindings {
    /// The number of new findings.
    added: usize,
    /// The number of closed findings.
    closed: usize,
}

impl FindingChanges {
    pub(crate) async fn apply(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let changed = ChangedFindings {
            added: tx.query(ADD, &[&Json(&self.add)]).await?.len(),
            closed: tx.query(CLOSE, &[&self.close]).await?.len(),
        };
        StoredResponse::json(StatusCode::CREATED, &changed)
    }
}

/// Locks a finding for its dismissal. Returns false if no finding has the ID.
///
/// # Errors
/// Fails if the finding is already dismissed, or if only a verification or a check can close the finding.
pub(crate) async fn lock_for_dismissal(tx: &Transaction, finding: Uuid) -> Result<bool, Failure> {
    let Some(row) = tx.query_opt(LOCK, &[&finding]).await? else {
        return Ok(false);
    };

    let Json(kind): Json<FindingKind> = row.try_get("kind")?;
    if kind.is_of_verification() {
        let detail = "only a verification closes this discrepancy; correct the ledger or the export, and run `dujiang-bank-tools discrepancies check --records FILE`";
        return Err(Failure::rejected(Code::Rejected, detail));
    }
    if kind == FindingKind::Incomplete
        && row
            .try_get::<_, &str>("reference")?
            .starts_with(UNREAD_LOSS_REPORT)
    {
        let detail =
            "nobody has read the loss report yet; run `dujiang-bank-tools discrepancies check`";
        return Err(Failure::rejected(Code::Rejected, detail));
    }
    if row.try_get::<_, bool>("is_dismissed")? {
        let detail = "the discrepancy is already resolved";
        return Err(Failure::rejected(Code::Rejected, detail));
    }

    Ok(true)
}

/// Closes a finding (a suspected discrepancy) as dismissed by `officer`. The caller must first lock the finding with
/// [`lock_for_dismissal`].
pub(crate) async fn dismiss(
    tx: &Transaction,
    finding: Uuid,
    officer: Option<&str>,
) -> Result<(), Failure> {
    tx.query(DISMISS, &[&finding, &officer]).await?;
    Ok(())
}
