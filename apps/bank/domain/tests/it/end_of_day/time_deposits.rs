//! Tests that time deposit accruals match payouts at maturity and on withdrawal.

use dujiang_bank_domain::end_of_day::posting::{AccountRef, PostingKind};
use dujiang_bank_domain::end_of_day::time_deposits::{Holding, TimeDeposit, accrue};
use dujiang_bank_domain::end_of_day::{Posting, PostingRules, ProcessingError};
use dujiang_bank_domain::general_ledger::{
    BookingEntity, Chart, Mapping, ProductClass, Side, TrialBalance,
};
use dujiang_bank_domain::parties::{BranchId, MemberId};
use dujiang_bank_domain::rules::PostedRates;
use dujiang_bank_domain::rules::calendar::{BusinessDayConvention, BusinessDays};
use dujiang_bank_domain::rules::fixed_term::FixedDeposit;
use dujiang_bank_domain::rules::notice::{Notice, NoticeDeposit};
use dujiang_bank_domain::rules::product::{Product, ProductKind};
use dujiang_bank_domain::{AccountNumber, Currency, Money};
use dujiang_types::Slot;
use jiff::civil::{Date, date};

/// GL codes of time deposit principal and interest payable.
const TERM: &str = "201102";
const PAYABLE: &str = "223102";

fn test_account(serial: u64, class: &str) -> AccountRef {
    AccountRef {
        account: AccountNumber::new(Slot::new(1).unwrap(), serial).unwrap(),
        entity: BookingEntity {
            member: MemberId::new("qingshen").unwrap(),
            branch: BranchId::new("1").unwrap(),
        },
        product: ProductClass::new(class),
    }
}

fn kind(json: &str) -> ProductKind {
    let document = format!(r#"{{"name": "Saving", "currency": "CNY", "kind": {json}}}"#);
    let product: Product = serde_json::from_str(&document).unwrap();
    assert_eq!(product.validate(), []);
    product.kind
}

fn fixed() -> ProductKind {
    kind(
        r#"{"type": "fixed_term", "months": [3, 12], "rates": [
            {"from_months": 3, "rate": {"posted": {"name": "three"}}}, {"from_months": 12, "rate": {"fixed": "1.5%"}}],
        "current_rate": {"posted": {"name": "current"}}, "count": "whole_months", "renews": true,
        "partial_withdrawal": true, "tax": {"fixed": "20%"}}"#,
    )
}

fn at_notice() -> ProductKind {
    kind(
        r#"{"type": "notice_deposit", "notice": {"notice_days": 7, "opening_min_minor": 5000000,
            "withdrawal_min_minor": 5000000}, "rate": {"fixed": "1.35%"}, "current_rate": {"fixed": "0.36%"}}"#,
    )
}

/// A deposit under test and its postings.
struct Fixture<'t> {
    kind: &'t ProductKind,
    posted: PostedRates,
    holidays: BusinessDays,
    holding: Option<Holding>,
    today: Date,
    postings: Vec<Posting>,
}

impl Fixture<'_> {
    fn deposit(&self) -> TimeDeposit<'_> {
        TimeDeposit {
            account_ref: test_account(1, "personal-term"),
            holding: self.holding.clone().unwrap(),
            kind: self.kind,
            kind_before: self.kind,
            paid_to: test_account(2, "personal-current"),
        }
    }

    /// Closes days until `day` is open.
    fn run_until(&mut self, day: Date) {
        let (chart, mapping) = tables();
        while self.today < day && self.holding.is_some() {
            let ledger = PostingRules {
                chart: &chart,
                mapping: &mapping,
            };
            let mut slice = accrue(
                self.today,
                &[self.deposit()],
                (&self.posted, &self.holidays),
                ledger,
            )
            .unwrap();
            self.postings.append(&mut slice.postings);
            if let Some((_, next)) = slice.matured.pop() {
                self.holding = next;
            }

            self.today = self.today.tomorrow().unwrap();
        }
    }

    fn withdraw(&mut self, minor: i64) -> Result<i64, ProcessingError> {
        let (chart, mapping) = tables();
        let ledger = PostingRules {
            chart: &chart,
            mapping: &mapping,
        };
        let mut result = self
            .deposit()
            .withdraw(minor, self.today, &self.posted, ledger)?;
        self.postings.append(&mut result.postings);
        self.holding = result.remaining;

        Ok(result.interest_minor)
    }

    /// Returns the net credit of a GL code.
    fn net_credit(&self, code: &str) -> i64 {
        let lines = self
            .postings
            .iter()
            .flat_map(|posting| &posting.lines)
            .map(|line| &line.entry);
        let lines = lines.filter(|entry| entry.code.to_string() == code);
        lines
            .map(|entry| entry.amount.minor * if entry.side == Side::Credit { 1 } else { -1 })
            .sum()
    }

    fn check(&self) {
        let (chart, _) = tables();
        let entries = self
            .postings
            .iter()
            .flat_map(|posting| &posting.lines)
            .map(|line| &line.entry);
        assert!(
            TrialBalance::of(&chart, entries)
                .unwrap()
                .imbalances()
                .is_empty()
        );
    }
}

