//! End-of-day processing of demand deposits: accrual, settlement and overdraft provisions.

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use crate::account_number::AccountNumber;
use crate::end_of_day::overdrafts::Overdraft;
use crate::end_of_day::posting::{
    AccountRef, AccrualKind, AccrualTotals, INTRADAY_PART, Leg, Line, Posting, PostingKey,
    PostingKind, PostingRules,
};
use crate::end_of_day::{ACCOUNTS_PER_SLICE_MAX, ProcessingError, SliceError, for_account};
use crate::general_ledger::Event;
use crate::money::{Currency, Money};
use crate::rules::calendar::tomorrow;
use crate::rules::loan::classification::RiskTables;
use crate::rules::replay::{Movement, replay};
use crate::rules::terms::ResolvedRates;
use crate::rules::{
    Accrual, Interest, InterestTerms, Opening, PostedRates, SettledInterest, Timeline,
};

/// What end-of-day processing stores about a demand deposit from one day to the next, such as its accrued interest and
/// any overdraft.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DepositState {
    /// Accrual since the last settlement; also records the processed days.
    pub accrual: Accrual,
    /// The totals of the interest, tax and overdraft interest that have been settled with the customer so far.
    pub settled: Totals,
    /// The total interest posted to the general ledger for this deposit, in minor units: the settled amount plus the
    /// rounded current accrual.
    pub booked_minor: i64,
    /// Cumulative posted overdraft interest in minor units: the settled amount plus the rounded current accrual.
    pub booked_overdraft_minor: i64,
    /// Overdraft state, if overdrawn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overdraft: Option<Overdraft>,
}

/// The interest, tax and overdraft interest that have been settled since the account was opened, in minor units.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Totals {
    /// The total interest settled on the deposit, before tax, in minor units.
    pub interest_minor: i64,
    /// The total tax withheld from the deposit's settled interest, in minor units.
    pub tax_minor: i64,
    /// The total overdraft interest charged to the customer, in minor units.
    pub overdraft_minor: i64,
}

/// The data about one demand deposit that end-of-day processing needs to accrue and settle the deposit's interest.
#[derive(Debug, Clone, PartialEq)]
pub struct DepositRow<'t> {
    /// The account. Closed accounts are excluded because [`close`] has settled them.
    pub account_ref: AccountRef,
    /// Currency.
    pub currency: Currency,
    /// The account's opening date and its term in months, if it has one. The interest rate can depend on both.
    pub opening: Opening,
    /// Effective interest terms.
    pub terms: &'t InterestTerms,
    /// Sum of the entries with booking and value dates up to the day.
    pub balance_minor: i64,
    /// The account to which settled interest is paid, if the interest is not added to the deposit itself.
    pub paid_to: Option<AccountRef>,
    /// Previous day's state; `None` on the first day.
    pub state: Option<DepositState>,
    /// The account's full history. Required after a backdated entry or skipped days, because interest is then
    /// recomputed from the opening date.
    pub history: Option<History<'t>>,
}

/// All movements and interest terms of a demand deposit, from which end-of-day processing can recompute the deposit's
/// interest from the start.
#[derive(Debug, Clone, PartialEq)]
pub struct History<'t> {
    /// All entries booked through the day, except settled interest and its tax.
    pub movements: Vec<Movement>,
    /// Interest terms by effective date.
    pub terms: Timeline<&'t InterestTerms>,
}

/// The new states and the postings that result from end-of-day processing of one batch of demand deposits. The caller
/// must store them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DepositSlice {
    /// New states in input order, excluding already processed accounts.
    pub states: Vec<(AccountNumber, DepositState)>,
    /// The postings of settled interest, tax and aggregated accruals that the caller must book for this batch.
    pub postings: Vec<Posting>,
}

