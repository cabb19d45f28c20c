//! Tests of Chinese deposit interest rules against published and hand-computed values.

use dujiang_bank_domain::rules::replay::{Movement, ReplayResult, replay};
use dujiang_bank_domain::rules::terms::{BalanceBasis, BalanceTier, Fixing, Remainder, TermTier};
use dujiang_bank_domain::rules::{
    Accrual, DayCount, InterestTerms, Opening, PostedRates, Rate, RateRule, RateSource, RuleError,
    Settlement, Timeline,
};
use dujiang_bank_domain::{Currency, Money};
use jiff::civil::{Date, date};

fn rate(text: &str) -> Rate {
    text.parse().unwrap()
}

fn fixed(text: &str) -> RateSource {
    RateSource::Fixed(rate(text))
}

fn posted_current() -> RateSource {
    RateSource::Posted {
        name: "current".into(),
        spread: Rate::ZERO,
    }
}

/// A personal current deposit: actual days over 360, the settlement day's rate for the quarter, whole yuan.
fn personal() -> InterestTerms {
    InterestTerms {
        rate: RateRule::Single(posted_current()),
        fixing: Fixing::SettlementDay,
        day_count: DayCount::Act360,
        settlement: Settlement::CHINA_QUARTERLY,
        compounds: true,
        balance_basis: BalanceBasis::MajorUnits,
        remainder: Remainder::Dropped,
        tax: None,
        overdraft: None,
    }
}

fn corporate() -> InterestTerms {
    InterestTerms {
        fixing: Fixing::EachDay,
        balance_basis: BalanceBasis::MinorUnits,
        ..personal()
    }
}

fn posted(rates: &[(Date, &str)]) -> PostedRates {
    let mut posted = PostedRates::default();
    for (from, text) in rates {
        posted.publish("current", *from, rate(text)).unwrap();
    }
    posted
}

fn run(
    terms: &InterestTerms,
    posted: &PostedRates,
    movements: &[(Date, i64)],
    until: Date,
) -> Result<ReplayResult, RuleError> {
    let opening = Opening {
        on: movements[0].0,
        months: None,
        carried_minor: 0,
    };
    let movements: Vec<_> = movements
        .iter()
        .map(|&(value_date, minor)| Movement { value_date, minor })
        .collect();

    replay(
        &movements,
        opening,
        Currency::CNY,
        until,
        &Timeline::always(terms),
        posted,
    )
}

fn nets(replayed: &ReplayResult) -> Vec<i64> {
    replayed
        .settled
        .iter()
        .map(|settled| settled.net.minor)
        .collect()
}

/// In 2005, quarterly settlement replaced yearly settlement. With months of thirty days, 10,000 yuan at 0.72 % less 20
/// % tax then earned 57.72 yuan a year instead of 57.60.
#[test]
fn quarterly_settlement_gives_57_72_and_yearly_57_60() {
    let taxed = InterestTerms {
        rate: RateRule::Single(fixed("0.72%")),
        day_count: DayCount::Thirty360,
        tax: Some(fixed("20%")),
        ..personal()
    };
    let opened = date(2005, 9, 21);
    let next_year = date(2006, 9, 21);
    let quarterly = run(
        &taxed,
        &PostedRates::default(),
        &[(opened, 1_000_000)],
        next_year,
    )
    .unwrap();

    assert_eq!(nets(&quarterly), [1440, 1442, 1444, 1446]);
    assert_eq!(quarterly.balance.minor, 1_005_772);

    let yearly = InterestTerms {
        settlement: Settlement::Yearly { month: 9, day: 20 },
        ..taxed.clone()
    };
    let yearly = run(
        &yearly,
        &PostedRates::default(),
        &[(opened, 1_000_000)],
        next_year,
    )
    .unwrap();
    assert_eq!(
        (nets(&yearly), yearly.settled[0].tax.minor),
        (vec![5760], 1440)
    );

    // Carrying the remainder instead of dropping it, and letting fen bear interest, changes nothing here.
    for (remainder, balance_basis) in [
        (Remainder::Carried, BalanceBasis::MajorUnits),
        (Remainder::Carried, BalanceBasis::MinorUnits),
    ] {
        let other = InterestTerms {
            remainder,
            balance_basis,
            ..taxed.clone()
        };
        let same = run(
            &other,
            &PostedRates::default(),
            &[(opened, 1_000_000)],
            next_year,
        )
        .unwrap();

        assert_eq!(
            same.balance.minor, 1_005_772,
            "{remainder:?} {balance_basis:?}"
        );
    }
}

