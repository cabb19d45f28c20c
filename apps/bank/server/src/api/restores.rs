//! Endpoints to read what restores of a unit have discarded, and to feed and resolve its list of discrepancies.

use axum::Json;
use axum::extract::Path;
use dujiang_bank_domain::{BankCode, FINDING_TEXT_BYTES_MAX, Money};
use dujiang_sdk::{Code, Failure, Rejection, Reply, Transaction, TransactionBody, Write};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::ToSchema;
use uuid::Uuid;

use super::access::Access;
use crate::common::input;
use crate::common::rows::currency_of;
use crate::operations::discrepancies::{
    DiscrepancyResolution, GapVerification, ResolvedDiscrepancy,
};
use crate::operations::findings::{ChangedFindings, FindingChanges};
use crate::tasks::orders::OfficerOrder;
use crate::tasks::task::Task;

/// Maximum length of each list.
pub(super) const LISTED_MAX: i64 = 200;

/// What suspends the unit comes first, and the many findings of a check come last.
const DISCREPANCIES: &str = "
    SELECT discrepancy::text AS id, coalesce(restore, '') AS restore, kind, account, amount_minor, currency, detail, count(*) OVER () AS total
    FROM discrepancy_list WHERE $2::text IS NULL OR member = $2
    ORDER BY kind NOT IN ('gap', 'mismatch'), restore IS NULL, kind, discrepancy LIMIT $1";
/// A new unit of a split inherits the rows of the old one's restores, but not their records.
const RESTORES: &str = "
    SELECT restore, restored_to, is_complete, obstacle,
        (SELECT coalesce(sum(value::bigint), 0)::bigint FROM jsonb_each_text(replayed)) AS replayed,
        (SELECT count(*) FROM discarded_records WHERE restore = restores.restore) AS discarded
    FROM restores WHERE at >= ALL (SELECT at FROM splits WHERE inherited_through IS NOT NULL) ORDER BY at DESC LIMIT $1";
const DISCARDED: &str = "
    SELECT key AS id, restore, kind, record ->> 'account' AS account, (record ->> 'amount_minor')::bigint AS amount_minor,
        record ->> 'currency' AS currency, NULL::text AS detail
    FROM discarded_records WHERE restore = (SELECT restore FROM restores ORDER BY at DESC LIMIT 1) ORDER BY kind, key LIMIT $1";

/// The restores of a unit. Each list has at most 200 items.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub(super) struct UnitRestores {
    /// The number of open discrepancies, including unlisted ones.
    pub(super) open_discrepancies: i64,
    /// Open discrepancies. For `cash` and `unreconciled`, a positive amount is owed to the customer.
    pub(super) discrepancies: Vec<RestoreItem>,
    /// Newest first. Only the centre sees them.
    pub(super) restores: Vec<RestoreSummary>,
    /// What the newest restore has discarded. Only the centre sees it.
    pub(super) discarded: Vec<RestoreItem>,
}

/// One restore of a unit, or a promotion without proof.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct RestoreSummary {
    /// The platform's operation.
    pub(super) restore: String,
    /// The time to which the unit returned.
    #[schema(value_type = String, format = DateTime)]
    pub(super) restored_to: Timestamp,
    /// False if the replaced database was not read, so that more may have been discarded.
    pub(super) is_complete: bool,
    /// The cause of a `mismatch`, unless the units disagree about old transfers.
    pub(super) obstacle: Option<String>,
    /// The number of postings that were booked again.
    pub(super) replayed: i64,
    /// The number of discarded records.
    pub(super) discarded: i64,
}

/// A discrepancy or a discarded record.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct RestoreItem {
    /// Its ID or number.
    pub(super) id: String,
    /// The platform's operation; empty for a finding of a check.
    pub(super) restore: String,
    /// Of a discrepancy: `unreconciled`, `cash`, `gap`, `mismatch` or a `FindingKind`. Of a record: its type, such as `posting` or `account`.
    pub(super) kind: String,
    /// The account that it concerns, which may no longer exist.
    pub(super) account: Option<String>,
    /// Amount.
    pub(super) amount: Option<Money>,
    /// What the evidence of a finding says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) detail: Option<String>,
}

impl RestoreItem {
    fn from_row(row: &Row) -> Result<Self, Failure> {
        let amount = match row.try_get::<_, Option<i64>>("amount_minor")? {
            Some(minor) => Some(Money::new(minor, currency_of(row)?)),
            None => None,
        };

        Ok(Self {
            id: row.try_get("id")?,
            restore: row.try_get("restore")?,
            kind: row.try_get("kind")?,
            account: row.try_get("account")?,
            amount,
            detail: row.try_get("detail")?,
        })
    }
}

/// Request to resolve a discrepancy.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ResolutionRequest {
    /// What becomes of it.
    resolution: DiscrepancyResolution,
    /// With `book`, another account in this unit to post to. It requires an officer with the scope `payments:write`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    to: Option<String>,
    /// The reason, for the business journal; at most 140 characters.
    #[serde(default)]
    text: String,
}

struct ListRestores<'a> {
    /// `None` for the centre.
    member: Option<&'a str>,
}

