//! Tests in which units the loss decoder looks for lost records, and which later requests count as their retries.

use dujiang_bank_tools::losses::decode;
use dujiang_hooks::protocol::{DecodeRequest, LostRecord};
use serde_json::{Value, json};

use crate::fixture::{account, environment, unit, uuid};
use crate::postgres::TestPostgres;

/// SQL that gives a unit the stored response of one successful request.
fn answered(key: &str) -> String {
    format!(
        "CREATE FUNCTION key_digest(key text) RETURNS text RETURN md5(key);
         CREATE TABLE dujiang_idempotency AS SELECT '{key}'::text AS key, '\\x01'::bytea AS request_hash, 201 AS status;
         ALTER TABLE holds ADD COLUMN text text;"
    )
}

/// Decodes manifests of unit-1 with the given rows, against a ledger that `sql` fills.
async fn decode_against(sql: &str, rows: &[Value]) -> Vec<LostRecord> {
    let postgres = TestPostgres::start().await;
    let manifests = rows.iter().map(|rows| {
        let manifest = json!({"unit": "unit-1", "dc": "dc", "fork": "0/1", "end": {"timeline": 2, "flushed": "0/9"},
            "transactions": 1, "rows": rows});
        serde_json::from_value(manifest).unwrap()
    });
    let request = DecodeRequest {
        environment: environment(&postgres, &[("0-16383", sql)]).await,
        unit: unit(1),
        manifests: manifests.collect(),
    };

    Box::pin(decode(&request)).await.unwrap().records
}

fn state(record: &LostRecord) -> &'static str {
    match (record.present, record.is_key_reused) {
        (true, false) => "present",
        (false, false) => "missing",
        (false, true) => "missing, key reused",
        (true, true) => "contradictory",
    }
}

#[tokio::test]
async fn posting_of_an_archived_time_is_not_reported_without_reading_its_file() {
    let ledger = answered("other")
        + "CREATE FUNCTION archived_until() RETURNS timestamptz RETURN timestamptz '2026-02-01';
        CREATE TABLE archive_months AS SELECT 1 AS last_day, 1 AS deleted_postings, archived_until() AS closed_at;
        CREATE TABLE archive_files AS SELECT 1 AS month, 'missing' AS sha256, ''::bytea AS key, jsonb_build_object() AS totals,
            '0' AS first_account, '9' AS last_account, timestamptz '2026-01-01' AS min_created_at";
    let postgres = TestPostgres::start().await;
    let mut request = DecodeRequest {
        environment: environment(&postgres, &[("0-16383", ledger.as_str())]).await,
        unit: unit(1),
        manifests: Vec::new(),
    };

    for (created_at, expected) in [
        ("2026-02-15", "Ok(false)"),
        ("2026-01-15", "cannot read the archive"),
    ] {
        let posting = json!({"posting": uuid(1), "kind": "deposit", "account": account(1, 1), "created_at": created_at});
        let manifest = json!({"unit": "unit-1", "dc": "dc", "fork": "0/1", "end": {"timeline": 2, "flushed": "0/9"},
            "transactions": 1, "rows": {"postings": [posting]}});
        request.manifests = vec![serde_json::from_value(manifest).unwrap()];

        let result = Box::pin(decode(&request)).await;
        let is_present = format!("{:?}", result.map(|losses| losses.records[0].present));
        assert!(is_present.contains(expected), "{is_present}");
    }
}

#[tokio::test]
async fn request_is_present_only_with_the_same_hash() {
    let ledger = answered("retried")
        + r"INSERT INTO dujiang_idempotency VALUES ('reused', '\x02', 201), ('rejected', '\x01', 422),
            ('tombstone', '', 409), ('without hash', '\x01', 201)";
    let response = |key, hash| json!({"key": key, "request_hash": hash, "status": "201"});
    let first_loss =
        ["retried", "reused", "rejected", "tombstone"].map(|key| response(key, r"\x01"));
    let rows = [
        json!({"dujiang_idempotency": first_loss}),
        json!({"dujiang_idempotency": [response("retried", r"\x03")]}),
        // Version 0.1 wrote no hashes.
        json!({"dujiang_idempotency": [{"key": "without hash", "status": "201"}]}),
    ];

    let records = Box::pin(decode_against(&ledger, &rows)).await;
    let found: Vec<_> = records
        .iter()
        .map(|record| (record.id.as_str(), state(record)))
        .collect();
    assert_eq!(
        found,
        [
            (r"retried/\x01", "present"),
            (r"reused/\x01", "missing, key reused"),
            (r"rejected/\x01", "missing"),
            (r"tombstone/\x01", "missing"),
            (r"retried/\x03", "missing, key reused"),
            ("without hash", "missing, key reused"),
        ]
    );
}

