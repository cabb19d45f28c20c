//! Intraday loan operations: repayment, prepayment and write-off.

use dujiang_bank_domain::end_of_day::ProcessingError;
use dujiang_bank_domain::rules::loan::allocation::{AmountDue, DebtComponent};
use dujiang_bank_domain::rules::loan::classification::RiskClass;
use dujiang_bank_domain::{AccountNumber, BankCode, Money};
use dujiang_sdk::{Code, Failure, StoredResponse, Transaction, TransactionBody};
use http::StatusCode;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::catalog::products::Catalog;
use crate::subledgers::locked_loan::LockedLoan;

fn reject<T>(detail: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::rejected(Code::Rejected, detail))
}

/// Maps a business rule violation to a rejection, and any other error to an internal failure.
fn rule_failure(why: &ProcessingError) -> Failure {
    match why {
        ProcessingError::Rule(error) => Failure::rejected(Code::Rejected, error.to_string()),
        ProcessingError::PaymentDue { .. } | ProcessingError::DueDateAdjusted { .. } => {
            Failure::rejected(Code::Rejected, why.to_string())
        }
        why => Failure::internal(why.to_string()),
    }
}

/// A completed repayment.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct RepaymentReceipt {
    /// Allocations in the product's repayment order.
    paid: Vec<RepaymentAllocation>,
    /// Amount still due.
    remaining: Money,
}

/// The part of a repayment allocated to one item.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct RepaymentAllocation {
    /// `penalty`, `interest`, `principal`, `overdue_interest`, ...
    #[schema(value_type = String)]
    kind: DebtComponent,
    /// The due date of its instalment.
    #[schema(value_type = String, format = Date)]
    due: Date,
    /// Amount.
    minor: i64,
}

pub(crate) struct RepayLoan {
    pub(crate) loan: AccountNumber,
    pub(crate) amount: Money,
}

/// Rejects a currency other than the loan's.
fn check_currency(loan: &LockedLoan, amount: Money) -> Result<(), Failure> {
    if loan.row.currency == amount.currency {
        return Ok(());
    }
    Err(Failure::rejected(
        BankCode::CurrencyMismatch,
        format!("the loan is in {}", loan.row.currency),
    ))
}

impl TransactionBody for RepayLoan {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let loan = LockedLoan::lock(tx, self.loan).await?;
        check_currency(&loan, self.amount)?;

        let mut state = loan.row.state.clone();
        let agreement = &loan.row.agreement;
        let minor = self.amount.minor;
        let allocation = match state.credit {
            Some(_) => state.repay(agreement, loan.day, minor),
            None => state.pay(agreement, loan.day, minor),
        };
        let allocation = allocation.map_err(|why| rule_failure(&why))?;

        if allocation.unallocated_minor > 0 {
            let due = self.amount.minor - allocation.unallocated_minor;
            return reject(format!(
                "only {due} minor units are due; use an early repayment for more"
            ));
        }

        let remaining = state
            .amounts_due(loan.day)
            .map_err(|error| rule_failure(&error.into()))?;
        let remaining = remaining
            .iter()
            .map(|owed| owed.minor)
            .fold(0, i64::saturating_add);
        loan.post_repayment(tx, state, &allocation.paid, 0).await?;

        let part = |owed: &AmountDue| RepaymentAllocation {
            kind: owed.kind,
            due: owed.due,
            minor: owed.minor,
        };
        let remaining = Money::new(remaining, self.amount.currency);
        StoredResponse::json(
            StatusCode::CREATED,
            &RepaymentReceipt {
                paid: allocation.paid.iter().map(part).collect(),
                remaining,
            },
        )
    }
}

/// A completed prepayment.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct PrepaymentReceipt {
    /// Principal.
    pub(crate) principal: Money,
    /// Interest on that principal since the last due date.
    interest: Money,
    /// Prepayment fee.
    fee: Money,
    /// Instalments that remain.
    instalments: usize,
}

pub(crate) struct PrepayLoan {
    pub(crate) loan: AccountNumber,
    pub(crate) principal: Option<Money>,
}

impl TransactionBody for PrepayLoan {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let catalog = Catalog::read(tx).await?;
        let loan = LockedLoan::lock(tx, self.loan).await?;
        self.principal
            .map_or(Ok(()), |amount| check_currency(&loan, amount))?;

        let Some((terms, drawn)) = loan.prepayment_terms(&catalog)? else {
            return reject("the product does not allow early repayment");
        };

        let mut state = loan.row.state.clone();
        let minor = self.principal.map(|amount| amount.minor);
        let repaid = state
            .prepay(
                &loan.row.agreement,
                (&terms, drawn),
                loan.day,
                minor,
                &catalog.rates,
            )
            .map_err(|why| rule_failure(&why))?;

        let holidays = catalog.tables.holidays(loan.day)?;
        state
            .adjust_due_dates(&loan.row.agreement, holidays)
            .map_err(|error| rule_failure(&error.into()))?;

        let instalments = state
            .dues
            .iter()
            .filter(|due| due.instalment.due > loan.day)
            .count();
        let paid = |kind, minor| AmountDue {
            due: loan.day,
            kind,
            minor,
        };

        let paid = [
            paid(DebtComponent::Interest, repaid.interest_minor),
            paid(DebtComponent::Principal, repaid.principal_minor),
        ];
        loan.post_repayment(tx, state, &paid, repaid.fee_minor)
            .await?;

        let money = |minor| Money::new(minor, loan.row.currency);
        let response = PrepaymentReceipt {
            principal: money(repaid.principal_minor),
            interest: money(repaid.interest_minor),
            fee: money(repaid.fee_minor),
            instalments,
        };

        StoredResponse::json(StatusCode::CREATED, &response)
    }
}

/// A completed write-off.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct WrittenOff {
    /// Principal written off against the allowance.
    pub(crate) principal: Money,
}

pub(crate) struct WriteOffLoan(pub(crate) AccountNumber);

impl TransactionBody for WriteOffLoan {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let loan = LockedLoan::lock(tx, self.0).await?;
        if loan.row.state.class != RiskClass::Loss {
            return reject("only a loan classified as loss can be written off");
        }

        StoredResponse::json(
            StatusCode::CREATED,
            &WrittenOff {
                principal: loan.write_off(tx).await?,
            },
        )
    }
}
