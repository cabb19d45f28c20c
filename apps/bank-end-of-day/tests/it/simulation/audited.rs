//! The world's books as the auditor takes them: agreements in words of his own.

use dujiang_bank_auditor::books::{
    Account, Books, ClaimedBalance, ClaimedLine, Closing, DayCount, Deposit, DepositTerms, Entry, Exchanges,
    Fixing, Floats, Holidays, Loan, Method, Moves, Place, PostedRate, Product, RateOf, Remainder, Risk, Term,
    Tier, TimeDeposit,
};
use dujiang_bank_end_of_day::time_deposits::Held;
use dujiang_bank_rules::calendar::{BusinessDayConvention, BusinessDays};
use dujiang_bank_rules::loan::schedule::{Method as RepaidBy, PeriodCount};
use dujiang_bank_rules::terms::{self, Bearing};
use dujiang_bank_rules::{InterestTerms, RateRule, RateSource, Settlement, Since};
use dujiang_types::Currency;
use jiff::civil::Date;

use super::orders::{NOTICE, Time};
use super::world::{self, World, credit};

pub(crate) fn books(world: &World) -> Books {
    let closed_through = world.closings.last().unwrap().0;
    let mut accounts = Vec::new();
    let mut balances = Vec::new();
    for deposit in world.deposits.values() {
        accounts.push(account(world, deposit));
        let balance_minor = world.balance_now(&deposit.end);
        balances.push(ClaimedBalance { account: deposit.end.account.to_string(), balance_minor });
    }
    for time in world.time.values() {
        accounts.push(saved(world, time));
        let balance_minor = world.balance_now(&time.end);
        balances.push(ClaimedBalance { account: time.end.account.to_string(), balance_minor });
    }
    for loan in world.loans.values() {
        accounts.push(lent(world, loan));
        let balance_minor = world.balance_now(&loan.row.end);
        balances.push(ClaimedBalance { account: loan.row.end.account.to_string(), balance_minor });
    }
    let entries = world.entries.iter().map(|booked| Entry {
        number: booked.number,
        posting: booked.posting.clone(),
        kind: booked.kind,
        account: booked.line.account.map(|account| account.to_string()),
        place: place(&booked.line.entry.place),
        code: booked.line.entry.code.to_string(),
        currency: booked.line.entry.amount.currency,
        credit_minor: credit(&booked.line.entry),
        booked_on: booked.booked_on,
        value_on: booked.value_on,
        payment: None,
        gives_back: None,
    });
    let trial = world.trial().lines().map(|(at, currency, code, turnover)| ClaimedLine {
        place: place(at),
        currency,
        code: code.to_string(),
        debits_minor: turnover.debits,
        credits_minor: turnover.credits,
    });
    let closings =
        world.closings.iter().map(|(day, last_entry)| Closing { day: *day, last_entry: *last_entry });
    Books {
        closed_through,
        accounts,
        entries: entries.collect(),
        conditions: Vec::new(),
        rates: rates(world),
        risk: vec![Risk {
            from: Date::MIN,
            suspended_after_days: 90,
            class_after_days: [0, 90, 270, 360],
            set_aside: ["1%", "2%", "25%", "50%", "100%"].map(Into::into),
        }],
        holidays: world
            .holidays
            .iter()
            .map(|Since { from, value: BusinessDays { closed, open } }| Holidays {
                from: *from,
                closed: closed.clone(),
                worked: open.clone(),
            })
            .collect(),
        closings: closings.collect(),
        clearing: None,
        receivables: None,
        other_banks: None,
        overdraft_allowance: Some("130401".into()),
        retained_profit: None,
        exchanges: Exchanges::default(),
        balances,
        trial: trial.collect(),
    }
}

fn place(place: &dujiang_bank_general_ledger::Place) -> Place {
    Place { member: place.member.to_string(), branch: place.branch.to_string() }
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
    let accrued = if deposit.product < 2 { "223101" } else { "223102" };
    Account {
        account: deposit.end.account.to_string(),
        place: place(&deposit.end.place),
        currency: Currency::CNY,
        opened: deposit.opened,
        closed: deposit.closed,
        // Customers here may overdraw: what they do does not depend on what they have. What is collected does.
        limit_minor: if world.is_collected_from(&deposit.end) { 0 } else { i64::MIN },
        principal: world.principal(&deposit.end).to_string(),
        product: Product::Deposit(Deposit {
            accrued: accrued.into(),
            terms: agreed(&world.products[deposit.product]),
        }),
    }
}

