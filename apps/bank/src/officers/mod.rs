//! The bank's own staff: what an officer may do alone, and what waits for a second one.
//!
//! An officer is identified by the `member` and `sub` claims; the role comes from the bank's register. A [`Task`] within the
//! officer's limits is executed at once. Any other is stored, and executed in the transaction in which a second officer approves
//! it. The limit rules are in `dujiang_bank_controls`.

pub(crate) mod api;
mod approval;
mod authority;
pub(crate) mod members;
mod staff;
mod task;

use dujiang_bank_controls::limits::{Business, Channel, Decision, Limits, Officer, Order, Role};
use dujiang_bank_parties::{BranchId, MemberId};
use dujiang_sdk::{Code, Failure, Outcome, Transaction, UnitContext, Work};
use dujiang_types::Money;
use http::StatusCode;
use jiff::civil::Date;
use tokio_postgres::Row;
use uuid::Uuid;

use crate::catalog::open_day;
use crate::input::{of_word, word_of};
use crate::journal::{self, By};
use crate::policy::{Mode, Principal, PrincipalType};
pub(crate) use approval::{End, OfficerOrder};
use authority::Weight;
pub(crate) use staff::{KIND, receive};
pub(crate) use task::Task;

/// How long an order waits for approval: over a weekend.
const WAITS_HOURS: i32 = 72;

/// Locked: what an officer does alone in a day is added up order by order.
const LOCK_ACTIVE: &str = "
    SELECT member, officer, role, branch FROM officers WHERE member = $1 AND officer = $2 AND active FOR NO KEY UPDATE";
const ACTIVE: &str =
    "SELECT member, officer, role, branch FROM officers WHERE member = $1 AND officer = $2 AND active";
const ALONE_TODAY: &str = "
    SELECT coalesce(sum(amount_minor), 0)::bigint AS minor FROM officer_orders
    WHERE member = $1 AND maker = $2 AND day = $3 AND business = $4 AND currency = $5 AND needs IS NULL";
const KEEP: &str = "
    INSERT INTO officer_orders (id, member, maker, task, business, amount_minor, currency, day, state, needs, expires_at, answer)
    VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, now() + $11::integer * interval '1 hour', $12)";

/// The register's entry for a principal, locked if `mode` is `Write`. Denies everyone but active officers.
pub(crate) async fn registered(
    tx: &Transaction,
    principal: &Principal,
    mode: Mode,
) -> Result<Officer, Failure> {
    let sql = if mode == Mode::Write { LOCK_ACTIVE } else { ACTIVE };
    match tx.query_opt(sql, &[&principal.member(), &principal.claims().sub]).await? {
        Some(row) if principal.kind() == PrincipalType::Officer => officer(&row),
        _ => {
            Err(forbidden("the token's subject is not an active officer of its member; contact head office"))
        }
    }
}

fn forbidden(why: impl std::fmt::Display) -> Failure {
    Failure::refused(Code::Forbidden, why.to_string())
}

/// An officer as the rules have one.
fn officer(row: &Row) -> Result<Officer, Failure> {
    let malformed = |_| Failure::internal("an officer's member or branch is malformed");
    Ok(Officer {
        id: row.try_get("officer")?,
        role: of_word(row.try_get("role")?)?,
        member: MemberId::new(row.try_get::<_, &str>("member")?).map_err(malformed)?,
        branch: BranchId::new(row.try_get::<_, &str>("branch")?).map_err(malformed)?,
    })
}

/// Authorizes a task, then executes it or queues it for approval.
pub(crate) struct Ordered<'a> {
    pub(crate) context: &'a UnitContext,
    pub(crate) principal: &'a Principal,
    pub(crate) task: &'a Task,
    pub(crate) key: &'a str,
}

