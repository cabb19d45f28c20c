//! `pacs.008.001.08`: FI-to-FI customer credit transfers.

mod read;
mod rules;
mod schema;
mod write;

use jiff::civil::Date;

use crate::messages::common::{
    Account, Agent, ChargeBearer, CodeChoice, Party, PaymentType, Remittance,
};
use crate::messages::date_time::IsoDateTime;
use crate::messages::error::MessageErrors;
use crate::money::Money;

pub use read::read;
pub use schema::SCHEMA;
pub use write::write;

/// The XML namespace that identifies a `pacs.008.001.08` message, a customer payment between banks.
pub const NAMESPACE: &str = "urn:iso:std:iso:20022:tech:xsd:pacs.008.001.08";
/// The ISO 20022 name and version of the interbank credit transfer message, by which a status report refers to such a
/// message.
pub const NAME: &str = "pacs.008.001.08";

/// How two banks settle a transfer between them. Cover payments (`COVE`) are unsupported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// `INDA`: settled on an account at the bank that receives the message (the instructed agent).
    InstructedAgent,
    /// `INGA`: settled on an account at the bank that sends the message (the instructing agent).
    InstructingAgent,
    /// `CLRG`: the two banks settle the transfer through a clearing system.
    Clearing,
}

impl Method {
    /// All methods by which two banks can settle the transfers of a `pacs.008` message.
    pub const ALL: [Self; 3] = [
        Self::InstructedAgent,
        Self::InstructingAgent,
        Self::Clearing,
    ];

    /// Returns the four-letter ISO 20022 code of the settlement method, such as `CLRG`.
    pub fn code(self) -> &'static str {
        match self {
            Self::InstructedAgent => "INDA",
            Self::InstructingAgent => "INGA",
            Self::Clearing => "CLRG",
        }
    }
}

/// How the two banks settle the transfers of a `pacs.008` message (`SttlmInf`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settlement {
    /// Whether the transfers are settled on an account at one of the two banks, or through a clearing system.
    pub method: Method,
    /// The account through which the two banks settle the transfers. It is not allowed with [`Method::Clearing`].
    pub account: Option<Account>,
    /// The clearing system through which the transfers are settled. It is allowed only with [`Method::Clearing`].
    pub clearing_system: Option<CodeChoice>,
}

/// A charge that a bank has deducted from an interbank transfer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Charge {
    /// The amount that the bank deducted as its charge; it may be zero.
    pub amount: Money,
    /// The bank that took the charge.
    pub agent: Agent,
}

/// How urgently an interbank transfer is to be settled: urgent, high or normal (`SttlmPrty`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// The sender asks for urgent settlement, the highest priority (`URGT`).
    Urgent,
    /// The sender asks for settlement with high priority, between normal and urgent (`HIGH`).
    High,
    /// The sender asks for settlement with normal priority (`NORM`).
    Normal,
}

impl Priority {
    /// All variants.
    pub const ALL: [Self; 3] = [Self::Urgent, Self::High, Self::Normal];

    /// Returns the four-letter ISO 20022 code of the settlement priority, such as `URGT`.
    pub fn code(self) -> &'static str {
        match self {
            Self::Urgent => "URGT",
            Self::High => "HIGH",
            Self::Normal => "NORM",
        }
    }
}