#[test]
fn personal_deposit_uses_settlement_day_rate() {
    let posted = posted(&[(date(2024, 1, 1), "0.20%"), (date(2024, 6, 20), "0.15%")]);
    // 21 March to 20 June 2024 are 92 days, all at the 0.15 % of 20 June; the next quarter has 92 days, too.
    let movements = [(date(2024, 3, 21), 10_000_000)];
    let replayed = run(&personal(), &posted, &movements, date(2024, 9, 21)).unwrap();
    assert_eq!(nets(&replayed), [3833, 3835]);
    assert_eq!(
        (replayed.settled[0].from, replayed.settled[0].until),
        (date(2024, 3, 21), date(2024, 6, 21))
    );

    // 100,038.33 from 21 June on, of which 100,038 bear interest: 10,003,800 · 0.0015 · 92 / 360 = 3834.79.
    assert_eq!(replayed.balance.minor, 10_007_668);
}

/// By the PBC's Measures for Bank Card Business, Yinfa (1999) 17, article 23, an overdraft costs 0.05 % a day.
#[test]
fn overdraft_uses_daily_rate() {
    let posted = posted(&[(date(2024, 1, 1), "0.20%"), (date(2024, 6, 20), "0.15%")]);
    let terms = InterestTerms {
        overdraft: Some(fixed("18%")),
        ..personal()
    };

    // Overdraft interest on 10,000.50 yuan for 10 days is 50.0025; credit interest at 0.15 % for 82 days is
    // 3.4167.
    let movements = [
        (date(2024, 3, 21), -1_000_050),
        (date(2024, 3, 31), 2_000_100),
    ];
    let replayed = run(&terms, &posted, &movements, date(2024, 6, 21)).unwrap();
    assert_eq!(
        (nets(&replayed), replayed.settled[0].tax.minor),
        (vec![342 - 5000], 0)
    );
    assert_eq!(
        (
            replayed.settled[0].interest.minor,
            replayed.settled[0].overdraft.minor
        ),
        (342, 5000)
    );

    let free = run(&personal(), &posted, &movements, date(2024, 6, 21)).unwrap();
    assert_eq!(nets(&free), [342]);
}

#[test]
fn corporate_deposit_uses_daily_rate() {
    let posted = posted(&[(date(2024, 1, 1), "0.20%"), (date(2024, 6, 20), "0.15%")]);
    // 91 days at 0.20 % and the settlement day at 0.15 %: 5055.56 + 41.67.
    let replayed = run(
        &corporate(),
        &posted,
        &[(date(2024, 3, 21), 10_000_000)],
        date(2024, 6, 21),
    )
    .unwrap();
    assert_eq!(nets(&replayed), [5097]);
}

#[test]
fn closure_excludes_closing_day() {
    let posted = posted(&[(date(2024, 1, 1), "0.20%"), (date(2024, 5, 10), "0.15%")]);
    for (terms, fen) in [(personal(), 2083), (corporate(), 2778)] {
        let movements = [(date(2024, 3, 21), 10_000_000)];
        let mut replayed = run(&terms, &posted, &movements, date(2024, 5, 10)).unwrap();
        let on = date(2024, 5, 10);
        let opening = Opening {
            on: movements[0].0,
            months: None,
            carried_minor: 0,
        };
        let resolved = terms
            .resolve_rates(&posted, opening, opening.on, on)
            .unwrap();
        let closed = replayed.accrual.close(on, &resolved).unwrap();

        // 50 days of 100,000 yuan.
        assert_eq!(closed.interest.minor, fen, "{:?}", terms.fixing);

        let again = replayed.accrual.settle(on, &resolved).unwrap_err();
        assert_eq!(
            again,
            RuleError::NotAccruedTo {
                until: on,
                requested: date(2024, 5, 11)
            }
        );
    }
}

#[test]
fn counts_first_day_but_not_last() {
    let terms = corporate();
    let posted = posted(&[(date(2024, 1, 1), "0.36%")]);

    // In on the 1st, out on the 4th: three days of one yuan a day. Out on the same day: none.
    let three = [
        (date(2024, 4, 1), 10_000_000),
        (date(2024, 4, 4), -10_000_000),
    ];
    assert_eq!(
        nets(&run(&terms, &posted, &three, date(2024, 6, 21)).unwrap()),
        [300]
    );

    let none = [
        (date(2024, 4, 1), 10_000_000),
        (date(2024, 4, 1), -10_000_000),
    ];
    assert_eq!(
        nets(&run(&terms, &posted, &none, date(2024, 6, 21)).unwrap()),
        [0]
    );
}

