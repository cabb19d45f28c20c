//! Audits time deposit interest from contract terms, notices and principal movements.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use jiff::civil::Date;

use crate::Report;
use crate::calendar::{adjust, days, days_between, months_later, next_day};
use crate::deposits::{Rates, compare_interest, parse_rate, tax_on};
use crate::fraction::Fraction;
use crate::input::{
    Account, AuditInput, DayCount, Entry, Kind, NoticeRecord, Product, RateRef, Term, TimeDeposit,
};
use crate::ledger::ExpectedBalances;

/// The number of days in a year, by which the annual rate of a time deposit is divided.
const YEAR: i32 = 360;

pub(crate) fn audit(input: &AuditInput, expected: &mut ExpectedBalances, report: &mut Report) {
    let rates = Rates::new(input);
    let mut entries: HashMap<&str, Vec<&Entry>> = HashMap::new();

    // Include the next, still open day: it carries the payments of the last settlement.
    let last = next_day(input.closed_through);
    for entry in input.entries.iter().filter(|entry| entry.booked_on <= last) {
        if let Some(account) = entry.account.as_deref() {
            entries.entry(account).or_default().push(entry);
        }
    }

    for account in &input.accounts {
        let Product::Time(deposit) = &account.product else {
            continue;
        };
        if account.opened > input.closed_through {
            continue;
        }

        report.coverage.time_deposits += 1;
        let own = entries
            .get(account.account.as_str())
            .map_or(&[][..], Vec::as_slice);
        let mut replay = DepositReplay {
            input,
            account,
            deposit,
            rates: &rates,
            principal: 0,
            start: deposit
                .takeover
                .as_ref()
                .map_or(account.opened, |takeover| takeover.start),
            lapsed: Vec::new(),
            exercised: Vec::new(),
            paid: BTreeMap::new(),
        };

        let Some(accrued) = replay.run(own, input.closed_through) else {
            report.add(
                "time_deposit.rate",
                &account.account,
                "missing or invalid rate",
            );
            continue;
        };

        replay.compare(own, accrued, input.closed_through, expected, report);
    }
}

/// A period in which part of a notice deposit earns no interest, because the customer announced a withdrawal and did
/// not make it: (first day, exclusive end, minor units of principal).
type Forfeiture = (Date, Date, i128);

struct DepositReplay<'b> {
    input: &'b AuditInput,
    account: &'b Account,
    deposit: &'b TimeDeposit,
    rates: &'b Rates<'b>,
    principal: i128,
    /// The first day of the deposit's current term or, for a notice deposit, the day from which it earns interest.
    start: Date,
    /// The periods and amounts that earn no interest, because a withdrawal notice was cancelled, expired or only partly
    /// used.
    lapsed: Vec<Forfeiture>,
    /// The dates on which the customer made a withdrawal that a notice had announced.
    exercised: Vec<Date>,
    /// The interest paid and the tax withheld that the auditor expects on each day, in minor units.
    paid: BTreeMap<Date, (i128, i128)>,
}

fn forfeiture(notice: &NoticeRecord) -> Forfeiture {
    (notice.given, notice.withdraws, notice.minor.into())
}

impl<'b> DepositReplay<'b> {
    fn rate(&self, day: Date, rate: &'b RateRef) -> Option<Fraction> {
        parse_rate(self.rates.on(day, rate)?)
    }

    /// The rate of the current term, for interest that is computed on the business day `day`.
    fn term_rate(&self, day: Date) -> Option<Fraction> {
        let rate = match &self.deposit.takeover {
            Some(takeover) if takeover.start == self.start => Fraction::percent(&takeover.rate),
            _ => self.rate(self.start, &self.deposit.rate),
        }?;

        let is_floored = self.input.rate_floor_from.is_some_and(|from| day >= from);
        Some(if is_floored {
            rate.floor_at_zero()
        } else {
            rate
        })
    }

