//! Accrual, maturity and withdrawal of fixed-term and notice deposits.
//!
//! Accrued interest is derived from the holding and posted rates, assuming contract terms are met, so there
//! is no daily state: each day posts the difference from the previous day. An intraday change to the holding
//! posts an adjustment for earlier days.
//!
//! Renewal or payout is processed at the end of the day before the (adjusted) maturity and booked on the
//! maturity date.

use jiff::ToSpan;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use crate::account_number::AccountNumber;
use crate::end_of_day::posting::{
    AccountRef, AccrualKind, AccrualTotals, INTRADAY_PART, Leg, Line, Posting, PostingKey,
    PostingKind, PostingRules,
};
use crate::end_of_day::{ACCOUNTS_PER_SLICE_MAX, ProcessingError, SliceError, for_account};
use crate::general_ledger::Event;
use crate::money::{Currency, Money};
use crate::rules::calendar::{BusinessDays, tomorrow};
use crate::rules::fixed_term::FixedDeposit;
use crate::rules::notice::{Notice, NoticeDeposit, NoticeError, NoticeRates};
use crate::rules::product::ProductKind;
use crate::rules::tax::withheld_for_term;
use crate::rules::terms::TermTier;
use crate::rules::withdrawal::InterestBreakdown;
use crate::rules::{Interest, PostedRates, Rate, RateSource, RuleError};

/// What a customer currently holds in a time deposit: the principal, with its running term or its withdrawal notices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub enum Holding {
    /// A fixed-term deposit.
    FixedTerm {
        /// The principal, start date, length and rate of the term that is now running.
        deposit: FixedDeposit,
        /// If true, the deposit is renewed at maturity. Otherwise the deposit is paid out.
        renews: bool,
    },
    /// A deposit without a fixed term, from which the customer withdraws after giving advance notice.
    Notice {
        /// The principal and terms of the notice deposit.
        deposit: NoticeDeposit,
        /// The customer's pending announcement of a withdrawal, if any.
        notice: Option<Notice>,
    },
}

/// A fixed-term or notice deposit, with the product terms and the payout account that are needed to accrue its interest
/// and to pay it out.
#[derive(Debug, Clone, PartialEq)]
pub struct TimeDeposit<'t> {
    /// The time deposit's own account, with its branch and product class.
    pub account_ref: AccountRef,
    /// What the customer currently holds: the principal, with its running term or its withdrawal notices.
    pub holding: Holding,
    /// The type and the terms of the deposit's product, as they apply on the day that is being processed.
    pub kind: &'t ProductKind,
    /// The type and the terms of the deposit's product, as they applied on the day before the day that is being
    /// processed.
    pub kind_before: &'t ProductKind,
    /// The customer's account from which the time deposit was funded, and to which it is paid out.
    pub paid_to: AccountRef,
}

/// The maturities and the postings that result from end-of-day processing of one batch of time deposits. The caller
/// must store them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TimeSlice {
    /// Deposits maturing on the next day, with their new holding; `None` if paid out.
    pub matured: Vec<(AccountNumber, Option<Holding>)>,
    /// The postings of maturities and aggregated accruals that the caller must book for this batch.
    pub postings: Vec<Posting>,
}

/// The computed result of a withdrawal from a time deposit: the interest, the tax, the remaining deposit and the
/// postings to book.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Withdrawal {
    /// The itemized calculation of the interest that the withdrawn principal has earned.
    pub earned: InterestBreakdown,
    /// The interest paid with the withdrawal, before tax, rounded to minor units.
    pub interest_minor: i64,
    /// The tax that is withheld from the withdrawal's interest, in minor units.
    pub tax_minor: i64,
    /// What is left of the time deposit after the withdrawal; `None` if the customer has withdrawn everything.
    pub remaining: Option<Holding>,
    /// Postings to book. Their keys are not unique across withdrawals on the same day.
    pub postings: Vec<Posting>,
}

