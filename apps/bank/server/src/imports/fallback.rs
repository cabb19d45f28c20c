//! Hands an import's accounts back to the legacy system when a migration wave must be undone.
//!
//! Customers may have used their accounts since the cutover, so the legacy system's balances are out of date. The
//! fallback has three steps:
//!
//! 1. [`obstacles`] reports the payments that are still in flight, and the changes that an export cannot express.
//! 2. [`export`] returns the postings of the imported accounts, for the legacy system to apply.
//! 3. [`unload`] empties and closes the accounts.
//!
//! For example, an account is imported on 1 March with 1,000 yuan, and its holder deposits 200 yuan. The export
//! contains the deposit. The unload moves 1,200 yuan to the settlement account with the legacy system, and closes the
//! account.

use dujiang_sdk::{Failure, Transaction};
use dujiang_types::headers::client_key;
use dujiang_types::import::{ExportPage, ImportState};
use jiff::civil::Date;
use uuid::Uuid;

use super::accounts::END_CONTRACTS;
use super::position::{MIGRATION, Position, StoredAccount, post};
use super::record::{decimal, fields};
use super::{general_ledger, kyc};
use crate::archive::history::ArchivedHistory;
use crate::common::business_day::open_day;
use crate::common::rows::currency_of;

/// The general ledger code of the settlement account with the legacy system, to which balances are moved when accounts
/// are handed back.
const SETTLEMENT: &str = "300105";
/// The number of accounts that one request exports or closes when an import is undone.
const PAGE: i64 = 1_000;

/// Counts the transfers, recalls and interbank payments of the import `$1` whose outcome is still open, and that can
/// therefore still credit one of its accounts.
const PENDING: &str = "
    SELECT count(*) FROM (
        SELECT id AS posting FROM pending_messages
        UNION ALL SELECT posting FROM recalls WHERE state = 'pending'
        UNION ALL SELECT posting FROM payments_out WHERE next_attempt IS NOT NULL
    ) AS open
    WHERE (SELECT import_id FROM postings JOIN accounts USING (account) WHERE postings.posting = open.posting) = $1";
const BLOCKERS: &str = "
    SELECT format('%s (%s, such as account %s)', reason, count(*), min(legacy_number)) FROM (
        SELECT 'holds were placed' AS reason, account FROM holds WHERE state = 'open' AND placing_event IS NOT NULL
        UNION ALL SELECT 'blocks were placed', account FROM account_blocks WHERE lifted_at IS NULL AND placed_by IS DISTINCT FROM 'legacy system'
        UNION ALL SELECT 'imported blocks were lifted', account FROM account_blocks
            WHERE lifted_at IS NOT NULL AND placed_by = 'legacy system' AND lifted_by IS DISTINCT FROM placed_by
        UNION ALL SELECT 'customers were suspended', account FROM customers JOIN accounts USING (customer)
            WHERE customers.state IN ('suspended', 'ended')
                AND EXISTS (SELECT FROM journal WHERE kind = 'customer' AND object = customer AND action = 'customer_step')
        UNION ALL SELECT 'fees or interest are owed', account FROM receivables WHERE open_minor > 0
        UNION ALL SELECT 'postings were archived', account FROM archived_balances
        UNION ALL SELECT 'payment files are scheduled', account FROM scheduled_files
        UNION ALL SELECT 'funds are in suspense', account FROM suspense WHERE ended_by IS NULL
        UNION ALL SELECT 'penalty interest has accrued', account FROM loan_state JOIN accounts USING (account)
            WHERE until > opened_on AND greatest(booked_penalty_minor, penalty_minor) > penalty_paid_minor + penalty_waived_minor
        UNION ALL SELECT 'written-off debt is owed', account FROM loan_state WHERE is_recoverable
        UNION ALL SELECT 'end of day has set accounts aside', account FROM skipped_accounts
        UNION ALL SELECT 'newer deposits or loans depend on imported accounts', linked FROM (
            SELECT account, paid_to AS linked FROM payees UNION ALL SELECT account, repaid_from FROM loan_agreements
        ) AS links JOIN accounts USING (account) WHERE import_id IS NULL AND state <> 'closed'
    ) AS changes JOIN accounts USING (account) WHERE import_id = $1 GROUP BY reason";
const ACCOUNTS: &str =
    "SELECT account FROM accounts WHERE import_id = $1 AND account > $2 ORDER BY account LIMIT $3";
/// Selects the postings of the accounts `$1` for the export, without the migration postings.
///
/// An idempotency key is exported only with the account that the request named. For the credit of a transfer from
/// another unit, the key is the ID of the transfer's message.
const ENTRIES: &str = "
    SELECT postings.posting, legacy_number, kind, sum(entries.amount_minor)::bigint AS amount_minor, entries.currency, postings.booking_day, text,
        CASE WHEN postings.account = entries.account THEN coalesce(peer_posting::text, idempotency_key) END AS key
    FROM accounts JOIN account_entries AS entries USING (account) JOIN postings USING (posting)
    WHERE accounts.account = ANY($1) AND entries.account = ANY($1) AND kind <> 'migration'
    GROUP BY entries.account, legacy_number, postings.posting, entries.currency ORDER BY entries.account, min(entry)";
