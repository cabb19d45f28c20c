//! Converts the simulated ledger into audit input.

use dujiang_bank_auditor::Currency;
use dujiang_bank_auditor::input::{
    Account, AuditInput, BookingEntity, Closing, DayCount, Deposit, DepositTerms, Entry, Exchanges,
    Fixing, FloatingTerms, Holidays, Loan, Method, PostedRate, Product, RateRef, Remainder,
    ReportedBalance, ReportedLine, Risk, RollConvention, Term, Tier, TimeDeposit,
};
use dujiang_bank_domain::end_of_day::time_deposits::Holding;
use dujiang_bank_domain::rules::calendar::{BusinessDayConvention, BusinessDays};
use dujiang_bank_domain::rules::loan::schedule::{Method as AuditMethod, PeriodCount};
use dujiang_bank_domain::rules::terms::{self, BalanceBasis};
use dujiang_bank_domain::rules::{DatedValue, InterestTerms, RateRule, RateSource, Settlement};
use jiff::civil::Date;

use super::orders::{NOTICE, TimeAccount};
use super::world::{self, World, credit};

pub(crate) fn build(world: &World) -> AuditInput {
    let closed_through = world.closings.last().unwrap().0;
    let mut accounts = Vec::new();
    let mut balances = Vec::new();
    for deposit in world.deposits.values() {
        accounts.push(account(world, deposit));
        let balance_minor = world.balance_now(&deposit.account_ref);
        balances.push(ReportedBalance {
            account: deposit.account_ref.account.to_string(),
            balance_minor,
        });
    }

    for time in world.time.values() {
        accounts.push(time_deposit_account(world, time));
        let balance_minor = world.balance_now(&time.account_ref);
        balances.push(ReportedBalance {
            account: time.account_ref.account.to_string(),
            balance_minor,
        });
    }

    for loan in world.loans.values() {
        accounts.push(loan_account(world, loan));
        let balance_minor = world.balance_now(&loan.row.account_ref);
        balances.push(ReportedBalance {
            account: loan.row.account_ref.account.to_string(),
            balance_minor,
        });
    }

    let entries = world.entries.iter().map(|booked| Entry {
        number: booked.number,
        posting: booked.posting.clone(),
        kind: booked.kind,
        account: booked.line.account.map(|account| account.to_string()),
        entity: booking_entity(&booked.line.entry.entity),
        code: booked.line.entry.code.to_string(),
        currency: booked.line.entry.amount.currency.code().parse().unwrap(),
        credit_minor: credit(&booked.line.entry),
        booked_on: booked.booked_on,
        value_on: booked.value_on,
        payment: None,
        refund_of: None,
    });

    let trial = world
        .trial()
        .lines()
        .map(|(at, currency, code, turnover)| ReportedLine {
            entity: booking_entity(at),
            currency: currency.code().parse().unwrap(),
            code: code.to_string(),
            debits_minor: turnover.debits,
            credits_minor: turnover.credits,
        });

    let closings = world.closings.iter().map(|(day, last_entry)| Closing {
        day: *day,
        last_entry: *last_entry,
    });
    AuditInput {
        closed_through,
        accounts,
        entries: entries.collect(),
        conditions: Vec::new(),
        rates: rates(world),
        risk: vec![Risk {
            from: Date::MIN,
            suspended_after_days: 90,
            class_after_days: [0, 90, 270, 360],
            provision_rates: ["1%", "2%", "25%", "50%", "100%"].map(Into::into),
        }],
        holidays: world
            .holidays
            .iter()
            .map(
                |DatedValue {
                     from,
                     value: BusinessDays { closed, open },
                 }| Holidays {
                    from: *from,
                    closed: closed.clone(),
                    worked: open.clone(),
                },
            )
            .collect(),
        closings: closings.collect(),
        clearing: None,
        receivables: None,
        interbank: None,
        overdraft_allowance: Some("130401".into()),
        rate_floor_from: None,
        retained_profit: None,
        exchanges: Exchanges::default(),
        servicing: dujiang_bank_auditor::input::Servicing::default(),
        balances,
        trial: trial.collect(),
    }
}

fn booking_entity(entity: &dujiang_bank_domain::general_ledger::BookingEntity) -> BookingEntity {
    BookingEntity {
        member: entity.member.to_string(),
        branch: entity.branch.to_string(),
    }
}

fn rates(world: &World) -> Vec<PostedRate> {
    let names = ["current", "corporate", "tax"];
    let each = |name: &'static str| {
        let values = world.posted.named(name).unwrap().iter();
        values.map(move |since| PostedRate {
            name: name.into(),
            from: since.from,
            rate: since.value.to_string(),
        })
    };

    names.into_iter().flat_map(each).collect()
}

fn account(world: &World, deposit: &world::Deposit) -> Account {
    let accrued = if deposit.product < 2 {
        "223101"
    } else {
        "223102"
    };
    Account {
        account: deposit.account_ref.account.to_string(),
        entity: booking_entity(&deposit.account_ref.entity),
        currency: Currency::CNY,
        opened: deposit.opened,
        closed: deposit.closed,
        // Simulated customers may overdraw freely, except on repayment accounts.
        limit_minor: if world.is_collected_from(&deposit.account_ref) {
            0
        } else {
            i64::MIN
        },
        principal: world.principal(&deposit.account_ref).to_string(),
        product: Product::Deposit(Deposit {
            later_terms: [].into(),
            carried_minor: 0,
            overdraft_accrued: "113203".into(),
            accrued: accrued.into(),
            terms: deposit_terms(&world.products[deposit.product]),
        }),
    }
}