/// Computes the end of `day` for a batch of time deposits: accrues interest, and renews or pays out the deposits that
/// mature on the next day. Returns the changed deposits and the postings to book. `holidays` is the calendar effective
/// on the next day.
pub fn accrue(
    day: Date,
    deposits: &[TimeDeposit<'_>],
    (posted, holidays): (&PostedRates, &BusinessDays),
    ledger: PostingRules<'_>,
) -> Result<TimeSlice, SliceError> {
    let Some(first) = deposits.first().map(|deposit| deposit.account_ref.account) else {
        return Ok(TimeSlice::default());
    };
    if deposits.len() > ACCOUNTS_PER_SLICE_MAX {
        return Err(for_account(first)(ProcessingError::SliceTooLarge));
    }

    let mut slice = TimeSlice::default();
    let mut accruals = AccrualTotals::default();
    for deposit in deposits {
        let accrual = deposit
            .daily_accrual(day, posted)
            .map_err(for_account(deposit.account_ref.account))?;
        accruals.add(
            AccrualKind::DepositInterest,
            &deposit.account_ref,
            deposit.holding.currency(),
            accrual,
        );

        if let Some((next, postings)) = deposit
            .process_maturity(day, (posted, holidays), ledger)
            .map_err(for_account(deposit.account_ref.account))?
        {
            slice.matured.push((deposit.account_ref.account, next));
            slice.postings.extend(postings);
        }
    }

    slice.postings.extend(
        accruals
            .postings(ledger, day, first)
            .map_err(for_account(first))?,
    );
    Ok(slice)
}

impl Holding {
    /// Remaining principal.
    pub fn principal(&self) -> Money {
        match self {
            Self::FixedTerm { deposit, .. } => deposit.principal,
            Self::Notice { deposit, .. } => deposit.principal,
        }
    }

    fn currency(&self) -> Currency {
        self.principal().currency
    }

    /// Returns the time deposit's state as of `day`. A withdrawal notice whose date has passed unused is moved to the
    /// lapsed notices, which forfeit interest.
    #[must_use]
    pub fn on(&self, day: Date) -> Self {
        match self {
            Self::Notice {
                deposit,
                notice: Some(notice),
            } if notice.withdraws < day => {
                let mut deposit = deposit.clone();
                deposit.lapsed.push(*notice);
                Self::Notice {
                    deposit,
                    notice: None,
                }
            }
            _ => self.clone(),
        }
    }
}

/// Returns the annual rate on the day `on` for a term of `months`, from the highest tier that the term reaches. Fails
/// if the term is below every tier.
pub fn rate_of_term(
    rates: &[TermTier],
    months: u16,
    on: Date,
    posted: &PostedRates,
) -> Result<Rate, RuleError> {
    let tier = rates.iter().rev().find(|tier| tier.from_months <= months);
    tier.ok_or(RuleError::NoTier(months))?.rate.on(on, posted)
}

/// Selects how much interest is forfeited for a day that several lapsed notices cover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Overlap {
    /// A day that several lapsed withdrawal notices cover loses its interest only once.
    Once,
    /// Each notice forfeits the day, as in version 0.1.
    Summed,
}

/// Returns how much a notice deposit's accrued interest at the end of `day` differs from the accrual of version 0.1, in
/// minor units (current minus old).
///
/// Version 0.1 forfeited a day's interest once per lapsed notice, and for all days until the notice's withdrawal date.
/// The difference is therefore zero unless lapsed notices overlap, or were given earlier than the product requires.
pub fn forfeiture_difference(
    holding: &Holding,
    kind: &ProductKind,
    day: Date,
    posted: &PostedRates,
) -> Result<i64, ProcessingError> {
    if !matches!(holding.on(tomorrow(day)?), Holding::Notice { deposit, .. } if !deposit.lapsed.is_empty())
    {
        return Ok(0);
    }

    let once = accrued(holding, kind, day, posted, Overlap::Once)?;
    let summed = accrued(holding, kind, day, posted, Overlap::Summed)?;
    once.checked_sub(summed).ok_or(ProcessingError::OutOfRange)
}

