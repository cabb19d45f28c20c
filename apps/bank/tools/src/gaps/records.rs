//! Reconciles a unit's ledger with the records that tills, channels, the clearing system and the legacy system have of payouts.

use std::collections::BTreeMap;
use std::path::Path;

use dujiang_api::protocol::client_key;
use dujiang_bank_domain::AccountNumber;
use dujiang_drill::Failure;
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use tokio_postgres::types::Json;

use crate::verify::source::Primary;

/// The records must also list the payouts of this period before the loss. That exposes a source that was left out.
const OVERLAP: SignedDuration = SignedDuration::from_hours(24);
/// How long before its record a posting can have been booked. Keys are unique only per caller, so older ones prove nothing.
const KEY_AGE_MAX: SignedDuration = SignedDuration::from_hours(1);

/// The payouts since `$1`, and all postings of the accounts `$2`. A cash discrepancy stands for its posting, since it blocks the amount.
const POSTINGS: &str = "
    SELECT to_jsonb(found) FROM (
        SELECT posting, idempotency_key, account, amount_minor, currency, created_at, created_at >= $1 AND CASE kind
            WHEN 'transfer_out' THEN to_account !~ '^[0-9]{18}$'
            WHEN 'suspense_ended' THEN EXISTS (
                SELECT FROM entries WHERE entry BETWEEN first_entry AND last_entry AND posting = postings.posting AND account = 'cash')
            ELSE kind IN ('withdrawal', 'payment_out') END AS needs_record
        FROM postings
        UNION ALL
        SELECT discrepancy, posting ->> 'idempotency_key', account, abs(amount_minor), currency, created_at, false
        FROM discrepancies WHERE kind = 'cash' AND resolution IS DISTINCT FROM 'dismiss'
    ) AS found WHERE needs_record OR account = ANY ($2::text[]) ORDER BY created_at";

/// One line of the CSV file.
#[derive(Debug, Deserialize)]
pub(super) struct Record {
    time: Timestamp,
    account: AccountNumber,
    amount_minor: i64,
    currency: String,
    /// The posting's ID, or the idempotency key of its request.
    reference: String,
}

#[derive(Debug, Deserialize)]
struct Posting {
    #[serde(rename = "posting")]
    id: String,
    idempotency_key: Option<String>,
    account: AccountNumber,
    amount_minor: i64,
    currency: String,
    created_at: Timestamp,
    needs_record: bool,
}

/// Reads a CSV file with a header.
pub(super) fn read(path: &Path) -> Result<Vec<Record>, Failure> {
    let reader = csv::Reader::from_path(path).map_err(Failure::file("read", path))?;
    let records: Result<Vec<Record>, csv::Error> = reader.into_deserialize().collect();
    records.map_err(Failure::file("read", path))
}

/// Describes each difference between the records and a unit that may have lost commits since `restored_to`.
pub(super) async fn differences(
    primary: &Primary,
    restored_to: Timestamp,
    records: &[Record],
) -> Result<Vec<String>, Failure> {
    let owns = |account: AccountNumber| {
        primary
            .slots
            .iter()
            .any(|range| range.contains(account.slot()))
    };
    let records: Vec<&Record> = records
        .iter()
        .filter(|record| owns(record.account))
        .collect();
    let accounts: Vec<String> = records
        .iter()
        .map(|record| record.account.to_string())
        .collect();
    let since = restored_to - OVERLAP;

    let failed = |error: tokio_postgres::Error| primary.failed("the payouts", &error);
    let rows = primary
        .client
        .query(POSTINGS, &[&since, &accounts])
        .await
        .map_err(failed)?;
    let mut postings = Vec::new();
    for row in rows {
        postings.push(row.try_get::<_, Json<Posting>>(0).map_err(failed)?.0);
    }

    // The old unit of a split keeps postings of the other's accounts.
    postings.retain(|posting| owns(posting.account));
    Ok(compare(records, &postings))
}

/// Matches in both directions. `postings` are in time order. Each can have one record by its ID and one by its key.
fn compare(mut records: Vec<&Record>, postings: &[Posting]) -> Vec<String> {
    let mut candidates = BTreeMap::<_, Vec<&Posting>>::new();
    let mut unlisted = BTreeMap::new();
    for posting in postings {
        let key = posting.idempotency_key.as_deref().map(client_key);
        for reference in key.into_iter().chain([posting.id.as_str()]) {
            let identity = (
                posting.account,
                posting.amount_minor,
                posting.currency.as_str(),
                reference,
            );
            candidates.entry(identity).or_default().push(posting);
        }

        if posting.needs_record {
            unlisted.insert(posting.id.as_str(), posting);
        }
    }

    let mut differences = Vec::new();
    records.sort_by_key(|record| record.time);
    for record in records.into_iter().rev() {
        let identity = (
            record.account,
            record.amount_minor,
            record.currency.as_str(),
            record.reference.as_str(),
        );
        let found = candidates
            .get_mut(&identity)
            .and_then(Vec::pop)
            .filter(|posting| {
                posting.id == record.reference
                    || record.time.duration_since(posting.created_at) <= KEY_AGE_MAX
            });

        if let Some(posting) = found {
            unlisted.remove(posting.id.as_str());
        } else {
            differences.push(format!(
                "not in the ledger: {} ({} {} from {})",
                record.reference, record.amount_minor, record.currency, record.account
            ));
        }
    }

    differences.extend(unlisted.values().map(|posting| {
        format!(
            "not in the records: {} ({} {} from {})",
            posting.id, posting.amount_minor, posting.currency, posting.account
        )
    }));
    differences
}

#[cfg(test)]
mod tests {
    use dujiang_api::Slot;

    use super::*;

    #[test]
    fn matches_payouts_in_both_directions() {
        let account = AccountNumber::new(Slot::new(1).unwrap(), 7).unwrap();
        let postings = [Posting {
            id: "id".into(),
            idempotency_key: Some("~till key".into()),
            account,
            amount_minor: 700,
            currency: "CNY".into(),
            created_at: "2026-01-05T10:00:00Z".parse().unwrap(),
            needs_record: true,
        }];
        let file = tempfile::NamedTempFile::new().unwrap();

        // The hour, amount and reference of each record; then how many the ledger lacks, and how many the records lack.
        for (listed, expected) in [
            (vec![(10, 700, "key")], [0, 0]),
            (vec![(10, 700, "key"), (15, 700, "id")], [0, 0]),
            (vec![], [0, 1]),
            (vec![(10, 700, "key"), (10, 700, "lost")], [1, 0]),
            (vec![(10, 700, "key"), (10, 700, "key")], [1, 0]),
            (vec![(10, 701, "key")], [1, 1]),
            (vec![(15, 700, "key")], [1, 1]),
        ] {
            let mut lines = vec!["time,account,amount_minor,currency,reference".to_owned()];
            for (hour, minor, reference) in &listed {
                lines.push(format!(
                    "2026-01-05T{hour}:00:00Z,{account},{minor},CNY,{reference}"
                ));
            }
            std::fs::write(file.path(), lines.join("\n")).unwrap();

            let records = read(file.path()).unwrap();
            let found = compare(records.iter().collect(), &postings);
            let counts = ["ledger", "records"]
                .map(|side| found.iter().filter(|line| line.contains(side)).count());
            assert_eq!(counts, expected, "{listed:?}: {found:?}");
        }
    }
}
