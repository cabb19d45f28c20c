//! A loan's day: collecting, lateness, grace, income that is suspended, classes and what is set aside.

use std::collections::BTreeMap;

use dujiang_bank_end_of_day::journal::{End, PostingKind};
use dujiang_bank_end_of_day::loans::{
    Announced, CreditTerms, LoanAgreement, LoanRow, LoanSlice, LoanState, close_day,
};
use dujiang_bank_end_of_day::{Books, SliceError, Why};
use dujiang_bank_general_ledger::{Chart, Mapping, Place, ProductClass, TrialBalance};
use dujiang_bank_parties::{BranchId, MemberId};
use dujiang_bank_rules::calendar::{BusinessDayConvention, BusinessDays};
use dujiang_bank_rules::loan::allocation::{Kind, Order, Sequence};
use dujiang_bank_rules::loan::class::{Class, RiskTables};
use dujiang_bank_rules::loan::early::{EarlyTerms, Then};
use dujiang_bank_rules::loan::floating::{Floating, Repricing};
use dujiang_bank_rules::loan::overdue::PenaltyTerms;
use dujiang_bank_rules::loan::schedule::{LoanTerms, Method, PeriodCount, schedule};
use dujiang_bank_rules::product::fee::Amount;
use dujiang_bank_rules::terms::{Bearing, Fixing, Remainder};
use dujiang_bank_rules::{DayCount, Interest, InterestTerms, PostedRates, RateRule, RateSource, Settlement};
use dujiang_routing::AccountNumber;
use dujiang_types::{Currency, Money, Slot};
use jiff::ToSpan;
use jiff::civil::{Date, date};

const DRAWN: Date = date(2026, 6, 10);
const DUE: Date = date(2026, 7, 10);

fn end(serial: u64, branch: &str, class: &str) -> End {
    End {
        account: AccountNumber::new(Slot::new(1).unwrap(), serial).unwrap(),
        place: Place { member: MemberId::new("qingshen").unwrap(), branch: BranchId::new(branch).unwrap() },
        product: ProductClass::new(class),
    }
}

fn source() -> End {
    end(1, "1", "personal-current")
}

/// 1,000 yuan for a month of 30 days at 12 %: 10 yuan of interest; late, 101,000 fen cost 50.5 a day.
fn loan(grace_days: u16) -> LoanRow {
    let terms = LoanTerms {
        method: Method::Bullet,
        rate: "12%".parse().unwrap(),
        count: PeriodCount::Days(DayCount::Act360),
        every_months: 1,
        periods: 1,
    };
    let rows = schedule(&terms, Money::new(100_000, Currency::CNY), DRAWN, None).unwrap();
    let penalty = PenaltyTerms {
        factor: "1.5".parse().unwrap(),
        compounds: true,
        day_count: DayCount::Act360,
        grace_days,
    };
    LoanRow {
        end: end(2, "2", "farmer-loan"),
        currency: Currency::CNY,
        agreement: LoanAgreement {
            terms,
            floating: None,
            business_days: None,
            penalty,
            order: Order { kinds: Kind::ALL.to_vec(), sequence: Sequence::KindFirst },
            credit: None,
        },
        repaid_from: Some(source()),
        state: LoanState::drawn(DRAWN, &rows),
    }
}

fn posted() -> PostedRates {
    let mut posted = PostedRates::default();
    for (from, rate) in [(DRAWN, "12%"), (date(2027, 1, 1), "6%")] {
        posted.announce("lpr", from, rate.parse().unwrap()).unwrap();
    }
    posted
}

fn risk() -> RiskTables {
    serde_json::from_str(include_str!("../../../../examples/tables/loan-risk.json")).unwrap()
}

/// Friday, 10 July, and Monday, 13 July, are closed; Sunday, 12 July, is not.
fn holidays() -> BusinessDays {
    BusinessDays { closed: [DUE, date(2026, 7, 13)].into(), open: [date(2026, 7, 12)].into() }
}

fn close(day: Date, row: &LoanRow, has: i64) -> Result<(LoanSlice, i64), SliceError> {
    let chart = Chart::standard().unwrap();
    let mapping = Mapping::standard(&chart).unwrap();
    let mut available = BTreeMap::from([(source().account, has)]);
    let books = Books { chart: &chart, mapping: &mapping };
    let announced = Announced { risk: &risk(), holidays: &holidays(), rates: &posted() };
    let slice = close_day(day, std::slice::from_ref(row), &mut available, announced, books)?;
    let entries = slice.postings.iter().flat_map(|posting| &posting.lines).map(|line| &line.entry);
    assert!(TrialBalance::of(&chart, entries).unwrap().imbalances().is_empty());
    assert!(slice.postings.iter().all(|posting| posting.lines.len() <= 16 && posting.booked_on == day));
    Ok((slice, has - available[&source().account]))
}