#[test]
fn savings_accrue_on_whole_yuan() {
    let posted = posted(&[(date(2024, 1, 1), "0.36%")]);
    let settled = |minor| {
        let movements = [(date(2024, 3, 21), minor)];
        nets(&run(&personal(), &posted, &movements, date(2024, 6, 21)).unwrap())[0]
    };
    assert_eq!(
        (settled(100_099), settled(100_000), settled(99)),
        (92, 92, 0)
    );
}

#[test]
fn applies_balance_tiers() {
    let tiers = || {
        [(0, "0.36%"), (5_000_000, "0.72%"), (10_000_000, "1.08%")]
            .map(|(from_minor, text)| BalanceTier {
                from_minor,
                rate: fixed(text),
            })
            .to_vec()
    };
    let one_day = |rule: RateRule, minor: i64| {
        let terms = InterestTerms {
            rate: rule,
            fixing: Fixing::EachDay,
            ..personal()
        };
        let day = date(2024, 4, 1);
        let opening = Opening {
            on: day,
            months: None,
            carried_minor: 0,
        };

        let resolved = terms
            .resolve_rates(&PostedRates::default(), opening, day, day)
            .unwrap();
        let mut accrual = Accrual::start(day, Currency::CNY);
        accrual
            .advance(
                date(2024, 4, 2),
                Money::new(minor, Currency::CNY),
                &resolved,
            )
            .unwrap();

        accrual.value(day, &resolved).unwrap().rounded().unwrap()
    };

    // Per day 100, 200 and 300 fen for 10,000,000.
    let cases = [
        (0, 0, 0),
        (4_999_900, 50, 50),
        (5_000_000, 100, 50),
        (10_000_000, 300, 150),
    ];

    for (minor, whole, marginal) in cases
        .into_iter()
        .chain([(20_000_000, 600, 450), (-20_000_000, 0, 0)])
    {
        assert_eq!(
            one_day(RateRule::WholeBalance(tiers()), minor),
            whole,
            "{minor}"
        );
        assert_eq!(
            one_day(RateRule::Marginal(tiers()), minor),
            marginal,
            "{minor}"
        );
    }
}

#[test]
fn applies_term_tiers_at_opening_rate() {
    let mut posted = PostedRates::default();
    posted
        .publish("12m", date(2024, 1, 1), rate("1.45%"))
        .unwrap();
    posted
        .publish("12m", date(2024, 7, 25), rate("1.35%"))
        .unwrap();

    let twelve = RateSource::Posted {
        name: "12m".into(),
        spread: rate("0.1%"),
    };
    let tiers = vec![
        TermTier {
            from_months: 3,
            rate: fixed("1.05%"),
        },
        TermTier {
            from_months: 12,
            rate: twelve,
        },
    ];

    let terms = InterestTerms {
        rate: RateRule::ByTerm(tiers),
        fixing: Fixing::OpeningDay,
        settlement: Settlement::AtEnd,
        ..corporate()
    };
    let earned = |months| {
        let opened = date(2024, 7, 1);
        let until = date(2024, 8, 6);
        let resolved = terms.resolve_rates(
            &posted,
            Opening {
                on: opened,
                months: Some(months),
                carried_minor: 0,
            },
            opened,
            until,
        )?;

        let mut accrual = Accrual::start(opened, Currency::CNY);
        accrual.advance(until, Money::new(10_000_000, Currency::CNY), &resolved)?;
        accrual.value(until, &resolved)?.rounded()
    };

    // 36 days are a tenth of a year.
    assert_eq!(
        (earned(3), earned(11), earned(12)),
        (Ok(10_500), Ok(10_500), Ok(15_500))
    );
    assert_eq!(earned(1), Err(RuleError::NoTier(1)));
}

