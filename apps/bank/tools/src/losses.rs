//! Decodes the rows of loss manifests into lost postings, holds and other requests, with their corrections.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_bank_domain::AccountNumber;
use dujiang_hooks::protocol::{DecodeRequest, DecodedLosses, LostRecord};
use dujiang_types::loss::{LossManifest, Row};
use dujiang_types::{Failure, SlotRange, UnitId};
use tokio_postgres::types::Json;

use crate::verify::source::{UnitSource, primaries};

const PRESENT: &str = "SELECT array(SELECT posting::text FROM postings WHERE posting::text = ANY ($1) \
    UNION SELECT idempotency_key FROM postings \
        WHERE key_digest(idempotency_key) = ANY (ARRAY(SELECT key_digest(unnest($1::text[])))) \
    UNION SELECT peer_posting || '/credit' FROM postings WHERE peer_posting || '/credit' = ANY ($1) \
    UNION SELECT peer_posting || '/settlement' FROM postings WHERE peer_posting || '/settlement' = ANY ($1) \
    UNION SELECT reverses || '/return' FROM postings WHERE reverses || '/return' = ANY ($1) \
    UNION SELECT idempotency_key FROM holds WHERE idempotency_key = ANY ($1) \
    UNION SELECT hold::text || '/' || state FROM holds WHERE hold::text || '/' || state = ANY ($1) \
    UNION SELECT key FROM dujiang_idempotency WHERE key = ANY ($1) AND status < 300)";

/// SQL that maps each time in `$1` to the slot ranges that later splits have moved out of this unit. A row of `splits`
/// with `inherited_through` describes the creation of a unit, so its `lost` slots never belonged to that unit.
const MOVED_SLOTS: &str = "
    SELECT coalesce(jsonb_object_agg(created_at, slots), '{}') FROM (
        SELECT created_at, jsonb_agg(concat(lower(moved), '-', upper(moved) - 1)) AS slots
        FROM (SELECT DISTINCT unnest($1::text[])) AS records (created_at), splits, unnest(lost) AS moved
        WHERE inherited_through IS NULL AND at > created_at::timestamptz
        GROUP BY created_at
    ) AS by_time";

/// The names of the values that the loss report shows for each lost record, in order.
pub(crate) const COLUMNS: [&str; 7] = [
    "created_at",
    "kind",
    "account",
    "to_account",
    "amount_minor",
    "currency",
    "reverses",
];

fn value(row: &Row, column: &str) -> String {
    row.get(column).cloned().unwrap_or_default()
}

/// Returns the ID under which a lost posting is reported. The credit, settlement or return of a transfer or payment is
/// named after the original, as in `ID/credit`, because a repeated delivery books the outcome under a new posting ID.
fn posting_id(row: &Row) -> String {
    let (column, outcome) = match value(row, "kind").as_str() {
        "transfer_in" => ("peer_posting", "credit"),
        "payment_settled" => ("peer_posting", "settlement"),
        "payment_return" | "transit_return" => ("reverses", "return"),
        _ => return value(row, "posting"),
    };

    row.get(column).map_or_else(
        || value(row, "posting"),
        |original| format!("{original}/{outcome}"),
    )
}

/// Builds the lost record for a row that has no `kind` column, such as a hold, using the given `kind`.
fn record_of(
    row: &Row,
    kind: &str,
    id: String,
    key: Option<String>,
    correction: String,
) -> LostRecord {
    let values = COLUMNS.map(|column| match column {
        "kind" => kind.to_owned(),
        _ => value(row, column),
    });
    LostRecord {
        id,
        key,
        values: values.into(),
        present: false,
        correction,
    }
}

