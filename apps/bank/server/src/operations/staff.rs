//! Changes to members, officers and authorization limits: written in one unit and broadcast to the others.
//!
//! A provisioning channel registers the centre's first two head-office officers. These officers register the first two
//! officers of each member, who register the member's other officers. Every change by an officer therefore has a second
//! officer to check it.

use dujiang_bank_domain::controls::limits::{Limits, Role, Rule};
use dujiang_sdk::{Code, Failure, Message, StoredResponse, Transaction};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::ToSchema;

use super::members::{self, MemberRequest, find, put};
use crate::common::broadcast::PeerUnits;
use crate::common::chart::CENTRE;
use crate::common::errors::internal_error;
use crate::common::rows::{enum_from_text, enum_to_text};

/// The kind of the inter-unit message that carries a [`StaffMessage`].
pub(crate) const STAFF_MESSAGE: &str = "staff";

/// SQL that takes an advisory lock until the transaction ends, so that changes to officers and members happen one at a
/// time.
pub(crate) const LOCK_STAFF: &str = "SELECT pg_advisory_xact_lock(1684826988, 4)";
const REVISION: &str = "SELECT revision FROM officers WHERE member = $1 AND officer = $2";
const NEXT_REVISION: &str = "SELECT next_number($1)";
const HEADS: &str =
    "SELECT count(*) FROM officers WHERE member = $1 AND active AND role = 'head_office'";
const PUT: &str = "
    INSERT INTO officers (member, officer, name, role, branch, active, revision)
    VALUES ($1, $2, $3, $4, $5, $6, $7)
    ON CONFLICT (member, officer) DO UPDATE SET name = excluded.name, role = excluded.role, branch = excluded.branch,
        active = excluded.active, revision = excluded.revision
    WHERE officers.revision < excluded.revision";

const LIST: &str =
    "SELECT officer, name, role, branch, active FROM officers WHERE member = $1 ORDER BY officer";
const ALL: &str = "
    SELECT officer, name, role, branch, active, revision FROM officers WHERE member = $1";
const LIMITS: &str = "SELECT rules, revision FROM officer_limits WHERE member = $1";
const PUT_LIMITS: &str = "
    INSERT INTO officer_limits (member, rules, revision) VALUES ($1, $2, $3)
    ON CONFLICT (member) DO UPDATE SET rules = excluded.rules, revision = excluded.revision
    WHERE officer_limits.revision < excluded.revision";

/// An officer's details as they should be after a registration or update: name, role, branch, and whether the officer
/// is still active.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OfficerChange {
    pub(crate) member: String,
    pub(crate) officer: String,
    pub(crate) name: String,
    pub(crate) role: Role,
    pub(crate) branch: String,
    pub(crate) active: bool,
}

/// The message that replicates a change of a member, an officer or a member's limits to the other units.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "staff", rename_all = "snake_case")]
pub(crate) enum StaffMessage {
    Member {
        revision: i32,
        member: String,
        request: MemberRequest,
    },
    Officer {
        revision: i32,
        change: OfficerChange,
    },
    Limits {
        revision: i32,
        member: String,
        rules: Vec<Rule>,
    },
}

impl OfficerChange {
    /// Registers or updates the officer, and sends the change to the other units. Fails if the member or the centre
    /// would have no active head-office officer, or if the centre would drop below two.
    pub(crate) async fn apply(
        &self,
        tx: &Transaction,
        peers: &PeerUnits,
    ) -> Result<StoredResponse, Failure> {
        tx.query(LOCK_STAFF, &[]).await?;
        let before = tx
            .query_opt(REVISION, &[&self.member, &self.officer])
            .await?;
        let before: i32 = before.map(|row| row.try_get(0)).transpose()?.unwrap_or(0);
        let was_provisioned = is_self_managed(tx, CENTRE).await?;
        let revision = next_revision(tx, before).await?;
        self.put(tx, revision).await?;

        // Otherwise provisioning by a channel would reopen.
        if was_provisioned && !is_self_managed(tx, CENTRE).await? {
            let detail = "the centre needs two head_office officers; register a successor first";
            return Err(Failure::rejected(Code::Rejected, detail));
        }

        if head_office_count(tx, CENTRE).await? == 0
            || head_office_count(tx, &self.member).await? == 0
        {
            let detail = format!(
                "the member and {CENTRE} each need an active head_office officer; register one first"
            );
            return Err(Failure::rejected(Code::Rejected, detail));
        }

        peers
            .broadcast(
                tx,
                STAFF_MESSAGE,
                &StaffMessage::Officer {
                    revision,
                    change: self.clone(),
                },
            )
            .await?;

        let view = OfficerView {
            officer: self.officer.clone(),
            name: self.name.clone(),
            role: self.role,
            branch: self.branch.clone(),
            active: self.active,
        };

        StoredResponse::json(
            if before == 0 {
                StatusCode::CREATED
            } else {
                StatusCode::OK
            },
            &view,
        )
    }

