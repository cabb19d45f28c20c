//! Incoming interbank payments: each is credited exactly once or permanently rejected, and reported in a
//! `pacs.002`.

use dujiang_bank_domain::messages::common::Agent;
use dujiang_bank_domain::messages::pacs008::{self, Transfer, Transfers};
use dujiang_bank_domain::messages::status::{OriginalMessage, Outcome as PaymentStatus, Report};
use dujiang_bank_domain::messages::{DateWindow, MessageErrors};
use dujiang_bank_domain::{AccountNumber, BankCode, Money};
use dujiang_sdk::{
    Code, Failure, Problem, RequestKey, StoredResponse, Transaction, TransactionBody, UnitContext,
};
use uuid::Uuid;

use super::status::payment_status;
use crate::clearing::iso20022::{BankIdentity, deterministic_id, domestic_number, message_header, narrative};
use crate::common::clock::now_in_china;
use crate::common::input;
use crate::engine::instruction::{InstructionResult, Receipt};
use crate::ledger::details::PaymentDetails;
use crate::ledger::internal_accounts::NOSTRO;
use crate::ledger::locking::LockedAccounts;
use crate::ledger::posting::{PostingKind, PostingState};
use crate::ledger::usage::read_conditions;
use crate::ledger::writer::{Leg, NewPosting};

/// Deduplicates by posting, because idempotency records expire; and by UETR, because a resent payment can name its bank differently
/// or lack the `TxId`.
const CREDITED: &str = "
    SELECT posting, (account, amount_minor, currency) = ($3::text, $4::bigint, $5::text) AS is_same FROM postings
    WHERE posting = coalesce((SELECT posting FROM postings WHERE peer_posting = $1), (SELECT posting FROM payments_in WHERE uetr = $2))";
/// Another bank may take its cut-off before this one.
const IS_EARLY: &str = "SELECT $1::date > due_through() + 1";
const PAYER: &str = "
    INSERT INTO payments_in (posting, bank, transaction_id, debtor_account, debtor, end_to_end_id, uetr)
    VALUES ($1, $2, $3, $4, $5, $6, $7)";

/// Parses a `pacs.008`.
pub(crate) fn read(message: &[u8]) -> Result<Transfers, MessageErrors> {
    pacs008::read(message, DateWindow::on(now_in_china().date()))
}

/// Processes a message that [`read`] has parsed, and returns the status report. After an error, retry; completed credits remain.
pub(crate) async fn credit_all(
    unit: &UnitContext,
    bank: &BankIdentity,
    message: &[u8],
    parsed: Result<Transfers, MessageErrors>,
) -> Result<Vec<u8>, Failure> {
    let unwritable =
        |faults: MessageErrors| Failure::internal(format!("cannot write the status report: {faults}"));
    let payments = match parsed {
        Ok(payments) => payments,
        Err(faults) => {
            let original = OriginalMessage::peek(message, pacs008::NAME);
            return Report::rejection(message_header(), original, &faults)
                .write_pacs002()
                .map_err(unwritable);
        }
    };
    let mut statuses = Vec::with_capacity(payments.transfers.len());
    for transfer in &payments.transfers {
        statuses.push(credit(unit, bank, transfer).await?);
    }
    let mut statuses = statuses.into_iter();
    let missing = || payment_status(Err(Failure::internal("a payment has no outcome").into_problem()));
    let report = Report::to_bank(message_header(), &payments, |_| statuses.next().unwrap_or_else(missing));
    report.write_pacs002().map_err(unwritable)
}

async fn credit(
    unit: &UnitContext,
    bank: &BankIdentity,
    transfer: &Transfer,
) -> Result<PaymentStatus, Failure> {
    let credit = match Credit::of(unit, bank, transfer) {
        Ok(credit) => credit,
        Err(problem) => return Ok(payment_status(Err(problem))),
    };
    // Client keys cannot contain a space, so this cannot collide with one.
    let key = format!("{} {}", pacs008::NAME, credit.payment.simple());
    let amount = transfer.amount.to_string();
    let key = RequestKey::new(key, &[credit.to.to_string().as_bytes(), amount.as_bytes()]);
    let reply = match unit.once(&key, &credit).await {
        Ok(reply) => reply,
        Err(Failure::Rejected(problem)) if problem.code == Code::IdempotencyKeyReused => {
            return Ok(payment_status(Err(problem)));
        }
        Err(failure) => return Err(failure),
    };
    let malformed =
        |error: serde_json::Error| Failure::internal(format!("malformed recorded outcome: {error}"));
    let body = reply.outcome.body();
    let outcome = if reply.outcome.status() < 400 {
        Ok(serde_json::from_str::<Receipt>(body).map_err(malformed)?)
    } else {
        Err(serde_json::from_str::<Problem>(body).map_err(malformed)?)
    };
    Ok(payment_status(Ok(InstructionResult { outcome, replayed: reply.replayed })))
}