fn deposit_terms(terms: &InterestTerms) -> DepositTerms {
    let tiers = match &terms.rate {
        RateRule::Single(rate) => vec![Tier {
            from_minor: 0,
            rate: rate_of(rate),
        }],
        RateRule::ByTerm(tiers) => vec![Tier {
            from_minor: 0,
            rate: rate_of(&tiers[0].rate),
        }],
        RateRule::WholeBalance(tiers) | RateRule::Marginal(tiers) => tiers
            .iter()
            .map(|tier| Tier {
                from_minor: tier.from_minor,
                rate: rate_of(&tier.rate),
            })
            .collect(),
    };

    let (settles_in, settles_on) = match terms.settlement {
        Settlement::Monthly { day } => ((1..=12).collect(), day),
        Settlement::Quarterly { day } => (vec![3, 6, 9, 12], day),
        Settlement::Yearly { month, day } => (vec![month], day),
        Settlement::AtEnd => (Vec::new(), 1),
    };
    DepositTerms {
        tiers,
        marginal: matches!(terms.rate, RateRule::Marginal(_)),
        fixing: match terms.fixing {
            terms::Fixing::EachDay => Fixing::EachDay,
            terms::Fixing::SettlementDay => Fixing::SettlementDay,
            terms::Fixing::OpeningDay => Fixing::OpeningDay,
        },
        days: days(terms.day_count),
        settles_in,
        settles_on,
        compounds: terms.compounds,
        whole_units: terms.balance_basis == BalanceBasis::MajorUnits,
        remainder: match terms.remainder {
            terms::Remainder::Carried => Remainder::Carried,
            terms::Remainder::Dropped => Remainder::Dropped,
        },
        tax: terms.tax.as_ref().map(rate_of),
        overdraft: terms.overdraft.as_ref().map(rate_of),
    }
}

fn rate_of(source: &RateSource) -> RateRef {
    match source {
        RateSource::Fixed(rate) => RateRef::Fixed(rate.to_string()),
        RateSource::Posted { name, spread } => RateRef::Posted(name.clone(), spread.to_string()),
    }
}

fn days(count: dujiang_bank_domain::rules::DayCount) -> DayCount {
    match count {
        dujiang_bank_domain::rules::DayCount::Act360 => DayCount::Act360,
        dujiang_bank_domain::rules::DayCount::Act365F => DayCount::Act365F,
        dujiang_bank_domain::rules::DayCount::Thirty360 => DayCount::Thirty360,
        dujiang_bank_domain::rules::DayCount::ThirtyE360 => DayCount::ThirtyE360,
    }
}

fn time_deposit_account(world: &World, time: &TimeAccount) -> Account {
    let posted = |name: &str| RateRef::Posted(name.into(), "0%".into());
    let (term, at_notice, tax) = match &time.initial {
        Holding::FixedTerm { deposit, renews } => {
            let moves = Some(RollConvention::ModifiedFollowing);
            let term = Term {
                months: deposit.months,
                days: DayCount::Months,
                renews: *renews,
                convention: moves,
            };

            (Some(term), None, Some(posted("tax")))
        }
        Holding::Notice { .. } => (None, Some(NOTICE), None),
    };

    Account {
        account: time.account_ref.account.to_string(),
        entity: booking_entity(&time.account_ref.entity),
        currency: Currency::CNY,
        opened: time.opened,
        closed: time
            .holdings
            .last_key_value()
            .filter(|(_, holding)| holding.is_none())
            .map(|(day, _)| *day),
        limit_minor: 0,
        principal: world.principal(&time.account_ref).to_string(),
        product: Product::Time(TimeDeposit {
            accrued: "223102".into(),
            rate: posted("corporate"),
            current: posted("current"),
            whole_units: term.is_some(),
            term,
            notice_terms: at_notice,
            notices: time.notices.clone(),
            tax,
            takeover: None,
        }),
    }
}

fn loan_account(world: &World, loan: &world::Loan) -> Account {
    let agreement = &loan.row.agreement;
    let product = Loan {
        principal_minor: loan.minor,
        rate: agreement.terms.rate.to_string(),
        floating: agreement.floating.as_ref().map(|floating| FloatingTerms {
            rate: rate_of(&floating.rate),
            at_new_year: true,
        }),
        method: match agreement.terms.method {
            AuditMethod::EqualInstalments => Method::EqualInstalments,
            AuditMethod::EqualPrincipal => Method::EqualPrincipal,
            AuditMethod::Bullet => Method::Bullet,
        },
        days: match agreement.terms.count {
            PeriodCount::WholeMonths => DayCount::Months,
            PeriodCount::Days(count) => days(count),
        },
        every_months: agreement.terms.every_months,
        periods: agreement.terms.periods,
        penalty_factor: String::from(agreement.penalty.factor),
        penalty_compounds: agreement.penalty.compounds,
        penalty_days: days(agreement.penalty.day_count),
        grace_days: agreement.penalty.grace_days,
        accrued: "113201".into(),
        penalty_accrued: "113202".into(),
        allowance: "130401".into(),
        convention: agreement.business_days.map(|convention| match convention {
            BusinessDayConvention::Following => RollConvention::Following,
            BusinessDayConvention::ModifiedFollowing => RollConvention::ModifiedFollowing,
            BusinessDayConvention::Preceding => RollConvention::Preceding,
        }),
        revolving: None,
        prepayments: loan.early.clone(),
        written_off: None,
        takeover: None,
    };

    Account {
        account: loan.row.account_ref.account.to_string(),
        entity: booking_entity(&loan.row.account_ref.entity),
        currency: Currency::CNY,
        opened: loan.drawn,
        closed: None,
        limit_minor: i64::MIN,
        principal: world.principal(&loan.row.account_ref).to_string(),
        product: Product::Loan(product),
    }
}
