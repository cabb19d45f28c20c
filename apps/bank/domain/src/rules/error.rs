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
    /// Currency mismatch or overflow.
    #[error("amounts cannot be combined")]
    Money(#[from] MoneyError),
    /// The text is not a rate.
    #[error(
        "invalid rate {0:?}: use a percentage from -100% to 1000% with at most 4 decimals, such as 0.35%"
    )]
    MalformedRate(String),
    /// The text is not a factor.
    #[error("invalid factor {0:?}: use a number from 0 to 10 with at most 4 decimals, such as 1.5")]
    MalformedFactor(String),
    /// Multiplying a rate a second time would lose precision.
    #[error("the product of a rate and a factor is not exact")]
    Inexact,
    /// Effective dates are not strictly increasing.
    #[error("effective dates must be strictly increasing: {0} is out of order")]
    DatesOutOfOrder(Date),
    /// No value is effective on the date.
    #[error("{name:?} has no value effective on {on}")]
    NoValue {
        /// Name of the value.
        name: String,
        on: Date,
    },
    /// No tier covers the deposit's term.
    #[error("no tier of the rate covers a term of {0} months")]
    NoTier(u16),
    /// The end date precedes the start date.
    #[error("end date {to} precedes start date {from}")]
    InvalidDateRange {
        /// Start date.
        from: Date,
        /// End date.
        to: Date,
    },
    /// The settlement date differs from the end of the accrued period.
    #[error("cannot settle up to {requested}: interest is accrued up to {until}")]
    NotAccruedTo {
        /// The first day that is not accrued.
        until: Date,
        /// Requested end of the period, exclusive.
        requested: Date,
    },
    /// Rate tiers changed within a settlement period.
    #[error(
        "rate tiers changed within a settlement period; make the change effective after a settlement"
    )]
    TiersChanged,
    /// No business day was found near a date.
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
    /// The amount exceeds the available principal.
    #[error("requested {requested_minor} minor units, but only {available_minor} are available")]
    InsufficientPrincipal {
        /// Requested amount.
        requested_minor: i64,
        /// Available amount.
        available_minor: i64,
    },
    /// The amount is below the product's minimum.
    #[error("amount of {minor} minor units is below the minimum of {min_minor}")]
    BelowMinimum {
        minor: i64,
        /// Minimum allowed.
        min_minor: i64,
    },
    /// A withdrawal would leave a notice deposit below its minimum balance.
    #[error(
        "remaining balance of {remaining_minor} minor units is below the minimum of {min_minor}; withdraw in full"
    )]
    RemainderBelowMinimum {
        /// Balance after the withdrawal.
        remaining_minor: i64,
        /// Minimum balance.
        min_minor: i64,
    },
    /// A period's interest exceeds the instalment (negative amortization).
    #[error(
        "instalment {number} of {amount_minor} minor units is less than its interest of {interest_minor}"
    )]
    InstalmentBelowInterest {
        /// Instalment number.
        number: u16,
        amount_minor: i64,
        interest_minor: i64,
    },
    /// An amount is zero or negative.
    #[error("amount must be positive")]
    NotPositive,
    /// The number of periods exceeds the limit.
    #[error("more than {0} periods")]
    TooManyPeriods(usize),
}
