//! Time deposits day by day: what is booked comes to what is paid, whenever and however much is withdrawn.

use dujiang_bank_end_of_day::journal::{End, PostingKind};
use dujiang_bank_end_of_day::time_deposits::{Held, TimeDeposit, accrue};
use dujiang_bank_end_of_day::{Books, Posting, Why};
use dujiang_bank_general_ledger::{Chart, Mapping, Place, ProductClass, Side, TrialBalance};
use dujiang_bank_parties::{BranchId, MemberId};
use dujiang_bank_rules::PostedRates;
use dujiang_bank_rules::calendar::{BusinessDayConvention, BusinessDays};
use dujiang_bank_rules::fixed_term::FixedDeposit;
use dujiang_bank_rules::notice::{Notice, NoticeDeposit};
use dujiang_bank_rules::product::{Kind, Product};
use dujiang_routing::AccountNumber;
use dujiang_types::{Currency, Money, Slot};
use jiff::civil::{Date, date};

/// Principal and interest owed on time deposits, and interest as expense.
const TERM: &str = "201102";
const OWED: &str = "223102";

fn end(serial: u64, class: &str) -> End {
    End {
        account: AccountNumber::new(Slot::new(1).unwrap(), serial).unwrap(),
        place: Place { member: MemberId::new("qingshen").unwrap(), branch: BranchId::new("1").unwrap() },
        product: ProductClass::new(class),
    }
}

fn kind(json: &str) -> Kind {
    let document = format!(r#"{{"name": "Saving", "currency": "CNY", "kind": {json}}}"#);
    let product: Product = serde_json::from_str(&document).unwrap();
    assert_eq!(product.faults(), []);
    product.kind
}

fn fixed() -> Kind {
    kind(
        r#"{"type": "fixed_term", "months": [3, 12], "rates": [
            {"from_months": 3, "rate": {"posted": {"name": "three"}}}, {"from_months": 12, "rate": {"fixed": "1.5%"}}],
        "current_rate": {"posted": {"name": "current"}}, "count": "whole_months", "renews": true,
        "partial_withdrawal": true, "tax": {"fixed": "20%"}}"#,
    )
}

fn at_notice() -> Kind {
    kind(
        r#"{"type": "notice_deposit", "notice": {"notice_days": 7, "opening_min_minor": 5000000,
            "withdrawal_min_minor": 5000000}, "rate": {"fixed": "1.35%"}, "current_rate": {"fixed": "0.36%"}}"#,
    )
}

/// A deposit that lives through days, and what was booked of it.
struct Life<'t> {
    kind: &'t Kind,
    posted: PostedRates,
    holidays: BusinessDays,
    held: Option<Held>,
    today: Date,
    postings: Vec<Posting>,
}

impl Life<'_> {
    fn deposit(&self) -> TimeDeposit<'_> {
        TimeDeposit {
            end: end(1, "personal-term"),
            held: self.held.clone().unwrap(),
            kind: self.kind,
            kind_before: self.kind,
            paid_to: end(2, "personal-current"),
        }
    }

    /// Ends days until one begins.
    fn until(&mut self, day: Date) {
        let (chart, mapping) = tables();
        while self.today < day && self.held.is_some() {
            let books = Books { chart: &chart, mapping: &mapping };
            let mut slice =
                accrue(self.today, &[self.deposit()], (&self.posted, &self.holidays), books).unwrap();
            self.postings.append(&mut slice.postings);
            if let Some((_, next)) = slice.matured.pop() {
                self.held = next;
            }
            self.today = self.today.tomorrow().unwrap();
        }
    }

    fn withdraw(&mut self, minor: i64) -> Result<i64, Why> {
        let (chart, mapping) = tables();
        let books = Books { chart: &chart, mapping: &mapping };
        let mut done = self.deposit().withdraw(minor, self.today, &self.posted, books)?;
        self.postings.append(&mut done.postings);
        self.held = done.rest;
        Ok(done.interest_minor)
    }

    /// Credits less debits under a code.
    fn under(&self, code: &str) -> i64 {
        let lines = self.postings.iter().flat_map(|posting| &posting.lines).map(|line| &line.entry);
        let lines = lines.filter(|entry| entry.code.to_string() == code);
        lines.map(|entry| entry.amount.minor * if entry.side == Side::Credit { 1 } else { -1 }).sum()
    }

    fn check(&self) {
        let (chart, _) = tables();
        let entries = self.postings.iter().flat_map(|posting| &posting.lines).map(|line| &line.entry);
        assert!(TrialBalance::of(&chart, entries).unwrap().imbalances().is_empty());
    }
}