    /// Returns the tax on `interest`, which was earned evenly from the start until `day`. `term` counts the days, unless
    /// they are calendar days.
    fn tax(&self, day: Date, interest: &Fraction, term: Option<&Term>) -> Option<i128> {
        let Some(tax) = &self.deposit.tax else {
            return Some(0);
        };
        let count = |to| match term {
            Some(term) => self.interest_days(term, to),
            None => days_between(self.start, to),
        };

        let mut earlier = Vec::new();
        let mut rate = self.rate(self.start, tax);
        for change in self.rates.changes(tax, self.start, day) {
            let earned = interest.scaled(count(change).into(), i32::try_from(count(day)).ok()?);
            earlier.extend(rate.map(|ended| (ended, earned)));
            rate = self.rate(change, tax);
        }

        let last = rate.or_else(|| self.rate(day, tax))?;
        Some(tax_on(interest.rounded(), &earlier, &last))
    }

    fn pay(&mut self, day: Date, interest: &Fraction, term: Option<&Term>) -> Option<i128> {
        let tax = self.tax(day, interest, term)?;
        let interest = interest.rounded();
        let sums = self.paid.entry(day).or_default();
        *sums = (sums.0 + interest, sums.1 + tax);

        Some(interest - tax)
    }

    /// Recomputes the time deposit day by day from its entries, and records the expected interest and tax payments.
    /// Returns the interest that is accrued but unpaid at the end of `through`, in minor units; `None` if a rate is
    /// missing or invalid.
    fn run(&mut self, own: &[&Entry], through: Date) -> Option<i128> {
        let mut movements: BTreeMap<Date, Vec<&Entry>> = BTreeMap::new();
        let mut imported = 0;
        let principal = |entry: &&&Entry| {
            entry.code == self.account.principal
                && !matches!(entry.kind, Kind::Interest | Kind::Tax)
        };
        for entry in own.iter().filter(principal) {
            if entry.kind == Kind::Migration {
                imported += i128::from(entry.credit_minor);
            } else {
                movements.entry(entry.value_on).or_default().push(entry);
            }
        }
        self.principal = imported;

        let mut day = self.account.opened;
        let mut accrued = 0;
        while day <= next_day(through) {
            if self.principal > 0
                && let Some(term) = self.deposit.term.as_ref()
            {
                self.process_maturity(term, day)?;
            }

            let expired: Vec<_> = self.expired_notices(day).collect();
            self.lapsed.extend(expired);

            // Cancellations that were made at this principal or a higher one are already applied.
            let mut applied_from = i128::MAX;
            for entry in movements.remove(&day).unwrap_or_default() {
                let minor = i128::from(entry.credit_minor);
                // A maturity payout is not a withdrawal.
                if minor < 0 && self.principal > 0 {
                    self.cancel_notices(day, self.principal..applied_from);
                    applied_from = self.principal;

                    let interest = self.withdraw(-minor, day)?;
                    self.pay(day, &interest, self.elapsed_term(day))?;
                }

                self.principal = (self.principal + minor).max(0);
            }

            self.cancel_notices(day, 0..applied_from);
            if day == through && self.principal > 0 {
                accrued = self.accrued(through)?.rounded();
            }

            day = next_day(day);
        }

        Some(accrued)
    }

    fn interest_days(&self, term: &Term, to: Date) -> i64 {
        if term.days != DayCount::Months {
            return days(term.days, self.start, to);
        }

        let mut months = 0;
        while months_later(self.start, months + 1).is_some_and(|month| month <= to) {
            months += 1;
        }

        let odd = months_later(self.start, months).map_or(0, |month| days_between(month, to));
        i64::from(months) * 30 + odd
    }

    /// If the term matures by `day`, records the expected interest payment, and renews the deposit or pays it out.
    /// Returns `None` if a rate is missing or invalid.
    fn process_maturity(&mut self, term: &Term, day: Date) -> Option<()> {
        let ends = months_later(self.start, term.months.into())?;
        if adjust(ends, term.convention, &self.input.holidays, day) > day {
            return Some(());
        }

        // A maturity belongs to the end of the previous day.
        let rate = self.term_rate(day.yesterday().ok()?)?;
        let earned = rate.scaled(
            self.bearing(self.principal) * i128::from(self.interest_days(term, day)),
            YEAR,
        );
        let net = self.pay(day, &earned, Some(term))?;
        (self.principal, self.start) = if term.renews {
            (self.principal + net, day)
        } else {
            (0, day)
        };

        Some(())
    }

