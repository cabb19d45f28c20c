//! Makes every unit apply a launch, a rate or a table from the same business day.
//!
//! A change reaches the other units through the outbox, and each unit takes its own cut-offs. A unit could therefore
//! open a day without a change of that day, and pay other interest than the rest of the bank. To prevent that, the
//! owner of the change first tells every other unit to expect the change. A unit agrees only if it has not opened the
//! change's first day, and then does not open that day until the change has arrived.
//!
//! For example, unit-1 is asked on 4 March to raise the rate `current` from 5 March, and unit-2 agrees. If the rate's
//! message is still in the outbox at 22:00, unit-2 stays on 4 March until the message arrives. If the transaction of
//! unit-1 has failed instead, unit-2 learns that by asking unit-1, and stops waiting.
//!
//! The first launch of a product and the first value of a rate are not expected, because no account can depend on them
//! before they arrive. A new unit expects all the reference data that is older than the unit.

use dujiang_bank_domain::BankCode;
use dujiang_sdk::{Code, Failure, Message, Transaction, UnitContext};
use dujiang_types::slot_of;
use futures_util::future::try_join_all;
use jiff::civil::{Date, date};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::lock::LOCK_CATALOG;
use crate::common::broadcast::peer_slots;
use crate::common::business_day::open_day;
use crate::common::calls;
use crate::common::errors::internal_error;

/// The kind of the inter-unit message that tells a unit to wait for an [`ExpectedChange`].
pub(crate) const EXPECT_MESSAGE: &str = "catalog-expect";
/// The kind of the inter-unit message that asks the owner of an [`ExpectedChange`] whether the change has failed.
pub(crate) const ABANDONED_MESSAGE: &str = "catalog-abandoned";

/// The day on which the built-in rates count as received.
const BEGINNING: Date = date(2000, 1, 1);

const INSERT: &str = "
    INSERT INTO expected_changes (attempt, kind, name, launch, first_day) VALUES ($1, $2, $3, $4, $5)
    ON CONFLICT DO NOTHING";
const HAS_CHANGE: &str = "SELECT has_change($1, $2, $3, $4)";
const ALL: &str = "
    SELECT attempt, kind, name, launch, first_day, has_change(kind, name, launch, first_day) AS has_arrived
    FROM expected_changes";
const MISSING: &str = "
    SELECT kind, name FROM expected_changes
    WHERE first_day <= $1::date AND NOT has_change(kind, name, launch, first_day) LIMIT 1";
const IS_NEW: &str = "
    SELECT FROM expected_changes WHERE kind = 'all' AND NOT EXISTS (SELECT FROM closed_days)";
const DELETE: &str = "DELETE FROM expected_changes WHERE attempt = $1";

/// A launch, or a value of a rate or table, that its owner is about to commit.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ExpectedChange {
    /// New for each attempt, so that the failure of one attempt does not end the wait for its retry.
    attempt: Uuid,
    kind: String,
    pub(crate) name: String,
    launch: Option<i32>,
    first_day: Date,
}

impl ExpectedChange {
    pub(crate) fn launch(code: &str, launch: i32, first_day: Date) -> Self {
        Self::new("launch", code, Some(launch), first_day)
    }

    pub(crate) fn rate(name: &str, first_day: Date) -> Self {
        Self::new("rate", name, None, first_day)
    }

    pub(crate) fn table(name: &str, first_day: Date) -> Self {
        Self::new("table", name, None, first_day)
    }

    fn new(kind: &str, name: &str, launch: Option<i32>, first_day: Date) -> Self {
        Self {
            attempt: Uuid::now_v7(),
            kind: kind.to_owned(),
            name: name.to_owned(),
            launch,
            first_day,
        }
    }

    /// Whether this stands for all the reference data that a new unit lacks.
    pub(crate) fn is_everything(&self) -> bool {
        self.kind == "all"
    }

    /// Tells all other units to expect the change. The caller must hold the catalog's lock until it has committed the
    /// change. Fails if a unit is unavailable, or has already opened the change's first day.
    pub(crate) async fn announce(&self, context: &UnitContext) -> Result<(), Failure> {
        let calls = peer_slots(context)
            .into_iter()
            .map(|(unit, slot)| async move {
                if calls::is_accepted(context, slot, EXPECT_MESSAGE, self).await? {
                    return Ok(());
                }

                let day = self.first_day;
                let detail =
                    format!("{unit} has already opened the business day {day}; choose a later day");
                Err(Failure::rejected(BankCode::DayRejected, detail))
            });
        try_join_all(calls).await.map(drop)
    }