/// Builds the end-of-day posting that adds `amount` to a deposit's interest payable. Builds none for an amount of zero.
pub fn correct_accrual(
    day: Date,
    account_ref: &AccountRef,
    amount: Money,
    ledger: PostingRules<'_>,
) -> Result<Vec<Posting>, ProcessingError> {
    let account = account_ref.account;
    let mut accruals = AccrualTotals::default();
    accruals.add(
        AccrualKind::DepositInterest,
        account_ref,
        amount.currency,
        amount.minor,
    );

    let mut postings = accruals.postings(ledger, day, account)?;
    for posting in &mut postings {
        // Use the highest part number to keep the key unique: the slice's daily accruals can name the same account, and
        // count their parts from zero.
        posting.key.part = u32::MAX;
        posting.text = Some(format!(
            "corrects the accrual of an earlier version for {account}"
        ));
    }

    Ok(postings)
}

/// Returns the deposit as it earns interest on `day`. From [`PostedRates::floor_from`] on, a negative contract rate
/// counts as zero for the whole term.
fn floored(deposit: &FixedDeposit, day: Date, posted: &PostedRates) -> FixedDeposit {
    let mut deposit = deposit.clone();
    if posted.is_floored(day) {
        deposit.rate = deposit.rate.max(Rate::ZERO);
    }

    deposit
}

/// Returns the interest that a time deposit has accrued by the end of `day`, rounded to minor units, assuming that the
/// contract's terms will be met. Fails if the product's kind does not match the deposit.
fn accrued(
    holding: &Holding,
    kind: &ProductKind,
    day: Date,
    posted: &PostedRates,
    overlap: Overlap,
) -> Result<i64, ProcessingError> {
    let next = tomorrow(day)?;
    match (holding.on(next), kind) {
        (Holding::FixedTerm { deposit, .. }, ProductKind::FixedTerm { .. }) => {
            Ok(floored(&deposit, day, posted).accrued(next)?.rounded()?)
        }
        (
            Holding::Notice { deposit, .. },
            ProductKind::NoticeDeposit {
                notice: terms,
                rate,
                current_rate,
            },
        ) => {
            if next <= deposit.opened {
                return Ok(0);
            }

            // Assume valid notice for the full balance.
            let given = next
                .checked_sub(i64::from(terms.notice_days).days())
                .map_err(|_| ProcessingError::OutOfRange)?;
            let minor = deposit.principal.minor;
            let notice = Notice {
                given,
                withdraws: next,
                minor,
            };

            let rates = NoticeRates {
                notice: rate.on(day, posted)?,
                current: current_rate.on(day, posted)?,
            };
            let (earned, _) = deposit.withdraw(terms, minor, next, Some(&notice), rates)?;
            let earned = match overlap {
                Overlap::Once => earned,
                Overlap::Summed => deposit.sum_forfeitures(terms, &earned)?,
            };
            Ok(earned.interest_minor()?)
        }
        _ => Err(ProcessingError::ProductMismatch),
    }
}

