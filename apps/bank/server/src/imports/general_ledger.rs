//! Imports general ledger balances, and sums an import's entries for reconciliation.
//!
//! A control account, such as customer deposits, gets its balance from the imported customer accounts. The record of a
//! control account is therefore not posted, and is only compared with that balance.

use std::collections::{BTreeMap, HashMap, HashSet};

use dujiang_bank_domain::general_ledger::Code;
use dujiang_bank_domain::{Currency, Money};
use dujiang_sdk::{Failure, Transaction};
use dujiang_types::import::{BatchResult, ImportTotals};

use super::error::RecordError;
use super::position::{MIGRATION, post, posting};
use super::record::{Parsed, Record, Records, accepted, column, decimal, fields};
use crate::common::chart::{CENTRE, accounting_rules, booking_entity, parse_gl_key};
use crate::common::rows::currency_of;
use crate::ledger::internal_accounts::BANK;
use crate::ledger::posting::PostingKind;
use crate::ledger::writer::{Leg, NewPosting};

/// The number of entry numbers that one request adds to an import's totals. A page of this size stays far within the
/// statement timeout.
const TOTALS_PAGE: i64 = 50_000;

const BALANCES: &str =
    "SELECT gl, currency, balance_minor FROM imported_balances WHERE import_id = $1";
const UPSERT: &str = "
    INSERT INTO imported_balances (import_id, gl, currency, balance_minor) SELECT $1::text, * FROM unnest($2::text[], $3::text[], $4::bigint[])
    ON CONFLICT (import_id, gl, currency) DO UPDATE SET balance_minor = excluded.balance_minor";
/// Selects how far the import's totals reach, the highest allocated entry number, and the first entry that is not yet
/// totaled. The caller must have locked the import, so that all of the import's entries up to that highest number are
/// visible.
const RANGE: &str = "
    SELECT totaled_through, (SELECT last_value FROM entry_number) AS last_entry,
        (SELECT min(entry) FROM entry_rows WHERE entry > totaled_through) AS next_entry
    FROM imports WHERE import_id = $1";
const ADD_TOTALS: &str = "
    WITH advanced AS (UPDATE imports SET totaled_through = $3 WHERE import_id = $1)
    INSERT INTO import_totals (import_id, gl, currency, balance_minor)
    SELECT $1, coalesce(gl, default_gl), currency, sum(amount_minor) FROM entry_rows AS entries
    WHERE entry > $2 AND entry <= $3 AND (SELECT kind = 'migration' AND text = $1 FROM postings WHERE postings.posting = entries.posting)
    GROUP BY 2, 3
    ON CONFLICT (import_id, gl, currency) DO UPDATE SET balance_minor = import_totals.balance_minor + excluded.balance_minor";
const TOTALS: &str = "SELECT gl, currency, balance_minor FROM import_totals WHERE import_id = $1";

pub(super) async fn members(tx: &Transaction) -> Result<HashSet<String>, Failure> {
    Ok(tx
        .query("SELECT member FROM members", &[])
        .await?
        .iter()
        .map(|row| row.try_get(0))
        .collect::<Result<_, _>>()?)
}

/// Returns the fields `member` and `branch` of an import record. Fails if the member is not in `members`, the branch is
/// malformed, or either is the centre's code `0000`.
pub(super) fn place<'a>(
    record: Record<'a>,
    members: &HashSet<String>,
) -> Parsed<(&'a str, &'a str)> {
    let member = record.text("member")?;
    let branch = record.text("branch")?;
    if !members.contains(member) || member == CENTRE {
        return Err(RecordError::UnknownMember);
    }

    let is_valid = booking_entity(member, branch).is_ok() && branch != CENTRE;
    is_valid
        .then_some((member, branch))
        .ok_or(RecordError::InvalidBranch)
}

async fn balances(
    tx: &Transaction,
    sql: &'static str,
    import: &str,
) -> Result<HashMap<(String, Currency), i64>, Failure> {
    let rows = tx.query(sql, &[&import]).await?;
    rows.iter()
        .map(|row| {
            Ok((
                (row.try_get("gl")?, currency_of(row)?),
                row.try_get("balance_minor")?,
            ))
        })
        .collect()
}

