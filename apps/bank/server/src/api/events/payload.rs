//! Event payloads in the `CloudEvents` 1.0 format, built from database rows.

use dujiang_bank_domain::{Currency, Money};
use dujiang_sdk::Failure;
use dujiang_types::UnitId;
use jiff::Timestamp;
use jiff::civil::Date;
use serde::Serialize;
use tokio_postgres::Row;
use utoipa::ToSchema;
use uuid::Uuid;

use crate::common::rows::{created_at, currency_of};
use crate::ledger::posting::{PostingKind, PostingState};
use crate::operations::payments::holds::HoldState;

/// The version of the `CloudEvents` specification that every event of the feed declares in `specversion`.
const SPECIFICATION: &str = "1.0";

/// One event of the bank's event feed, such as a new posting or a closed business day, in the `CloudEvents` 1.0 format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct Event {
    /// The version of the `CloudEvents` specification that the event follows: `1.0`.
    #[schema(example = "1.0")]
    specversion: String,
    /// The event's sequence number within its unit. Pass this number as the cursor `after` to read the following
    /// events.
    #[schema(example = "4711")]
    id: String,
    /// The unit in which the event occurred, as `/units/NAME`.
    #[schema(example = "/units/unit-1")]
    source: String,
    /// Event type; see docs/bank/payments.md.
    #[serde(rename = "type")]
    #[schema(example = "dujiang.bank.posting")]
    kind: String,
    /// What the event concerns: an account number, a customer number, a business day or a restore.
    subject: String,
    /// Creation time.
    #[schema(value_type = String, format = DateTime)]
    time: Timestamp,
    /// The details of what happened. Their form depends on the event's type.
    data: Data,
    #[serde(skip)]
    pub(super) number: i64,
}

/// The details of one event of the bank's feed: a posting, a closed day, an opened account, a state change, a hold or
/// a retraction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[serde(untagged)]
pub(crate) enum Data {
    /// A posting was created.
    Posting(Posted),
    /// A business day was closed.
    DayClosed(DayClosed),
    /// An account was opened.
    AccountOpened(AccountOpened),
    /// An account's or customer's state changed, or a block was placed or lifted.
    StateChanged(StateChanged),
    /// A hold was placed or ended.
    Hold(HoldChanged),
    /// A restore, or a promotion without proof, has changed the unit's history.
    Retracted(Retracted),
}

/// The details of the event for a new posting. They show the posting as it was created, without later changes of its
/// state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = PostedEvent)]
pub(crate) struct Posted {
    /// Posting ID.
    posting: Uuid,
    /// Posting type.
    kind: PostingKind,
    /// The state that the posting had when it was created, which may have changed since.
    state: PostingState,
    /// The account for which the posting was ordered, such as the payer of a transfer.
    account: String,
    /// Payee, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<String>,
    /// The amount that the posting moves.
    amount: Money,
    /// The posting's description.
    text: String,
    /// Booking date.
    #[schema(value_type = String, format = Date)]
    booking_day: Date,
    /// Value date, from which interest accrues.
    #[schema(value_type = String, format = Date)]
    value_day: Date,
    /// The ID of the related posting or payment on the other side of a transfer between units or a payment between
    /// banks.
    #[serde(skip_serializing_if = "Option::is_none")]
    peer_posting: Option<Uuid>,
    /// The ID of the posting that this posting reverses.
    #[serde(skip_serializing_if = "Option::is_none")]
    reverses: Option<Uuid>,
    /// The posting's entries: two or more, which sum to zero in each currency.
    entries: Vec<PostedEntry>,
}

/// An entry of a posting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct PostedEntry {
    /// Account number, or the name of an internal account.
    account: String,
    /// Signed amount: positive for a credit, negative for a debit.
    amount: Money,
    /// Balance after the entry; absent for internal accounts.
    #[serde(skip_serializing_if = "Option::is_none")]
    balance_after: Option<Money>,
}

/// A business day that was closed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct DayClosed {
    /// The business day that was closed.
    #[schema(value_type = String, format = Date)]
    day: Date,
}

/// An account that was opened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct AccountOpened {
    /// The customer number of the new account's holder.
    customer: String,
    /// The member credit union that keeps the new account.
    member: String,
    /// The branch that keeps the new account.
    branch: String,
    /// The new account's currency, as an ISO 4217 code such as `CNY`.
    currency: Currency,
    /// The code of the product under which the account was opened.
    product: String,
}

/// An account or a customer whose state has changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct StateChanged {
    /// The name of the action that caused the change, as recorded in the business journal.
    #[schema(example = "account_step")]
    action: String,
    /// The lifecycle state of the account or customer after the change, if the journal's record has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(example = "dormant")]
    state: Option<String>,
    /// The sequence number of the record in the tamper-evident business journal that documents this change of state.
    record: i64,
}

/// A hold that was placed, or has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct HoldChanged {
    /// Hold ID.
    hold: Uuid,
    /// The amount that the hold reserves, or had reserved, in the account.
    amount: Money,
    /// The hold's state after the event: `open`, `captured`, `released` or `expired`.
    state: HoldState,
    /// The ID of the posting that debited the held funds; only for a captured hold.
    #[serde(skip_serializing_if = "Option::is_none")]
    capture: Option<Uuid>,
}

