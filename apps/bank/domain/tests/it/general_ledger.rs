//! Tests of the chart of accounts, GL mapping, trial balance, vouchers and year-end closing.

use std::collections::BTreeMap;

use dujiang_bank_domain::general_ledger::chart::ChartError;
use dujiang_bank_domain::general_ledger::mapping::MappingError;
use dujiang_bank_domain::general_ledger::trial_balance::TrialError;
use dujiang_bank_domain::general_ledger::voucher::{self, VoucherError};
use dujiang_bank_domain::general_ledger::{
    BookingEntity, Centre, Chart, Class, Code, Entry, Event, Mapping, ProductClass, Purpose, Side,
    TrialBalance, year_end,
};
use dujiang_bank_domain::parties::{BranchId, MemberId};
use dujiang_bank_domain::{Currency, Money};
use proptest::prelude::*;

const CHART: &str = include_str!("../../data/chart.json");
const MAPPING: &str = include_str!("../../data/mapping.json");

fn booking_entity(member: &str, branch: &str) -> BookingEntity {
    BookingEntity {
        member: MemberId::new(member).unwrap(),
        branch: BranchId::new(branch).unwrap(),
    }
}

fn standard() -> (Chart, Mapping) {
    let chart = Chart::standard().unwrap();
    let mapping = Mapping::standard(&chart).unwrap();
    (chart, mapping)
}

fn yuan(minor: i64) -> Money {
    Money::new(minor, Currency::CNY)
}

fn class(name: &str) -> ProductClass {
    ProductClass::new(name)
}

#[test]
fn standard_chart_is_complete() {
    let (chart, _) = standard();
    for class in [
        Class::Asset,
        Class::Liability,
        Class::Common,
        Class::Equity,
        Class::Income,
        Class::Expense,
    ] {
        assert!(
            chart.accounts().any(|account| account.class == class),
            "{class:?}"
        );
    }

    for purpose in Purpose::ALL {
        assert!(chart.is_postable(chart.for_purpose(purpose)), "{purpose:?}");
    }

    assert_eq!(Purpose::from_name("in_transit"), Some(Purpose::InTransit));
    assert_eq!(Purpose::from_name("pocket"), None);
    assert_eq!(
        chart.get(Code::parse("2011").unwrap()).unwrap().name,
        "吸收存款"
    );
    assert!(
        !chart.is_postable(Code::parse("2011").unwrap()),
        "header accounts are not postable"
    );
}

#[test]
fn rejects_invalid_chart() {
    let changed = |from: &str, to: &str| {
        assert!(CHART.contains(from), "{from}");
        Chart::parse(&CHART.replacen(from, to, 1))
    };
    assert!(matches!(
        changed("\"100102\"", "\"100101\""),
        Err(ChartError::Duplicate(_))
    ));
    assert!(matches!(
        changed("\"code\": \"1003\"", "\"code\": \"1004\""),
        Err(ChartError::NoParent(..) | ChartError::NoChild(_))
    ));
    assert!(matches!(
        changed("\"100102\"", "\"10010\""),
        Err(ChartError::Parse(_))
    ));
    assert!(matches!(
        changed("\"100102\"", "\"090102\""),
        Err(ChartError::Parse(_))
    ));
    assert!(matches!(
        changed(
            "\"100102\", \"class\": \"asset\"",
            "\"100102\", \"class\": \"equity\""
        ),
        Err(ChartError::Class(_))
    ));
    assert!(matches!(
        changed(
            "\"641101\", \"class\": \"expense\"",
            "\"641101\", \"class\": \"income\""
        ),
        Err(ChartError::Class(_))
    ));
    assert!(matches!(
        changed(
            "\"100102\", \"class\": \"asset\", \"normal\": \"debit\"",
            "\"100102\", \"class\": \"asset\", \"normal\": \"credit\""
        ),
        Err(ChartError::Normal(_))
    ));
    assert!(matches!(
        changed("业务库现金", " "),
        Err(ChartError::Name(_))
    ));
    assert!(matches!(
        changed(", \"purpose\": \"cash\"", ""),
        Err(ChartError::Purpose(Purpose::Cash))
    ));
    assert!(matches!(
        changed("\"purpose\": \"cash\"", "\"purpose\": \"suspense\""),
        Err(ChartError::Purpose(Purpose::Suspense))
    ));
    assert!(matches!(
        changed("\"purpose\"", "\"porpuse\""),
        Err(ChartError::Parse(_))
    ));
}

