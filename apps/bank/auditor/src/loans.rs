//! Audits loans by recomputing schedules, arrears, penalty interest, classification and provisions.

mod collection_order;
mod schedule;

use std::collections::{BTreeMap, HashMap};

use jiff::civil::Date;

use crate::Report;
use crate::calendar::{adjust, days, days_between, months_later, next_day, settles, year};
use crate::deposits::{Rates, parse_rate};
use crate::fraction::Fraction;
use crate::input::{
    Account, AuditInput, DayCount, Entry, FloatingTerms, Kind, Loan, Method, PrepaymentRecord,
    Product, Risk,
};
use crate::ledger::ExpectedBalances;
use collection_order::{Claimant, Owed};
use schedule::{PaymentRule, Period, Row, amortize, contractual, payment_rule, schedule};

pub(crate) fn audit(input: &AuditInput, expected: &mut ExpectedBalances, report: &mut Report) {
    let rates = Rates::new(input);
    let mut entries: HashMap<&str, Vec<&Entry>> = HashMap::new();
    for entry in &input.entries {
        if let Some(account) = entry.account.as_deref() {
            entries.entry(account).or_default().push(entry);
        }
    }

    let mut claimants: BTreeMap<&str, Vec<Claimant<'_>>> = BTreeMap::new();
    for account in &input.accounts {
        let Product::Loan(loan) = &account.product else {
            continue;
        };
        if account.opened > input.closed_through {
            continue;
        }

        report.coverage.loans += 1;
        let scheduled = if loan.revolving.is_some() {
            Some(Vec::new())
        } else if let Some(takeover) = &loan.takeover {
            contractual(loan, takeover)
        } else {
            schedule(loan, account.opened)
        };

        let Some(rows) = scheduled else {
            report.add(
                "loan.agreement",
                &account.account,
                "contract terms yield no valid schedule",
            );
            continue;
        };

        let account_entries = entries
            .get(account.account.as_str())
            .map_or(&[][..], Vec::as_slice);
        let mut replay = LoanReplay {
            input,
            account,
            loan,
            rates: &rates,
            rows,
            disbursed: if loan.revolving.is_some() {
                0
            } else {
                loan.principal_minor.into()
            },
            unbilled: UnbilledInterest {
                from: account.opened,
                sum: Fraction::zero(),
            },
            penalty: Fraction::new(
                loan.takeover
                    .as_ref()
                    .map_or(0, |takeover| takeover.penalty_minor),
                1,
            ),
            paid: RepaymentTotals::default(),
            owed: BTreeMap::new(),
        };

        if replay
            .run(account_entries, input.closed_through, report)
            .is_none()
        {
            report.add(
                "loan.agreement",
                &account.account,
                "invalid rate or penalty factor",
            );
            continue;
        }

        replay.expect(input.closed_through, expected, report);
        replay.check_write_off(account_entries, report);
        if let Some(source) = input.servicing.repayment_accounts.get(&account.account) {
            claimants
                .entry(source)
                .or_default()
                .push(replay.into_claimant(account_entries));
        }
    }

    for loans in claimants.values().filter(|loans| loans.len() > 1) {
        collection_order::audit(input, loans, report);
    }
}

/// The principal, interest and penalty interest that have been repaid on a loan so far, in minor units.
#[derive(Default)]
struct RepaymentTotals {
    principal: i128,
    interest: i128,
    penalty: i128,
}

/// Revolving credit interest since the last bill, including the carried remainder.
struct UnbilledInterest {
    from: Date,
    sum: Fraction,
}

struct LoanReplay<'b> {
    input: &'b AuditInput,
    account: &'b Account,
    loan: &'b Loan,
    rates: &'b Rates<'b>,
    rows: Vec<Row>,
    /// The total principal that has been paid out to the borrower, in minor units.
    disbursed: i128,
    unbilled: UnbilledInterest,
    /// The penalty interest accrued so far, paid or not, in unrounded minor units. Penalty interest that is still
    /// deferred by a grace period is excluded.
    penalty: Fraction,
    paid: RepaymentTotals,
    /// The loan's debt before the day's payments, for each day on which an instalment was payable.
    owed: BTreeMap<Date, Owed>,
}