/// Converts a loss manifest, the rows that only a former primary had, into the records of the loss report: first
/// postings, then holds, then all other successful requests. The records are not yet compared with the current primary,
/// so none is marked as present.
pub fn records(manifest: &LossManifest) -> Vec<LostRecord> {
    let rows = |table: &str| manifest.rows.get(table).into_iter().flatten();
    let mut records = postings(manifest);
    for row in rows("holds") {
        let hold = value(row, "hold");
        let state = value(row, "state");
        let key = row.get("idempotency_key").cloned();
        let correction = format!(
            "place the hold until {}; it was last {state}",
            value(row, "expires_at")
        );
        records.push(record_of(row, "hold", hold.clone(), key, correction));

        if state != "open" {
            let correction = format!("end the hold as {state}");
            records.push(record_of(
                row,
                "hold_end",
                format!("{hold}/{state}"),
                None,
                correction,
            ));
        }
    }

    let listed: BTreeSet<_> = records
        .iter()
        .filter_map(|record| record.key.clone())
        .collect();
    for row in rows("dujiang_idempotency") {
        let key = value(row, "key");
        if value(row, "status").starts_with('2') && !listed.contains(&key) {
            let correction = "have the client repeat the request".to_owned();
            records.push(record_of(
                row,
                "request",
                key.clone(),
                Some(key),
                correction,
            ));
        }
    }

    records
}

/// Converts the postings of a loss manifest into lost records, in time order. Each record's correction lists the
/// account and amount of every entry. No record is marked as present yet.
fn postings(manifest: &LossManifest) -> Vec<LostRecord> {
    let rows = |table: &str| manifest.rows.get(table).into_iter().flatten();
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
        id: posting_id(row),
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

/// Returns the value of the column `name` in a lost record, or an empty string if the record has no such value.
pub(crate) fn record_value<'a>(record: &'a LostRecord, name: &str) -> &'a str {
    let mut values = COLUMNS.iter().zip(&record.values);
    values
        .find(|(column, _)| **column == name)
        .map_or("", |(_, value)| value)
}

/// The unit that has lost records, with the slots that splits have moved out of that unit since the loss.
struct Origin {
    unit: UnitId,
    /// Maps a record's `created_at` to the slots that the unit has given up after that time.
    moved_slots: BTreeMap<String, Vec<SlotRange>>,
}

impl Origin {
    /// Reads the splits of `unit` from its primary, for the times of those `records` that name no account.
    async fn read(
        sources: &[UnitSource],
        unit: &UnitId,
        records: &[LostRecord],
    ) -> Result<Self, Failure> {
        let times: Vec<&str> = records
            .iter()
            .filter(|record| account_of(record).is_none())
            .map(|record| record_value(record, "created_at"))
            .filter(|time| !time.is_empty())
            .collect();

        let mut own_sources = sources.to_vec();
        own_sources.retain(|source| source.unit == *unit && !times.is_empty());

        let mut moved_slots = BTreeMap::new();
        for primary in primaries(&own_sources).await?.0 {
            Json(moved_slots) = primary.value("the splits", MOVED_SLOTS, &[&times]).await?;
        }

        Ok(Self {
            unit: unit.clone(),
            moved_slots,
        })
    }

    /// Whether the unit `unit` with `slots` can have a lost record, for example because the client has repeated the request.
    ///
    /// Besides the origin itself, that is the unit that owns the record's account now. A record without an account does
    /// not show its slot, so the record can be in any unit that owns a slot that the origin had at the record's time. In
    /// all other units, the same idempotency key would belong to another request.
    fn may_have(&self, unit: &UnitId, slots: &[SlotRange], record: &LostRecord) -> bool {
        if *unit == self.unit {
            return true;
        }
        if let Some(account) = account_of(record) {
            return slots.iter().any(|range| range.contains(account.slot()));
        }

        let moved_slots = self.moved_slots.get(record_value(record, "created_at"));
        moved_slots.into_iter().flatten().any(|moved| {
            slots
                .iter()
                .any(|owned| owned.first <= moved.last && moved.first <= owned.last)
        })
    }
}

/// The customer's account that a lost record names. `None` for a voucher, and for a request that has left only its
/// stored response, such as the registration of a customer.
fn account_of(record: &LostRecord) -> Option<AccountNumber> {
    record_value(record, "account").parse().ok()
}