#[test]
fn rejects_invalid_mapping() {
    let (chart, _) = standard();
    let changed = |from: &str, to: &str| {
        assert!(MAPPING.contains(from), "{from}");
        Mapping::parse(&MAPPING.replacen(from, to, 1), &chart)
    };
    assert!(matches!(
        changed("\"201101\"", "\"2011\""),
        Err(MappingError::Code(_))
    ));
    assert!(matches!(
        changed("\"201101\"", "\"201199\""),
        Err(MappingError::Code(_))
    ));
    assert!(matches!(
        changed("\"100101\"", "\"100199\""),
        Err(MappingError::Code(_))
    ));
    assert!(matches!(
        changed("personal-term", "personal-current"),
        Err(MappingError::DuplicateProduct(_))
    ));
    assert!(matches!(
        changed("\"cash-withdrawal\"", "\"cash-deposit\""),
        Err(MappingError::Event(Event::CashDeposit))
    ));
    assert!(matches!(
        changed("\"other-principal\"", "\"principal\""),
        Err(MappingError::SameSides(Event::Transfer))
    ));
    assert!(matches!(
        changed("\"cash-deposit\"", "\"cash\""),
        Err(MappingError::Parse(_))
    ));
}

#[test]
fn maps_events_to_standard_codes() {
    let (chart, mapping) = standard();
    let here = booking_entity("qingshen", "1");
    let codes = |event, product: &str, other: Option<&str>| {
        let other = other.map(class);
        let entries = mapping
            .entries(event, &here, &class(product), other.as_ref(), yuan(100))
            .unwrap();
        assert_eq!(
            entries.each_ref().map(|entry| entry.side),
            [Side::Debit, Side::Credit]
        );

        entries.map(|entry| entry.code.to_string())
    };

    assert_eq!(
        codes(Event::CashDeposit, "personal-current", None),
        ["100101", "201101"]
    );
    assert_eq!(
        codes(Event::Transfer, "personal-current", Some("company-current")),
        ["201101", "201103"]
    );
    assert_eq!(
        codes(Event::DepositInterestAccrued, "personal-term", None),
        ["641102", "223102"]
    );
    assert_eq!(
        codes(Event::DepositInterestSettled, "personal-current", None),
        ["223101", "201101"]
    );
    assert_eq!(
        codes(
            Event::LoanDisbursed,
            "farmer-loan",
            Some("personal-current")
        ),
        ["130302", "201101"]
    );
    assert_eq!(
        codes(Event::LoanRepaid, "farmer-loan", Some("personal-current")),
        ["201101", "130302"]
    );
    assert_eq!(
        codes(Event::LoanInterestAccrued, "company-loan", None),
        ["113201", "601101"]
    );
    assert_eq!(
        codes(Event::LoanImpaired, "company-loan", None),
        ["670101", "130401"]
    );
    assert_eq!(
        codes(Event::UnitTransferSent, "personal-current", None)[1],
        chart.for_purpose(Purpose::InTransit).to_string()
    );

    let entries = |event, product: &str, other: Option<&ProductClass>, minor| {
        mapping
            .entries(event, &here, &class(product), other, yuan(minor))
            .unwrap_err()
    };
    assert!(matches!(
        entries(Event::Transfer, "personal-current", None, 1),
        MappingError::MissingCounterparty(_)
    ));
    assert!(matches!(
        entries(Event::CashDeposit, "gold", None, 1),
        MappingError::UnknownProduct(_)
    ));
    assert!(matches!(
        entries(Event::CashDeposit, "personal-current", None, 0),
        MappingError::Amount
    ));
}