impl<'b> LoanReplay<'b> {
    /// Returns the day on which the loan's initial rate was set: the last repricing in the legacy system, or else the
    /// opening date.
    fn rate_set_on(&self) -> Date {
        let takeover = self.loan.takeover.as_ref();
        takeover
            .and_then(|takeover| takeover.repriced_on)
            .unwrap_or(self.account.opened)
    }

    /// Returns the loan's annual interest rate on `day`, following the repricings of a floating rate; `None` if the
    /// rate is missing or invalid.
    fn rate(&self, day: Date) -> Option<Fraction> {
        if let Some(terms) = &self.loan.revolving {
            return parse_rate(self.rates.on(day, &terms.rate)?);
        }

        let floating = self.loan.floating.as_ref();
        match floating.and_then(|floating| {
            Some((floating, last_repricing(floating, self.rate_set_on(), day)?))
        }) {
            Some((floating, taken)) => {
                Some(parse_rate(self.rates.on(taken, &floating.rate)?)?.floor_at_zero())
            }
            None => Fraction::percent(&self.loan.rate),
        }
    }

    /// Computes the interest on the principal `minor` from the start of an instalment period to `to` (exclusive),
    /// rounded to minor units. Days after `as_of` use the rate of `as_of`. Returns `None` if a rate is missing or
    /// invalid.
    fn interest(&self, minor: i128, period: Period, to: Date, as_of: Date) -> Option<i128> {
        let Period {
            from,
            due,
            interest_days,
        } = period;
        let elapsed = |day: Date| match self.loan.days {
            _ if day >= due => interest_days,
            DayCount::Months => period.months_and_odd_days(day).min(interest_days),
            count => days(count, from, day),
        };

        let mut day = from;
        let mut sum = Fraction::zero();
        while day < to {
            let minor_days = minor * i128::from(elapsed(next_day(day)) - elapsed(day));
            let earned = self
                .rate(day.min(as_of))?
                .scaled(minor_days, year(self.loan.days));
            sum = sum.plus(&earned).reduced();
            day = next_day(day);
        }

        Some(sum.rounded())
    }

    /// Appends new instalments that repay the `remaining` principal over `periods`, after a prepayment or a rate
    /// change. Uses the rates known on `as_of`. Returns `None` if a rate is missing or invalid, or there is no period.
    fn reschedule(
        &mut self,
        remaining: i128,
        rule: &PaymentRule,
        periods: &[Period],
        as_of: Date,
    ) -> Option<()> {
        let mut later = amortize(self.loan, &self.rate(as_of)?, remaining, rule, periods)?;
        if let (Some(current), Some(period)) = (later.first_mut(), periods.first()) {
            current.interest = self.interest(remaining, *period, period.due, as_of)?;
            current.interest_open = current.interest;
        }
        self.rows.extend(later);
        Some(())
    }

    /// Recomputes the future instalments of a floating-rate loan if its rate changes on `day`. Returns `None` if a rate
    /// is missing or invalid.
    fn reprice(&mut self, day: Date) -> Option<()> {
        if self.loan.floating.is_none() || day == self.rate_set_on() {
            return Some(());
        }

        let rate = self.rate(day)?;
        if rate.equals(&self.rate(day.yesterday().ok()?)?) {
            return Some(());
        }

        let later = self
            .rows
            .split_off(self.rows.iter().take_while(|row| row.is_past(day)).count());
        let Some(remaining) = later.first().map(|row| row.opening) else {
            return Some(());
        };

        let periods: Vec<Period> = later.iter().map(|row| row.period).collect();
        self.reschedule(
            remaining,
            &payment_rule(self.loan, &rate, remaining, &periods)?,
            &periods,
            day,
        )
    }

    fn outstanding(&self) -> i128 {
        self.disbursed - self.paid.principal
    }