/// Lives until a day, with nothing to collect; `there` says what there is on some days. Returns what was taken on each.
fn live(row: &mut LoanRow, until: Date, there: &[(Date, i64)]) -> Vec<i64> {
    let mut taken = Vec::new();
    while row.state.until <= until {
        let day = row.state.until;
        let has = there.iter().find(|(on, _)| *on == day).map_or(0, |(_, has)| *has);
        let (slice, took) = close(day, row, has).unwrap();
        row.state = slice.states[0].1.clone();
        if has > 0 {
            taken.push(took);
        }
    }
    taken
}

#[test]
fn what_is_due_is_collected_and_no_more() {
    let mut row = loan(0);
    assert_eq!(live(&mut row, DUE, &[(date(2026, 7, 9), 999_999), (DUE, 999_999)]), [0, 101_000]);
    assert_eq!((row.state.outstanding_minor(), row.state.class), (Ok(0), Class::Normal));
    assert_eq!((row.state.booked.interest_minor, row.state.booked.penalty_minor), (1_000, 0));
    assert_eq!(row.state.booked.provision_minor, 0, "what was set aside is released");
}

#[test]
fn a_repayment_goes_through_the_books_of_both_branches() {
    let mut row = loan(0);
    live(&mut row, date(2026, 7, 9), &[]);
    let (slice, _) = close(DUE, &row, 50_000).unwrap();
    let repayment: Vec<_> =
        slice.postings.iter().filter(|posting| posting.key.kind == PostingKind::Repayment).collect();
    let lines: Vec<_> = repayment[0]
        .lines
        .iter()
        .map(|line| {
            let entry = &line.entry;
            (line.account, entry.place.branch.as_str().to_owned(), entry.code.to_string(), entry.amount.minor)
        })
        .collect();
    let (from, to) = (Some(source().account), Some(row.end.account));
    let line =
        |account, branch: &str, code: &str, minor| (account, branch.to_owned(), code.to_owned(), minor);
    let expected = [
        line(from, "1", "201101", 1_000),
        line(to, "2", "113201", 1_000),
        line(None, "1", "300102", 1_000),
        line(None, "2", "300102", 1_000),
        line(from, "1", "201101", 49_000),
        line(to, "2", "130302", 49_000),
        line(None, "1", "300102", 49_000),
        line(None, "2", "300102", 49_000),
    ];
    assert_eq!(lines, expected);
}

#[test]
fn interest_grows_evenly_and_is_whole_on_the_due_date() {
    for (days, grown) in [(0, 33), (1, 67), (10, 367), (28, 967), (29, 1_000), (30, 1_000)] {
        let mut row = loan(0);
        live(&mut row, DRAWN + days.days(), &[]);
        assert_eq!(row.state.booked.interest_minor, grown, "after {days} days");
    }
}

#[test]
fn lateness_costs_from_the_due_date_on_and_until_it_is_paid() {
    let after = |days: i64| DUE + days.days();
    // Paid on the due date: nothing. A day later: a day. On the tenth: ten days, 505 fen.
    for (days, taken) in [(0, 101_000), (1, 101_051), (10, 101_505)] {
        let mut row = loan(0);
        assert_eq!(live(&mut row, after(days), &[(after(days), 999_999)]), [taken], "{days} days late");
        assert_eq!(live(&mut row, after(days + 3), &[(after(days + 3), 999_999)]), [0], "and then nothing");
    }
}

#[test]
fn within_the_days_of_grace_lateness_costs_nothing_and_after_them_all_of_it() {
    let after = |days: i64| DUE + days.days();
    for (days, taken) in [(3, 101_000), (4, 101_202)] {
        let mut row = loan(3);
        assert_eq!(live(&mut row, after(days), &[(after(days), 999_999)]), [taken], "{days} days late");
    }
}