#[test]
fn negative_interest_is_untaxed() {
    let terms = InterestTerms {
        rate: RateRule::Single(fixed("-0.36%")),
        tax: Some(fixed("20%")),
        ..corporate()
    };
    let replayed = run(
        &terms,
        &PostedRates::default(),
        &[(date(2024, 3, 21), 10_000_000)],
        date(2024, 6, 21),
    )
    .unwrap();

    let settled = replayed.settled[0];
    assert_eq!(
        (settled.interest.minor, settled.tax.minor, settled.net.minor),
        (-9200, 0, -9200)
    );
}

#[test]
fn errors_leave_accrual_unchanged() {
    let terms = corporate();
    let day = date(2024, 4, 1);
    let opening = Opening {
        on: day,
        months: None,
        carried_minor: 0,
    };
    let posted = posted(&[(date(2024, 4, 3), "0.36%")]);
    assert!(matches!(
        terms.resolve_rates(&posted, opening, day, day),
        Err(RuleError::NoValue { .. })
    ));

    let resolved = terms
        .resolve_rates(&posted, opening, date(2024, 4, 3), date(2024, 4, 5))
        .unwrap();
    let mut accrual = Accrual::start(date(2024, 4, 3), Currency::CNY);
    let before = accrual.clone();
    let balance = Money::new(1, Currency::CNY);
    let too_far = accrual
        .advance(date(2024, 4, 7), balance, &resolved)
        .unwrap_err();
    assert!(matches!(too_far, RuleError::NoValue { .. }));

    let yen = Money::new(1, "JPY".parse().unwrap());
    assert!(matches!(
        accrual.advance(date(2024, 4, 4), yen, &resolved),
        Err(RuleError::Money(_))
    ));
    assert!(matches!(
        accrual.advance(date(2024, 4, 2), balance, &resolved),
        Err(RuleError::InvalidDateRange { .. })
    ));
    assert_eq!(accrual, before);
}

#[test]
fn accrual_round_trips() {
    let posted = posted(&[(date(2024, 1, 1), "0.36%")]);
    let replayed = run(
        &personal(),
        &posted,
        &[(date(2024, 3, 21), i64::MAX / 2)],
        date(2024, 6, 1),
    )
    .unwrap();
    let json = serde_json::to_string(&replayed.accrual).unwrap();
    assert_eq!(
        serde_json::from_str::<Accrual>(&json).unwrap(),
        replayed.accrual,
        "{json}"
    );
}

/// The tax on savings fell from 20 % to 5 % on 15 August 2007, and ended on 9 October 2008.
#[test]
fn change_of_tax_rate_divides_the_period() {
    let mut posted = posted(&[(date(2007, 1, 1), "0.72%"), (date(2007, 7, 21), "0.81%")]);
    for (from, tax) in [
        (date(1999, 11, 1), "20%"),
        (date(2007, 8, 15), "5%"),
        (date(2008, 10, 9), "0%"),
    ] {
        posted.publish("tax", from, rate(tax)).unwrap();
    }
    let tax = Some(RateSource::Posted {
        name: "tax".into(),
        spread: Rate::ZERO,
    });

    // 100,000 yuan for 55 days at the old tax rate, and 200,000 yuan for 37 days at the new one.
    let movements = [
        (date(2007, 6, 21), 10_000_000),
        (date(2007, 8, 15), 10_000_000),
    ];
    for (terms, interest, withheld) in [
        // 123.75 · 20 % + 166.50 · 5 %
        (personal(), 29_025, 3_308),
        // (60.00 + 56.25) · 20 % + 166.50 · 5 %
        (corporate(), 28_275, 3_158),
    ] {
        let terms = InterestTerms {
            tax: tax.clone(),
            ..terms
        };
        let settled = run(&terms, &posted, &movements, date(2007, 9, 21))
            .unwrap()
            .settled[0];
        assert_eq!(
            (settled.interest.minor, settled.tax.minor),
            (interest, withheld)
        );
    }

    // The day of a closure earns no interest, so its tax rate does not apply: 18 days earn 40.50 yuan.
    let terms = InterestTerms { tax, ..personal() };
    let opening = Opening {
        on: date(2008, 9, 21),
        months: None,
        carried_minor: 0,
    };
    let on = date(2008, 10, 9);
    let mut replayed = run(&terms, &posted, &[(opening.on, 10_000_000)], on).unwrap();
    let resolved = terms.resolve_rates(&posted, opening, on, on).unwrap();
    let closed = replayed.accrual.close(on, &resolved).unwrap();
    assert_eq!((closed.interest.minor, closed.tax.minor), (4_050, 203));
}
