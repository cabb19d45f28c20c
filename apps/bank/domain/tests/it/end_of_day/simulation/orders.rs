//! Simulated intraday instructions: time deposits, notices, withdrawals and prepayments.

use std::collections::BTreeMap;

use dujiang_bank_auditor::input::{
    Kind as EntryKind, NoticeCancellation, NoticeRecord, PrepaymentRecord,
};
use dujiang_bank_domain::end_of_day::posting::AccountRef;
use dujiang_bank_domain::end_of_day::time_deposits::{
    Holding, TimeDeposit, TimeSlice, accrue, rate_of_term,
};
use dujiang_bank_domain::end_of_day::{Posting, PostingKind, PostingRules};
use dujiang_bank_domain::general_ledger::Event;
use dujiang_bank_domain::rules::Rate;
use dujiang_bank_domain::rules::fixed_term::FixedDeposit;
use dujiang_bank_domain::rules::loan::allocation::{AmountDue, DebtComponent};
use dujiang_bank_domain::rules::loan::prepayment::{PrepaymentEffect, PrepaymentTerms};
use dujiang_bank_domain::rules::notice::{Notice, NoticeDeposit};
use dujiang_bank_domain::rules::product::{Product, ProductKind};
use dujiang_bank_domain::{AccountNumber, Currency, Money};
use jiff::ToSpan;
use jiff::civil::Date;

use super::Random;
use super::world::World;

/// Notice period in days and minimum withdrawal.
pub(crate) const NOTICE: (u16, i64) = (7, 5_000_000);

#[derive(Clone)]
pub(crate) enum Order {
    /// Opens a time deposit; a notice deposit if `months` is `None`.
    Place {
        account_ref: AccountRef,
        from: AccountRef,
        minor: i64,
        months: Option<u16>,
        renews: bool,
    },
    /// Withdraws from a time deposit, up to its balance.
    Withdraw { account: AccountNumber, minor: i64 },
    /// Gives notice `days` ahead, or cancels the active notice.
    Notify {
        account: AccountNumber,
        minor: i64,
        days: i32,
    },
    /// Prepays up to `minor` of a loan.
    RepayEarly {
        loan: AccountNumber,
        minor: i64,
        shorter: bool,
    },
}

pub(crate) struct TimeAccount {
    pub(crate) account_ref: AccountRef,
    pub(crate) opened: Date,
    pub(crate) paid_to: AccountRef,
    /// The initial holding, kept in case of a same-day full withdrawal.
    pub(crate) initial: Holding,
    /// Holdings by effective date.
    pub(crate) holdings: BTreeMap<Date, Option<Holding>>,
    pub(crate) notices: Vec<NoticeRecord>,
}

