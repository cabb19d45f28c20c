//! Holds as clients see them.

use axum::Json;
use axum::extract::Path;
use dujiang_routing::AccountNumber;
use dujiang_sdk::{Code, Failure, Problem, Rejection, Reply, Transaction, Work, Write};
use dujiang_types::Money;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::ToSchema;
use uuid::Uuid;

use super::{Authorise, Capture, FIND, Release, holds, read};
use crate::access::Access;
use crate::accounts::{currency_of, not_found};
use crate::engine::Receipt;
use crate::input::{self, Amount, Nothing};
use crate::ledger::words;

/// How long money is held unless said otherwise: a week, within which most merchants collect.
const SECONDS_DEFAULT: u32 = 7 * 86_400;
/// How long it may be held: what hotels and car rentals need.
const SECONDS_MAX: u32 = 31 * 86_400;

const ACCOUNT: &str =
    "SELECT currency, limit_minor, balance_minor, held_minor FROM accounts WHERE account = $1";
const LIST: &str = holds!("account = $1 AND state = 'open' ORDER BY hold");

words! {
    /// Where a hold stands.
    pub(crate) HoldState {
        /// The money is set aside.
        Open = "open",
        /// It was paid, in whole or in part.
        Captured = "captured",
        /// It was let go.
        Released = "released",
        /// Its time was over.
        Expired = "expired",
    }
}

/// Money to be set aside.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct HoldRequest {
    /// How much.
    amount: Amount,
    /// For how many seconds: 1 to 2,678,400 (31 days); a week if not said.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 2_678_400)]
    seconds: Option<u32>,
    /// What for, at most 140 characters.
    #[serde(default)]
    text: String,
}

/// What is to be paid of it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CaptureRequest {
    /// Account number of the receiver.
    to: String,
    /// How much; all of it if not said. The rest is let go.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    amount: Option<Amount>,
    /// What for, at most 140 characters; what the hold says if it is empty.
    #[serde(default)]
    text: String,
}

/// Money that is, or was, set aside.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[expect(clippy::struct_field_names, reason = "the names are the API's")]
pub(crate) struct Hold {
    /// Its id.
    hold: Uuid,
    /// Whose money.
    account: String,
    /// How much.
    pub(super) amount: Money,
    /// What for.
    pub(super) text: String,
    /// Where it stands.
    pub(super) state: HoldState,
    /// The posting that paid it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    capture: Option<Uuid>,
    /// It is held at least until then.
    #[schema(value_type = String, format = DateTime)]
    expires_at: Timestamp,
    /// Since when.
    #[schema(value_type = String, format = DateTime)]
    created_at: Timestamp,
}

impl Hold {
    pub(super) fn of(row: &Row) -> Result<Self, Failure> {
        Ok(Self {
            hold: row.try_get("hold")?,
            account: row.try_get("account")?,
            amount: Money::new(row.try_get("amount_minor")?, currency_of(row)?),
            text: row.try_get("text")?,
            state: HoldState::parse(row.try_get("state")?)?,
            capture: row.try_get("capture")?,
            expires_at: row.try_get("expires_at")?,
            created_at: row.try_get("created_at")?,
        })
    }
}

/// What is held on an account.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Holds {
    /// Sum of all entries.
    balance: Money,
    /// Sum of the open holds.
    held: Money,
    /// What may be taken out: down to the account's limit, without what is held.
    available: Money,
    /// Open holds, oldest first.
    open: Vec<Hold>,
}

struct List(AccountNumber);

impl Work for List {
    type Output = Holds;
    async fn run(&self, tx: &Transaction) -> Result<Holds, Failure> {
        let number = self.0.to_string();
        let row = tx.query_opt(ACCOUNT, &[&number]).await?.ok_or_else(|| not_found(self.0))?;
        let currency = currency_of(&row)?;
        let column = |name: &str| -> Result<i64, Failure> { Ok(row.try_get(name)?) };
        let (balance, held, limit) =
            (column("balance_minor")?, column("held_minor")?, column("limit_minor")?);
        let available = balance.saturating_sub(held).saturating_sub(limit).max(0);
        let holds = tx.query(LIST, &[&number]).await?;
        Ok(Holds {
            balance: Money::new(balance, currency),
            held: Money::new(held, currency),
            available: Money::new(available, currency),
            open: holds.iter().map(Hold::of).collect::<Result<_, _>>()?,
        })
    }
}

