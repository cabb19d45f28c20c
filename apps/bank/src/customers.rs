//! Customers.

use axum::Json;
use axum::extract::Path;
use dujiang_sdk::{Code, Failure, Outcome, Problem, Rejection, Reply, Transaction, Work, Write};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::access::Access;
use crate::accounts::Account;
use crate::input;
use crate::officers::{Task, members};
use crate::parties::api::PartyView;

/// `xmax` is zero in a row that was inserted, not updated.
const PUT: &str = "
    INSERT INTO customers (customer, name, registered_by) VALUES ($1, $2, $3)
    ON CONFLICT (customer) DO UPDATE SET name = excluded.name
    WHERE customers.state IS NULL OR customers.name = excluded.name RETURNING xmax = 0";
const FIND: &str = "SELECT name FROM customers WHERE customer = $1";
const ACCOUNTS: &str = "
    SELECT account, customer, member, branch, currency, product, product_version, state, limit_minor, balance_minor
    FROM accounts WHERE customer = $1 AND member = coalesce($2, member)
    ORDER BY account";

/// A customer to be opened or renamed.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CustomerRequest {
    /// Name, 1 to 200 characters.
    #[schema(example = "Li Bing", max_length = 200)]
    name: String,
    /// The member that maintains a new customer's record; renaming does not change it. Defaults to the caller's member or, for
    /// the centre, to the member of the customer's first account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    member: Option<String>,
}

/// A customer.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Customer {
    /// Customer number.
    customer: String,
    /// Name.
    name: String,
}

/// A customer and the accounts.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct CustomerWithAccounts {
    /// The customer.
    #[serde(flatten)]
    customer: Customer,
    /// Who that is, if there is more than a name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    party: Option<PartyView>,
    /// Accounts, by number.
    accounts: Vec<Account>,
}

pub(crate) struct Put<'a> {
    pub(crate) customer: &'a str,
    pub(crate) name: &'a str,
    pub(crate) member: Option<&'a str>,
}

impl Work for Put<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        if let Some(member) = self.member {
            members::require(tx, member).await?;
        }
        let rows = tx.query(PUT, &[&self.customer, &self.name, &self.member]).await?;
        let Some(row) = rows.first() else {
            let detail = "the customer is identified: another name comes with a document that says so";
            return Err(Failure::refused(Code::Refused, detail));
        };
        let made: bool = row.try_get(0)?;
        let status = if made { StatusCode::CREATED } else { StatusCode::OK };
        Outcome::json(status, &Customer { customer: self.customer.to_owned(), name: self.name.to_owned() })
    }
}

/// Opens a customer, or renames one.
#[utoipa::path(
    put, path = "/v1/customers/{customer}", tag = "customers", request_body = CustomerRequest,
    params(
        ("customer" = String, Path, description = "Customer number: 1 to 32 of A-Z, a-z, 0-9, '-'"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Opened", body = Customer),
        (status = 200, description = "Renamed", body = Customer),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn put_customer(
    access: Access,
    Path(customer): Path<String>,
    write: Write<CustomerRequest>,
) -> Result<Reply, Rejection> {
    let name = input::name(&write.body.name)?;
    input::own_customer(&access, &customer)?;
    let member = write.body.member.as_deref().or(access.member_filter()).map(str::to_owned);
    Ok(access.order(&write.key, Task::Customer { customer, name: name.to_owned(), member }).await?)
}

struct Get<'a> {
    /// Only accounts at this member are listed.
    member: Option<&'a str>,
    customer: &'a str,
}

impl Work for Get<'_> {
    type Output = CustomerWithAccounts;
    async fn run(&self, tx: &Transaction) -> Result<CustomerWithAccounts, Failure> {
        let Some(row) = tx.query_opt(FIND, &[&self.customer]).await? else {
            return Err(not_found(self.customer));
        };
        let accounts = tx.query(ACCOUNTS, &[&self.customer, &self.member]).await?;
        Ok(CustomerWithAccounts {
            customer: Customer { customer: self.customer.to_owned(), name: row.try_get(0)? },
            party: PartyView::read(tx, self.customer).await?,
            accounts: accounts.iter().map(Account::of).collect::<Result<_, _>>()?,
        })
    }
}

pub(crate) fn not_found(customer: &str) -> Failure {
    Failure::refused(Code::CustomerNotFound, format!("there is no customer {customer}"))
}

/// A customer with the accounts.
#[utoipa::path(
    get, path = "/v1/customers/{customer}", tag = "customers",
    params(("customer" = String, Path, description = "Customer number")),
    responses(
        (status = 200, description = "The customer", body = CustomerWithAccounts),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn get_customer(
    access: Access,
    Path(customer): Path<String>,
) -> Result<Json<CustomerWithAccounts>, Rejection> {
    input::own_customer(&access, &customer)?;
    Ok(Json(access.read(&Get { customer: &customer, member: access.member_filter() }).await?))
}
