//! Looking at a posting, and reversing it.

use axum::Json;
use axum::extract::Path;
use dujiang_bank_parties::state::Act;
use dujiang_routing::AccountNumber;
use dujiang_sdk::{Code, Failure, Outcome, Problem, Rejection, Reply, Transaction, Work, Write};
use dujiang_types::Money;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::ToSchema;
use uuid::Uuid;

use crate::access::Access;
use crate::accounts::{created_at, currency_of, number_of};
use crate::engine::Receipt;
use crate::exchange;
use crate::input;
use crate::ledger::{Accounts, CASH, Draft, Leg, PostingKind, PostingState};
use crate::officers::Task;
use crate::policy::Principal;
use crate::recalls::{self, Recall};
use crate::transfers::Accepted;

/// Only a posting with an entry in the account is there for it.
const FIND: &str = "
    SELECT posting, kind, state, account, to_account, amount_minor, currency, text, peer_posting, reverses, reason,
        (SELECT posting FROM postings AS later WHERE later.reverses = postings.posting) AS reversed_by,
        (extract(epoch FROM created_at) * 1000000)::bigint AS created_us
    FROM postings
    WHERE posting = $1 AND EXISTS (SELECT FROM entries WHERE entry BETWEEN first_entry AND last_entry
        AND entries.booking_day = postings.booking_day AND entries.posting = $1 AND entries.account = $2)";
const ENTRIES: &str = "
    SELECT entries.account, entries.amount_minor, entries.currency FROM postings JOIN entries
        ON entry BETWEEN first_entry AND last_entry AND entries.booking_day = postings.booking_day
            AND entries.posting = postings.posting
    WHERE postings.posting = $1 ORDER BY entry";
/// Postings are locked before accounts, by everybody.
const LOCK: &str = "
    SELECT kind, state, account, to_account, amount_minor, currency, value_day FROM postings
    WHERE posting = $1 AND EXISTS (SELECT FROM entries WHERE entry BETWEEN first_entry AND last_entry
        AND entries.booking_day = postings.booking_day AND entries.posting = $1 AND entries.account = $2)
    FOR NO KEY UPDATE";
pub(crate) const REVERSED: &str = "UPDATE postings SET state = 'reversed' WHERE posting = $1";

/// A posting.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[expect(clippy::struct_field_names, reason = "the names are the API's")]
pub(crate) struct Posting {
    /// Id, kind and state.
    #[serde(flatten)]
    receipt: Receipt,
    /// Whose order it was.
    account: String,
    /// The receiver of a transfer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    to: Option<String>,
    /// How much.
    amount: Money,
    /// What was written to it.
    text: String,
    /// When.
    #[schema(value_type = String, format = DateTime)]
    created_at: Timestamp,
    /// The paying side's posting in another unit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    peer_posting: Option<Uuid>,
    /// The posting this one undoes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reverses: Option<Uuid>,
    /// The posting that undoes this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reversed_by: Option<Uuid>,
    /// How it stands with a transfer that was asked back from another unit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recall: Option<Recall>,
    /// Why another unit has refused it, as a problem's code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// At which rates money was exchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    exchange: Option<exchange::Rates>,
    /// Two or more; they sum to zero per currency.
    entries: Vec<PostingEntry>,
}

/// An entry of a posting.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct PostingEntry {
    /// Account number, `cash` or `in_transit`.
    account: String,
    /// Above zero: put in. Below zero: taken out.
    amount: Money,
}

