//! Imports blocks of current accounts, such as legal freezes.

use dujiang_bank_domain::Money;
use dujiang_bank_domain::parties::state::{AccountState, Block};
use dujiang_sdk::{Failure, Transaction};
use dujiang_types::import::{BatchResult, Fields};
use jiff::civil::Date;

use super::error::RecordError;
use super::record::{Parsed, Record, Records, accepted, column, decimal, fields};
use super::rows::{describe_found, read_map};
use crate::common::business_day::open_day;
use crate::common::rows::currency_of;

/// The state of an imported block whose record has no field `state`.
pub(super) const DEFAULT_STATE: &str = "active";

const FIELDS: &[&str] = &[
    "customer",
    "account",
    "reference",
    "scope",
    "reason",
    "amount",
    "currency",
    "last_day",
    "state",
    "released",
];

const ACCOUNTS: &str = "
    SELECT account, currency FROM accounts WHERE account = ANY($1) AND is_customer_operated(blocks) ORDER BY account FOR NO KEY UPDATE";
/// Inserts or updates imported blocks.
///
/// The legacy reference is stored as the block's note. The originator `legacy system` cannot be mistaken for an
/// officer, because no officer's ID has a space. A lifted block is never updated, so a record that differs from it
/// becomes a reconciliation break.
const UPSERT: &str = "
    INSERT INTO account_blocks (account, block, note, scope, reason, amount_minor, from_day, until_day, placed_by, lifted_by, lifted_at)
    SELECT account, coalesce(same, next + row_number() OVER (PARTITION BY account) - 1), note, scope, reason, minor,
        least($8::date, last_day), last_day, 'legacy system', CASE WHEN is_lifted THEN 'legacy system' END, CASE WHEN is_lifted THEN now() END
    FROM unnest($1::text[], $2::text[], $3::text[], $4::text[], $5::bigint[], $6::date[], $7::boolean[])
        AS new (account, note, scope, reason, minor, last_day, is_lifted),
        LATERAL (
            SELECT max(block) FILTER (WHERE note = new.note) AS same, next_number(max(block)) AS next FROM account_blocks WHERE account = new.account
        ) AS stored
    ON CONFLICT (account, block) DO UPDATE SET scope = excluded.scope, reason = excluded.reason, amount_minor = excluded.amount_minor,
        from_day = excluded.from_day, until_day = excluded.until_day, lifted_by = excluded.lifted_by, lifted_at = excluded.lifted_at
    WHERE account_blocks.lifted_at IS NULL";
const STORED: &str = "
    SELECT stored.* FROM unnest($1::text[], $2::text[]) WITH ORDINALITY AS keys (wanted, reference, place) LEFT JOIN LATERAL (
        SELECT customer, legacy_number, currency, note, scope, reason, coalesce(amount_minor, 0) AS minor, until_day, lifted_at IS NOT NULL AS is_lifted
        FROM account_blocks JOIN accounts USING (account) WHERE account = wanted AND note = reference AND placed_by = 'legacy system' LIMIT 1
    ) AS stored ON true ORDER BY place";

struct ImportedBlock<'a> {
    account: String,
    reference: &'a str,
    scope: &'a str,
    reason: &'a str,
    /// The blocked amount in minor units; `None` if the whole balance is blocked.
    minor: Option<i64>,
    currency: &'static str,
    last_day: Option<Date>,
    is_lifted: bool,
}

fn parse<'a>(import: &str, record: Record<'a>, today: Date) -> Parsed<ImportedBlock<'a>> {
    record.allow(&[FIELDS])?;
    let currency = record.currency()?;
    let imported = ImportedBlock {
        account: record.account(import, "account")?.to_string(),
        reference: record.text("reference")?,
        scope: record.text("scope")?,
        reason: record.text("reason")?,
        minor: Some(record.minor("amount")?).filter(|minor| *minor != 0),
        currency: currency.code(),
        last_day: record.optional_date("last_day")?,
        is_lifted: match record.text_or("state", DEFAULT_STATE)? {
            "active" => false,
            "lifted" => true,
            _ => return Err(RecordError::InvalidBlockState),
        },
    };

    // An expired block that is not lifted would count towards the control total without freezing anything.
    let from = imported.last_day.map_or(today, |day| day.min(today));
    if from < today && !imported.is_lifted {
        return Err(RecordError::BlockExpired);
    }

    let block = Block {
        id: 1,
        scope: record.variant("scope", "debits, credits or all")?,
        reason: record.variant("reason", "authority, bank or customer")?,
        note: imported.reference.to_owned(),
        amount: imported.minor.map(|minor| Money::new(minor, currency)),
        from,
        until: imported.last_day,
    };
    AccountState::opened()
        .block(block)
        .map_err(RecordError::rule)?;

    Ok(imported)
}

pub(super) async fn load(
    tx: &Transaction,
    records: &Records<'_>,
    result: &mut BatchResult,
) -> Result<(), Failure> {
    let today = open_day(tx).await?;
    let rows = accepted(records.indexed(), result, |record| {
        parse(records.import, record, today)
    });
    if records.dry_run {
        return Ok(());
    }

    let currencies = read_map(tx, ACCOUNTS, &column(&rows, |block| block.account.clone())).await?;
    let rows = accepted(rows, result, |block| match currencies.get(&block.account) {
        Some(currency) if currency == block.currency => Ok(block),
        _ => Err(RecordError::UnsuitableAccount),
    });

    tx.query(
        UPSERT,
        &[
            &column(&rows, |block| &block.account),
            &column(&rows, |block| block.reference),
            &column(&rows, |block| block.scope),
            &column(&rows, |block| block.reason),
            &column(&rows, |block| block.minor),
            &column(&rows, |block| block.last_day),
            &column(&rows, |block| block.is_lifted),
            &today,
        ],
    )
    .await
    .map(drop)
}

pub(super) async fn lookup(
    tx: &Transaction,
    records: &Records<'_>,
) -> Result<Vec<Option<Fields>>, Failure> {
    let accounts = records.keys(|record| record.account(records.import, "account"));
    let references = records.keys(|record| record.text("reference"));

    let rows = tx.query(STORED, &[&accounts, &references]).await?;
    describe_found(&rows, "customer", |row| {
        let is_lifted: bool = row.try_get("is_lifted")?;
        let currency = currency_of(row)?;
        let minor: i64 = row.try_get("minor")?;
        let last_day: Option<Date> = row.try_get("until_day")?;
        let (state, released) = if is_lifted {
            ("lifted", minor)
        } else {
            (DEFAULT_STATE, 0)
        };
        Ok(fields([
            ("customer", row.try_get("customer")?),
            ("account", row.try_get("legacy_number")?),
            ("reference", row.try_get("note")?),
            ("scope", row.try_get("scope")?),
            ("reason", row.try_get("reason")?),
            ("amount", decimal(minor, currency)),
            ("released", decimal(released, currency)),
            ("currency", currency.to_string()),
            ("last_day", last_day.map_or_default(|day| day.to_string())),
            ("state", state.to_owned()),
        ]))
    })
}