fn tables() -> (Chart, Mapping) {
    let chart = Chart::standard().unwrap();
    let mapping = Mapping::standard(&chart).unwrap();
    (chart, mapping)
}

fn open(kind: &ProductKind, on: Date, months: u16, renews: bool) -> Fixture<'_> {
    let mut posted = PostedRates::default();
    for (name, from, rate) in [
        ("current", date(2024, 1, 1), "0.2%"),
        ("current", date(2024, 7, 25), "0.15%"),
        ("three", date(2024, 1, 1), "1.2%"),
        ("three", date(2024, 5, 30), "-0.4%"),
    ] {
        posted.publish(name, from, rate.parse().unwrap()).unwrap();
    }

    let principal = Money::new(10_000_000, Currency::CNY);
    let holding = match kind {
        ProductKind::FixedTerm {
            count,
            balance_basis,
            ..
        } => {
            let rate = if months == 12 { "1.5%" } else { "1.2%" }.parse().unwrap();
            let deposit = FixedDeposit {
                principal,
                opened: on,
                months,
                rate,
                count: *count,
                balance_basis: *balance_basis,
                ends: None,
            };

            Holding::FixedTerm { deposit, renews }
        }
        _ => Holding::Notice {
            deposit: NoticeDeposit {
                principal,
                opened: on,
                lapsed: Vec::new(),
            },
            notice: None,
        },
    };

    let holidays = BusinessDays::default();
    Fixture {
        kind,
        posted,
        holidays,
        holding: Some(holding),
        today: on,
        postings: Vec::new(),
    }
}

#[test]
fn pays_out_at_maturity() {
    // Opened, months, the day it matures, interest: a year is 1,500 yuan, a quarter 300.
    let cases = [
        (date(2024, 2, 29), 12, date(2025, 2, 28), 150_000),
        (date(2024, 1, 31), 3, date(2024, 4, 30), 30_000),
        (date(2023, 11, 30), 3, date(2024, 2, 29), 30_000),
        (date(2024, 12, 31), 12, date(2025, 12, 31), 150_000),
    ];
    let kind = fixed();

    for (opened, months, matures, interest) in cases {
        let mut fixture = open(&kind, opened, months, false);
        fixture.run_until(matures.yesterday().unwrap());
        assert!(fixture.holding.is_some(), "{opened}");

        fixture.run_until(matures.tomorrow().unwrap());
        fixture.check();

        let paid = fixture
            .postings
            .iter()
            .filter(|posting| posting.key.kind != PostingKind::DepositAccrual);
        assert!(
            paid.clone()
                .all(|posting| (posting.booked_on, posting.value_on) == (matures, matures))
        );
        assert_eq!(
            (fixture.holding.is_none(), paid.count()),
            (true, 3),
            "interest, tax and principal"
        );

        // Interest payable is cleared, and the current account receives principal and net interest.
        assert_eq!(
            (fixture.net_credit(PAYABLE), fixture.net_credit("641102")),
            (0, -interest),
            "{opened}"
        );
        assert_eq!(
            (fixture.net_credit(TERM), fixture.net_credit("222101")),
            (-10_000_000, interest / 5)
        );
        assert_eq!(fixture.net_credit("201101"), 10_000_000 + interest * 4 / 5);
    }
}

