//! Reconciles a unit's ledger with the records that tills, channels, the clearing system and the legacy system have of payouts.

use std::collections::BTreeMap;

use data_encoding::BASE64URL_NOPAD;
use dujiang_api::protocol::{KEY_SCOPE_MARK, scoped_key};
use dujiang_bank_domain::AccountNumber;
use dujiang_drill::Failure;
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use tokio_postgres::types::Json;

use crate::verify::source::Primary;

/// The records must also list the payouts of this period before the loss. That exposes a source that was left out.
const OVERLAP: SignedDuration = SignedDuration::from_hours(24);
/// The SDK prefixes a stored key with this much of the digest of its caller's name.
const KEY_SCOPE_BYTES: usize = 12;

/// The payouts since `$1`, and all those of the accounts `$2`. One that was reversed after the loss at `$3` no longer debits its
/// account. A cash discrepancy stands for its posting, since it blocks the amount.
const PAYOUTS: &str = "
    SELECT to_jsonb(found) FROM (
        SELECT posting AS id, idempotency_key, account, amount_minor, currency, created_at >= $1 AND state <> 'reversed' AS needs_record
        FROM postings AS paid WHERE CASE kind
            WHEN 'transfer_out' THEN to_account !~ '^[0-9]{18}$'
            WHEN 'suspense_ended' THEN EXISTS (
                SELECT FROM entries WHERE entry BETWEEN first_entry AND last_entry AND posting = paid.posting AND account = 'cash')
            ELSE kind IN ('withdrawal', 'payment_out') END
            AND NOT EXISTS (SELECT FROM postings WHERE reverses = paid.posting AND kind = 'reversal' AND created_at > $3)
        UNION ALL
        SELECT discrepancy, posting ->> 'idempotency_key', account, -amount_minor, currency, false
        FROM discrepancies WHERE kind = 'cash' AND amount_minor < 0 AND resolution IS DISTINCT FROM 'dismiss'
    ) AS found WHERE needs_record OR account = ANY ($2::text[])";

/// A source's record of a payout.
#[derive(Debug)]
pub(super) struct Record {
    account: AccountNumber,
    amount_minor: i64,
    currency: String,
    /// The posting's ID; or the caller's name, a space and the idempotency key.
    reference: String,
}

impl Record {
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.splitn(4, ',');
        Some(Self {
            account: fields.next()?.parse().ok()?,
            amount_minor: fields.next()?.parse().ok()?,
            currency: fields.next()?.to_owned(),
            reference: fields.next()?.to_owned(),
        })
    }

    /// The reference as the ledger has it. Under another caller's name, a key would not stop the source's own retry.
    fn stored_reference(&self) -> String {
        let Some((caller, key)) = self.reference.split_once(' ') else {
            return self.reference.clone();
        };

        let id = BASE64URL_NOPAD.encode(&Sha256::digest(caller)[..KEY_SCOPE_BYTES]);
        scoped_key(&format!("{KEY_SCOPE_MARK}{id}"), key)
    }
}

/// A payout in the ledger.
#[derive(Debug, Deserialize)]
struct Payout {
    id: String,
    idempotency_key: Option<String>,
    account: AccountNumber,
    amount_minor: i64,
    currency: String,
    needs_record: bool,
}

/// The time and the number of records in `end,TIME,COUNT`.
fn parse_trailer(line: &str) -> Option<(Timestamp, usize)> {
    let (time, count) = line.strip_prefix("end,")?.split_once(',')?;
    Some((time.parse().ok()?, count.parse().ok()?))
}

/// Parses concatenated exports. The lost payouts are the last ones of each, so it must be whole, and not older than `opened_at`.
pub(super) fn parse(text: &str, opened_at: Timestamp) -> Result<Vec<Record>, Failure> {
    let mut records = Vec::new();
    let mut counted = None;

    for (index, line) in text.lines().enumerate() {
        let invalid =
            |cause: &str| Failure::usage(format!("line {} of the records: {cause}", index + 1));
        let Some((exported_at, count)) = parse_trailer(line) else {
            let expected = "expected ACCOUNT,AMOUNT,CURRENCY,REFERENCE or end,TIME,COUNT";
            records.push(Record::parse(line).ok_or_else(|| invalid(expected))?);
            continue;
        };

        if exported_at < opened_at {
            return Err(invalid("the export is older than the gap; repeat it"));
        }
        if count != records.len() - counted.unwrap_or(0) {
            return Err(invalid(
                "the export has another number of records; repeat it",
            ));
        }
        counted = Some(records.len());
    }

    if counted != Some(records.len()) {
        return Err(Failure::usage(
            "the records are truncated: their last line must be end,TIME,COUNT",
        ));
    }
    Ok(records)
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
        .query(PAYOUTS, &[&since, &accounts, &restored_to])
        .await
        .map_err(failed)?;
    let mut payouts = Vec::new();
    for row in rows {
        payouts.push(row.try_get::<_, Json<Payout>>(0).map_err(failed)?.0);
    }

    // The old unit of a split keeps postings of the other's accounts.
    payouts.retain(|payout| owns(payout.account));
    Ok(compare(&records, &payouts))
}

