//! Audits demand deposit interest by daily recomputation from contract terms and value-dated entries.

use std::collections::{BTreeMap, HashMap, HashSet};

use jiff::civil::Date;

use crate::Report;
use crate::calendar::{days, next_day, settles, year};
use crate::fraction::Fraction;
use crate::input::{
    Account, AuditInput, Deposit, DepositTerms, Entry, Fixing, Kind, Product, RateRef, Remainder,
};
use crate::ledger::ExpectedBalances;

/// An interest rate and the spread that is added to it, as unparsed percentages such as `("0.35%", "-0.1%")`.
pub(crate) type RateText<'b> = (&'b str, &'b str);

/// The interest rates that the bank has published, indexed so that the auditor can look up a rate by its name and a
/// date.
pub(crate) struct Rates<'b> {
    named: HashMap<&'b str, BTreeMap<Date, &'b str>>,
    floor_from: Option<Date>,
}

impl<'b> Rates<'b> {
    pub(crate) fn new(input: &'b AuditInput) -> Self {
        let mut named: HashMap<&str, BTreeMap<Date, &str>> = HashMap::new();
        for rate in &input.rates {
            named
                .entry(&rate.name)
                .or_default()
                .insert(rate.from, &rate.rate);
        }

        Self {
            named,
            floor_from: input.rate_floor_from,
        }
    }

    /// Returns the days after `from` and before `to` for which a new value of `rate` was published.
    pub(crate) fn changes(&self, rate: &RateRef, from: Date, to: Date) -> Vec<Date> {
        let RateRef::Posted(name, _) = rate else {
            return Vec::new();
        };

        let days = self
            .named
            .get(name.as_str())
            .into_iter()
            .flat_map(BTreeMap::keys);
        days.copied()
            .filter(|day| from < *day && *day < to)
            .collect()
    }

