//! The states of an import in one unit, and the checks on each change of state.
//!
//! The bank and the legacy system must never both change an account. An import therefore passes through these steps:
//!
//! 1. In `loading` and `held`, the import takes batches of records. Every batch invalidates the last reconciliation.
//! 2. A `held` import becomes `live` only after a clean reconciliation that covers the last batch.
//! 3. A fallback passes through `draining` and `sealed` to `returned`. A `returned` or `discarded` import can be
//!    unloaded.
//!
//! For example, the import `wave-1` is loaded and reconciled at 20:00, and is held at 22:00. The last delta arrives at
//! 22:01. A request to go live fails until that delta has been reconciled too.

use std::collections::BTreeMap;

use dujiang_sdk::{Code, Failure, Transaction};
use dujiang_types::import::{ImportState, ImportStatus, ImportVerdict, OpenImport, RecordBatch};

use super::fallback;
use crate::common::business_day::open_day;
use crate::common::rows::enum_from_text;

/// Takes the advisory lock of the business day exclusively, and so waits for all running transactions that have called
/// `booking_day()`.
const BARRIER: &str = "SELECT pg_advisory_xact_lock(1684826988, 2)";
/// Takes the advisory lock of the business day through `booking_day()`, and lets the transaction write to accounts that
/// an import has fenced. Run this before locking the import's row, because a change of state takes the two locks in
/// that order.
const ENTER: &str = "SELECT booking_day(), set_config('bank.is_importing', 'on', true)";
const PROGRESS: &str = "
    SELECT state, revision, is_reconciled, unreconciled_delta, is_final, state = 'loading' AND current_on < day AS is_outdated
    FROM imports, business_day WHERE import_id = $1";
const OPEN: &str = "SELECT import_id, state, is_final FROM imports WHERE NOT is_unloaded";
const LOCK: &str = "SELECT state FROM imports WHERE import_id = $1 FOR NO KEY UPDATE";
const UPSERT: &str = "
    INSERT INTO imports (import_id, state) VALUES ($1, $2) ON CONFLICT (import_id) DO UPDATE SET state = excluded.state";
const ADVANCE: &str = "
    UPDATE imports SET extract_position = $2, revision = revision + 1, is_reconciled = false,
        unreconciled_delta = CASE WHEN is_reconciled OR unreconciled_delta = $3 THEN $3::text END
    WHERE import_id = $1 AND extract_position <= $2 RETURNING 1";
const RECORD_VERDICT: &str = "
    UPDATE imports SET is_reconciled = $2, unreconciled_delta = NULL, is_final = $2 AND state = 'held',
        current_on = CASE WHEN current_on = day OR NOT $2 OR EXISTS (
            SELECT FROM accounts WHERE import_id = $1 AND state <> 'closed' AND opened_on < (SELECT day FROM business_day)
        ) THEN current_on ELSE day END
    FROM business_day WHERE import_id = $1";
const IS_BUSY: &str = "
    SELECT FROM business_day WHERE closing IS NOT NULL AND $1 UNION ALL SELECT FROM splits WHERE NOT is_cleaned_up
    UNION ALL SELECT WHERE has_open_gap()";
/// Counts the stored records of the import `$1` by record type. Before the cutover, ended holds are counted too:
/// otherwise each ended hold in the extract would hide one surplus open hold in the bank.
const COUNTS: &str = "
    SELECT CASE WHEN is_customer_operated(blocks) THEN 'account' WHEN split_part(product, '.', 1) LIKE '%-loan' THEN 'loan' ELSE 'time-deposit' END AS record_type, count(*)
    FROM accounts WHERE import_id = $1 GROUP BY 1
    UNION ALL SELECT 'number', count(*) FROM legacy_numbers WHERE import_id = $1
    UNION ALL SELECT 'block', count(*) FROM account_blocks JOIN accounts USING (account) WHERE import_id = $1 AND placed_by = 'legacy system'
    UNION ALL SELECT 'hold', count(*) FROM holds JOIN accounts USING (account) JOIN imports USING (import_id)
    WHERE import_id = $1 AND placing_event IS NULL AND (holds.state = 'open' OR imports.state IN ('loading', 'held'))";

