//! Orders that wait for a second person: approved, they are done in the same transaction, once.

use dujiang_bank_controls::limits::{CheckRefusal, Decision, Officer, Role, check};
use dujiang_bank_parties::mask;
use dujiang_routing::AccountNumber;
use dujiang_sdk::{Code, Failure, Outcome, Transaction, Unit, UnitContext, Work};
use dujiang_types::Money;
use http::StatusCode;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio_postgres::Row;
use utoipa::ToSchema;
use uuid::Uuid;

use super::{ACTIVE, Entry, Task, forbidden, officer, registered};
use crate::accounts::currency_of;
use crate::input::of_word;
use crate::policy::{Mode, Principal};
use crate::{journal, ledger::words};

/// Orders that are shown at once: whoever approves works them off from the oldest.
const SHOWN_MAX: i64 = 500;

macro_rules! orders {
    ($which:literal) => {
        concat!(
            "SELECT id, member, maker, task, amount_minor, currency, needs, checker, expires_at, answer, created_at, ",
            "CASE WHEN state = 'pending' AND expires_at <= now() THEN 'expired' ELSE state END AS state ",
            "FROM officer_orders WHERE ",
            $which
        )
    };
}
const FIND: &str = orders!("id = $1");
const TAKE: &str = orders!("id = $1 FOR NO KEY UPDATE");
const PENDING: &str = orders!(
    "state = 'pending' AND expires_at > now() AND member = coalesce($2, member) ORDER BY id LIMIT $1"
);
const END: &str = "UPDATE officer_orders SET state = $2, checker = $3, answer = $4 WHERE id = $1";

words! {
    /// Where an officer's order stands.
    pub(crate) OrderState {
        /// Another officer has to approve it.
        Pending = "pending",
        /// It was done.
        Done = "done",
        /// It was turned down.
        Rejected = "rejected",
        /// Nobody has approved it in time.
        Expired = "expired",
    }
}

/// An order of an officer.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct OfficerOrder {
    /// Its id.
    order: Uuid,
    /// Where it stands.
    state: OrderState,
    /// Where it is found, approved (`/approval`) and turned down (`/rejection`).
    pub(crate) at: String,
    /// The order, whole.
    #[schema(value_type = Object)]
    task: Value,
    /// How much it is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    amount: Option<Money>,
    /// The member whose officers it concerns.
    member: String,
    /// Who has entered it.
    maker: String,
    /// The lowest role that may approve it; none if nobody had to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    needs: Option<Role>,
    /// Who has approved it or turned it down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    checker: Option<String>,
    /// When it was entered.
    #[schema(value_type = String, format = DateTime)]
    created_at: Timestamp,
    /// Until when it waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    expires_at: Option<Timestamp>,
    /// What it was answered with when it was done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    answer: Option<Value>,
}

/// What an outcome says, as it is kept.
pub(super) fn answer(outcome: &Outcome) -> Result<Value, Failure> {
    serde_json::from_str(outcome.body()).map_err(|error| Failure::internal(error.to_string()))
}

impl OfficerOrder {
    fn of(row: &Row, unit: &Unit) -> Result<Self, Failure> {
        let order: Uuid = row.try_get("id")?;
        // Any account names the unit.
        let any = unit.first_slot().and_then(|slot| AccountNumber::new(slot, 0));
        let any = any.ok_or_else(|| Failure::internal("the unit owns no slot"))?;
        let amount: Option<i64> = row.try_get("amount_minor")?;
        let mut task: Value = row.try_get("task")?;
        if let Some(Value::String(number)) = task.pointer_mut("/relation/holder/document/number") {
            *number = mask::number(number);
        }
        Ok(Self {
            order,
            state: OrderState::parse(row.try_get("state")?)?,
            at: format!("/v1/accounts/{any}/orders/{order}"),
            task,
            amount: amount.map(|minor| Ok::<_, Failure>(Money::new(minor, currency_of(row)?))).transpose()?,
            member: row.try_get("member")?,
            maker: row.try_get("maker")?,
            needs: row.try_get::<_, Option<&str>>("needs")?.map(of_word).transpose()?,
            checker: row.try_get("checker")?,
            created_at: row.try_get("created_at")?,
            expires_at: row.try_get("expires_at")?,
            answer: row.try_get("answer")?,
        })
    }

    pub(super) async fn read(tx: &Transaction, unit: &Unit, order: Uuid) -> Result<Self, Failure> {
        Self::of(&tx.query_opt(FIND, &[&order]).await?.ok_or_else(|| not_found(order))?, unit)
    }
}

fn not_found(order: Uuid) -> Failure {
    Failure::refused(Code::NotFound, format!("the unit has no order {order}"))
}