#[test]
fn reports_imbalances() {
    let (chart, mapping) = standard();
    let here = booking_entity("qingshen", "1");
    let mut entries = mapping
        .entries(
            Event::CashDeposit,
            &here,
            &class("personal-current"),
            None,
            yuan(100),
        )
        .unwrap()
        .to_vec();

    assert!(
        TrialBalance::of(&chart, &entries)
            .unwrap()
            .imbalances()
            .is_empty()
    );

    let good = entries.clone();
    // Equal amounts in different branches.
    entries[1].entity = booking_entity("qingshen", "2");

    let off: Vec<_> = TrialBalance::of(&chart, &entries)
        .unwrap()
        .imbalances()
        .iter()
        .map(|imbalance| imbalance.difference_minor)
        .collect();
    assert_eq!(off, [100, -100]);

    // Or in two currencies.
    entries = good.clone();
    entries[1].amount = Money::new(100, "USD".parse().unwrap());
    assert_eq!(
        TrialBalance::of(&chart, &entries)
            .unwrap()
            .imbalances()
            .len(),
        2
    );

    entries = good.clone();
    entries[1].code = Code::parse("2011").unwrap();
    assert!(matches!(
        TrialBalance::of(&chart, &entries),
        Err(TrialError::Code { .. })
    ));

    entries = good;
    entries[1].amount = yuan(0);
    assert!(matches!(
        TrialBalance::of(&chart, &entries),
        Err(TrialError::Amount { .. })
    ));
}

/// Each member's balance on the account for `purpose`, in a trial balance with one currency.
fn balances(trial: &TrialBalance, chart: &Chart, purpose: Purpose) -> Vec<i128> {
    let code = chart.for_purpose(purpose);
    let mut sums: BTreeMap<&MemberId, i128> = BTreeMap::new();
    for (entity, _, _, turnover) in trial.lines().filter(|line| line.2 == code) {
        *sums.entry(&entity.member).or_default() += turnover.balance();
    }
    sums.into_values().collect()
}

#[test]
fn tracks_amounts_in_transit() {
    let (chart, mapping) = standard();
    let book = |event, branch, minor| {
        mapping
            .entries(
                event,
                &booking_entity("qingshen", branch),
                &class("personal-current"),
                None,
                yuan(minor),
            )
            .unwrap()
    };

    let mut entries = book(Event::BranchTransferSent, "1", 70).to_vec();
    let open = |entries: &[Entry]| {
        let trial = TrialBalance::of(&chart, entries).unwrap();
        balances(&trial, &chart, Purpose::Interbranch)
    };
    assert_eq!(open(&entries), [-70]);

    entries.extend(book(Event::BranchTransferReceived, "2", 70));
    assert_eq!(open(&entries), [0]);

    entries.extend(book(Event::UnitTransferSent, "1", 5));
    let trial = TrialBalance::of(&chart, &entries).unwrap();
    assert_eq!(balances(&trial, &chart, Purpose::InTransit), [-5]);
    assert!(trial.imbalances().is_empty());
}

prop_compose! {
    fn booked()(
        event in prop::sample::select(Event::ALL.to_vec()),
        member in prop::sample::select(vec!["qingshen", "danling"]),
        branch in prop::sample::select(vec!["1", "2", "3"]),
        code in prop::sample::select(vec!["CNY", "USD", "JPY"]),
        minor in prop_oneof![1..1_000_000_i64, Just(i64::MAX)],
    ) -> (Event, BookingEntity, Money) {
        (event, booking_entity(member, branch), Money::new(minor, code.parse().unwrap()))
    }
}

/// Branches of three members.
fn places() -> impl Strategy<Value = BookingEntity> {
    (0..3_u8, 0..3_u8)
        .prop_map(|(member, branch)| booking_entity(&format!("m{member}"), &format!("b{branch}")))
}

