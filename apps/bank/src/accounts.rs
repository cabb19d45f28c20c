//! Accounts and their entries.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use dujiang_bank_parties::state::{Life, PartyAct, PartyState};
use dujiang_bank_parties::{BranchId, MemberId};
use dujiang_routing::{AccountNumber, slot_of};
use dujiang_sdk::{Code, Failure, Outcome, Parameters, Problem, Rejection, Reply, Transaction, Work, Write};
use dujiang_types::{Currency, Money};
use http::StatusCode;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::{IntoParams, ToSchema};
use uuid::Uuid;

use crate::access::Access;
use crate::catalog::Offer;
use crate::end_of_day::charge_opening;
use crate::input::of_word;
use crate::ledger::PostingKind;
use crate::officers::{OfficerOrder, Task, members};
use crate::policy::{CENTRE, Owner};
use crate::{Bank, catalog, customers, input};

/// Accounts of one customer: they are listed without pages.
const ACCOUNTS_MAX: i64 = 100;
/// Entries of a page, unless asked otherwise.
const PAGE_DEFAULT: u16 = 50;
/// Most entries of a page.
const PAGE_MAX: u16 = 500;

/// The class of the product unless another one is wanted.
const PLAIN: &str = "personal-current";
/// In whose books accounts are unless others are named: member and branch.
const FIRST: &str = "0001";
/// Locked, so that the number of accounts can be counted.
const CUSTOMER: &str = "SELECT state FROM customers WHERE customer = $1 FOR NO KEY UPDATE";
const COUNT: &str = "SELECT count(*) FROM accounts WHERE customer = $1";
const SERIAL: &str = "SELECT nextval('account_serial')";
const OPEN: &str = "
    INSERT INTO accounts (account, customer, member, branch, currency, limit_minor, product, product_version, cohort)
    VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)";
/// Interest stays within a member and a currency.
const PAY_INTEREST: &str = "
    INSERT INTO payees (account, paid_to)
    SELECT payer.account, payee.account FROM accounts AS payer
        JOIN accounts AS payee ON payee.member = payer.member AND payee.currency = payer.currency
    WHERE payer.account = $1 AND payee.account = $2 AND payee.state <> 'closed' AND payee.blocks & 3 = 0 FOR SHARE OF payee
    RETURNING 1";
const FIND: &str = "SELECT account, customer, currency, product, product_version, state, limit_minor, balance_minor FROM accounts WHERE account = $1";
const ENTRIES: &str = "
    SELECT entry, posting, kind, entries.amount_minor, entries.currency, balance_after, text,
        (extract(epoch FROM postings.created_at) * 1000000)::bigint AS created_us
    FROM entries JOIN postings USING (posting)
    WHERE entries.account = $1 AND entry < $2 ORDER BY entry DESC LIMIT $3";

/// An account to be opened.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AccountRequest {
    /// ISO 4217 code.
    #[schema(example = "CNY")]
    currency: String,
    /// The member in whose books it is kept: 1 to 32 of a-z, 0-9 and '-'. `0001` if not said.
    #[serde(default = "first")]
    #[schema(default = "0001", pattern = "^[a-z0-9]{1,32}$")]
    member: String,
    /// The member's branch. `0001` if not said.
    #[serde(default = "first")]
    #[schema(default = "0001", pattern = "^[a-z0-9]{1,32}$")]
    branch: String,
    /// How far below zero the balance may go: not above zero.
    #[serde(default)]
    #[schema(maximum = 0)]
    limit_minor: i64,
    /// Code of the product, which has to be on offer. Unless said otherwise the plain current account in the currency.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    product: Option<String>,
    /// The customer's cohort, for whom products may be launched alone.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    cohort: String,
    /// The account of this unit that interest is paid to, if it does not join the balance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    interest_to: Option<String>,
}

fn first() -> String {
    FIRST.to_owned()
}

