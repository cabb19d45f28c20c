//! The contracts of imported time deposits and loans. They keep their agreed rates; all other terms are the product's.

use dujiang_api::import::Fields;
use dujiang_bank_domain::end_of_day::loans::{LoanAgreement, LoanState};
use dujiang_bank_domain::end_of_day::time_deposits::Holding;
use dujiang_bank_domain::rules::Rate;
use dujiang_bank_domain::rules::fixed_term::FixedDeposit;
use dujiang_bank_domain::rules::loan::floating::FloatingRate;
use dujiang_bank_domain::rules::loan::schedule::{LoanTerms, schedule};
use dujiang_bank_domain::rules::product::{ProductKind, TermLoan};
use dujiang_bank_domain::{AccountNumber, Money};
use dujiang_sdk::{Failure, Transaction};
use jiff::civil::Date;
use serde_json::json;
use tokio_postgres::Row;

use super::error::RecordError;
use super::record::{Parsed, Record, fields};
use crate::catalog::products::Catalog;
use crate::common::errors::internal_error;
use crate::common::rows::{enum_from_text, enum_to_text};
use crate::subledgers::loans::insert_instalments;

const UPSERT_DEPOSITS: &str = "
    WITH new AS (SELECT * FROM unnest($1::text[], $2::text[], $3::jsonb[]) AS new (account, paid_to, contract)), payee AS (
        INSERT INTO payees (account, paid_to) SELECT account, paid_to FROM new ON CONFLICT (account) DO UPDATE SET paid_to = excluded.paid_to
    )
    INSERT INTO time_deposits (account, since, contract) SELECT account, $4::date, contract FROM new
    ON CONFLICT (account, since) DO UPDATE SET contract = excluded.contract";
const UPSERT_LOANS: &str = "
    WITH new AS (
        SELECT * FROM unnest($1::text[], $2::bigint[], $3::jsonb[], $4::date[], $5::text[], $6::bigint[])
            AS new (account, principal_minor, agreement, drawn_on, repaid_from, interest)
    ), agreement AS (
        INSERT INTO loan_agreements (account, principal_minor, agreement, drawn_on, repaid_from)
        SELECT account, principal_minor, agreement, drawn_on, repaid_from FROM new
        ON CONFLICT (account) DO UPDATE SET principal_minor = excluded.principal_minor, agreement = excluded.agreement,
            drawn_on = excluded.drawn_on, repaid_from = excluded.repaid_from
    ), schedule AS (DELETE FROM repayment_schedule WHERE account = ANY($1))
    INSERT INTO loan_state (account, until, penalty_minor, penalty_atoms, penalty_paid_minor, booked_interest_minor,
        booked_penalty_minor, booked_provision_minor, class)
    SELECT account, $7::date, 0, 0, 0, interest, 0, 0, 'normal' FROM new
    ON CONFLICT (account) DO UPDATE SET booked_interest_minor = excluded.booked_interest_minor";

/// The contract of an open account that the bank manages.
pub(super) enum Contract {
    Deposit { deposit: FixedDeposit, renews: bool },
    Loan(Box<(LoanAgreement, LoanState)>),
}

fn rate(record: Record<'_>) -> Parsed<Rate> {
    let rate = format!("{}%", record.text("rate")?)
        .parse::<Rate>()
        .ok()
        .filter(|rate| !rate.is_negative());
    rate.ok_or(RecordError::InvalidRate)
}

fn past_date(record: Record<'_>, name: &str, today: Date) -> Parsed<Date> {
    let date = Some(record.parse::<Date>(name, "a date")?).filter(|date| *date <= today);
    date.ok_or_else(|| RecordError::FutureDate {
        name: name.to_owned(),
    })
}

/// The interest that end-of-day processing has booked for a deposit by the start of `day`.
pub(super) fn accrued(deposit: &FixedDeposit, day: Date) -> Parsed<i64> {
    deposit
        .accrued(day)
        .and_then(dujiang_bank_domain::rules::interest::Interest::rounded)
        .map_err(RecordError::rule)
}

