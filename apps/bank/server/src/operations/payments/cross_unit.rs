//! Completes transfers between units. Both sides post through `in_transit`, so each unit's ledger always balances.

use dujiang_bank_domain::Money;
use dujiang_sdk::{Code, Failure, Message, MessageOutcome, Transaction};
use uuid::Uuid;

use super::returns;
use crate::common::errors::internal_error;
use crate::common::input;
use crate::engine::instruction::{CREDIT_MESSAGE, CreditMessage};
use crate::ledger::internal_accounts::{BANK, IN_TRANSIT, LEGACY_SETTLEMENT};
use crate::ledger::locking::LockedAccounts;
use crate::ledger::posting::{PostingKind, PostingState};
use crate::ledger::usage::read_conditions;
use crate::ledger::writer::{Leg, NewPosting};

const OUTGOING: &str = "
    SELECT state FROM postings WHERE posting = $1 AND kind = 'transfer_out' FOR NO KEY UPDATE";
const COMPLETE: &str = "UPDATE postings SET state = 'completed' WHERE posting = $1";
const REVERSE: &str = "UPDATE postings SET state = 'reversed', reason = $2 WHERE posting = $1";

/// In the payee's unit: credits a cross-unit transfer.
pub(crate) async fn receive(tx: &Transaction, message: &Message) -> Result<(), Failure> {
    // An unknown kind is retried, not rejected: an instance of a newer release may understand it.
    if message.kind != CREDIT_MESSAGE {
        return Err(Failure::not_executed(Code::UnitUnavailable, format!("unknown kind {:?}", message.kind)));
    }
    let credit: CreditMessage = serde_json::from_value(message.payload.clone())
        .map_err(|error| Failure::not_executed(Code::UnitUnavailable, error.to_string()))?;
    let number = input::account(&message.to).map_err(Failure::Rejected)?;
    let amount = credit.amount;
    let (mut accounts, mut writer) = LockedAccounts::lock(tx, &[number], 2).await?;
    read_conditions(tx, &mut accounts, &mut writer, 0).await?;
    let account = accounts.get(number).map_err(Failure::Rejected)?;
    account.require_currency(amount.currency).map_err(Failure::Rejected)?;
    let leg = account.credit(amount.minor).map_err(Failure::Rejected)?;
    let draft =
        NewPosting::new(Uuid::now_v7(), PostingKind::TransferIn, &number.to_string(), amount, &credit.text);
    let legs = vec![Leg::internal(IN_TRANSIT, Money::new(-amount.minor, amount.currency)), leg];
    writer.post(tx, vec![NewPosting { peer: Some(message.id), legs, ..draft }]).await
}

/// In the payer's unit: completes or returns the transfer.
pub(crate) async fn settle(
    tx: &Transaction,
    message: &Message,
    outcome: &MessageOutcome,
) -> Result<(), Failure> {
    let row = tx.query_one(OUTGOING, &[&message.id]).await?;
    if PostingState::parse(row.try_get("state")?)? != PostingState::InTransit {
        return Err(Failure::internal("a message is settled twice"));
    }
    match outcome {
        MessageOutcome::Applied => tx.query(COMPLETE, &[&message.id]).await.map(drop),
        MessageOutcome::External => {
            post_legacy_arrival(tx, message).await?;
            tx.query(COMPLETE, &[&message.id]).await.map(drop)
        }
        MessageOutcome::Rejected { code, .. } => {
            returns::post_return(tx, message.id).await?;
            tx.query(REVERSE, &[&message.id, &code.as_str()]).await.map(drop)
        }
    }
}

/// Books the receiving side of a transfer that the legacy system has credited.
async fn post_legacy_arrival(tx: &Transaction, message: &Message) -> Result<(), Failure> {
    let CreditMessage { amount, text, .. } =
        serde_json::from_value(message.payload.clone()).map_err(|error| internal_error(&error))?;
    let draft = NewPosting::new(Uuid::now_v7(), PostingKind::TransferIn, BANK, amount, &text);
    let legs = vec![
        Leg::internal(IN_TRANSIT, Money::new(-amount.minor, amount.currency)),
        Leg::general(LEGACY_SETTLEMENT.to_owned(), amount),
    ];
    let (_, mut writer) = LockedAccounts::lock(tx, &[], 2).await?;
    writer.post(tx, vec![NewPosting { peer: Some(message.id), legs, ..draft }]).await
}