/// How far an import from the legacy system is loaded and reconciled in this unit; the table `imports` describes the
/// fields.
struct Progress {
    state: ImportState,
    revision: u64,
    is_reconciled: bool,
    unreconciled_delta: Option<String>,
    is_final: bool,
    is_outdated: bool,
}

fn conflict(import: &str, state: ImportState, action: &str) -> Failure {
    Failure::rejected(
        Code::Rejected,
        format!("the import {import} is {state}, and cannot {action}"),
    )
}

async fn lock_if_exists(tx: &Transaction, import: &str) -> Result<Option<ImportState>, Failure> {
    tx.query_opt(LOCK, &[&import])
        .await?
        .map(|row| enum_from_text(row.try_get(0)?))
        .transpose()
}

fn not_found(import: &str) -> Failure {
    Failure::rejected(Code::NotFound, format!("there is no import {import}"))
}

async fn progress(tx: &Transaction, import: &str) -> Result<Progress, Failure> {
    let row = tx
        .query_opt(PROGRESS, &[&import])
        .await?
        .ok_or_else(|| not_found(import))?;
    Ok(Progress {
        state: enum_from_text(row.try_get("state")?)?,
        revision: row.try_get::<_, i64>("revision")?.unsigned_abs(),
        is_reconciled: row.try_get("is_reconciled")?,
        unreconciled_delta: row.try_get("unreconciled_delta")?,
        is_final: row.try_get("is_final")?,
        is_outdated: row.try_get("is_outdated")?,
    })
}

/// Locks the import's row until the transaction ends, and returns the import's state. Fails if the import does not
/// exist.
pub(crate) async fn lock(tx: &Transaction, import: &str) -> Result<ImportState, Failure> {
    lock_if_exists(tx, import)
        .await?
        .ok_or_else(|| not_found(import))
}

/// Locks the import and lets the transaction post to the import's accounts. Fails unless the import is in one of
/// `states`; `action` completes the error message.
pub(crate) async fn enter(
    tx: &Transaction,
    import: &str,
    states: [ImportState; 2],
    action: &str,
) -> Result<ImportState, Failure> {
    tx.query(ENTER, &[]).await?;
    let state = lock(tx, import).await?;
    if states.contains(&state) {
        Ok(state)
    } else {
        Err(conflict(import, state, action))
    }
}

/// Admits a batch of records to the import, and marks the import as not reconciled. Rejects a batch from an older
/// extract than the import already has, and any batch after the final reconciliation.
pub(crate) async fn admit(
    tx: &Transaction,
    import: &str,
    batch: &RecordBatch,
) -> Result<(), Failure> {
    enter(
        tx,
        import,
        [ImportState::Loading, ImportState::Held],
        "take records",
    )
    .await?;
    if progress(tx, import).await?.is_final {
        return Err(conflict(
            import,
            ImportState::Held,
            "take records after its final reconciliation",
        ));
    }

    let position = i64::try_from(batch.position).unwrap_or(i64::MAX);
    let advanced = tx
        .query_opt(ADVANCE, &[&import, &position, &batch.delta])
        .await?;
    advanced.map(drop).ok_or_else(|| {
        Failure::rejected(
            Code::Rejected,
            format!("the import {import} already has a newer extract"),
        )
    })
}

