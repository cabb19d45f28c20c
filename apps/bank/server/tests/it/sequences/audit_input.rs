//! Describes a model's ledger and contracts to the auditor.

use std::collections::BTreeMap;

use dujiang_bank_auditor::Currency;
use dujiang_bank_auditor::input::{
    Account, AuditInput, BookingEntity, DayCount, Deposit, DepositTerms, Entry, Exchanges, Fixing,
    Kind, Loan, Method, PrepaymentRecord, Product, RateRef, Receivables, Remainder,
    ReportedBalance, ReportedLine, Risk, Servicing, Term, Tier, TimeDeposit, WriteOffRecord,
};
use dujiang_bank_domain::AccountNumber;
use dujiang_bank_domain::end_of_day::time_deposits::Holding;
use dujiang_bank_domain::rules::loan::prepayment::PrepaymentEffect;
use dujiang_bank_domain::rules::loan::schedule;
use jiff::civil::Date;

use super::ledger::{CURRENT_PRINCIPAL, LOAN_PRINCIPAL, Posted, RECEIVABLES};
use super::lending;
use super::model::{self, Model};
use super::terms::{FIRST_DAY, LAST_DAY, NOTICE_TERMS};

fn entity() -> BookingEntity {
    BookingEntity {
        member: "0001".into(),
        branch: "0001".into(),
    }
}

fn fixed(rate: &str) -> RateRef {
    RateRef::Fixed(rate.into())
}

/// Builds the auditor's input from a model that has closed [`LAST_DAY`].
pub(super) fn build(model: &Model) -> AuditInput {
    let mut accounts = Vec::new();
    let mut balances = Vec::new();
    let mut add = |number: AccountNumber, opened: Date, principal: &str, product| {
        let limit_minor = if number == model.current.account {
            model.ledger.limit_minor
        } else {
            0
        };
        balances.push(ReportedBalance {
            account: number.to_string(),
            balance_minor: model.ledger.balance(number, principal),
        });
        accounts.push(Account {
            account: number.to_string(),
            entity: entity(),
            currency: Currency::CNY,
            opened,
            closed: None,
            limit_minor,
            principal: principal.into(),
            product,
        });
    };

    add(
        model.current.account,
        FIRST_DAY,
        CURRENT_PRINCIPAL,
        current_account(),
    );
    for deposit in &model.deposits {
        add(
            deposit.contract.account_ref.account,
            deposit.opened,
            deposit.code,
            time_deposit(deposit),
        );
    }
    for loan in &model.loans {
        let disbursement = &model.ledger.postings[loan.disbursement];
        add(
            loan.number(),
            disbursement.booked_on,
            LOAN_PRINCIPAL,
            term_loan(loan, disbursement),
        );
    }

    let entries = entries(model);
    AuditInput {
        closed_through: LAST_DAY,
        accounts,
        trial: trial_balance(&entries),
        entries,
        conditions: Vec::new(),
        rates: Vec::new(),
        risk: vec![Risk {
            from: FIRST_DAY,
            suspended_after_days: 5,
            class_after_days: [0, 3, 6, 9],
            provision_rates: ["1%", "2%", "25%", "50%", "100%"].map(Into::into),
        }],
        holidays: Vec::new(),
        closings: Vec::new(),
        clearing: None,
        receivables: Some(Receivables {
            code: RECEIVABLES.into(),
            restricted: [].into(),
            dormant: Vec::new(),
            income_complete: false,
        }),
        interbank: None,
        overdraft_allowance: Some("130401".into()),
        rate_floor_from: None,
        retained_profit: None,
        exchanges: Exchanges::default(),
        servicing: servicing(model),
        balances,
    }
}

fn entries(model: &Model) -> Vec<Entry> {
    let accruals = model
        .ledger
        .accruals
        .iter()
        .filter(|(_, minor)| **minor != 0);
    let accruals = accruals
        .map(|(code, minor)| (None, *code, *minor))
        .collect();
    let accruals = Posted::new(Kind::Accrual, model.current.account, LAST_DAY, accruals);

    let mut entries = Vec::new();
    for (index, posted) in model.ledger.postings.iter().chain([&accruals]).enumerate() {
        for (account, code, credit_minor) in &posted.legs {
            entries.push(Entry {
                number: entries.len() as u64,
                posting: index.to_string(),
                kind: posted.kind,
                account: account.map(|account| account.to_string()),
                entity: entity(),
                code: code.to_string(),
                currency: Currency::CNY,
                credit_minor: *credit_minor,
                booked_on: posted.booked_on,
                value_on: posted.value_on,
                payment: None,
                refund_of: None,
            });
        }
    }

    entries
}

