//! Completes a unit's ledger with the postings that only its archive has.

use std::collections::BTreeMap;
use std::error::Error;

use dujiang_bank_archive::{ArchivedEntry, decode};
use dujiang_pki::Identity;
use dujiang_sdk::{Files, StoredFile};
use dujiang_types::Failure;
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
    if !primary
        .value::<bool>("the archive", HAS_ARCHIVE, &[])
        .await?
    {
        return Ok(());
    }

    let result = read(primary, ledger).await;
    result.map_err(|error| {
        Failure::failed(format!(
            "cannot read the archive of {}: {error}",
            primary.unit
        ))
    })
}

async fn read(primary: &Primary, ledger: &mut Ledger) -> Result<(), Box<dyn Error + Send + Sync>> {
    let [Host::Tcp(host)] = primary.server.config.get_hosts() else {
        return Err("the replica has no address".into());
    };
    let files = Files::new(
        &Identity::from_file(&primary.server.identity)?,
        host,
        FILES_PORT,
    )?;

    let mut deleted = BTreeMap::<Uuid, Posting>::new();
    for row in primary.client.query(FILES, &[]).await? {
        let file = StoredFile {
            sha256: row.try_get(0)?,
            key: row.try_get(1)?,
        };
        let Json(totals) = row.try_get(2)?;
        let inherited_through: i64 = row.try_get(3)?;

        for archived in decode(files.get(&file).await?, &totals)? {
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