#[test]
fn adjusts_payout_for_holidays() {
    // A year until Friday, 28 February 2025; the next business day is Monday.
    for (convention, paid_on, interest) in [
        (None, date(2025, 2, 28), 150_000),
        (
            Some(BusinessDayConvention::Following),
            date(2025, 3, 3),
            151_250,
        ),
        (
            Some(BusinessDayConvention::ModifiedFollowing),
            date(2025, 2, 27),
            149_583,
        ),
    ] {
        let mut kind = fixed();
        let ProductKind::FixedTerm { business_days, .. } = &mut kind else {
            unreachable!()
        };

        *business_days = convention;
        let mut fixture = open(&kind, date(2024, 2, 29), 12, false);
        fixture.holidays.closed.insert(date(2025, 2, 28));
        fixture.run_until(paid_on.yesterday().unwrap());
        assert!(fixture.holding.is_some(), "{convention:?}");

        fixture.run_until(date(2025, 3, 10));
        fixture.check();

        let paid = fixture
            .postings
            .iter()
            .find(|posting| posting.key.kind == PostingKind::TimeDepositPaid);
        assert_eq!(paid.unwrap().booked_on, paid_on, "{convention:?}");
        assert_eq!(
            (fixture.net_credit(PAYABLE), fixture.net_credit("641102")),
            (0, -interest),
            "{convention:?}"
        );
    }
}

#[test]
fn negative_term_is_free_once_rates_are_floored() {
    let kind = fixed();
    let mut fixture = open(&kind, date(2024, 2, 29), 3, true);
    fixture.posted.floor_from = Some(date(2024, 10, 1));

    // The term from 29 August has the rate -0.4 %.
    fixture.run_until(date(2024, 10, 1));
    assert!(fixture.net_credit(PAYABLE) < 0);

    fixture.run_until(date(2024, 11, 29));
    let Some(Holding::FixedTerm { deposit, .. }) = fixture.holding.clone() else {
        panic!("{:?}", fixture.holding)
    };
    assert_eq!(deposit.principal.minor, 10_048_058);
    assert_eq!(deposit.rate.to_string(), "0%");
    assert_eq!(fixture.net_credit(PAYABLE), 0);
    fixture.check();
}

#[test]
fn renews_with_interest_at_current_rate() {
    let kind = fixed();
    let mut fixture = open(&kind, date(2024, 2, 29), 3, true);
    fixture.run_until(date(2024, 5, 30));

    let Some(Holding::FixedTerm { deposit, .. }) = fixture.holding.clone() else {
        panic!("{:?}", fixture.holding)
    };

    // 300 yuan less 20 % tax is capitalized. The negative rate applies from the next renewal.
    assert_eq!(
        (deposit.opened, deposit.principal.minor),
        (date(2024, 5, 29), 10_024_000)
    );
    assert_eq!(deposit.rate.to_string(), "1.2%");

    fixture.run_until(date(2024, 8, 29));
    let Some(Holding::FixedTerm { deposit, .. }) = fixture.holding.clone() else {
        panic!("{:?}", fixture.holding)
    };

    assert_eq!(
        (deposit.principal.minor, deposit.rate.to_string()),
        (10_048_058, "-0.4%".to_owned())
    );

    fixture.run_until(date(2024, 11, 29));
    assert_eq!(
        fixture.holding.as_ref().unwrap().principal().minor,
        10_048_058 - 10_048,
        "negative interest is not taxed"
    );
    assert_eq!(fixture.net_credit(PAYABLE), 0);

    fixture.check();
}