    async fn put(&self, tx: &Transaction, revision: i32) -> Result<(), Failure> {
        let role = enum_to_text(&self.role)?;
        let member = &self.member;
        let officer = &self.officer;
        let name = &self.name;
        let branch = &self.branch;
        tx.query(
            PUT,
            &[
                member,
                officer,
                name,
                &role,
                branch,
                &self.active,
                &revision,
            ],
        )
        .await
        .map(drop)
    }
}

async fn next_revision(tx: &Transaction, last: i32) -> Result<i32, Failure> {
    Ok(tx.query_one(NEXT_REVISION, &[&last]).await?.try_get(0)?)
}

async fn head_office_count(tx: &Transaction, member: &str) -> Result<i64, Failure> {
    Ok(tx.query_one(HEADS, &[&member]).await?.try_get(0)?)
}

/// True if the member credit union has at least two active head-office officers, so that it can manage its own
/// officers: one enters a change, and the other approves it. Fails if the member does not exist.
pub(crate) async fn is_self_managed(tx: &Transaction, member: &str) -> Result<bool, Failure> {
    members::require(tx, member).await?;
    Ok(head_office_count(tx, member).await? >= 2)
}

/// Replaces the authorization limits of a member's officers, and sends the new limits to the other units.
pub(crate) async fn set_limits(
    tx: &Transaction,
    member: &str,
    rules: &[Rule],
    peers: &PeerUnits,
) -> Result<StoredResponse, Failure> {
    tx.query(LOCK_STAFF, &[]).await?;
    let before = tx.query_opt(LIMITS, &[&member]).await?;
    let before: i32 = before
        .map(|row| row.try_get("revision"))
        .transpose()?
        .unwrap_or(0);
    let revision = next_revision(tx, before).await?;
    put_limits(tx, member, rules, revision).await?;

    let update = StaffMessage::Limits {
        revision,
        member: member.to_owned(),
        rules: rules.to_vec(),
    };
    peers.broadcast(tx, STAFF_MESSAGE, &update).await?;
    StoredResponse::json(
        StatusCode::OK,
        &LimitsRequest {
            rules: rules.to_vec(),
        },
    )
}

async fn put_limits(
    tx: &Transaction,
    member: &str,
    rules: &[Rule],
    revision: i32,
) -> Result<(), Failure> {
    Limits::new(rules.to_vec())
        .map_err(|error| Failure::rejected(Code::RequestInvalid, error.to_string()))?;
    let document = serde_json::to_value(rules).map_err(|error| internal_error(&error))?;
    tx.query(PUT_LIMITS, &[&member, &document, &revision])
        .await
        .map(drop)
}

/// Stores a change of a member credit union, an officer or officers' limits that another unit has sent. A change that
/// is not newer than the stored revision is ignored.
pub(crate) async fn receive(tx: &Transaction, message: &Message) -> Result<(), Failure> {
    // An unknown payload is retried, not rejected: an instance of a newer release may understand it.
    let update: StaffMessage = serde_json::from_value(message.payload.clone())
        .map_err(|error| Failure::not_executed(Code::UnitUnavailable, error.to_string()))?;
    tx.query(LOCK_STAFF, &[]).await?;
    match update {
        StaffMessage::Member {
            revision,
            member,
            request,
        } => members::put(tx, &member, &request, revision).await,
        StaffMessage::Officer { revision, change } => change.put(tx, revision).await,
        StaffMessage::Limits {
            revision,
            member,
            rules,
        } => put_limits(tx, &member, &rules, revision).await,
    }
}

