//! Loans between their due dates: what is due is paid by the customer himself, what is not due yet is repaid early, and what
//! is lost is given up.

use axum::extract::Path;
use dujiang_bank_end_of_day::Why;
use dujiang_bank_rules::loan::allocation::{Kind, Owed};
use dujiang_bank_rules::loan::class::Class;
use dujiang_routing::AccountNumber;
use dujiang_sdk::{Code, Failure, Outcome, Problem, Rejection, Reply, Transaction, Work, Write};
use dujiang_types::Money;
use http::StatusCode;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::access::Access;
use crate::catalog::Catalog;
use crate::end_of_day::OpenLoan;
use crate::input::{self, Amount, Nothing};
use crate::officers::{OfficerOrder, Task};

fn refuse<T>(detail: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::refused(Code::Refused, detail))
}

/// A rule's refusal of an order; what is no refusal is a defect.
fn refused(why: &Why) -> Failure {
    match why {
        Why::Rule(error) => Failure::refused(Code::Refused, error.to_string()),
        Why::Owed { .. } | Why::Moved { .. } => Failure::refused(Code::Refused, why.to_string()),
        why => Failure::internal(why.to_string()),
    }
}

/// A payment of what is due.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RepaymentRequest {
    /// How much, at most what is due; of revolving credit at most what is drawn.
    amount: Amount,
}

/// What a payment has paid.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Paid {
    /// In the order of the product.
    paid: Vec<PaidPart>,
    /// What is still due.
    left: Money,
}

/// A part of a payment.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct PaidPart {
    /// `penalty`, `interest`, `principal`, `overdue_interest`, ...
    #[schema(value_type = String)]
    kind: Kind,
    /// The due date of its instalment.
    #[schema(value_type = String, format = Date)]
    due: Date,
    /// How much.
    minor: i64,
}

pub(crate) struct Pay {
    pub(crate) loan: AccountNumber,
    pub(crate) amount: Money,
}

/// Refuses an amount in another currency than the loan's.
fn check_currency(loan: &OpenLoan, amount: Money) -> Result<(), Failure> {
    if loan.row.currency == amount.currency {
        return Ok(());
    }
    Err(Failure::refused(Code::CurrencyMismatch, format!("the loan is in {}", loan.row.currency)))
}

impl Work for Pay {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let loan = OpenLoan::lock(tx, self.loan).await?;
        check_currency(&loan, self.amount)?;
        let mut state = loan.row.state.clone();
        let (agreement, minor) = (&loan.row.agreement, self.amount.minor);
        let done = match state.credit {
            Some(_) => state.repay(agreement, loan.day, minor),
            None => state.pay(agreement, loan.day, minor),
        };
        let done = done.map_err(|why| refused(&why))?;
        if done.left_minor > 0 {
            let due = self.amount.minor - done.left_minor;
            return refuse(format!("{due} minor units are due: what is not due yet is repaid early"));
        }
        let left = state.owed(loan.day).map_err(|error| refused(&error.into()))?;
        let left = left.iter().map(|owed| owed.minor).fold(0, i64::saturating_add);
        loan.paid(tx, state, &done.paid, 0).await?;
        let part = |owed: &Owed| PaidPart { kind: owed.kind, due: owed.due, minor: owed.minor };
        let left = Money::new(left, self.amount.currency);
        Outcome::json(StatusCode::CREATED, &Paid { paid: done.paid.iter().map(part).collect(), left })
    }
}

/// Pays what is due of a loan, from the deposit it is collected from, before the end of the day does. Of revolving credit any
/// amount up to what is owed.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/repayments", tag = "loans", request_body = RepaymentRequest,
    operation_id = "repay_loan",
    params(
        ("account" = String, Path, description = "Account number of the loan"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Paid", body = Paid),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn pay(
    access: Access,
    Path(account): Path<String>,
    write: Write<RepaymentRequest>,
) -> Result<Reply, Rejection> {
    let amount = write.body.amount.check()?;
    let loan = input::own_account(&access, &account)?;
    Ok(access.order(&write.key, Task::Repayment { loan, amount }).await?)
}

/// Principal that is repaid before it is due.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct EarlyRequest {
    /// How much principal; unless said, all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    principal: Option<Amount>,
}