/// An account.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[expect(clippy::struct_field_names, reason = "the names are the API's")]
pub(crate) struct Account {
    /// Account number.
    #[schema(example = "000010000000000019")]
    account: String,
    /// Its customer.
    customer: String,
    /// The member in whose books it is.
    member: String,
    /// The member's branch.
    branch: String,
    /// ISO 4217 code.
    currency: Currency,
    /// Code of its product.
    product: String,
    /// The version of the product it was opened under.
    product_version: i32,
    /// `pending`, `active`, `dormant`, `closing` or `closed`.
    #[schema(value_type = String, example = "active")]
    state: Life,
    /// The balance is never below this.
    limit: Money,
    /// Sum of all entries.
    balance: Money,
}

impl Account {
    pub(crate) fn number(&self) -> &str {
        &self.account
    }

    pub(crate) fn owner(&self) -> Owner {
        Owner { customer: Some(self.customer.clone()), member: Some(self.member.clone()) }
    }

    pub(crate) fn of(row: &Row) -> Result<Self, Failure> {
        let currency = currency_of(row)?;
        Ok(Self {
            account: row.try_get("account")?,
            customer: row.try_get("customer")?,
            member: row.try_get("member")?,
            branch: row.try_get("branch")?,
            currency,
            product: row.try_get("product")?,
            product_version: row.try_get("product_version")?,
            state: of_word(row.try_get("state")?)?,
            limit: Money::new(row.try_get("limit_minor")?, currency),
            balance: Money::new(row.try_get("balance_minor")?, currency),
        })
    }
}

pub(crate) fn currency_of(row: &Row) -> Result<Currency, Failure> {
    row.try_get::<_, &str>("currency")?
        .parse()
        .map_err(|_| Failure::internal("a row has an unknown currency"))
}

/// An account number of a row.
pub(crate) fn number_of(text: &str) -> Result<AccountNumber, Failure> {
    text.parse().map_err(|_| Failure::internal("a row has a malformed account number"))
}

pub(crate) fn created_at(row: &Row) -> Result<Timestamp, Failure> {
    Timestamp::from_microsecond(row.try_get("created_us")?)
        .map_err(|error| Failure::internal(error.to_string()))
}

/// An account to be opened, checked as far as that can be done without the books.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Opening {
    pub(crate) customer: String,
    pub(crate) member: String,
    branch: String,
    currency: Currency,
    limit_minor: i64,
    product: String,
    cohort: String,
    pub(crate) interest_to: Option<AccountNumber>,
    /// True if only identified customers open accounts.
    identify: bool,
}

impl Opening {
    fn new(customer: String, request: AccountRequest, identify: bool) -> Result<Self, Problem> {
        let AccountRequest { currency, member, branch, limit_minor, product, cohort, interest_to } = request;
        let currency = input::currency(&currency)?;
        let product = product.unwrap_or_else(|| catalog::plain(PLAIN, currency));
        input::product(&product)?;
        input::cohort(&cohort)?;
        let named = MemberId::new(&*member).is_ok() && BranchId::new(&*branch).is_ok();
        if !named || member == CENTRE || branch == CENTRE {
            let detail =
                format!("member and branch have 1 to 32 of a-z, 0-9 and '-', and {CENTRE} has no customers");
            return Err(Problem::new(Code::RequestInvalid, detail));
        }
        let limit_minor = input::limit(limit_minor)?;
        let interest_to = interest_to.as_deref().map(input::account).transpose()?;
        Ok(Self { customer, member, branch, currency, limit_minor, product, cohort, interest_to, identify })
    }

    /// How much is lent with it.
    pub(crate) fn overdraft(&self) -> Option<Money> {
        (self.limit_minor < 0).then(|| Money::new(-self.limit_minor, self.currency))
    }

    /// True if only the bank's own staff gives that: credit, and products for a few.
    pub(crate) fn is_a_favour(&self) -> bool {
        self.limit_minor < 0 || !self.cohort.is_empty()
    }
}

