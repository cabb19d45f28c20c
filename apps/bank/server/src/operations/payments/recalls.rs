//! Recalls: reversals of transfers between units.
//!
//! The payee's unit reverses its `transfer_in` into the transit account, or rejects the recall. On success
//! the payer's unit reverses its `transfer_out`. Each reversal has the value date of its original.

use dujiang_bank_domain::{AccountNumber, BankCode, Money};
use dujiang_sdk::{Code, Failure, Message, MessageOutcome, Transaction};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use super::suspense;
use crate::common::errors::internal_error;
use crate::common::rows::{currency_of, parse_account_number, text_enum};
use crate::engine::instruction::Receipt;
use crate::ledger::internal_accounts::IN_TRANSIT;
use crate::ledger::locking::LockedAccounts;
use crate::ledger::posting::{PostingKind, PostingState};
use crate::ledger::writer::{Leg, NewPosting};
use crate::policy::lookup::Delegation;
use crate::policy::principal::Principal;

/// Message kind.
pub(crate) const RECALL_MESSAGE: &str = "recall";

const INSERT: &str = "INSERT INTO recalls (recall, posting, idempotency_key) VALUES ($1, $2, $3)";
const LATEST: &str = "
    SELECT recall, state, reason FROM recalls WHERE posting = $1 ORDER BY recall DESC LIMIT 1";
const PENDING: &str = "
    SELECT posting, idempotency_key FROM recalls WHERE recall = $1 AND state = 'pending' FOR NO KEY UPDATE";
const END: &str = "UPDATE recalls SET state = $2, reason = $3 WHERE recall = $1";
/// The credit of a transfer, which is the transfer itself if it was local before a split.
const ARRIVED: &str = "
    SELECT posting, state, CASE kind WHEN 'transfer' THEN to_account ELSE account END AS account, amount_minor, currency, value_day
    FROM postings WHERE peer_posting = $1 OR posting = $1 AND kind = 'transfer' FOR NO KEY UPDATE";
const HAS_OPEN_GAP: &str = "SELECT has_open_gap()";
const SENT: &str = "
    SELECT account, amount_minor, currency, value_day FROM postings WHERE posting = $1 FOR NO KEY UPDATE";
const REVERSED: &str = "UPDATE postings SET state = 'reversed' WHERE posting = $1";

text_enum! {
    /// The state of a recall.
    pub(crate) RecallState {
        /// Awaiting the payee's unit.
        Pending = "pending",
        /// The funds were returned.
        Done = "done",
        /// The payee's unit rejected the recall.
        Rejected = "rejected",
    }
}

/// The recall of a cross-unit transfer.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Recall {
    /// ID of the reversal posting, which exists once the funds are returned.
    posting: Uuid,
    /// Current state.
    state: RecallState,
    /// Error code of the rejection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

/// The message to the payee's unit.
#[derive(Debug, Serialize, Deserialize)]
struct RecallMessage {
    /// The `transfer_out`.
    transfer: Uuid,
    text: String,
    requester: Delegation,
}

/// Recalls a completed transfer. The caller has locked its posting.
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
        return Err(Failure::rejected(
            BankCode::NotReversible,
            "a recall of this transfer is already pending",
        ));
    }

    let recall = Uuid::now_v7();
    tx.query(INSERT, &[&recall, &transfer, &key]).await?;

    let request = serde_json::to_value(RecallMessage {
        transfer,
        text: text.to_owned(),
        requester: Delegation::of(principal),
    })
    .map_err(|error| internal_error(&error))?;
    tx.send(recall, &to.to_string(), RECALL_MESSAGE, &request)
        .await?;

    Ok(Receipt {
        posting: recall,
        kind: PostingKind::Reversal,
        state: PostingState::InTransit,
    })
}

/// The latest recall of a transfer.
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