/// Builds the messages that carry a member credit union, all its officers and their limits, for a unit that lacks them.
pub(crate) async fn replication_messages(
    tx: &Transaction,
    member: &str,
) -> Result<Vec<StaffMessage>, Failure> {
    let (request, revision) = members::existing(tx, member).await?;
    let mut all = vec![StaffMessage::Member {
        revision,
        member: member.to_owned(),
        request,
    }];
    for row in tx.query(ALL, &[&member]).await? {
        let change = OfficerChange {
            member: member.to_owned(),
            officer: row.try_get("officer")?,
            name: row.try_get("name")?,
            role: enum_from_text(row.try_get("role")?)?,
            branch: row.try_get("branch")?,
            active: row.try_get("active")?,
        };
        all.push(StaffMessage::Officer {
            revision: row.try_get("revision")?,
            change,
        });
    }

    if let Some(row) = tx.query_opt(LIMITS, &[&member]).await? {
        let revision = row.try_get("revision")?;
        let rules = limits(tx, member).await?;
        all.push(StaffMessage::Limits {
            revision,
            member: member.to_owned(),
            rules,
        });
    }

    Ok(all)
}

/// Lists the officers (bank employees) of one member credit union.
pub(crate) async fn list(tx: &Transaction, member: &str) -> Result<Vec<OfficerView>, Failure> {
    let view = |row: &Row| {
        Ok::<_, Failure>(OfficerView {
            officer: row.try_get("officer")?,
            name: row.try_get("name")?,
            role: enum_from_text(row.try_get("role")?)?,
            branch: row.try_get("branch")?,
            active: row.try_get("active")?,
        })
    };
    tx.query(LIST, &[&member]).await?.iter().map(view).collect()
}

/// A member's authorization limits; empty if none were set.
pub(crate) async fn limits(tx: &Transaction, member: &str) -> Result<Vec<Rule>, Failure> {
    let Some(row) = tx.query_opt(LIMITS, &[&member]).await? else {
        return Ok(Vec::new());
    };
    serde_json::from_value(row.try_get("rules")?)
        .map_err(|error| Failure::internal(format!("limits of {member}: {error}")))
}

/// A bank employee as the API shows it: number, name, role, branch, and whether the officer is still active.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct OfficerView {
    /// Officer number.
    pub(crate) officer: String,
    /// The officer's name.
    pub(crate) name: String,
    /// The officer's role, which determines what the officer may submit and approve: `teller`, `senior_teller`,
    /// `branch_manager` or `head_office`.
    #[schema(value_type = String)]
    pub(crate) role: Role,
    /// The officer's branch.
    pub(crate) branch: String,
    /// Whether the officer still works for the bank.
    pub(crate) active: bool,
}

/// A request to replace the authorization limits of a member credit union's officers. The response has the same form.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LimitsRequest {
    /// One rule for each business, channel and currency: see docs/bank/customers.md.
    #[schema(value_type = Vec<Object>)]
    pub(crate) rules: Vec<Rule>,
}

/// Registers or renames a member and broadcasts the change.
pub(crate) async fn register_member(
    tx: &Transaction,
    member: &str,
    request: &MemberRequest,
    peers: &PeerUnits,
) -> Result<StoredResponse, Failure> {
    tx.query(LOCK_STAFF, &[]).await?;
    let before = find(tx, member).await?.map_or(0, |(_, revision)| revision);
    let revision = next_revision(tx, before).await?;
    put(tx, member, request, revision).await?;

    let message = StaffMessage::Member {
        revision,
        member: member.to_owned(),
        request: request.clone(),
    };
    peers.broadcast(tx, STAFF_MESSAGE, &message).await?;
    StoredResponse::json(
        if before == 0 {
            StatusCode::CREATED
        } else {
            StatusCode::OK
        },
        request,
    )
}
