//! Endpoints for the group's member institutions.

use axum::Json;
use axum::extract::Path;
use dujiang_bank_domain::parties::MemberId;
use dujiang_sdk::{
    Code, Failure, Rejection, Reply, StoredResponse, Transaction, TransactionBody, Write,
};
use dujiang_types::slot_of;
use http::StatusCode;

use super::access::Access;
use super::catalog::Publication;
use crate::common::broadcast::PeerUnits;
use crate::common::input::{self, EmptyBody};
use crate::operations::members::{MemberRequest, existing};
use crate::operations::staff::{self, STAFF_MESSAGE};
use crate::tasks::orders::OfficerOrder;
use crate::tasks::task::Task;

/// Maximum length of an officer's or member's name.
pub(crate) const NAME_LEN_MAX: usize = 140;

/// Registers or renames a member. Reserved for the centre.
#[utoipa::path(
    put, path = "/v1/members/{member}", tag = "officers", request_body = MemberRequest,
    params(("member" = String, Path, description = "The member: 1 to 32 of a-z, 0-9 and '-'")),
    responses(
        (status = 201, description = "Registered", body = MemberRequest),
        (status = 200, description = "Updated", body = MemberRequest),
        (status = 202, description = "Pending approval", body = OfficerOrder),
    ),
)]
pub(super) async fn put_member(
    access: Access,
    Path(member): Path<String>,
    write: Write<MemberRequest>,
) -> Result<Reply, Rejection> {
    routed_member(&access, &member)?;
    input::line("name", &write.body.name, NAME_LEN_MAX)?;
    Ok(access
        .execute(
            &write.key,
            Task::Member {
                member,
                request: write.body,
            },
        )
        .await?)
}

struct PublishMember<'a> {
    member: &'a str,
    peers: PeerUnits,
}

impl TransactionBody for PublishMember<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let all = staff::replication_messages(tx, self.member).await?;
        for message in &all {
            self.peers.broadcast(tx, STAFF_MESSAGE, message).await?;
        }

        let published = Publication {
            items: all.len(),
            units: self.peers.count(),
        };
        StoredResponse::json(StatusCode::ACCEPTED, &published)
    }
}

/// Rebroadcasts a member with its officers and limits to the other units.
#[utoipa::path(
    post, path = "/v1/members/{member}/publication", tag = "officers", request_body = EmptyBody,
    params(("member" = String, Path, description = "The member")),
    responses((status = 202, description = "Broadcast queued", body = Publication)),
)]
pub(super) async fn publish_member(
    access: Access,
    Path(member): Path<String>,
    write: Write<EmptyBody>,
) -> Result<Reply, Rejection> {
    routed_member(&access, &member)?;
    let work = PublishMember {
        member: &member,
        peers: PeerUnits::of(access.whole_unit()?),
    };
    Ok(access.whole_unit()?.once(&write.key, &work).await?)
}

struct GetMember<'a>(&'a str);

impl TransactionBody for GetMember<'_> {
    type Output = MemberRequest;
    async fn run(&self, tx: &Transaction) -> Result<MemberRequest, Failure> {
        existing(tx, self.0).await.map(|(member, _)| member)
    }
}

/// Returns the record of a member credit union.
#[utoipa::path(
    get, path = "/v1/members/{member}", tag = "officers",
    params(("member" = String, Path, description = "The member")),
    responses((status = 200, description = "The member", body = MemberRequest)),
)]
pub(super) async fn get_member(
    access: Access,
    Path(member): Path<String>,
) -> Result<Json<MemberRequest>, Rejection> {
    routed_member(&access, &member)?;
    Ok(Json(access.read(&GetMember(&member)).await?))
}

/// Validates the ID of the member credit union in the request path, and checks that the request has reached the unit
/// that owns the ID's routing slot.
pub(crate) fn routed_member(access: &Access, member: &str) -> Result<(), Failure> {
    let invalid = |error: dujiang_bank_domain::parties::institution::InstitutionIdError| {
        Failure::rejected(Code::RequestInvalid, error.to_string())
    };
    MemberId::new(member).map_err(invalid)?;
    access.require(slot_of(member.as_bytes()))
}