    pub(crate) fn on(&self, day: Date, rate: &'b RateRef) -> Option<RateText<'b>> {
        self.fixed_on(day, day, rate)
    }

    /// Returns the rate and spread that apply on `day` to a contract that uses the rate published as of `fixing_day`. A
    /// negative result becomes zero from [`AuditInput::rate_floor_from`]. Returns `None` if no such rate was published,
    /// or if a negative rate cannot be parsed.
    fn fixed_on(&self, fixing_day: Date, day: Date, rate: &'b RateRef) -> Option<RateText<'b>> {
        let text: RateText<'b> = match rate {
            RateRef::Fixed(text) => (text, "0%"),
            RateRef::Posted(name, spread) => {
                let history = self.named.get(name.as_str())?;
                let (_, text) = history.range(..=fixing_day).next_back()?;
                (text, spread)
            }
        };

        if self.is_floored(day) && text.0.starts_with('-') && parse_rate(text)?.is_negative() {
            return Some(("0%", "0%"));
        }

        Some(text)
    }

    /// Whether negative rates count as zero on `day`.
    fn is_floored(&self, day: Date) -> bool {
        self.floor_from.is_some_and(|from| day >= from)
    }

    /// Whether the rate with its spread has ever been below zero, before any floor. Version 0.1 charged such a rate for
    /// as long as that version ran, which can be after [`AuditInput::rate_floor_from`].
    fn was_below_zero(&self, rate: &RateRef) -> bool {
        match rate {
            RateRef::Fixed(text) => text.starts_with('-'),
            RateRef::Posted(name, spread) => {
                let history = self.named.get(name.as_str()).into_iter().flatten();
                history
                    .filter_map(|(_, base)| {
                        Some(Fraction::percent(base)?.plus(&Fraction::percent(spread)?))
                    })
                    .any(|sum| sum.is_negative())
            }
        }
    }

    /// Whether version 0.1 can have charged interest at one of `rates`, because a spread took a posted rate of 0% or more
    /// below zero. The contract's rate was 0% then, so the charge was an error.
    pub(crate) fn has_spread_below_zero(
        &self,
        rates: impl IntoIterator<Item = &'b RateRef>,
    ) -> bool {
        rates.into_iter().any(|rate| {
            let RateRef::Posted(name, spread) = rate else {
                return false;
            };
            let history = self.named.get(name.as_str()).into_iter().flatten();
            history
                .filter(|(from, _)| self.floor_from.is_none_or(|floor_from| **from < floor_from))
                .filter(|(_, base)| !base.starts_with('-'))
                .filter_map(|(_, base)| {
                    Some(Fraction::percent(base)?.plus(&Fraction::percent(spread)?))
                })
                .any(|sum| sum.is_negative())
        })
    }
}

/// Compares the interest that a deposit has received with the interest that was due, both in minor units. If
/// `has_spread_below_zero`, the finding of an underpayment explains the likely cause and the correction.
pub(crate) fn compare_interest(
    report: &mut Report,
    rule: &str,
    at: impl std::fmt::Display,
    (paid, due): (i128, i128),
    has_spread_below_zero: bool,
) {
    if paid < due && has_spread_below_zero {
        let detail = format!(
            "found {paid}, expected {due}: the customer has received {} too little. A spread took this deposit's rate below 0%, and version 0.1 charged such a rate; refund the difference with a voucher, as docs/bank/products.md describes",
            due - paid
        );
        report.add(rule, at, detail);
    } else {
        report.compare(rule, at, paid, due);
    }
}

/// Adds the spread to the rate and returns the sum as a fraction; `None` if either is not a valid percentage.
///
/// The sum is floored at zero, unless the rate itself is negative. Version 0.1 accepted negative rates, which keep
/// their effect until [`AuditInput::rate_floor_from`].
pub(crate) fn parse_rate((rate, spread): RateText<'_>) -> Option<Fraction> {
    let sum = Fraction::percent(rate)?.plus(&Fraction::percent(spread)?);
    Some(if rate.starts_with('-') {
        sum
    } else {
        sum.floor_at_zero()
    })
}

/// Returns the tax on `interest`, in minor units. `earlier` has each tax rate that has ended, with all interest that was
/// earned until then. The rest is taxed at `last`.
pub(crate) fn tax_on(interest: i128, earlier: &[(Fraction, Fraction)], last: &Fraction) -> i128 {
    let mut untaxed = interest.max(0);
    let mut tax = Fraction::zero();
    for (rate, earned) in earlier {
        let later = (interest - earned.rounded()).clamp(0, untaxed);
        tax = tax.plus(&rate.scaled(untaxed - later, 1));
        untaxed = later;
    }

    tax.plus(&last.scaled(untaxed, 1)).rounded()
}

/// The interest, tax and overdraft interest that the auditor expects for one settlement period of a deposit.
struct Settlement {
    /// The day on which the period's interest is settled: a regular settlement day, or the day of the account's
    /// closure.
    settled_on: Date,
    /// The day on which the interest should be paid: the day after the settlement, or the day of the account's closure.
    paid_on: Date,
    interest_minor: i128,
    tax_minor: i128,
    /// Overdraft interest, positive if the customer owes it.
    overdraft_minor: i128,
}

/// A deposit's interest that has accrued but is not yet settled, as the pair (interest on credit balances, overdraft
/// interest).
type Accrued<T> = (T, T);

pub(crate) fn audit(input: &AuditInput, expected: &mut ExpectedBalances, report: &mut Report) {
    let rates = Rates::new(input);
    let mut entries: HashMap<&str, Vec<&Entry>> = HashMap::new();
    for entry in &input.entries {
        if let Some(account) = entry.account.as_deref() {
            entries.entry(account).or_default().push(entry);
        }
    }

    for account in &input.accounts {
        let Product::Deposit(deposit) = &account.product else {
            continue;
        };
        if account.opened > input.closed_through {
            continue;
        }

        report.coverage.deposits += 1;
        let account_entries = entries
            .get(account.account.as_str())
            .map_or(&[][..], Vec::as_slice);
        let audited = DepositAudit {
            was_set_aside: input.servicing.set_aside.contains_key(&account.account),
            account,
            deposit,
            entries: account_entries,
            through: input.closed_through,
        };

        if audited.run(&rates, expected, report).is_none() {
            report.add("deposit.rate", &account.account, "missing or invalid rate");
        }
    }
}

struct DepositAudit<'a, 'b> {
    account: &'b Account,
    deposit: &'b Deposit,
    entries: &'a [&'b Entry],
    through: Date,
    /// True if end-of-day processing has ever skipped the account. Interest may then have been paid late, so only
    /// totals are compared.
    was_set_aside: bool,
}