impl TimeDeposit<'_> {
    /// Returns the interest accrued at the end of the previous day.
    fn accrued_before(
        &self,
        holding: &Holding,
        day: Date,
        posted: &PostedRates,
    ) -> Result<i64, ProcessingError> {
        accrued(
            holding,
            self.kind_before,
            day.yesterday().map_err(|_| ProcessingError::OutOfRange)?,
            posted,
            Overlap::Once,
        )
    }

    fn daily_accrual(&self, day: Date, posted: &PostedRates) -> Result<i64, ProcessingError> {
        let now = accrued(&self.holding, self.kind, day, posted, Overlap::Once)?;
        now.checked_sub(self.accrued_before(&self.holding, day, posted)?)
            .ok_or(ProcessingError::OutOfRange)
    }

    /// Returns a fixed-term deposit with its maturity moved to a business day, if the maturity before or after that
    /// adjustment is reached by `on`. Returns `None` otherwise, and for a notice deposit. `kind` holds the previous
    /// day's product terms.
    fn due(
        &self,
        kind: &ProductKind,
        on: Date,
        holidays: &BusinessDays,
    ) -> Result<Option<FixedDeposit>, ProcessingError> {
        let Holding::FixedTerm { deposit, .. } = &self.holding else {
            return Ok(None);
        };
        let ProductKind::FixedTerm { business_days, .. } = kind else {
            return Err(ProcessingError::ProductMismatch);
        };

        let term = deposit.adjust_maturity(*business_days, holidays)?;
        let is_due = deposit.maturity()? <= on || term.maturity()? <= on;
        Ok(is_due.then_some(term))
    }

    /// True if the term has matured by `on`, but end of day has not yet processed the maturity. Changes to the deposit
    /// must then wait, because end of day would overwrite them.
    pub fn is_maturity_pending(
        &self,
        on: Date,
        holidays: &BusinessDays,
    ) -> Result<bool, ProcessingError> {
        Ok(self.due(self.kind_before, on, holidays)?.is_some())
    }

    /// Renews or pays out a fixed-term deposit that matures on the day after `day`, or postpones its maturity to a
    /// business day. Returns the deposit's new state and the postings; `None` if nothing matures.
    fn process_maturity(
        &self,
        day: Date,
        (posted, holidays): (&PostedRates, &BusinessDays),
        ledger: PostingRules<'_>,
    ) -> Result<Option<MaturityOutcome>, ProcessingError> {
        let on = tomorrow(day)?;
        let Some(deposit) = self.due(self.kind, on, holidays)? else {
            return Ok(None);
        };

        let (Holding::FixedTerm { renews, .. }, ProductKind::FixedTerm { rates, tax, .. }) =
            (&self.holding, self.kind)
        else {
            return Err(ProcessingError::ProductMismatch);
        };

        if deposit.maturity()? > on {
            return Ok(Some((
                Some(Holding::FixedTerm {
                    deposit,
                    renews: *renews,
                }),
                Vec::new(),
            )));
        }

        // Override any previously adjusted maturity date.
        let deposit = FixedDeposit {
            ends: Some(on),
            ..deposit
        };
        let earning = floored(&deposit, day, posted);
        let interest_minor = earning.accrued(on)?.rounded()?;
        let tax_minor = withholding_tax(
            interest_minor,
            (deposit.opened, on),
            tax.as_ref(),
            posted,
            |day| earning.accrued(day),
        )?;
        let payout = Payout {
            key_day: day,
            on,
            part: 0,
            interest_minor,
            tax_minor,
        };

        if !renews {
            let principal = deposit.principal.minor;
            return Ok(Some((
                None,
                self.payout_postings(&payout, &self.paid_to, principal, ledger)?,
            )));
        }

        let net = interest_minor
            .checked_sub(tax_minor)
            .ok_or(ProcessingError::OutOfRange)?;
        let rate = rate_of_term(rates, deposit.months, on, posted)?;
        let deposit = deposit.renew(Money::new(net, deposit.principal.currency), rate)?;
        let postings = self.payout_postings(&payout, &self.account_ref, 0, ledger)?;
        Ok(Some((
            Some(Holding::FixedTerm {
                deposit,
                renews: true,
            }),
            postings,
        )))
    }

    /// Returns the notice deposit's state after the customer has announced a withdrawal on the open business day. Fails
    /// if another notice is pending, the notice breaks the product's terms, or this is not a notice deposit.
    pub fn give_notice(&self, notice: Notice) -> Result<Holding, NoticeError> {
        match (self.holding.on(notice.given), self.kind) {
            (
                Holding::Notice {
                    notice: Some(pending),
                    ..
                },
                _,
            ) => Err(NoticeError::Pending(pending.withdraws)),
            (Holding::Notice { deposit, .. }, ProductKind::NoticeDeposit { notice: terms, .. }) => {
                terms.check_notice(&notice, deposit.principal.minor)?;
                Ok(Holding::Notice {
                    deposit,
                    notice: Some(notice),
                })
            }
            _ => Err(NoticeError::NotNoticeDeposit),
        }
    }

    /// Cancels the pending withdrawal notice on the open business day `on`, so that it counts as lapsed and forfeits
    /// interest. Returns the deposit's new state and the cancelled notice. Fails if no notice is pending.
    pub fn cancel_notice(&self, on: Date) -> Result<(Holding, Notice), NoticeError> {
        let Holding::Notice {
            mut deposit,
            notice,
        } = self.holding.on(on)
        else {
            return Err(NoticeError::NotNoticeDeposit);
        };

        let cancelled = notice.ok_or(NoticeError::NotPending)?;
        deposit.lapsed.push(cancelled);
        let holding = Holding::Notice {
            deposit,
            notice: None,
        };

        Ok((holding, cancelled))
    }

    /// Computes a withdrawal of the principal `minor` on the open business day `on`: the interest, the tax, the
    /// remaining deposit and the postings. Uses the withdrawal notice for that day, if there is one.
    pub fn withdraw(
        &self,
        minor: i64,
        on: Date,
        posted: &PostedRates,
        ledger: PostingRules<'_>,
    ) -> Result<Withdrawal, ProcessingError> {
        let (earned, rest, tax_minor) = match (self.holding.on(on), self.kind) {
            (
                Holding::FixedTerm { deposit, renews },
                ProductKind::FixedTerm {
                    current_rate, tax, ..
                },
            ) => {
                let current = current_rate.on(on, posted)?;
                let earned = floored(&deposit, on, posted).withdraw(minor, on, current)?;
                let tax_minor = withholding_tax(
                    earned.interest_minor()?,
                    (deposit.opened, on),
                    tax.as_ref(),
                    posted,
                    |day| deposit.earned_before(&earned, day),
                )?;
                let mut rest = deposit;
                rest.principal.minor -= minor;
                (
                    earned,
                    Holding::FixedTerm {
                        deposit: rest,
                        renews,
                    },
                    tax_minor,
                )
            }
            (
                Holding::Notice { deposit, notice },
                ProductKind::NoticeDeposit {
                    notice: terms,
                    rate,
                    current_rate,
                },
            ) => {
                let rates = NoticeRates {
                    notice: rate.on(on, posted)?,
                    current: current_rate.on(on, posted)?,
                };

                // A notice for a later day stays active.
                let (todays, later) = if notice.is_some_and(|notice| notice.withdraws == on) {
                    (notice, None)
                } else {
                    (None, notice)
                };
                let (earned, rest) = deposit.withdraw(terms, minor, on, todays.as_ref(), rates)?;

                (
                    earned,
                    Holding::Notice {
                        deposit: rest,
                        notice: later,
                    },
                    0,
                )
            }
            _ => return Err(ProcessingError::ProductMismatch),
        };

        let interest_minor = earned.interest_minor()?;
        let rest = Some(rest).filter(|rest| rest.principal().minor > 0);
        let mut postings =
            self.adjust_accrual(rest.as_ref(), interest_minor, on, posted, ledger)?;
        let payout = Payout {
            key_day: on,
            on,
            part: INTRADAY_PART,
            interest_minor,
            tax_minor,
        };

        postings.extend(self.payout_postings(&payout, &self.paid_to, minor, ledger)?);
        Ok(Withdrawal {
            earned,
            interest_minor,
            tax_minor,
            remaining: rest,
            postings,
        })
    }

    /// Builds the posting that corrects the interest accrued on earlier days, after a time deposit has changed during
    /// the day, such as by a withdrawal. The posted accruals then equal the accrual of the new state `now` plus the
    /// interest paid, `paid_minor`. `now` is `None` if nothing remains of the deposit.
    pub fn adjust_accrual(
        &self,
        now: Option<&Holding>,
        paid_minor: i64,
        on: Date,
        posted: &PostedRates,
        ledger: PostingRules<'_>,
    ) -> Result<Vec<Posting>, ProcessingError> {
        let before = self.accrued_before(&self.holding, on, posted)?;
        let left = now.map_or(Ok(0), |holding| self.accrued_before(holding, on, posted))?;
        let change = left
            .checked_add(paid_minor)
            .and_then(|sum| sum.checked_sub(before));
        let change = change.ok_or(ProcessingError::OutOfRange)?;
        let mut accruals = AccrualTotals::default();
        accruals.add(
            AccrualKind::DepositInterest,
            &self.account_ref,
            self.holding.currency(),
            change,
        );

        let mut postings = accruals.postings(ledger, on, self.account_ref.account)?;
        for posting in &mut postings {
            posting.key.part += INTRADAY_PART;
        }

        Ok(postings)
    }

    /// Builds the interest, tax and principal postings to the account `to`.
    fn payout_postings(
        &self,
        payout: &Payout,
        to: &AccountRef,
        principal_minor: i64,
        ledger: PostingRules<'_>,
    ) -> Result<Vec<Posting>, ProcessingError> {
        let money = |minor| Money::new(minor, self.holding.currency());
        let between = |account_ref| Leg {
            account_ref,
            product: &self.account_ref.product,
            other: Some(&to.product),
        };
        let interest = money(payout.interest_minor);
        let mut tax = ledger.lines(
            Event::InterestTaxWithheld,
            Leg::of(to),
            Leg::of(to),
            money(payout.tax_minor),
        )?;

        // Debit the payout account but attribute the tax to this account.
        if let Some(line) = tax.get_mut(1) {
            line.account = Some(self.account_ref.account);
        }

        let of_kind: [(PostingKind, Vec<Line>); 3] = [
            (
                PostingKind::Interest,
                ledger.lines(
                    Event::DepositInterestSettled,
                    Leg::of(&self.account_ref),
                    Leg::of(to),
                    interest,
                )?,
            ),
            (PostingKind::InterestTax, tax),
            (
                PostingKind::TimeDepositPaid,
                ledger.lines(
                    Event::Transfer,
                    between(&self.account_ref),
                    between(to),
                    money(principal_minor),
                )?,
            ),
        ];

        let posting = |(kind, lines)| {
            let key = PostingKey {
                day: payout.key_day,
                kind,
                account: self.account_ref.account,
                part: payout.part,
            };
            Posting {
                key,
                booked_on: payout.on,
                value_on: payout.on,
                text: None,
                lines,
            }
        };

        Ok(of_kind
            .into_iter()
            .filter(|(_, lines)| !lines.is_empty())
            .map(posting)
            .collect())
    }
}

/// A time deposit's state after its maturity (`None` if it was paid out), and the postings to book.
type MaturityOutcome = (Option<Holding>, Vec<Posting>);

/// The interest, tax and dates from which the postings of a time deposit's maturity or withdrawal are built.
struct Payout {
    /// The day that becomes part of each payout posting's idempotency key, which prevents the posting from being booked
    /// twice.
    key_day: Date,
    /// Booking date.
    on: Date,
    part: u32,
    interest_minor: i64,
    tax_minor: i64,
}

/// Computes the tax on the interest of the days `span`; see [`withheld_for_term`].
fn withholding_tax(
    interest_minor: i64,
    span: (Date, Date),
    tax: Option<&RateSource>,
    posted: &PostedRates,
    earned_before: impl Fn(Date) -> Result<Interest, RuleError>,
) -> Result<i64, RuleError> {
    tax.map_or(Ok(0), |tax| {
        withheld_for_term(interest_minor, span, (tax, posted), earned_before)
    })
}
