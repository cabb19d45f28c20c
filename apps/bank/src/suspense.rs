//! Money that came for an account and cannot be credited: it is kept apart until an officer books it or gives it back.

use axum::Json;
use axum::extract::Path;
use dujiang_bank_parties::state::Act;
use dujiang_routing::AccountNumber;
use dujiang_sdk::{Code, Failure, Outcome, Problem, Rejection, Reply, Transaction, Work, Write};
use dujiang_types::Money;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::ToSchema;
use uuid::Uuid;

use crate::access::Access;
use crate::accounts::currency_of;
use crate::engine::Receipt;
use crate::input::{self, Amount};
use crate::ledger::{Accounts, CASH, Draft, Leg, PostingKind, read_conditions};
use crate::officers::{OfficerOrder, Task};

/// What is kept so, all of it.
pub(crate) const SUSPENSE: &str = "suspense";
/// Items that are shown at once; more of one account are a matter for somebody to look into.
const OPEN_MAX: i64 = 500;

const KEEP: &str = "INSERT INTO suspense (item, account, amount_minor, currency) VALUES ($1, $2, $3, $4)";
const OPEN: &str = "
    SELECT item, suspense.amount_minor, suspense.currency, text, suspense.created_at
    FROM suspense JOIN postings ON posting = item
    WHERE suspense.account = $1 AND ended_by IS NULL ORDER BY item LIMIT $2";
const TAKE: &str = "
    SELECT amount_minor, currency, ended_by FROM suspense WHERE item = $1 AND account = $2 FOR NO KEY UPDATE";
const END: &str = "UPDATE suspense SET ended_by = $2 WHERE item = $1";

/// Money that came in.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SuspenseRequest {
    /// How much.
    amount: Amount,
    /// Who brought it, and why it cannot be credited; at most 140 characters.
    text: String,
}

/// Whose it is.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReturnRequest {
    /// Account number of the unit that it is credited to; without it it is given back in cash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    to: Option<String>,
    /// What was found out, at most 140 characters.
    #[serde(default)]
    text: String,
}

/// Money that is kept.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[expect(clippy::struct_field_names, reason = "the names are the API's")]
pub(crate) struct Item {
    /// Its id: the posting that put it there.
    item: Uuid,
    /// How much.
    amount: Money,
    /// What was written to it.
    text: String,
    /// Since when.
    #[schema(value_type = String, format = DateTime)]
    created_at: Timestamp,
}

impl Item {
    fn of(row: &Row) -> Result<Self, Failure> {
        Ok(Self {
            item: row.try_get("item")?,
            amount: Money::new(row.try_get("amount_minor")?, currency_of(row)?),
            text: row.try_get("text")?,
            created_at: row.try_get("created_at")?,
        })
    }
}

pub(crate) struct Keep<'a> {
    pub(crate) account: AccountNumber,
    pub(crate) amount: Money,
    pub(crate) text: &'a str,
    pub(crate) key: &'a str,
}

impl Work for Keep<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let (mut accounts, mut page) = Accounts::lock(tx, &[self.account], 2).await?;
        // It may be blocked, closed or in another currency, but it has to be one: its branch has the cash.
        accounts.get(self.account).map_err(Failure::Refused)?;
        let (account, currency) = (self.account.to_string(), self.amount.currency);
        let draft = Draft::new(Uuid::now_v7(), PostingKind::Suspended, &account, self.amount, self.text);
        let receipt = Receipt::of(&draft);
        let taken = Money::new(-self.amount.minor, currency);
        let legs = vec![Leg::house(CASH, taken), Leg::house(SUSPENSE, self.amount)];
        page.post(tx, vec![Draft { key: Some(self.key.to_owned()), legs, ..draft }]).await?;
        tx.query(KEEP, &[&receipt.posting, &account, &self.amount.minor, &currency.code()]).await?;
        Outcome::json(receipt.status(), &receipt)
    }
}

pub(crate) struct Release<'a> {
    pub(crate) account: AccountNumber,
    pub(crate) item: Uuid,
    /// None: in cash.
    pub(crate) to: Option<AccountNumber>,
    pub(crate) text: &'a str,
    pub(crate) key: &'a str,
}

