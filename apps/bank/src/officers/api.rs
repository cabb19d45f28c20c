//! Officers, their limits, and orders that wait, as the API shows them.

use axum::Json;
use axum::extract::Path;
use dujiang_bank_controls::limits::{Role, Rule};
use dujiang_bank_parties::{BranchId, MemberId};
use dujiang_routing::slot_of;
use dujiang_sdk::{Code, Failure, Problem, Rejection, Reply, Transaction, Work, Write};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use super::Task;
use super::approval::{Get, List, OfficerOrder};
use super::staff::{self, OfficerChange};
use crate::access::Access;
use crate::input::{self, Nothing};

/// Longest name of an officer or a member.
pub(super) const NAME_LEN_MAX: usize = 140;

/// A member of the path: well formed, and of the unit the request was routed to.
pub(crate) fn own_member(access: &Access, member: &str) -> Result<(), Failure> {
    let invalid = |error: dujiang_bank_parties::institution::InstitutionIdError| {
        Failure::refused(Code::RequestInvalid, error.to_string())
    };
    MemberId::new(member).map_err(invalid)?;
    access.require(slot_of(member.as_bytes()))
}

/// An officer as he is to be.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct OfficerRequest {
    /// Name, at most 140 characters.
    #[schema(min_length = 1, max_length = 140, example = "Zhang Wei")]
    name: String,
    /// `teller`, `senior_teller`, `branch_manager` or `head_office`, each above the one before.
    #[schema(value_type = String, example = "teller", pattern = "^(teller|senior_teller|branch_manager|head_office)$")]
    role: Role,
    /// The branch he works in: 1 to 32 of a-z, 0-9 and '-'.
    #[schema(example = "0001", pattern = "^[a-z0-9]{1,32}$")]
    branch: String,
    /// False: he has left.
    #[serde(default = "yes")]
    #[schema(default = true)]
    active: bool,
}

fn yes() -> bool {
    true
}

/// An officer.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct OfficerView {
    /// Number.
    pub(super) officer: String,
    /// Name.
    pub(super) name: String,
    /// `teller`, `senior_teller`, `branch_manager` or `head_office`.
    #[schema(value_type = String)]
    pub(super) role: Role,
    /// Where he works.
    pub(super) branch: String,
    /// False: he has left.
    pub(super) active: bool,
}

/// What officers of a member may do, by amount.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LimitsRequest {
    /// One rule for each business, channel and currency: see docs/banking/customers.md.
    #[schema(value_type = Vec<Object>)]
    pub(super) rules: Vec<Rule>,
}

/// Registers or changes an officer, whose number is the `sub` of the officer's tokens. A provisioning channel registers the centre's
/// first two head-office officers; they register the first two of each member, who register the rest.
#[utoipa::path(
    put, path = "/v1/members/{member}/officers/{officer}", tag = "officers", request_body = OfficerRequest,
    params(
        ("member" = String, Path, description = "The member: 1 to 32 of a-z, 0-9 and '-'"),
        ("officer" = String, Path, description = "Number of the officer: 1 to 32 of A-Z, a-z, 0-9 and '-'"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Entered", body = OfficerView),
        (status = 200, description = "Changed", body = OfficerView),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn put_officer(
    access: Access,
    Path((member, officer)): Path<(String, String)>,
    write: Write<OfficerRequest>,
) -> Result<Reply, Rejection> {
    own_member(&access, &member)?;
    input::customer_number(&officer)?;
    let OfficerRequest { name, role, branch, active } = write.body;
    input::line("name", &name, NAME_LEN_MAX)?;
    let invalid = |error: dujiang_bank_parties::institution::InstitutionIdError| {
        Rejection::new(Code::RequestInvalid, error.to_string())
    };
    BranchId::new(branch.as_str()).map_err(invalid)?;
    let change = OfficerChange { member, officer, name, role, branch, active };
    Ok(access.order(&write.key, Task::Officer(change)).await?)
}

struct Officers<'a>(&'a str);

impl Work for Officers<'_> {
    type Output = Vec<OfficerView>;
    async fn run(&self, tx: &Transaction) -> Result<Vec<OfficerView>, Failure> {
        staff::list(tx, self.0).await
    }
}

