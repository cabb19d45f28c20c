//! Recalls: reversals of transfers between units.
//!
//! The payee may already have spent the money, so the payer is refunded only after the payee is debited:
//!
//! 1. The payer's unit records a pending recall, and sends a message to the payee's unit.
//! 2. The payee's unit reverses its `transfer_in` into the transit account, or rejects the recall.
//! 3. On success, the payer's unit reverses its `transfer_out`.
//!
//! Each reversal normally has the value date of its original. For example, Li in unit-1 sent 100 yuan to Wang in unit-2
//! at 09:00, and an officer recalls the transfer at 11:00. If Wang can pay 100 yuan, unit-2 debits Wang and unit-1 then
//! credits Li. Otherwise the recall is rejected, and no balance changes.

use dujiang_bank_domain::{AccountNumber, BankCode, Money};
use dujiang_sdk::{Code, Failure, Message, MessageOutcome, Transaction};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use super::suspense;
use crate::common::errors::internal_error;
use crate::common::rows::{parse_account_number, text_enum};
use crate::engine::instruction::Receipt;
use crate::ledger::account::LockedAccount;
use crate::ledger::internal_accounts::IN_TRANSIT;
use crate::ledger::locking::LockedAccounts;
use crate::ledger::originals::Original;
use crate::ledger::posting::{PostingKind, PostingState};
use crate::ledger::value_dated::require_cover;
use crate::ledger::writer::{Leg, NewPosting};
use crate::policy::lookup::Delegation;
use crate::policy::principal::Principal;
use crate::subledgers::loan_corrections::{accepts_back_valued_credit, recollect};

/// The kind of the inter-unit message that carries a [`RecallMessage`].
pub(crate) const RECALL_MESSAGE: &str = "recall";

const INSERT: &str = "INSERT INTO recalls (recall, posting, idempotency_key) VALUES ($1, $2, $3)";
const LATEST: &str = "
    SELECT recall, state, reason FROM (SELECT * FROM recalls WHERE posting = $1 OFFSET 0) AS recalls ORDER BY recall DESC LIMIT 1";
const FIND: &str = "SELECT state, idempotency_key FROM recalls WHERE recall = $1";
const END: &str = "UPDATE recalls SET state = $2, reason = $3 WHERE recall = $1";
pub(crate) const HAS_OPEN_GAP: &str = "SELECT has_open_gap()";
const REVERSED: &str = "UPDATE postings SET state = 'reversed' WHERE posting = $1";

const ALREADY_REVERSED: &str = "the transfer is already reversed";

text_enum! {
    /// The progress of a recall, which is a request to take back a transfer to another unit: pending, done or rejected.
    pub(crate) RecallState {
        /// The payee's unit has been asked to take the transfer back, and its answer has not been applied yet.
        Pending = "pending",
        /// The payee was debited, and the transfer's amount was refunded.
        Done = "done",
        /// The payee's unit refused to take the transfer back, so the payer gets no refund.
        Rejected = "rejected",
    }
}

/// A request to take back a transfer to another unit, with its progress.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Recall {
    /// ID of the reversal posting, which exists once the funds are returned.
    posting: Uuid,
    /// Whether the recall is still pending, has returned the funds, or was rejected by the payee's unit.
    state: RecallState,
    /// The error code with which the payee's unit rejected the recall; absent unless it was rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

/// The message that asks the payee's unit to reverse the credit of a transfer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RecallMessage {
    /// The ID of the recalled transfer's `transfer_out` posting.
    pub(crate) transfer: Uuid,
    text: String,
    requester: Delegation,
}

impl RecallMessage {
    pub(crate) fn new(principal: &Principal, transfer: Uuid, text: &str) -> Self {
        Self {
            transfer,
            text: text.to_owned(),
            requester: Delegation::of(principal),
        }
    }

    /// In the payee's unit: builds the posting that reverses the transfer's `credit`, and debits the payee in memory. A
    /// rejection leaves the balance unchanged.
    pub(crate) fn debit(
        &self,
        credit: &Original,
        payee: &mut LockedAccount,
        has_open_gap: bool,
    ) -> Result<NewPosting, Failure> {
        let not_reversible = |detail: &str| Err(Failure::rejected(BankCode::NotReversible, detail));
        if credit.state == PostingState::Reversed {
            return not_reversible(ALREADY_REVERSED);
        }
        if has_open_gap {
            return not_reversible(
                "a restore or a failover may have lost debits of the payee; recall the transfer once that gap is closed",
            );
        }
        if !self.requester.reaches(&payee.owner) {
            return not_reversible(
                "the payee belongs to another member; a channel of the centre can recall the transfer",
            );
        }

        let debit = payee
            .reverse_out(credit.amount.minor)
            .map_err(Failure::Rejected)?;
        let legs = [debit, Leg::internal(IN_TRANSIT, credit.amount)];
        Ok(credit.reversal(Uuid::now_v7(), &payee.number.to_string(), &self.text, legs))
    }

    /// In the payer's unit: builds the posting that reverses the `transfer` and refunds the payer. The posting takes
    /// the ID and the idempotency key of the recall.
    pub(crate) fn refund(
        &self,
        recall: Uuid,
        key: &str,
        transfer: &Original,
        credit: Leg,
    ) -> NewPosting {
        let amount = transfer.amount;
        let debit = Leg::internal(IN_TRANSIT, Money::new(-amount.minor, amount.currency));

        NewPosting {
            key: Some(key.to_owned()),
            ..transfer.reversal(
                recall,
                &transfer.parties.account,
                &self.text,
                [debit, credit],
            )
        }
    }
}

pub(crate) fn already_pending() -> Failure {
    Failure::rejected(
        BankCode::NotReversible,
        "a recall of this transfer is already pending",
    )
}