fn agreed(terms: &InterestTerms) -> DepositTerms {
    let tiers = match &terms.rate {
        RateRule::Single(rate) => vec![Tier { from_minor: 0, rate: rate_of(rate) }],
        RateRule::ByTerm(tiers) => vec![Tier { from_minor: 0, rate: rate_of(&tiers[0].rate) }],
        RateRule::WholeBalance(tiers) | RateRule::Marginal(tiers) => {
            tiers.iter().map(|tier| Tier { from_minor: tier.from_minor, rate: rate_of(&tier.rate) }).collect()
        }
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
        whole_units: terms.bearing == Bearing::MajorUnits,
        remainder: match terms.remainder {
            terms::Remainder::Carried => Remainder::Carried,
            terms::Remainder::Dropped => Remainder::Dropped,
        },
        tax: terms.tax.as_ref().map(rate_of),
        overdraft: terms.overdraft.as_ref().map(rate_of),
    }
}

fn rate_of(source: &RateSource) -> RateOf {
    match source {
        RateSource::Fixed(rate) => RateOf::Fixed(rate.to_string()),
        RateSource::Posted { name, spread } => RateOf::Posted(name.clone(), spread.to_string()),
    }
}

fn days(count: dujiang_bank_rules::DayCount) -> DayCount {
    match count {
        dujiang_bank_rules::DayCount::Act360 => DayCount::Act360,
        dujiang_bank_rules::DayCount::Act365F => DayCount::Act365F,
        dujiang_bank_rules::DayCount::Thirty360 => DayCount::Thirty360,
        dujiang_bank_rules::DayCount::ThirtyE360 => DayCount::ThirtyE360,
    }
}

fn saved(world: &World, time: &Time) -> Account {
    let posted = |name: &str| RateOf::Posted(name.into(), "0%".into());
    let (term, at_notice, tax) = match &time.agreed {
        Held::FixedTerm { deposit, renews } => {
            let moves = Some(Moves::ModifiedFollowing);
            let term = Term { months: deposit.months, days: DayCount::Months, renews: *renews, moves };
            (Some(term), None, Some(posted("tax")))
        }
        Held::Notice { .. } => (None, Some(NOTICE), None),
    };
    Account {
        account: time.end.account.to_string(),
        place: place(&time.end.place),
        currency: Currency::CNY,
        opened: time.opened,
        closed: time.held.last_key_value().filter(|(_, held)| held.is_none()).map(|(day, _)| *day),
        limit_minor: 0,
        principal: world.principal(&time.end).to_string(),
        product: Product::Time(TimeDeposit {
            accrued: "223102".into(),
            rate: posted("corporate"),
            current: posted("current"),
            term,
            at_notice,
            notices: time.notices.clone(),
            tax,
        }),
    }
}

fn lent(world: &World, loan: &world::Loan) -> Account {
    let agreement = &loan.row.agreement;
    let product = Loan {
        principal_minor: loan.minor,
        rate: agreement.terms.rate.to_string(),
        floats: agreement
            .floating
            .as_ref()
            .map(|floating| Floats { rate: rate_of(&floating.rate), at_new_year: true }),
        method: match agreement.terms.method {
            RepaidBy::EqualInstalments => Method::EqualInstalments,
            RepaidBy::EqualPrincipal => Method::EqualPrincipal,
            RepaidBy::Bullet => Method::Bullet,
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
        moves: agreement.business_days.map(|convention| match convention {
            BusinessDayConvention::Following => Moves::Following,
            BusinessDayConvention::ModifiedFollowing => Moves::ModifiedFollowing,
            BusinessDayConvention::Preceding => Moves::Preceding,
        }),
        revolving: None,
        early: loan.early.clone(),
        written_off: None,
    };
    Account {
        account: loan.row.end.account.to_string(),
        place: place(&loan.row.end.place),
        currency: Currency::CNY,
        opened: loan.drawn,
        closed: None,
        limit_minor: i64::MIN,
        principal: world.principal(&loan.row.end).to_string(),
        product: Product::Loan(product),
    }
}