impl Posting {
    fn of(row: &Row, entries: &[Row], recall: Option<Recall>) -> Result<Self, Failure> {
        let entries = entries.iter().map(|row| {
            let amount = Money::new(row.try_get("amount_minor")?, currency_of(row)?);
            Ok(PostingEntry { account: row.try_get("account")?, amount })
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

fn not_found(posting: Uuid) -> Failure {
    Failure::refused(Code::PostingNotFound, format!("the account has no posting {posting}"))
}

struct Get {
    account: AccountNumber,
    posting: Uuid,
}

impl Work for Get {
    type Output = Posting;
    async fn run(&self, tx: &Transaction) -> Result<Posting, Failure> {
        let row = tx.query_opt(FIND, &[&self.posting, &self.account.to_string()]).await?;
        let row = row.ok_or_else(|| not_found(self.posting))?;
        let recall = recalls::latest(tx, self.posting).await?;
        let mut posting = Posting::of(&row, &tx.query(ENTRIES, &[&self.posting]).await?, recall)?;
        if posting.receipt.kind == PostingKind::Exchange {
            posting.exchange = Some(exchange::Rates::of(tx, self.posting).await?);
        }
        Ok(posting)
    }
}

/// A posting with its entries.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/postings/{posting}", tag = "postings",
    params(
        ("account" = String, Path, description = "Account number"),
        ("posting" = String, Path, description = "Id of a posting with an entry in the account"),
    ),
    responses(
        (status = 200, description = "The posting", body = Posting),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn get_posting(
    access: Access,
    Path((account, posting)): Path<(String, String)>,
) -> Result<Json<Posting>, Rejection> {
    let account = input::own_account(&access, &account)?;
    let posting = input::posting(&posting)?;
    Ok(Json(access.read(&Get { account, posting }).await?))
}

/// A reversal.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReversalRequest {
    /// What for, at most 140 characters.
    #[serde(default)]
    pub(crate) text: String,
}

pub(crate) struct Reverse<'a> {
    pub(crate) account: AccountNumber,
    pub(crate) posting: Uuid,
    pub(crate) text: &'a str,
    pub(crate) key: &'a str,
    pub(crate) principal: &'a Principal,
}

impl Work for Reverse<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let row = tx.query_opt(LOCK, &[&self.posting, &self.account.to_string()]).await?;
        let row = row.ok_or_else(|| not_found(self.posting))?;
        let kind = PostingKind::parse(row.try_get("kind")?)?;
        match PostingState::parse(row.try_get("state")?)? {
            PostingState::Completed => {}
            state => return Err(Failure::refused(Code::NotReversible, format!("it is {state}"))),
        }
        let amount = Money::new(row.try_get("amount_minor")?, currency_of(&row)?);
        let payer = number_of(row.try_get("account")?)?;
        let receiver: Option<&str> = row.try_get("to_account")?;
        let receiver = receiver.map(number_of).transpose()?;
        let numbers: Vec<AccountNumber> = std::iter::once(payer).chain(receiver).collect();
        let (mut accounts, mut page) = match (kind, receiver) {
            (PostingKind::Deposit | PostingKind::Withdrawal | PostingKind::Transfer, _) => {
                Accounts::lock(tx, &numbers, 2).await?
            }
            (PostingKind::TransferOut, Some(receiver)) => {
                // Nobody is asked for money that could not be paid back here.
                let (mut accounts, _) = Accounts::lock(tx, &[payer], 0).await?;
                let back = accounts.get(payer).and_then(|account| account.kept_minor(Act::ReversalIn));
                back.map_err(Failure::Refused)?;
                let asked =
                    recalls::ask(tx, self.principal, self.posting, receiver, self.text, self.key).await?;
                return Outcome::json(asked.status(), &asked);
            }
            _ => {
                let detail = format!("a {kind} cannot be reversed; only cash in or out and a transfer can");
                return Err(Failure::refused(Code::NotReversible, detail));
            }
        };
        let taken = if kind == PostingKind::Withdrawal {
            Leg::house(CASH, Money::new(-amount.minor, amount.currency))
        } else {
            let who_got_it = accounts.get(receiver.unwrap_or(payer));
            who_got_it.and_then(|account| account.reverse_out(amount.minor)).map_err(Failure::Refused)?
        };
        let given = if kind == PostingKind::Deposit {
            Leg::house(CASH, amount)
        } else {
            accounts.get(payer).map_err(Failure::Refused)?.reverse_in(amount.minor)?
        };
        let legs = vec![taken, given];
        let own = self.account.to_string();
        let draft = Draft::new(Uuid::now_v7(), PostingKind::Reversal, &own, amount, self.text);
        let (key, reverses) = (Some(self.key.to_owned()), Some(self.posting));
        // As if it had not been: interest, too.
        let value_day = Some(row.try_get("value_day")?);
        let receipt = Receipt::of(&draft);
        page.post(tx, vec![Draft { key, reverses, value_day, legs, ..draft }]).await?;
        tx.query(REVERSED, &[&self.posting]).await?;
        Outcome::json(receipt.status(), &receipt)
    }
}

/// Reverses a deposit, a withdrawal or a transfer. Once. It counts for interest from the day the reversed posting does. For a
/// transfer to another unit, that unit is asked for the money, and refuses if it is gone: `recall` of the transfer's posting
/// tells.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/postings/{posting}/reversal", tag = "postings",
    request_body = ReversalRequest,
    params(
        ("account" = String, Path, description = "Account number"),
        ("posting" = String, Path, description = "Id of a posting with an entry in the account"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Reversed by this posting", body = Receipt),
        (status = 202, description = "Another unit is asked: look at the transfer's posting. Or an officer's order that waits for another one", body = Accepted),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn reverse(
    access: Access,
    Path((account, posting)): Path<(String, String)>,
    write: Write<ReversalRequest>,
) -> Result<Reply, Rejection> {
    let text = input::text(&write.body.text)?;
    let account = input::own_account(&access, &account)?;
    let posting = input::posting(&posting)?;
    let task = Task::Reversal { account, posting, text: text.to_owned() };
    Ok(access.order(&write.key, task).await?)
}