#[tokio::test]
async fn posting_or_hold_is_present_only_with_the_same_content() {
    let payer = account(1, 1);
    let reused = "missing, key reused";

    // Each lost transfer has the key, and differs in one column from the transfer that the ledger has under that key.
    let cases = [
        ("retried", "text", Some("rent"), "present"),
        ("version 0.1", "text", None, "present"),
        ("payee moved", "kind", Some("transfer_out"), "present"),
        ("same hash", "amount_minor", Some("1"), "present"),
        ("other hash", "text", Some("rent"), reused),
        ("other amount", "amount_minor", Some("200"), reused),
        ("other payee", "to_account", Some("c"), reused),
        ("other text", "text", Some("fee"), reused),
        ("other kind", "kind", Some("payment_out"), reused),
    ];
    let transfers: Vec<Value> = (1..)
        .zip(cases)
        .map(|(number, (key, column, value, _))| {
            let mut row = json!({"posting": uuid(number), "idempotency_key": key, "kind": "transfer", "account": payer,
                "to_account": "b", "amount_minor": "500", "currency": "CNY", "text": "rent"});
            row[column] = json!(value);
            row.as_object_mut().unwrap().retain(|_, cell| !cell.is_null());
            row
        })
        .collect();
    let holds = [("same hold", "500"), ("other hold", "200")].map(|(key, minor)| {
        json!({"hold": key, "idempotency_key": key, "state": "open", "account": payer, "amount_minor": minor,
            "currency": "CNY", "text": "hotel"})
    });
    let responses = ["same hash", "other hash"]
        .map(|key| json!({"key": key, "request_hash": r"\x01", "status": "201"}));
    let rows = json!({"postings": transfers, "holds": holds, "dujiang_idempotency": responses});

    let keys = cases.map(|(key, ..)| key).join(",");
    let ledger = format!(
        r"{} INSERT INTO dujiang_idempotency VALUES ('other hash', '\x02', 201);
        INSERT INTO postings SELECT gen_random_uuid(), 'transfer', 'completed', '{payer}', 'b', 500, 'CNY', 'rent', key
            FROM string_to_table('{keys}', ',') AS key;
        INSERT INTO holds SELECT gen_random_uuid(), '{payer}', 500, 'CNY', 'open', key, NULL, 'hotel'
            FROM unnest(ARRAY['same hold', 'other hold']) AS key",
        answered("same hash")
    );

    let records = Box::pin(decode_against(&ledger, &[rows])).await;
    let found: Vec<_> = records
        .iter()
        .map(|record| (record.key.as_deref().unwrap(), state(record)))
        .collect();
    let mut expected = cases.map(|(key, _, _, state)| (key, state)).to_vec();
    expected.extend([("same hold", "present"), ("other hold", reused)]);
    assert_eq!(found, expected);
}

#[tokio::test]
async fn finds_a_request_without_an_account_in_the_units_of_later_splits() {
    // unit-1 was split from unit-5, and gave slots to unit-2. It lost requests at 10:00, and then gave slots to unit-3,
    // which passed half of those slots on to unit-4.
    let origin = answered("in the origin")
        + "INSERT INTO splits VALUES ('2026-01-05 08:00Z', '{[400,499]}', 7),
            ('2026-01-05 09:00Z', '{[300,399]}', NULL), ('2026-01-05 11:00Z', '{[100,299]}', NULL)";
    let postgres = TestPostgres::start().await;
    let units = [
        ("0-99", origin),
        ("300-399", answered("in an earlier split")),
        ("100-199", answered("in a later split")),
        ("200-299", answered("in a split of that split")),
        ("400-499", answered("in the parent")),
    ];
    let units = units.each_ref().map(|(slots, sql)| (*slots, sql.as_str()));

    // A unit that cannot have received the request has the same key only from another request.
    let expected = [
        ("in the origin", true),
        ("in an earlier split", false),
        ("in a later split", true),
        ("in a split of that split", true),
        ("in the parent", false),
        ("nowhere", false),
    ];
    let responses = expected
        .map(|(key, _)| json!({"key": key, "request_hash": r"\x01", "status": "201", "created_at": "2026-01-05T10:00:00Z"}));
    let manifest = json!({"unit": "unit-1", "dc": "dc", "fork": "0/1", "end": {"timeline": 2, "flushed": "0/9"},
        "transactions": 6, "rows": {"dujiang_idempotency": responses}});
    let request = DecodeRequest {
        environment: environment(&postgres, &units).await,
        unit: unit(1),
        manifests: vec![serde_json::from_value(manifest).unwrap()],
    };

    let decoded = Box::pin(decode(&request)).await.unwrap();
    let found: Vec<_> = decoded
        .records
        .iter()
        .map(|record| (record.key.as_deref().unwrap(), record.present))
        .collect();
    assert_eq!(found, expected);
}