proptest! {
    #[test]
    fn mapped_events_always_balance(events in prop::collection::vec(booked(), 0..60), cut in 0..60_usize) {
        let (chart, mapping) = standard();
        let deposit = class("personal-current");
        let loan = class("farmer-loan");
        let entries: Vec<_> = events
            .iter()
            .flat_map(|(event, place, amount)| mapping.entries(*event, place, &loan, Some(&deposit), *amount).unwrap())
            .collect();
        let trial = TrialBalance::of(&chart, &entries).unwrap();
        prop_assert!(trial.imbalances().is_empty());
        // Removing one entry unbalances exactly its entity.
        if let Some(cut) = (!entries.is_empty()).then(|| cut % entries.len()) {
            let mut less = entries.clone();
            let gone = less.remove(cut);
            let off = TrialBalance::of(&chart, &less).unwrap().imbalances();
            prop_assert_eq!(off.len(), 1);
            prop_assert_eq!((&off[0].entity, off[0].currency), (&gone.entity, gone.amount.currency));
        }
        // Merging two parts equals the whole.
        let (one, other) = entries.split_at(cut.min(entries.len()));
        let mut merged = TrialBalance::of(&chart, one).unwrap();
        merged.merge(&TrialBalance::of(&chart, other).unwrap());
        prop_assert_eq!(merged, trial);
    }

    #[test]
    fn clearing_derives_positions(
        payments in prop::collection::vec((places(), places(), 1..1_000_i64), 1..40), cut in 0..40_usize,
    ) {
        let (chart, _) = standard();
        let centre = Centre { member: MemberId::new("0000").unwrap(), desk: BranchId::new("0000").unwrap() };
        let code = Code::parse("201101").unwrap();
        let line = |place: &BookingEntity, side, minor| Entry { entity: place.clone(), code, side, amount: yuan(minor) };
        let lines = |(from, to, minor): &(BookingEntity, BookingEntity, i64)| {
            [line(from, Side::Debit, *minor), line(to, Side::Credit, *minor)]
        };
        let cleared = |entries: &[Entry]| {
            let mut trial = TrialBalance::of(&chart, entries).unwrap();
            trial.clear(&chart, &centre);
            trial
        };
        let entries: Vec<Entry> = payments.iter().flat_map(lines).collect();
        let trial = cleared(&entries);
        prop_assert!(trial.imbalances().is_empty());
        prop_assert!(balances(&trial, &chart, Purpose::Interbranch).iter().all(|minor| *minor == 0));
        prop_assert_eq!(balances(&trial, &chart, Purpose::Intermember).iter().sum::<i128>(), 0);
        // Positions are additive, so they need not be posted with each payment.
        let mut positions: BTreeMap<MemberId, i128> = BTreeMap::new();
        for payment in &payments {
            for ((member, _), minor) in cleared(&lines(payment)).positions(&chart, &centre) {
                *positions.entry(member).or_default() += minor;
            }
        }
        positions.retain(|_, minor| *minor != 0);
        let together = trial.positions(&chart, &centre).into_iter().map(|((member, _), minor)| (member, minor));
        prop_assert_eq!(together.collect::<BTreeMap<_, _>>(), positions);
        // A one-sided payment shows as an imbalance at the centre.
        let mut less = entries;
        less.remove(cut % less.len());
        let off = cleared(&less).imbalances();
        prop_assert_eq!(off.iter().map(|off| &off.entity).collect::<Vec<_>>(), [&centre.entity()]);
    }
}

fn line(code: &str, side: Side, amount: Money) -> Entry {
    Entry {
        entity: booking_entity("qingshen", "1"),
        code: Code::parse(code).unwrap(),
        side,
        amount,
    }
}

