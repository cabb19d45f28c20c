//! Decodes the `postings` and `entries` rows of loss manifests into lost postings and their corrections.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::loss::{LossManifest, Row};
use dujiang_drill::Failure;
use dujiang_drill::protocol::{DecodeRequest, DecodedLosses, LostRecord};

use crate::verify::source::{UnitSource, primaries};

const COLUMNS: [&str; 6] = [
    "created_at",
    "kind",
    "account",
    "to_account",
    "amount_minor",
    "currency",
];
const PRESENT: &str = "SELECT array(SELECT posting::text FROM postings WHERE posting::text = ANY ($1) \
    UNION SELECT idempotency_key FROM postings WHERE idempotency_key = ANY ($1))";

/// The postings of a manifest in time order, none marked as present. The correction lists each entry's account and amount.
pub fn postings(manifest: &LossManifest) -> Vec<LostRecord> {
    let rows = |table: &str| manifest.rows.get(table).into_iter().flatten();
    let value = |row: &Row, column: &str| row.get(column).cloned().unwrap_or_default();
    let mut entries = BTreeMap::<String, Vec<String>>::new();
    for row in rows("entries") {
        let entry = ["account", "amount_minor", "currency"]
            .map(|column| value(row, column))
            .join(" ");
        entries
            .entry(value(row, "posting"))
            .or_default()
            .push(entry);
    }

    let record = |row: &Row| LostRecord {
        id: value(row, "posting"),
        key: row.get("idempotency_key").cloned(),
        values: COLUMNS.map(|column| value(row, column)).into(),
        present: false,
        correction: entries
            .remove(&value(row, "posting"))
            .unwrap_or_default()
            .join("; "),
    };

    let mut records: Vec<_> = rows("postings").map(record).collect();
    records.sort_by(|left, right| (&left.values[0], &left.id).cmp(&(&right.values[0], &right.id)));
    records
}

/// Decodes the manifests and looks each posting up on the current primary, by ID and by idempotency key.
pub(crate) async fn decode(request: &DecodeRequest) -> Result<DecodedLosses, Failure> {
    let mut records: Vec<_> = request.manifests.iter().flat_map(postings).collect();
    let mut sources = UnitSource::all(&request.environment);
    sources.retain(|source| source.unit == request.unit && !records.is_empty());
    for primary in primaries(&sources).await?.0 {
        let keys: Vec<_> = records
            .iter()
            .flat_map(|record| record.key.iter().chain([&record.id]))
            .collect();
        let present = BTreeSet::from_iter(
            primary
                .value::<Vec<String>>("postings", PRESENT, &[&keys])
                .await?,
        );

        for record in &mut records {
            record.present = record
                .key
                .iter()
                .chain([&record.id])
                .any(|key| present.contains(key));
        }
    }

    Ok(DecodedLosses {
        columns: COLUMNS.map(str::to_owned).into(),
        records,
    })
}

#[cfg(test)]
mod tests {
    use dujiang_api::{Lsn, Position};
    use serde_json::json;

    use super::*;

    #[test]
    fn joins_postings_with_entries() {
        let entry = |account, amount| json!({"posting": "p", "account": account, "amount_minor": amount, "currency": "CNY"});
        let posting = json!({"posting": "p", "idempotency_key": "k", "kind": "transfer", "account": "1", "to_account": "2",
            "amount_minor": "100", "currency": "CNY", "created_at": "2026-01-01"});
        let end = Position {
            timeline: 2,
            flushed: Lsn(9),
        };
        let manifest = json!({"unit": "unit-1", "dc": "a", "fork": Lsn(1), "end": end, "transactions": 1,
            "rows": {"postings": [posting], "entries": [entry("1", "-100"), entry("2", "100")]}});
        let [record] = &postings(&serde_json::from_value(manifest).unwrap())[..] else {
            panic!("expected one record")
        };

        assert_eq!(
            (record.id.as_str(), record.key.as_deref()),
            ("p", Some("k"))
        );
        assert_eq!(
            record.values,
            ["2026-01-01", "transfer", "1", "2", "100", "CNY"]
        );
        assert_eq!(record.correction, "1 -100 CNY; 2 100 CNY");
    }
}
