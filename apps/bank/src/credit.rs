//! Revolving credit: a limit beside a current account, drawn into it, billed once a month, repaid whenever it suits.

use axum::extract::Path;
use dujiang_bank_end_of_day::loans::{CreditTerms, LoanAgreement, LoanState};
use dujiang_bank_rules::loan::schedule::{LoanTerms, Method, PeriodCount};
use dujiang_bank_rules::product::Kind;
use dujiang_bank_rules::terms::Fixing;
use dujiang_bank_rules::{RateRule, Settlement};
use dujiang_routing::AccountNumber;
use dujiang_sdk::{Code, Failure, Outcome, Problem, Rejection, Reply, Transaction, Work, Write};
use dujiang_types::Money;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::access::Access;
use crate::catalog::{self, Catalog};
use crate::end_of_day::OpenLoan;
use crate::input::{self, Amount};
use crate::lending::{PaidOut, begin};
use crate::officers::{OfficerOrder, Task};
use crate::origin::Origin;

/// Revolving credit to be opened.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CreditRequest {
    /// Code of the product: revolving credit that is on offer.
    #[schema(example = "farmer-loan.revolving")]
    product: String,
    /// The most that may be drawn.
    limit: Amount,
}

/// Revolving credit.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct CreditOpened {
    /// Its account.
    account: String,
    /// The most that may be drawn.
    limit: Money,
}

/// Revolving credit that is to be opened beside a current account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenCredit {
    pub(crate) origin: AccountNumber,
    product: String,
    pub(crate) limit: Money,
}

fn refused(detail: impl Into<String>) -> Failure {
    Failure::refused(Code::ProductNotOffered, detail)
}

impl Work for OpenCredit {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let origin = Origin::read(tx, self.origin, self.limit.currency).await?;
        let day = catalog::open_day(tx).await?;
        let catalog = Catalog::read(tx).await?;
        let (version, product) = origin.offered(&catalog, &self.product, day)?;
        let Kind::RevolvingCredit { interest, credit_max_minor, minimum_payment, penalty, order } =
            &product.kind
        else {
            return Err(refused(format!("{} is no revolving credit", self.product)));
        };
        if product.currency != origin.currency || self.limit.minor > *credit_max_minor {
            return Err(refused(format!("its limit is {credit_max_minor} minor units at most")));
        }
        // What is late costs more than the rate of its day: there is one, and the day's.
        let RateRule::Single(source) = &interest.rate else {
            return Err(refused("its rate is by tiers, which is not served"));
        };
        if interest.fixing != Fixing::EachDay || interest.settlement == Settlement::AtEnd {
            return Err(refused("its interest is not of each day, or never billed, which is not served"));
        }
        let rate = source.on(day, &catalog.rates).map_err(|error| refused(error.to_string()))?;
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
            credit: Some(CreditTerms { interest: interest.clone(), minimum_payment: *minimum_payment }),
        };
        let account = origin.open(tx, &self.product, version, -self.limit.minor).await?;
        let state = LoanState::opened(day, self.limit.currency);
        begin(tx, account, self.origin, self.limit.minor, &agreement, &state).await?;
        let opened = CreditOpened { account: account.to_string(), limit: self.limit };
        Outcome::json(StatusCode::CREATED, &opened)
    }
}

/// Opens revolving credit beside a current account: it is drawn into it, and what is due is collected from it.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/credit-lines", tag = "loans", request_body = CreditRequest,
    operation_id = "open_credit_line",
    params(
        ("account" = String, Path, description = "Account number of the current account"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Opened", body = CreditOpened),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn open(
    access: Access,
    Path(account): Path<String>,
    write: Write<CreditRequest>,
) -> Result<Reply, Rejection> {
    let limit = write.body.limit.check()?;
    input::product(&write.body.product)?;
    let origin = input::own_account(&access, &account)?;
    let task = Task::CreditLine(OpenCredit { origin, product: write.body.product, limit });
    Ok(access.order(&write.key, task).await?)
}

/// Credit to be drawn.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DrawRequest {
    /// How much.
    amount: Amount,
}

/// Credit that was drawn.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct DrawnNow {
    /// The posting that paid it out.
    posting: Uuid,
    /// What is drawn by now.
    drawn: Money,
}

pub(crate) struct Draw {
    pub(crate) account: AccountNumber,
    pub(crate) amount: Money,
}

impl Work for Draw {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let credit = OpenLoan::lock(tx, self.account).await?;
        let into = credit.repaid_from()?;
        let origin = Origin::read(tx, into, self.amount.currency).await?;
        let mut state = credit.row.state.clone();
        state
            .draw(credit.day, self.amount.minor)
            .map_err(|why| Failure::refused(Code::Refused, why.to_string()))?;
        let drawn = state.outstanding_minor().map_err(|error| Failure::internal(error.to_string()))?;
        let out = PaidOut { loan: self.account, product: credit.product(), into, amount: self.amount };
        let posting = out.post(tx, &origin).await?;
        credit.keep(tx, state).await?;
        let drawn = Money::new(drawn, self.amount.currency);
        Outcome::json(StatusCode::CREATED, &DrawnNow { posting, drawn })
    }
}

/// Draws revolving credit into its current account, up to what was granted. Nothing may be due.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/draws", tag = "loans", request_body = DrawRequest,
    operation_id = "draw_credit",
    params(
        ("account" = String, Path, description = "Account number of the credit"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Drawn", body = DrawnNow),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn draw(
    access: Access,
    Path(account): Path<String>,
    write: Write<DrawRequest>,
) -> Result<Reply, Rejection> {
    let amount = write.body.amount.check()?;
    let account = input::own_account(&access, &account)?;
    Ok(access.order(&write.key, Task::Draw { account, amount }).await?)
}
