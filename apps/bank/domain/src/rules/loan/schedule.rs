//! Loan amortization schedules.

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use super::annuity::instalment;
use crate::money::Money;
use crate::rules::calendar::{add_months, months_and_days};
use crate::rules::day_count::calendar_days;
use crate::rules::{DayCount, Interest, Rate, RuleError, Timeline};

/// Maximum number of instalments: 50 years, monthly.
pub const PERIODS_MAX: u16 = 600;

/// How the repayment of a loan's principal is spread over its instalments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Method {
    /// Annuity: equal total payments.
    EqualInstalments,
    /// Equal principal plus interest on the outstanding balance.
    EqualPrincipal,
    /// Periodic interest, with all principal due at maturity.
    Bullet,
}

/// How the interest days of a loan's instalment period are counted: as whole months of 30 days, or under a day count
/// convention.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeriodCount {
    /// 30 days per month on a 360-day year, plus the odd days of a stub period.
    WholeMonths,
    /// The interest days of each instalment period are counted under the given day count convention.
    Days(DayCount),
}

/// The terms from which a term loan's repayment schedule is computed, such as the rate, the method and the number of
/// instalments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoanTerms {
    /// How the principal is repaid: in equal instalments, in equal parts of principal, or all at maturity.
    pub method: Method,
    /// Annual rate.
    pub rate: Rate,
    /// How the interest days of each instalment period are counted: as whole months of 30 days, or under a day count
    /// convention.
    pub count: PeriodCount,
    /// Months between due dates.
    pub every_months: u16,
    /// Number of instalments.
    pub periods: u16,
}

/// One row of a repayment schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Instalment {
    /// Instalment number, from 1.
    pub number: u16,
    /// The first day of the instalment's period.
    pub from: Date,
    /// Due date, which is also the first day of the next period.
    pub due: Date,
    /// Interest days in the period.
    pub days: i32,
    /// Outstanding principal at the start of the period.
    pub opening_minor: i64,
    /// The principal that this instalment repays, in minor units.
    pub principal_minor: i64,
    /// The interest that is due with this instalment, in minor units.
    pub interest_minor: i64,
}

impl Instalment {
    /// Returns the instalment's total of principal and interest, in minor units.
    pub fn amount_minor(&self) -> i64 {
        self.principal_minor.saturating_add(self.interest_minor)
    }
}

/// Rule that determines an instalment's principal portion.
#[derive(Debug, Clone, Copy)]
pub(super) enum PaymentRule {
    /// Each instalment has this total of principal and interest, in minor units. The principal is what remains after
    /// the period's interest.
    Amount(i64),
    /// Every instalment but the last repays this principal, in minor units.
    Principal(i64),
    /// The last instalment repays the whole principal, and earlier instalments contain only interest.
    AtEnd,
}

/// Dates and interest days of an instalment period.
#[derive(Debug, Clone, Copy)]
pub(super) struct Period {
    pub(super) number: u16,
    pub(super) from: Date,
    pub(super) due: Date,
    pub(super) days: i32,
}

impl Period {
    /// Returns the period of an instalment.
    pub(super) fn of(row: &Instalment) -> Self {
        Self {
            number: row.number,
            from: row.from,
            due: row.due,
            days: row.days,
        }
    }

    /// Returns the interest days from the start of the instalment period to `on` (exclusive). From the due date on,
    /// this is the whole period.
    fn elapsed_days(&self, count: PeriodCount, on: Date) -> Result<i32, RuleError> {
        if on >= self.due {
            return Ok(self.days);
        }

        Ok(match count {
            PeriodCount::WholeMonths => self.months_and_odd_days(on)?.min(self.days),
            PeriodCount::Days(count) => count.days(self.from, on),
        })
    }

    /// Counts 30 days for each whole month of the period before `on`, plus the calendar days after the last whole month.
    fn months_and_odd_days(&self, on: Date) -> Result<i32, RuleError> {
        // A loan that is due on the 31st can have a period from 28 February. Its months still end on the 31st.
        let is_shortened =
            self.from == self.from.last_of_month() && self.due.day() > self.from.day();
        let anchor = if is_shortened { self.due } else { self.from };
        let month_index = |day: Date| i32::from(day.year()) * 12 + i32::from(day.month());
        let after_months = |months| {
            add_months(
                anchor,
                month_index(self.from) - month_index(anchor) + months,
            )
        };

        let mut months = month_index(on) - month_index(self.from);
        if after_months(months)? > on {
            months -= 1;
        }

        Ok(months * 30 + calendar_days(after_months(months)?, on))
    }
}

/// Builds the schedule of a loan disbursed on `drawn`. The first instalment is due on `first_due` or after
/// one period. The last one absorbs rounding, so principal sums exactly to the loan amount.
pub fn schedule(
    terms: &LoanTerms,
    principal: Money,
    drawn: Date,
    first_due: Option<Date>,
) -> Result<Vec<Instalment>, RuleError> {
    if principal.minor <= 0 || terms.periods == 0 || terms.every_months == 0 {
        return Err(RuleError::NotPositive);
    }
    if terms.periods > PERIODS_MAX {
        return Err(RuleError::TooManyPeriods(usize::from(PERIODS_MAX)));
    }

    let periods = terms.periods(drawn, first_due)?;
    let pay = terms.payment_rule(principal.minor, &periods)?;
    let rows = amortize(terms, principal.minor, pay, &periods)?;

    // Reject negative amortization at origination. After repricing, interest may exceed the instalment.
    if let PaymentRule::Amount(amount_minor) = pay
        && let Some(row) = rows
            .iter()
            .take(periods.len() - 1)
            .find(|row| row.interest_minor > amount_minor)
    {
        let Instalment {
            number,
            interest_minor,
            ..
        } = *row;
        return Err(RuleError::InstalmentBelowInterest {
            number,
            amount_minor,
            interest_minor,
        });
    }

    Ok(rows)
}