    /// Accrues one day of interest on the part of a revolving credit's balance that is not overdue. On a billing day,
    /// also adds an instalment for the interest and the minimum payment. Does nothing for a term loan, and returns
    /// `None` if a rate is missing or invalid.
    fn bill(&mut self, day: Date) -> Option<()> {
        let loan: &'b Loan = self.loan;
        let Some(terms) = &loan.revolving else {
            return Some(());
        };

        let overdue: i128 = self
            .rows
            .iter()
            .filter(|row| row.payable <= day)
            .map(|row| row.principal_open)
            .sum();
        let from = self.unbilled.from;
        let interest_days = days(terms.days, from, next_day(day)) - days(terms.days, from, day);
        let minor_days = (self.outstanding() - overdue) * i128::from(interest_days);
        let earned = self.rate(day)?.scaled(minor_days, year(terms.days));
        self.unbilled.sum = self.unbilled.sum.plus(&earned);

        let months: Vec<i8> = (1..=12).collect();
        if !settles(day, &months, terms.billed_on) {
            return Some(());
        }

        let interest = self.unbilled.sum.rounded();
        let remaining = self
            .unbilled
            .sum
            .plus(&Fraction::new(-interest, 1))
            .reduced();
        self.unbilled = UnbilledInterest {
            from: next_day(day),
            sum: remaining,
        };

        let mut due = next_day(day);
        while !settles(due, &months, terms.billed_on) {
            due = next_day(due);
        }

        let billed: i128 = self.rows.iter().map(|row| row.principal_open).sum();
        let free = self.outstanding() - billed;
        let share = Fraction::percent(&terms.minimum)?.scaled(free, 1).rounded();
        let principal = share.max(terms.minimum_minor.into()).min(free);
        let period = Period {
            from: next_day(day),
            due,
            interest_days: 0,
        };
        self.rows.push(Row::new(period, free, principal, interest));

        Some(())
    }

    /// Recomputes the loan day by day from its opening until `through` or its write-off, applying the booked
    /// repayments. Adds a finding to `report` for each repayment that was not due. Returns `None` if a rate, the
    /// penalty factor or a prepayment is invalid.
    fn run(&mut self, entries: &[&Entry], through: Date, report: &mut Report) -> Option<()> {
        let factor = Fraction::decimal(&self.loan.penalty_factor)?;
        // A reversal has the value date of its repayment, and cancels it.
        let mut by_day: BTreeMap<Date, BTreeMap<&str, i128>> = BTreeMap::new();
        let mut draws: BTreeMap<Date, i128> = BTreeMap::new();
        for entry in entries {
            if entry.booked_on > through || self.is_recovery(entry) {
                continue;
            }

            if entry.kind.is_repayment() {
                *by_day
                    .entry(entry.value_on)
                    .or_default()
                    .entry(&entry.code)
                    .or_default() += i128::from(entry.credit_minor);
            } else if self.loan.revolving.is_some()
                && entry.code == self.account.principal
                && entry.credit_minor < 0
            {
                *draws.entry(entry.booked_on).or_default() -= i128::from(entry.credit_minor);
            }
        }

        if let Some((day, _)) = by_day
            .iter()
            .find(|(day, _)| !(self.account.opened..=through).contains(day))
        {
            report.add(
                "loan.not_due",
                &self.account.account,
                format!("a repayment has the value date {day}"),
            );
        }

        let mut day = self.account.opened;
        loop {
            self.adjust_due_dates(day);
            self.expire_grace(day);
            for prepayment in self
                .loan
                .prepayments
                .iter()
                .filter(|prepayment| prepayment.on == day)
            {
                self.prepay(prepayment)?;
            }

            self.record_owed(day);
            for (code, minor) in by_day.remove(&day).unwrap_or_default() {
                self.pay(code, minor, day, report);
            }

            self.disbursed += draws.remove(&day).unwrap_or(0);
            if self.loan.written_off == Some(day) {
                // The day's collection ranks the whole written-off debt, which the instalments do not describe.
                self.owed.remove(&day);
                return Some(());
            }

            self.bill(day)?;
            self.reprice(day)?;

            let penalty_rate = self.rate(day)?.times(&factor);
            self.accrue_penalty(day, &penalty_rate);
            if day >= through {
                return Some(());
            }

            day = next_day(day);
        }
    }

