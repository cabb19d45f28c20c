//! Outgoing interbank payments: resent until their status is final, then settled or returned exactly once.
//!
//! A payment message or its status report can be lost, so a payment passes these steps:
//!
//! 1. The transaction that debits the payer credits the account `clearing`, and queues the payment.
//! 2. [`claim`] selects the due payments for sending, and schedules each for another attempt.
//! 3. [`settle_all`] applies a final status: a settled amount moves to the account `nostro`, and a rejected amount
//!    returns to the payer.
//!
//! For example, a payment of 300 yuan is sent at 10:00:00, and the message is lost. The payment is sent again a few
//! seconds later with the same `TxId`, and is reported as settled. A second report of that status posts nothing.

use dujiang_bank_domain::Money;
use dujiang_bank_domain::messages::common::{Account, Agent, ChargeBearer, CodeChoice};
use dujiang_bank_domain::messages::pacs008::{self, Method, Settlement, Transfer, Transfers};
use dujiang_bank_domain::messages::status::{Outcome, Report, Status};
use dujiang_sdk::{Failure, Transaction, TransactionBody, UnitContext};
use jiff::civil::Date;
use tokio_postgres::Row;
use uuid::Uuid;

use super::returns;
use crate::clearing::iso20022::{message_header, party};
use crate::common::clock::now_in_china;
use crate::common::rows::currency_of;
use crate::ledger::details::PaymentDetails;
use crate::ledger::internal_accounts::{CLEARING, NOSTRO};
use crate::ledger::locking::LockedAccounts;
use crate::ledger::posting::{PostingKind, PostingState};
use crate::ledger::writer::{Leg, NewPosting};

/// The maximum number of outgoing payments in one `pacs.008` message to the clearing system.
pub(crate) const MESSAGE_PAYMENTS_MAX: usize = 200;
/// ISO 20022 code of the Chinese clearing system (CNAPS).
const SYSTEM: &str = "CNP";

/// The SQL table and condition for the payments that are due for sending. A payment whose next attempt is more than ten
/// minutes ahead is due too: no backoff is that long, so the clock must have been set back.
macro_rules! due {
    () => {
        "payments_out WHERE next_attempt <= now() OR next_attempt > now() + interval '10 minutes'"
    };
}

const DUE: &str = concat!("SELECT FROM ", due!(), " LIMIT 1");
/// Selects up to `$1` due payments for sending, and schedules their next attempt with an exponential backoff from 2 s
/// to about 8 minutes. A payment that is no longer in transit is never sent, and leaves the queue.
///
/// The update may have waited for a row that [`END`] had locked. PostgreSQL then checks only the update's own condition
/// again, and not the subquery, so that condition must exclude an ended payment too.
const CLAIM: &str = concat!(
    "WITH due AS (
        UPDATE payments_out SET attempts = attempts + 1,
            next_attempt = (SELECT now() + interval '2 seconds' * 2 ^ least(attempts, 8)
                FROM postings WHERE postings.posting = payments_out.posting AND state = 'in_transit')
        WHERE next_attempt IS NOT NULL AND posting = ANY(ARRAY(SELECT posting FROM ",
    due!(),
    " ORDER BY next_attempt LIMIT $1))
        RETURNING posting, bank, creditor_account, creditor, end_to_end_id
    )
    SELECT due.*, account, customers.name, amount_minor, postings.currency, text, details
    FROM due JOIN postings USING (posting) JOIN accounts USING (account) JOIN customers USING (customer)
    WHERE postings.state = 'in_transit' ORDER BY posting"
);
/// Sets the final state `$2` and the reason `$3` on each of the payments `$1` that is still in transit, and stops
/// resending these payments.
const END: &str = "
    WITH ended AS (
        UPDATE postings SET state = $2, reason = $3
        WHERE posting = ANY(ARRAY(SELECT unnest($1::uuid[]))) AND kind = 'payment_out' AND state = 'in_transit'
        RETURNING posting, account, amount_minor, currency, text
    ), stopped AS (
        UPDATE payments_out SET next_attempt = NULL WHERE posting = ANY(ARRAY(SELECT posting FROM ended))
    )
    SELECT * FROM ended";
const CONFLICTING: &str = "
    SELECT payment FROM unnest($1::uuid[]) AS payment
    WHERE NOT EXISTS (SELECT FROM postings WHERE posting = payment AND kind = 'payment_out' AND state = $2 OFFSET 0)";

struct Claim<'a> {
    code: &'a str,
}

