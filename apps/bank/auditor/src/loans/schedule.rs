//! The auditor's independent amortization schedules.

use jiff::civil::Date;

use crate::calendar::{days, months_later, next_day, year};
use crate::fraction::Fraction;
use crate::input::{DayCount, Loan, LoanTakeover, Method};

/// Maximum instalments (100 years, monthly). Bounds the size of the annuity fraction.
const PERIODS_MAX: u16 = 1_200;

/// One instalment of the repayment schedule that the auditor recomputes, with the principal and interest that are still
/// unpaid.
pub(super) struct Row {
    pub(super) period: Period,
    /// The day on which the instalment must be paid: its contractual due date, moved to a business day if the loan's
    /// terms say so.
    pub(super) payable: Date,
    /// Outstanding principal at the start of the period.
    pub(super) opening: i128,
    pub(super) principal: i128,
    pub(super) interest: i128,
    pub(super) principal_open: i128,
    pub(super) interest_open: i128,
    /// Penalty interest that has accrued during the grace period, in unrounded minor units. It is dropped if the
    /// instalment is paid within the grace period, and charged otherwise.
    pub(super) in_grace: Fraction,
}

impl Row {
    /// Creates an unpaid instalment.
    pub(super) fn new(period: Period, opening: i128, principal: i128, interest: i128) -> Self {
        Self {
            period,
            payable: period.due,
            opening,
            principal,
            interest,
            principal_open: principal,
            interest_open: interest,
            in_grace: Fraction::zero(),
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.principal_open > 0 || self.interest_open > 0
    }

    /// True if the instalment is payable, or the instalment's period has ended, by `day`.
    pub(super) fn is_past(&self, day: Date) -> bool {
        self.payable <= day || self.period.due <= day
    }
}

/// The period for which one loan instalment charges interest: its start, its unadjusted due date, and its number of
/// interest days.
#[derive(Clone, Copy)]
pub(super) struct Period {
    pub(super) from: Date,
    pub(super) due: Date,
    pub(super) interest_days: i64,
}

impl Period {
    /// The interest days from the start of the period to `to`: 30 for each whole month, and one for each further day.
    pub(super) fn months_and_odd_days(&self, to: Date) -> i64 {
        // If a short month has moved the start forward, the due date still shows the contract's day of the month.
        let contract_day = if self.from.day() == self.from.days_in_month() {
            self.from.day().max(self.due.day())
        } else {
            self.from.day()
        };

        let mut months = 0;
        let mut odd_days = 0;
        let mut day = self.from;
        while day < to {
            day = next_day(day);
            odd_days += 1;
            if day.day() == contract_day.min(day.days_in_month()) {
                months += 1;
                odd_days = 0;
            }
        }

        months * 30 + odd_days
    }
}

/// The amount that stays the same in every instalment of a loan's schedule, in minor units.
pub(super) enum PaymentRule {
    /// The sum of principal and interest is the same in every instalment.
    Amount(i128),
    /// The principal is the same in every instalment, and the interest is added to it.
    Principal(i128),
}

/// Computes the instalments of a loan that was disbursed on `drawn`, from its contract terms; `None` if the terms are
/// invalid.
pub(super) fn schedule(loan: &Loan, drawn: Date) -> Option<Vec<Row>> {
    if loan.periods > PERIODS_MAX {
        return None;
    }

    let mut periods = Vec::new();
    let mut from = drawn;
    for number in 1..=i32::from(loan.periods) {
        let due = months_later(drawn, number * i32::from(loan.every_months))?;
        let interest_days = match loan.days {
            DayCount::Months => i64::from(loan.every_months) * 30,
            count => days(count, from, due),
        };
        periods.push(Period {
            from,
            due,
            interest_days,
        });
        from = due;
    }

    let principal = i128::from(loan.principal_minor);
    let rate = Fraction::percent(&loan.rate)?;
    amortize(
        loan,
        &rate,
        principal,
        &payment_rule(loan, &rate, principal, &periods)?,
        &periods,
    )
}

/// Builds the schedule of an imported loan from the legacy system's instalments. Returns `None` if the due dates do not
/// ascend, or the instalments do not add up to the principal.
pub(super) fn contractual(loan: &Loan, takeover: &LoanTakeover) -> Option<Vec<Row>> {
    let mut rows = Vec::new();
    let mut from = takeover.start;
    let mut opening = i128::from(loan.principal_minor);
    for instalment in takeover.instalments.iter().take(PERIODS_MAX.into()) {
        let due = instalment.due;
        if due <= from {
            return None;
        }

        let interest_days = match loan.days {
            DayCount::Months => days_of_months(from, due),
            count => days(count, from, due),
        };
        let period = Period {
            from,
            due,
            interest_days,
        };
        let principal = i128::from(instalment.principal_minor);
        rows.push(Row::new(
            period,
            opening,
            principal,
            instalment.interest_minor.into(),
        ));
        opening -= principal;
        from = due;
    }

    (opening == 0).then_some(rows)
}

/// Counts the interest days from `from` to `due`: 30 per calendar month, plus the difference between the days of the
/// month. That difference is ignored if a short month causes it, so 31 January to 28 February counts 30.
fn days_of_months(from: Date, due: Date) -> i64 {
    let month = |day: Date| i64::from(day.year()) * 12 + i64::from(day.month());
    let is_clamped = |day: Date, other: Date| day.day() == other.day().min(day.days_in_month());
    let whole = (month(due) - month(from)) * 30;
    if is_clamped(due, from) || is_clamped(from, due) {
        whole
    } else {
        (whole + i64::from(due.day() - from.day())).max(1)
    }
}

/// Computes the fixed amount per instalment that repays `principal` over `periods` at the annual `rate`, under the
/// loan's repayment method; `None` if no such amount can be computed.
pub(super) fn payment_rule(
    loan: &Loan,
    rate: &Fraction,
    principal: i128,
    periods: &[Period],
) -> Option<PaymentRule> {
    let count = i64::try_from(periods.len()).ok()?.max(1);
    Some(match loan.method {
        Method::EqualInstalments => {
            // Solve principal · compound factor - instalment · annuity factor = 0.
            let one = Fraction::new(1, 1);
            let mut compound_factor = one.clone();
            let mut annuity_factor = Fraction::zero();
            for period in periods {
                let growth = one.plus(&rate.scaled(period.interest_days.into(), year(loan.days)));
                compound_factor = compound_factor.times(&growth);
                annuity_factor = annuity_factor.times(&growth).plus(&one);
            }

            PaymentRule::Amount(
                compound_factor
                    .scaled(principal, 1)
                    .divided(&annuity_factor)?
                    .rounded(),
            )
        }
        Method::EqualPrincipal => PaymentRule::Principal(Fraction::new(principal, count).rounded()),
        Method::Bullet => PaymentRule::Principal(0),
    })
}

/// Builds the instalments that repay `principal` over `periods`, with the fixed amount in `rule`. The last instalment
/// repays the remainder. Returns `None` if `periods` is empty.
pub(super) fn amortize(
    loan: &Loan,
    rate: &Fraction,
    principal: i128,
    rule: &PaymentRule,
    periods: &[Period],
) -> Option<Vec<Row>> {
    let mut opening = principal;
    let last = periods.len().checked_sub(1)?;
    let mut rows = Vec::new();
    for (number, period) in periods.iter().enumerate() {
        if opening == 0 {
            break;
        }

        let interest = rate
            .scaled(opening * i128::from(period.interest_days), year(loan.days))
            .rounded();
        let principal = match rule {
            _ if number == last => opening,
            PaymentRule::Amount(amount) => (amount - interest).max(0),
            PaymentRule::Principal(principal) => *principal,
        };
        let principal = principal.min(opening);
        rows.push(Row::new(*period, opening, principal, interest));
        opening -= principal;
    }

    Some(rows)
}