impl Contract {
    pub(super) fn parse(
        record: Record<'_>,
        kind: &ProductKind,
        balance: Money,
        (catalog, today): (&Catalog, Date),
    ) -> Parsed<Self> {
        let holidays = catalog.tables.holidays(today).map_err(RecordError::rule)?;
        match kind {
            ProductKind::FixedTerm {
                count,
                business_days,
                ..
            } if balance.minor > 0 => {
                let opened = past_date(record, "term_start", today)?;
                let months = record.parse("months", "a number of months")?;
                let deposit = FixedDeposit {
                    principal: balance,
                    opened,
                    months,
                    rate: rate(record)?,
                    count: *count,
                    ends: None,
                };

                let deposit = deposit
                    .adjust_maturity(*business_days, holidays)
                    .map_err(RecordError::rule)?;
                if !deposit.maturity().is_ok_and(|maturity| maturity > today) {
                    return Err(RecordError::TermEnded);
                }

                Ok(Self::Deposit {
                    deposit,
                    renews: record.parse("renews", "true or false")?,
                })
            }
            ProductKind::TermLoan(product) if balance.minor < 0 => {
                let start = past_date(record, "period_start", today)?;
                let agreement = loan_agreement(record, product, start)?;

                // The outstanding principal is amortized over the remaining instalments, so any legacy balance is met exactly.
                let rows = schedule(
                    &agreement.terms,
                    Money::new(-balance.minor, balance.currency),
                    start,
                    None,
                );
                let mut state = LoanState::term_loan(today, &rows.map_err(RecordError::rule)?);

                if state
                    .dues
                    .first()
                    .is_none_or(|first| first.instalment.due < today)
                {
                    return Err(RecordError::InArrears);
                }

                state
                    .adjust_due_dates(&agreement, holidays)
                    .map_err(RecordError::rule)?;
                state.booked.interest_minor = -record.minor("accrued_interest")?;
                Ok(Self::Loan(Box::new((agreement, state))))
            }
            _ => Err(RecordError::WrongSign),
        }
    }
}

fn loan_agreement(record: Record<'_>, product: &TermLoan, start: Date) -> Parsed<LoanAgreement> {
    let method = enum_from_text(record.text("method")?).map_err(|_| RecordError::InvalidMethod)?;
    let periods = Some(record.parse::<u16>("instalments", "a number")?)
        .filter(|periods| *periods <= 600)
        .ok_or(RecordError::TooManyInstalments)?;
    Ok(LoanAgreement {
        terms: LoanTerms {
            method,
            rate: rate(record)?,
            count: product.count,
            every_months: product.every_months,
            periods,
        },
        floating: product.repricing.map(|repricing| FloatingRate {
            rate: product.rate.clone(),
            repricing,
            drawn: start,
        }),
        business_days: product.business_days,
        penalty: product.penalty,
        order: product.order.clone(),
        credit: None,
    })
}

/// Stores or replaces contracts, each given with its account and the linked current account.
pub(super) async fn write(
    tx: &Transaction,
    today: Date,
    all: &[(AccountNumber, AccountNumber, &Contract)],
) -> Result<(), Failure> {
    let mut accounts = Vec::new();
    let mut linked = Vec::new();
    let mut documents = Vec::new();
    let mut principals = Vec::new();
    let mut starts = Vec::new();
    let mut interests = Vec::new();
    let mut dues = Vec::new();

    for (account, current, contract) in all {
        accounts.push(account.to_string());
        linked.push(current.to_string());
        match contract {
            Contract::Deposit { deposit, renews } => {
                documents.push(json!(Holding::FixedTerm {
                    deposit: deposit.clone(),
                    renews: *renews
                }));
            }
            Contract::Loan(loan) => {
                let (agreement, state) = &**loan;
                documents.push(json!(agreement));
                principals.push(
                    state
                        .outstanding_minor()
                        .map_err(|error| internal_error(&error))?,
                );
                starts.push(state.dues.first().map(|first| first.instalment.from));
                interests.push(state.booked.interest_minor);
                dues.extend(state.dues.iter().map(|due| (*account, due)));
            }
        }
    }

    // A batch has one type of record.
    match all.first() {
        None => Ok(()),
        Some((.., Contract::Deposit { .. })) => tx
            .query(UPSERT_DEPOSITS, &[&accounts, &linked, &documents, &today])
            .await
            .map(drop),
        Some((.., Contract::Loan(_))) => {
            tx.query(
                UPSERT_LOANS,
                &[
                    &accounts,
                    &principals,
                    &documents,
                    &starts,
                    &linked,
                    &interests,
                    &today,
                ],
            )
            .await?;
            insert_instalments(tx, &dues).await
        }
    }
}

fn percent(rate: Rate) -> String {
    rate.to_string().trim_end_matches('%').to_owned()
}

/// The fields of a stored time deposit's record.
pub(super) fn describe_deposit(deposit: &FixedDeposit, renews: bool) -> Fields {
    fields([
        ("rate", percent(deposit.rate)),
        ("term_start", deposit.opened.to_string()),
        ("months", deposit.months.to_string()),
        ("renews", renews.to_string()),
    ])
}

/// The fields of a stored loan's record.
pub(super) fn describe_loan(agreement: &LoanAgreement, row: &Row) -> Result<Fields, Failure> {
    Ok(fields([
        ("rate", percent(agreement.terms.rate)),
        ("method", enum_to_text(&agreement.terms.method)?),
        (
            "period_start",
            row.try_get::<_, Option<Date>>("period_start")?
                .map(|day| day.to_string())
                .unwrap_or_default(),
        ),
        (
            "instalments",
            row.try_get::<_, i64>("instalments")?.to_string(),
        ),
    ]))
}
