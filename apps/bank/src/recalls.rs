//! Reversals of transfers across units: the unit that got the money is asked for it, by a message.
//!
//! There it is taken from the account and put in transit, or that is refused because it is gone; here, once the outcome is
//! known, it is paid back. Both are reversals: of the `transfer_in` there, and of the `transfer_out` here. Each counts for
//! interest from when the posting does that it reverses.

use dujiang_routing::AccountNumber;
use dujiang_sdk::{Code, Failure, Message, MessageOutcome, Transaction};
use dujiang_types::Money;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::accounts::{currency_of, number_of};
use crate::engine::Receipt;
use crate::ledger::{Accounts, Draft, IN_TRANSIT, Leg, PostingKind, PostingState, words};
use crate::policy::Principal;
use crate::policy::lookup::Delegation;
use crate::suspense;

/// The kind of the message.
pub(crate) const RECALL: &str = "recall";

const ASK: &str = "INSERT INTO recalls (recall, posting, idempotency_key) VALUES ($1, $2, $3)";
const LATEST: &str = "
    SELECT recall, state, reason FROM recalls WHERE posting = $1 ORDER BY recall DESC LIMIT 1";
const PENDING: &str = "
    SELECT posting, idempotency_key FROM recalls WHERE recall = $1 AND state = 'pending' FOR NO KEY UPDATE";
const END: &str = "UPDATE recalls SET state = $2, reason = $3 WHERE recall = $1";
const ARRIVED: &str = "
    SELECT posting, state, account, amount_minor, currency, value_day FROM postings
    WHERE peer_posting = $1 FOR NO KEY UPDATE";
const SENT: &str = "
    SELECT account, amount_minor, currency, value_day FROM postings WHERE posting = $1 FOR NO KEY UPDATE";
const REVERSED: &str = "UPDATE postings SET state = 'reversed' WHERE posting = $1";

words! {
    /// Where a recall stands.
    pub(crate) RecallState {
        /// The other unit has not answered yet.
        Pending = "pending",
        /// The money came back.
        Done = "done",
        /// It did not.
        Refused = "refused",
    }
}

/// How it stands with a transfer that was asked back from another unit.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Recall {
    /// The reversal; there is such a posting once the money is back.
    posting: Uuid,
    /// Where it stands.
    state: RecallState,
    /// Why it was refused, as a problem's code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

/// What the other unit is told.
#[derive(Debug, Serialize, Deserialize)]
struct Asked {
    /// The `transfer_out`.
    transfer: Uuid,
    text: String,
    requester: Delegation,
}

/// Asks for a transfer that has arrived, whose row is locked.
pub(crate) async fn ask(
    tx: &Transaction,
    principal: &Principal,
    transfer: Uuid,
    to: AccountNumber,
    text: &str,
    key: &str,
) -> Result<Receipt, Failure> {
    let latest = latest(tx, transfer).await?;
    if latest.is_some_and(|recall| recall.state == RecallState::Pending) {
        return Err(Failure::refused(
            Code::NotReversible,
            "the other unit has been asked and has not answered yet",
        ));
    }
    let recall = Uuid::now_v7();
    tx.query(ASK, &[&recall, &transfer, &key]).await?;
    let asked =
        serde_json::to_value(Asked { transfer, text: text.to_owned(), requester: Delegation::of(principal) })
            .map_err(|error| Failure::internal(error.to_string()))?;
    tx.send(recall, &to.to_string(), RECALL, &asked).await?;
    Ok(Receipt { posting: recall, kind: PostingKind::Reversal, state: PostingState::InTransit })
}

/// The latest recall of a transfer.
pub(crate) async fn latest(tx: &Transaction, transfer: Uuid) -> Result<Option<Recall>, Failure> {
    let Some(row) = tx.query_opt(LATEST, &[&transfer]).await? else { return Ok(None) };
    let state = RecallState::parse(row.try_get("state")?)?;
    Ok(Some(Recall { posting: row.try_get("recall")?, state, reason: row.try_get("reason")? }))
}

