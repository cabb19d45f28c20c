//! Exchanges and their rates, as the API shows them.

use axum::Json;
use axum::extract::Path;
use dujiang_sdk::{Code, Failure, Problem, Rejection, Reply, Transaction, Work, Write};
use dujiang_types::Currency;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Exchanged;
use super::rates::{self, ExchangeRate, ExchangeRateRequest};
use crate::access::Access;
use crate::catalog::api::own;
use crate::input::{self, Amount};
use crate::officers::{OfficerOrder, Task};

/// An exchange that is wanted.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ExchangeRequest {
    /// Account number of the same customer, in the same unit and in another currency.
    to: String,
    /// What is given, in the currency of the account it leaves.
    amount: Amount,
    /// What for, at most 140 characters.
    #[serde(default)]
    text: String,
}

/// Exchanges money at the rates of this moment, out of an account into another one of the same customer. What is received is
/// rounded down.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/exchanges", tag = "exchange", request_body = ExchangeRequest,
    params(
        ("account" = String, Path, description = "Account number that gives"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Exchanged", body = Exchanged),
        (status = 202, description = "An officer's order that waits for another one", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn exchange(
    access: Access,
    Path(account): Path<String>,
    write: Write<ExchangeRequest>,
) -> Result<Reply, Rejection> {
    let amount = write.body.amount.check()?;
    let text = input::text(&write.body.text)?;
    let from = input::own_account(&access, &account)?;
    let to = input::account(&write.body.to)?;
    if !access.unit().owns(to.slot()) {
        let detail = "money is exchanged within a unit: exchange first, then transfer";
        return Err(Rejection::new(Code::AccountElsewhere, detail));
    }
    Ok(access.order(&write.key, Task::Exchange { from, to, amount, text: text.to_owned() }).await?)
}

/// Announces what the bank pays and takes for a currency, from a moment on.
#[utoipa::path(
    post, path = "/v1/rates/{name}/exchange", tag = "exchange", request_body = ExchangeRateRequest,
    operation_id = "announce_exchange_rate",
    params(
        ("name" = String, Path, description = "The currency in small letters, as usd"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Announced", body = ExchangeRate),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn announce(
    access: Access,
    Path(name): Path<String>,
    write: Write<ExchangeRateRequest>,
) -> Result<Reply, Rejection> {
    own(&access, &name)?;
    rates::currency(&name)?;
    Ok(access.order(&write.key, Task::ExchangeRate { name, rate: write.body }).await?)
}

struct List(Currency);

impl Work for List {
    type Output = Vec<ExchangeRate>;
    async fn run(&self, tx: &Transaction) -> Result<Vec<ExchangeRate>, Failure> {
        rates::list(tx, self.0).await
    }
}

/// What the bank pays and takes for a currency: the last 100 announcements, the latest first.
#[utoipa::path(
    get, path = "/v1/rates/{name}/exchange", tag = "exchange",
    params(("name" = String, Path, description = "The currency in small letters, as usd")),
    responses(
        (status = 200, description = "The rates", body = Vec<ExchangeRate>),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn get_rates(
    access: Access,
    Path(name): Path<String>,
) -> Result<Json<Vec<ExchangeRate>>, Rejection> {
    own(&access, &name)?;
    Ok(Json(access.read(&List(rates::currency(&name)?)).await?))
}