/// Retracts all earlier events above a cursor. Drop those events, and read the feed again from that cursor: it has each
/// event that still holds. Skip this event when it then arrives a second time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct Retracted {
    /// The cursor. The events up to this `id` are unchanged.
    after: i64,
}

impl Event {
    fn new(
        unit: &UnitId,
        row: &Row,
        kind: &str,
        subject: String,
        data: Data,
    ) -> Result<Self, Failure> {
        let number = row.try_get("number")?;
        Ok(Self {
            specversion: SPECIFICATION.into(),
            id: format!("{number}"),
            source: format!("/units/{unit}"),
            kind: format!("dujiang.bank.{kind}"),
            subject,
            time: created_at(row)?,
            data,
            number,
        })
    }

    /// Builds the event for a new posting from the posting's row and its entries.
    pub(super) fn posting(unit: &UnitId, row: &Row, entries: &[&Row]) -> Result<Self, Failure> {
        let kind = PostingKind::parse(row.try_get("kind")?)?;
        let entry = |row: &&Row| {
            let currency = currency_of(row)?;
            Ok(PostedEntry {
                account: row.try_get("account")?,
                amount: Money::new(row.try_get("amount_minor")?, currency),
                balance_after: row
                    .try_get::<_, Option<i64>>("balance_after")?
                    .map(|minor| Money::new(minor, currency)),
            })
        };

        let posted = Posted {
            posting: row.try_get("posting")?,
            kind,
            state: kind.initial_state(),
            account: row.try_get("account")?,
            to: row.try_get("to_account")?,
            amount: Money::new(row.try_get("amount_minor")?, currency_of(row)?),
            text: row.try_get("text")?,
            booking_day: row.try_get("booking_day")?,
            value_day: row.try_get("value_day")?,
            peer_posting: row.try_get("peer_posting")?,
            reverses: row.try_get("reverses")?,
            entries: entries.iter().map(entry).collect::<Result<_, Failure>>()?,
        };

        let kind = match kind {
            PostingKind::LoanDrawn => "loan-paid-out",
            // Version 8 IDs come from end-of-day processing; others are withdrawals.
            PostingKind::TimeDepositPaid if posted.posting.get_version_num() == 8 => {
                "deposit-matured"
            }
            _ => "posting",
        };

        Self::new(
            unit,
            row,
            kind,
            posted.account.clone(),
            Data::Posting(posted),
        )
    }

    /// Builds the `account-opened` event from the account's row.
    pub(super) fn account_opened(unit: &UnitId, row: &Row) -> Result<Self, Failure> {
        let opened = AccountOpened {
            customer: row.try_get("customer")?,
            member: row.try_get("member")?,
            branch: row.try_get("branch")?,
            currency: currency_of(row)?,
            product: row.try_get("product")?,
        };
        Self::new(
            unit,
            row,
            "account-opened",
            row.try_get("account")?,
            Data::AccountOpened(opened),
        )
    }

    /// Builds the `account-changed` or `customer-changed` event from a record of the business journal.
    pub(super) fn state_changed(unit: &UnitId, row: &Row) -> Result<Self, Failure> {
        let changed = StateChanged {
            action: row.try_get("action")?,
            state: row.try_get("state")?,
            record: row.try_get("record")?,
        };
        let kind = format!("{}-changed", row.try_get::<_, &str>("kind")?);
        Self::new(
            unit,
            row,
            &kind,
            row.try_get("object")?,
            Data::StateChanged(changed),
        )
    }

    /// Builds the `hold-placed` or `hold-ended` event from the hold's row.
    pub(super) fn hold_changed(unit: &UnitId, row: &Row) -> Result<Self, Failure> {
        let state = HoldState::parse(row.try_get("state")?)?;
        let changed = HoldChanged {
            hold: row.try_get("hold")?,
            amount: Money::new(row.try_get("amount_minor")?, currency_of(row)?),
            state,
            capture: row.try_get("capture")?,
        };
        let kind = if state == HoldState::Open {
            "hold-placed"
        } else {
            "hold-ended"
        };

        Self::new(
            unit,
            row,
            kind,
            row.try_get("account")?,
            Data::Hold(changed),
        )
    }

    /// Builds the `events-retracted` event from the row of a restore.
    pub(super) fn retracted(unit: &UnitId, row: &Row) -> Result<Self, Failure> {
        let after = row.try_get("events_kept_through")?;
        Self::new(
            unit,
            row,
            "events-retracted",
            row.try_get("restore")?,
            Data::Retracted(Retracted { after }),
        )
    }

    /// Builds the `day-closed` event from the row of the closed business day.
    pub(super) fn day_closed(unit: &UnitId, row: &Row) -> Result<Self, Failure> {
        let day: Date = row.try_get("day")?;
        Self::new(
            unit,
            row,
            "day-closed",
            day.to_string(),
            Data::DayClosed(DayClosed { day }),
        )
    }
}