/// Looks at an order.
pub(super) struct Get<'a> {
    pub(super) unit: &'a Unit,
    /// Only this member's orders are visible.
    pub(super) member: Option<&'a str>,
    pub(super) order: Uuid,
}

impl Work for Get<'_> {
    type Output = OfficerOrder;
    async fn run(&self, tx: &Transaction) -> Result<OfficerOrder, Failure> {
        let order = OfficerOrder::read(tx, self.unit, self.order).await?;
        if self.member.is_some_and(|member| member != order.member) {
            return Err(forbidden("the order belongs to another member"));
        }
        Ok(order)
    }
}

/// Orders of the unit that wait, the oldest first.
pub(super) struct List<'a> {
    pub(super) unit: &'a Unit,
    /// Only this member's orders are listed.
    pub(super) member: Option<&'a str>,
}

impl Work for List<'_> {
    type Output = Vec<OfficerOrder>;
    async fn run(&self, tx: &Transaction) -> Result<Vec<OfficerOrder>, Failure> {
        let rows = tx.query(PENDING, &[&SHOWN_MAX, &self.member]).await?;
        rows.iter().map(|row| OfficerOrder::of(row, self.unit)).collect()
    }
}

/// Ends an order that waits.
pub(crate) struct End<'a> {
    pub(crate) context: &'a UnitContext,
    pub(crate) principal: &'a Principal,
    pub(crate) order: Uuid,
    /// False to reject it.
    pub(crate) approved: bool,
}

impl Work for End<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let checker = registered(tx, self.principal, Mode::Write).await?;
        let row = tx.query_opt(TAKE, &[&self.order]).await?.ok_or_else(|| not_found(self.order))?;
        let waiting = OfficerOrder::of(&row, self.context.unit())?;
        if checker.member.as_str() != waiting.member {
            return Err(forbidden(CheckRefusal::OtherMember));
        }
        if waiting.state != OrderState::Pending {
            return Err(Failure::refused(Code::Refused, format!("the order is {} already", waiting.state)));
        }
        let maker = tx.query_opt(ACTIVE, &[&waiting.member, &waiting.maker]).await?;
        let maker = maker.as_ref().map(officer).transpose()?;
        let task: Task = serde_json::from_value(row.try_get("task")?)
            .map_err(|error| Failure::internal(format!("order {}: {error}", self.order)))?;
        let needs = waiting.needs.ok_or_else(|| Failure::internal("an order waits for nobody"))?;
        let answer = if self.approved {
            let left = || forbidden("who has entered it is no officer any more: turn it down");
            let maker = maker.ok_or_else(left)?;
            // The responsible member may have changed since the order was entered.
            task.authorize(tx, self.principal).await?;
            let needs = needs_now(tx, &task, &maker, needs).await?;
            check(needs, &maker, &checker).map_err(forbidden)?;
            Some(self.carry_out(tx, &task, &maker, &checker).await?)
        } else {
            // Whoever has entered it may take it back; others turn down what they could approve.
            let is_own = checker.id == waiting.maker;
            match &maker {
                _ if is_own => {}
                Some(maker) => check(needs, maker, &checker).map_err(forbidden)?,
                None if checker.role >= needs => {}
                None => return Err(forbidden(CheckRefusal::RoleTooLow)),
            }
            journal::rejected(tx, &task, &checker, self.order).await?;
            None
        };
        let state = if self.approved { OrderState::Done } else { OrderState::Rejected };
        tx.query(END, &[&self.order, &state.as_str(), &checker.id, &answer]).await?;
        Outcome::json(StatusCode::CREATED, &OfficerOrder::read(tx, self.context.unit(), self.order).await?)
    }
}

/// The lowest role that may check an order now: what it is about, or the limits, may have changed since it was entered.
async fn needs_now(tx: &Transaction, task: &Task, maker: &Officer, then: Role) -> Result<Role, Failure> {
    match Entry::weigh(tx, maker, task).await?.decide(tx).await? {
        Decision::Refused(why) => Err(forbidden(why)),
        Decision::NeedsChecker(role) => Ok(role.max(then)),
        Decision::Allowed => Ok(then),
    }
}

impl End<'_> {
    /// Does what was ordered, under a key that nobody else has: one with a space in it.
    async fn carry_out(
        &self,
        tx: &Transaction,
        task: &Task,
        maker: &Officer,
        checker: &Officer,
    ) -> Result<Value, Failure> {
        let key = format!("order {}", self.order);
        let by = journal::By::Officer { maker, checker: Some(checker) };
        let done = Box::pin(task.carry_out(tx, self.context, self.principal, &key, Some(&maker.id)));
        answer(&journal::keep(tx, task, by, done).await?)
    }
}