/// Computes the end of `day` for a batch of demand deposits: accrues interest, settles it on settlement days, and
/// provisions for overdrafts. Returns the new states and the postings to book. Accounts that are already processed for
/// `day` are skipped.
pub fn accrue(
    day: Date,
    rows: &[DepositRow<'_>],
    (posted, risk): (&PostedRates, &RiskTables),
    ledger: PostingRules<'_>,
) -> Result<DepositSlice, SliceError> {
    let mut due = rows.iter().filter(|row| row.until() <= day).peekable();
    // The first unprocessed account is unique to this slice, so it keys the aggregated postings.
    let Some(first) = due.peek().map(|row| row.account_ref.account) else {
        return Ok(DepositSlice::default());
    };
    if rows.len() > ACCOUNTS_PER_SLICE_MAX {
        return Err(for_account(first)(ProcessingError::SliceTooLarge));
    }

    let mut slice = DepositSlice::default();
    let mut accruals = AccrualTotals::default();
    let paid_on = tomorrow(day)
        .map_err(ProcessingError::from)
        .map_err(for_account(first))?;
    for row in due {
        let outcome = row
            .process_day(day, posted, risk)
            .map_err(for_account(row.account_ref.account))?;
        row.add_accruals(&outcome.state, &mut accruals);
        slice.postings.extend(
            row.settlement_postings(day, paid_on, outcome.settled, ledger)
                .map_err(for_account(row.account_ref.account))?,
        );
        slice.states.push((row.account_ref.account, outcome.state));
    }

    slice.postings.extend(
        accruals
            .postings(ledger, day, first)
            .map_err(for_account(first))?,
    );
    Ok(slice)
}

/// Settles the interest of a deposit that is closed on the open day `on`, and releases the deposit's overdraft
/// provision. The day of closure earns no interest.
///
/// All earlier days must be processed: if the previous day is still closing, call [`accrue`] for this account first.
/// `row` holds the current balance. Postings are booked and value-dated `on`.
pub fn close(
    on: Date,
    row: &DepositRow<'_>,
    posted: &PostedRates,
    ledger: PostingRules<'_>,
) -> Result<DepositSlice, SliceError> {
    let account = row.account_ref.account;
    let closed = row
        .settle_closure(on, posted)
        .map_err(for_account(account))?;
    let mut accruals = AccrualTotals::default();
    row.add_accruals(&closed.state, &mut accruals);

    let mut postings = accruals
        .postings(ledger, on, account)
        .map_err(for_account(account))?;
    postings.extend(
        row.settlement_postings(on, on, closed.settled, ledger)
            .map_err(for_account(account))?,
    );
    for posting in &mut postings {
        posting.key.part += INTRADAY_PART;
    }

    Ok(DepositSlice {
        states: vec![(account, closed.state)],
        postings,
    })
}

/// Result of processing one deposit for one day.
struct DayOutcome {
    state: DepositState,
    /// The interest, tax and overdraft interest that must now be settled with the customer; all zero if nothing is due.
    settled: Totals,
}

impl DepositRow<'_> {
    /// Returns the first day for which the deposit's interest has not been accrued; the opening date for a new account.
    fn until(&self) -> Date {
        self.state
            .as_ref()
            .map_or(self.opening.on, |state| state.accrual.until())
    }

    fn settled_before(&self) -> Totals {
        self.state
            .as_ref()
            .map_or(Totals::default(), |state| state.settled)
    }

    /// Returns the accrual at the start of `day`. Fails if earlier days are unprocessed.
    fn accrual_at(&self, day: Date) -> Result<Accrual, ProcessingError> {
        let until = self.until();
        if until != day {
            return Err(ProcessingError::UnprocessedDays { until });
        }

        let start = || Accrual::open(self.opening, self.currency);
        Ok(self
            .state
            .as_ref()
            .map_or_else(start, |state| state.accrual.clone()))
    }

    fn overdraft(&self) -> Option<&Overdraft> {
        self.state.as_ref()?.overdraft.as_ref()
    }

    /// Adds to `accruals` how the deposit's accrued interest, overdraft interest and loss allowance change from the
    /// stored state to `state`. These changes are posted in aggregate.
    fn add_accruals(&self, state: &DepositState, accruals: &mut AccrualTotals) {
        let booked = |state: &DepositState| {
            let allowance = state
                .overdraft
                .as_ref()
                .map_or(0, |overdraft| overdraft.allowance_minor);
            [state.booked_minor, state.booked_overdraft_minor, allowance]
        };
        let before = self
            .state
            .as_ref()
            .map_or([self.opening.carried_minor, 0, 0], booked);

        let kinds = [
            AccrualKind::DepositInterest,
            AccrualKind::OverdraftInterest,
            AccrualKind::Allowance,
        ];
        for ((kind, now), before) in kinds.into_iter().zip(booked(state)).zip(before) {
            accruals.add(
                kind,
                &self.account_ref,
                self.currency,
                now.saturating_sub(before),
            );
        }
    }

    fn process_day(
        &self,
        day: Date,
        posted: &PostedRates,
        risk: &RiskTables,
    ) -> Result<DayOutcome, ProcessingError> {
        let mut outcome = self.accrue_day(day, posted)?;
        outcome.state.overdraft =
            Overdraft::assess(day, self.balance_minor, self.overdraft(), risk)?;
        Ok(outcome)
    }

    fn accrue_day(&self, day: Date, posted: &PostedRates) -> Result<DayOutcome, ProcessingError> {
        let mut resolved = self.terms.resolve_rates(posted, self.opening, day, day)?;
        // This day's interest is paid tomorrow at the earliest.
        if resolved.has_negative_interest() && posted.is_floored(tomorrow(day)?) {
            resolved = resolved.without_negative_interest()?;
        }

        if let Some(history) = &self.history {
            let (accrual, settled) = self.recompute(tomorrow(day)?, history, posted)?;
            return self.outcome(day, accrual, settled, &resolved);
        }

        let mut accrual = self.accrual_at(day)?;
        accrual.advance(
            tomorrow(day)?,
            Money::new(self.balance_minor, self.currency),
            &resolved,
        )?;

        let mut settled = self.settled_before();
        if self.terms.settlement.next(day)? == Some(day) {
            settled = settled.plus(&accrual.settle(day, &resolved)?)?;
        }

        self.outcome(day, accrual, settled, &resolved)
    }

    fn settle_closure(
        &self,
        on: Date,
        posted: &PostedRates,
    ) -> Result<DayOutcome, ProcessingError> {
        let resolved = self.terms.resolve_rates(posted, self.opening, on, on)?;
        let (mut accrual, settled) = match &self.history {
            // Movements value-dated on or after the closure earn no interest.
            Some(history) => {
                let last = history
                    .movements
                    .iter()
                    .filter(|movement| movement.value_date >= on);
                let last: i64 = last
                    .map(|movement| movement.minor)
                    .fold(0, i64::saturating_add);
                let balance_minor = self
                    .balance_minor
                    .checked_sub(last)
                    .ok_or(ProcessingError::OutOfRange)?;

                Self {
                    balance_minor,
                    ..self.clone()
                }
                .recompute(on, history, posted)?
            }
            None => (self.accrual_at(on)?, self.settled_before()),
        };

        let last = accrual.close(on, &resolved)?;
        self.outcome(on, accrual, settled.plus(&last)?, &resolved)
    }

    /// Builds the deposit's new state from its current accrual and its total `settled` amounts. Also returns the
    /// amounts to settle now, which are the change in those totals.
    fn outcome(
        &self,
        day: Date,
        accrual: Accrual,
        settled: Totals,
        resolved: &ResolvedRates<'_>,
    ) -> Result<DayOutcome, ProcessingError> {
        let booked = |settled: i64, accrued: Interest| -> Result<i64, ProcessingError> {
            settled
                .checked_add(accrued.rounded()?)
                .ok_or(ProcessingError::OutOfRange)
        };
        let booked_minor = booked(settled.interest_minor, accrual.value(day, resolved)?)?;
        let booked_overdraft_minor = booked(settled.overdraft_minor, accrual.overdraft())?;

        Ok(DayOutcome {
            state: DepositState {
                accrual,
                settled,
                booked_minor,
                booked_overdraft_minor,
                overdraft: None,
            },
            settled: settled.less(self.settled_before())?,
        })
    }

    /// Recomputes a deposit's interest from its opening to `until` (exclusive), as is needed after a backdated entry or
    /// skipped days. Returns the unsettled accrual and the settled totals. Fails if the history does not add up to the
    /// balance.
    fn recompute(
        &self,
        until: Date,
        history: &History<'_>,
        posted: &PostedRates,
    ) -> Result<(Accrual, Totals), ProcessingError> {
        let before = self.settled_before();
        let replayed = replay(
            &history.movements,
            self.opening,
            self.currency,
            until,
            &history.terms,
            posted,
        )?;

        let mut settled = Totals::default();
        for one in &replayed.settled {
            settled = settled.plus(one)?;
        }

        // The replayed balance includes all capitalized interest; the account only has what was settled so
        // far.
        let adjustment = if self.terms.compounds {
            settled.less(before)?.net()?
        } else {
            0
        };
        let expected = self
            .balance_minor
            .checked_add(adjustment)
            .ok_or(ProcessingError::OutOfRange)?;

        if replayed.balance.minor != expected {
            let movements_minor = replayed.balance.minor.saturating_sub(adjustment);
            return Err(ProcessingError::BalanceMismatch {
                movements_minor,
                balance_minor: self.balance_minor,
            });
        }

        Ok((replayed.accrual, settled))
    }

    /// Builds the postings of interest, tax and overdraft interest, booked and value-dated `paid_on`.
    fn settlement_postings(
        &self,
        day: Date,
        paid_on: Date,
        settled: Totals,
        ledger: PostingRules<'_>,
    ) -> Result<Vec<Posting>, ProcessingError> {
        if settled == Totals::default() {
            return Ok(Vec::new());
        }

        let to = match &self.paid_to {
            _ if self.terms.compounds => &self.account_ref,
            Some(payee) => payee,
            None => return Err(ProcessingError::NoPayee),
        };
        let money = |minor| Money::new(minor, self.currency);
        let mut postings = Vec::new();
        let mut post = |kind, part, lines: Vec<Line>| {
            if !lines.is_empty() {
                let key = PostingKey {
                    day,
                    kind,
                    account: self.account_ref.account,
                    part,
                };
                postings.push(Posting {
                    key,
                    booked_on: paid_on,
                    value_on: paid_on,
                    text: None,
                    lines,
                });
            }
        };

        let interest = money(settled.interest_minor);
        let tax = money(settled.tax_minor);
        let paid = ledger.lines(
            Event::DepositInterestSettled,
            Leg::of(&self.account_ref),
            Leg::of(to),
            interest,
        )?;
        post(PostingKind::Interest, 0, paid);

        let mut withheld =
            ledger.lines(Event::InterestTaxWithheld, Leg::of(to), Leg::of(to), tax)?;

        // Debit the payout account but attribute the tax to this account.
        if let Some(line) = withheld.get_mut(1) {
            line.account = Some(self.account_ref.account);
        }

        post(PostingKind::InterestTax, 0, withheld);
        let own = Leg::of(&self.account_ref);
        let owed = money(settled.overdraft_minor);
        post(
            PostingKind::Interest,
            1,
            ledger.lines(Event::OverdraftInterestSettled, Leg::of(to), own, owed)?,
        );

        Ok(postings)
    }
}