impl TransactionBody for Claim<'_> {
    type Output = Vec<Transfer>;
    async fn run(&self, tx: &Transaction) -> Result<Vec<Transfer>, Failure> {
        let day = now_in_china().date();
        let rows = tx
            .query(
                CLAIM,
                &[&i64::try_from(MESSAGE_PAYMENTS_MAX).unwrap_or(i64::MAX)],
            )
            .await?;

        rows.iter()
            .map(|row| transfer(row, self.code, day))
            .collect()
    }
}

/// Selects the outgoing payments that are due for sending, and schedules their next attempt. Returns their count, and
/// the `pacs.008` messages for the caller to send. `code` is this bank's clearing code.
///
/// This transaction commits after the payments and waits for the same replicas, so no payment is sent that a failover
/// could lose.
pub(crate) async fn claim(
    unit: &UnitContext,
    code: &str,
) -> Result<(usize, Vec<Vec<u8>>), Failure> {
    if !unit.read(&Due).await? {
        return Ok((0, Vec::new()));
    }

    let transfers = unit.write(&Claim { code }).await?;
    Ok((
        transfers.len(),
        if transfers.is_empty() {
            Vec::new()
        } else {
            encode(transfers, code)
        },
    ))
}

/// Encodes all payments in one `pacs.008` message. If that fails, encodes one message per payment, so that an invalid
/// payment does not block the others.
fn encode(transfers: Vec<Transfer>, code: &str) -> Vec<Vec<u8>> {
    let all = message(transfers, code);
    if let Ok(written) = pacs008::write(&all) {
        return vec![written];
    }

    let encode_one = |transfer: Transfer| {
        let payment = transfer.transaction_id.clone();
        let written = pacs008::write(&message(vec![transfer], code));
        written
            .inspect_err(|faults| tracing::error!(?payment, %faults, "a payment cannot be written"))
            .ok()
    };

    all.transfers.into_iter().filter_map(encode_one).collect()
}

fn message(transfers: Vec<Transfer>, code: &str) -> Transfers {
    let stamp = message_header();
    Transfers {
        message_id: stamp.message_id,
        created: stamp.created,
        settlement: Settlement {
            method: Method::Clearing,
            account: None,
            clearing_system: Some(CodeChoice::Code(SYSTEM.into())),
        },
        payment_type: None,
        instructing_agent: Some(Agent::cnaps(code)),
        instructed_agent: None,
        transfers,
        rejected: Vec::new(),
    }
}

/// A read-only query that returns true if any outgoing interbank payment is due for sending. It avoids the cost of a
/// commit while there is nothing to send.
struct Due;

impl TransactionBody for Due {
    type Output = bool;
    async fn run(&self, tx: &Transaction) -> Result<bool, Failure> {
        Ok(tx.query_opt(DUE, &[]).await?.is_some())
    }
}

fn transfer(row: &Row, code: &str, day: Date) -> Result<Transfer, Failure> {
    Ok(Transfer {
        instruction_id: None,
        end_to_end_id: row.try_get("end_to_end_id")?,
        // Without hyphens, to fit ISO 20022's 35 characters.
        transaction_id: Some(row.try_get::<_, Uuid>("posting")?.simple().to_string()),
        uetr: None,
        clearing_reference: None,
        payment_type: None,
        amount: Money::new(row.try_get("amount_minor")?, currency_of(row)?),
        settled_on: day,
        priority: None,
        accepted: None,
        instructed: None,
        charge_bearer: ChargeBearer::Shared,
        charges: Vec::new(),
        instructing_agent: None,
        instructed_agent: None,
        intermediary: None,
        ultimate_debtor: None,
        initiating_party: None,
        debtor: party(row.try_get("name")?),
        debtor_account: Account::proprietary(row.try_get::<_, String>("account")?),
        debtor_agent: Agent::cnaps(code),
        creditor_agent: Agent::cnaps(row.try_get::<_, String>("bank")?),
        creditor: party(row.try_get("creditor")?),
        creditor_account: Account::proprietary(row.try_get::<_, String>("creditor_account")?),
        ultimate_creditor: None,
        purpose: None,
        remittance: PaymentDetails::from_row(row)?.remittance,
    })
}