/// Refuses a new account or product to who is known and may not have one; with `identify` also to who is known by name only.
pub(crate) fn may_open(state: Option<&str>, identify: bool) -> Result<(), Failure> {
    let refused = |detail| Err(Failure::refused(Code::Refused, detail));
    match state.map(of_word::<PartyState>).transpose()? {
        Some(state) if state.permits(PartyAct::Open) => Ok(()),
        Some(state) => refused(format!("the customer is {}: no new account", state.name())),
        None if identify => refused("the customer has to be identified first".to_owned()),
        None => Ok(()),
    }
}

impl Work for Opening {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let customer = tx.query_opt(CUSTOMER, &[&self.customer]).await?;
        let customer = customer.ok_or_else(|| customers::not_found(&self.customer))?;
        may_open(customer.try_get("state")?, self.identify)?;
        members::require(tx, &self.member).await?;
        let count: i64 = one(tx.query_opt(COUNT, &[&self.customer]).await?)?;
        if count >= ACCOUNTS_MAX {
            let detail = format!("a customer has at most {ACCOUNTS_MAX} accounts");
            return Err(Failure::refused(Code::Refused, detail));
        }
        let serial: i64 = one(tx.query_opt(SERIAL, &[]).await?)?;
        let slot = slot_of(self.customer.as_bytes());
        let number = u64::try_from(serial).ok().and_then(|serial| AccountNumber::new(slot, serial));
        let number =
            number.ok_or_else(|| Failure::internal("the unit's account numbers are used up"))?.to_string();
        let offer = catalog::offer(tx, &self.product, &self.member, &self.cohort, self.currency).await?;
        let Self { customer, member, branch, limit_minor, product, cohort, .. } = self;
        let code = self.currency.code();
        tx.query(
            OPEN,
            &[&number, customer, member, branch, &code, limit_minor, product, &offer.version, cohort],
        )
        .await?;
        pay_interest(tx, &number, &offer, self.interest_to).await?;
        if offer.fee_minor != 0 {
            charge_opening(tx, &number, offer.today, Money::new(offer.fee_minor, self.currency)).await?;
        }
        let account = Account {
            account: number,
            customer: customer.clone(),
            member: member.clone(),
            branch: branch.clone(),
            currency: self.currency,
            product: product.clone(),
            product_version: offer.version,
            state: Life::Active,
            limit: Money::new(self.limit_minor, self.currency),
            balance: Money::zero(self.currency),
        };
        Outcome::json(StatusCode::CREATED, &account)
    }
}

/// Has the interest of a new account paid elsewhere, if that is what its product does.
async fn pay_interest(
    tx: &Transaction,
    account: &str,
    offer: &Offer,
    to: Option<AccountNumber>,
) -> Result<(), Failure> {
    let refused = |detail| Err(Failure::refused(Code::ProductNotOffered, detail));
    match to {
        None if offer.compounds => Ok(()),
        None => refused("its interest does not join the balance: say with interest_to where it goes"),
        Some(_) if offer.compounds => refused("its interest joins the balance: leave interest_to out"),
        Some(to) => match tx.query_opt(PAY_INTEREST, &[&account, &to.to_string()]).await? {
            Some(_) => Ok(()),
            None => refused("interest_to is an open current account of the same unit, member and currency"),
        },
    }
}

fn one(row: Option<Row>) -> Result<i64, Failure> {
    let row = row.ok_or_else(|| Failure::internal("a row is missing"))?;
    Ok(row.try_get(0)?)
}

