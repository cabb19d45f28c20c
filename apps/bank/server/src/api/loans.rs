//! Endpoints to disburse, read, repay and write off loans.

use axum::Json;
use axum::extract::Path;
use dujiang_bank_domain::end_of_day::loans::LoanAgreement;
use dujiang_bank_domain::rules::RateSource;
use dujiang_bank_domain::rules::loan::floating::{FloatingRate, Repricing};
use dujiang_bank_domain::rules::loan::schedule::Method;
use dujiang_bank_domain::{AccountNumber, Money};
use dujiang_sdk::{Failure, Rejection, Reply, Transaction, TransactionBody, Write};
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::access::Access;
use crate::catalog::products::posted_rates;
use crate::common::errors::{account_not_found, internal_error};
use crate::common::input::{self, Amount, EmptyBody};
use crate::common::rows::currency_of;
use crate::operations::lending::disbursement::{DisburseLoan, LoanDisbursed};
use crate::operations::lending::repayment::{PrepaymentReceipt, RepaymentReceipt, WrittenOff};
use crate::tasks::orders::OfficerOrder;
use crate::tasks::task::Task;

const LOAN: &str = "
    SELECT principal_minor, agreement, drawn_on, repaid_from, until, class, currency, balance_minor
    FROM loan_agreements JOIN loan_state USING (account) JOIN accounts USING (account) WHERE account = $1";
const SCHEDULE: &str = "
    SELECT coalesce(payable, due) AS due, principal_minor, interest_minor, principal_paid_minor, interest_paid_minor
    FROM repayment_schedule
    WHERE account = $1 ORDER BY instalment";

/// Request for a term loan.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct LoanRequest {
    /// Code of a term loan product on offer.
    #[schema(example = "personal-loan.housing")]
    product: String,
    /// Amount.
    amount: Amount,
    /// Repayment method: `equal_instalments`, `equal_principal` or `bullet`.
    #[schema(value_type = String)]
    method: Method,
    /// Term in months.
    months: u16,
}

/// Disburses a term loan into the current account from which it will be repaid.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/loans", tag = "loans", request_body = LoanRequest,
    operation_id = "disburse_loan",
    params(("account" = String, Path, description = "Account number of the current account")),
    responses(
        (status = 201, description = "Disbursed", body = LoanDisbursed),
        (status = 202, description = "Pending approval", body = OfficerOrder),
    ),
)]
pub(super) async fn disburse_loan(
    access: Access,
    Path(account): Path<String>,
    write: Write<LoanRequest>,
) -> Result<Reply, Rejection> {
    let amount = write.body.amount.check()?;
    input::product(&write.body.product)?;

    let deposit = input::routed_account(&access, &account)?;
    let LoanRequest {
        product,
        method,
        months,
        ..
    } = write.body;
    let task = Task::Loan(DisburseLoan {
        deposit,
        product,
        amount,
        method,
        months,
    });

    Ok(access.execute(&write.key, task).await?)
}

/// A loan.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct Loan {
    /// Original principal.
    principal: Money,
    /// Annual rate at the end of the previous day, or the agreed rate if disbursed today.
    rate: String,
    /// Floating rate terms; absent for a fixed rate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    floating: Option<FloatingView>,
    /// Disbursement date.
    #[schema(value_type = String, format = Date)]
    drawn_on: Date,
    /// Repayment account.
    repaid_from: String,
    /// Outstanding principal.
    outstanding: Money,
    /// The first day that end-of-day processing has not covered.
    #[schema(value_type = String, format = Date)]
    next_accrual_day: Date,
    /// Risk classification at the end of the previous day.
    class: String,
    /// Instalments in order.
    schedule: Vec<InstalmentView>,
}

/// Floating rate terms.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct FloatingView {
    /// Reference rate and spread.
    #[schema(value_type = Object)]
    rate: RateSource,
    /// Annual repricing date: `new_year` or `anniversary`.
    #[schema(value_type = String)]
    repricing: Repricing,
    /// Next repricing date.
    #[schema(value_type = String, format = Date)]
    next: Date,
}

impl FloatingView {
    fn of(floating: FloatingRate, last_processed: Date) -> Result<Self, Failure> {
        let next = floating
            .next(last_processed)
            .map_err(|error| internal_error(&error))?;
        Ok(Self {
            rate: floating.rate,
            repricing: floating.repricing,
            next,
        })
    }
}

/// An instalment.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct InstalmentView {
    /// Payment date, after any business day adjustment.
    #[schema(value_type = String, format = Date)]
    due: Date,
    /// Principal.
    principal_minor: i64,
    /// Interest.
    interest_minor: i64,
    /// Principal paid.
    principal_paid_minor: i64,
    /// Interest paid.
    interest_paid_minor: i64,
}

struct GetLoan(AccountNumber);

