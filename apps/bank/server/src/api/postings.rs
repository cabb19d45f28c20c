//! Endpoints to read and reverse a posting.

use axum::Json;
use axum::extract::Path;
use dujiang_bank_domain::{AccountNumber, Money};
use dujiang_sdk::{Failure, Rejection, Reply, Trace, Transaction, TransactionBody, Write};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::ToSchema;
use uuid::Uuid;

use super::access::Access;
use super::payments::Accepted;
use crate::archive::history::require_not_archived;
use crate::common::input;
use crate::common::rows::{created_at, currency_of};
use crate::engine::instruction::Receipt;
use crate::ledger::posting::{PostingKind, PostingState};
use crate::operations::batch::reversals::ReversalCommand;
use crate::operations::exchange::conversion::AppliedRates;
use crate::operations::payments::recalls::{self, Recall};
use crate::operations::payments::reversals::posting_not_found;

/// Selects the posting `$1`, but only if the posting has an entry in the account `$2`.
const FIND: &str = "
    SELECT posting, kind, posting_state(state, posting) AS state, account, to_account, amount_minor, currency, text, peer_posting, reverses, reason,
        (SELECT posting FROM postings AS later WHERE later.reverses = postings.posting) AS reversed_by,
        (extract(epoch FROM created_at) * 1000000)::bigint AS created_us
    FROM postings
    WHERE posting = $1 AND EXISTS (SELECT FROM entries_between(first_entry, last_entry) AS entries
        WHERE entries.posting = $1 AND entries.account = $2)";
const ENTRIES: &str = "
    SELECT entries.account, entries.amount_minor, entries.currency
    FROM postings JOIN entries_between(first_entry, last_entry) AS entries USING (posting)
    WHERE postings.posting = $1 ORDER BY entry";

/// A booked transaction as the API shows it, with its state, its entries and any reversal.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[expect(
    clippy::struct_field_names,
    reason = "the field names are part of the API"
)]
pub(super) struct Posting {
    /// The posting's ID, type and state.
    #[serde(flatten)]
    receipt: Receipt,
    /// The account for which the posting was ordered, such as the payer of a transfer.
    account: String,
    /// Payee of a transfer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    to: Option<String>,
    /// The amount that the posting moves.
    amount: Money,
    /// The posting's description.
    text: String,
    /// Creation time.
    #[schema(value_type = String, format = DateTime)]
    created_at: Timestamp,
    /// The ID of the paying side's posting or payment, if this posting continues a transfer between units or a payment
    /// between banks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    peer_posting: Option<Uuid>,
    /// The ID of the posting that this posting reverses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reverses: Option<Uuid>,
    /// The ID of the later posting that reverses this posting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reversed_by: Option<Uuid>,
    /// The latest request to take this transfer back from the payee's unit; absent if there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recall: Option<Recall>,
    /// The code with which the payee's unit or bank rejected the transfer; absent unless it was rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// The exchange rates that were applied; only for a currency exchange.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    exchange: Option<AppliedRates>,
    /// The posting's entries: two or more, which sum to zero in each currency.
    entries: Vec<PostingEntry>,
}

/// An entry of a posting.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct PostingEntry {
    /// The number of a customer's account, or the name of an internal account, such as `cash` or `in_transit`.
    account: String,
    /// Signed amount: positive for a credit, negative for a debit.
    amount: Money,
}

impl Posting {
    fn from_row(row: &Row, entries: &[Row], recall: Option<Recall>) -> Result<Self, Failure> {
        let entries = entries.iter().map(|row| {
            let amount = Money::new(row.try_get("amount_minor")?, currency_of(row)?);
            Ok(PostingEntry {
                account: row.try_get("account")?,
                amount,
            })
        });
        Ok(Self {
            receipt: Receipt {
                posting: row.try_get("posting")?,
                kind: PostingKind::parse(row.try_get("kind")?)?,
                state: PostingState::parse(row.try_get("state")?)?,
            },
            account: row.try_get("account")?,
            to: row.try_get("to_account")?,
            amount: Money::new(row.try_get("amount_minor")?, currency_of(row)?),
            text: row.try_get("text")?,
            created_at: created_at(row)?,
            peer_posting: row.try_get("peer_posting")?,
            reverses: row.try_get("reverses")?,
            reversed_by: row.try_get("reversed_by")?,
            recall,
            reason: row.try_get("reason")?,
            exchange: None,
            entries: entries.collect::<Result<_, Failure>>()?,
        })
    }
}

struct GetPosting {
    account: AccountNumber,
    posting: Uuid,
}

impl TransactionBody for GetPosting {
    type Output = Posting;
    async fn run(&self, tx: &Transaction) -> Result<Posting, Failure> {
        let row = tx
            .query_opt(FIND, &[&self.posting, &self.account.to_string()])
            .await?;
        let Some(row) = row else {
            require_not_archived(tx, self.posting).await?;
            return Err(posting_not_found(self.posting));
        };

        let recall = recalls::latest(tx, self.posting).await?;
        let mut posting =
            Posting::from_row(&row, &tx.query(ENTRIES, &[&self.posting]).await?, recall)?;
        if posting.receipt.kind == PostingKind::Exchange {
            posting.exchange = Some(AppliedRates::read(tx, self.posting).await?);
        }

        Ok(posting)
    }
}

/// Returns a posting with its entries.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/postings/{posting}", tag = "postings",
    params(
        ("account" = String, Path, description = "Account number"),
        ("posting" = String, Path, description = "Id of a posting with an entry in the account"),
    ),
    responses((status = 200, description = "The posting", body = Posting)),
)]
pub(super) async fn get_posting(
    access: Access,
    Path((account, posting)): Path<(String, String)>,
) -> Result<Json<Posting>, Rejection> {
    let account = input::routed_account(&access, &account)?;
    let posting = input::posting(&posting)?;
    Ok(Json(access.read(&GetPosting { account, posting }).await?))
}

/// The body of a request to reverse a posting, which cancels the posting by booking the opposite entries.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ReversalRequest {
    /// The description of the reversal, at most 140 characters.
    #[serde(default)]
    pub(crate) text: String,
}

/// Reverses a deposit, withdrawal or transfer, at most once, with the original value date. A cross-unit
/// transfer is recalled, which fails if the payee lacks the funds; see `recall` on the original posting. A term
/// loan's repayment or disbursement is reversed only on an officer's order with approval.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/postings/{posting}/reversal", tag = "postings",
    request_body = ReversalRequest,
    params(
        ("account" = String, Path, description = "Account number"),
        ("posting" = String, Path, description = "Id of a posting with an entry in the account"),
    ),
    responses(
        (status = 201, description = "Reversed by this posting", body = Receipt),
        (status = 202, description = "Recall requested, or pending approval", body = Accepted),
    ),
)]
pub(super) async fn reverse(
    access: Access,
    Path((account, posting)): Path<(String, String)>,
    write: Write<ReversalRequest>,
) -> Result<Reply, Rejection> {
    let text = input::text(&write.body.text)?;
    let account = input::routed_account(&access, &account)?;
    let posting = input::posting(&posting)?;
    let reversal = ReversalCommand {
        key: write.key,
        account,
        posting,
        text: text.to_owned(),
        trace: Trace::current(),
    };

    Ok(access.reverse(reversal).await?)
}