struct Credit<'a> {
    /// Stable ID used for deduplication.
    payment: Uuid,
    to: AccountNumber,
    transfer: &'a Transfer,
}

impl<'a> Credit<'a> {
    fn of(unit: &UnitContext, bank: &BankIdentity, transfer: &'a Transfer) -> Result<Self, Problem> {
        let detail = "a payment needs a TxId or UETR for deduplication";
        let payment = id(transfer).ok_or_else(|| Problem::new(Code::RequestInvalid, detail))?;
        if bank.is(&transfer.creditor_agent) != Some(true) {
            return Err(Problem::new(BankCode::CreditorBankInvalid, "CdtrAgt does not name this bank"));
        }
        let to = input::account(domestic_number(&transfer.creditor_account))?;
        if !unit.unit().owns(to.slot()) {
            return Err(Problem::new(
                Code::UnitMoved,
                format!(
                    "the account is in another unit; send the message to /v1/accounts/{to}/pacs.008 as well"
                ),
            ));
        }
        Ok(Self { payment, to, transfer })
    }
}

/// Derives a stable ID from the debtor's bank and its transaction ID.
fn id(transfer: &Transfer) -> Option<Uuid> {
    Some(deterministic_id(&[&bank_id(&transfer.debtor_agent), transaction_id(transfer)?]))
}

fn transaction_id(transfer: &Transfer) -> Option<&String> {
    transfer.transaction_id.as_ref().or(transfer.uetr.as_ref())
}

/// A bank's clearing member ID, BIC or LEI.
fn bank_id(agent: &Agent) -> String {
    let member = agent.clearing.as_ref().map(|clearing| clearing.member.clone());
    member.or_else(|| agent.bic.clone()).or_else(|| agent.lei.clone()).unwrap_or_default()
}

impl TransactionBody for Credit<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let (kind, state) = (PostingKind::PaymentIn, PostingState::Completed);
        let (Transfer { amount, uetr, settled_on, .. }, to) = (self.transfer, self.to.to_string());
        let currency = amount.currency.code();
        if let Some(row) =
            tx.query_opt(CREDITED, &[&self.payment, uetr, &to, &amount.minor, &currency]).await?
        {
            if !row.try_get::<_, bool>("is_same")? {
                return Err(Failure::Rejected(RequestKey::reused()));
            }
            let receipt = Receipt { posting: row.try_get("posting")?, kind, state };
            return StoredResponse::json(receipt.status(), &receipt);
        }
        if tx.query_one(IS_EARLY, &[settled_on]).await?.try_get(0)? {
            let detail = format!("the settlement date {settled_on} is later than the next business day");
            return Err(Failure::rejected(BankCode::DayRejected, detail));
        }
        let amount = *amount;
        let (mut accounts, mut writer) = LockedAccounts::lock(tx, &[self.to], 2).await?;
        read_conditions(tx, &mut accounts, &mut writer, 0).await?;
        let account = accounts.get(self.to).map_err(Failure::Rejected)?;
        account.require_holder(self.transfer.creditor.name.as_deref()).map_err(Failure::Rejected)?;
        account.require_currency(amount.currency).map_err(Failure::Rejected)?;
        let leg = account.credit(amount.minor).map_err(Failure::Rejected)?;
        let text = narrative(&self.transfer.remittance);
        let details = Some(Box::new(PaymentDetails {
            remittance: self.transfer.remittance.clone(),
            ..PaymentDetails::default()
        }));
        let draft = NewPosting::new(Uuid::now_v7(), kind, &to, amount, &text);
        let receipt = Receipt { posting: draft.posting, kind, state };
        let legs = vec![Leg::internal(NOSTRO, Money::new(-amount.minor, amount.currency)), leg];
        writer.post(tx, vec![NewPosting { peer: Some(self.payment), details, legs, ..draft }]).await?;
        let Transfer { debtor_agent, debtor_account, debtor, end_to_end_id, .. } = self.transfer;
        let (bank, debtor) = (bank_id(debtor_agent), debtor.name.as_deref().unwrap_or_default());
        let number = debtor_account.id.number();
        let reference = transaction_id(self.transfer);
        tx.query(PAYER, &[&receipt.posting, &bank, &reference, &number, &debtor, end_to_end_id, uetr])
            .await?;
        StoredResponse::json(receipt.status(), &receipt)
    }
}
