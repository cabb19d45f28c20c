//! Intraday loan operations: repayment, prepayment and write-off.

use dujiang_bank_domain::end_of_day::ProcessingError;
use dujiang_bank_domain::rules::loan::allocation::{AmountDue, DebtComponent, total_minor};
use dujiang_bank_domain::{AccountNumber, BankCode, Money};
use dujiang_sdk::{Code, Failure, StoredResponse, Transaction, TransactionBody};
use http::StatusCode;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::catalog::products::Catalog;
use crate::subledgers::locked_loan::{LockedLoan, rule_failure};

fn reject<T>(detail: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::rejected(Code::Rejected, detail))
}

/// The response to a loan repayment: how the payment was divided among the amounts due, and what is still due.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct RepaymentReceipt {
    /// How the payment was divided among the amounts due, in the order in which the loan product repays them.
    paid: Vec<RepaymentAllocation>,
    /// Amount still due.
    remaining: Money,
}

/// The part of a repayment allocated to one item.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct RepaymentAllocation {
    /// The part of the debt that this amount pays, such as `penalty`, `interest`, `principal` or `overdue_interest`.
    #[schema(value_type = String)]
    kind: DebtComponent,
    /// The number of the instalment that this part pays; absent for an amount that belongs to the whole loan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    instalment: Option<u16>,
    /// The due date of the instalment that this part pays.
    #[schema(value_type = String, format = Date)]
    due: Date,
    /// The amount of the repayment that went to this part of the debt, in minor units.
    minor: i64,
}

pub(crate) struct RepayLoan {
    pub(crate) loan: AccountNumber,
    pub(crate) amount: Money,
}

/// Rejects the request if `amount` is not in the loan's currency.
pub(crate) fn check_currency(loan: &LockedLoan, amount: Money) -> Result<(), Failure> {
    if loan.row().currency == amount.currency {
        return Ok(());
    }
    Err(Failure::rejected(
        BankCode::CurrencyMismatch,
        format!("the loan is in {}", loan.row().currency),
    ))
}

impl TransactionBody for RepayLoan {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let loan = LockedLoan::lock(tx, self.loan).await?;
        check_currency(&loan, self.amount)?;

        let mut state = loan.row().state.clone();
        let agreement = &loan.row().agreement;
        let minor = self.amount.minor;
        let allocation = match state.credit {
            Some(_) if state.write_off.is_none() => state.repay(agreement, loan.day, minor),
            _ => state.pay(agreement, loan.day, minor),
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
        let remaining = total_minor(&remaining);
        loan.post_repayment(tx, state, &allocation.paid, 0).await?;

        let part = |owed: &AmountDue| RepaymentAllocation {
            kind: owed.kind,
            instalment: owed.instalment,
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

/// The response to an early loan repayment: the principal, interest and fee that were paid, and the number of remaining
/// instalments.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct PrepaymentReceipt {
    /// The principal that was repaid early.
    pub(crate) principal: Money,
    /// Interest on the prepaid principal since the last due date.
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
            return Err(rule_failure(&ProcessingError::NoPrepayment));
        };

        let mut state = loan.row().state.clone();
        let minor = self.principal.map(|amount| amount.minor);
        let repaid = state
            .prepay(
                &loan.row().agreement,
                (&terms, drawn),
                loan.day,
                minor,
                &catalog.rates,
            )
            .map_err(|why| rule_failure(&why))?;

        let holidays = catalog.tables.holidays(loan.day)?;
        state
            .adjust_due_dates(&loan.row().agreement, holidays)
            .map_err(|error| rule_failure(&error.into()))?;

        let instalments = state
            .dues
            .iter()
            .filter(|due| due.instalment.due > loan.day)
            .count();
        let paid = |kind, minor| AmountDue {
            instalment: None,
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

        let money = |minor| Money::new(minor, loan.row().currency);
        let response = PrepaymentReceipt {
            principal: money(repaid.principal_minor),
            interest: money(repaid.interest_minor),
            fee: money(repaid.fee_minor),
            instalments,
        };

        StoredResponse::json(StatusCode::CREATED, &response)
    }
}

/// The response to a loan's write-off, which states the principal that was written off.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct WrittenOff {
    /// The unpaid principal that was written off, and charged to the allowance for loan losses.
    pub(crate) principal: Money,
}

pub(crate) struct WriteOffLoan(pub(crate) AccountNumber);

impl TransactionBody for WriteOffLoan {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let loan = LockedLoan::lock(tx, self.0).await?;
        let catalog = Catalog::read(tx).await?;

        StoredResponse::json(
            StatusCode::CREATED,
            &WrittenOff {
                principal: loan.write_off(tx, &catalog).await?,
            },
        )
    }
}
