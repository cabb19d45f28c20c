//! Completes transfers between units.
//!
//! Payer and payee are in different databases, so one transaction cannot change both accounts. Each side therefore
//! posts against the internal account `in_transit`, and each unit's ledger always balances:
//!
//! 1. The payer's unit debits the payer, and adds a message to its outbox in the same transaction.
//! 2. The payee's unit credits the payee at most once for that message, or rejects the credit.
//! 3. The payer's unit learns the outcome. After a rejection, it refunds the payer.
//!
//! For example, Li in unit-1 sends 100 yuan to Wang in unit-2 at 10:00:00. unit-1 debits Li, credits `in_transit` and
//! responds with 202. At 10:00:01, unit-2 debits `in_transit` and credits Wang. If the message is delivered again,
//! unit-2 finds its posting and credits nothing.

use std::collections::HashMap;

use dujiang_bank_domain::{AccountNumber, Money};
use dujiang_sdk::{Code, Failure, Message, MessageOutcome, Problem, Transaction};
use jiff::civil::Date;
use tokio_postgres::Row;
use uuid::Uuid;

use super::returns;
use crate::common::errors::internal_error;
use crate::common::input;
use crate::common::rows::currency_of;
use crate::engine::instruction::{CREDIT_MESSAGE, CreditMessage};
use crate::ledger::details::PaymentDetails;
use crate::ledger::internal_accounts::{BANK, IN_TRANSIT, LEGACY_SETTLEMENT};
use crate::ledger::locking::LockedAccounts;
use crate::ledger::posting::{PostingKind, SENT};
use crate::ledger::usage::read_conditions;
use crate::ledger::writer::{Leg, NewPosting};
use crate::subledgers::loan_corrections::recollect;

const OUTGOING: &str = "
    SELECT state FROM postings WHERE posting = $1 AND kind = 'transfer_out' FOR NO KEY UPDATE";
/// Selects the value date nearest to `$2` that a credit to the account `$1` can have on the open day `$3`. The payer's
/// unit has checked the date against its own open day, which can differ.
const VALUE_DAY: &str = "
    SELECT least(greatest($2::date, opened_on, $3::date - 92), $3::date + 31) FROM accounts WHERE account = $1";
const REVERSE: &str = "UPDATE postings SET state = 'reversed', reason = $2 WHERE posting = $1";

/// Selects the existing credits of the transfers `$1`. [`CreditedTransfers::from_rows`] decodes the rows.
pub(crate) const CREDITED: &str = "
    SELECT peer_posting, amount_minor, currency FROM postings WHERE peer_posting = ANY(ARRAY(SELECT unnest($1::uuid[])))";

/// The amounts of the transfers that this unit has already credited, by transfer ID. A batch writes no inbox record for
/// a credit, so the credit's posting is the only evidence.
pub(crate) struct CreditedTransfers(HashMap<Uuid, Money>);

impl CreditedTransfers {
    pub(crate) fn from_rows(rows: &[Row]) -> Result<Self, Failure> {
        let mut amounts = HashMap::new();
        for row in rows {
            amounts.insert(
                row.try_get("peer_posting")?,
                Money::new(row.try_get("amount_minor")?, currency_of(row)?),
            );
        }
        Ok(Self(amounts))
    }

    /// Returns whether the transfer is already credited. Fails if the transfer was credited with another amount,
    /// because then neither completing nor refunding it would be right.
    pub(crate) fn contains(&self, transfer: Uuid, amount: Money) -> Result<bool, Failure> {
        match self.0.get(&transfer) {
            Some(credited) if *credited != amount => Err(Failure::internal(format!(
                "transfer {transfer} was credited with another amount"
            ))),
            credited => Ok(credited.is_some()),
        }
    }

    pub(crate) fn insert(&mut self, transfer: Uuid, amount: Money) {
        self.0.insert(transfer, amount);
    }
}

/// Runs in the payee's unit: credits a transfer that another unit has sent. A transfer that is already credited has no
/// further effect. A rejection, such as for a closed account, makes the payer's unit refund the payer.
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

    let transfers = vec![message.id];
    let credited = tx.query(CREDITED, &[&transfers]).await?;
    if CreditedTransfers::from_rows(&credited)?.contains(message.id, credit.amount)? {
        return Ok(());
    }

    read_conditions(tx, &mut accounts, &mut writer, 0).await?;

    let mut posting =
        arrival(&mut accounts, message.id, number, &credit).map_err(Failure::Rejected)?;
    let Some(requested) = credit.details.value_day else {
        return writer.post(tx, vec![posting]).await;
    };

    let today = writer.day();
    let row = tx
        .query_one(VALUE_DAY, &[&message.to, &requested, &today])
        .await?;
    let value_day: Date = row.try_get(0)?;
    posting.value_day = Some(value_day);
    writer.post(tx, vec![posting]).await?;
    if value_day < today {
        recollect(tx, number, value_day).await?;
    }

    Ok(())
}

/// Builds the posting that credits a transfer from another unit, and updates the payee's balance in memory. A rejection
/// leaves the balance unchanged.
pub(crate) fn arrival(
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
        value_day: None,
        ..credit.details.clone()
    };
    Ok(NewPosting {
        peer: Some(id),
        details: Some(Box::new(details)),
        legs,
        ..draft
    })
}

/// Runs in the payer's unit when the outcome of a transfer's message is known. Refunds the payer if the payee's side
/// rejected the transfer, and books it against the settlement account if the legacy system credited it. A transfer that
/// another unit credited needs no change.
pub(crate) async fn settle(
    tx: &Transaction,
    message: &Message,
    outcome: &MessageOutcome,
) -> Result<(), Failure> {
    let row = tx.query_one(OUTGOING, &[&message.id]).await?;
    if row.try_get::<_, &str>("state")? != SENT {
        return Err(Failure::internal("a message is settled twice"));
    }

    match outcome {
        MessageOutcome::Applied => Ok(()),
        MessageOutcome::External => post_legacy_arrival(tx, message).await,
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