/// One customer payment between two banks in a `pacs.008` message (`CdtTrfTxInf`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transfer {
    /// The ID that the sending bank gave the transfer for the next bank in the chain (`InstrId`).
    pub instruction_id: Option<String>,
    /// The reference that the paying customer gave to the payment, and that every bank passes on unchanged
    /// (`EndToEndId`).
    pub end_to_end_id: String,
    /// The transaction ID that the first bank in the payment chain assigned (`TxId`).
    pub transaction_id: Option<String>,
    /// The unique end-to-end transaction reference (UETR): a UUID v4 that identifies the payment at every bank that
    /// handles it.
    pub uetr: Option<String>,
    /// The reference that the clearing system assigned to the transfer (`ClrSysRef`).
    pub clearing_reference: Option<String>,
    /// The transfer's priority, service level and category; `None` if absent or set in the group header.
    pub payment_type: Option<PaymentType>,
    /// The amount that moves between the two banks for this transfer (the interbank settlement amount); always
    /// positive.
    pub amount: Money,
    /// Interbank settlement date, from the transfer or the group header.
    pub settled_on: Date,
    /// How urgently the banks should settle the transfer (`SttlmPrty`).
    pub priority: Option<Priority>,
    /// The time at which the debtor's bank accepted the payment order.
    pub accepted: Option<IsoDateTime>,
    /// The amount that the customer ordered to be paid, before charges and currency conversion.
    pub instructed: Option<Money>,
    /// The party that pays the banks' charges for the transfer (`ChrgBr`).
    pub charge_bearer: ChargeBearer,
    /// The charges that banks in the payment chain have deducted from the transfer.
    pub charges: Vec<Charge>,
    /// The bank that sends the transfer to the next bank, unless the message's group header names it.
    pub instructing_agent: Option<Agent>,
    /// The bank that receives the transfer from the previous bank, unless the message's group header names it.
    pub instructed_agent: Option<Agent>,
    /// A bank between the debtor's bank and the creditor's bank, if any.
    pub intermediary: Option<Agent>,
    /// The party on whose behalf the debtor pays, if any.
    pub ultimate_debtor: Option<Party>,
    /// The party that ordered the payment, which may act for the debtor (`InitgPty`).
    pub initiating_party: Option<Party>,
    /// The party that makes the payment (`Dbtr`).
    pub debtor: Party,
    /// The account from which the payment is made (`DbtrAcct`).
    pub debtor_account: Account,
    /// The debtor's bank.
    pub debtor_agent: Agent,
    /// The creditor's bank.
    pub creditor_agent: Agent,
    /// The party that receives the payment (`Cdtr`).
    pub creditor: Party,
    /// The account to which the payment is to be credited (`CdtrAcct`).
    pub creditor_account: Account,
    /// The party on whose behalf the creditor receives the payment, if any.
    pub ultimate_creditor: Option<Party>,
    /// The reason for the payment, as a code such as `SALA` for salary, or as proprietary text (`Purp`).
    pub purpose: Option<CodeChoice>,
    /// The information that tells the creditor what the payment is for.
    pub remittance: Remittance,
}

/// A rejected transfer, with the identifiers that could be parsed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RejectedTransfer {
    /// Index in the message, from 0.
    pub index: usize,
    /// The transfer's instruction ID (`InstrId`), if present.
    pub instruction_id: Option<String>,
    /// The transfer's end-to-end ID (`EndToEndId`), if present.
    pub end_to_end_id: Option<String>,
    /// The transfer's transaction ID (`TxId`), if present.
    pub transaction_id: Option<String>,
    /// The validation errors for which the transfer was rejected.
    pub errors: MessageErrors,
}

/// A `pacs.008` message (`FIToFICstmrCdtTrf`): customer payments that one bank sends to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transfers {
    /// Message ID, assigned by the sender.
    pub message_id: String,
    /// Creation time.
    pub created: IsoDateTime,
    /// How the two banks settle all transfers of the message (`SttlmInf`).
    pub settlement: Settlement,
    /// The priority, service level and category that apply to all transfers of the message (`PmtTpInf`).
    pub payment_type: Option<PaymentType>,
    /// The bank that sends the message, if it is stated once for all transfers.
    pub instructing_agent: Option<Agent>,
    /// The bank that receives the message, if it is stated once for all transfers.
    pub instructed_agent: Option<Agent>,
    /// The message's transfers that passed validation.
    pub transfers: Vec<Transfer>,
    /// The message's transfers that failed validation, each with its errors. They do not affect the valid transfers.
    pub rejected: Vec<RejectedTransfer>,
}