/// Implements the loss decoder hook: turns a unit's loss manifests into lost records. Marks a record as present if a
/// current primary has its ID or idempotency key, for example because the client repeated the request.
///
/// # Errors
/// If a unit that can have one of the records cannot be read.
pub async fn decode(request: &DecodeRequest) -> Result<DecodedLosses, Failure> {
    let mut records: Vec<_> = request.manifests.iter().flat_map(records).collect();
    let mut sources = UnitSource::all(&request.environment);
    let origin = Box::pin(Origin::read(&sources, &request.unit, &records)).await?;
    sources.retain(|source| {
        let mut records = records.iter();
        records.any(|record| origin.may_have(&source.unit, &source.slots, record))
    });

    for primary in primaries(&sources).await?.0 {
        let candidates: Vec<_> = records
            .iter_mut()
            .filter(|record| origin.may_have(&primary.unit, &primary.slots, record))
            .collect();
        let keys: Vec<_> = candidates
            .iter()
            .flat_map(|record| record.key.iter().chain([&record.id]))
            .collect();
        let present = BTreeSet::from_iter(
            primary
                .value::<Vec<String>>("postings", PRESENT, &[&keys])
                .await?,
        );

        for record in candidates {
            let mut keys = record.key.iter().chain([&record.id]);
            record.present |= keys.any(|key| present.contains(key));
        }
    }

    Ok(DecodedLosses {
        columns: COLUMNS.map(str::to_owned).into(),
        records,
    })
}

#[cfg(test)]
mod tests {
    use dujiang_types::{Lsn, Position};
    use serde_json::json;

    use super::*;

    #[test]
    fn lists_holds_and_other_successful_requests() {
        let responses = [("place", "201"), ("release", "201"), ("rejected", "422")]
            .map(|(key, status)| json!({"key": key, "status": status}));
        let hold = json!({"hold": "h", "idempotency_key": "place", "state": "released"});
        let manifest = json!({"unit": "unit-1", "dc": "a", "fork": "0/1", "end": {"timeline": 2, "flushed": "0/9"},
            "transactions": 3, "rows": {"holds": [hold], "dujiang_idempotency": responses}});

        let lost = records(&serde_json::from_value(manifest).unwrap());
        let ids: Vec<_> = lost.iter().map(|record| record.id.as_str()).collect();
        assert_eq!(ids, ["h", "h/released", "release"]);
    }

    #[test]
    fn names_outcomes_after_their_originals() {
        for (kind, expected) in [
            ("payment_settled", "peer/settlement"),
            ("payment_return", "original/return"),
            ("reversal", "own"),
        ] {
            let row = json!({"posting": "own", "kind": kind, "peer_posting": "peer", "reverses": "original"});
            let row: Row = serde_json::from_value(row).unwrap();
            assert_eq!(posting_id(&row), expected);
        }
    }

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
            ["2026-01-01", "transfer", "1", "2", "100", "CNY", ""]
        );
        assert_eq!(record.correction, "1 -100 CNY; 2 100 CNY");
    }

    #[test]
    fn looks_for_a_record_where_its_account_is_now() {
        let account = AccountNumber::new(dujiang_types::Slot::new(150).unwrap(), 1).unwrap();
        let row: Row = serde_json::from_value(json!({"account": account.to_string()})).unwrap();
        let record = record_of(&row, "hold", "h".to_owned(), None, String::new());
        let origin = Origin {
            unit: UnitId::new("unit-1").unwrap(),
            moved_slots: BTreeMap::new(),
        };

        for (unit, slots, expected) in [
            ("unit-1", "0-99", true),
            ("unit-4", "100-199", true),
            ("unit-2", "200-299", false),
        ] {
            let unit = UnitId::new(unit).unwrap();
            let slots = [slots.parse().unwrap()];
            assert_eq!(origin.may_have(&unit, &slots, &record), expected, "{unit}");
        }
    }
}
