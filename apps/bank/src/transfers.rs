//! Cash in and out, and transfers within a unit and across units.

use axum::extract::Path;
use dujiang_routing::AccountNumber;
use dujiang_sdk::{
    Code, Failure, Message, MessageOutcome, Problem, Rejection, Reply, Transaction, Unit, Write,
};
use dujiang_types::Money;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::access::Access;
use crate::engine::{Order, Receipt, What};
use crate::input::{self, Amount};
use crate::ledger::{Accounts, Draft, IN_TRANSIT, Leg, PostingKind, PostingState, read_conditions};
use crate::officers::OfficerOrder;
use crate::returns;

/// The one kind of message the bank sends.
pub(crate) const CREDIT: &str = "credit";

const OUTGOING: &str = "
    SELECT state FROM postings WHERE posting = $1 AND kind = 'transfer_out' FOR NO KEY UPDATE";
const COMPLETE: &str = "UPDATE postings SET state = 'completed' WHERE posting = $1";
const REVERSE: &str = "UPDATE postings SET state = 'reversed', reason = $2 WHERE posting = $1";

/// Cash paid in or out.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CashRequest {
    /// How much.
    amount: Amount,
    /// What for, at most 140 characters.
    #[serde(default)]
    text: String,
    /// The day from which it counts for interest, if not the day it is booked on: at most 92 days earlier, and for what stays
    /// within the unit. For corrections by the bank's own staff.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    value_day: Option<Date>,
}

/// A payment to another account.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TransferRequest {
    /// Account number of the receiver.
    pub(crate) to: String,
    /// How much.
    pub(crate) amount: Amount,
    /// What for, at most 140 characters.
    #[serde(default)]
    pub(crate) text: String,
    /// The day from which it counts for interest, if not the day it is booked on: at most 92 days earlier, and for what stays
    /// within the unit. For corrections by the bank's own staff.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    pub(crate) value_day: Option<Date>,
}

/// What is accepted and not done yet.
#[derive(Debug, Serialize, ToSchema)]
#[serde(untagged)]
#[expect(dead_code, reason = "describes what is answered")]
pub(crate) enum Accepted {
    /// On its way to another unit.
    Posting(Receipt),
    /// Waits for another officer.
    Order(Box<OfficerOrder>),
}

/// What another unit is asked to credit.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Credit {
    pub(crate) from: String,
    pub(crate) amount: Money,
    pub(crate) text: String,
}

/// Pays cash in.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/deposits", tag = "postings", request_body = CashRequest,
    params(
        ("account" = String, Path, description = "Account number"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Posted", body = Receipt),
        (status = 202, description = "An officer's order that waits for another one", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn deposit(
    access: Access,
    Path(account): Path<String>,
    write: Write<CashRequest>,
) -> Result<Reply, Rejection> {
    let to = input::own_account(&access, &account)?;
    let order = write.body.order(write.key.as_str(), What::Deposit { to })?;
    Ok(access.submit(order, write.body.value_day).await?)
}

/// Pays cash out.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/cash-withdrawals", tag = "postings", request_body = CashRequest,
    params(
        ("account" = String, Path, description = "Account number"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Posted", body = Receipt),
        (status = 202, description = "An officer's order that waits for another one", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn withdraw(
    access: Access,
    Path(account): Path<String>,
    write: Write<CashRequest>,
) -> Result<Reply, Rejection> {
    let from = input::own_account(&access, &account)?;
    let order = write.body.order(write.key.as_str(), What::Withdrawal { from })?;
    Ok(access.submit(order, write.body.value_day).await?)
}

/// Pays to another account: at once within the unit, by a message to another unit.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/transfers", tag = "postings", request_body = TransferRequest,
    params(
        ("account" = String, Path, description = "Account number of the payer"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Posted within the unit", body = Receipt),
        (status = 202, description = "On its way to another unit: look at the posting. Or an officer's order that waits for another one", body = Accepted),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn transfer(
    access: Access,
    Path(account): Path<String>,
    write: Write<TransferRequest>,
) -> Result<Reply, Rejection> {
    let from = input::own_account(&access, &account)?;
    let order = write.body.order(access.unit(), write.key.as_str(), from)?;
    Ok(access.submit(order, write.body.value_day).await?)
}

impl CashRequest {
    /// The order it is, or what is wrong with it.
    fn order(&self, key: &str, what: What) -> Result<Order, Problem> {
        Ok(Order::new(key, what, self.amount.check()?, input::text(&self.text)?))
    }
}

impl TransferRequest {
    /// The order it is, or what is wrong with it.
    pub(crate) fn order(&self, unit: &Unit, key: &str, from: AccountNumber) -> Result<Order, Problem> {
        let amount = self.amount.check()?;
        let text = input::text(&self.text)?;
        let to = input::account(&self.to)?;
        if from == to {
            return Err(Problem::new(Code::RequestInvalid, "payer and receiver are the same account"));
        }
        let what = What::Transfer { from, to, within: unit.owns(to.slot()) };
        Ok(Order::new(key, what, amount, text))
    }
}

/// The receiving side of a transfer across units.
pub(crate) async fn receive(tx: &Transaction, unit: &Unit, message: &Message) -> Result<(), Failure> {
    // A kind of a newer release is not refused: an instance of that release will know it.
    if message.kind != CREDIT {
        return Err(Failure::not_done(Code::UnitUnavailable, format!("unknown kind {:?}", message.kind)));
    }
    let credit: Credit = serde_json::from_value(message.payload.clone())
        .map_err(|error| Failure::not_done(Code::UnitUnavailable, error.to_string()))?;
    let number = input::account(&message.to).map_err(Failure::Refused)?;
    if !unit.owns(number.slot()) {
        return Err(Failure::not_done(Code::UnitMoved, "the account is at home in another unit"));
    }
    let amount = credit.amount;
    let (mut accounts, mut page) = Accounts::lock(tx, &[number], 2).await?;
    read_conditions(tx, &mut accounts, &mut page, 0).await?;
    let account = accounts.get(number).map_err(Failure::Refused)?;
    account.require(amount.currency).map_err(Failure::Refused)?;
    let leg = account.credit(amount.minor).map_err(Failure::Refused)?;
    let draft =
        Draft::new(Uuid::now_v7(), PostingKind::TransferIn, &number.to_string(), amount, &credit.text);
    let legs = vec![Leg::house(IN_TRANSIT, Money::new(-amount.minor, amount.currency)), leg];
    page.post(tx, vec![Draft { peer: Some(message.id), legs, ..draft }]).await
}

/// The paying side, once the outcome is known: completes the transfer, or gives the money back.
pub(crate) async fn settle(
    tx: &Transaction,
    message: &Message,
    outcome: &MessageOutcome,
) -> Result<(), Failure> {
    let row = tx.query_one(OUTGOING, &[&message.id]).await?;
    if PostingState::parse(row.try_get("state")?)? != PostingState::InTransit {
        return Err(Failure::internal("a message is settled twice"));
    }
    match outcome {
        MessageOutcome::Applied => tx.query(COMPLETE, &[&message.id]).await.map(drop),
        MessageOutcome::Refused { code, .. } => {
            returns::book(tx, message.id).await?;
            tx.query(REVERSE, &[&message.id, &code.as_str()]).await.map(drop)
        }
    }
}
