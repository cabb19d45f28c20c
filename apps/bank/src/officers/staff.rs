//! Officers and their limits: written at one unit, told to the others.
//!
//! A provisioning channel registers the centre's first two head-office officers. They register the first two of each member, who
//! register the rest. Every change by an officer therefore has a second officer to approve it.

use dujiang_bank_controls::limits::{Limits, Role, Rule};
use dujiang_sdk::{Code, Failure, Message, Outcome, Transaction};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;

use super::api::{LimitsRequest, OfficerView};
use super::members::{self, MemberRequest};
use crate::input::{of_word, word_of};
use crate::other_units::OtherUnits;
use crate::policy::CENTRE;

/// The kind of message.
pub(crate) const KIND: &str = "staff";

/// Changes of a unit's officers and members come one after the other.
pub(super) const LOCK: &str = "SELECT pg_advisory_xact_lock(1684826988, 4)";
const REVISION: &str = "SELECT revision FROM officers WHERE member = $1 AND officer = $2";
const HEADS: &str = "SELECT count(*) FROM officers WHERE member = $1 AND active AND role = 'head_office'";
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

/// An officer as he is to be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OfficerChange {
    pub(crate) member: String,
    pub(crate) officer: String,
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) branch: String,
    pub(super) active: bool,
}

/// What other units are told.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "staff", rename_all = "snake_case")]
pub(super) enum Told {
    Member { revision: i32, member: String, request: MemberRequest },
    Officer { revision: i32, change: OfficerChange },
    Limits { revision: i32, member: String, rules: Vec<Rule> },
}

impl OfficerChange {
    /// Enters or changes the officer here, and tells the other units.
    pub(super) async fn enter(&self, tx: &Transaction, others: &OtherUnits) -> Result<Outcome, Failure> {
        tx.query(LOCK, &[]).await?;
        let before = tx.query_opt(REVISION, &[&self.member, &self.officer]).await?;
        let before: i32 = before.map(|row| row.try_get(0)).transpose()?.unwrap_or(0);
        let was_provisioned = is_self_managed(tx, CENTRE).await?;
        self.put(tx, before + 1).await?;
        // Otherwise provisioning by a channel would reopen.
        if was_provisioned && !is_self_managed(tx, CENTRE).await? {
            let detail = "the centre needs two head_office officers; register a successor first";
            return Err(Failure::refused(Code::Refused, detail));
        }
        if heads(tx, CENTRE).await? == 0 || heads(tx, &self.member).await? == 0 {
            let detail = format!(
                "head office comes first, that of {CENTRE} before any other's, and is dismissed last"
            );
            return Err(Failure::refused(Code::Refused, detail));
        }
        others.tell(tx, KIND, &Told::Officer { revision: before + 1, change: self.clone() }).await?;
        let view = OfficerView {
            officer: self.officer.clone(),
            name: self.name.clone(),
            role: self.role,
            branch: self.branch.clone(),
            active: self.active,
        };
        Outcome::json(if before == 0 { StatusCode::CREATED } else { StatusCode::OK }, &view)
    }

    async fn put(&self, tx: &Transaction, revision: i32) -> Result<(), Failure> {
        let role = word_of(&self.role)?;
        let (member, officer, name, branch) = (&self.member, &self.officer, &self.name, &self.branch);
        tx.query(PUT, &[member, officer, name, &role, branch, &self.active, &revision]).await.map(drop)
    }
}

async fn heads(tx: &Transaction, member: &str) -> Result<i64, Failure> {
    Ok(tx.query_one(HEADS, &[&member]).await?.try_get(0)?)
}

/// True if the member has the two head-office officers that maker-checker needs.
pub(super) async fn is_self_managed(tx: &Transaction, member: &str) -> Result<bool, Failure> {
    members::require(tx, member).await?;
    Ok(heads(tx, member).await? >= 2)
}

/// Changes what officers of a member may do, and tells the other units.
pub(super) async fn set_limits(
    tx: &Transaction,
    member: &str,
    rules: &[Rule],
    others: &OtherUnits,
) -> Result<Outcome, Failure> {
    tx.query(LOCK, &[]).await?;
    let before = tx.query_opt(LIMITS, &[&member]).await?;
    let before: i32 = before.map(|row| row.try_get("revision")).transpose()?.unwrap_or(0);
    put_limits(tx, member, rules, before + 1).await?;
    let told = Told::Limits { revision: before + 1, member: member.to_owned(), rules: rules.to_vec() };
    others.tell(tx, KIND, &told).await?;
    Outcome::json(StatusCode::OK, &LimitsRequest { rules: rules.to_vec() })
}

async fn put_limits(tx: &Transaction, member: &str, rules: &[Rule], revision: i32) -> Result<(), Failure> {
    Limits::new(rules.to_vec()).map_err(|error| Failure::refused(Code::RequestInvalid, error.to_string()))?;
    let document = serde_json::to_value(rules).map_err(|error| Failure::internal(error.to_string()))?;
    tx.query(PUT_LIMITS, &[&member, &document, &revision]).await.map(drop)
}

/// Takes what another unit has changed; what is older than what is here changes nothing.
pub(crate) async fn receive(tx: &Transaction, message: &Message) -> Result<(), Failure> {
    // What a newer release says is not refused: an instance of that release will know it.
    let told: Told = serde_json::from_value(message.payload.clone())
        .map_err(|error| Failure::not_done(Code::UnitUnavailable, error.to_string()))?;
    tx.query(LOCK, &[]).await?;
    match told {
        Told::Member { revision, member, request } => members::put(tx, &member, &request, revision).await,
        Told::Officer { revision, change } => change.put(tx, revision).await,
        Told::Limits { revision, member, rules } => put_limits(tx, &member, &rules, revision).await,
    }
}

/// A member's officers and what they may do, as other units are told of it.
pub(super) async fn all_of(tx: &Transaction, member: &str) -> Result<Vec<Told>, Failure> {
    let mut all = Vec::new();
    for row in tx.query(ALL, &[&member]).await? {
        let change = OfficerChange {
            member: member.to_owned(),
            officer: row.try_get("officer")?,
            name: row.try_get("name")?,
            role: of_word(row.try_get("role")?)?,
            branch: row.try_get("branch")?,
            active: row.try_get("active")?,
        };
        all.push(Told::Officer { revision: row.try_get("revision")?, change });
    }
    if let Some(row) = tx.query_opt(LIMITS, &[&member]).await? {
        let (revision, rules) = (row.try_get("revision")?, limits(tx, member).await?);
        all.push(Told::Limits { revision, member: member.to_owned(), rules });
    }
    Ok(all)
}

/// The officers of a member.
pub(super) async fn list(tx: &Transaction, member: &str) -> Result<Vec<OfficerView>, Failure> {
    let view = |row: &Row| {
        Ok::<_, Failure>(OfficerView {
            officer: row.try_get("officer")?,
            name: row.try_get("name")?,
            role: of_word(row.try_get("role")?)?,
            branch: row.try_get("branch")?,
            active: row.try_get("active")?,
        })
    };
    tx.query(LIST, &[&member]).await?.iter().map(view).collect()
}

/// What officers of a member may do; none if nobody has said.
pub(super) async fn limits(tx: &Transaction, member: &str) -> Result<Vec<Rule>, Failure> {
    let Some(row) = tx.query_opt(LIMITS, &[&member]).await? else { return Ok(Vec::new()) };
    serde_json::from_value(row.try_get("rules")?)
        .map_err(|error| Failure::internal(format!("limits of {member}: {error}")))
}