/// Builds the receipt that answers a request to take back a transfer to another unit: a reversal with the recall's ID,
/// still in transit until the payee's unit has decided.
pub(crate) fn receipt(recall: Uuid) -> Receipt {
    Receipt {
        posting: recall,
        kind: PostingKind::Reversal,
        state: PostingState::InTransit,
    }
}

/// Records a pending recall of a completed transfer, and queues the message to the payee's unit. The caller must have
/// locked the transfer's posting.
pub(crate) async fn request_recall(
    tx: &Transaction,
    principal: &Principal,
    transfer: Uuid,
    to: AccountNumber,
    text: &str,
    key: &str,
) -> Result<Receipt, Failure> {
    let latest = latest(tx, transfer).await?;
    if latest.is_some_and(|recall| recall.state == RecallState::Pending) {
        return Err(already_pending());
    }

    let recall = Uuid::now_v7();
    tx.query(INSERT, &[&recall, &transfer, &key]).await?;

    let request = serde_json::to_value(RecallMessage::new(principal, transfer, text))
        .map_err(|error| internal_error(&error))?;
    tx.send(recall, &to.to_string(), RECALL_MESSAGE, &request)
        .await?;

    Ok(receipt(recall))
}

/// Reads the most recent attempt to take back a transfer to another unit (a recall), with its state; `None` if the
/// transfer was never recalled.
pub(crate) async fn latest(tx: &Transaction, transfer: Uuid) -> Result<Option<Recall>, Failure> {
    let Some(row) = tx.query_opt(LATEST, &[&transfer]).await? else {
        return Ok(None);
    };

    let state = RecallState::parse(row.try_get("state")?)?;
    Ok(Some(Recall {
        posting: row.try_get("recall")?,
        state,
        reason: row.try_get("reason")?,
    }))
}

/// Runs in the payee's unit: handles a request to take back a transfer by reversing its credit. Rejects the request if,
/// for example, the transfer has not arrived, the payee lacks the funds, or a block forbids the debit.
pub(crate) async fn receive(tx: &Transaction, message: &Message) -> Result<(), Failure> {
    let request: RecallMessage = serde_json::from_value(message.payload.clone())
        .map_err(|error| Failure::not_executed(Code::UnitUnavailable, error.to_string()))?;
    let credit = Original::lock_credit(tx, request.transfer)
        .await?
        .ok_or_else(|| {
            Failure::rejected(
                BankCode::PostingNotFound,
                "the transfer has not arrived here",
            )
        })?;
    let number = match &credit.parties.to_account {
        Some(payee) if credit.kind == PostingKind::Transfer => parse_account_number(payee)?,
        _ => credit.parties.ordering()?,
    };

    let has_open_gap = tx.query_one(HAS_OPEN_GAP, &[]).await?.try_get(0)?;
    let (mut accounts, mut writer) = LockedAccounts::lock(tx, &[number], 2).await?;
    let payee = accounts.get(number).map_err(Failure::Rejected)?;
    let posting = request.debit(&credit, payee, has_open_gap)?;

    writer.post(tx, vec![posting]).await?;
    require_cover(tx, payee, credit.value_day, writer.day()).await?;
    tx.query(REVERSED, &[&credit.posting]).await.map(drop)
}

/// Runs in the payer's unit when the payee's unit has decided a request to take back a transfer (a recall). Refunds the
/// payer if the payee was debited, and otherwise records the rejection.
pub(crate) async fn settle(
    tx: &Transaction,
    message: &Message,
    outcome: &MessageOutcome,
) -> Result<(), Failure> {
    let request: RecallMessage = serde_json::from_value(message.payload.clone())
        .map_err(|error| Failure::internal(format!("malformed recall message: {error}")))?;
    let transfer = Original::lock(tx, request.transfer)
        .await?
        .ok_or_else(|| Failure::internal("the posting of a recalled transfer is missing"))?;
    let (state, reason) = match outcome {
        MessageOutcome::Rejected { code, .. } => (RecallState::Rejected, Some(code.as_str())),
        _ => (RecallState::Done, None),
    };

    let recall = tx.query_one(FIND, &[&message.id]).await?;
    match RecallState::parse(recall.try_get("state")?)? {
        RecallState::Pending => {}
        // A batch refunds before the outbox records the delivery.
        earlier if earlier == state => return Ok(()),
        // A restore of the payee's unit has replayed the debit from that refund, without its inbox row.
        RecallState::Done if matches!(outcome, MessageOutcome::Rejected { detail, .. } if detail == ALREADY_REVERSED) =>
        {
            return Ok(());
        }
        _ => return Err(Failure::internal("a recall has two different outcomes")),
    }

    if state == RecallState::Done {
        let payer = transfer.parties.ordering()?;
        let (mut accounts, mut writer) = LockedAccounts::lock(tx, &[payer], 2).await?;
        let credit =
            suspense::credit_or_suspend(tx, &mut accounts, payer, transfer.amount, message.id)
                .await?;
        let mut refund = request.refund(
            message.id,
            recall.try_get("idempotency_key")?,
            &transfer,
            credit,
        );

        // The payee is already debited. If the payer's past cannot change, the refund has today's value date.
        let is_earlier = transfer.value_day < writer.day();
        let is_back_valued =
            is_earlier && accepts_back_valued_credit(tx, payer, transfer.value_day).await?;
        if is_earlier && !is_back_valued {
            refund.value_day = None;
        }

        writer.post(tx, vec![refund]).await?;
        tx.query(REVERSED, &[&transfer.posting]).await?;

        if is_back_valued {
            recollect(tx, payer, transfer.value_day).await?;
        }
    }

    tx.query(END, &[&message.id, &state.as_str(), &reason])
        .await
        .map(drop)
}