#[test]
fn early_withdrawal_earns_demand_rate() {
    let kind = fixed();
    let mut fixture = open(&kind, date(2024, 2, 29), 12, false);
    assert_eq!(
        fixture.withdraw(1_000_000).unwrap(),
        0,
        "on the day it was opened"
    );

    fixture.run_until(date(2024, 8, 29));
    // 182 days of 40,000 yuan at the rate of that day.
    assert_eq!(fixture.withdraw(4_000_000).unwrap(), 3_033);
    assert_eq!(fixture.withdraw(1_000_000).unwrap(), 758, "twice on a day");
    assert_eq!(
        fixture.net_credit(PAYABLE),
        30_000,
        "half a year of 40,000 yuan at 1.5 %"
    );
    assert!(matches!(
        fixture.withdraw(4_000_001),
        Err(ProcessingError::Rule(_))
    ));

    fixture.run_until(date(2025, 3, 1));
    assert_eq!(
        (
            fixture.holding.clone(),
            fixture.net_credit(PAYABLE),
            fixture.net_credit("641102")
        ),
        (None, 0, -(60_000 + 3_033 + 758))
    );

    fixture.check();
}

#[test]
fn notice_accrual_forfeits_lapsed_days() {
    let kind = at_notice();
    let mut fixture = open(&kind, date(2024, 3, 1), 0, false);
    fixture.run_until(date(2024, 3, 7));
    assert_eq!(
        fixture.net_credit(PAYABLE),
        600,
        "six days at the current rate"
    );

    fixture.run_until(date(2024, 3, 8));
    assert_eq!(fixture.net_credit(PAYABLE), 2_625, "seven at its own");

    fixture.run_until(date(2024, 5, 24));
    let give = |fixture: &mut Fixture<'_>, minor, withdraws| {
        let Some(Holding::Notice { notice, .. }) = &mut fixture.holding else {
            panic!("{:?}", fixture.holding)
        };
        *notice = Some(Notice {
            given: fixture.today,
            withdraws,
            minor,
        });
    };
    give(&mut fixture, 5_000_000, date(2024, 5, 31));
    fixture.run_until(date(2024, 5, 31));
    assert_eq!(
        fixture.withdraw(5_000_000).unwrap(),
        17_063,
        "91 days of 50,000 yuan"
    );

    give(&mut fixture, 5_000_000, date(2024, 6, 7));
    fixture.run_until(date(2024, 6, 10));

    // 101 days, less the seven of the lapsed notice.
    assert_eq!(fixture.net_credit(PAYABLE), 18_938 - 1_313);
    assert_eq!(
        fixture.withdraw(5_000_000).unwrap(),
        5_050 - 350,
        "and without notice the current rate"
    );
    assert_eq!(
        (fixture.holding.clone(), fixture.net_credit(PAYABLE)),
        (None, 0)
    );

    fixture.check();
}

#[test]
fn change_of_tax_rate_divides_the_term() {
    let kind = kind(
        r#"{"type": "fixed_term", "months": [12], "rates": [{"from_months": 12, "rate": {"fixed": "1.5%"}}],
        "current_rate": {"posted": {"name": "current"}}, "count": "whole_months", "renews": false,
        "partial_withdrawal": true, "tax": {"posted": {"name": "tax"}}}"#,
    );
    let mut fixture = open(&kind, date(2024, 1, 1), 12, false);
    for (from, rate) in [
        (date(2020, 1, 1), "20%"),
        (date(2024, 8, 15), "5%"),
        (date(2025, 1, 1), "0%"),
    ] {
        fixture
            .posted
            .publish("tax", from, rate.parse().unwrap())
            .unwrap();
    }
    let withheld = |fixture: &Fixture<'_>| -> Vec<i64> {
        let postings = fixture.postings.iter();
        let taxes = postings.filter(|posting| posting.key.kind == PostingKind::InterestTax);
        taxes
            .map(|posting| posting.lines[0].entry.amount.minor)
            .collect()
    };

    // An early withdrawal of 48,000 yuan earns 0.20 yuan a day: 45.40 · 20 % + 3.40 · 5 %.
    fixture.run_until(date(2024, 9, 1));
    assert_eq!(fixture.withdraw(4_800_000).unwrap(), 4_880);

    // The rest earns 780 yuan, of which 7 months and 14 days precede the change: 485.33 · 20 % + 294.67 · 5 %.
    fixture.run_until(date(2025, 1, 1));
    assert_eq!(withheld(&fixture), [925, 11_180]);
    fixture.check();
}
