//! Reconciles a unit's ledger with the sources' records.

use std::collections::BTreeMap;

use dujiang_api::protocol::scoped_key;
use dujiang_bank_domain::PayoutSource;
use dujiang_drill::Failure;
use dujiang_sdk::key_scope;
use jiff::Timestamp;
use serde::Deserialize;
use tokio_postgres::types::Json;

use super::exports::{self, OVERLAP, Record};
use crate::verify::source::Primary;

/// The payouts since `$1`, and all payouts and cash receipts of the accounts `$2`. A payout that was reversed after the loss at `$3`
/// no longer debits its account. A cash discrepancy stands for its posting once it is booked; an open one could still be dismissed.
const PAYOUTS: &str = "
    SELECT to_jsonb(found) FROM (
        SELECT posting AS id, idempotency_key, account, amount_minor, currency, route, created_at >= $1 AND is_paid AS needs_record
        FROM payouts WHERE NOT EXISTS (SELECT FROM postings WHERE reverses = payouts.posting AND kind = 'reversal' AND created_at > $3)
        UNION ALL
        SELECT posting, idempotency_key, account, -amount_minor, currency, 'cash', false
        FROM postings WHERE kind IN ('deposit', 'suspended')
        UNION ALL
        SELECT discrepancy, posting ->> 'idempotency_key', account, -amount_minor, currency, 'cash', false
        FROM discrepancies WHERE kind = 'cash' AND resolution = 'book'
    ) AS found WHERE needs_record OR account = ANY ($2::text[])";

/// A record's reference as the ledger has it. Under another caller's name, a key would not stop the source's own retry.
fn stored_reference(record: &Record) -> String {
    match record.request() {
        Some((caller, key)) => scoped_key(&key_scope(caller), key),
        None => record.reference.clone(),
    }
}

/// How money leaves the bank.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Route {
    Cash,
    Clearing,
    Legacy,
}

/// A payout in the ledger or, with a negative amount, a cash receipt.
#[derive(Debug, Deserialize)]
struct Payout {
    id: String,
    idempotency_key: Option<String>,
    account: String,
    amount_minor: i64,
    currency: String,
    route: Route,
    needs_record: bool,
}

impl Payout {
    /// The source whose export must list it. Cash that no channel has paid is an officer's.
    fn source(&self) -> PayoutSource {
        let key = self.idempotency_key.as_deref().unwrap_or_default();

        match self.route {
            Route::Clearing => PayoutSource::Clearing,
            Route::Legacy => PayoutSource::Legacy,
            Route::Cash => PayoutSource::CHANNELS
                .into_iter()
                .find(|(channel, _)| key.starts_with(&key_scope(channel)))
                .map_or(PayoutSource::Counter, |(_, source)| source),
        }
    }
}

/// Describes each difference between the records and a unit that may have lost commits since `restored_to`.
pub(super) async fn differences(
    primary: &Primary,
    restored_to: Timestamp,
    records: &[Record],
) -> Result<Vec<String>, Failure> {
    let owns = |account: &str| {
        exports::slot(account)
            .is_some_and(|slot| primary.slots.iter().any(|range| range.contains(slot)))
    };
    let records: Vec<&Record> = records
        .iter()
        .filter(|record| owns(&record.account))
        .collect();
    let accounts: Vec<String> = records
        .iter()
        .map(|record| record.account.clone())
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
    payouts.retain(|payout| owns(&payout.account));
    Ok(compare(&records, &payouts))
}

/// Matches in both directions. A source may also list a payment that it has requested, but that does not replace the receiver's record.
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
        let reference = stored_reference(record);
        let found = by_reference.get(reference.as_str()).filter(|payout| {
            payout.account == record.account
                && payout.amount_minor == record.amount_minor
                && payout.currency == record.currency
        });

        let difference = match found {
            None => "not in the ledger",
            Some(payout) if payout.source() == record.source => {
                unlisted.remove(payout.id.as_str());
                continue;
            }
            Some(_) if record.request().is_some() => continue,
            Some(_) => "in another source's export",
        };
        differences.push(format!(
            "{difference}: {} ({} minor units of {} from {})",
            record.reference, record.amount_minor, record.currency, record.account
        ));
    }

    differences.extend(unlisted.values().map(|payout| {
        format!(
            "not in the records of {}: {} ({} minor units of {} from {})",
            payout.source().name(),
            payout.id,
            payout.amount_minor,
            payout.currency,
            payout.account
        )
    }));
    differences
}

#[cfg(test)]
mod tests {
    use dujiang_api::Slot;
    use dujiang_bank_domain::AccountNumber;

    use super::*;

    fn account() -> AccountNumber {
        AccountNumber::new(Slot::new(1).unwrap(), 7).unwrap()
    }

    #[test]
    fn matches_payouts_in_both_directions() {
        use PayoutSource::{Atm, Clearing, Counter};

        let by_key = "700,CNY,channel/0000/atm key";
        let by_id = "700,CNY,id";

        // The expected numbers of payouts that the ledger lacks, that the records lack, and that are in the wrong export.
        for (route, source, listed, expected) in [
            (Route::Cash, Atm, vec![by_key], [0, 0, 0]),
            (Route::Cash, Atm, vec![], [0, 1, 0]),
            (
                Route::Cash,
                Atm,
                vec![by_id, "700,CNY,channel/0000/atm lost"],
                [1, 0, 0],
            ),
            (Route::Cash, Atm, vec!["701,CNY,id"], [1, 1, 0]),
            (Route::Cash, Atm, vec!["-700,CNY,id"], [1, 1, 0]),
            (
                Route::Cash,
                Counter,
                vec!["700,CNY,officer/0001/li key"],
                [1, 1, 0],
            ),
            (Route::Cash, Counter, vec![by_id], [0, 1, 1]),
            (Route::Clearing, Clearing, vec![by_id], [0, 0, 0]),
            (Route::Clearing, Atm, vec![by_key], [0, 1, 0]),
            (Route::Legacy, Clearing, vec![by_id], [0, 1, 1]),
        ] {
            let payout = Payout {
                id: "id".into(),
                // printf channel/0000/atm | openssl dgst -sha256 -binary | head -c 12 | basenc --base64url
                idempotency_key: Some("~KwsovwniGV1YelPc key".into()),
                account: account().to_string(),
                amount_minor: 700,
                currency: "CNY".into(),
                route,
                needs_record: true,
            };
            let records: Vec<Record> = listed
                .iter()
                .map(|rest| Record::parse(source, &format!("{},{rest}", account())).unwrap())
                .collect();
            let found = compare(&records.iter().collect::<Vec<_>>(), &[payout]);

            let counts = ["ledger", "records", "export"]
                .map(|side| found.iter().filter(|line| line.contains(side)).count());
            assert_eq!(counts, expected, "{listed:?}: {found:?}");
        }
    }
}