/// Applies a `pacs.002` status report from the clearing system to the bank's outgoing payments: completes the settled
/// payments, and refunds the rejected payments to their payers. Statuses that are not final are ignored, and a repeated
/// report posts nothing.
pub(crate) async fn settle_all(unit: &UnitContext, report: &Report) -> Result<(), Failure> {
    if report.transfers.is_empty() {
        // An earlier delivery may have executed some of the payments, so only per-payment statuses count.
        tracing::error!(status = ?report.status, reasons = ?report.reasons, "a whole payment message was rejected");
    }

    let mut settled = Vec::new();
    for transfer in &report.transfers {
        let payment = transfer
            .transaction_id
            .as_deref()
            .and_then(|id| Uuid::try_parse(id).ok());
        let Some(payment) = payment else {
            tracing::error!(id = ?transfer.transaction_id, "status report for an unknown payment");
            continue;
        };

        match transfer.outcome.status {
            Status::Settled => settled.push(payment),
            Status::Rejected => {
                unit.write(&Return {
                    payment,
                    reason: reason(&transfer.outcome),
                })
                .await?;
            }
            // Not final; another report follows.
            _ => {}
        }
    }

    if settled.is_empty() {
        Ok(())
    } else {
        unit.write(&Settle(settled)).await
    }
}

fn reason(outcome: &Outcome) -> String {
    match outcome
        .reasons
        .first()
        .and_then(|reason| reason.code.as_ref())
    {
        Some(CodeChoice::Code(code) | CodeChoice::Proprietary(code)) => code.clone(),
        None => "NARR".into(),
    }
}

/// Gives the final `state` to each of `payments` that is still in transit, and returns the rows of these payments. Logs
/// an error for a payment that is unknown or already has a different final state.
async fn end(
    tx: &Transaction,
    payments: &[Uuid],
    state: PostingState,
    reason: Option<&str>,
) -> Result<Vec<Row>, Failure> {
    let ended = tx
        .query(END, &[&payments, &state.as_str(), &reason])
        .await?;
    if ended.len() < payments.len() {
        for row in tx.query(CONFLICTING, &[&payments, &state.as_str()]).await? {
            // The first status stands; the conflict needs manual reconciliation.
            let payment: Uuid = row.try_get(0)?;
            tracing::error!(%payment, %state, "the payment is unknown, or already has another final status");
        }
    }

    Ok(ended)
}

/// Moves the amounts of settled payments from the clearing account to the nostro account.
struct Settle(Vec<Uuid>);

impl TransactionBody for Settle {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        let mut postings = Vec::with_capacity(self.0.len());
        for row in end(tx, &self.0, PostingState::Completed, None).await? {
            let amount = Money::new(row.try_get("amount_minor")?, currency_of(&row)?);
            let account = row.try_get("account")?;
            let text = row.try_get("text")?;
            let draft = NewPosting::new(
                Uuid::now_v7(),
                PostingKind::PaymentSettled,
                account,
                amount,
                text,
            );

            let cleared = Leg::internal(CLEARING, Money::new(-amount.minor, amount.currency));
            let legs = vec![cleared, Leg::internal(NOSTRO, amount)];
            postings.push(NewPosting {
                peer: Some(row.try_get("posting")?),
                legs,
                ..draft
            });
        }

        if postings.is_empty() {
            return Ok(());
        }

        let (_, mut writer) = LockedAccounts::lock(tx, &[], 2 * postings.len()).await?;
        writer.post(tx, postings).await
    }
}

/// Moves the amount of a rejected payment from the clearing account back to the payer.
struct Return {
    payment: Uuid,
    reason: String,
}

impl TransactionBody for Return {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        if end(
            tx,
            &[self.payment],
            PostingState::Reversed,
            Some(&self.reason),
        )
        .await?
        .is_empty()
        {
            return Ok(());
        }
        returns::post_return(tx, self.payment).await
    }
}