    /// Returns the interest forfeitures of withdrawal notices that expire on `day`: the announced withdrawal was for
    /// the day before, and was neither made nor cancelled.
    fn expired_notices(&self, day: Date) -> impl Iterator<Item = Forfeiture> {
        let expired = move |notice: &&NoticeRecord| {
            notice.cancelled.is_none()
                && next_day(notice.withdraws) == day
                && !self.exercised.contains(&notice.withdraws)
        };
        self.deposit.notices.iter().filter(expired).map(forfeiture)
    }

    /// Applies the notice cancellations of `day` that were made while the deposit's principal was in the range
    /// `principals`. The range orders them relative to the day's withdrawals.
    fn cancel_notices(&mut self, day: Date, principals: Range<i128>) {
        let cancelled = |notice: &&NoticeRecord| {
            notice.cancelled.is_some_and(|cancelled| {
                cancelled.on == day && principals.contains(&i128::from(cancelled.principal_minor))
            })
        };
        self.lapsed.extend(
            self.deposit
                .notices
                .iter()
                .filter(cancelled)
                .map(forfeiture),
        );
    }

    /// Returns the deposit's term if its months have elapsed by `day`.
    fn elapsed_term(&self, day: Date) -> Option<&'b Term> {
        let term = self.deposit.term.as_ref()?;
        (months_later(self.start, term.months.into())? <= day).then_some(term)
    }

    /// Returns the interest due on a withdrawal of `minor` on `day`, in unrounded minor units; `None` if a rate is
    /// missing or invalid. For a notice deposit, also marks the day's notice as used and updates the forfeitures.
    fn withdraw(&mut self, minor: i128, day: Date) -> Option<Fraction> {
        let current = self.rate(day, &self.deposit.current)?;
        if let Some(term) = self.elapsed_term(day) {
            // Between the unadjusted and the adjusted maturity.
            let rate = self.term_rate(day)?;
            return Some(rate.scaled(
                self.bearing(minor) * i128::from(self.interest_days(term, day)),
                YEAR,
            ));
        }

        let Some((notice_days, minimum)) = self.deposit.notice_terms else {
            return Some(current.scaled(self.earning_days(minor, &[], day), YEAR));
        };

        let own = self.rate(day, &self.deposit.rate)?;
        let is_active =
            |notice: &&NoticeRecord| notice.withdraws == day && notice.cancelled.is_none();
        let notice = if self.exercised.contains(&day) {
            None
        } else {
            self.deposit.notices.iter().find(is_active)
        };

        let notified = notice.map_or(0, |notice| i128::from(notice.minor));
        let eligible =
            days_between(self.start, day) >= i64::from(notice_days) && minor >= i128::from(minimum);
        let agreed = if eligible { notified.min(minor) } else { 0 };
        let mut forfeitures: Vec<Forfeiture> = Vec::new();
        for (given, to, amount) in &mut self.lapsed {
            let part = minor.min(*amount);
            *amount -= part;
            forfeitures.push((*given, *to, part));
        }

        if let Some(notice) = notice {
            self.exercised.push(day);
            let rest = (notified - minor).min(self.principal - minor);
            self.lapsed
                .push((notice.given, notice.withdraws, rest.max(0)));
        }

        let mut sum = Fraction::zero();
        for (rate, part) in [(own, agreed), (current, minor - agreed)] {
            sum = sum.plus(&rate.scaled(self.earning_days(part, &forfeitures, day), YEAR));
            for (_, _, amount) in &mut forfeitures {
                *amount -= part.min(*amount);
            }
        }

        Some(sum)
    }

    /// Returns the part of an amount that bears interest, in minor units: the amount cut to whole currency units if the
    /// product says so, and otherwise all of it.
    fn bearing(&self, minor: i128) -> i128 {
        if !self.deposit.whole_units {
            return minor;
        }

        let unit = 10_i128.pow(self.account.currency.decimals().into());
        minor / unit * unit
    }

    /// Sums, over the days before `until`, the part of `minor` that earns interest on each day.
    ///
    /// Money can lose the interest of a day only once, however many notices name that day. So no day counts less than zero.
    fn earning_days(&self, minor: i128, forfeitures: &[Forfeiture], until: Date) -> i128 {
        // However early a notice was given, it costs only the product's notice period.
        let period = self
            .deposit
            .notice_terms
            .map_or(0, |(days, _)| i64::from(days));
        let mut sum = 0;
        let mut day = self.start;
        while day < until {
            let mut forfeited = 0;
            for (given, to, amount) in forfeitures {
                if (*given..*to).contains(&day) && days_between(*given, day) < period {
                    forfeited = forfeited.max(minor.min(*amount));
                }
            }

            sum += self.bearing(minor) - self.bearing(forfeited);
            day = next_day(day);
        }

        sum
    }

    /// Returns the interest accrued at the end of `day`, assuming contract terms are met.
    fn accrued(&self, day: Date) -> Option<Fraction> {
        let next = next_day(day);
        if let Some(term) = &self.deposit.term {
            let rate = self.term_rate(day)?;
            return Some(rate.scaled(
                self.bearing(self.principal) * i128::from(self.interest_days(term, next)),
                YEAR,
            ));
        }

        let (notice_days, minimum) = self.deposit.notice_terms?;
        let eligible = days_between(self.start, next) >= i64::from(notice_days)
            && self.principal >= minimum.into();
        let rate = self.rate(
            day,
            if eligible {
                &self.deposit.rate
            } else {
                &self.deposit.current
            },
        )?;

        let mut forfeitures = self.lapsed.clone();
        forfeitures.extend(self.expired_notices(next));

        Some(rate.scaled(self.earning_days(self.principal, &forfeitures, next), YEAR))
    }

    /// Compares a time deposit's booked interest and tax payments with the recomputed payments, and adds differences to
    /// `report`. Also adds the unpaid interest to the expected general ledger balances.
    fn compare(
        &self,
        own: &[&Entry],
        accrued: i128,
        through: Date,
        expected: &mut ExpectedBalances,
        report: &mut Report,
    ) {
        let mut actual: BTreeMap<Date, (i128, i128)> = BTreeMap::new();
        let mut owed = accrued;
        for entry in own {
            let minor = i128::from(entry.credit_minor);
            if entry.kind == Kind::Interest && entry.code == self.deposit.accrued {
                actual.entry(entry.value_on).or_default().0 -= minor;
                owed += if entry.booked_on <= through { minor } else { 0 };
            } else if entry.kind == Kind::Tax && entry.code != self.account.principal {
                actual.entry(entry.value_on).or_default().1 += minor;
            }
        }

        let at = &self.account.account;
        let days: std::collections::BTreeSet<Date> =
            actual.keys().chain(self.paid.keys()).copied().collect();
        for day in days {
            let of =
                |sums: &BTreeMap<Date, (i128, i128)>| sums.get(&day).copied().unwrap_or_default();
            compare_interest(
                report,
                "time_deposit.interest",
                format!("{at} on {day}"),
                (of(&actual).0, of(&self.paid).0),
                self.rates
                    .has_spread_below_zero([&self.deposit.rate, &self.deposit.current]),
            );
            report.compare(
                "time_deposit.tax",
                format!("{at} on {day}"),
                of(&actual).1,
                of(&self.paid).1,
            );
            owed += if day <= through { of(&self.paid).0 } else { 0 };
        }

        expected.add(
            &self.account.entity,
            self.account.currency,
            &self.deposit.accrued,
            owed,
        );
    }
}
