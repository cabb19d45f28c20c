//! The members of the group: written at one unit, told to the others. Nobody has accounts or officers at any other.

use axum::Json;
use axum::extract::Path;
use dujiang_sdk::{Code, Failure, Outcome, Problem, Rejection, Reply, Transaction, Work, Write};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::api::{NAME_LEN_MAX, own_member};
use super::staff::{self, KIND, LOCK, Told};
use super::{OfficerOrder, Task};
use crate::access::Access;
use crate::catalog::api::Published;
use crate::input::{self, Nothing};
use crate::other_units::OtherUnits;

const FIND: &str = "SELECT name, revision FROM members WHERE member = $1";
const PUT: &str = "
    INSERT INTO members (member, name, revision) VALUES ($1, $2, $3)
    ON CONFLICT (member) DO UPDATE SET name = excluded.name, revision = excluded.revision
    WHERE members.revision < excluded.revision";

/// A member of the group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MemberRequest {
    /// Name, at most 140 characters.
    #[schema(min_length = 1, max_length = 140, example = "Qingshen Rural Credit Union")]
    name: String,
}

/// Refuses what is to be at a member that there is none of.
pub(crate) async fn require(tx: &Transaction, member: &str) -> Result<(), Failure> {
    existing(tx, member).await.map(drop)
}

async fn existing(tx: &Transaction, member: &str) -> Result<(MemberRequest, i32), Failure> {
    let missing = || Failure::refused(Code::NotFound, format!("the group has no member {member}"));
    find(tx, member).await?.ok_or_else(missing)
}

/// The member, and how often it was written.
async fn find(tx: &Transaction, member: &str) -> Result<Option<(MemberRequest, i32)>, Failure> {
    let Some(row) = tx.query_opt(FIND, &[&member]).await? else { return Ok(None) };
    Ok(Some((MemberRequest { name: row.try_get("name")? }, row.try_get("revision")?)))
}

/// Enters a member or changes its name, and tells the other units.
pub(super) async fn enter(
    tx: &Transaction,
    member: &str,
    request: &MemberRequest,
    others: &OtherUnits,
) -> Result<Outcome, Failure> {
    tx.query(LOCK, &[]).await?;
    let before = find(tx, member).await?.map_or(0, |(_, revision)| revision);
    put(tx, member, request, before + 1).await?;
    let told = Told::Member { revision: before + 1, member: member.to_owned(), request: request.clone() };
    others.tell(tx, KIND, &told).await?;
    Outcome::json(if before == 0 { StatusCode::CREATED } else { StatusCode::OK }, request)
}

/// Writes it down, unless something newer is there.
pub(super) async fn put(
    tx: &Transaction,
    member: &str,
    request: &MemberRequest,
    revision: i32,
) -> Result<(), Failure> {
    tx.query(PUT, &[&member, &request.name, &revision]).await.map(drop)
}

/// Enters a member of the group, or changes its name. Reserved for the centre.
#[utoipa::path(
    put, path = "/v1/members/{member}", tag = "officers", request_body = MemberRequest,
    params(
        ("member" = String, Path, description = "The member: 1 to 32 of a-z, 0-9 and '-'"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Entered", body = MemberRequest),
        (status = 200, description = "Changed", body = MemberRequest),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn put_member(
    access: Access,
    Path(member): Path<String>,
    write: Write<MemberRequest>,
) -> Result<Reply, Rejection> {
    own_member(&access, &member)?;
    input::line("name", &write.body.name, NAME_LEN_MAX)?;
    Ok(access.order(&write.key, Task::Member { member, request: write.body }).await?)
}

struct Publish<'a> {
    member: &'a str,
    others: OtherUnits,
}

impl Work for Publish<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let (request, revision) = existing(tx, self.member).await?;
        let mut all = vec![Told::Member { revision, member: self.member.to_owned(), request }];
        all.extend(staff::all_of(tx, self.member).await?);
        for told in &all {
            self.others.tell(tx, KIND, told).await?;
        }
        let published = Published { items: all.len(), units: self.others.count() };
        Outcome::json(StatusCode::ACCEPTED, &published)
    }
}

/// Tells the other units of a member once more, with its officers and their limits: for a unit that was added later.
#[utoipa::path(
    post, path = "/v1/members/{member}/publication", tag = "officers", request_body = Nothing,
    params(
        ("member" = String, Path, description = "The member"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 202, description = "On its way", body = Published),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn publish_member(
    access: Access,
    Path(member): Path<String>,
    write: Write<Nothing>,
) -> Result<Reply, Rejection> {
    own_member(&access, &member)?;
    let work = Publish { member: &member, others: OtherUnits::of(access.whole_unit()?) };
    Ok(access.whole_unit()?.once(&write.key, &work).await?)
}

struct Get<'a>(&'a str);

impl Work for Get<'_> {
    type Output = MemberRequest;
    async fn run(&self, tx: &Transaction) -> Result<MemberRequest, Failure> {
        existing(tx, self.0).await.map(|(member, _)| member)
    }
}

/// A member of the group.
#[utoipa::path(
    get, path = "/v1/members/{member}", tag = "officers",
    params(("member" = String, Path, description = "The member")),
    responses(
        (status = 200, description = "The member", body = MemberRequest),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn get_member(
    access: Access,
    Path(member): Path<String>,
) -> Result<Json<MemberRequest>, Rejection> {
    own_member(&access, &member)?;
    Ok(Json(access.read(&Get(&member)).await?))
}