/// What was repaid early.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct RepaidEarly {
    /// Principal.
    principal: Money,
    /// Its interest since the last due date.
    interest: Money,
    /// What it cost.
    fee: Money,
    /// Instalments that remain.
    instalments: usize,
}

pub(crate) struct Early {
    pub(crate) loan: AccountNumber,
    pub(crate) principal: Option<Money>,
}

impl Work for Early {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let catalog = Catalog::read(tx).await?;
        let loan = OpenLoan::lock(tx, self.loan).await?;
        self.principal.map_or(Ok(()), |amount| check_currency(&loan, amount))?;
        let Some((terms, drawn)) = loan.early(&catalog)? else {
            return refuse("its product gives no right to repay early");
        };
        let mut state = loan.row.state.clone();
        let minor = self.principal.map(|amount| amount.minor);
        let repaid = state
            .repay_early(&loan.row.agreement, (&terms, drawn), loan.day, minor, &catalog.rates)
            .map_err(|why| refused(&why))?;
        let holidays = catalog.tables.holidays(loan.day)?;
        state.keep_off_holidays(&loan.row.agreement, holidays).map_err(|error| refused(&error.into()))?;
        let instalments = state.dues.iter().filter(|due| due.instalment.due > loan.day).count();
        let paid = |kind, minor| Owed { due: loan.day, kind, minor };
        let paid =
            [paid(Kind::Interest, repaid.interest_minor), paid(Kind::Principal, repaid.principal_minor)];
        loan.paid(tx, state, &paid, repaid.fee_minor).await?;
        let money = |minor| Money::new(minor, loan.row.currency);
        let answer = RepaidEarly {
            principal: money(repaid.principal_minor),
            interest: money(repaid.interest_minor),
            fee: money(repaid.fee_minor),
            instalments,
        };
        Outcome::json(StatusCode::CREATED, &answer)
    }
}

/// Repays a loan, or a part of it, before it is due. Nothing else may be due that day.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/early-repayments", tag = "loans", request_body = EarlyRequest,
    params(
        ("account" = String, Path, description = "Account number of the loan"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Repaid", body = RepaidEarly),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn repay_early(
    access: Access,
    Path(account): Path<String>,
    write: Write<EarlyRequest>,
) -> Result<Reply, Rejection> {
    let principal = write.body.principal.as_ref().map(Amount::check).transpose()?;
    let loan = input::own_account(&access, &account)?;
    Ok(access.order(&write.key, Task::EarlyRepayment { loan, principal }).await?)
}

/// A loan that was given up.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct WrittenOff {
    /// Principal that was lost, and had been set aside for.
    lost: Money,
}

pub(crate) struct GiveUp(pub(crate) AccountNumber);

impl Work for GiveUp {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let loan = OpenLoan::lock(tx, self.0).await?;
        if loan.row.state.class != Class::Loss {
            return refuse("only a loan that is classed as a loss is given up");
        }
        Outcome::json(StatusCode::CREATED, &WrittenOff { lost: loan.write_off(tx).await? })
    }
}

/// Gives up a loan that is classed as a loss. What the borrower owes by law does not change; the books expect nothing of it.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/write-off", tag = "loans", request_body = Nothing,
    params(
        ("account" = String, Path, description = "Account number of the loan"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Given up", body = WrittenOff),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn write_off(
    access: Access,
    Path(account): Path<String>,
    write: Write<Nothing>,
) -> Result<Reply, Rejection> {
    let loan = input::own_account(&access, &account)?;
    Ok(access.order(&write.key, Task::WriteOff { loan }).await?)
}