impl LoanTerms {
    pub(super) fn year(&self) -> i32 {
        match self.count {
            PeriodCount::WholeMonths => 360,
            PeriodCount::Days(count) => count.year(),
        }
    }

    fn periods(&self, drawn: Date, first_due: Option<Date>) -> Result<Vec<Period>, RuleError> {
        let every = i32::from(self.every_months);
        // Count from one anchor so that short months do not shift later due dates.
        let (anchor, ahead) = first_due.map_or((drawn, 1), |first| (first, 0));
        let mut from = drawn;
        let mut periods = Vec::with_capacity(usize::from(self.periods));
        for number in 1..=self.periods {
            let due = add_months(anchor, (i32::from(number) - 1 + ahead) * every)?;
            if due <= from {
                return Err(RuleError::InvalidDateRange { from, to: due });
            }

            let odd = number == 1 && first_due.is_some();
            let days = match self.count {
                PeriodCount::Days(count) => count.days(from, due),
                PeriodCount::WholeMonths if odd => {
                    let (months, days) = months_and_days(from, due)?;
                    months * 30 + days
                }
                PeriodCount::WholeMonths => every * 30,
            };
            periods.push(Period {
                number,
                from,
                due,
                days,
            });
            from = due;
        }

        Ok(periods)
    }

    pub(super) fn payment_rule(
        &self,
        principal_minor: i64,
        periods: &[Period],
    ) -> Result<PaymentRule, RuleError> {
        Ok(match self.method {
            Method::EqualInstalments => {
                let days: Vec<i32> = periods.iter().map(|period| period.days).collect();
                PaymentRule::Amount(instalment(principal_minor, self.rate, self.year(), &days)?)
            }
            Method::EqualPrincipal => {
                let count = i64::try_from(periods.len()).map_err(|_| RuleError::OutOfRange)?;
                PaymentRule::Principal(half_up(principal_minor, count))
            }
            Method::Bullet => PaymentRule::AtEnd,
        })
    }

    /// Returns these terms with the rate effective on `day`.
    pub(super) fn on(&self, day: Date, rates: &Timeline<Rate>) -> Result<Self, RuleError> {
        let rate = rates.at(day).ok_or_else(|| RuleError::NoValue {
            name: "rate".into(),
            on: day,
        })?;
        Ok(Self {
            rate: *rate,
            ..*self
        })
    }

    /// Computes the interest on a principal of `minor` minor units from the period's start to `until` (exclusive), at
    /// each day's rate. Only the total is rounded.
    pub(super) fn interest_until(
        &self,
        minor: i64,
        period: &Period,
        until: Date,
        rates: &Timeline<Rate>,
    ) -> Result<i64, RuleError> {
        let mut from = period.from;
        let mut sum = Interest::ZERO;
        for to in rates.changes(period.from, until).chain([until]) {
            let days =
                period.elapsed_days(self.count, to)? - period.elapsed_days(self.count, from)?;
            let minor_days = i128::from(minor) * i128::from(days);
            sum = sum.plus(Interest::earned(
                minor_days,
                self.on(from, rates)?.rate,
                self.year(),
            )?)?;
            from = to;
        }

        sum.rounded()
    }

    /// Computes the interest at the loan's rate on a principal of `minor` minor units for `days` interest days, rounded
    /// to minor units.
    pub(super) fn interest(&self, minor: i64, days: i32) -> Result<i64, RuleError> {
        Interest::earned(i128::from(minor) * i128::from(days), self.rate, self.year())?.rounded()
    }
}

/// Divides two positive numbers, rounding half up.
fn half_up(dividend: i64, divisor: i64) -> i64 {
    let whole = dividend / divisor;
    let rest = dividend % divisor;
    if rest >= divisor - rest {
        whole + 1
    } else {
        whole
    }
}

/// Amortizes a principal over `periods`; the last period repays the remainder.
fn amortize(
    terms: &LoanTerms,
    principal_minor: i64,
    pay: PaymentRule,
    periods: &[Period],
) -> Result<Vec<Instalment>, RuleError> {
    let mut opening_minor = principal_minor;
    let mut rows = Vec::with_capacity(periods.len());
    for (index, period) in periods.iter().enumerate() {
        if opening_minor == 0 {
            break;
        }

        let interest_minor = terms.interest(opening_minor, period.days)?;
        let requested = match pay {
            _ if index + 1 == periods.len() => opening_minor,
            PaymentRule::Amount(amount) => amount
                .checked_sub(interest_minor)
                .ok_or(RuleError::OutOfRange)?
                .max(0),
            PaymentRule::Principal(principal) => principal,
            PaymentRule::AtEnd => 0,
        };

        let principal_minor = requested.min(opening_minor);
        rows.push(Instalment {
            number: period.number,
            from: period.from,
            due: period.due,
            days: period.days,
            opening_minor,
            principal_minor,
            interest_minor,
        });
        opening_minor -= principal_minor;
    }

    Ok(rows)
}

/// Builds new instalments for the outstanding principal over `periods`, after a prepayment or a rate change. The
/// current period's interest uses each day's own rate.
pub(super) fn reschedule(
    terms: &LoanTerms,
    rates: &Timeline<Rate>,
    principal_minor: i64,
    pay: PaymentRule,
    periods: &[Period],
) -> Result<Vec<Instalment>, RuleError> {
    let mut rows = amortize(terms, principal_minor, pay, periods)?;
    if let (Some(current), Some(period)) = (rows.first_mut(), periods.first()) {
        current.interest_minor =
            terms.interest_until(principal_minor, period, period.due, rates)?;
    }
    Ok(rows)
}