    fn record_owed(&mut self, day: Date) {
        let payable = self
            .rows
            .iter()
            .filter(|row| row.payable <= day && row.is_open());
        let instalments: Vec<_> = payable
            .map(|row| (row.period.due, row.principal_open + row.interest_open))
            .collect();
        if !instalments.is_empty() {
            let penalty = self.penalty.rounded() - self.paid.penalty;
            self.owed.insert(
                day,
                Owed {
                    instalments,
                    penalty,
                },
            );
        }
    }

    fn into_claimant(self, entries: &[&'b Entry]) -> Claimant<'b> {
        let is_repayment = |entry: &&Entry| {
            entry.kind.is_repayment() && entry.booked_on <= self.input.closed_through
        };
        let repayments = entries.iter().copied().filter(is_repayment).collect();
        Claimant {
            loan: &self.account.account,
            repayments,
            owed: self.owed,
        }
    }

    /// True for a payment of written-off debt, or its reversal.
    fn is_recovery(&self, entry: &Entry) -> bool {
        let record = self.input.servicing.write_offs.get(&self.account.account);
        entry.kind.is_repayment()
            && record
                .is_some_and(|record| record.recovered.iter().any(|(code, _)| *code == entry.code))
    }

    /// Returns the principal, interest and penalty interest that were owed at a write-off on `day`, less waivers.
    fn written_off_debt(&self, day: Date) -> [i128; 3] {
        let last_accrued = day.yesterday().unwrap_or(day);
        let open = self.rows.iter().filter(|row| row.is_open());
        let penalty = open.fold(self.penalty.clone(), |sum, row| sum.plus(&row.in_grace));
        let waived = self
            .input
            .servicing
            .waived_penalty(&self.account.account, Date::MAX);

        [
            self.outstanding(),
            (self.accrued_interest(last_accrued) - self.paid.interest).max(0),
            penalty.rounded() - self.paid.penalty - waived,
        ]
    }

    /// Checks that written-off debt is on record until it is recovered, and that no more than the debt was recovered.
    fn check_write_off(&self, entries: &[&Entry], report: &mut Report) {
        let at = &self.account.account;
        let Some(record) = self.input.servicing.write_offs.get(at) else {
            if entries.iter().any(|entry| entry.kind == Kind::WriteOff) {
                report.add(
                    "loan.written_off",
                    at,
                    "the written-off debt is not on record",
                );
            }
            return;
        };
        if record.on > self.input.closed_through {
            return;
        }

        let mut unrecovered = 0;
        for ((code, recorded), debt) in record
            .recovered
            .iter()
            .zip(self.written_off_debt(record.on))
        {
            let of_code = entries
                .iter()
                .filter(|entry| entry.kind.is_repayment() && entry.code == *code);
            let recovered: i128 = of_code.map(|entry| i128::from(entry.credit_minor)).sum();
            report.compare(
                "loan.recovered",
                format!("{at} on {code}"),
                (*recorded).into(),
                recovered,
            );
            if recovered > debt {
                report.add(
                    "loan.not_due",
                    at,
                    format!("{recovered} were recovered on {code}, but {debt} were owed"),
                );
            }

            unrecovered += debt - recovered;
        }

        if record.is_recoverable != (unrecovered > 0) {
            let detail = format!("{unrecovered} are still owed, which the record contradicts");
            report.add("loan.written_off", at, detail);
        }
    }

    /// Returns the contractual interest that has accrued by the end of `day`, paid or not.
    fn accrued_interest(&self, day: Date) -> i128 {
        match self.loan.revolving {
            Some(_) => {
                self.rows.iter().map(|row| row.interest).sum::<i128>()
                    + self.unbilled.sum.rounded().max(0)
            }
            None => self.rows.iter().map(|row| earned(row, day)).sum(),
        }
    }

    /// Moves the payable dates of future unpaid instalments to business days, using the holiday calendar effective on
    /// `day`. No date moves before `day`.
    fn adjust_due_dates(&mut self, day: Date) {
        let convention = self.loan.convention;
        let calendars = &self.input.holidays;
        for row in self
            .rows
            .iter_mut()
            .filter(|row| row.is_open() && row.payable >= day)
        {
            row.payable = adjust(row.period.due, convention, calendars, day).max(day);
        }
    }

    /// Charges deferred penalty interest on instalments whose grace period has expired.
    fn expire_grace(&mut self, day: Date) {
        let grace = i64::from(self.loan.grace_days);
        for row in self
            .rows
            .iter_mut()
            .filter(|row| row.is_open() && days_between(row.payable, day) > grace)
        {
            self.penalty = self.penalty.plus(&row.in_grace);
            row.in_grace = Fraction::zero();
        }
    }

    /// Applies an early repayment to the schedule: the prepaid principal and its interest become due immediately, and
    /// the remaining instalments are recomputed. Returns `None` if the date is in no instalment period, or a rate is
    /// missing or invalid.
    fn prepay(&mut self, prepayment: &PrepaymentRecord) -> Option<()> {
        let at = self
            .rows
            .iter()
            .position(|row| (row.period.from..row.period.due).contains(&prepayment.on))?;
        let later = self.rows.split_off(at);
        let current = later.first()?;
        let minor = i128::from(prepayment.minor);

        // The day's own rate is only final at end of day.
        let as_of = prepayment.on.yesterday().ok()?;
        let rate = self.rate(as_of)?;
        let interest = self.interest(minor, current.period, prepayment.on, as_of)?;
        let periods: Vec<Period> = later.iter().map(|row| row.period).collect();
        let remaining = current.opening - minor;
        let instalments = match self.loan.method {
            // Recompute the instalment at a single rate.
            Method::EqualInstalments if prepayment.shorter => {
                let whole = rate.scaled(
                    current.opening * i128::from(current.period.interest_days),
                    year(self.loan.days),
                );
                PaymentRule::Amount(current.principal + whole.rounded())
            }
            Method::EqualPrincipal if prepayment.shorter => {
                PaymentRule::Principal(current.principal)
            }
            _ => payment_rule(self.loan, &rate, remaining, &periods)?,
        };

        let repaid = Period {
            due: prepayment.on,
            ..current.period
        };
        self.rows
            .push(Row::new(repaid, current.opening, minor, interest));
        self.reschedule(remaining, &instalments, &periods, as_of)
    }

    fn pay(&mut self, code: &str, minor: i128, day: Date, report: &mut Report) {
        let mut remaining = minor;
        // Revolving credit may be repaid early and beyond the billed amount.
        let revolving = self.loan.revolving.is_some();
        let due = self
            .rows
            .iter_mut()
            .filter(|row| revolving || row.payable <= day);

        if code == self.account.principal {
            self.paid.principal += minor;
            due.for_each(|row| allocate(&mut row.principal_open, &mut remaining));
            if revolving && self.outstanding() >= 0 {
                remaining = 0;
            }
        } else if code == self.loan.accrued {
            self.paid.interest += minor;
            due.for_each(|row| allocate(&mut row.interest_open, &mut remaining));
        } else if code == self.loan.penalty_accrued {
            self.paid.penalty += minor;
            remaining = (self.paid.penalty - self.penalty.rounded()).max(0);
        }

        if remaining != 0 || minor < 0 {
            let detail = format!("the entries on {code} pay {remaining} that was not due on {day}");
            report.add("loan.not_due", &self.account.account, detail);
        }
    }

    /// Accrues one day of penalty interest on unpaid instalments that are payable by `day`. Within the grace period the
    /// interest is deferred, and it is dropped once the instalment is paid.
    fn accrue_penalty(&mut self, day: Date, rate: &Fraction) {
        let count = self.loan.penalty_days;
        let grace = i64::from(self.loan.grace_days);
        for row in self.rows.iter_mut().filter(|row| row.payable <= day) {
            if !row.is_open() {
                row.in_grace = Fraction::zero();
                continue;
            }

            let interest_days =
                days(count, row.payable, next_day(day)) - days(count, row.payable, day);
            let on = row.principal_open
                + if self.loan.penalty_compounds {
                    row.interest_open
                } else {
                    0
                };
            let cost = rate.scaled(on * i128::from(interest_days), year(count));
            let counts = days_between(row.payable, day) > grace;

            let sum = if counts {
                &mut self.penalty
            } else {
                &mut row.in_grace
            };
            *sum = sum.plus(&cost);
        }
    }

    /// Adds the loan's principal, interest receivable, penalty receivable and loss allowance at the end of `day` to the
    /// expected general ledger balances. Reports an excessive waiver, and missing or invalid risk parameters.
    fn expect(&self, day: Date, expected: &mut ExpectedBalances, report: &mut Report) {
        // A written-off loan has no remaining balances.
        if self
            .loan
            .written_off
            .is_some_and(|write_off_date| write_off_date <= day)
        {
            let codes = [
                &self.loan.accrued,
                &self.loan.penalty_accrued,
                &self.loan.allowance,
            ];
            for code in codes.into_iter().chain([&self.account.principal]) {
                expected.add(&self.account.entity, self.account.currency, code, 0);
            }

            return;
        }

        let Some(risk) = self.input.risk.iter().rfind(|risk| risk.from <= day) else {
            return report.add(
                "loan.agreement",
                &self.account.account,
                "no effective risk table",
            );
        };

        let overdue = self
            .rows
            .iter()
            .filter(|row| row.payable < day && row.is_open());
        let overdue = overdue
            .map(|row| days_between(row.payable, day))
            .max()
            .unwrap_or(0);
        let overdue = u32::try_from(overdue).unwrap_or(u32::MAX);
        let mut interest = self.paid.interest;
        let mut penalty = self.paid.penalty;

        let waived = self
            .input
            .servicing
            .waived_penalty(&self.account.account, day);
        let unpaid_penalty = self.penalty.rounded() - self.paid.penalty;
        if waived > unpaid_penalty.max(0) {
            let detail = format!("waived {waived} of {unpaid_penalty} unpaid penalty interest");
            report.add("waiver.excess", &self.account.account, detail);
        }

        if overdue <= risk.suspended_after_days {
            interest = interest.max(self.accrued_interest(day));
            penalty = penalty.max(self.penalty.rounded() - waived);
        }

        let outstanding = self.outstanding();
        let Some(allowance) = provision(risk, overdue, outstanding) else {
            return report.add(
                "loan.agreement",
                &self.account.account,
                "invalid provision rate",
            );
        };

        let mut add = |code: &str, credit| {
            expected.add(&self.account.entity, self.account.currency, code, credit);
        };
        add(&self.loan.accrued, self.paid.interest - interest);
        add(&self.loan.penalty_accrued, self.paid.penalty - penalty);
        add(&self.loan.allowance, allowance);
        add(&self.account.principal, -outstanding);
    }
}

/// Returns the loss allowance, in minor units, for the `outstanding` amount of a debt that is `overdue` days past due;
/// `None` if the provision rate of its risk class is invalid.
pub(crate) fn provision(risk: &Risk, overdue: u32, outstanding: i128) -> Option<i128> {
    let class = risk
        .class_after_days
        .iter()
        .filter(|after| overdue > **after)
        .count();
    Some(
        Fraction::percent(&risk.provision_rates[class])?
            .scaled(outstanding, 1)
            .rounded(),
    )
}

/// Returns the last day, on or before `day`, on which a floating rate was reset: 1 January or an anniversary of
/// `drawn`. Returns `None` before the first reset.
fn last_repricing(floating: &FloatingTerms, drawn: Date, day: Date) -> Option<Date> {
    let mut years = (0..).map_while(|year| {
        if floating.at_new_year {
            Date::new(drawn.year() + 1 + year, 1, 1).ok()
        } else {
            months_later(drawn, 12 * (i32::from(year) + 1))
        }
    });
    let mut last = None;
    while let Some(next) = years.next().filter(|next| *next <= day) {
        last = Some(next);
    }

    last
}

fn allocate(open: &mut i128, remaining: &mut i128) {
    let taken = (*open).min(*remaining).max(0);
    *open -= taken;
    *remaining -= taken;
}

/// Returns how much of an instalment's interest has accrued by the end of `day`, in minor units. The interest is spread
/// evenly over the days of the instalment's period.
fn earned(row: &Row, day: Date) -> i128 {
    let Period { from, due, .. } = row.period;
    let elapsed = days_between(from, next_day(day));
    let all = days_between(from, due);
    if elapsed >= all {
        row.interest
    } else {
        Fraction::new(row.interest * i128::from(elapsed.max(0)), all).rounded()
    }
}