#[test]
fn classes_follow_the_days_and_after_ninety_interest_is_no_income() {
    let cases = [
        (0, Class::Normal, 1_000, 0, 1_000),
        (1, Class::SpecialMention, 1_000, 101, 2_000),
        (90, Class::SpecialMention, 1_000, 4_596, 2_000),
        (91, Class::Substandard, 0, 0, 25_000),
        (270, Class::Substandard, 0, 0, 25_000),
        (271, Class::Doubtful, 0, 0, 50_000),
        (361, Class::Loss, 0, 0, 100_000),
    ];
    let mut row = loan(0);
    for (days, class, interest, penalty, provision) in cases {
        live(&mut row, DUE + days.days(), &[]);
        let booked = row.state.booked;
        assert_eq!(row.state.class, class, "{days} days late");
        assert_eq!(
            (booked.interest_minor, booked.penalty_minor, booked.provision_minor),
            (interest, penalty, provision),
            "{days} days late"
        );
    }
    // What comes in is income when it comes, penalty first; all of it brings the loan back.
    let days = |days: i64| DUE + days.days();
    assert_eq!(live(&mut row, days(362), &[(days(362), 10_000)]), [10_000]);
    assert_eq!((row.state.booked.penalty_minor, row.state.booked.interest_minor), (10_000, 0));
    let rest = live(&mut row, days(363), &[(days(363), 999_999)])[0];
    assert_eq!(rest, 101_000 + 363 * 101 / 2 + 1 - 10_000, "363 days at 50.5 fen, a half up");
    assert_eq!((row.state.class, row.state.booked.provision_minor), (Class::Normal, 0));
    assert_eq!((row.state.booked.interest_minor, row.state.outstanding_minor()), (1_000, Ok(0)));
}

#[test]
fn a_due_date_on_a_holiday_moves_as_agreed_and_its_interest_does_not() {
    use BusinessDayConvention::{Following, ModifiedFollowing, Preceding};
    // When it is paid; a day later costs a day's penalty.
    for (convention, payable) in [
        (None, DUE),
        (Some(Following), date(2026, 7, 12)),
        (Some(ModifiedFollowing), date(2026, 7, 12)),
        (Some(Preceding), date(2026, 7, 9)),
    ] {
        for (late, taken) in [(0, 101_000), (1, 101_051)] {
            let mut row = loan(0);
            row.agreement.business_days = convention;
            let (eve, day) = (payable.yesterday().unwrap(), payable + late.days());
            assert_eq!(live(&mut row, eve, &[(eve, 999_999)]), [0], "{convention:?}: nothing is due");
            assert_eq!(live(&mut row, day, &[(day, 999_999)]), [taken], "{convention:?}, {late} days late");
            live(&mut row, date(2026, 7, 15), &[]);
            assert_eq!(row.state.booked.interest_minor, 1_000, "{convention:?}");
        }
    }
}

#[test]
fn between_a_due_date_and_the_day_it_was_moved_to_nothing_is_repaid_early() {
    let terms = LoanTerms { periods: 2, ..loan(0).agreement.terms };
    let rows = schedule(&terms, Money::new(100_000, Currency::CNY), DRAWN, None).unwrap();
    let early = EarlyTerms {
        fee: "0%".parse().unwrap(),
        free_after_months: None,
        min_minor: 0,
        then: Then::ShorterTerm,
    };
    let mut row = loan(0);
    row.agreement.business_days = Some(BusinessDayConvention::Following);
    (row.agreement.terms, row.state) = (terms, LoanState::drawn(DRAWN, &rows));
    for (on, until) in [(date(2026, 7, 9), None), (DUE, Some(date(2026, 7, 12))), (date(2026, 7, 13), None)] {
        live(&mut row, on.yesterday().unwrap(), &[(date(2026, 7, 12), 999_999)]);
        let done = row.state.clone().repay_early(&row.agreement, (&early, DRAWN), on, Some(1_000), &posted());
        match (done, until) {
            (Ok(_), None) => {}
            (Err(Why::Moved { until }), Some(expected)) => assert_eq!(until, expected),
            (done, _) => panic!("{on}: {done:?}"),
        }
    }
}

#[test]
fn a_floating_rate_is_taken_anew_at_the_end_of_its_day_and_lateness_costs_the_new_one() {
    let drawn = date(2026, 12, 10);
    let rate = RateSource::Posted { name: "lpr".into(), spread: "0%".parse().unwrap() };
    // 22 days at 12 % and 9 at 6 % are 883.3 fen; a day late costs 100,883 fen at 9 %.
    for (days, taken) in [(0, 100_883), (1, 100_908)] {
        let mut row = loan(0);
        let rows = schedule(&row.agreement.terms, Money::new(100_000, Currency::CNY), drawn, None).unwrap();
        row.state = LoanState::drawn(drawn, &rows);
        row.agreement.floating = Some(Floating { rate: rate.clone(), repricing: Repricing::NewYear, drawn });
        live(&mut row, date(2026, 12, 31), &[]);
        assert_eq!(row.state.dues[0].instalment.interest_minor, 1_033);
        live(&mut row, date(2027, 1, 1), &[]);
        assert_eq!(row.state.dues[0].instalment.interest_minor, 883);
        let day = date(2027, 1, 10) + days.days();
        assert_eq!(live(&mut row, day, &[(day, 999_999)]), [taken], "{days} days late");
    }
}

