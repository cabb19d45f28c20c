//! Completes transfers between units. Both sides post through `in_transit`, so each unit's ledger always balances.

use std::collections::HashSet;

use dujiang_bank_domain::{AccountNumber, Money};
use dujiang_sdk::{Code, Failure, Message, MessageOutcome, Problem, Transaction, Unit};
use serde::Deserialize as _;
use uuid::Uuid;

use super::returns;
use crate::common::errors::internal_error;
use crate::common::input;
use crate::engine::instruction::{CREDIT_MESSAGE, CreditMessage};
use crate::ledger::details::PaymentDetails;
use crate::ledger::internal_accounts::{BANK, IN_TRANSIT, LEGACY_SETTLEMENT};
use crate::ledger::locking::LockedAccounts;
use crate::ledger::posting::{PostingKind, PostingState};
use crate::ledger::usage::read_conditions;
use crate::ledger::writer::{Leg, NewPosting};

const OUTGOING: &str = "
    SELECT state FROM postings WHERE posting = $1 AND kind = 'transfer_out' FOR NO KEY UPDATE";
const COMPLETE: &str = "UPDATE postings SET state = 'completed' WHERE posting = $1";
const COMPLETE_ALL: &str = "
    UPDATE postings SET state = 'completed'
    WHERE posting = ANY(ARRAY(SELECT unnest($1::uuid[]))) AND kind = 'transfer_out' AND state = 'in_transit' RETURNING 1";
const REVERSE: &str = "UPDATE postings SET state = 'reversed', reason = $2 WHERE posting = $1";

/// In the payee's unit: credits a cross-unit transfer.
pub(crate) async fn receive(tx: &Transaction, message: &Message) -> Result<(), Failure> {
    // An unknown kind is retried, not rejected: an instance of a newer release may understand it.
    if message.kind != CREDIT_MESSAGE {
        return Err(Failure::not_executed(
            Code::UnitUnavailable,
            format!("unknown kind {:?}", message.kind),
        ));
    }

    let credit: CreditMessage = serde_json::from_value(message.payload.clone())
        .map_err(|error| Failure::not_executed(Code::UnitUnavailable, error.to_string()))?;
    let number = input::resolved_account(&message.to).map_err(Failure::Rejected)?;
    let (mut accounts, mut writer) = LockedAccounts::lock(tx, &[number], 2).await?;
    read_conditions(tx, &mut accounts, &mut writer, 0).await?;

    let posting = arrival(&mut accounts, message.id, number, &credit).map_err(Failure::Rejected)?;
    writer.post(tx, vec![posting]).await
}

fn arrival(
    accounts: &mut LockedAccounts,
    id: Uuid,
    to: AccountNumber,
    credit: &CreditMessage,
) -> Result<NewPosting, Problem> {
    let account = accounts.get(to)?;
    let amount = credit.amount;
    account.require_holder(credit.details.creditor.as_deref())?;
    account.require_currency(amount.currency)?;

    let legs = vec![
        Leg::internal(IN_TRANSIT, Money::new(-amount.minor, amount.currency)),
        account.credit(amount.minor)?,
    ];
    let draft = NewPosting::new(
        Uuid::now_v7(),
        PostingKind::TransferIn,
        &to.to_string(),
        amount,
        &credit.text,
    );

    let details = PaymentDetails {
        debtor_account: Some(credit.from.clone()),
        creditor: None,
        ..credit.details.clone()
    };
    Ok(NewPosting {
        peer: Some(id),
        details: Some(Box::new(details)),
        legs,
        ..draft
    })
}

/// The account that a message credits, unless it is of another kind or names a legacy number.
pub(crate) fn payee(message: &Message) -> Option<AccountNumber> {
    message
        .to
        .parse()
        .ok()
        .filter(|_| message.kind == CREDIT_MESSAGE)
}

/// In the payees' unit: credits many transfers with one lock statement and one write.
pub(crate) async fn receive_batch(
    tx: &Transaction,
    unit: &Unit,
    messages: &[&Message],
) -> Result<Vec<Option<MessageOutcome>>, Failure> {
    let parse = |message: &&Message| {
        let to = payee(message).filter(|to| unit.owns(to.slot()))?;
        Some((
            message.id,
            to,
            CreditMessage::deserialize(&message.payload).ok()?,
        ))
    };
    let credits: Vec<_> = messages.iter().map(parse).collect();
    let numbers: Vec<AccountNumber> = credits.iter().flatten().map(|(_, to, _)| *to).collect();
    let (mut accounts, mut writer) =
        LockedAccounts::lock_any(tx, &numbers, 2 * numbers.len()).await?;

    read_conditions(tx, &mut accounts, &mut writer, 0).await?;
    let fenced = accounts.fenced().collect::<HashSet<_>>();
    let mut postings = Vec::with_capacity(numbers.len());
    let decide = |credit: Option<_>| {
        let (id, to, credit) = credit.filter(|(_, to, _)| !fenced.contains(to))?;
        Some(match arrival(&mut accounts, id, to, &credit) {
            Ok(posting) => {
                postings.push(posting);
                MessageOutcome::Applied
            }
            Err(problem) => MessageOutcome::Rejected {
                code: problem.code,
                detail: problem.detail,
            },
        })
    };

    let outcomes = credits.into_iter().map(decide).collect();
    if !postings.is_empty() {
        writer.post(tx, postings).await?;
    }

    Ok(outcomes)
}

/// In the payers' unit: completes transfers that were credited.
pub(crate) async fn complete(tx: &Transaction, messages: &[&Message]) -> Result<(), Failure> {
    let ids: Vec<Uuid> = messages.iter().map(|message| message.id).collect();
    if tx.query(COMPLETE_ALL, &[&ids]).await?.len() == ids.len() {
        Ok(())
    } else {
        Err(Failure::internal("a message is settled twice"))
    }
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
            tx.query(REVERSE, &[&message.id, &code.as_str()])
                .await
                .map(drop)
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

    writer
        .post(
            tx,
            vec![NewPosting {
                peer: Some(message.id),
                legs,
                ..draft
            }],
        )
        .await
}