fn tables() -> (Chart, Mapping) {
    let chart = Chart::standard().unwrap();
    let mapping = Mapping::standard(&chart).unwrap();
    (chart, mapping)
}

fn open(kind: &Kind, on: Date, months: u16, renews: bool) -> Life<'_> {
    let mut posted = PostedRates::default();
    for (name, from, rate) in [
        ("current", date(2024, 1, 1), "0.2%"),
        ("current", date(2024, 7, 25), "0.15%"),
        ("three", date(2024, 1, 1), "1.2%"),
        ("three", date(2024, 5, 30), "-0.4%"),
    ] {
        posted.announce(name, from, rate.parse().unwrap()).unwrap();
    }
    let principal = Money::new(10_000_000, Currency::CNY);
    let held = match kind {
        Kind::FixedTerm { count, .. } => {
            let rate = if months == 12 { "1.5%" } else { "1.2%" }.parse().unwrap();
            let deposit = FixedDeposit { principal, opened: on, months, rate, count: *count, ends: None };
            Held::FixedTerm { deposit, renews }
        }
        _ => Held::Notice {
            deposit: NoticeDeposit { principal, opened: on, lapsed: Vec::new() },
            notice: None,
        },
    };
    let holidays = BusinessDays::default();
    Life { kind, posted, holidays, held: Some(held), today: on, postings: Vec::new() }
}

#[test]
fn a_term_is_paid_out_on_the_day_it_matures() {
    // Opened, months, the day it matures, interest: a year is 1,500 yuan, a quarter 300.
    let cases = [
        (date(2024, 2, 29), 12, date(2025, 2, 28), 150_000),
        (date(2024, 1, 31), 3, date(2024, 4, 30), 30_000),
        (date(2023, 11, 30), 3, date(2024, 2, 29), 30_000),
        (date(2024, 12, 31), 12, date(2025, 12, 31), 150_000),
    ];
    let kind = fixed();
    for (opened, months, matures, interest) in cases {
        let mut life = open(&kind, opened, months, false);
        life.until(matures.yesterday().unwrap());
        assert!(life.held.is_some(), "{opened}");
        life.until(matures.tomorrow().unwrap());
        life.check();
        let paid = life.postings.iter().filter(|posting| posting.key.kind != PostingKind::DepositAccrual);
        assert!(paid.clone().all(|posting| (posting.booked_on, posting.value_on) == (matures, matures)));
        assert_eq!((life.held.is_none(), paid.count()), (true, 3), "interest, tax and principal");
        // All that was owed was paid: the expense is the interest, and the current account has it with the principal.
        assert_eq!((life.under(OWED), life.under("641102")), (0, -interest), "{opened}");
        assert_eq!((life.under(TERM), life.under("222101")), (-10_000_000, interest / 5));
        assert_eq!(life.under("201101"), 10_000_000 + interest * 4 / 5);
    }
}

#[test]
fn a_term_that_ends_on_a_holiday_is_paid_on_a_business_day() {
    // A year until Friday, 28 February 2025; the next business day is Monday.
    for (convention, paid_on, interest) in [
        (None, date(2025, 2, 28), 150_000),
        (Some(BusinessDayConvention::Following), date(2025, 3, 3), 151_250),
        (Some(BusinessDayConvention::ModifiedFollowing), date(2025, 2, 27), 149_583),
    ] {
        let mut kind = fixed();
        let Kind::FixedTerm { business_days, .. } = &mut kind else { unreachable!() };
        *business_days = convention;
        let mut life = open(&kind, date(2024, 2, 29), 12, false);
        life.holidays.closed.insert(date(2025, 2, 28));
        life.until(paid_on.yesterday().unwrap());
        assert!(life.held.is_some(), "{convention:?}");
        life.until(date(2025, 3, 10));
        life.check();
        let paid = life.postings.iter().find(|posting| posting.key.kind == PostingKind::TimeDepositPaid);
        assert_eq!(paid.unwrap().booked_on, paid_on, "{convention:?}");
        assert_eq!((life.under(OWED), life.under("641102")), (0, -interest), "{convention:?}");
    }
}

