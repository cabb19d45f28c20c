//! The register of member institutions, which every unit holds in full.

use dujiang_sdk::{Code, Failure, Transaction};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

const FIND: &str = "SELECT name, revision FROM members WHERE member = $1";
const PUT: &str = "
    INSERT INTO members (member, name, revision) VALUES ($1, $2, $3)
    ON CONFLICT (member) DO UPDATE SET name = excluded.name, revision = excluded.revision
    WHERE members.revision < excluded.revision";

/// The details of a member (a credit union of the group), as sent to register the member and as returned by a read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MemberRequest {
    /// Name, at most 140 characters.
    #[schema(
        min_length = 1,
        max_length = 140,
        example = "Qingshen Rural Credit Union"
    )]
    pub(crate) name: String,
}

/// Fails unless the member (a credit union of the group) is registered.
pub(crate) async fn require(tx: &Transaction, member: &str) -> Result<(), Failure> {
    existing(tx, member).await.map(drop)
}

pub(crate) async fn existing(
    tx: &Transaction,
    member: &str,
) -> Result<(MemberRequest, i32), Failure> {
    let missing = || Failure::rejected(Code::NotFound, format!("the group has no member {member}"));
    find(tx, member).await?.ok_or_else(missing)
}

/// Reads a member's details and their revision number. Returns `None` if the member does not exist.
pub(super) async fn find(
    tx: &Transaction,
    member: &str,
) -> Result<Option<(MemberRequest, i32)>, Failure> {
    let Some(row) = tx.query_opt(FIND, &[&member]).await? else {
        return Ok(None);
    };
    Ok(Some((
        MemberRequest {
            name: row.try_get("name")?,
        },
        row.try_get("revision")?,
    )))
}

/// Inserts or updates a member credit union in this unit. Does nothing if the stored revision is the same or newer, so
/// replicated changes may arrive in any order.
pub(crate) async fn put(
    tx: &Transaction,
    member: &str,
    request: &MemberRequest,
    revision: i32,
) -> Result<(), Failure> {
    tx.query(PUT, &[&member, &request.name, &revision])
        .await
        .map(drop)
}
