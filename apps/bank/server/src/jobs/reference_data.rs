//! Gives a new unit the bank's reference data, and ends a unit's wait for the changes that it expects.
//!
//! When a unit first sees another unit in its units file, it sends that unit the products, rates, tables, exchange
//! rates, credit unions and officers that it owns. Receiving an item twice has no effect. The new unit asks each other
//! unit whether everything is delivered, and until then opens no account and takes no cut-off.
//! See [`crate::catalog::expected`].

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_sdk::{
    Code, Failure, Message, PollInterval, Transaction, TransactionBody, UnitContext,
};
use dujiang_types::{Slot, UnitId, slot_of};
use serde::Deserialize;
use tokio::time::Instant;

use crate::catalog::changes::{CATALOG_MESSAGE, product_items, rate_item, table_item};
use crate::catalog::expected::{self, ExpectedChange};
use crate::catalog::lock::LOCK_CATALOG;
use crate::common::broadcast::{PeerUnits, peer_slots};
use crate::common::calls;
use crate::common::errors::internal_error;
use crate::operations::exchange::rates::{self, EXCHANGE_RATE_MESSAGE, LOCK_EXCHANGE_RATES};
use crate::operations::staff::{self, LOCK_STAFF, STAFF_MESSAGE};

/// The kind of the inter-unit message that asks whether the unit in its payload has got all of the receiver's data.
pub(crate) const PUBLISHED_MESSAGE: &str = "reference-data-check";

const POLL_MIN: Duration = Duration::from_millis(250);
const POLL_MAX: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

const PUBLISHED: &str = "SELECT unit FROM published_units";
const MARK_PUBLISHED: &str =
    "INSERT INTO published_units SELECT unnest($1::text[]) ON CONFLICT DO NOTHING";
const IS_DELIVERED: &str = "
    SELECT FROM published_units WHERE unit = $1 AND NOT EXISTS (SELECT FROM outbox.pending WHERE kind = ANY($2))";
/// Selects the names of all reference data, except the built-in data that every unit has from its migrations.
const SUBJECTS: &str = "
    SELECT 'member' AS kind, member AS name FROM members WHERE revision > 1 OR member !~ '^000[0-8]$'
    UNION SELECT 'member', member FROM officers
    UNION SELECT 'member', member FROM officer_limits
    UNION SELECT 'rate', name FROM announced_rates WHERE first_day <> '2000-01-01'
    UNION SELECT 'table', name FROM announced_tables WHERE first_day <> '2000-01-01'
    UNION SELECT 'currency', lower(currency) FROM exchange_rates
    UNION SELECT 'product', code FROM product_launches WHERE launch > 1
    UNION SELECT 'product', code FROM product_versions
        WHERE version > 1 OR code !~ '^(personal|company)-current([.](eur|gbp|hkd|jpy|usd))?$'";

/// Runs the job for one unit until the future is dropped.
pub(crate) async fn run(unit: UnitContext) {
    let mut poll = PollInterval::new(POLL_MIN, POLL_MAX);
    let mut quiet_since = Instant::now();
    loop {
        match step(&unit).await {
            Ok(None) => quiet_since = Instant::now(),
            _ if quiet_since.elapsed() < WARNING_INTERVAL => {}
            outcome => {
                quiet_since = Instant::now();
                let cause = outcome.unwrap_or_else(|failure| Some(failure.to_string()));
                tracing::warn!(unit = %unit.unit().name(), cause, "reference data is delayed");
            }
        }

        tokio::time::sleep(poll.after(false)).await;
    }
}

/// Returns the name of a change that the unit still waits for. The name is empty for the data of a new unit.
async fn step(unit: &UnitContext) -> Result<Option<String>, Failure> {
    let (published, changes) = unit.read(&ReadState).await?;
    let mut new_units = peer_slots(unit);
    new_units.retain(|name, _| !published.iter().any(|known| known == name.as_str()));
    if !new_units.is_empty() {
        publish(unit, &new_units).await?;
    }

    // An owner that is unavailable must not prolong the wait for the changes of other owners.
    let mut outcome = Ok(None);
    for (change, has_arrived) in changes {
        let is_over = if has_arrived {
            Ok(true)
        } else if change.is_everything() {
            has_everything(unit).await
        } else {
            change.is_abandoned(unit).await
        };

        match is_over {
            Ok(true) => unit.write(&Forget(&change)).await?,
            Ok(false) => outcome = Ok(Some(change.name)),
            Err(failure) => outcome = Err(failure),
        }
    }

    outcome
}