/// Builds the migration posting that credits `amount` to the general ledger key `gl`, and debits the code `counter` of
/// the same branch. Returns `None` if the amount is zero or the key is malformed.
fn change((import, counter): (&str, &str), gl: &str, amount: Money) -> Option<NewPosting> {
    let opposite = Leg::general(
        format!("{}/{counter}", gl.rsplit_once('/')?.0),
        Money::new(-amount.minor, amount.currency),
    );
    posting(
        PostingKind::Migration,
        BANK,
        import,
        vec![Leg::general(gl.to_owned(), amount), opposite],
    )
}

pub(super) async fn load(
    tx: &Transaction,
    records: &Records<'_>,
    result: &mut BatchResult,
) -> Result<(), Failure> {
    let members = members(tx).await?;
    let chart = accounting_rules()?.chart;
    let mut rows = accepted(records.indexed(), result, |record| {
        record.allow(&[&["member", "branch", "code", "currency", "balance"]])?;
        let (member, branch) = place(record, &members)?;
        let code = Code::parse(record.text("code")?)
            .ok()
            .filter(|code| chart.is_postable(*code));
        let account = code
            .and_then(|code| chart.get(code))
            .ok_or(RecordError::NotPostable)?;
        let amount = Money::new(record.minor("balance")?, record.currency()?);

        Ok((
            format!("{member}/{branch}/{}", account.code),
            amount,
            account.subledger.is_some(),
        ))
    });

    rows.retain(|(_, (.., is_control))| !is_control);
    if records.dry_run {
        return Ok(());
    }

    let stored = balances(tx, BALANCES, records.import).await?;
    let postings = rows.iter().filter_map(|(_, (gl, amount, _))| {
        let old = stored
            .get(&(gl.clone(), amount.currency))
            .copied()
            .unwrap_or_default();
        change(
            (records.import, MIGRATION),
            gl,
            Money::new(amount.minor - old, amount.currency),
        )
    });

    post(tx, postings.collect()).await?;
    let keys = column(&rows, |row| &row.0);
    let currencies = column(&rows, |row| row.1.currency.code());
    tx.query(
        UPSERT,
        &[
            &records.import,
            &keys,
            &currencies,
            &column(&rows, |row| row.1.minor),
        ],
    )
    .await
    .map(drop)
}

/// Posts the reversal of all general ledger balances that an import has loaded, against the general ledger code
/// `counter`. Used when the import is discarded or handed back to the legacy system.
pub(super) async fn unload(tx: &Transaction, import: &str, counter: &str) -> Result<(), Failure> {
    let stored = balances(tx, BALANCES, import).await?;
    post(
        tx,
        stored
            .iter()
            .filter_map(|((gl, currency), minor)| {
                change((import, counter), gl, Money::new(-minor, *currency))
            })
            .collect(),
    )
    .await
}

/// Adds the next page of entries to the import's stored totals, and returns the totals once they cover all entries.
/// Until then, the result is empty and not marked as complete. The cost depends only on the entries since the last
/// call.
pub(crate) async fn totals(tx: &Transaction, import: &str) -> Result<ImportTotals, Failure> {
    let range = tx.query_one(RANGE, &[&import]).await?;
    let after: i64 = range.try_get("totaled_through")?;
    let last: i64 = range.try_get("last_entry")?;

    // A page starts at an entry, because a restore can skip billions of numbers.
    let next: Option<i64> = range.try_get("next_entry")?;
    let through = next.map_or(last, |next| last.min(next - 1 + TOTALS_PAGE));
    tx.query(ADD_TOTALS, &[&import, &after, &through]).await?;
    if through < last {
        return Ok(ImportTotals::default());
    }

    let mut records = Vec::new();
    let mut residuals = BTreeMap::<Currency, i64>::new();
    for ((gl, currency), minor) in balances(tx, TOTALS, import).await? {
        let (entity, code) = parse_gl_key(&gl)?;
        if code.to_string() == MIGRATION {
            *residuals.entry(currency).or_default() += minor;
            continue;
        }

        records.push(fields([
            ("member", entity.member.to_string()),
            ("branch", entity.branch.to_string()),
            ("code", code.to_string()),
            ("currency", currency.to_string()),
            ("balance", decimal(minor, currency)),
        ]));
    }

    let residuals = residuals.into_iter().map(|(currency, minor)| {
        (
            format!("migration account in {currency}"),
            decimal(minor, currency),
        )
    });
    Ok(ImportTotals {
        is_complete: true,
        records: BTreeMap::from([("ledger".to_owned(), records)]),
        residuals: residuals.collect(),
    })
}