#[test]
#[expect(clippy::too_many_lines, reason = "one table of cases")]
fn validates_vouchers() {
    use Side::{Credit, Debit};
    let (chart, mapping) = standard();
    let dollars = Money::new(100, "USD".parse().unwrap());
    let unbalanced = VoucherError::Unbalanced(yuan(1));
    let wrong = [
        (vec![], VoucherError::Count),
        (vec![line("660101", Debit, yuan(100))], VoucherError::Count),
        (
            vec![line("660101", Debit, yuan(100)); 101],
            VoucherError::Count,
        ),
        (
            vec![
                line("660101", Debit, yuan(100)),
                line("100101", Credit, yuan(99)),
            ],
            unbalanced,
        ),
        (
            vec![
                line("660101", Debit, yuan(0)),
                line("100101", Credit, yuan(0)),
            ],
            VoucherError::Amount,
        ),
        (
            vec![line("660101", Debit, yuan(i64::MAX)); 2],
            VoucherError::TooLarge,
        ),
        (
            vec![
                line("660101", Debit, yuan(100)),
                line("100101", Credit, dollars),
            ],
            VoucherError::Currencies(Currency::CNY, dollars.currency),
        ),
        (
            vec![
                line("6601", Debit, yuan(100)),
                line("100101", Credit, yuan(100)),
            ],
            VoucherError::Code(Code::parse("6601").unwrap()),
        ),
    ];
    for (entries, error) in wrong {
        assert_eq!(voucher::total(&chart, &entries), Err(error));
    }
    let rent = [
        line("660101", Debit, yuan(70)),
        line("660101", Debit, yuan(30)),
        line("100101", Credit, yuan(100)),
    ];
    assert_eq!(voucher::total(&chart, &rent), Ok(yuan(100)));

    // Control accounts reject manual postings.
    let of_products = [
        "personal-current",
        "personal-term",
        "company-current",
        "company-term",
        "notice",
    ]
    .map(|product| (Event::DepositInterestSettled, product));
    let of_loans = ["personal-loan", "farmer-loan", "company-loan"];
    let of_loans = of_loans.map(|product| {
        [
            (Event::LoanRepaid, product),
            (Event::LoanInterestPaid, product),
        ]
    });
    let mut codes = Vec::new();
    for (event, product) in of_products
        .into_iter()
        .chain(of_loans.into_iter().flatten())
    {
        let other = class("personal-current");
        let entries = mapping
            .entries(
                event,
                &booking_entity("qingshen", "1"),
                &class(product),
                Some(&other),
                yuan(1),
            )
            .unwrap();
        codes.extend(entries.map(|entry| entry.code));
    }
    let manual = [Purpose::Cash, Purpose::Exchange, Purpose::RetainedProfit];
    codes.extend(
        Purpose::ALL
            .into_iter()
            .filter(|purpose| !manual.contains(purpose))
            .map(|purpose| chart.for_purpose(purpose)),
    );
    for code in codes {
        let entries = [
            line("660101", Debit, yuan(1)),
            line(&code.to_string(), Credit, yuan(1)),
        ];
        let error = voucher::total(&chart, &entries).unwrap_err();
        assert!(
            error.to_string().contains("cannot be posted manually"),
            "{error}"
        );
    }
    for purpose in manual {
        let code = chart.for_purpose(purpose).to_string();
        let entries = [line("660101", Debit, yuan(1)), line(&code, Credit, yuan(1))];
        assert_eq!(voucher::total(&chart, &entries), Ok(yuan(1)), "{purpose:?}");
    }
}

#[test]
fn year_end_zeroes_income_and_expense() {
    use Side::{Credit, Debit};
    let (chart, _) = standard();
    let dollars = |minor| Money::new(minor, "USD".parse().unwrap());
    let entries = [
        line("100101", Debit, yuan(70)),
        line("660101", Debit, yuan(30)),
        line("602101", Credit, yuan(100)),
        // Income equals expense: both close, with no retained earnings entry.
        line("641101", Debit, dollars(5)),
        line("601101", Credit, dollars(5)),
        line("670101", Debit, dollars(4)),
        line("670101", Credit, dollars(4)),
    ];

    let mut trial = TrialBalance::of(&chart, &entries).unwrap();
    let closing = year_end::closing_entries(&chart, &trial).unwrap();
    let expected = [
        vec![
            line("410401", Credit, yuan(70)),
            line("602101", Debit, yuan(100)),
            line("660101", Credit, yuan(30)),
        ],
        vec![
            line("601101", Debit, dollars(5)),
            line("641101", Credit, dollars(5)),
        ],
    ];

    assert_eq!(closing, expected);
    for posting in &closing {
        trial.merge(&TrialBalance::of(&chart, posting).unwrap());
    }

    assert!(trial.imbalances().is_empty());
    assert!(
        year_end::closing_entries(&chart, &trial)
            .unwrap()
            .is_empty(),
        "nothing left to close"
    );

    let loss = [
        line("641101", Debit, yuan(3)),
        line("100101", Credit, yuan(3)),
    ];
    let loss =
        year_end::closing_entries(&chart, &TrialBalance::of(&chart, &loss).unwrap()).unwrap();
    assert_eq!(
        loss,
        [vec![
            line("410401", Debit, yuan(3)),
            line("641101", Credit, yuan(3))
        ]]
    );
}
