//! Completes a unit's ledger with the postings that only its archive has.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;

use dujiang_bank_archive::{ArchivedEntry, decode};
use dujiang_pki::Identity;
use dujiang_sdk::{Files, StoredFile};
use dujiang_types::Failure;
use dujiang_types::loss::Row;
use dujiang_types::units_file::FILES_PORT;
use serde::Deserialize;
use tokio_postgres::config::Host;
use tokio_postgres::types::Json;
use uuid::Uuid;

use super::snapshot::{Entry, IncomingPayment, Ledger, Posting};
use super::source::Primary;

const HAS_ARCHIVE: &str = "SELECT to_regclass('archive_files') IS NOT NULL";
const FILES: &str = "
    SELECT sha256, key, totals, inherited_through() FROM archive_files
    WHERE month IN (SELECT last_day FROM archive_months WHERE deleted_postings > 0)";
/// Selects the files that can have one of the postings `$1`, which are rows of a loss manifest.
const CANDIDATE_FILES: &str = "
    SELECT sha256, key, totals FROM archive_files JOIN archive_months AS months ON months.last_day = month
    WHERE deleted_postings > 0 AND EXISTS (
        SELECT FROM jsonb_to_recordset($1) AS wanted (account text, created_at timestamptz)
        WHERE created_at <= (SELECT archived_until())
            AND created_at BETWEEN min_created_at AND closed_at AND account BETWEEN first_account AND last_account
    )";

type ReadError = Box<dyn Error + Send + Sync>;

/// The references of an incoming payment, in the column `interbank`.
#[derive(Deserialize)]
struct References {
    bank_ids: Vec<String>,
    transaction_id: Option<String>,
    uetr: Option<String>,
}

/// Adds the postings that had left the database at the time of the open snapshot. Fails if a file cannot be read.
pub(super) async fn add_deleted_postings(
    primary: &Primary,
    ledger: &mut Ledger,
) -> Result<(), Failure> {
    if !has_archive(primary).await? {
        return Ok(());
    }

    let result = read(primary, ledger).await;
    result.map_err(|error| unreadable(primary, &error))
}

/// Returns the IDs of those `postings`, which are rows of a loss manifest, that the unit's archive has. Reads no file for
/// a posting that is newer than the archive. Fails if a file cannot be read.
pub(crate) async fn archived_ids(
    primary: &Primary,
    postings: &[&Row],
) -> Result<BTreeSet<String>, Failure> {
    if !has_archive(primary).await? {
        return Ok(BTreeSet::new());
    }

    let result = Box::pin(search(primary, postings)).await;
    result.map_err(|error| unreadable(primary, &error))
}

async fn has_archive(primary: &Primary) -> Result<bool, Failure> {
    primary.value("the archive", HAS_ARCHIVE, &[]).await
}

fn unreadable(primary: &Primary, error: &ReadError) -> Failure {
    Failure::failed(format!(
        "cannot read the archive of {}: {error}",
        primary.unit
    ))
}

fn files_client(primary: &Primary) -> Result<Files, ReadError> {
    let [Host::Tcp(host)] = primary.server.config.get_hosts() else {
        return Err("the replica has no address".into());
    };

    let identity = Identity::from_file(&primary.server.identity)?;
    Ok(Files::new(&identity, host, FILES_PORT)?)
}

/// Reads the file that a row of `archive_files` describes.
async fn read_file(
    files: &Files,
    row: &tokio_postgres::Row,
) -> Result<Vec<ArchivedEntry>, ReadError> {
    let file = StoredFile {
        sha256: row.try_get("sha256")?,
        key: row.try_get("key")?,
    };
    let Json(totals) = row.try_get("totals")?;

    Ok(decode(files.get(&file).await?, &totals)?)
}

async fn search(primary: &Primary, postings: &[&Row]) -> Result<BTreeSet<String>, ReadError> {
    let wanted: BTreeSet<&String> = postings
        .iter()
        .filter_map(|row| row.get("posting"))
        .collect();
    let files = files_client(primary)?;
    let candidates = primary
        .client
        .query(CANDIDATE_FILES, &[&Json(postings)])
        .await?;

    let mut found = BTreeSet::new();
    for row in candidates {
        for archived in read_file(&files, &row).await? {
            let id = archived.posting.to_string();
            if wanted.contains(&id) {
                found.insert(id);
            }
        }
    }

    Ok(found)
}

async fn read(primary: &Primary, ledger: &mut Ledger) -> Result<(), ReadError> {
    let files = files_client(primary)?;

    let mut deleted = BTreeMap::<Uuid, Posting>::new();
    for row in primary.client.query(FILES, &[]).await? {
        let inherited_through: i64 = row.try_get("inherited_through")?;

        for archived in read_file(&files, &row).await? {
            // The files from before a split also have the postings of the other unit.
            let is_own = archived.entry > inherited_through
                || ledger.accounts.contains_key(archived.ordered_for());
            if !is_own || ledger.postings.contains_key(&archived.posting) {
                continue;
            }

            if let ("payment_in", Some(json)) = (archived.kind.as_str(), &archived.interbank) {
                let references: References = serde_json::from_str(json)?;
                let payment = IncomingPayment {
                    bank_ids: references.bank_ids,
                    transaction_id: references.transaction_id.unwrap_or_default(),
                    uetr: references.uetr,
                };
                ledger.incoming.insert(archived.posting, payment);
            }
            add(&mut deleted, archived);
        }
    }

    ledger.postings.extend(deleted);
    Ok(())
}

fn add(postings: &mut BTreeMap<Uuid, Posting>, mut archived: ArchivedEntry) {
    let posting = postings.entry(archived.posting).or_insert_with(|| Posting {
        kind: archived.kind.clone(),
        // No other posting is deleted.
        state: "completed".to_owned(),
        account: archived.ordered_for().to_owned(),
        to_account: archived.to_account.clone(),
        amount_minor: archived
            .posting_amount_minor
            .unwrap_or(archived.amount_minor.abs()),
        currency: archived.currency.clone(),
        key: None,
        peer: archived.peer_posting,
        reverses: archived.reverses,
        created_s: archived.created_at.as_second(),
        entries: Vec::new(),
    });
    posting.key = posting.key.take().or(archived.idempotency_key.take());

    for entry in archived.with_contra() {
        posting.attach(Entry {
            sequence: entry.entry,
            balance_after: entry.balance_after(),
            account: entry.account,
            amount_minor: entry.amount_minor,
            currency: entry.currency,
            intended_for: None,
        });
    }
    posting.entries.sort_by_key(|entry| entry.sequence);
}
