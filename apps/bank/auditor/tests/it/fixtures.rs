//! Builders of small, hand-computed ledgers.

use dujiang_bank_auditor::Currency;
use dujiang_bank_auditor::input::{
    Account, AuditInput, BookingEntity, Closing, DayCount, Deposit, DepositTerms, Entry, Exchanges,
    Fixing, Kind, Loan, Method, PostedRate, Product, RateRef, Remainder, ReportedBalance,
    ReportedLine, Risk, Tier,
};
use jiff::civil::{Date, date};

pub(crate) const END: Date = date(2003, 6, 20);

pub(crate) fn test_entity() -> BookingEntity {
    BookingEntity {
        member: "qingshen".into(),
        branch: "1".into(),
    }
}

/// 10,000 yuan at 0.72 % less 20 % tax, settled on the 20th of each quarter's last month: 14.40 and 14.42 in the first two.
pub(crate) fn savings() -> Product {
    let terms = DepositTerms {
        tiers: vec![Tier {
            from_minor: 0,
            rate: RateRef::Posted("current".into(), "0%".into()),
        }],
        marginal: false,
        fixing: Fixing::SettlementDay,
        days: DayCount::ThirtyE360,
        settles_in: vec![3, 6, 9, 12],
        settles_on: 20,
        compounds: true,
        whole_units: true,
        remainder: Remainder::Dropped,
        tax: Some(RateRef::Fixed("20%".into())),
        overdraft: None,
    };
    Product::Deposit(Deposit {
        later_terms: [].into(),
        carried_minor: 0,
        overdraft_accrued: "113203".into(),
        accrued: "223101".into(),
        terms,
    })
}

/// 1,000 yuan for a month of 30 days at 12 %: 10 yuan of interest.
pub(crate) fn bullet_loan() -> Product {
    Product::Loan(Loan {
        principal_minor: 100_000,
        rate: "12%".into(),
        floating: None,
        method: Method::Bullet,
        days: DayCount::Act360,
        every_months: 1,
        periods: 1,
        penalty_factor: "1.5".into(),
        penalty_compounds: true,
        penalty_days: DayCount::Act360,
        grace_days: 0,
        accrued: "113201".into(),
        penalty_accrued: "113202".into(),
        allowance: "130401".into(),
        convention: None,
        revolving: None,
        prepayments: Vec::new(),
        written_off: None,
        takeover: None,
    })
}

pub(crate) fn risk() -> Risk {
    Risk {
        from: date(2000, 1, 1),
        suspended_after_days: 90,
        class_after_days: [0, 90, 270, 360],
        provision_rates: ["1%", "2%", "25%", "50%", "100%"].map(Into::into),
    }
}

pub(crate) struct EntryBuilder(pub(crate) Vec<Entry>);

impl EntryBuilder {
    pub(crate) fn post(
        &mut self,
        kind: Kind,
        (month, day): (i8, i8),
        lines: [(Option<&str>, &str, i64); 2],
    ) {
        let year = if month == 12 { 2002 } else { 2003 };
        let posting = format!("p{}", self.0.len());
        for (account, code, credit_minor) in lines {
            self.0.push(Entry {
                number: self.0.len() as u64 + 1,
                posting: posting.clone(),
                kind,
                account: account.map(Into::into),
                entity: test_entity(),
                code: code.into(),
                currency: Currency::CNY,
                credit_minor,
                booked_on: date(year, month, day),
                value_on: date(year, month, day),
                payment: None,
                refund_of: None,
            });
        }
    }
}

pub(crate) fn account(account: &str, opened: Date, principal: &str, product: Product) -> Account {
    Account {
        account: account.into(),
        entity: test_entity(),
        currency: Currency::CNY,
        opened,
        closed: None,
        limit_minor: 0,
        principal: principal.into(),
        product,
    }
}

/// Derives the reported trial balance from the entries.
pub(crate) fn report_trial(input: &mut AuditInput) {
    report_trial_through(input, END);
}