#[test]
fn a_loan_that_has_had_its_day_is_left_alone_and_none_is_left_out() {
    let mut row = loan(0);
    live(&mut row, DUE, &[]);
    assert_eq!(close(DUE, &row, 999_999).unwrap().0, LoanSlice::default());
    let late = close(DUE + 2.days(), &row, 0).unwrap_err();
    assert!(matches!(late.why, Why::Behind { until } if until == DUE + 1.day()), "{late:?}");
}

#[test]
fn two_loans_share_what_there_is() {
    let mut first = loan(0);
    live(&mut first, date(2026, 7, 9), &[]);
    let second = LoanRow { end: end(3, "1", "farmer-loan"), ..first.clone() };
    let chart = Chart::standard().unwrap();
    let mapping = Mapping::standard(&chart).unwrap();
    let mut available = BTreeMap::from([(source().account, 150_000)]);
    let books = Books { chart: &chart, mapping: &mapping };
    let announced = Announced { risk: &risk(), holidays: &holidays(), rates: &posted() };
    let slice = close_day(DUE, &[first, second], &mut available, announced, books).unwrap();
    assert_eq!(available[&source().account], 0);
    let left: Vec<_> = slice.states.iter().map(|(_, state)| state.outstanding_minor().unwrap()).collect();
    assert_eq!(left, [0, 52_000], "the second has got what was left: its interest, and some principal");
}

/// 10,000 yuan of revolving credit at 12 %, billed on the 20th with a tenth of what is drawn.
fn credit() -> LoanRow {
    let interest = InterestTerms {
        rate: RateRule::Single(RateSource::Fixed("12%".parse().unwrap())),
        fixing: Fixing::EachDay,
        day_count: DayCount::Act360,
        settlement: Settlement::Monthly { day: 20 },
        compounds: false,
        bearing: Bearing::MinorUnits,
        remainder: Remainder::Carried,
        tax: None,
        overdraft: None,
    };
    let share = Amount::Share { rate: "10%".parse().unwrap(), min_minor: 5_000, max_minor: None };
    let mut row = loan(0);
    row.agreement.credit = Some(CreditTerms { interest, minimum_payment: share });
    row.state = LoanState::opened(DRAWN, Currency::CNY);
    row
}

#[test]
fn revolving_credit_is_billed_once_a_month_and_repaid_at_will() {
    let mut row = credit();
    row.state.draw(DRAWN, 100_000).unwrap();
    // Eleven days of 100,000 fen at 12 % are 366.7 fen; a tenth is to be paid by the next bill.
    live(&mut row, date(2026, 6, 20), &[(date(2026, 6, 20), 999_999)]);
    let bill = row.state.dues[0].instalment;
    assert_eq!((bill.due, bill.principal_minor, bill.interest_minor), (date(2026, 7, 20), 10_000, 367));
    assert_eq!((row.state.booked.interest_minor, row.state.booked.provision_minor), (367, 1_000));
    // Paid before it is due, and more than that: penalty, interest and the bill first.
    let paid = row.state.repay(&row.agreement, date(2026, 6, 21), 30_367).unwrap();
    let kinds: Vec<_> = paid.paid.iter().map(|paid| (paid.kind, paid.minor)).collect();
    assert_eq!(kinds, [(Kind::Interest, 367), (Kind::Principal, 10_000), (Kind::Principal, 20_000)]);
    assert_eq!((paid.left_minor, row.state.outstanding_minor()), (0, Ok(70_000)));
    // Thirty days of 70,000 fen are 700, and a third of a fen less was billed before than was earned.
    live(&mut row, date(2026, 7, 20), &[(date(2026, 7, 20), 999_999)]);
    let bill = row.state.dues[1].instalment;
    assert_eq!((bill.due, bill.principal_minor, bill.interest_minor), (date(2026, 8, 20), 7_000, 700));
    // Nobody pays: what is overdue costs half as much again, the rest its interest, and nothing more is drawn.
    live(&mut row, date(2026, 8, 20), &[]);
    assert!(matches!(row.state.draw(date(2026, 8, 21), 1), Err(Why::Owed { .. })));
    let bill = row.state.dues[2].instalment;
    // 30 days of 70,000 and one, the due date, of 63,000.
    assert_eq!((bill.principal_minor, bill.interest_minor), (6_300, 721));
    assert_eq!(
        row.state.penalty.rounded(),
        Ok(0),
        "a day of 7,700 fen at 18 %, unless it is paid on that day"
    );
    let all = row.state.repay(&row.agreement, date(2026, 8, 21), 999_999).unwrap();
    assert_eq!(all.left_minor, 999_999 - 70_000 - 700 - 721 - 4);
    live(&mut row, date(2026, 9, 20), &[]);
    assert_eq!(
        (row.state.outstanding_minor(), row.state.booked.provision_minor, row.state.dues.len()),
        (Ok(0), 0, 3)
    );
}

