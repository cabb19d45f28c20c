//! Resolves the discrepancies that a restore or a forced promotion has left. The booking itself is in `functions/discrepancies.sql`.

use dujiang_bank_domain::{AccountNumber, BankCode};
use dujiang_sdk::{Code, Failure, StoredResponse, Transaction, TransactionBody};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use super::findings;
use crate::common::business_day::open_day;
use crate::common::rows::enum_to_text;

const RESPONSIBLE_MEMBER: &str = "SELECT responsible_member($1)";
const NEEDS_RECOVERY_OFFICERS: &str = "
    SELECT FROM discrepancies WHERE discrepancy = $1 AND account IS NULL UNION ALL SELECT FROM findings WHERE finding = $1";
const LOCK: &str = "
    SELECT resolution IS NOT NULL FROM discrepancies WHERE discrepancy = $1 AND coalesce(account = $2, true) FOR UPDATE";
const RECORD_VERIFICATION: &str = "
    UPDATE discrepancies SET verified_reversals = CASE WHEN $2::boolean THEN $3::bigint END
    WHERE discrepancy = $1 AND account IS NULL AND resolution IS NULL RETURNING discrepancy";
const RESOLVE: &str = "SELECT resolve_discrepancy($1, $2, $3, $4)";
const CORRECTION: &str = "SELECT correction FROM discrepancies WHERE discrepancy = $1";

/// How a discrepancy is resolved: by posting its amount to the customer's account, or by dismissing it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DiscrepancyResolution {
    /// The discrepancy's amount is posted to the customer's account.
    Book,
    /// The customer's balance stays as it is. An unreconciled amount moves to the centre's account 122101.
    Dismiss,
}

/// The response to resolving a discrepancy: its ID, and the correcting posting if there is one.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ResolvedDiscrepancy {
    /// The ID of the discrepancy.
    discrepancy: Uuid,
    /// ID of the correction, if one was posted.
    posting: Option<Uuid>,
}

/// The result of checking the ledger, and of reconciling it with the external records of payouts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct GapVerification {
    /// True if there was no violation and no difference.
    passed: bool,
    /// The unit's count of reversed payouts, taken before the ledger was read. A later reversal of a payout invalidates
    /// this result.
    reversed_payouts: i64,
    /// A description of the external records that were checked, for the business journal; at most 140 characters.
    pub(crate) text: String,
}

impl GapVerification {
    /// Stores the verification result in the row of the open gap or mismatch. A result therefore cannot be older than
    /// its gap, or count for another gap.
    pub(crate) async fn record(
        &self,
        tx: &Transaction,
        gap: Uuid,
    ) -> Result<StoredResponse, Failure> {
        let updated = tx
            .query_opt(
                RECORD_VERIFICATION,
                &[&gap, &self.passed, &self.reversed_payouts],
            )
            .await?;
        if updated.is_none() {
            let detail = "the unit has no open gap or mismatch with this ID";
            return Err(Failure::rejected(Code::NotFound, detail));
        }

        StoredResponse::json(StatusCode::CREATED, self)
    }
}

/// Returns the ID of the member credit union whose officers and channels may resolve the discrepancies that a restore
/// has left on this account.
pub(crate) async fn responsible_member(
    tx: &Transaction,
    account: AccountNumber,
) -> Result<String, Failure> {
    let row = tx
        .query_one(RESPONSIBLE_MEMBER, &[&account.to_string()])
        .await?;
    Ok(row.try_get(0)?)
}

/// True if the discrepancy is a gap, a mismatch or a finding, which only the centre's officers with `gaps:dismiss` may
/// resolve. The account in such a request only selects the unit.
pub(crate) async fn needs_recovery_officers(
    tx: &Transaction,
    discrepancy: Uuid,
) -> Result<bool, Failure> {
    let rows = tx.query(NEEDS_RECOVERY_OFFICERS, &[&discrepancy]).await?;
    Ok(!rows.is_empty())
}

pub(crate) struct ResolveDiscrepancy<'a> {
    pub(crate) account: AccountNumber,
    pub(crate) discrepancy: Uuid,
    pub(crate) resolution: DiscrepancyResolution,
    /// The account to book to, in place of `account`.
    pub(crate) to: Option<AccountNumber>,
    pub(crate) officer: Option<&'a str>,
}

impl ResolveDiscrepancy<'_> {
    async fn dismiss_finding(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        // A correction would have a new key, so the channel's retry would book the posting a second time.
        if self.resolution == DiscrepancyResolution::Book {
            let detail = "a lost posting is booked only under its original key; run `dujiang-bank-tools discrepancies book`";
            return Err(Failure::rejected(Code::Rejected, detail));
        }

        findings::dismiss(tx, self.discrepancy, self.officer).await?;
        let resolved = ResolvedDiscrepancy {
            discrepancy: self.discrepancy,
            posting: None,
        };
        StoredResponse::json(StatusCode::CREATED, &resolved)
    }
}

impl TransactionBody for ResolveDiscrepancy<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        // Lock order: the day before accounts.
        open_day(tx).await?;

        let discrepancy = self.discrepancy;
        if findings::lock_for_dismissal(tx, discrepancy).await? {
            return self.dismiss_finding(tx).await;
        }

        let account = self.account.to_string();
        let Some(row) = tx.query_opt(LOCK, &[&discrepancy, &account]).await? else {
            let detail = "the account has no discrepancy with this ID";
            return Err(Failure::rejected(Code::NotFound, detail));
        };
        if row.try_get::<_, bool>(0)? {
            let detail = "the discrepancy is already resolved";
            return Err(Failure::rejected(Code::Rejected, detail));
        }

        let resolution = enum_to_text(&self.resolution)?;
        let to = self.to.map(|number| number.to_string());
        let row = tx
            .query_one(RESOLVE, &[&discrepancy, &resolution, &to, &self.officer])
            .await?;
        if let Some(code) = row.try_get::<_, Option<&str>>(0)? {
            return Err(rejection(code));
        }

        let row = tx.query_one(CORRECTION, &[&discrepancy]).await?;
        let resolved = ResolvedDiscrepancy {
            discrepancy,
            posting: row.try_get(0)?,
        };
        StoredResponse::json(StatusCode::CREATED, &resolved)
    }
}

/// Converts an error code from the SQL function `resolve_discrepancy` to a rejection that tells the officer what to do.
/// An unknown code is an internal error.
fn rejection(code: &str) -> Failure {
    let (code, detail) = match code {
        "account.not_found" => (
            BankCode::AccountNotFound,
            "the account does not exist; open another, and name it in `to`",
        ),
        "account.blocked" => (
            BankCode::AccountBlocked,
            "the account is not an open current account; name one in `to`",
        ),
        "account.insufficient_funds" => (
            BankCode::InsufficientFunds,
            "the account lacks the funds; book its credits first, or collect the amount",
        ),
        "money.currency_mismatch" => (
            BankCode::CurrencyMismatch,
            "the account has another currency; name a suitable one in `to`",
        ),
        "money.amount_invalid" => (
            BankCode::AmountInvalid,
            "a gap has no amount; dismiss it once tills and clearing statements are checked",
        ),
        "restore.gap_unverified" => (
            BankCode::GapUnverified,
            "the gap has no passed verification, or a payout was reversed since; run `dujiang-bank-tools discrepancies check --records FILE`, and approve again with a new key",
        ),
        _ => return Failure::internal(format!("unknown error code {code:?}")),
    };
    Failure::rejected(code, detail)
}
