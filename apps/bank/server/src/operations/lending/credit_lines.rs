//! Revolving credit lines: opened beside a current account, drawn into it and billed monthly.

use dujiang_bank_domain::end_of_day::loans::{CreditTerms, LoanAgreement, LoanState};
use dujiang_bank_domain::rules::loan::schedule::{LoanTerms, Method, PeriodCount};
use dujiang_bank_domain::rules::product::ProductKind;
use dujiang_bank_domain::rules::terms::Fixing;
use dujiang_bank_domain::rules::{RateRule, Settlement};
use dujiang_bank_domain::{AccountNumber, BankCode, Money};
use dujiang_sdk::{Code, Failure, StoredResponse, Transaction, TransactionBody};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use super::disbursement::{Disbursement, insert_loan};
use crate::catalog::products::Catalog;
use crate::common::business_day::open_day;
use crate::common::errors::internal_error;
use crate::operations::accounts::linked::ParentAccount;
use crate::subledgers::locked_loan::LockedLoan;

/// The response to opening a credit line: the number of its new account, and its limit.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct CreditOpened {
    /// The number of the new credit line's own account.
    account: String,
    /// The largest amount that the customer may have drawn at any time.
    pub(crate) limit: Money,
}

/// Opens a credit line linked to a current account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenCreditLine {
    pub(crate) origin: AccountNumber,
    pub(crate) product: String,
    pub(crate) limit: Money,
}

fn not_offered(detail: impl Into<String>) -> Failure {
    Failure::rejected(BankCode::ProductNotOffered, detail)
}

impl TransactionBody for OpenCreditLine {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let origin = ParentAccount::read(tx, self.origin, self.limit.currency).await?;
        let day = open_day(tx).await?;
        let catalog = Catalog::read(tx).await?;
        let (version, product) = origin.offered(&catalog, &self.product, day)?;
        let ProductKind::RevolvingCredit {
            interest,
            credit_max_minor,
            minimum_payment,
            penalty,
            order,
        } = &product.kind
        else {
            return Err(not_offered(format!(
                "{} is not a revolving credit product",
                self.product
            )));
        };

        if product.currency != origin.currency || self.limit.minor > *credit_max_minor {
            return Err(not_offered(format!(
                "the limit must be in the product's currency and at most {credit_max_minor} minor units"
            )));
        }

        // Penalty interest derives from the day's rate, so there must be exactly one.
        let RateRule::Single(source) = &interest.rate else {
            return Err(not_offered(
                "tiered rates are not supported for credit lines",
            ));
        };

        if interest.fixing != Fixing::EachDay || interest.settlement == Settlement::AtEnd {
            return Err(not_offered(
                "a credit line requires daily rate fixing and periodic billing",
            ));
        }

        let rate = source
            .on(day, &catalog.rates)
            .map_err(|error| not_offered(error.to_string()))?;
        let agreement = LoanAgreement {
            terms: LoanTerms {
                method: Method::Bullet,
                rate,
                count: PeriodCount::Days(interest.day_count),
                every_months: 1,
                periods: 1,
            },
            floating: None,
            business_days: None,
            penalty: *penalty,
            order: order.clone(),
            credit: Some(CreditTerms {
                interest: interest.clone(),
                minimum_payment: *minimum_payment,
            }),
            takeover: None,
        };

        let account = origin
            .open(tx, &self.product, version, -self.limit.minor)
            .await?;
        let state = LoanState::credit_line(day, self.limit.currency);
        insert_loan(
            tx,
            account,
            self.origin,
            self.limit.minor,
            &agreement,
            &state,
        )
        .await?;

        let opened = CreditOpened {
            account: account.to_string(),
            limit: self.limit,
        };
        StoredResponse::json(StatusCode::CREATED, &opened)
    }
}

/// The response to a drawing on a credit line: the posting that paid it out, and the principal now outstanding.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Drawdown {
    /// ID of the disbursement posting.
    posting: Uuid,
    /// Outstanding principal after the drawdown.
    drawn: Money,
}

pub(crate) struct DrawCredit {
    pub(crate) account: AccountNumber,
    pub(crate) amount: Money,
}

impl TransactionBody for DrawCredit {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let credit = LockedLoan::lock(tx, self.account).await?;
        let into = credit.repaid_from()?;
        let origin = ParentAccount::read(tx, into, self.amount.currency).await?;
        let mut state = credit.row().state.clone();
        state
            .draw(credit.day, self.amount.minor)
            .map_err(|why| Failure::rejected(Code::Rejected, why.to_string()))?;

        let drawn = state
            .outstanding_minor()
            .map_err(|error| internal_error(&error))?;
        let out = Disbursement {
            loan: self.account,
            product: credit.product(),
            into,
            amount: self.amount,
        };

        let posting = out.post(tx, &origin).await?;
        credit.save(tx, state).await?;

        let drawn = Money::new(drawn, self.amount.currency);
        StoredResponse::json(StatusCode::CREATED, &Drawdown { posting, drawn })
    }
}