/// Opens an account. An overdraft or a cohort also requires the scope `credit:write`.
#[utoipa::path(
    post, path = "/v1/customers/{customer}/accounts", tag = "accounts", request_body = AccountRequest,
    params(
        ("customer" = String, Path, description = "Customer number"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Opened", body = Account),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn open_account(
    State(bank): State<Arc<Bank>>,
    access: Access,
    Path(customer): Path<String>,
    write: Write<AccountRequest>,
) -> Result<Reply, Rejection> {
    input::own_customer(&access, &customer)?;
    let opening = Opening::new(customer, write.body, bank.identify)?;
    Ok(access.order(&write.key, Task::Opening(Box::new(opening))).await?)
}

pub(crate) fn not_found(account: AccountNumber) -> Failure {
    Failure::refused(Code::AccountNotFound, format!("there is no account {account}"))
}

/// An account with its balance.
#[utoipa::path(
    get, path = "/v1/accounts/{account}", tag = "accounts",
    params(("account" = String, Path, description = "Account number")),
    responses(
        (status = 200, description = "The account", body = Account),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn get_account(
    access: Access,
    Path(account): Path<String>,
) -> Result<Json<Account>, Rejection> {
    let account = input::own_account(&access, &account)?;
    Ok(Json(access.account(account).await?))
}

/// Which entries.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct Page {
    /// Entries older than this one; `next_before` of the page before.
    before: Option<i64>,
    /// How many, 1 to 500; 50 if not said.
    #[param(minimum = 1, maximum = 500)]
    limit: Option<u16>,
}

/// An entry of an account.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[expect(clippy::struct_field_names, reason = "the names are the API's")]
pub(crate) struct Entry {
    /// Rises with every entry of an account.
    entry: i64,
    /// The posting it belongs to.
    posting: Uuid,
    /// What the posting is.
    kind: PostingKind,
    /// Above zero: put in. Below zero: taken out.
    amount: Money,
    /// Balance right after it.
    balance_after: Money,
    /// What was written to it.
    text: String,
    /// When.
    #[schema(value_type = String, format = DateTime)]
    created_at: Timestamp,
}

/// A page of an account's entries, newest first.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Entries {
    /// The entries.
    entries: Vec<Entry>,
    /// Give this as `before` to get the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next_before: Option<i64>,
}

impl Entry {
    fn of(row: &Row) -> Result<Self, Failure> {
        let currency = currency_of(row)?;
        Ok(Self {
            entry: row.try_get("entry")?,
            posting: row.try_get("posting")?,
            kind: PostingKind::parse(row.try_get("kind")?)?,
            amount: Money::new(row.try_get("amount_minor")?, currency),
            balance_after: Money::new(row.try_get("balance_after")?, currency),
            text: row.try_get("text")?,
            created_at: created_at(row)?,
        })
    }
}

struct List {
    account: AccountNumber,
    before: i64,
    limit: u16,
}

impl Work for List {
    type Output = Entries;
    async fn run(&self, tx: &Transaction) -> Result<Entries, Failure> {
        let account = self.account.to_string();
        if tx.query_opt(FIND, &[&account]).await?.is_none() {
            return Err(not_found(self.account));
        }
        // One more than asked for tells whether there is a next page.
        let rows = tx.query(ENTRIES, &[&account, &self.before, &(i64::from(self.limit) + 1)]).await?;
        let more = rows.len() > usize::from(self.limit);
        let entries =
            rows.iter().take(usize::from(self.limit)).map(Entry::of).collect::<Result<Vec<_>, _>>()?;
        let next_before = entries.last().filter(|_| more).map(|last| last.entry);
        Ok(Entries { entries, next_before })
    }
}

/// Entries of an account, newest first.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/entries", tag = "accounts",
    params(("account" = String, Path, description = "Account number"), Page),
    responses(
        (status = 200, description = "A page of entries", body = Entries),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn list_entries(
    access: Access,
    Path(account): Path<String>,
    Parameters(page): Parameters<Page>,
) -> Result<Json<Entries>, Rejection> {
    let limit = page.limit.unwrap_or(PAGE_DEFAULT);
    if !(1..=PAGE_MAX).contains(&limit) {
        return Err(Rejection::new(Code::RequestInvalid, format!("limit is from 1 to {PAGE_MAX}")));
    }
    let account = input::own_account(&access, &account)?;
    let work = List { account, before: page.before.unwrap_or(i64::MAX), limit };
    Ok(Json(access.read(&work).await?))
}