impl Work for Ordered<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        if let Some(scope) = self.task.additional_scope() {
            self.principal.require(scope).map_err(Failure::Refused)?;
        }
        if self.principal.kind() != PrincipalType::Officer {
            self.task.authorize(tx, self.principal).await?;
            let done = Box::pin(self.task.carry_out(tx, self.context, self.principal, self.key, None));
            return journal::keep(tx, self.task, By::Client(self.principal), done).await;
        }
        let officer = registered(tx, self.principal, Mode::Write).await?;
        self.task.authorize(tx, self.principal).await?;
        let entry = Entry::weigh(tx, &officer, self.task).await?;
        match entry.decide(tx).await? {
            Decision::Refused(why) => Err(forbidden(why)),
            Decision::NeedsChecker(role) => {
                let order = entry.keep(tx, Some(role), None).await?;
                let waits = OfficerOrder::read(tx, self.context.unit(), order).await?;
                Outcome::json(StatusCode::ACCEPTED, &waits)
            }
            Decision::Allowed => {
                let by = By::Officer { maker: &officer, checker: None };
                let done = Box::pin(self.task.carry_out(
                    tx,
                    self.context,
                    self.principal,
                    self.key,
                    Some(&officer.id),
                ));
                let outcome = journal::keep(tx, self.task, by, done).await?;
                entry.keep(tx, None, Some(&outcome)).await?;
                Ok(outcome)
            }
        }
    }
}

/// An order on its way into the list of orders.
struct Entry<'a> {
    officer: &'a Officer,
    task: &'a Task,
    weight: Weight,
    /// The business day it is ordered on.
    day: Date,
}

impl<'a> Entry<'a> {
    /// Weighs an order that is already authorized.
    async fn weigh(tx: &Transaction, officer: &'a Officer, task: &'a Task) -> Result<Self, Failure> {
        let day = match task {
            // It ends the day, for which it waits until nobody holds it open.
            Task::CutOff { day } => *day,
            // Before the journal: whoever writes there does not wait for a cut-off.
            _ => open_day(tx).await?,
        };
        Ok(Self { officer, task, weight: task.weigh(tx).await?, day })
    }

    /// What the officer may do about it.
    async fn decide(&self, tx: &Transaction) -> Result<Decision, Failure> {
        let decision = self.decide_by_weight(tx).await?;
        if decision == Decision::Allowed && self.task.always_needs_checker() {
            return Ok(Decision::NeedsChecker(self.officer.role.max(Role::SeniorTeller)));
        }
        Ok(decision)
    }

    async fn decide_by_weight(&self, tx: &Transaction) -> Result<Decision, Failure> {
        let member = self.officer.member.as_str();
        let (business, amount) = match self.weight {
            Weight::Duty(duty) => return Ok(duty.decide(self.officer.role)),
            Weight::Amount(business, amount) => (business, amount),
        };
        let limits = Limits::new(staff::limits(tx, member).await?)
            .map_err(|error| Failure::internal(format!("limits of {member}: {error}")))?;
        let (word, currency) = (word_of(&business)?, amount.currency.code());
        let row =
            tx.query_one(ALONE_TODAY, &[&member, &self.officer.id, &self.day, &word, &currency]).await?;
        let today: i64 = row.try_get("minor")?;
        let member = self.officer.member.clone();
        Ok(limits.decide(self.officer, &Order { business, channel: Channel::Counter, amount, member }, today))
    }

    /// Writes it down: as done with this outcome, or as waiting for somebody of a role. Gives its id.
    async fn keep(
        &self,
        tx: &Transaction,
        needs: Option<Role>,
        done: Option<&Outcome>,
    ) -> Result<Uuid, Failure> {
        let (business, amount): (Option<Business>, Option<Money>) = match self.weight {
            Weight::Duty(_) => (None, None),
            Weight::Amount(business, amount) => (Some(business), Some(amount)),
        };
        let business = business.as_ref().map(word_of).transpose()?;
        let (minor, currency) =
            (amount.map(|amount| amount.minor), amount.map(|amount| amount.currency.code()));
        let state = if needs.is_some() { "pending" } else { "done" };
        let waits = needs.map(|_| WAITS_HOURS);
        let needs = needs.as_ref().map(word_of).transpose()?;
        // What waits is done from here later; of what is done not everything is kept.
        let task = match done {
            None => serde_json::to_value(self.task).map_err(|error| Failure::internal(error.to_string()))?,
            Some(_) => self.task.noted()?,
        };
        let answer = done.map(approval::answer).transpose()?;
        let (member, maker) = (self.officer.member.as_str(), &self.officer.id);
        let id = Uuid::now_v7();
        tx.query(
            KEEP,
            &[
                &id, &member, maker, &task, &business, &minor, &currency, &self.day, &state, &needs, &waits,
                &answer,
            ],
        )
        .await?;
        Ok(id)
    }
}
