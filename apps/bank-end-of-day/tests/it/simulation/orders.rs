//! What customers order on the open day: time deposits, notices, withdrawals, and loans that are repaid early.

use std::collections::BTreeMap;

use dujiang_bank_auditor::books::{Kind as Booked, NoticeGiven, RepaidEarly, TakenBack};
use dujiang_bank_end_of_day::journal::End;
use dujiang_bank_end_of_day::time_deposits::{Held, TimeDeposit, TimeSlice, accrue, rate_of_term};
use dujiang_bank_end_of_day::{Books, Posting, PostingKind};
use dujiang_bank_general_ledger::Event;
use dujiang_bank_rules::Rate;
use dujiang_bank_rules::fixed_term::FixedDeposit;
use dujiang_bank_rules::loan::allocation::{Kind as Owes, Owed};
use dujiang_bank_rules::loan::early::{EarlyTerms, Then};
use dujiang_bank_rules::notice::{Notice, NoticeDeposit};
use dujiang_bank_rules::product::{Kind, Product};
use dujiang_routing::AccountNumber;
use dujiang_types::{Currency, Money};
use jiff::ToSpan;
use jiff::civil::Date;

use super::Random;
use super::world::World;

/// The shortest notice, and the smallest withdrawal that keeps to it.
pub(crate) const NOTICE: (u16, i64) = (7, 5_000_000);

#[derive(Clone)]
pub(crate) enum Order {
    /// Money goes into a new time deposit; without months one at notice.
    Place { end: End, from: End, minor: i64, months: Option<u16>, renews: bool },
    /// Some of a time deposit is withdrawn, or all there is.
    Withdraw { account: AccountNumber, minor: i64 },
    /// Notice is given for so many days later; if one stands, it is taken back.
    Notify { account: AccountNumber, minor: i64, days: i32 },
    /// Up to so much of a loan is repaid before it is due, and the instalments end sooner or get smaller.
    RepayEarly { loan: AccountNumber, minor: i64, shorter: bool },
}

pub(crate) struct Time {
    pub(crate) end: End,
    pub(crate) opened: Date,
    pub(crate) paid_to: End,
    /// What was agreed: it may all be withdrawn on the same day.
    pub(crate) agreed: Held,
    /// What is held from a day on.
    pub(crate) held: BTreeMap<Date, Option<Held>>,
    pub(crate) notices: Vec<NoticeGiven>,
}

/// The two products: a term by posted rates, and a deposit at notice.
pub(crate) fn kinds() -> [Kind; 2] {
    let product = |kind: &str| {
        let document = format!(r#"{{"name": "Saving", "currency": "CNY", "kind": {kind}}}"#);
        let product: Product = serde_json::from_str(&document).unwrap();
        assert_eq!(product.faults(), []);
        product.kind
    };
    let posted = |name: &str| format!(r#"{{"posted": {{"name": "{name}"}}}}"#);
    let (current, corporate, tax) = (posted("current"), posted("corporate"), posted("tax"));
    [
        product(&format!(
            r#"{{"type": "fixed_term", "months": [1, 3], "rates": [{{"from_months": 1, "rate": {corporate}}}],
            "current_rate": {current}, "count": "whole_months", "renews": true, "partial_withdrawal": true, "tax": {tax},
            "business_days": "modified_following"}}"#
        )),
        product(&format!(
            r#"{{"type": "notice_deposit", "rate": {corporate}, "current_rate": {current}, "notice":
            {{"notice_days": {}, "opening_min_minor": {}, "withdrawal_min_minor": {}}}}}"#,
            NOTICE.0, NOTICE.1, NOTICE.1
        )),
    ]
}

impl Order {
    /// Orders about accounts that may be there on the day. Terms are not touched while a day is being closed: one may end.
    pub(crate) fn random(random: &mut Random, time: &[End], loans: &[AccountNumber], closing: bool) -> Self {
        let terms = time.len() / 2;
        let at_notice = time[terms + random.index(time.len() - terms)].account;
        let any = time[random.index(time.len())].account;
        match random.below(4) {
            0 if !closing => {
                let loan = loans[random.index(loans.len())];
                Self::RepayEarly { loan, minor: random.minor(2_000_000), shorter: random.chance(50) }
            }
            0 | 1 => {
                let account = if closing { at_notice } else { any };
                Self::Withdraw { account, minor: random.minor(20_000_000) }
            }
            _ => {
                let days = i32::from(NOTICE.0) + i32::try_from(random.below(3)).unwrap();
                Self::Notify { account: at_notice, minor: NOTICE.1 + random.minor(3_000_000), days }
            }
        }
    }
}

impl World {
    pub(crate) fn order(&mut self, order: &Order, day: Date) {
        match order {
            Order::Place { end, from, minor, months, renews } => {
                let principal = Money::new(*minor, Currency::CNY);
                let held = if let Some(months) = *months {
                    let Kind::FixedTerm { rates, count, .. } = &self.kinds[0] else { unreachable!() };
                    let rate = rate_of_term(rates, months, day, &self.posted).unwrap();
                    let deposit =
                        FixedDeposit { principal, opened: day, months, rate, count: *count, ends: None };
                    Held::FixedTerm { deposit, renews: *renews }
                } else {
                    let deposit = NoticeDeposit { principal, opened: day, lapsed: Vec::new() };
                    Held::Notice { deposit, notice: None }
                };
                let [debit, credit] = self.event(Event::Transfer, from, Some(end), *minor);
                let lines = self.between((from, debit), (end, credit));
                self.customers(lines, day, day);
                let time = Time {
                    end: end.clone(),
                    opened: day,
                    paid_to: from.clone(),
                    agreed: held.clone(),
                    held: BTreeMap::from([(day, Some(held))]),
                    notices: Vec::new(),
                };
                self.time.insert(end.account, time);
            }
            Order::Withdraw { account, minor } => self.withdraw(*account, *minor, day),
            Order::Notify { account, minor, days } => self.notify(*account, *minor, day, day + days.days()),
            Order::RepayEarly { loan, minor, shorter } => self.repay_early(*loan, *minor, *shorter, day),
        }
    }