struct Get {
    account: AccountNumber,
    hold: Uuid,
}

impl Work for Get {
    type Output = Hold;
    async fn run(&self, tx: &Transaction) -> Result<Hold, Failure> {
        read(tx, FIND, self.account, self.hold).await
    }
}

fn hold_id(text: &str) -> Result<Uuid, Problem> {
    let parsed = Uuid::try_parse(text).ok().filter(|id| id.to_string() == text);
    parsed.ok_or_else(|| Problem::new(Code::HoldNotFound, "a hold's id is a UUID in lower case"))
}

/// Sets money aside on an account: nobody takes it out until it is captured, released or its time is over.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/holds", tag = "holds", request_body = HoldRequest,
    params(
        ("account" = String, Path, description = "Account number"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Held", body = Hold),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn authorise(
    access: Access,
    Path(account): Path<String>,
    write: Write<HoldRequest>,
) -> Result<Reply, Rejection> {
    let amount = write.body.amount.check()?;
    let text = input::text(&write.body.text)?;
    let seconds = write.body.seconds.unwrap_or(SECONDS_DEFAULT);
    let seconds = i32::try_from(seconds).ok().filter(|_| (1..=SECONDS_MAX).contains(&seconds));
    let detail = format!("money is held for 1 to {SECONDS_MAX} seconds");
    let seconds = seconds.ok_or_else(|| Rejection::new(Code::RequestInvalid, detail))?;
    let account = input::own_account(&access, &account)?;
    let work = Authorise { account, amount, seconds, text, key: write.key.as_str() };
    Ok(access.once(&write.key, &work).await?)
}

/// What is held on an account, and what is left to be taken out.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/holds", tag = "holds",
    params(("account" = String, Path, description = "Account number")),
    responses(
        (status = 200, description = "Open holds and their sum", body = Holds),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn list_holds(
    access: Access,
    Path(account): Path<String>,
) -> Result<Json<Holds>, Rejection> {
    let account = input::own_account(&access, &account)?;
    Ok(Json(access.read(&List(account)).await?))
}

/// A hold, also one that has ended.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/holds/{hold}", tag = "holds",
    params(
        ("account" = String, Path, description = "Account number"),
        ("hold" = String, Path, description = "Id of one of its holds"),
    ),
    responses(
        (status = 200, description = "The hold", body = Hold),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn get_hold(
    access: Access,
    Path((account, hold)): Path<(String, String)>,
) -> Result<Json<Hold>, Rejection> {
    let account = input::own_account(&access, &account)?;
    let hold = hold_id(&hold)?;
    Ok(Json(access.read(&Get { account, hold }).await?))
}

/// Pays what is held, or a part of it, to another account. Once: the rest is let go.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/holds/{hold}/capture", tag = "holds", request_body = CaptureRequest,
    params(
        ("account" = String, Path, description = "Account number"),
        ("hold" = String, Path, description = "Id of one of its holds"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Paid within the unit", body = Receipt),
        (status = 202, description = "On its way to another unit; look at the posting", body = Receipt),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn capture(
    access: Access,
    Path((account, hold)): Path<(String, String)>,
    write: Write<CaptureRequest>,
) -> Result<Reply, Rejection> {
    let amount = write.body.amount.as_ref().map(Amount::check).transpose()?;
    let text = input::text(&write.body.text)?;
    let account = input::own_account(&access, &account)?;
    let to = input::account(&write.body.to)?;
    if account == to {
        return Err(Rejection::new(Code::RequestInvalid, "payer and receiver are the same account"));
    }
    let (hold, within) = (hold_id(&hold)?, access.unit().owns(to.slot()));
    let work = Capture { account, hold, to, within, amount, text, key: write.key.as_str() };
    Ok(access.once(&write.key, &work).await?)
}

/// Lets go of what is held.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/holds/{hold}/release", tag = "holds", request_body = Nothing,
    operation_id = "release_hold",
    params(
        ("account" = String, Path, description = "Account number"),
        ("hold" = String, Path, description = "Id of one of its holds"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Released", body = Hold),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn release(
    access: Access,
    Path((account, hold)): Path<(String, String)>,
    write: Write<Nothing>,
) -> Result<Reply, Rejection> {
    let account = input::own_account(&access, &account)?;
    Ok(access.once(&write.key, &Release { account, hold: hold_id(&hold)? }).await?)
}