impl<'b> DepositAudit<'_, 'b> {
    /// Recomputes the deposit's interest, compares it with the payments, and adds the unpaid interest to the expected
    /// GL balances. Returns `None` if a rate is missing or invalid.
    fn run(
        &self,
        rates: &Rates<'b>,
        expected: &mut ExpectedBalances,
        report: &mut Report,
    ) -> Option<()> {
        let (settled, (accrued, overdraft)) = self.recompute(rates)?;
        report.coverage.settlements += settled.len() as u64;

        let (paid, charged) = self.check_payments(report, &settled, rates);
        // Interest payable or receivable = settled + accrued - paid, as of the last closed day.
        let closed = || {
            settled
                .iter()
                .filter(|settlement| settlement.settled_on <= self.through)
        };
        let payable = closed()
            .map(|settlement| settlement.interest_minor)
            .sum::<i128>()
            + accrued
            - paid;

        let receivable = closed()
            .map(|settlement| settlement.overdraft_minor)
            .sum::<i128>()
            + overdraft
            - charged;
        let Account {
            entity, currency, ..
        } = self.account;
        expected.add(entity, *currency, &self.deposit.accrued, payable);
        expected.add(
            entity,
            *currency,
            &self.deposit.overdraft_accrued,
            -receivable,
        );

        Some(())
    }

    /// Returns the net change of the deposit's balance per value date, in minor units, through the last closed day. The
    /// account's own interest and tax are excluded, because the audit recomputes them.
    fn movements(&self) -> BTreeMap<Date, i128> {
        let of_interest = self.entries.iter().filter(|entry| {
            matches!(entry.kind, Kind::Interest | Kind::Tax) && entry.code != self.account.principal
        });
        let own: HashSet<&str> = of_interest.map(|entry| entry.posting.as_str()).collect();
        let mut movements = BTreeMap::new();
        for entry in self.entries {
            let moved = entry.code == self.account.principal
                && !own.contains(entry.posting.as_str())
                && entry.booked_on <= self.through;
            if moved {
                let day = entry.value_on.max(self.account.opened);
                *movements.entry(day).or_default() += i128::from(entry.credit_minor);
            }
        }

        movements
    }

    /// Recomputes the deposit's interest day by day. Returns the expected settlements, including a closure on the day
    /// after the last closed day, and the accrued but unsettled interest, rounded to minor units. Returns `None` if a
    /// rate is missing or invalid.
    fn recompute(&self, rates: &Rates<'b>) -> Option<(Vec<Settlement>, Accrued<i128>)> {
        let mut movements = self.movements();
        let mut settled = Vec::new();
        let mut balance = 0_i128;
        let mut carry = (
            Fraction::new(self.deposit.carried_minor, 1),
            Fraction::zero(),
        );
        let mut period = Period::begin(self.account.opened);
        let mut day = self.account.opened;

        let closing = self
            .account
            .closed
            .filter(|closed| *closed <= next_day(self.through));
        let end = closing.unwrap_or(next_day(self.through));
        let major_unit = 10_i128.pow(self.account.currency.decimals().into());

        while day < end {
            let terms = self.deposit.terms_on(day);
            let unit = if terms.whole_units { major_unit } else { 1 };
            balance += movements.remove(&day).unwrap_or(0);
            let interest_base = if balance < 0 {
                balance
            } else {
                balance / unit * unit
            };
            period.add(self.account.opened, day, interest_base, terms, rates)?;

            if settles(day, &terms.settles_in, terms.settles_on) {
                let settlement = self.settle(&period, &mut carry, day, next_day(day), rates)?;
                if terms.compounds {
                    let net = settlement.interest_minor
                        - settlement.tax_minor
                        - settlement.overdraft_minor;
                    *movements.entry(next_day(day)).or_default() += net;
                }

                settled.push(settlement);
                period = Period::begin(next_day(day));
            }

            day = next_day(day);
        }

        let mut accrued = (0, 0);
        if closing.is_none_or(|closed| closed > self.through) {
            let interest = period.value(
                self.account.opened,
                self.through,
                next_day(self.through),
                self.deposit.terms_on(self.through),
                rates,
            )?;
            accrued = (
                interest.plus(&carry.0).rounded(),
                period.overdraft()?.plus(&carry.1).rounded(),
            );
        }

        if let Some(closed) = closing {
            settled.push(self.settle(&period, &mut carry, closed, closed, rates)?);
        }

        Some((settled, accrued))
    }

    fn settle(
        &self,
        period: &Period<'b>,
        carry: &mut Accrued<Fraction>,
        rate_of: Date,
        paid_on: Date,
        rates: &Rates<'b>,
    ) -> Option<Settlement> {
        let terms = self.deposit.terms_on(rate_of);
        let exact = period
            .value(self.account.opened, rate_of, paid_on, terms, rates)?
            .plus(&carry.0);
        let owed = period.overdraft()?.plus(&carry.1);
        let interest_minor = exact.rounded();
        let overdraft_minor = owed.rounded();

        let mut earlier = Vec::new();
        for (rate, part) in &period.taxed {
            let earned = part.value(self.account.opened, rate_of, paid_on, terms, rates)?;
            earlier.push((parse_rate(*rate)?, earned.plus(&carry.0)));
        }
        let last = period.tax.or_else(|| tax_rate(terms, rate_of, rates))?;
        let tax_minor = tax_on(interest_minor, &earlier, &parse_rate(last)?);

        let left = |exact: &Fraction, settled: i128| match terms.remainder {
            Remainder::Carried => exact.plus(&Fraction::new(-settled, 1)).reduced(),
            Remainder::Dropped => Fraction::zero(),
        };
        *carry = (left(&exact, interest_minor), left(&owed, overdraft_minor));
        Some(Settlement {
            settled_on: rate_of,
            paid_on,
            interest_minor,
            tax_minor,
            overdraft_minor,
        })
    }

    /// Compares the booked interest, tax and overdraft interest with the expected settlements, and adds differences to
    /// `report`. Returns the interest paid and the overdraft interest charged through the last closed day, in minor
    /// units.
    fn check_payments(
        &self,
        report: &mut Report,
        settled: &[Settlement],
        rates: &Rates<'b>,
    ) -> (i128, i128) {
        // Interest settled at end of day is paid on the next day.
        let last = next_day(self.through);
        let (mut interest, mut tax): (BTreeMap<Date, i128>, BTreeMap<Date, i128>) =
            Default::default();
        let mut through_close = 0;
        let mut charged = 0;
        let mut charged_through_close = 0;
        let mut backdated = false;

        for entry in self.entries.iter().filter(|entry| entry.booked_on <= last) {
            let minor = i128::from(entry.credit_minor);
            if entry.kind == Kind::Interest && entry.code == self.deposit.accrued {
                *interest.entry(entry.value_on).or_default() -= minor;
                if entry.booked_on <= self.through {
                    through_close -= minor;
                }
            } else if entry.kind == Kind::Interest && entry.code == self.deposit.overdraft_accrued {
                charged += minor;
                if entry.booked_on <= self.through {
                    charged_through_close += minor;
                }
            } else if entry.kind == Kind::Tax && entry.code != self.account.principal {
                *tax.entry(entry.value_on).or_default() += minor;
            } else if entry.code == self.account.principal && entry.value_on < entry.booked_on {
                backdated = true;
            }
        }

        let at = &self.account.account;
        let sum = |paid: &BTreeMap<Date, i128>| paid.values().sum::<i128>();
        let due = |of: fn(&Settlement) -> i128| settled.iter().map(of).sum::<i128>();
        let all_terms =
            || std::iter::once(&self.deposit.terms).chain(self.deposit.later_terms.values());
        let credit_rates = || {
            all_terms()
                .flat_map(|terms| &terms.tiers)
                .map(|tier| &tier.rate)
        };
        let has_spread_below_zero = rates.has_spread_below_zero(credit_rates());
        compare_interest(
            report,
            "deposit.interest",
            at,
            (sum(&interest), due(|settlement| settlement.interest_minor)),
            // The bank refunds an open account by itself, so a voucher would refund twice.
            self.account.closed.is_some() && has_spread_below_zero,
        );
        report.compare(
            "deposit.tax",
            at,
            sum(&tax),
            due(|settlement| settlement.tax_minor),
        );
        report.compare(
            "deposit.overdraft",
            at,
            charged,
            due(|settlement| settlement.overdraft_minor),
        );

        // After a recomputation, a later payment corrects an earlier payment, so only the totals can agree.
        let was_below_zero = credit_rates()
            .chain(all_terms().filter_map(|terms| terms.overdraft.as_ref()))
            .any(|rate| rates.was_below_zero(rate));
        if !backdated && !self.was_set_aside && !was_below_zero {
            // Closure on the day after a settlement produces two payments with the same date.
            let mut due: BTreeMap<Date, i128> = BTreeMap::new();
            for settlement in settled {
                *due.entry(settlement.paid_on).or_default() += settlement.interest_minor;
            }

            for (day, due) in due {
                let paid = interest.get(&day).copied().unwrap_or(0);
                report.compare("deposit.settlement", format!("{at} on {day}"), paid, due);
            }
        }

        (through_close, charged_through_close)
    }
}