/// The officers of a member, also those who have left.
#[utoipa::path(
    get, path = "/v1/members/{member}/officers", tag = "officers",
    params(("member" = String, Path, description = "The member")),
    responses(
        (status = 200, description = "Officers by number", body = Vec<OfficerView>),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn list_officers(
    access: Access,
    Path(member): Path<String>,
) -> Result<Json<Vec<OfficerView>>, Rejection> {
    own_member(&access, &member)?;
    Ok(Json(access.read(&Officers(&member)).await?))
}

/// Sets what officers of a member may do. What no rule allows is not allowed.
#[utoipa::path(
    put, path = "/v1/members/{member}/limits", tag = "officers", request_body = LimitsRequest,
    params(
        ("member" = String, Path, description = "The member"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 200, description = "Set", body = LimitsRequest),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn put_limits(
    access: Access,
    Path(member): Path<String>,
    write: Write<LimitsRequest>,
) -> Result<Reply, Rejection> {
    own_member(&access, &member)?;
    Ok(access.order(&write.key, Task::Limits { member, rules: write.body.rules }).await?)
}

struct LimitsOf<'a>(&'a str);

impl Work for LimitsOf<'_> {
    type Output = LimitsRequest;
    async fn run(&self, tx: &Transaction) -> Result<LimitsRequest, Failure> {
        Ok(LimitsRequest { rules: staff::limits(tx, self.0).await? })
    }
}

/// What officers of a member may do.
#[utoipa::path(
    get, path = "/v1/members/{member}/limits", tag = "officers",
    params(("member" = String, Path, description = "The member")),
    responses(
        (status = 200, description = "The rules", body = LimitsRequest),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn get_limits(
    access: Access,
    Path(member): Path<String>,
) -> Result<Json<LimitsRequest>, Rejection> {
    own_member(&access, &member)?;
    Ok(Json(access.read(&LimitsOf(&member)).await?))
}

fn order_id(text: &str) -> Result<Uuid, Problem> {
    let parsed = Uuid::try_parse(text).ok().filter(|id| id.to_string() == text);
    parsed.ok_or_else(|| Problem::new(Code::NotFound, "an order's id is a UUID in lower case"))
}

/// Orders that wait for approval in the unit of the account, the oldest first, 500 at most.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/orders", tag = "officers",
    params(("account" = String, Path, description = "Any account number of the unit")),
    responses(
        (status = 200, description = "What waits", body = Vec<OfficerOrder>),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn list_orders(
    access: Access,
    Path(account): Path<String>,
) -> Result<Json<Vec<OfficerOrder>>, Rejection> {
    input::own_account(&access, &account)?;
    Ok(Json(access.read(&List { unit: access.unit(), member: access.member_filter() }).await?))
}

/// An order of an officer, also one that was done.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/orders/{order}", tag = "officers",
    params(
        ("account" = String, Path, description = "Any account number of the unit"),
        ("order" = String, Path, description = "Id of the order"),
    ),
    responses(
        (status = 200, description = "The order", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn get_order(
    access: Access,
    Path((account, order)): Path<(String, String)>,
) -> Result<Json<OfficerOrder>, Rejection> {
    input::own_account(&access, &account)?;
    let order = order_id(&order)?;
    Ok(Json(access.read(&Get { unit: access.unit(), member: access.member_filter(), order }).await?))
}

/// Approves another officer's order: it is done at once, and once. If it cannot be done it waits on.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/orders/{order}/approval", tag = "officers", request_body = Nothing,
    params(
        ("account" = String, Path, description = "Any account number of the unit"),
        ("order" = String, Path, description = "Id of the order"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Done; `answer` is what the order came to", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn approve(
    access: Access,
    Path(order): Path<(String, String)>,
    write: Write<Nothing>,
) -> Result<Reply, Rejection> {
    end(&access, order, &write, true).await
}

/// Ends an order that waits in the unit of that account.
async fn end(
    access: &Access,
    (account, order): (String, String),
    write: &Write<Nothing>,
    approved: bool,
) -> Result<Reply, Rejection> {
    input::own_account(access, &account)?;
    Ok(access.review(&write.key, order_id(&order)?, approved).await?)
}

/// Turns an order down, or takes the own one back.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/orders/{order}/rejection", tag = "officers", request_body = Nothing,
    params(
        ("account" = String, Path, description = "Any account number of the unit"),
        ("order" = String, Path, description = "Id of the order"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Turned down", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn reject(
    access: Access,
    Path(order): Path<(String, String)>,
    write: Write<Nothing>,
) -> Result<Reply, Rejection> {
    end(&access, order, &write, false).await
}