impl TransactionBody for GetLoan {
    type Output = Loan;
    async fn run(&self, tx: &Transaction) -> Result<Loan, Failure> {
        let account = self.0.to_string();
        let row = tx
            .query_opt(LOAN, &[&account])
            .await?
            .ok_or_else(|| account_not_found(self.0))?;
        let currency = currency_of(&row)?;
        let agreement: LoanAgreement = serde_json::from_value(row.try_get("agreement")?)
            .map_err(|error| internal_error(&error))?;
        let drawn_on: Date = row.try_get("drawn_on")?;
        let until: Date = row.try_get("until")?;

        // The rate of the last processed day can no longer change.
        let last_processed = until
            .yesterday()
            .map_err(|error| internal_error(&error))?
            .max(drawn_on);
        let rate = agreement
            .rate(last_processed, &posted_rates(tx).await?)
            .map_err(|error| internal_error(&error))?;
        let floating = agreement
            .floating
            .map(|floating| FloatingView::of(floating, last_processed))
            .transpose()?;

        let mut schedule = Vec::new();
        for due in tx.query(SCHEDULE, &[&account]).await? {
            schedule.push(InstalmentView {
                due: due.try_get("due")?,
                principal_minor: due.try_get("principal_minor")?,
                interest_minor: due.try_get("interest_minor")?,
                principal_paid_minor: due.try_get("principal_paid_minor")?,
                interest_paid_minor: due.try_get("interest_paid_minor")?,
            });
        }

        Ok(Loan {
            principal: Money::new(row.try_get("principal_minor")?, currency),
            rate: rate.to_string(),
            floating,
            drawn_on,
            repaid_from: row.try_get("repaid_from")?,
            outstanding: Money::new(-row.try_get::<_, i64>("balance_minor")?, currency),
            next_accrual_day: until,
            class: row.try_get("class")?,
            schedule,
        })
    }
}

/// Returns a loan with its repayment schedule.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/loan", tag = "loans",
    params(("account" = String, Path, description = "Account number of the loan")),
    responses((status = 200, description = "The loan", body = Loan)),
)]
pub(super) async fn get_loan(
    access: Access,
    Path(account): Path<String>,
) -> Result<Json<Loan>, Rejection> {
    let account = input::routed_account(&access, &account)?;
    Ok(Json(access.read(&GetLoan(account)).await?))
}

/// Request to repay an amount due.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RepaymentRequest {
    /// At most the amount due or, for a credit line, the amount drawn.
    amount: Amount,
}

/// Repays an amount due from the repayment account, ahead of end-of-day collection. A credit line accepts any
/// amount up to its balance.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/repayments", tag = "loans", request_body = RepaymentRequest,
    operation_id = "repay_loan",
    params(("account" = String, Path, description = "Account number of the loan")),
    responses(
        (status = 201, description = "Paid", body = RepaymentReceipt),
        (status = 202, description = "Pending approval", body = OfficerOrder),
    ),
)]
pub(super) async fn repay_loan(
    access: Access,
    Path(account): Path<String>,
    write: Write<RepaymentRequest>,
) -> Result<Reply, Rejection> {
    let amount = write.body.amount.check()?;
    let loan = input::routed_account(&access, &account)?;
    Ok(access
        .execute(&write.key, Task::Repayment { loan, amount })
        .await?)
}

/// Request to prepay principal.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PrepaymentRequest {
    /// Principal to prepay. Defaults to all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    principal: Option<Amount>,
}

/// Prepays all or part of a loan. Rejected while any amount is due.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/early-repayments", tag = "loans", request_body = PrepaymentRequest,
    params(("account" = String, Path, description = "Account number of the loan")),
    responses(
        (status = 201, description = "Repaid", body = PrepaymentReceipt),
        (status = 202, description = "Pending approval", body = OfficerOrder),
    ),
)]
pub(super) async fn repay_early(
    access: Access,
    Path(account): Path<String>,
    write: Write<PrepaymentRequest>,
) -> Result<Reply, Rejection> {
    let principal = write
        .body
        .principal
        .as_ref()
        .map(Amount::check)
        .transpose()?;
    let loan = input::routed_account(&access, &account)?;

    Ok(access
        .execute(&write.key, Task::EarlyRepayment { loan, principal })
        .await?)
}

/// Writes off a loan classified as loss. The borrower's legal obligation is unaffected.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/write-off", tag = "loans", request_body = EmptyBody,
    params(("account" = String, Path, description = "Account number of the loan")),
    responses(
        (status = 201, description = "Written off", body = WrittenOff),
        (status = 202, description = "Pending approval", body = OfficerOrder),
    ),
)]
pub(super) async fn write_off(
    access: Access,
    Path(account): Path<String>,
    write: Write<EmptyBody>,
) -> Result<Reply, Rejection> {
    let loan = input::routed_account(&access, &account)?;
    Ok(access.execute(&write.key, Task::WriteOff { loan }).await?)
}