/// In the payee's unit: debits the payee, subject to funds and blocks.
pub(crate) async fn receive(tx: &Transaction, message: &Message) -> Result<(), Failure> {
    let request: RecallMessage = serde_json::from_value(message.payload.clone())
        .map_err(|error| Failure::not_executed(Code::UnitUnavailable, error.to_string()))?;
    let row = tx.query_opt(ARRIVED, &[&request.transfer]).await?;
    let row = row.ok_or_else(|| {
        Failure::rejected(
            BankCode::PostingNotFound,
            "the transfer has not arrived here",
        )
    })?;

    if PostingState::parse(row.try_get("state")?)? == PostingState::Reversed {
        return Err(Failure::rejected(
            BankCode::NotReversible,
            "the transfer is already reversed",
        ));
    }

    if tx.query_one(HAS_OPEN_GAP, &[]).await?.try_get(0)? {
        let detail = "a restore may have lost debits of the payee; recall the transfer once that gap is closed";
        return Err(Failure::rejected(BankCode::NotReversible, detail));
    }

    let arrived: Uuid = row.try_get("posting")?;
    let account = parse_account_number(row.try_get("account")?)?;
    if !request.requester.reaches(tx, account).await? {
        let detail =
            "the payee belongs to another member; a channel of the centre can recall the transfer";
        return Err(Failure::rejected(BankCode::NotReversible, detail));
    }

    let amount = Money::new(row.try_get("amount_minor")?, currency_of(&row)?);
    let (mut accounts, mut writer) = LockedAccounts::lock(tx, &[account], 2).await?;
    let debit = accounts
        .get(account)
        .and_then(|account| account.reverse_out(amount.minor));
    let legs = vec![
        debit.map_err(Failure::Rejected)?,
        Leg::internal(IN_TRANSIT, amount),
    ];

    let own = account.to_string();
    let draft = NewPosting::new(
        Uuid::now_v7(),
        PostingKind::Reversal,
        &own,
        amount,
        &request.text,
    );
    let reverses = Some(arrived);
    let value_day = Some(row.try_get("value_day")?);
    writer
        .post(
            tx,
            vec![NewPosting {
                reverses,
                value_day,
                legs,
                ..draft
            }],
        )
        .await?;

    tx.query(REVERSED, &[&arrived]).await.map(drop)
}

/// In the payer's unit: refunds the payer or records the rejection.
pub(crate) async fn settle(
    tx: &Transaction,
    message: &Message,
    outcome: &MessageOutcome,
) -> Result<(), Failure> {
    let pending = tx.query_opt(PENDING, &[&message.id]).await?;
    let pending = pending.ok_or_else(|| Failure::internal("a recall is settled twice"))?;
    if let MessageOutcome::Rejected { code, .. } = outcome {
        let state = RecallState::Rejected.as_str();
        let reason = code.as_str();
        return tx
            .query(END, &[&message.id, &state, &Some(reason)])
            .await
            .map(drop);
    }

    let transfer: Uuid = pending.try_get("posting")?;
    let row = tx.query_one(SENT, &[&transfer]).await?;
    let account = parse_account_number(row.try_get("account")?)?;
    let amount = Money::new(row.try_get("amount_minor")?, currency_of(&row)?);
    let (mut accounts, mut writer) = LockedAccounts::lock(tx, &[account], 2).await?;
    let credit =
        suspense::credit_or_suspend(tx, &mut accounts, account, amount, message.id).await?;
    let legs = vec![
        Leg::internal(IN_TRANSIT, Money::new(-amount.minor, amount.currency)),
        credit,
    ];

    let request: RecallMessage = serde_json::from_value(message.payload.clone())
        .map_err(|error| Failure::internal(format!("malformed recall message: {error}")))?;
    let own = account.to_string();
    let draft = NewPosting::new(
        message.id,
        PostingKind::Reversal,
        &own,
        amount,
        &request.text,
    );

    let key = Some(pending.try_get("idempotency_key")?);
    let reverses = Some(transfer);
    let value_day = Some(row.try_get("value_day")?);
    writer
        .post(
            tx,
            vec![NewPosting {
                key,
                reverses,
                value_day,
                legs,
                ..draft
            }],
        )
        .await?;
    tx.query(REVERSED, &[&transfer]).await?;

    tx.query(
        END,
        &[&message.id, &RecallState::Done.as_str(), &None::<&str>],
    )
    .await
    .map(drop)
}
