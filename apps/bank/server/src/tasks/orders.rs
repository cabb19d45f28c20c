//! Reads officers' orders: submitted tasks with their approval state.

use dujiang_bank_domain::controls::limits::Role;
use dujiang_bank_domain::parties::mask;
use dujiang_bank_domain::{AccountNumber, Money};
use dujiang_sdk::{Code, Failure, StoredResponse, Transaction, TransactionBody, Unit};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio_postgres::Row;
use utoipa::ToSchema;
use uuid::Uuid;

use crate::common::errors::{forbidden, internal_error};
use crate::common::rows::{currency_of, enum_from_text, text_enum};

/// The maximum number of pending orders in a list. The list starts with the oldest orders, which checkers handle first.
const LIST_MAX: i64 = 500;

macro_rules! orders {
    ($which:literal) => {
        concat!(
            "SELECT id, member, maker, idempotency_key, task, amount_minor, currency, required_role, checker, expires_at, response, created_at, ",
            "CASE WHEN state = 'pending' AND expires_at <= now() THEN 'expired' ELSE state END AS state ",
            "FROM officer_orders WHERE ",
            $which
        )
    };
}

const FIND: &str = orders!("id = $1");
pub(super) const LOCK: &str = orders!("id = $1 FOR NO KEY UPDATE");
const PENDING: &str = orders!(
    "state = 'pending' AND expires_at > now() AND member = coalesce($2, member) ORDER BY id LIMIT $1"
);

text_enum! {
    /// Whether an officer's order awaits approval, or has been executed, has been rejected or has expired.
    pub(crate) OrderState {
        /// The order awaits the approval of a second officer, and its task has not been executed.
        Pending = "pending",
        /// The order's task has been executed, either at once or after a second officer's approval.
        Done = "done",
        /// A second officer rejected the order, or the submitting officer withdrew it. The task was not executed.
        Rejected = "rejected",
        /// No second officer approved the order within 72 hours, so its task can no longer be executed.
        Expired = "expired",
    }
}

/// A task submitted by an officer, with its approval state.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct OfficerOrder {
    /// Order ID.
    pub(super) order: Uuid,
    /// Whether the order awaits approval, or has been executed, has been rejected or has expired.
    pub(super) state: OrderState,
    /// URL path of the order; append `/approval` or `/rejection` to review it.
    pub(crate) location: String,
    /// The business command that the officer submitted, such as a transfer, with its parameters.
    #[schema(value_type = Object)]
    task: Value,
    /// The amount that is compared with the officer's limits; absent if the task is authorized by role alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    amount: Option<Money>,
    /// The member to which both the submitting and the approving officer belong.
    pub(super) member: String,
    /// The ID of the officer who submitted the order.
    pub(super) maker: String,
    /// The lowest role that may approve; absent if no approval was needed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub(super) required_role: Option<Role>,
    /// The ID of the officer who approved, rejected or withdrew the order; absent if the order has not been reviewed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    checker: Option<String>,
    /// The time at which the officer submitted the order.
    #[schema(value_type = String, format = DateTime)]
    created_at: Timestamp,
    /// The time at which the order expires unless a second officer has approved it; absent if no approval was needed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    expires_at: Option<Timestamp>,
    /// The body of the response that the ordered task has produced; `None` until the task is executed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    response: Option<Value>,
}

/// Parses the body of a stored response as JSON.
pub(crate) fn response_body(outcome: &StoredResponse) -> Result<Value, Failure> {
    serde_json::from_str(outcome.body()).map_err(|error| internal_error(&error))
}

impl OfficerOrder {
    pub(super) fn from_row(row: &Row, unit: &Unit) -> Result<Self, Failure> {
        let order: Uuid = row.try_get("id")?;
        // Any account number in the unit's slots routes to it.
        let any = unit
            .first_slot()
            .and_then(|slot| AccountNumber::new(slot, 0));
        let any = any.ok_or_else(|| Failure::internal("the unit owns no slot"))?;
        let amount: Option<i64> = row.try_get("amount_minor")?;
        let mut task: Value = row.try_get("task")?;
        if let Some(Value::String(number)) = task.pointer_mut("/relation/holder/document/number") {
            *number = mask::number(number);
        }

        Ok(Self {
            order,
            state: OrderState::parse(row.try_get("state")?)?,
            location: format!("/v1/accounts/{any}/orders/{order}"),
            task,
            amount: amount
                .map(|minor| Ok::<_, Failure>(Money::new(minor, currency_of(row)?)))
                .transpose()?,
            member: row.try_get("member")?,
            maker: row.try_get("maker")?,
            required_role: row
                .try_get::<_, Option<&str>>("required_role")?
                .map(enum_from_text)
                .transpose()?,
            checker: row.try_get("checker")?,
            created_at: row.try_get("created_at")?,
            expires_at: row.try_get("expires_at")?,
            response: row.try_get("response")?,
        })
    }

    pub(crate) async fn read(tx: &Transaction, unit: &Unit, order: Uuid) -> Result<Self, Failure> {
        Self::from_row(
            &tx.query_opt(FIND, &[&order])
                .await?
                .ok_or_else(|| order_not_found(order))?,
            unit,
        )
    }
}

pub(super) fn order_not_found(order: Uuid) -> Failure {
    Failure::rejected(Code::NotFound, format!("the unit has no order {order}"))
}

/// Reads an officer's order: a submitted task with its approval state. Rejected if the unit has no such order.
pub(crate) struct GetOrder<'a> {
    pub(crate) unit: &'a Unit,
    /// If set, the order must belong to this member.
    pub(crate) member: Option<&'a str>,
    pub(crate) order: Uuid,
}

impl TransactionBody for GetOrder<'_> {
    type Output = OfficerOrder;
    async fn run(&self, tx: &Transaction) -> Result<OfficerOrder, Failure> {
        let order = OfficerOrder::read(tx, self.unit, self.order).await?;
        if self.member.is_some_and(|member| member != order.member) {
            return Err(forbidden("the order belongs to another member"));
        }
        Ok(order)
    }
}

/// Lists the officers' orders that await a second officer's approval in this unit, oldest first and at most 500.
pub(crate) struct ListOrders<'a> {
    pub(crate) unit: &'a Unit,
    /// If set, only this member's orders are listed.
    pub(crate) member: Option<&'a str>,
}

impl TransactionBody for ListOrders<'_> {
    type Output = Vec<OfficerOrder>;
    async fn run(&self, tx: &Transaction) -> Result<Vec<OfficerOrder>, Failure> {
        let rows = tx.query(PENDING, &[&LIST_MAX, &self.member]).await?;
        rows.iter()
            .map(|row| OfficerOrder::from_row(row, self.unit))
            .collect()
    }
}