/// Sends the reference data that this unit owns to `new_units`, with one transaction for each name.
async fn publish(unit: &UnitContext, new_units: &BTreeMap<UnitId, Slot>) -> Result<(), Failure> {
    let peers = PeerUnits::owning(new_units.values().copied());
    for (kind, name) in unit.write(&ListSubjects).await? {
        if unit.unit().owns(slot_of(name.as_bytes())) {
            let subject = Publish {
                kind: &kind,
                name: &name,
                peers: &peers,
            };
            unit.write(&subject).await?;
        }
    }

    let names = new_units.keys().map(ToString::to_string).collect();
    unit.write(&MarkPublished(names)).await
}

async fn has_everything(unit: &UnitContext) -> Result<bool, Failure> {
    let name = unit.unit().name().to_string();
    for slot in peer_slots(unit).into_values() {
        if !calls::is_accepted(unit, slot, PUBLISHED_MESSAGE, &name).await? {
            return Ok(false);
        }
    }

    Ok(true)
}

/// Answers a new unit's [`PUBLISHED_MESSAGE`]. A rejection means that some reference data is not delivered yet.
pub(crate) async fn receive(tx: &Transaction, message: &Message) -> Result<(), Failure> {
    let unit = String::deserialize(&message.payload).map_err(|error| internal_error(&error))?;
    let kinds = vec![CATALOG_MESSAGE, EXCHANGE_RATE_MESSAGE, STAFF_MESSAGE];
    let delivered = tx.query_opt(IS_DELIVERED, &[&unit, &kinds]).await?;
    delivered
        .map(drop)
        .ok_or_else(|| Failure::rejected(Code::Rejected, "the reference data is not delivered yet"))
}

/// Reads the units that have got this unit's reference data, and the changes that this unit expects.
struct ReadState;

impl TransactionBody for ReadState {
    type Output = (Vec<String>, Vec<(ExpectedChange, bool)>);
    async fn run(&self, tx: &Transaction) -> Result<Self::Output, Failure> {
        let mut published = Vec::new();
        for row in tx.query(PUBLISHED, &[]).await? {
            published.push(row.try_get("unit")?);
        }

        Ok((published, expected::list(tx).await?))
    }
}

struct ListSubjects;

impl TransactionBody for ListSubjects {
    type Output = Vec<(String, String)>;
    async fn run(&self, tx: &Transaction) -> Result<Self::Output, Failure> {
        // Waits for the changes in progress, whose broadcasts may leave out the new units.
        for lock in [LOCK_CATALOG, LOCK_STAFF, LOCK_EXCHANGE_RATES] {
            tx.query(lock, &[]).await?;
        }

        let mut subjects = Vec::new();
        for row in tx.query(SUBJECTS, &[]).await? {
            subjects.push((row.try_get("kind")?, row.try_get("name")?));
        }

        Ok(subjects)
    }
}

/// Sends one row of [`SUBJECTS`].
struct Publish<'a> {
    kind: &'a str,
    name: &'a str,
    peers: &'a PeerUnits,
}

impl TransactionBody for Publish<'_> {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        let Self { kind, name, peers } = *self;
        let items = match kind {
            "currency" => return rates::publish(tx, rates::currency(name)?, peers).await,
            "member" => {
                for message in staff::replication_messages(tx, name).await? {
                    peers.broadcast(tx, STAFF_MESSAGE, &message).await?;
                }
                return Ok(());
            }
            "rate" => vec![rate_item(tx, name).await?],
            "table" => vec![table_item(tx, name).await?],
            _ => product_items(tx, name).await?,
        };

        for item in &items {
            peers.broadcast(tx, CATALOG_MESSAGE, item).await?;
        }

        Ok(())
    }
}

struct MarkPublished(Vec<String>);

impl TransactionBody for MarkPublished {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        tx.query(MARK_PUBLISHED, &[&self.0]).await.map(drop)
    }
}

struct Forget<'a>(&'a ExpectedChange);

impl TransactionBody for Forget<'_> {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        self.0.forget(tx).await
    }
}