/// Stores whether the comparison of the imported data with the legacy extract (a reconciliation) was clean, which the
/// import needs to go live. Rejects the result if the reconciliation did not cover every batch that the import has
/// taken.
pub(crate) async fn record_verdict(
    tx: &Transaction,
    import: &str,
    verdict: &ImportVerdict,
) -> Result<(), Failure> {
    let state = lock(tx, import).await?;
    if !matches!(state, ImportState::Loading | ImportState::Held) {
        return Err(conflict(import, state, "record a reconciliation"));
    }

    let progress = progress(tx, import).await?;
    if progress.revision != verdict.revision {
        let detail = format!(
            "the import {import} took records during the reconciliation; repeat it after the load"
        );
        return Err(Failure::rejected(Code::Rejected, detail));
    }

    let is_covered = verdict.delta.is_none()
        || progress.is_reconciled
        || progress.unreconciled_delta == verdict.delta;
    if verdict.is_clean && !is_covered {
        let detail = format!(
            "the import {import} has unreconciled records outside this delta; reconcile a full extract"
        );
        return Err(Failure::rejected(Code::Rejected, detail));
    }

    tx.query(RECORD_VERDICT, &[&import, &verdict.is_clean])
        .await
        .map(drop)
}

/// Changes the import's state. The change waits for running postings, so when it commits, no transaction that the new
/// state forbids is still running.
pub(crate) async fn change(
    tx: &Transaction,
    import: &str,
    next: ImportState,
) -> Result<(), Failure> {
    tx.query(BARRIER, &[]).await?;
    match lock_if_exists(tx, import).await? {
        Some(state) if !state.permits(next) => {
            return Err(conflict(import, state, &format!("become {next}")));
        }
        Some(ImportState::Held)
            if next == ImportState::Live && !progress(tx, import).await?.is_reconciled =>
        {
            let action =
                "become live without a clean reconciliation after its last load; reconcile it";
            return Err(conflict(import, ImportState::Held, action));
        }
        Some(ImportState::Loading)
            if next == ImportState::Held && progress(tx, import).await?.is_outdated =>
        {
            let action = "be held with the interest of an earlier business day; load and reconcile a new full extract";
            return Err(conflict(import, ImportState::Loading, action));
        }
        None if !matches!(next, ImportState::Loading | ImportState::Discarded) => {
            return Err(not_found(import));
        }
        _ => {}
    }

    let is_start = matches!(next, ImportState::Loading | ImportState::Draining);
    if is_start
        && !tx
            .query(IS_BUSY, &[&(next == ImportState::Draining)])
            .await?
            .is_empty()
    {
        return Err(Failure::rejected(
            Code::Rejected,
            "end-of-day processing or the cleanup of a split is running, or a restore has left a gap; retry afterwards",
        ));
    }

    tx.query(UPSERT, &[&import, &next.to_string()])
        .await
        .map(drop)
}

pub(crate) async fn status(tx: &Transaction, import: &str) -> Result<ImportStatus, Failure> {
    let Progress {
        state,
        revision,
        is_reconciled,
        is_outdated,
        ..
    } = progress(tx, import).await?;
    let mut status = ImportStatus {
        state,
        revision,
        is_reconciled,
        is_outdated,
        business_day: Some(open_day(tx).await?),
        pending: 0,
        blockers: Vec::new(),
    };

    if matches!(
        status.state,
        ImportState::Live | ImportState::Draining | ImportState::Sealed
    ) {
        (status.pending, status.blockers) = fallback::obstacles(tx, import).await?;
    }

    Ok(status)
}

/// Returns the state of each of the unit's imports from a legacy system, by name, including live imports. An import
/// that was undone and whose accounts were emptied (unloaded) is left out.
pub(crate) async fn open_imports(
    tx: &Transaction,
) -> Result<BTreeMap<String, OpenImport>, Failure> {
    let mut imports = BTreeMap::new();
    for row in tx.query(OPEN, &[]).await? {
        let import = OpenImport {
            state: enum_from_text(row.try_get("state")?)?,
            is_final: row.try_get("is_final")?,
        };
        imports.insert(row.try_get("import_id")?, import);
    }

    Ok(imports)
}

/// Counts the import's stored records by type. If the source has fewer records of a type, the source has lost some.
/// Customers and requests are not counted, because they outlive an import.
pub(crate) async fn counts(
    tx: &Transaction,
    import: &str,
) -> Result<BTreeMap<String, i64>, Failure> {
    tx.query(COUNTS, &[&import])
        .await?
        .iter()
        .map(|row| Ok((row.try_get("record_type")?, row.try_get("count")?)))
        .collect()
}
