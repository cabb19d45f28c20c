//! What a customer owes without a loan, as the API shows it. How it comes about and is collected: [`crate::end_of_day`].

use axum::Json;
use axum::extract::Path;
use dujiang_routing::AccountNumber;
use dujiang_sdk::{Failure, Problem, Rejection, Transaction, Work};
use dujiang_types::Money;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::ToSchema;
use uuid::Uuid;

use crate::access::Access;
use crate::accounts::currency_of;
use crate::input;

/// Most that are shown.
const SHOWN_MAX: i64 = 500;
const OPEN: &str = "
    SELECT posting, since, receivables.amount_minor, open_minor, currency, text
    FROM receivables JOIN postings USING (posting)
    WHERE receivables.account = $1 AND open_minor > 0 ORDER BY since, posting LIMIT $2";

/// Something a customer owes.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Receivable {
    /// The posting by which it became due.
    posting: Uuid,
    /// The business day of that.
    #[schema(value_type = String, format = Date)]
    since: Date,
    /// How much it was.
    amount: Money,
    /// How much of it is open.
    open: Money,
    /// What for.
    text: String,
}

impl Receivable {
    fn of(row: &Row) -> Result<Self, Failure> {
        let currency = currency_of(row)?;
        Ok(Self {
            posting: row.try_get("posting")?,
            since: row.try_get("since")?,
            amount: Money::new(row.try_get("amount_minor")?, currency),
            open: Money::new(row.try_get("open_minor")?, currency),
            text: row.try_get("text")?,
        })
    }
}

struct List(AccountNumber);

impl Work for List {
    type Output = Vec<Receivable>;
    async fn run(&self, tx: &Transaction) -> Result<Vec<Receivable>, Failure> {
        tx.query(OPEN, &[&self.0.to_string(), &SHOWN_MAX]).await?.iter().map(Receivable::of).collect()
    }
}

/// What is owed and will be collected from an account, the oldest first, 500 at most.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/receivables", tag = "receivables",
    operation_id = "list_receivables",
    params(("account" = String, Path, description = "Account number")),
    responses(
        (status = 200, description = "What is owed", body = Vec<Receivable>),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn list(
    access: Access,
    Path(account): Path<String>,
) -> Result<Json<Vec<Receivable>>, Rejection> {
    let account = input::own_account(&access, &account)?;
    Ok(Json(access.read(&List(account)).await?))
}