#[test]
fn a_renewed_term_has_the_interest_and_the_rate_of_the_day() {
    let kind = fixed();
    let mut life = open(&kind, date(2024, 2, 29), 3, true);
    life.until(date(2024, 5, 30));
    let Some(Held::FixedTerm { deposit, .. }) = life.held.clone() else { panic!("{:?}", life.held) };
    // 300 yuan less a fifth join it; the rate that was announced for that day is below zero.
    assert_eq!((deposit.opened, deposit.principal.minor), (date(2024, 5, 29), 10_024_000));
    assert_eq!(deposit.rate.to_string(), "1.2%");
    life.until(date(2024, 8, 29));
    let Some(Held::FixedTerm { deposit, .. }) = life.held.clone() else { panic!("{:?}", life.held) };
    assert_eq!((deposit.principal.minor, deposit.rate.to_string()), (10_048_058, "-0.4%".to_owned()));
    life.until(date(2024, 11, 29));
    assert_eq!(
        life.held.as_ref().unwrap().principal().minor,
        10_048_058 - 10_048,
        "who pays interest pays no tax"
    );
    assert_eq!(life.under(OWED), 0);
    life.check();
}

#[test]
fn what_is_withdrawn_early_earns_the_current_rate_and_the_rest_keeps_its_own() {
    let kind = fixed();
    let mut life = open(&kind, date(2024, 2, 29), 12, false);
    assert_eq!(life.withdraw(1_000_000).unwrap(), 0, "on the day it was opened");
    life.until(date(2024, 8, 29));
    // 182 days of 40,000 yuan at the rate of that day.
    assert_eq!(life.withdraw(4_000_000).unwrap(), 3_033);
    assert_eq!(life.withdraw(1_000_000).unwrap(), 758, "twice on a day");
    assert_eq!(life.under(OWED), 30_000, "half a year of 40,000 yuan at 1.5 %");
    assert!(matches!(life.withdraw(4_000_001), Err(Why::Rule(_))));
    life.until(date(2025, 3, 1));
    assert_eq!(
        (life.held.clone(), life.under(OWED), life.under("641102")),
        (None, 0, -(60_000 + 3_033 + 758))
    );
    life.check();
}

#[test]
fn a_deposit_at_notice_accrues_as_if_notice_was_given_and_loses_the_days_of_one_that_was_not_kept() {
    let kind = at_notice();
    let mut life = open(&kind, date(2024, 3, 1), 0, false);
    life.until(date(2024, 3, 7));
    assert_eq!(life.under(OWED), 600, "six days at the current rate");
    life.until(date(2024, 3, 8));
    assert_eq!(life.under(OWED), 2_625, "seven at its own");
    life.until(date(2024, 5, 24));
    let give = |life: &mut Life<'_>, minor, withdraws| {
        let Some(Held::Notice { notice, .. }) = &mut life.held else { panic!("{:?}", life.held) };
        *notice = Some(Notice { given: life.today, withdraws, minor });
    };
    give(&mut life, 5_000_000, date(2024, 5, 31));
    life.until(date(2024, 5, 31));
    assert_eq!(life.withdraw(5_000_000).unwrap(), 17_063, "91 days of 50,000 yuan");
    give(&mut life, 5_000_000, date(2024, 6, 7));
    life.until(date(2024, 6, 10));
    // 101 days, less the seven of the notice that nobody came for.
    assert_eq!(life.under(OWED), 18_938 - 1_313);
    assert_eq!(life.withdraw(5_000_000).unwrap(), 5_050 - 350, "and without notice the current rate");
    assert_eq!((life.held.clone(), life.under(OWED)), (None, 0));
    life.check();
}
