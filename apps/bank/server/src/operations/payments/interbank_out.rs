//! Outgoing interbank payments: resent until their status is final, then settled or returned exactly once.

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
use crate::ledger::internal_accounts::{CLEARING, NOSTRO};
use crate::ledger::locking::LockedAccounts;
use crate::ledger::posting::{PostingKind, PostingState};
use crate::ledger::writer::{Leg, NewPosting};

/// Maximum payments per message.
const MESSAGE_PAYMENTS_MAX: i64 = 200;
/// ISO 20022 code of the Chinese clearing system (CNAPS).
const SYSTEM: &str = "CNP";

/// Payments due for sending. No backoff reaches ten minutes, so a later time means that the clock was set
/// back.
macro_rules! due {
    () => {
        "payments_out WHERE next_attempt <= now() OR next_attempt > now() + interval '10 minutes'"
    };
}

const DUE: &str = concat!("SELECT FROM ", due!(), " LIMIT 1");
/// Exponential backoff from 2 s to about 8 minutes.
const CLAIM: &str = concat!(
    "WITH due AS (
        UPDATE payments_out SET attempts = attempts + 1,
            next_attempt = now() + interval '2 seconds' * 2 ^ least(attempts, 8)
        WHERE posting IN (SELECT posting FROM ",
    due!(),
    " ORDER BY next_attempt LIMIT $1)
        RETURNING posting, bank, creditor_account, creditor, end_to_end_id
    )
    SELECT due.*, account, customers.name, amount_minor, postings.currency, text
    FROM due JOIN postings USING (posting) JOIN accounts USING (account) JOIN customers USING (customer)
    ORDER BY posting"
);
const OUTGOING: &str = "
    SELECT state, account, amount_minor, currency, text FROM postings
    WHERE posting = $1 AND kind = 'payment_out' FOR NO KEY UPDATE";
const END: &str = "UPDATE postings SET state = $2, reason = $3 WHERE posting = $1";
const STOP_RETRIES: &str = "UPDATE payments_out SET next_attempt = NULL WHERE posting = $1";

struct Claim<'a> {
    code: &'a str,
}

impl TransactionBody for Claim<'_> {
    type Output = Vec<Transfer>;
    async fn run(&self, tx: &Transaction) -> Result<Vec<Transfer>, Failure> {
        let day = now_in_china().date();
        let rows = tx.query(CLAIM, &[&MESSAGE_PAYMENTS_MAX]).await?;
        rows.iter().map(|row| transfer(row, self.code, day)).collect()
    }
}

/// Claims due payments and returns their messages. The claim commits after the payments and waits for the
/// same replicas, so no payment is sent that a failover could lose.
pub(crate) async fn claim(unit: &UnitContext, code: &str) -> Result<Vec<Vec<u8>>, Failure> {
    if !unit.read(&Due).await? {
        return Ok(Vec::new());
    }
    let transfers = unit.write(&Claim { code }).await?;
    Ok(if transfers.is_empty() { Vec::new() } else { encode(transfers, code) })
}

/// Encodes one message for all payments or, if that fails, one each, so that an invalid payment does not
/// block the rest.
fn encode(transfers: Vec<Transfer>, code: &str) -> Vec<Vec<u8>> {
    let all = message(transfers, code);
    if let Ok(written) = pacs008::write(&all) {
        return vec![written];
    }
    let encode_one = |transfer: Transfer| {
        let payment = transfer.transaction_id.clone();
        let written = pacs008::write(&message(vec![transfer], code));
        written.inspect_err(|faults| tracing::error!(?payment, %faults, "a payment cannot be written")).ok()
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

/// Checks for due payments without the cost of a commit.
struct Due;

impl TransactionBody for Due {
    type Output = bool;
    async fn run(&self, tx: &Transaction) -> Result<bool, Failure> {
        Ok(tx.query_opt(DUE, &[]).await?.is_some())
    }
}

fn transfer(row: &Row, code: &str, day: Date) -> Result<Transfer, Failure> {
    let text: String = row.try_get("text")?;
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
        remittance: Some(text).filter(|text| !text.trim().is_empty()).into_iter().collect(),
    })
}

