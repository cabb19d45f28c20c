//! The reasons for rejecting an imported record.

use crate::common::chart::CENTRE;

/// The reason for rejecting an imported record, as shown in the rejection report. Most messages start with the name of
/// the field at fault.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("{name}: unknown field; expected {expected}")]
    UnknownField { name: String, expected: String },
    #[error("{name}: is required")]
    MissingField { name: String },
    #[error("{detail}")]
    InvalidText { detail: String },
    #[error("{name}: must be {expected}")]
    InvalidValue { name: String, expected: String },
    #[error("{name}: must be a decimal within the currency's precision and 10^15 minor units")]
    InvalidAmount { name: String },
    #[error("{name}: {detail}")]
    InvalidIdentifier { name: String, detail: String },
    #[error("{name}: is out of range")]
    OutOfRange { name: String },
    #[error("{name}: must not be after the business day")]
    FutureDate { name: String },
    #[error("member: is not a credit union of the group")]
    UnknownMember,
    #[error("branch: must have 1 to 32 of a-z, 0-9 and '-', and must not be {CENTRE}")]
    InvalidBranch,
    #[error("code: is not a posting account of the chart of accounts")]
    NotPostable,
    #[error("customer: was not imported")]
    UnknownCustomer,
    #[error("customer: the number belongs to an existing customer")]
    CustomerTaken,
    #[error("product: is not in the catalog; launch it first")]
    UnknownProduct,
    #[error("product: is not on offer to the member")]
    ProductNotOffered,
    #[error("product: is not a product for a record of type {kind} in this currency")]
    UnsuitableProduct { kind: String },
    #[error("state: must be active or dormant, or closed without balance and interest")]
    InvalidAccountState,
    #[error("balance: is below the overdraft limit, or has the wrong sign")]
    BelowLimit,
    #[error("balance: must be positive for a time deposit, and negative for a loan")]
    WrongSign,
    #[error("number: collides with another account; repeat the import under another name")]
    NumberCollision,
    #[error("number: belongs to another account or customer; start a new import")]
    NumberReassigned,
    #[error("number: the import {owner} already has it")]
    NumberTaken { owner: String },
    #[error(
        "number: its member, branch, product or currency changed, or it was reopened; start a new import"
    )]
    AccountChanged,
    #[error(
        "linked_account: must be an open current account of the same customer, member and currency; if the customer has none, add a rule that imports one with a zero balance"
    )]
    UnsuitableLinkedAccount,
    #[error("rate: must be an annual percentage with at most 4 decimals, such as 1.75 for 1.75 %")]
    InvalidRate,
    #[error(
        "term_start: the term has ended, and the bank keeps no deposit after its maturity; renew the deposit or pay it into a current account in the legacy system first"
    )]
    TermEnded,
    #[error(
        "penalty: must not be positive, accrued_penalty must be a part of it, and allowance must not be negative"
    )]
    InvalidArrears,
    #[error(
        "instalments: as many instalment records must be due after period_start, and their principal must equal the balance"
    )]
    IncompleteSchedule,
    #[error(
        "repriced_on: must be the latest repricing, and no instalment's period may contain both it and the next"
    )]
    UnknownRateHistory,
    #[error("principal and interest: must not be negative")]
    NegativeInstalment,
    #[error("state: must be active or lifted")]
    InvalidBlockState,
    #[error("last_day: has passed; correct it, or state that the block is lifted")]
    BlockExpired,
    #[error(
        "state: must be active, suspended or ended; import an unverified customer as suspended"
    )]
    InvalidKycState,
    #[error("kind: must be person with a birth_date, or company without one")]
    InvalidPartyKind,
    #[error(
        "document: must be `resident`, `credit code`, `passport COUNTRY` or another type, then a space and the number in upper case"
    )]
    InvalidDocument,
    #[error("document: belongs to another customer")]
    DocumentTaken,
    #[error("instalments: at most 600")]
    TooManyInstalments,
    #[error("amount: must be positive")]
    HoldNotPositive,
    #[error("last_day: is too early")]
    HoldTooEarly,
    #[error("state: must be open or ended")]
    InvalidHoldState,
    #[error("reference: a hold can only end; give a changed one a new reference")]
    HoldChanged,
    #[error("account: must be an open current account of the customer in this currency")]
    UnsuitableAccount,
    #[error(
        "a new hold must be in force; correct its state or last_day, or omit it and explain the break"
    )]
    HoldNotInForce,
    #[error("{0}")]
    Rule(Box<dyn std::error::Error + Send + Sync>),
}

impl RecordError {
    /// Wraps an error that occurred when the bank's rules were applied to a record's terms. For use with `map_err`.
    pub(super) fn rule(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Rule(Box::new(error))
    }
}
