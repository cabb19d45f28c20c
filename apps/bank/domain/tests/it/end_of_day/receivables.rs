//! Tests of scheduled fees and receivable collection.

use dujiang_bank_domain::end_of_day::posting::{AccountRef, INTRADAY_PART, PostingKind};
use dujiang_bank_domain::end_of_day::receivables::{
    CollectionRun, Debtor, OpenItem, month_fee, opening_fee,
};
use dujiang_bank_domain::end_of_day::{Posting, PostingRules};
use dujiang_bank_domain::general_ledger::{
    BookingEntity, Chart, Mapping, ProductClass, Side, TrialBalance,
};
use dujiang_bank_domain::parties::{BranchId, MemberId};
use dujiang_bank_domain::rules::product::fee::{Fee, FeeAmount, FeeEvent};
use dujiang_bank_domain::{AccountNumber, Currency, Money};
use dujiang_types::Slot;
use jiff::civil::{Date, date};
use proptest::prelude::*;

const DAY: Date = date(2026, 3, 31);
const NEXT: Date = date(2026, 4, 1);

fn test_account() -> AccountRef {
    AccountRef {
        account: AccountNumber::new(Slot::new(1).unwrap(), 1).unwrap(),
        entity: BookingEntity {
            member: MemberId::new("qingshen").unwrap(),
            branch: BranchId::new("1").unwrap(),
        },
        product: ProductClass::new("personal-current"),
    }
}

fn with_rules<T>(of: impl FnOnce(PostingRules<'_>) -> T) -> T {
    let chart = Chart::standard().unwrap();
    let mapping = Mapping::standard(&chart).unwrap();
    of(PostingRules {
        chart: &chart,
        mapping: &mapping,
    })
}

/// The codes of a posting's two lines, debit first, and its amount.
fn booked(posting: &Posting) -> (String, String, i64) {
    let [debit, credit] = &posting.lines[..] else {
        panic!("{posting:?}")
    };

    assert_eq!(
        (debit.entry.side, credit.entry.side),
        (Side::Debit, Side::Credit)
    );

    (
        debit.entry.code.to_string(),
        credit.entry.code.to_string(),
        credit.entry.amount.minor,
    )
}

#[test]
fn charges_fee_at_month_end() {
    let fees = [
        Fee {
            event: FeeEvent::Transfer,
            amount: FeeAmount::Flat { minor: 1 },
            free_per_month: 0,
        },
        Fee {
            event: FeeEvent::Month,
            amount: FeeAmount::Flat { minor: 500 },
            free_per_month: 0,
        },
    ];

    let fee = |day, fees: &[Fee]| {
        with_rules(|ledger| month_fee(day, &test_account(), Currency::CNY, fees, ledger).unwrap())
    };
    for (day, due) in [
        (date(2026, 2, 27), false),
        (date(2026, 2, 28), true),
        (date(2024, 2, 28), false),
        (date(2024, 2, 29), true),
        (date(2026, 3, 30), false),
        (date(2026, 12, 31), true),
    ] {
        let fee = fee(day, &fees);
        assert_eq!(fee.is_some(), due, "{day}");

        let Some(fee) = fee else { continue };
        assert_eq!(booked(&fee), ("122102".into(), "602101".into(), 500));
        assert_eq!(
            (fee.key.kind, fee.booked_on, fee.value_on),
            (PostingKind::MonthFee, day, day)
        );
        assert_eq!(
            fee.text.unwrap(),
            format!("fee for {}-{:02}", day.year(), day.month())
        );
    }

    assert_eq!(fee(DAY, &fees[..1]), None);
    let opening = with_rules(|ledger| {
        opening_fee(DAY, &test_account(), Money::new(300, Currency::CNY), ledger).unwrap()
    });
    let opening = opening.unwrap();
    assert_eq!(
        (booked(&opening).2, opening.key.kind),
        (300, PostingKind::OpeningFee)
    );

    let nothing = with_rules(|ledger| {
        opening_fee(DAY, &test_account(), Money::zero(Currency::CNY), ledger).unwrap()
    });
    assert_eq!(nothing, None);
}

fn debtor(open: &[i64], available_minor: i64) -> Debtor {
    let owed = |open_minor: &i64| OpenItem {
        since: DAY,
        text: "fee for 2026-03".into(),
        open_minor: *open_minor,
    };
    Debtor {
        account_ref: test_account(),
        currency: Currency::CNY,
        items: open.iter().map(owed).collect(),
        available_minor,
    }
}

fn collect(debtor: &Debtor, first_part: u32) -> (Vec<i64>, Vec<Posting>) {
    with_rules(|ledger| {
        debtor
            .collect(
                CollectionRun {
                    day: DAY,
                    booked_on: NEXT,
                    first_part,
                },
                ledger,
            )
            .unwrap()
    })
}

#[test]
fn collects_oldest_first() {
    for (open, available, paid) in [
        (&[70, 500][..], 600, &[70, 500][..]),
        (&[70, 500], 570, &[70, 500]),
        (&[70, 500], 100, &[70, 30]),
        (&[70, 500], 69, &[69, 0]),
        (&[70, 500], 0, &[0, 0]),
        (&[70, 500], -5, &[0, 0]),
        (&[], 100, &[]),
    ] {
        assert_eq!(
            collect(&debtor(open, available), 0).0,
            paid,
            "{open:?} {available}"
        );
    }

    let (_, postings) = collect(&debtor(&[70, 500], 100), INTRADAY_PART);
    let keys: Vec<_> = postings
        .iter()
        .map(|posting| (posting.key.day, posting.key.part))
        .collect();
    assert_eq!(keys, [(DAY, INTRADAY_PART), (DAY, INTRADAY_PART + 1)]);
    assert_eq!(booked(&postings[1]), ("201101".into(), "122102".into(), 30));
    assert_eq!(
        postings[1].text.as_deref(),
        Some("owed since 2026-03-31: fee for 2026-03")
    );
    assert_eq!((postings[1].booked_on, postings[1].value_on), (NEXT, NEXT));
}

proptest! {
    /// For any sequence of credits, each run collects min(balance, debt).
    #[test]
    fn collection_conserves_money(
        open in prop::collection::vec(1_i64..1_000, 0..6),
        incoming in prop::collection::vec(0_i64..700, 1..12),
    ) {
        let mut left = open.clone();
        let mut balance = 0_i64;
        for minor in &incoming {
            balance += minor;
            let (paid, postings) = collect(&debtor(&left, balance), 0);
            let taken: i64 = paid.iter().sum();
            let booked: i64 = postings.iter().map(|posting| booked(posting).2).sum();
            prop_assert_eq!((taken, booked), (balance.min(left.iter().sum()), taken));
            balance -= taken;
            left.iter_mut().zip(&paid).for_each(|(open, paid)| *open -= paid);
            // Later receivables are untouched until earlier ones are paid.
            let first = left.iter().position(|open| *open > 0).unwrap_or(left.len());
            prop_assert_eq!(&left[(first + 1).min(left.len())..], &open[(first + 1).min(left.len())..]);
            let chart = Chart::standard().unwrap();
            let entries = postings.iter().flat_map(|posting| &posting.lines).map(|line| &line.entry);
            prop_assert!(TrialBalance::of(&chart, entries).unwrap().imbalances().is_empty());
        }
        let came: i64 = incoming.iter().sum();
        prop_assert_eq!(came - balance, open.iter().sum::<i64>() - left.iter().sum::<i64>());
    }
}
