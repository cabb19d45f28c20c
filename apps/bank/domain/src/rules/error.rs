//! Errors from interest, deposit and loan calculations.

use jiff::civil::Date;

use crate::money::MoneyError;

/// A failed calculation. The operation has changed no state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the fields")]
pub enum RuleError {
    /// An amount or date overflows.
    #[error("the amount or the date is out of range")]
    OutOfRange,
    /// A calculation with amounts has failed, because their currencies differ or the result overflows.
    #[error("amounts cannot be combined")]
    Money(#[from] MoneyError),
    /// The text is not a valid interest rate: a percentage from -100% to 1000% with at most 4 decimals, such as
    /// `0.35%`.
    #[error(
        "invalid rate {0:?}: use a percentage from -100% to 1000% with at most 4 decimals, such as 0.35%"
    )]
    MalformedRate(String),
    /// The text is not a valid multiplier for a rate: a number from 0 to 10 with at most 4 decimals, such as `1.5`.
    #[error("invalid factor {0:?}: use a number from 0 to 10 with at most 4 decimals, such as 1.5")]
    MalformedFactor(String),
    /// The rate has too many decimals to be multiplied exactly by a factor, because it is already the result of such a
    /// multiplication.
    #[error("the product of a rate and a factor is not exact")]
    Inexact,
    /// In a series of dated values, such as a rate's history, the given date is not later than the date before it.
    #[error("effective dates must be strictly increasing: {0} is out of order")]
    DatesOutOfOrder(Date),
    /// A dated value, such as a published rate or a product's terms, is needed for a day on which it has no value.
    #[error("{name:?} has no value effective on {on}")]
    NoValue {
        /// The name of the rate or other dated value that is missing.
        name: String,
        on: Date,
    },
    /// The product has no interest rate for a deposit with a term of this many months.
    #[error("no tier of the rate covers a term of {0} months")]
    NoTier(u16),
    /// The end date precedes the start date.
    #[error("end date {to} precedes start date {from}")]
    InvalidDateRange {
        /// The first day of the invalid date range.
        from: Date,
        /// The end of the invalid date range, which should not be before its first day.
        to: Date,
    },
    /// The settlement date differs from the end of the accrued period.
    #[error("cannot settle up to {requested}: interest is accrued up to {until}")]
    NotAccruedTo {
        /// The first day for which interest has not yet been accrued.
        until: Date,
        /// The day up to which the caller has requested interest, exclusive.
        requested: Date,
    },
    /// Rate tiers changed within a settlement period.
    #[error(
        "rate tiers changed within a settlement period; make the change effective after a settlement"
    )]
    TiersChanged,
    /// A date cannot be moved to a business day, because the holiday calendar has no business day within a month of it.
    #[error("no business day within a month of {0}; check the holiday calendar")]
    NoBusinessDay(Date),
    /// A calendar lists a day as both open and closed.
    #[error("{0} is listed as both open and closed; remove one entry")]
    OpenAndClosed(Date),
    /// Risk class thresholds or provision rates are not increasing.
    #[error(
        "overdue thresholds and provision rates (0% to 100%) must increase from class to class"
    )]
    ClassesOutOfOrder,
    /// A withdrawal or a repayment is larger than the principal that remains in the deposit or loan.
    #[error("requested {requested_minor} minor units, but only {available_minor} are available")]
    InsufficientPrincipal {
        /// The principal that was to be withdrawn or repaid, in minor units.
        requested_minor: i64,
        /// The principal that remains to be withdrawn or repaid, in minor units.
        available_minor: i64,
    },
    /// The amount is below the product's minimum.
    #[error("amount of {minor} minor units is below the minimum of {min_minor}")]
    BelowMinimum {
        minor: i64,
        /// The smallest amount that the product allows, in minor units.
        min_minor: i64,
    },
    /// A withdrawal would leave a notice deposit below its minimum balance.
    #[error(
        "remaining balance of {remaining_minor} minor units is below the minimum of {min_minor}; withdraw in full"
    )]
    RemainderBelowMinimum {
        /// The balance that would remain in the notice deposit after the withdrawal, in minor units.
        remaining_minor: i64,
        /// The smallest balance that may remain in the notice deposit, in minor units.
        min_minor: i64,
    },
    /// A period's interest exceeds the instalment (negative amortization).
    #[error(
        "instalment {number} of {amount_minor} minor units is less than its interest of {interest_minor}"
    )]
    InstalmentBelowInterest {
        /// The number of the first instalment that does not cover its interest, counted from 1.
        number: u16,
        amount_minor: i64,
        interest_minor: i64,
    },
    /// An amount is zero or negative.
    #[error("amount must be positive")]
    NotPositive,
    /// The calculation would need more periods, such as instalments or interest settlements, than the given limit.
    #[error("more than {0} periods")]
    TooManyPeriods(usize),
}