fn trial_balance(entries: &[Entry]) -> Vec<ReportedLine> {
    let mut turnovers = BTreeMap::<&str, (i128, i128)>::new();
    for entry in entries.iter().filter(|entry| entry.booked_on <= LAST_DAY) {
        let (debits, credits) = turnovers.entry(&entry.code).or_default();
        *debits -= i128::from(entry.credit_minor.min(0));
        *credits += i128::from(entry.credit_minor.max(0));
    }

    let line = |(code, (debits_minor, credits_minor)): (&str, _)| ReportedLine {
        entity: entity(),
        currency: Currency::CNY,
        code: code.into(),
        debits_minor,
        credits_minor,
    };
    turnovers.into_iter().map(line).collect()
}

fn servicing(model: &Model) -> Servicing {
    let mut servicing = Servicing::default();
    for loan in &model.loans {
        let number = loan.number().to_string();
        let state = &loan.row.state;
        if let Some(write_off) = state.write_off {
            let record = WriteOffRecord {
                on: write_off.on,
                recovered: [
                    ("670101".into(), write_off.recovered.principal_minor),
                    ("601101".into(), write_off.recovered.interest_minor),
                    ("601102".into(), write_off.recovered.penalty_minor),
                ],
                is_recoverable: state.has_debt().unwrap(),
            };
            servicing.write_offs.insert(number.clone(), record);
        }

        servicing
            .penalty_waivers
            .insert(number.clone(), loan.waivers.clone());
        servicing
            .repayment_accounts
            .insert(number, model.current.account.to_string());
    }

    servicing
}

fn current_account() -> Product {
    Product::Deposit(Deposit {
        later_terms: [].into(),
        accrued: "223101".into(),
        overdraft_accrued: "113203".into(),
        carried_minor: 0,
        terms: DepositTerms {
            tiers: vec![Tier {
                from_minor: 0,
                rate: fixed("0.72%"),
            }],
            marginal: false,
            fixing: Fixing::EachDay,
            days: DayCount::Act360,
            settles_in: (1..=12).collect(),
            settles_on: 29,
            compounds: true,
            whole_units: true,
            remainder: Remainder::Carried,
            tax: None,
            overdraft: Some(fixed("18%")),
        },
    })
}

fn time_deposit(deposit: &model::Deposit) -> Product {
    let at_notice = TimeDeposit {
        accrued: "223102".into(),
        rate: fixed("1.35%"),
        current: fixed("0.36%"),
        term: None,
        notice_terms: Some(NOTICE_TERMS),
        whole_units: false,
        notices: deposit.notices.clone(),
        tax: None,
        takeover: None,
    };

    Product::Time(match deposit.contract.holding {
        Holding::Notice { .. } => at_notice,
        Holding::FixedTerm { renews, .. } => TimeDeposit {
            rate: fixed("2.43%"),
            term: Some(Term {
                months: 1,
                days: DayCount::Months,
                renews,
                convention: None,
            }),
            notice_terms: None,
            whole_units: true,
            tax: Some(fixed("20%")),
            ..at_notice
        },
    })
}

fn term_loan(loan: &lending::Loan, disbursement: &Posted) -> Product {
    let agreement = &loan.row.agreement;
    let shorter = loan.product.early.unwrap().effect == PrepaymentEffect::ShorterTerm;
    let prepayment = |&(on, minor): &(Date, i64)| PrepaymentRecord { on, minor, shorter };

    Product::Loan(Loan {
        principal_minor: disbursement.credit(CURRENT_PRINCIPAL),
        rate: "4.9%".into(),
        floating: None,
        method: match agreement.terms.method {
            schedule::Method::EqualInstalments => Method::EqualInstalments,
            schedule::Method::EqualPrincipal => Method::EqualPrincipal,
            schedule::Method::Bullet => Method::Bullet,
        },
        days: DayCount::Months,
        every_months: 1,
        periods: agreement.terms.periods,
        penalty_factor: "1.5".into(),
        penalty_compounds: true,
        penalty_days: DayCount::Act360,
        grace_days: agreement.penalty.grace_days,
        convention: None,
        accrued: "113201".into(),
        penalty_accrued: "113202".into(),
        allowance: "130401".into(),
        revolving: None,
        prepayments: loan.prepayments.iter().map(prepayment).collect(),
        written_off: loan
            .row
            .state
            .write_off
            .map(|write_off| write_off.on)
            .or(loan.cancelled_on),
        takeover: None,
    })
}