    /// Asks the change's owner whether its transaction has ended without the change.
    pub(crate) async fn is_abandoned(&self, context: &UnitContext) -> Result<bool, Failure> {
        let owner = slot_of(self.name.as_bytes());
        calls::is_accepted(context, owner, ABANDONED_MESSAGE, self).await
    }

    /// Ends the wait for the change.
    pub(crate) async fn forget(&self, tx: &Transaction) -> Result<(), Failure> {
        tx.query(DELETE, &[&self.attempt]).await.map(drop)
    }

    async fn expect(&self, tx: &Transaction) -> Result<(), Failure> {
        // Reading the open day excludes a cut-off until the row is committed.
        if self.first_day <= open_day(tx).await? {
            return Err(Failure::rejected(
                BankCode::DayRejected,
                "the first day of the change has begun",
            ));
        }

        let Self {
            attempt,
            kind,
            name,
            launch,
            first_day,
        } = self;
        tx.query(INSERT, &[attempt, kind, name, launch, first_day])
            .await
            .map(drop)
    }

    async fn confirm_abandoned(&self, tx: &Transaction) -> Result<(), Failure> {
        // Waits for the transaction that has announced the change.
        tx.query(LOCK_CATALOG, &[]).await?;

        let row = tx
            .query_one(
                HAS_CHANGE,
                &[&self.kind, &self.name, &self.launch, &self.first_day],
            )
            .await?;
        if row.try_get(0)? {
            return Err(Failure::rejected(Code::Rejected, "the change is committed"));
        }

        Ok(())
    }
}

/// Answers the messages [`EXPECT_MESSAGE`] and [`ABANDONED_MESSAGE`]. A rejection means "no".
pub(crate) async fn receive(tx: &Transaction, message: &Message) -> Result<(), Failure> {
    let change =
        ExpectedChange::deserialize(&message.payload).map_err(|error| internal_error(&error))?;
    if message.kind == EXPECT_MESSAGE {
        change.expect(tx).await
    } else {
        change.confirm_abandoned(tx).await
    }
}

/// Reads the changes that this unit expects, each with whether it has arrived.
pub(crate) async fn list(tx: &Transaction) -> Result<Vec<(ExpectedChange, bool)>, Failure> {
    let mut changes = Vec::new();
    for row in tx.query(ALL, &[]).await? {
        let change = ExpectedChange {
            attempt: row.try_get("attempt")?,
            kind: row.try_get("kind")?,
            name: row.try_get("name")?,
            launch: row.try_get("launch")?,
            first_day: row.try_get("first_day")?,
        };
        changes.push((change, row.try_get("has_arrived")?));
    }

    Ok(changes)
}

/// Fails as not executed if this unit lacks a change that applies to `day`.
pub(crate) async fn require_arrived(tx: &Transaction, day: Date) -> Result<(), Failure> {
    let Some(row) = tx.query_opt(MISSING, &[&day]).await? else {
        return Ok(());
    };

    let name: &str = row.try_get("name")?;
    let detail = if row.try_get::<_, &str>("kind")? == "all" {
        "this new unit is waiting for the products and rates of the other units; check that all units serve".to_owned()
    } else {
        format!(
            "a change of {name} that applies to {day} has not arrived; check that all units serve"
        )
    };
    Err(Failure::not_executed(Code::Overloaded, detail))
}

/// Fails as not executed if this unit is new, and lacks the reference data that is older than the unit.
///
/// Opening and importing accounts must call this, or the accounts could get the built-in fees and terms instead of the
/// bank's. Loans and time deposits need a current account first.
pub(crate) async fn require_reference_data(tx: &Transaction) -> Result<(), Failure> {
    require_arrived(tx, BEGINNING).await
}

/// Returns the day on which a change from another unit counts as received, and before which it cannot apply.
///
/// That is the open day, so that past days never change. A new unit has no past days, so it keeps the original dates.
pub(super) async fn day_of_receipt(tx: &Transaction) -> Result<Date, Failure> {
    let open = open_day(tx).await?;
    let is_new = tx.query_opt(IS_NEW, &[]).await?.is_some();
    Ok(if is_new { BEGINNING } else { open })
}