/// Applies the final statuses of a `pacs.002`.
pub(crate) async fn settle_all(unit: &UnitContext, report: &Report) -> Result<(), Failure> {
    if report.transfers.is_empty() {
        // An earlier delivery may have executed some of the payments, so only per-payment statuses count.
        tracing::error!(status = ?report.status, reasons = ?report.reasons, "a whole payment message was rejected");
    }
    for transfer in &report.transfers {
        let payment = transfer.transaction_id.as_deref().and_then(|id| Uuid::try_parse(id).ok());
        let Some(payment) = payment else {
            tracing::error!(id = ?transfer.transaction_id, "status report for an unknown payment");
            continue;
        };
        let status = match transfer.outcome.status {
            Status::Settled => FinalStatus::Settled,
            Status::Rejected => FinalStatus::Rejected(reason(&transfer.outcome)),
            // Not final; another report follows.
            _ => continue,
        };
        unit.write(&Settle { payment, status }).await?;
    }
    Ok(())
}

fn reason(outcome: &Outcome) -> String {
    match outcome.reasons.first().and_then(|reason| reason.code.as_ref()) {
        Some(CodeChoice::Code(code) | CodeChoice::Proprietary(code)) => code.clone(),
        None => "NARR".into(),
    }
}

/// The final status of a payment.
#[derive(Debug, Clone, PartialEq, Eq)]
enum FinalStatus {
    Settled,
    Rejected(String),
}

impl FinalStatus {
    fn state(&self) -> PostingState {
        match self {
            Self::Settled => PostingState::Completed,
            Self::Rejected(_) => PostingState::Reversed,
        }
    }
}

struct Settle {
    payment: Uuid,
    status: FinalStatus,
}

impl TransactionBody for Settle {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        let Some(row) = tx.query_opt(OUTGOING, &[&self.payment]).await? else {
            tracing::error!(payment = %self.payment, "status report for an unknown payment");
            return Ok(());
        };
        let state = PostingState::parse(row.try_get("state")?)?;
        if state != PostingState::InTransit {
            if state != self.status.state() {
                // The first status stands; the conflict needs manual reconciliation.
                tracing::error!(payment = %self.payment, %state, end = ?self.status, "conflicting final statuses for a payment");
            }
            return Ok(());
        }
        self.book(tx, &row).await?;
        let reason = match &self.status {
            FinalStatus::Settled => None,
            FinalStatus::Rejected(reason) => Some(reason),
        };
        tx.query(END, &[&self.payment, &self.status.state().as_str(), &reason]).await?;
        tx.query(STOP_RETRIES, &[&self.payment]).await.map(drop)
    }
}

impl Settle {
    /// Moves the amount out of the clearing account, to the nostro account or back to the payer.
    async fn book(&self, tx: &Transaction, row: &Row) -> Result<(), Failure> {
        if let FinalStatus::Rejected(_) = self.status {
            return returns::post_return(tx, self.payment).await;
        }
        let amount = Money::new(row.try_get("amount_minor")?, currency_of(row)?);
        let (account, text) = (row.try_get("account")?, row.try_get("text")?);
        let draft = NewPosting::new(Uuid::now_v7(), PostingKind::PaymentSettled, account, amount, text);
        let cleared = Leg::internal(CLEARING, Money::new(-amount.minor, amount.currency));
        let legs = vec![cleared, Leg::internal(NOSTRO, amount)];
        let (_, mut writer) = LockedAccounts::lock(tx, &[], 2).await?;
        writer.post(tx, vec![NewPosting { peer: Some(self.payment), legs, ..draft }]).await
    }
}