impl Totals {
    fn combine(
        self,
        other: Self,
        operation: fn(i64, i64) -> Option<i64>,
    ) -> Result<Self, ProcessingError> {
        let apply = |left, right| operation(left, right).ok_or(ProcessingError::OutOfRange);
        Ok(Self {
            interest_minor: apply(self.interest_minor, other.interest_minor)?,
            tax_minor: apply(self.tax_minor, other.tax_minor)?,
            overdraft_minor: apply(self.overdraft_minor, other.overdraft_minor)?,
        })
    }

    fn plus(self, settled: &SettledInterest) -> Result<Self, ProcessingError> {
        let SettledInterest {
            interest,
            tax,
            overdraft,
            ..
        } = settled;
        let other = Self {
            interest_minor: interest.minor,
            tax_minor: tax.minor,
            overdraft_minor: overdraft.minor,
        };

        self.combine(other, i64::checked_add)
    }

    /// Subtracts `other` from these totals, field by field. Fails on overflow.
    pub fn less(self, other: Self) -> Result<Self, ProcessingError> {
        self.combine(other, i64::checked_sub)
    }

    fn net(self) -> Result<i64, ProcessingError> {
        let net = self
            .interest_minor
            .checked_sub(self.tax_minor)
            .and_then(|net| net.checked_sub(self.overdraft_minor));
        net.ok_or(ProcessingError::OutOfRange)
    }
}
