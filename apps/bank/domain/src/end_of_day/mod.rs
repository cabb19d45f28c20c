//! End-of-day batch processing as pure functions: rows in, states and postings out.
//!
//! # Slices
//! A worker calls [`UnitDay::next_slice`], reads the accounts, computes the step, and calls
//! [`UnitDay::advance`], which rejects stale slices. States, postings and cursor commit in one transaction,
//! so a run resumes from the cursor after a crash. Each account also records its last processed day and is
//! never processed twice.
//!
//! # Booking dates
//! Every calendar day is a business day, and postings after the cut-off belong to the next one. Accruals,
//! loan collections and provisions are booked on the closing day. Settled interest and receivable collections
//! are booked on the next day.

pub mod day;
pub mod deposits;
pub mod loans;
pub mod overdrafts;
pub mod posting;
pub mod receivables;
pub mod time_deposits;
pub mod waivers;

pub use day::{DayError, Phase, SliceId, Step, UnitDay};
pub use posting::{Line, Posting, PostingKey, PostingKind, PostingRules};

use jiff::civil::Date;

use crate::account_number::AccountNumber;
use crate::general_ledger::mapping::MappingError;
use crate::rules::RuleError;

/// Maximum accounts per slice. Keeps a transaction, and its locks, to a few hundred milliseconds.
pub const ACCOUNTS_PER_SLICE_MAX: usize = 4_096;

/// The failure of one account in a batch (slice) of end-of-day processing. Nothing of the batch may be stored. The
/// worker sets the failing account aside, so that it is skipped, and continues with the others.
#[derive(Debug, thiserror::Error)]
#[error("end-of-day processing failed for account {account}")]
pub struct SliceError {
    /// The account whose end-of-day processing failed.
    pub account: AccountNumber,
    /// Underlying error.
    #[source]
    pub cause: ProcessingError,
}

/// The reason why the processing of one deposit or loan has failed or was refused, at end of day or in an operation
/// such as a prepayment.
#[derive(Debug, thiserror::Error)]
pub enum ProcessingError {
    /// A calculation rule, such as one for interest or a repayment schedule, could not be applied to the account.
    #[error("a rule could not be applied")]
    Rule(#[from] RuleError),
    /// The general ledger entries for an accounting event could not be built, for example because the product class is
    /// unknown.
    #[error("general ledger mapping failed")]
    Mapping(#[from] MappingError),
    /// The requested day is not the account's next unprocessed day. End-of-day processing must handle an account's days
    /// in order.
    #[error("the account's next unprocessed day is {until}; close days in order")]
    UnprocessedDays {
        /// The first day that end-of-day processing has not yet processed for the account.
        until: Date,
    },
    /// The account's history of movements and settled interest does not add up to its stored balance.
    #[error("movements total {movements_minor} minor units, but the balance is {balance_minor}")]
    BalanceMismatch {
        /// The balance that results from the account's history of movements and settled interest, in minor units.
        movements_minor: i64,
        /// The account's stored balance, which the history should add up to, in minor units.
        balance_minor: i64,
    },
    /// A drawing or a prepayment is refused because the loan has amounts due, which must be paid first.
    #[error("{owed_minor} minor units are due: pay them first")]
    PaymentDue {
        /// The total that is due and must be paid first, in minor units.
        owed_minor: i64,
    },
    /// A prepayment is refused because its date lies between an instalment's contractual due date and the business day
    /// to which that date was moved.
    #[error("the last due date was adjusted for a holiday; prepay on or after {until}")]
    DueDateAdjusted {
        /// First date on which prepayment is possible.
        until: Date,
    },
    /// The loan is written off, so only repayments and waivers are possible.
    #[error("the loan is written off; only repayments and waivers are possible")]
    WrittenOff,
    /// A write-off is refused because the loan is not classified as loss, or no longer qualifies after today's
    /// payments.
    #[error("only a loan classified as loss can be written off")]
    NotLoss,
    /// An early repayment is refused, because the loan's product does not allow one.
    #[error("the product does not allow early repayment")]
    NoPrepayment,
    /// The amount to waive is larger than the part of the charge that can be waived.
    #[error("at most {max_minor} minor units of this charge can be waived")]
    WaiverTooLarge {
        /// The largest possible waiver, in minor units.
        max_minor: i64,
    },
    /// The account's product or state is of the wrong type for the operation, such as a term loan where revolving
    /// credit is required.
    #[error("the product type does not match the account")]
    ProductMismatch,
    /// Interest is not capitalized and there is no payout account.
    #[error("interest is not capitalized and the account has no payout account")]
    NoPayee,
    /// The account that receives a deposit's interest, or from which a loan is repaid, belongs to a different member
    /// credit union than the deposit or loan.
    #[error("interest and repayment accounts must belong to the same member")]
    OtherMember,
    /// An amount overflows.
    #[error("the amount is out of range")]
    OutOfRange,
    /// The batch has more than [`ACCOUNTS_PER_SLICE_MAX`] accounts.
    #[error("a slice has at most {ACCOUNTS_PER_SLICE_MAX} accounts")]
    SliceTooLarge,
}

impl ProcessingError {
    /// True if the error means that a business rule forbids the caller's request. Any other error is an internal fault
    /// of the bank.
    pub fn is_refusal(&self) -> bool {
        matches!(
            self,
            Self::Rule(_)
                | Self::PaymentDue { .. }
                | Self::DueDateAdjusted { .. }
                | Self::WrittenOff
                | Self::NotLoss
                | Self::NoPrepayment
                | Self::WaiverTooLarge { .. }
        )
    }
}

pub(crate) fn for_account(account: AccountNumber) -> impl FnOnce(ProcessingError) -> SliceError {
    move |cause| SliceError { account, cause }
}