    /// What is held on an account at the end of a day.
    fn held(&self, account: AccountNumber, day: Date) -> Option<TimeDeposit<'_>> {
        let time = self.time.get(&account)?;
        let (_, held) = time.held.range(..=day).next_back()?;
        let held = held.clone()?;
        let kind = &self.kinds[usize::from(matches!(held, Held::Notice { .. }))];
        let (end, paid_to) = (time.end.clone(), time.paid_to.clone());
        Some(TimeDeposit { end, held, kind, kind_before: kind, paid_to })
    }

    fn withdraw(&mut self, account: AccountNumber, minor: i64, day: Date) {
        let Some(mut deposit) = self.held(account, day) else { return };
        deposit.held = deposit.held.on(day);
        let there_is = deposit.held.principal().minor;
        // Less than a smallest deposit at notice is not left.
        let leaves_too_little = matches!(deposit.held, Held::Notice { .. }) && there_is - minor < NOTICE.1;
        let minor = if leaves_too_little { there_is } else { minor.min(there_is) };
        let books = Books { chart: &self.chart, mapping: &self.mapping };
        let done = deposit.withdraw(minor, day, &self.posted, books).unwrap();
        self.changed(account, day, done.rest, done.postings);
    }

    fn notify(&mut self, account: AccountNumber, minor: i64, day: Date, withdraws: Date) {
        let Some(mut before) = self.held(account, day) else { return };
        before.held = before.held.on(day);
        let Held::Notice { mut deposit, notice } = before.held.clone() else { return };
        let minor = minor.min(deposit.principal.minor);
        deposit.lapsed.extend(notice);
        let now = notice.is_none().then_some(Notice { given: day, withdraws, minor });
        let held = Held::Notice { deposit, notice: now };
        let books = Books { chart: &self.chart, mapping: &self.mapping };
        let postings = before.amended(Some(&held), 0, day, &self.posted, books).unwrap();
        let after_entry = self.entries.len() as u64;
        let notices = &mut self.time.get_mut(&account).unwrap().notices;
        if notice.is_none() {
            notices.push(NoticeGiven { given: day, withdraws, minor, taken_back: None });
        } else {
            notices.last_mut().unwrap().taken_back = Some(TakenBack { on: day, after_entry });
        }
        self.changed(account, day, Some(held), postings);
    }

    /// Keeps what an order has come to.
    fn changed(&mut self, account: AccountNumber, day: Date, held: Option<Held>, postings: Vec<Posting>) {
        self.time.get_mut(&account).unwrap().held.insert(day, held);
        for posting in postings {
            let kind = match posting.key.kind {
                PostingKind::Interest => Booked::Interest,
                PostingKind::InterestTax => Booked::Tax,
                PostingKind::DepositAccrual => Booked::Accrual,
                _ => Booked::Other,
            };
            self.ordered(kind, account, posting.lines, day);
        }
    }

    /// Repays a loan out of half of what there is, if nothing else is owed.
    fn repay_early(&mut self, account: AccountNumber, minor: i64, shorter: bool, day: Date) {
        let Some(loan) = self.loans.get(&account) else { return };
        let source = loan.row.repaid_from.clone().unwrap();
        let mut state = loan.row.state.clone();
        let minor = minor.min(self.balance_now(&source) / 2).min(state.outstanding_minor().unwrap());
        let then = if shorter { Then::ShorterTerm } else { Then::SmallerInstalments };
        let terms = EarlyTerms { fee: Rate::ZERO, free_after_months: None, min_minor: 0, then };
        if minor <= 0 {
            return;
        }
        let terms = (&terms, loan.drawn);
        let Ok(done) = state.repay_early(&loan.row.agreement, terms, day, Some(minor), &self.posted) else {
            return;
        };
        let paid = |kind, minor| Owed { due: day, kind, minor };
        let paid = [paid(Owes::Interest, done.interest_minor), paid(Owes::Principal, done.principal_minor)];
        let books = Books { chart: &self.chart, mapping: &self.mapping };
        let lines = loan.row.repayment(&source, &paid, books).unwrap();
        let loan = self.loans.get_mut(&account).unwrap();
        loan.row.state = state;
        loan.early.push(RepaidEarly { on: day, minor, shorter });
        self.ordered(Booked::Repayment, account, lines, day);
    }

    /// Gives the time deposits above one account and up to another their day.
    pub(crate) fn time_slice(
        &self,
        day: Date,
        after: Option<AccountNumber>,
        through: Option<AccountNumber>,
    ) -> TimeSlice {
        let within = |account: &&AccountNumber| {
            after.is_none_or(|after| **account > after) && through.is_none_or(|through| **account <= through)
        };
        let deposits = self.time.keys().filter(within).filter_map(|account| self.held(*account, day));
        let books = Books { chart: &self.chart, mapping: &self.mapping };
        let announced = (&self.posted, self.holidays_after(day));
        accrue(day, &deposits.collect::<Vec<_>>(), announced, books).unwrap()
    }
}