impl Work for Release<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let row = tx.query_opt(TAKE, &[&self.item, &self.account.to_string()]).await?;
        let missing =
            || Failure::refused(Code::PostingNotFound, "nothing is kept for the account under this id");
        let row = row.ok_or_else(missing)?;
        if row.try_get::<_, Option<Uuid>>("ended_by")?.is_some() {
            return Err(Failure::refused(Code::Refused, "it was taken out already"));
        }
        let amount = Money::new(row.try_get("amount_minor")?, currency_of(&row)?);
        let receiver = self.to.unwrap_or(self.account);
        let (mut accounts, mut page) = Accounts::lock(tx, &[receiver], 2).await?;
        read_conditions(tx, &mut accounts, &mut page, 0).await?;
        let credit = match self.to {
            None => Ok(Leg::house(CASH, amount)),
            Some(to) => accounts.get(to).and_then(|account| {
                account.require(amount.currency)?;
                account.credit(amount.minor)
            }),
        };
        let taken = Money::new(-amount.minor, amount.currency);
        let legs = vec![Leg::house(SUSPENSE, taken), credit.map_err(Failure::Refused)?];
        let own = receiver.to_string();
        let draft = Draft::new(Uuid::now_v7(), PostingKind::SuspenseEnded, &own, amount, self.text);
        let receipt = Receipt::of(&draft);
        page.post(tx, vec![Draft { key: Some(self.key.to_owned()), legs, ..draft }]).await?;
        tx.query(END, &[&self.item, &receipt.posting]).await?;
        Outcome::json(receipt.status(), &receipt)
    }
}

/// Where money goes that comes back: to the account it had left, or apart if that does not permit it any more.
pub(crate) async fn bring_back(
    tx: &Transaction,
    accounts: &mut Accounts,
    to: AccountNumber,
    amount: Money,
    posting: Uuid,
) -> Result<Leg, Failure> {
    let account = accounts.get(to).map_err(Failure::Refused)?;
    if account.kept_minor(Act::ReversalIn).is_ok() {
        return account.give_back(amount.minor);
    }
    tx.query(KEEP, &[&posting, &to.to_string(), &amount.minor, &amount.currency.code()]).await?;
    Ok(Leg::house(SUSPENSE, amount))
}

struct List(AccountNumber);

impl Work for List {
    type Output = Vec<Item>;
    async fn run(&self, tx: &Transaction) -> Result<Vec<Item>, Failure> {
        tx.query(OPEN, &[&self.0.to_string(), &OPEN_MAX]).await?.iter().map(Item::of).collect()
    }
}

/// Takes cash for an account that cannot be credited, and keeps it apart.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/suspense", tag = "suspense", request_body = SuspenseRequest,
    params(
        ("account" = String, Path, description = "Account number it came for"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Kept", body = Receipt),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn keep(
    access: Access,
    Path(account): Path<String>,
    write: Write<SuspenseRequest>,
) -> Result<Reply, Rejection> {
    let amount = write.body.amount.check()?;
    let text = input::text(&write.body.text)?;
    let account = input::own_account(&access, &account)?;
    let task = Task::Suspense { account, amount, text: text.to_owned() };
    Ok(access.order(&write.key, task).await?)
}

/// What is kept for an account, oldest first, 500 at most.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/suspense", tag = "suspense",
    params(("account" = String, Path, description = "Account number it came for")),
    responses(
        (status = 200, description = "What is kept", body = Vec<Item>),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn list_kept(
    access: Access,
    Path(account): Path<String>,
) -> Result<Json<Vec<Item>>, Rejection> {
    let account = input::own_account(&access, &account)?;
    Ok(Json(access.read(&List(account)).await?))
}

/// Credits what was kept to whom it belongs, or gives it back.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/suspense/{item}/release", tag = "suspense", request_body = ReturnRequest,
    operation_id = "release_suspense",
    params(
        ("account" = String, Path, description = "Account number it came for"),
        ("item" = String, Path, description = "Id of what is kept"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Credited or given back", body = Receipt),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn release(
    access: Access,
    Path((account, item)): Path<(String, String)>,
    write: Write<ReturnRequest>,
) -> Result<Reply, Rejection> {
    let text = input::text(&write.body.text)?;
    let account = input::own_account(&access, &account)?;
    let to = write.body.to.as_deref().map(|to| input::own_account(&access, to)).transpose()?;
    let item = input::posting(&item)?;
    let task = Task::SuspenseRelease { account, item, to, text: text.to_owned() };
    Ok(access.order(&write.key, task).await?)
}