impl TransactionBody for ListRestores<'_> {
    type Output = UnitRestores;
    async fn run(&self, tx: &Transaction) -> Result<UnitRestores, Failure> {
        let mut unit = UnitRestores::default();
        for row in tx
            .query(DISCREPANCIES, &[&LISTED_MAX, &self.member])
            .await?
        {
            unit.open_discrepancies = row.try_get("total")?;
            unit.discrepancies.push(RestoreItem::from_row(&row)?);
        }
        if self.member.is_some() {
            return Ok(unit);
        }

        for row in tx.query(RESTORES, &[&LISTED_MAX]).await? {
            unit.restores.push(RestoreSummary {
                restore: row.try_get("restore")?,
                restored_to: row.try_get("restored_to")?,
                is_complete: row.try_get("is_complete")?,
                obstacle: row.try_get("obstacle")?,
                replayed: row.try_get("replayed")?,
                discarded: row.try_get("discarded")?,
            });
        }
        for row in tx.query(DISCARDED, &[&LISTED_MAX]).await? {
            unit.discarded.push(RestoreItem::from_row(&row)?);
        }

        Ok(unit)
    }
}

/// Lists the unit's restores and open discrepancies. A member sees only the discrepancies of its accounts.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/restores", tag = "restores",
    params(("account" = String, Path, description = "Any account number of the unit")),
    responses((status = 200, description = "Restores and discrepancies", body = UnitRestores)),
)]
pub(super) async fn list_restores(
    access: Access,
    Path(account): Path<String>,
) -> Result<Json<UnitRestores>, Rejection> {
    input::routed_account(&access, &account)?;
    let member = access.member_filter();
    Ok(Json(access.read(&ListRestores { member }).await?))
}

/// Books or dismisses a discrepancy, and lifts its block. A gap or a mismatch requires a passed verification and two officers.
/// A finding of a loss report can only be dismissed, by two officers of the centre.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/discrepancies/{discrepancy}/resolution", tag = "restores", request_body = ResolutionRequest,
    params(
        ("account" = String, Path, description = "The discrepancy's account; for a gap or a finding, any account number of the unit"),
        ("discrepancy" = String, Path, description = "Discrepancy ID"),
    ),
    responses(
        (status = 201, description = "Resolved", body = ResolvedDiscrepancy),
        (status = 202, description = "Pending approval", body = OfficerOrder),
    ),
)]
pub(super) async fn resolve_discrepancy(
    access: Access,
    Path((account, discrepancy)): Path<(String, String)>,
    write: Write<ResolutionRequest>,
) -> Result<Reply, Rejection> {
    let text = input::text(&write.body.text)?;
    let account = input::routed_account(&access, &account)?;
    let discrepancy: Uuid = input::posting(&discrepancy)?;
    let resolution = write.body.resolution;
    if resolution == DiscrepancyResolution::Dismiss && write.body.to.is_some() {
        let detail = "a dismissal posts to no account; remove `to`";
        return Err(Rejection::new(Code::RequestInvalid, detail));
    }

    let to = access
        .resolver()
        .resolve_optional(write.body.to.as_deref())
        .await?;
    if to.is_some_and(|to| !access.unit().owns(to.slot())) {
        let detail = "`to` must be in the same unit, as all accounts of the customer are";
        return Err(Rejection::new(BankCode::AccountInOtherUnit, detail));
    }

    let task = Task::DiscrepancyResolution {
        account,
        discrepancy,
        resolution,
        to,
        text: text.to_owned(),
    };
    Ok(access.execute(&write.key, task).await?)
}

/// Records the result of `dujiang-bank-tools discrepancies check --records` for an open gap or mismatch, in place of any earlier one.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/discrepancies/{discrepancy}/verification", tag = "restores", request_body = GapVerification,
    params(
        ("account" = String, Path, description = "Any account number of the unit"),
        ("discrepancy" = String, Path, description = "Discrepancy ID"),
    ),
    responses((status = 201, description = "Recorded", body = GapVerification)),
)]
pub(super) async fn record_verification(
    access: Access,
    Path((account, discrepancy)): Path<(String, String)>,
    write: Write<GapVerification>,
) -> Result<Reply, Rejection> {
    input::text(&write.body.text)?;

    let task = Task::GapVerification {
        account: input::routed_account(&access, &account)?,
        discrepancy: input::posting(&discrepancy)?,
        result: write.body,
    };
    Ok(access.execute(&write.key, task).await?)
}

/// Adds what `dujiang-bank-tools discrepancies check` has found to the unit's discrepancies, and closes earlier findings.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/discrepancies", tag = "restores", request_body = FindingChanges,
    params(("account" = String, Path, description = "Any account number of the unit")),
    responses((status = 201, description = "Recorded", body = ChangedFindings)),
)]
pub(super) async fn change_findings(
    access: Access,
    Path(account): Path<String>,
    write: Write<FindingChanges>,
) -> Result<Reply, Rejection> {
    for finding in &write.body.add {
        let concerned = finding.account.as_deref().unwrap_or_default();
        input::line("account", concerned, FINDING_TEXT_BYTES_MAX)?;
        input::line("reference", &finding.reference, FINDING_TEXT_BYTES_MAX)?;
        input::line("detail", &finding.detail, FINDING_TEXT_BYTES_MAX)?;
    }

    let task = Task::Findings {
        account: input::routed_account(&access, &account)?,
        changes: write.body,
    };
    Ok(access.execute(&write.key, task).await?)
}
