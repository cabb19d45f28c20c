//! Authorization holds, which reserve funds until they are captured, released or expire. A trigger maintains each account's held total.

use dujiang_bank_domain::{AccountNumber, BankCode, Money};
use dujiang_sdk::{Failure, Problem, Transaction};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::ToSchema;
use uuid::Uuid;

use crate::common::rows::{currency_of, text_enum};

/// Builds a query for the holds that match an SQL condition.
macro_rules! holds {
    ($which:literal) => {
        concat!(
            "SELECT hold, account, currency, amount_minor, text, state, capture, expires_at, created_at FROM holds WHERE ",
            $which
        )
    };
}

const FIND: &str = holds!("hold = $1 AND account = $2");
pub(crate) const LIST: &str = holds!("account = $1 AND state = 'open' ORDER BY hold");
pub(crate) const LOCK_HOLDS: &str =
    holds!("hold = ANY(ARRAY(SELECT unnest($1::uuid[]))) ORDER BY hold FOR NO KEY UPDATE");
pub(crate) const TRY_LOCK_HOLDS: &str =
    holds!("hold = ANY(ARRAY(SELECT unnest($1::uuid[]))) FOR NO KEY UPDATE SKIP LOCKED");

pub(crate) fn not_found(hold: Uuid) -> Problem {
    Problem::new(
        BankCode::HoldNotFound,
        format!("the account has no hold {hold}"),
    )
}

/// Reads an authorization hold of an account, in any state. Fails with `hold.not_found` if the account has no hold with
/// this ID.
pub(crate) async fn read(
    tx: &Transaction,
    account: AccountNumber,
    hold: Uuid,
) -> Result<Hold, Failure> {
    let row = tx.query_opt(FIND, &[&hold, &account.to_string()]).await?;
    Hold::from_row(&row.ok_or_else(|| Failure::Rejected(not_found(hold)))?)
}

text_enum! {
    /// The state of a hold, which is a reservation of funds in an account.
    pub(crate) HoldState {
        /// The hold still reserves its funds: it has not been captured or released, and has not expired.
        Open = "open",
        /// The hold has ended because all or part of its amount was paid to a payee. Any remainder was released.
        Captured = "captured",
        /// The hold was ended on request without a payment, so its funds are available again.
        Released = "released",
        /// The hold's lifetime has passed without a payment, so its funds are available again.
        Expired = "expired",
    }
}

/// A reservation of funds in an account, such as for a card payment, that lasts until it is captured, released or
/// expires.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[expect(
    clippy::struct_field_names,
    reason = "the field names are part of the API"
)]
pub(crate) struct Hold {
    /// Hold ID.
    pub(crate) hold: Uuid,
    /// Account number.
    pub(crate) account: String,
    /// The amount that the hold reserves, or had reserved, in the account.
    pub(crate) amount: Money,
    /// The description that was given when the hold was placed.
    pub(crate) text: String,
    /// Whether the hold still reserves funds, or was captured, released or has expired.
    pub(crate) state: HoldState,
    /// The ID of the posting that paid the held funds to the payee; absent unless the hold was captured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) capture: Option<Uuid>,
    /// The time from which the hold can expire. A background job ends the hold shortly afterwards.
    #[schema(value_type = String, format = DateTime)]
    pub(crate) expires_at: Timestamp,
    /// Creation time.
    #[schema(value_type = String, format = DateTime)]
    pub(crate) created_at: Timestamp,
}

impl Hold {
    pub(crate) fn from_row(row: &Row) -> Result<Self, Failure> {
        Ok(Self {
            hold: row.try_get("hold")?,
            account: row.try_get("account")?,
            amount: Money::new(row.try_get("amount_minor")?, currency_of(row)?),
            text: row.try_get("text")?,
            state: HoldState::parse(row.try_get("state")?)?,
            capture: row.try_get("capture")?,
            expires_at: row.try_get("expires_at")?,
            created_at: row.try_get("created_at")?,
        })
    }
}