#[test]
fn who_has_repaid_all_owes_until_its_interest_is_billed_and_paid() {
    let mut row = credit();
    assert_eq!(row.state.owes(), Ok(false));
    row.state.draw(DRAWN, 100_000).unwrap();
    live(&mut row, DRAWN, &[]);
    row.state.repay(&row.agreement, date(2026, 6, 11), 100_000).unwrap();
    assert_eq!((row.state.outstanding_minor(), row.state.owes()), (Ok(0), Ok(true)), "33 fen of a day");
    live(&mut row, date(2026, 6, 20), &[]);
    assert_eq!(row.state.owes(), Ok(true), "billed");
    row.state.repay(&row.agreement, date(2026, 6, 21), 33).unwrap();
    assert_eq!(row.state.owes(), Ok(false), "a third of a fen is never billed");

    let mut row = loan(0);
    assert_eq!(row.state.owes(), Ok(true));
    live(&mut row, DUE, &[(DUE, 999_999)]);
    assert_eq!(row.state.owes(), Ok(false));
    row.state.penalty = Interest::of_minor(1);
    assert_eq!(row.state.owes(), Ok(true), "penalty alone");
}

#[test]
fn who_repays_early_pays_the_interest_of_the_days_and_has_a_schedule_of_what_is_left() {
    let terms = LoanTerms {
        method: Method::EqualInstalments,
        rate: "12%".parse().unwrap(),
        count: PeriodCount::WholeMonths,
        every_months: 1,
        periods: 12,
    };
    let rows = schedule(&terms, Money::new(1_200_000, Currency::CNY), DRAWN, None).unwrap();
    let early =
        |then| EarlyTerms { fee: "1%".parse().unwrap(), free_after_months: Some(6), min_minor: 10_000, then };
    for (then, instalments) in [(Then::ShorterTerm, 6), (Then::SmallerInstalments, 11)] {
        let mut row = loan(0);
        (row.agreement.terms, row.state) = (terms, LoanState::drawn(DRAWN, &rows));
        let on = date(2026, 7, 25);
        live(&mut row, on.yesterday().unwrap(), &[(DUE, 999_999)]);
        let left = row.state.outstanding_minor().unwrap();
        let agreement = row.agreement.clone();
        let done =
            row.state.repay_early(&agreement, (&early(then), DRAWN), on, Some(500_000), &posted()).unwrap();
        // Fifteen days of 5,000 yuan at 12 %, and one percent.
        assert_eq!((done.interest_minor, done.fee_minor), (2_500, 5_000));
        assert_eq!(row.state.outstanding_minor(), Ok(left - 500_000));
        assert_eq!(
            row.state.dues.iter().filter(|due| due.instalment.due > on).count(),
            instalments,
            "{then:?}"
        );
        let numbers: Vec<u16> = row.state.dues.iter().map(|due| due.instalment.number).collect();
        assert!(numbers.is_sorted_by(|a, b| a < b), "{numbers:?}");
        // The rest, after half a year, costs nothing more; then there is nothing to pay any more.
        let on = date(2026, 12, 10);
        let dates: Vec<_> = (8..=12).map(|month| (date(2026, month, 10), 999_999)).collect();
        live(&mut row, on, &dates);
        let on = date(2026, 12, 11);
        let done = row.state.repay_early(&agreement, (&early(then), DRAWN), on, None, &posted()).unwrap();
        assert_eq!(done.fee_minor, 0);
        assert_eq!(row.state.outstanding_minor(), Ok(0));
        live(&mut row, date(2026, 12, 12), &[]);
        let (booked, paid) =
            (row.state.booked, row.state.dues.iter().map(|due| due.interest_paid_minor).sum());
        assert_eq!((booked.interest_minor, booked.provision_minor), (paid, 0));
    }
    // While something is due, that comes first.
    let mut row = loan(0);
    live(&mut row, DUE, &[]);
    let agreement = row.agreement.clone();
    let (terms, late) = (early(Then::ShorterTerm), DUE.tomorrow().unwrap());
    let why = row.state.repay_early(&agreement, (&terms, DRAWN), late, None, &posted());
    assert!(matches!(why, Err(Why::Owed { .. })), "{why:?}");
}