/// The sum of daily balances (minor units × days) in one settlement period. The sum is kept per rate, or per tier if
/// the rate is only fixed on the settlement day.
#[derive(Clone)]
struct Period<'b> {
    from: Date,
    /// The tax rate of the last day.
    tax: Option<RateText<'b>>,
    /// Each earlier tax rate, with the period as it was when that rate ended.
    taxed: Vec<(RateText<'b>, Period<'b>)>,
    /// The key has the rate, and the number of days in its year.
    by_rate: BTreeMap<(RateText<'b>, i32), i128>,
    by_tier: BTreeMap<usize, i128>,
    overdrawn: BTreeMap<(RateText<'b>, i32), i128>,
}

impl<'b> Period<'b> {
    fn begin(from: Date) -> Self {
        Self {
            from,
            tax: None,
            taxed: Vec::new(),
            by_rate: BTreeMap::new(),
            by_tier: BTreeMap::new(),
            overdrawn: BTreeMap::new(),
        }
    }

    fn add(
        &mut self,
        opened: Date,
        day: Date,
        interest_base: i128,
        terms: &'b DepositTerms,
        rates: &Rates<'b>,
    ) -> Option<()> {
        let today = tax_rate(terms, day, rates)?;
        if let Some(ended) = self.tax.replace(today).filter(|before| *before != today) {
            let mut taxed = std::mem::take(&mut self.taxed);
            taxed.push((ended, self.clone()));
            self.taxed = taxed;
        }

        // Count from the period start because 30/360 is not additive.
        let interest_days =
            days(terms.days, self.from, next_day(day)) - days(terms.days, self.from, day);
        let rate_of = if terms.fixing == Fixing::OpeningDay {
            opened
        } else {
            day
        };

        if interest_base < 0 {
            if let Some(overdraft) = &terms.overdraft {
                let rate = rates.fixed_on(rate_of, day, overdraft)?;
                *self.overdrawn.entry((rate, year(terms.days))).or_default() -=
                    interest_base * i128::from(interest_days);
            }
            return Some(());
        }

        for (tier, share) in split_by_tier(terms, interest_base) {
            let minor_days = share * i128::from(interest_days);
            if terms.fixing == Fixing::SettlementDay {
                *self.by_tier.entry(tier).or_default() += minor_days;
            } else {
                let rate = rates.fixed_on(rate_of, day, &terms.tiers[tier].rate)?;
                *self.by_rate.entry((rate, year(terms.days))).or_default() += minor_days;
            }
        }

        Some(())
    }

    /// Returns the overdraft interest of the settlement period, in unrounded minor units; `None` if a rate is invalid.
    fn overdraft(&self) -> Option<Fraction> {
        self.overdrawn
            .iter()
            .try_fold(Fraction::zero(), |sum, ((rate, year), minor_days)| {
                Some(sum.plus(&parse_rate(*rate)?.scaled(*minor_days, *year)))
            })
    }

    /// Returns the interest that the customer has earned in the settlement period, in unrounded minor units. Rates that
    /// are fixed at settlement are taken as of `on`. Returns `None` if a rate is missing or invalid.
    ///
    /// `paid_on` is the first day on which the interest can be paid. From [`AuditInput::rate_floor_from`] on, a negative
    /// rate counts as zero on all days of the period.
    fn value(
        &self,
        opened: Date,
        on: Date,
        paid_on: Date,
        terms: &'b DepositTerms,
        rates: &Rates<'b>,
    ) -> Option<Fraction> {
        let year = year(terms.days);
        let effective = |text: RateText<'_>| {
            let rate = parse_rate(text)?;
            Some(if rates.is_floored(paid_on) {
                rate.floor_at_zero()
            } else {
                rate
            })
        };

        let mut sum = Fraction::zero();
        for ((rate, year), minor_days) in &self.by_rate {
            sum = sum.plus(&effective(*rate)?.scaled(*minor_days, *year));
        }

        for (tier, minor_days) in &self.by_tier {
            let rate = rates.on(on.max(opened), &terms.tiers.get(*tier)?.rate)?;
            sum = sum.plus(&effective(rate)?.scaled(*minor_days, year));
        }

        Some(sum)
    }
}

/// Returns the rate of the tax on the interest of `day`, which is 0% if the terms have no tax.
fn tax_rate<'b>(terms: &'b DepositTerms, day: Date, rates: &Rates<'b>) -> Option<RateText<'b>> {
    match &terms.tax {
        Some(tax) => rates.on(day, tax),
        None => Some(("0%", "0%")),
    }
}

/// Splits a balance among the product's interest rate tiers, as (tier index, minor units) pairs. Unless the tiers are
/// marginal, the whole balance falls into the highest tier reached.
fn split_by_tier(terms: &DepositTerms, interest_base: i128) -> Vec<(usize, i128)> {
    let begins = |tier: usize| i128::from(terms.tiers[tier].from_minor);
    let mut reached = (0..terms.tiers.len()).filter(|tier| begins(*tier) <= interest_base);
    if terms.marginal {
        let ends = |tier: usize| {
            if tier + 1 < terms.tiers.len() {
                begins(tier + 1)
            } else {
                i128::MAX
            }
        };
        reached
            .map(|tier| (tier, interest_base.min(ends(tier)) - begins(tier)))
            .collect()
    } else {
        reached
            .next_back()
            .map(|tier| (tier, interest_base))
            .into_iter()
            .collect()
    }
}