pub(crate) fn report_trial_through(input: &mut AuditInput, end: Date) {
    input.trial.clear();
    let mut codes: Vec<_> = input
        .entries
        .iter()
        .map(|entry| entry.code.clone())
        .collect();
    codes.sort_unstable();
    codes.dedup();

    for code in codes {
        let of_code = input
            .entries
            .iter()
            .filter(|entry| entry.code == code && entry.booked_on <= end);
        let minors: Vec<_> = of_code
            .map(|entry| i128::from(entry.credit_minor))
            .collect();
        input.trial.push(ReportedLine {
            entity: test_entity(),
            currency: Currency::CNY,
            code,
            debits_minor: -minors.iter().filter(|minor| **minor < 0).sum::<i128>(),
            credits_minor: minors.iter().filter(|minor| **minor > 0).sum(),
        });
    }
}

pub(crate) fn valid_input() -> AuditInput {
    let mut builder = EntryBuilder(Vec::new());
    let deposit = Some("saver");
    let loan = Some("loan");
    builder.post(
        Kind::Other,
        (12, 21),
        [(None, "100101", -1_000_000), (deposit, "201101", 1_000_000)],
    );
    builder.post(
        Kind::Accrual,
        (3, 20),
        [(None, "641101", -1_800), (None, "223101", 1_800)],
    );
    builder.post(
        Kind::Interest,
        (3, 21),
        [(deposit, "223101", -1_800), (deposit, "201101", 1_800)],
    );
    builder.post(
        Kind::Tax,
        (3, 21),
        [(deposit, "201101", -360), (deposit, "222101", 360)],
    );
    builder.post(
        Kind::Other,
        (6, 10),
        [(loan, "130301", -100_000), (None, "100101", 100_000)],
    );

    // 11/30 of 1,000 fen, rounded half up.
    builder.post(
        Kind::Accrual,
        (6, 20),
        [(None, "113201", -367), (None, "601101", 367)],
    );
    builder.post(
        Kind::Accrual,
        (6, 20),
        [(None, "670101", -1_000), (None, "130401", 1_000)],
    );

    // 10,014 whole yuan for 90 days: 1,802.52 fen.
    builder.post(
        Kind::Accrual,
        (6, 20),
        [(None, "641101", -1_803), (None, "223101", 1_803)],
    );

    let last_entry = builder.0.len() as u64;
    builder.post(
        Kind::Interest,
        (6, 21),
        [(deposit, "223101", -1_803), (deposit, "201101", 1_803)],
    );
    builder.post(
        Kind::Tax,
        (6, 21),
        [(deposit, "201101", -361), (deposit, "222101", 361)],
    );

    let balance = |account: &str, balance_minor| ReportedBalance {
        account: account.into(),
        balance_minor,
    };
    let rate = |from, rate: &str| PostedRate {
        name: "current".into(),
        from,
        rate: rate.into(),
    };

    let mut input = AuditInput {
        closed_through: END,
        accounts: vec![
            account("saver", date(2002, 12, 21), "201101", savings()),
            account("loan", date(2003, 6, 10), "130301", bullet_loan()),
        ],
        entries: builder.0,
        conditions: Vec::new(),
        rates: vec![
            rate(date(2002, 2, 21), "0.72%"),
            rate(date(2003, 6, 21), "0.5%"),
        ],
        risk: vec![risk()],
        holidays: Vec::new(),
        closings: vec![Closing {
            day: END,
            last_entry,
        }],
        clearing: None,
        receivables: None,
        interbank: None,
        overdraft_allowance: Some("130401".into()),
        rate_floor_from: None,
        retained_profit: None,
        exchanges: Exchanges::default(),
        servicing: dujiang_bank_auditor::input::Servicing::default(),
        balances: vec![balance("saver", 1_002_882), balance("loan", -100_000)],
        trial: Vec::new(),
    };

    report_trial(&mut input);
    input
}

/// (description, mutation, rule expected to fail).
pub(crate) type Mutation = (&'static str, fn(&mut AuditInput), &'static str);

pub(crate) fn terms(input: &mut AuditInput) -> &mut DepositTerms {
    let Product::Deposit(deposit) = &mut input.accounts[0].product else {
        unreachable!()
    };
    &mut deposit.terms
}

pub(crate) fn loan(input: &mut AuditInput) -> &mut Loan {
    let Product::Loan(loan) = &mut input.accounts[1].product else {
        unreachable!()
    };
    loan
}