/// Matches in both directions. Several sources may list the same payout.
fn compare(records: &[&Record], payouts: &[Payout]) -> Vec<String> {
    let mut by_reference = BTreeMap::<&str, &Payout>::new();
    let mut unlisted = BTreeMap::<&str, &Payout>::new();
    for payout in payouts {
        by_reference.insert(&payout.id, payout);
        if let Some(key) = &payout.idempotency_key {
            by_reference.insert(key, payout);
        }
        if payout.needs_record {
            unlisted.insert(&payout.id, payout);
        }
    }

    let mut differences = Vec::new();
    for record in records {
        let reference = record.stored_reference();
        let found = by_reference.get(reference.as_str()).filter(|payout| {
            payout.account == record.account
                && payout.amount_minor == record.amount_minor
                && payout.currency == record.currency
        });

        if let Some(payout) = found {
            unlisted.remove(payout.id.as_str());
        } else {
            differences.push(format!(
                "not in the ledger: {} ({} {} from {})",
                record.reference, record.amount_minor, record.currency, record.account
            ));
        }
    }

    differences.extend(unlisted.values().map(|payout| {
        format!(
            "not in the records: {} ({} {} from {})",
            payout.id, payout.amount_minor, payout.currency, payout.account
        )
    }));
    differences
}

#[cfg(test)]
mod tests {
    use dujiang_api::Slot;

    use super::*;

    fn account() -> AccountNumber {
        AccountNumber::new(Slot::new(1).unwrap(), 7).unwrap()
    }

    #[test]
    fn rejects_stale_and_truncated_exports() {
        let opened_at: Timestamp = "2026-01-05T10:00:00Z".parse().unwrap();
        let record = format!("{},700,CNY,id\n", account());
        let whole = format!("{record}end,2026-01-05T10:01:00Z,1\n");
        assert_eq!(parse(&whole.repeat(2), opened_at).unwrap().len(), 2);

        for text in [
            String::new(),
            format!("{whole}{record}"),
            format!("{record}{whole}"),
            whole.replace("T10", "T09"),
            whole.replace(",700,", ",7.00,"),
        ] {
            assert!(parse(&text, opened_at).is_err(), "{text}");
        }
    }

    #[test]
    fn matches_payouts_in_both_directions() {
        let payouts = [Payout {
            id: "id".into(),
            // printf channel/0001/till | openssl dgst -sha256 -binary | head -c 12 | basenc --base64url
            idempotency_key: Some("~xdUkmhEWFDp9rlIG key".into()),
            account: account(),
            amount_minor: 700,
            currency: "CNY".into(),
            needs_record: true,
        }];

        // The records; then how many payouts the ledger lacks, and how many the records lack.
        for (listed, expected) in [
            (vec!["700,CNY,channel/0001/till key", "700,CNY,id"], [0, 0]),
            (vec![], [0, 1]),
            (vec!["700,CNY,id", "700,CNY,channel/0001/till lost"], [1, 0]),
            (vec!["700,CNY,channel/0001/other key"], [1, 1]),
            (vec!["701,CNY,id"], [1, 1]),
        ] {
            let records: Vec<Record> = listed
                .iter()
                .map(|rest| Record::parse(&format!("{},{rest}", account())).unwrap())
                .collect();
            let found = compare(&records.iter().collect::<Vec<_>>(), &payouts);

            let counts = ["ledger", "records"]
                .map(|side| found.iter().filter(|line| line.contains(side)).count());
            assert_eq!(counts, expected, "{listed:?}: {found:?}");
        }
    }
}