/// A fixed-term product with posted rates, and a notice product.
pub(crate) fn kinds() -> [ProductKind; 2] {
    let product = |kind: &str| {
        let document = format!(r#"{{"name": "Saving", "currency": "CNY", "kind": {kind}}}"#);
        let product: Product = serde_json::from_str(&document).unwrap();
        assert_eq!(product.validate(), []);
        product.kind
    };
    let posted = |name: &str| format!(r#"{{"posted": {{"name": "{name}"}}}}"#);
    let current = posted("current");
    let corporate = posted("corporate");
    let tax = posted("tax");

    [
        product(&format!(
            r#"{{"type": "fixed_term", "months": [1, 3], "rates": [{{"from_months": 1, "rate": {corporate}}}],
            "current_rate": {current}, "count": "whole_months", "balance_basis": "major_units", "renews": true, "partial_withdrawal": true, "tax": {tax},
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
    /// Generates an instruction. Skips fixed terms while a day is closing, because they may mature.
    pub(crate) fn random(
        random: &mut Random,
        time: &[AccountRef],
        loans: &[AccountNumber],
        closing: bool,
    ) -> Self {
        let terms = time.len() / 2;
        let at_notice = time[terms + random.index(time.len() - terms)].account;
        let any = time[random.index(time.len())].account;
        match random.below(4) {
            0 if !closing => {
                let loan = loans[random.index(loans.len())];
                Self::RepayEarly {
                    loan,
                    minor: random.minor(2_000_000),
                    shorter: random.chance(50),
                }
            }
            0 | 1 => {
                let account = if closing { at_notice } else { any };
                Self::Withdraw {
                    account,
                    minor: random.minor(20_000_000),
                }
            }
            _ => {
                let days = i32::from(NOTICE.0) + i32::try_from(random.below(3)).unwrap();
                Self::Notify {
                    account: at_notice,
                    minor: NOTICE.1 + random.minor(3_000_000),
                    days,
                }
            }
        }
    }
}

impl World {
    pub(crate) fn order(&mut self, order: &Order, day: Date) {
        match order {
            Order::Place {
                account_ref,
                from,
                minor,
                months,
                renews,
            } => {
                let principal = Money::new(*minor, Currency::CNY);
                let holding = if let Some(months) = *months {
                    let ProductKind::FixedTerm {
                        rates,
                        count,
                        balance_basis,
                        ..
                    } = &self.kinds[0]
                    else {
                        unreachable!()
                    };

                    let rate = rate_of_term(rates, months, day, &self.posted).unwrap();
                    let deposit = FixedDeposit {
                        principal,
                        opened: day,
                        months,
                        rate,
                        count: *count,
                        balance_basis: *balance_basis,
                        ends: None,
                    };

                    Holding::FixedTerm {
                        deposit,
                        renews: *renews,
                    }
                } else {
                    let deposit = NoticeDeposit {
                        principal,
                        opened: day,
                        lapsed: Vec::new(),
                    };
                    Holding::Notice {
                        deposit,
                        notice: None,
                    }
                };

                let [debit, credit] = self.event(Event::Transfer, from, Some(account_ref), *minor);
                let lines = self.transfer_lines((from, debit), (account_ref, credit));
                self.post_customer(lines, day, day);

                let time = TimeAccount {
                    account_ref: account_ref.clone(),
                    opened: day,
                    paid_to: from.clone(),
                    initial: holding.clone(),
                    holdings: BTreeMap::from([(day, Some(holding))]),
                    notices: Vec::new(),
                };
                self.time.insert(account_ref.account, time);
            }
            Order::Withdraw { account, minor } => self.withdraw(*account, *minor, day),
            Order::Notify {
                account,
                minor,
                days,
            } => self.notify(*account, *minor, day, day + days.days()),
            Order::RepayEarly {
                loan,
                minor,
                shorter,
            } => self.repay_early(*loan, *minor, *shorter, day),
        }
    }

    /// Returns the time deposit as of the end of `day`.
    fn time_deposit(&self, account: AccountNumber, day: Date) -> Option<TimeDeposit<'_>> {
        let time = self.time.get(&account)?;
        let (_, holding) = time.holdings.range(..=day).next_back()?;
        let holding = holding.clone()?;
        let kind = &self.kinds[usize::from(matches!(holding, Holding::Notice { .. }))];
        let account_ref = time.account_ref.clone();
        let paid_to = time.paid_to.clone();
        Some(TimeDeposit {
            account_ref,
            holding,
            kind,
            kind_before: kind,
            paid_to,
        })
    }

    fn withdraw(&mut self, account: AccountNumber, minor: i64, day: Date) {
        let Some(mut deposit) = self.time_deposit(account, day) else {
            return;
        };

        deposit.holding = deposit.holding.on(day);
        let balance = deposit.holding.principal().minor;

        // Withdraw in full rather than leave less than the minimum balance.
        let leaves_too_little =
            matches!(deposit.holding, Holding::Notice { .. }) && balance - minor < NOTICE.1;
        let minor = if leaves_too_little {
            balance
        } else {
            minor.min(balance)
        };
        let ledger = PostingRules {
            chart: &self.chart,
            mapping: &self.mapping,
        };

        let result = deposit.withdraw(minor, day, &self.posted, ledger).unwrap();
        self.save_holding(account, day, result.remaining, result.postings);
    }

    fn notify(&mut self, account: AccountNumber, minor: i64, day: Date, withdraws: Date) {
        let Some(mut before) = self.time_deposit(account, day) else {
            return;
        };

        before.holding = before.holding.on(day);
        let Holding::Notice {
            mut deposit,
            notice,
        } = before.holding.clone()
        else {
            return;
        };

        let minor = minor.min(deposit.principal.minor);
        deposit.lapsed.extend(notice);

        let now = notice.is_none().then_some(Notice {
            given: day,
            withdraws,
            minor,
        });
        let holding = Holding::Notice {
            deposit,
            notice: now,
        };

        let ledger = PostingRules {
            chart: &self.chart,
            mapping: &self.mapping,
        };
        let postings = before
            .adjust_accrual(Some(&holding), 0, day, &self.posted, ledger)
            .unwrap();
        let principal_minor = holding.principal().minor;
        let notices = &mut self.time.get_mut(&account).unwrap().notices;

        if notice.is_none() {
            notices.push(NoticeRecord {
                given: day,
                withdraws,
                minor,
                cancelled: None,
            });
        } else {
            notices.last_mut().unwrap().cancelled = Some(NoticeCancellation {
                on: day,
                principal_minor,
            });
        }

        self.save_holding(account, day, Some(holding), postings);
    }

    /// Stores an instruction's new holding and postings.
    fn save_holding(
        &mut self,
        account: AccountNumber,
        day: Date,
        holding: Option<Holding>,
        postings: Vec<Posting>,
    ) {
        self.time
            .get_mut(&account)
            .unwrap()
            .holdings
            .insert(day, holding);
        for posting in postings {
            let kind = match posting.key.kind {
                PostingKind::Interest => EntryKind::Interest,
                PostingKind::InterestTax => EntryKind::Tax,
                PostingKind::DepositAccrual => EntryKind::Accrual,
                _ => EntryKind::Other,
            };
            self.post_instruction(kind, account, posting.lines, day);
        }
    }

    /// Prepays with at most half the repayment account's balance, if nothing is due.
    fn repay_early(&mut self, account: AccountNumber, minor: i64, shorter: bool, day: Date) {
        let Some(loan) = self.loans.get(&account) else {
            return;
        };

        let source = loan.row.repaid_from.clone().unwrap();
        let mut state = loan.row.state.clone();
        let minor = minor
            .min(self.balance_now(&source) / 2)
            .min(state.outstanding_minor().unwrap());
        let then = if shorter {
            PrepaymentEffect::ShorterTerm
        } else {
            PrepaymentEffect::SmallerInstalments
        };

        let terms = PrepaymentTerms {
            fee: Rate::ZERO,
            free_after_months: None,
            min_minor: 0,
            effect: then,
        };
        if minor <= 0 {
            return;
        }

        let terms = (&terms, loan.drawn);
        let Ok(result) = state.prepay(&loan.row.agreement, terms, day, Some(minor), &self.posted)
        else {
            return;
        };

        let paid = |kind, minor| AmountDue {
            instalment: None,
            due: day,
            kind,
            minor,
        };
        let paid = [
            paid(DebtComponent::Interest, result.interest_minor),
            paid(DebtComponent::Principal, result.principal_minor),
        ];

        let ledger = PostingRules {
            chart: &self.chart,
            mapping: &self.mapping,
        };
        let lines = loan.row.repayment(&source, &paid, ledger).unwrap();
        let loan = self.loans.get_mut(&account).unwrap();
        loan.row.state = state;
        loan.early.push(PrepaymentRecord {
            on: day,
            minor,
            shorter,
        });
        self.post_instruction(EntryKind::Repayment, account, lines, day);
    }

    /// Runs end of day for the time deposits in `(after, through]`.
    pub(crate) fn time_slice(
        &self,
        day: Date,
        after: Option<AccountNumber>,
        through: Option<AccountNumber>,
    ) -> TimeSlice {
        let within = |account: &&AccountNumber| {
            after.is_none_or(|after| **account > after)
                && through.is_none_or(|through| **account <= through)
        };
        let deposits = self
            .time
            .keys()
            .filter(within)
            .filter_map(|account| self.time_deposit(*account, day));

        let ledger = PostingRules {
            chart: &self.chart,
            mapping: &self.mapping,
        };
        let reference = (&self.posted, self.holidays_after(day));
        accrue(day, &deposits.collect::<Vec<_>>(), reference, ledger).unwrap()
    }
}