/// The unit that got the money: takes it from the account, as its owner could, or refuses.
pub(crate) async fn receive(tx: &Transaction, message: &Message) -> Result<(), Failure> {
    let asked: Asked = serde_json::from_value(message.payload.clone())
        .map_err(|error| Failure::not_done(Code::UnitUnavailable, error.to_string()))?;
    let row = tx.query_opt(ARRIVED, &[&asked.transfer]).await?;
    let row =
        row.ok_or_else(|| Failure::refused(Code::PostingNotFound, "the transfer has not arrived here"))?;
    if PostingState::parse(row.try_get("state")?)? == PostingState::Reversed {
        return Err(Failure::refused(Code::NotReversible, "it is reversed already"));
    }
    let arrived: Uuid = row.try_get("posting")?;
    let account = number_of(row.try_get("account")?)?;
    if !asked.requester.reaches(tx, account).await? {
        let detail = "the payee belongs to another member; a channel of the centre can recall the transfer";
        return Err(Failure::refused(Code::NotReversible, detail));
    }
    let amount = Money::new(row.try_get("amount_minor")?, currency_of(&row)?);
    let (mut accounts, mut page) = Accounts::lock(tx, &[account], 2).await?;
    let debit = accounts.get(account).and_then(|account| account.reverse_out(amount.minor));
    let legs = vec![debit.map_err(Failure::Refused)?, Leg::house(IN_TRANSIT, amount)];
    let own = account.to_string();
    let draft = Draft::new(Uuid::now_v7(), PostingKind::Reversal, &own, amount, &asked.text);
    let (reverses, value_day) = (Some(arrived), Some(row.try_get("value_day")?));
    page.post(tx, vec![Draft { reverses, value_day, legs, ..draft }]).await?;
    tx.query(REVERSED, &[&arrived]).await.map(drop)
}

/// The unit that had sent it, once the outcome is known: pays it back, or takes note that it is gone.
pub(crate) async fn settle(
    tx: &Transaction,
    message: &Message,
    outcome: &MessageOutcome,
) -> Result<(), Failure> {
    let pending = tx.query_opt(PENDING, &[&message.id]).await?;
    let pending = pending.ok_or_else(|| Failure::internal("a recall is settled twice"))?;
    if let MessageOutcome::Refused { code, .. } = outcome {
        let (state, reason) = (RecallState::Refused.as_str(), code.as_str());
        return tx.query(END, &[&message.id, &state, &Some(reason)]).await.map(drop);
    }
    let transfer: Uuid = pending.try_get("posting")?;
    let row = tx.query_one(SENT, &[&transfer]).await?;
    let account = number_of(row.try_get("account")?)?;
    let amount = Money::new(row.try_get("amount_minor")?, currency_of(&row)?);
    let (mut accounts, mut page) = Accounts::lock(tx, &[account], 2).await?;
    let credit = suspense::bring_back(tx, &mut accounts, account, amount, message.id).await?;
    let legs = vec![Leg::house(IN_TRANSIT, Money::new(-amount.minor, amount.currency)), credit];
    let asked: Asked = serde_json::from_value(message.payload.clone())
        .map_err(|error| Failure::internal(format!("our own message: {error}")))?;
    let own = account.to_string();
    let draft = Draft::new(message.id, PostingKind::Reversal, &own, amount, &asked.text);
    let (key, reverses) = (Some(pending.try_get("idempotency_key")?), Some(transfer));
    let value_day = Some(row.try_get("value_day")?);
    page.post(tx, vec![Draft { key, reverses, value_day, legs, ..draft }]).await?;
    tx.query(REVERSED, &[&transfer]).await?;
    tx.query(END, &[&message.id, &RecallState::Done.as_str(), &None::<&str>]).await.map(drop)
}
