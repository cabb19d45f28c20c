//! Tests in which units the loss decoder looks for lost records.

use dujiang_bank_tools::losses::decode;
use dujiang_hooks::protocol::DecodeRequest;
use serde_json::json;

use crate::fixture::{environment, unit};
use crate::postgres::TestPostgres;

/// SQL that gives a unit the stored response of one successful request.
fn answered(key: &str) -> String {
    format!(
        "CREATE FUNCTION key_digest(key text) RETURNS text RETURN md5(key);
         CREATE TABLE dujiang_idempotency AS SELECT '{key}'::text AS key, 201 AS status;"
    )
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
        .map(|(key, _)| json!({"key": key, "status": "201", "created_at": "2026-01-05T10:00:00Z"}));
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
        .map(|record| (record.id.as_str(), record.present))
        .collect();
    assert_eq!(found, expected);
}
