//! `camt.053.001.08`: bank-to-customer statements. Unbalanced statements are rejected on read and write.

mod read;
mod schema;
mod summary;
mod write;

use jiff::civil::Date;

use crate::messages::common::{Account, Agent, CodeChoice, Party, Remittance};
use crate::messages::date_time::IsoDateTime;
use crate::messages::error::{MessageError, MessageErrorCode, Scope};
use crate::money::Money;

pub use read::read;
pub use schema::SCHEMA;
pub use write::write;

/// The XML namespace that identifies a `camt.053.001.08` bank statement.
pub const NAMESPACE: &str = "urn:iso:std:iso:20022:tech:xsd:camt.053.001.08";

/// A booked end-of-day balance; negative if overdrawn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Balance {
    /// The account's booked balance; negative if the account is overdrawn.
    pub amount: Money,
    /// Balance date.
    pub day: Date,
}

/// ISO 20022 bank transaction code, such as `PMNT` `RCDT` `DMCT`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionCode {
    /// The first and broadest level of the transaction code, such as `PMNT` for payments or `ACMT` for account
    /// management.
    pub domain: String,
    /// The second level of the transaction code, such as `RCDT` for received credit transfers.
    pub family: String,
    /// The third and most specific level of the transaction code, such as `DMCT` for domestic credit transfers.
    pub subfamily: String,
}

impl TransactionCode {
    /// A code from its three parts.
    pub fn new(domain: &str, family: &str, subfamily: &str) -> Self {
        Self {
            domain: domain.into(),
            family: family.into(),
            subfamily: subfamily.into(),
        }
    }
}

/// Transaction details of an entry (`TxDtls`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Details {
    /// The ID that the sender of the payment instruction gave to it, for use between the sender and the next party
    /// (`InstrId`).
    pub instruction_id: Option<String>,
    /// The reference that the paying customer gave to the payment, and that every bank passes on unchanged
    /// (`EndToEndId`).
    pub end_to_end_id: Option<String>,
    /// The unique end-to-end transaction reference (UETR): a UUID that identifies the payment at every bank that
    /// handles it.
    pub uetr: Option<String>,
    /// The ID that the first bank in the payment chain gave to the transaction (`TxId`).
    pub transaction_id: Option<String>,
    /// The party that made the payment (`Dbtr`).
    pub debtor: Option<Party>,
    /// The account from which the payment was made (`DbtrAcct`).
    pub debtor_account: Option<Account>,
    /// The party that received the payment (`Cdtr`).
    pub creditor: Option<Party>,
    /// The account to which the payment was made (`CdtrAcct`).
    pub creditor_account: Option<Account>,
    /// The reason for the payment, as a code or proprietary text (`Purp`).
    pub purpose: Option<CodeChoice>,
    /// The information that tells the creditor what the payment is for, such as an invoice number (`RmtInf`).
    pub remittance: Remittance,
    /// The reason for which the payment was returned (`RtrInf/Rsn`), if this entry is a return.
    pub return_reason: Option<CodeChoice>,
}

/// A statement entry (`Ntry`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Entry reference, unique within the statement.
    pub reference: Option<String>,
    /// Amount, positive for credit.
    pub amount: Money,
    /// True if the entry reverses an earlier entry (`RvslInd`).
    pub reversal: bool,
    /// Booking date.
    pub booked_on: Date,
    /// The day from which the entry counts for interest (`ValDt`).
    pub value_on: Date,
    /// The reference that the bank which keeps the account gives to the entry (the account servicer reference). This
    /// bank uses the posting ID.
    pub servicer_reference: Option<String>,
    /// The ISO 20022 classification of the entry, such as a received domestic credit transfer (`BkTxCd`).
    pub code: TransactionCode,
    /// The references, parties and purpose of the payment behind this entry (`TxDtls`), if given.
    pub details: Option<Details>,
    /// Additional information, at most 500 characters.
    pub info: Option<String>,
}

/// A statement of one account in one currency.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Statement {
    /// Statement ID.
    pub id: String,
    /// Electronic sequence number per account, from 1; at most 15 digits.
    pub sequence: Option<u64>,
    /// Creation time.
    pub created: Option<IsoDateTime>,
    /// Statement period, inclusive.
    pub period: Option<(IsoDateTime, IsoDateTime)>,
    /// The account whose entries the statement lists.
    pub account: Account,
    /// Account owner.
    pub owner: Option<Party>,
    /// The bank that keeps the account (`Svcr`).
    pub servicer: Option<Agent>,
    /// Opening booked balance (`OPBD`).
    pub opening: Balance,
    /// Closing booked balance (`CLBD`).
    pub closing: Balance,
    /// Entries in booking order.
    pub entries: Vec<Entry>,
}

/// A `camt.053` message (`BkToCstmrStmt`), in which a bank sends one or more account statements to a customer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Statements {
    /// Message ID.
    pub message_id: String,
    /// Creation time.
    pub created: IsoDateTime,
    /// One or more statements.
    pub statements: Vec<Statement>,
}

impl Statement {
    /// Checks that opening balance plus entries equals closing balance, in one currency.
    fn check_balance(&self, path: &str) -> Result<(), MessageError> {
        let currency = self.opening.amount.currency;
        let violation = |code, detail| MessageError {
            path: path.to_owned(),
            code,
            detail,
            scope: Scope::Message,
        };
        let amounts = self.entries.iter().map(|entry| entry.amount);
        let of_account = self.account.currency.unwrap_or(currency);

        let others = amounts
            .clone()
            .chain([self.closing.amount])
            .map(|amount| amount.currency);
        if let Some(other) = others.chain([of_account]).find(|other| *other != currency) {
            let detail = format!("a {currency} statement contains {other}");
            return Err(violation(MessageErrorCode::CurrencyMixed, detail));
        }

        // Use 128 bits because intermediate sums can overflow.
        let entries: i128 = amounts.map(|amount| i128::from(amount.minor)).sum();
        if i128::from(self.opening.amount.minor) + entries != i128::from(self.closing.amount.minor)
        {
            let detail = format!(
                "opening balance {} plus {} entries does not equal closing balance {}",
                self.opening.amount,
                self.entries.len(),
                self.closing.amount
            );
            return Err(violation(MessageErrorCode::StatementUnbalanced, detail));
        }

        Ok(())
    }
}

fn path_of(n: usize) -> String {
    format!("/Document/BkToCstmrStmt/Stmt[{}]", n + 1)
}
