//! Itemized interest on a time deposit withdrawal.

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use crate::rules::{DayCount, Interest, Rate, RuleError};

/// The reason why a part of a time deposit's withdrawal earns the contract rate, earns only the demand deposit rate, or
/// forfeits interest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RateReason {
    /// The amount earns the contract rate, because the contract's terms were met.
    Agreed,
    /// The amount earns only the demand deposit rate, because it was withdrawn before maturity.
    Early,
    /// The days after a fixed-term deposit's maturity earn only the demand deposit rate.
    Overdue,
    /// The amount earns only the demand deposit rate, because the deposit was held for less than the notice period.
    HeldTooShort,
    /// The amount earns only the demand deposit rate, because no notice was given or the notice was too short.
    NoNotice,
    /// The amount earns only the demand deposit rate, because it was withdrawn on another day than the notice
    /// announced.
    OtherDay,
    /// The part of a withdrawal above the announced amount earns only the demand deposit rate.
    MoreThanNotified,
    /// The amount earns only the demand deposit rate, because it is below the product's minimum withdrawal.
    BelowMinimum,
    /// Interest is deducted for the notice period of a withdrawal notice that was cancelled or not fully used.
    NoticeLapsed,
}

/// One part of the interest on a withdrawal from a time deposit: the interest on one amount, at one rate, over one
/// period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterestSegment {
    /// Why this part of the withdrawal earns its rate, for example because the money was withdrawn before maturity.
    pub reason: RateReason,
    /// The principal on which the interest is computed, in minor units. It is negative for interest that a lapsed
    /// notice forfeits.
    pub minor: i64,
    /// Annual rate.
    pub rate: Rate,
    /// The first day of the span for which this interest is computed.
    pub from: Date,
    /// End date, exclusive.
    pub to: Date,
    /// The number of days for which the segment earns interest. Each day earns 1/360 of the annual rate.
    pub days: i32,
    /// Unrounded interest.
    pub interest: Interest,
}

/// The interest on a withdrawal from a time deposit, itemized into segments by amount, rate and period. Segments with a
/// rate of zero are included.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterestBreakdown {
    /// The parts of the withdrawal's interest, each for one amount, rate and span of days. Forfeitures are negative
    /// parts.
    pub parts: Vec<InterestSegment>,
}

impl InterestBreakdown {
    /// Interest in minor units: the exact sum of all parts, rounded once.
    pub fn interest_minor(&self) -> Result<i64, RuleError> {
        self.exact()?.rounded()
    }

    /// Returns the total interest of all segments, before rounding. Fails on overflow.
    pub fn exact(&self) -> Result<Interest, RuleError> {
        self.parts
            .iter()
            .try_fold(Interest::ZERO, |sum, part| sum.plus(part.interest))
    }

    /// Adds a segment, unless the amount or `days` is zero.
    pub(crate) fn add(
        &mut self,
        reason: RateReason,
        minor: i64,
        rate: Rate,
        span: (Date, Date),
        days: i32,
    ) -> Result<(), RuleError> {
        if minor == 0 || days == 0 {
            return Ok(());
        }

        let minor_days = i128::from(minor) * i128::from(days);
        let interest = Interest::earned(minor_days, rate, DayCount::Act360.year())?;
        self.parts.push(InterestSegment {
            reason,
            minor,
            rate,
            from: span.0,
            to: span.1,
            days,
            interest,
        });

        Ok(())
    }

    /// Adds the interest on the principal `minor` at `rate` for the calendar days of `span` (end exclusive), on a
    /// 360-day year. Adds nothing if the amount or the number of days is zero.
    pub(crate) fn add_days(
        &mut self,
        reason: RateReason,
        minor: i64,
        rate: Rate,
        span: (Date, Date),
    ) -> Result<(), RuleError> {
        self.add(
            reason,
            minor,
            rate,
            span,
            DayCount::Act360.days(span.0, span.1),
        )
    }
}

/// Checks that the requested amount is positive and available.
pub(crate) fn check_available(requested_minor: i64, available_minor: i64) -> Result<(), RuleError> {
    match requested_minor {
        ..=0 => Err(RuleError::NotPositive),
        requested if requested > available_minor => Err(RuleError::InsufficientPrincipal {
            requested_minor,
            available_minor,
        }),
        _ => Ok(()),
    }
}