const PROGRESS: &str = "SELECT unloaded_through, is_unloaded FROM imports WHERE import_id = $1";
const CLOSE: &str =
    "UPDATE accounts SET state = 'closed' WHERE account = ANY($1) AND state <> 'closed'";
const ADVANCE: &str = "UPDATE imports SET unloaded_through = $2, is_unloaded = $3, current_on = booking_day() WHERE import_id = $1";

/// Returns the obstacles to handing an import back: the number of transfers, recalls and payments whose outcome is
/// still open, and a description of each kind of change that the export cannot express.
pub(super) async fn obstacles(
    tx: &Transaction,
    import: &str,
) -> Result<(u64, Vec<String>), Failure> {
    let pending: i64 = tx.query_one(PENDING, &[&import]).await?.try_get(0)?;
    let blockers = tx
        .query(BLOCKERS, &[&import])
        .await?
        .iter()
        .map(|row| row.try_get(0))
        .collect::<Result<_, _>>()?;

    Ok((pending.unsigned_abs(), blockers))
}

async fn page(tx: &Transaction, import: &str, after: &str) -> Result<Vec<String>, Failure> {
    Ok(tx
        .query(ACCOUNTS, &[&import, &after, &PAGE])
        .await?
        .iter()
        .map(|row| row.try_get(0))
        .collect::<Result<_, _>>()?)
}

/// Exports the postings of one page of the import's accounts, after the account number `after`. For an account that was
/// imported before the open day, a record of the kind `accrual` also states the accrued interest.
pub(crate) async fn export(
    tx: &Transaction,
    import: &str,
    after: &str,
) -> Result<ExportPage, Failure> {
    let accounts = page(tx, import, after).await?;
    if !ArchivedHistory::of_all(tx, &accounts).await?.is_empty() {
        let detail = "postings of the import have moved to the archive; read them with `dujiang-bank archive export`";
        return Err(Failure::rejected(dujiang_sdk::Code::Rejected, detail));
    }

    let mut records = Vec::new();
    for row in tx.query(ENTRIES, &[&accounts]).await? {
        let posting: Uuid = row.try_get("posting")?;
        let number: String = row.try_get("legacy_number")?;
        records.push(fields([
            ("id", format!("{}-{number}", posting.simple())),
            ("number", number),
            ("kind", row.try_get("kind")?),
            (
                "amount",
                decimal(row.try_get("amount_minor")?, currency_of(&row)?),
            ),
            ("currency", row.try_get("currency")?),
            (
                "booking_day",
                row.try_get::<_, Date>("booking_day")?.to_string(),
            ),
            (
                "key",
                client_key(row.try_get::<_, Option<&str>>("key")?.unwrap_or_default()).to_owned(),
            ),
            ("text", row.try_get("text")?),
        ]));
    }

    for (
        name,
        StoredAccount {
            row,
            position,
            booking,
            ..
        },
    ) in StoredAccount::read(tx, &accounts).await?
    {
        let today: Date = row.try_get("day")?;
        if row.try_get::<_, Date>("opened_on")? < today {
            let amount = decimal(position.accrued, booking.currency);
            records.push(fields([
                ("id", format!("{name}-{today}-{amount}")),
                ("number", row.try_get("legacy_number")?),
                ("kind", "accrual".to_owned()),
                ("amount", amount),
                ("currency", booking.currency.to_string()),
                ("booking_day", today.to_string()),
                ("key", String::new()),
                ("text", String::new()),
            ]));
        }
    }

    Ok(ExportPage {
        records,
        next: accounts.last().cloned(),
    })
}

/// Empties and closes a page of the import's accounts, and returns whether more work remains. The accounts' entries are
/// kept.
///
/// The first calls remove the know-your-customer records that only this import has created. The last call reverses the
/// import's general ledger balances.
///
/// The balances of a discarded import are reversed against the migration account. The balances of a returned import
/// have changed since the cutover, and are settled with the legacy system.
pub(crate) async fn unload(
    tx: &Transaction,
    import: &str,
    state: ImportState,
) -> Result<bool, Failure> {
    let progress = tx.query_one(PROGRESS, &[&import]).await?;
    if progress.try_get("is_unloaded")? {
        return Ok(false);
    }

    if kyc::unload(tx, import).await? {
        return Ok(true);
    }

    let counter = if state == ImportState::Returned {
        SETTLEMENT
    } else {
        MIGRATION
    };
    let accounts = page(tx, import, progress.try_get("unloaded_through")?).await?;
    let mut postings = Vec::new();

    for (name, account) in StoredAccount::read(tx, &accounts).await? {
        postings.extend(account.booking.postings(
            (import, counter),
            &name,
            (account.position, Position::default()),
        )?);
    }

    post(tx, postings).await?;
    tx.query(END_CONTRACTS, &[&accounts, &open_day(tx).await?])
        .await?;
    tx.query(CLOSE, &[&accounts]).await?;
    if accounts.is_empty() {
        general_ledger::unload(tx, import, counter).await?;
    }

    tx.query(
        ADVANCE,
        &[
            &import,
            &accounts.last().map_or("", String::as_str),
            &accounts.is_empty(),
        ],
    )
    .await?;

    Ok(!accounts.is_empty())
}
