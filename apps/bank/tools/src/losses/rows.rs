//! Turns the rows of a ledger into the records of a loss report.

use dujiang_api::loss::Row;
use dujiang_drill::protocol::LostRecord;

pub(super) const COLUMNS: [&str; 6] = [
    "created_at",
    "kind",
    "account",
    "to_account",
    "amount_minor",
    "currency",
];

pub(super) fn value(row: &Row, column: &str) -> String {
    row.get(column).cloned().unwrap_or_default()
}

/// A credit is named after its transfer, because a repeated delivery books it under another ID.
pub(super) fn posting_id(row: &Row) -> String {
    match row.get("peer_posting") {
        Some(transfer) if value(row, "kind") == "transfer_in" => format!("{transfer}/credit"),
        _ => value(row, "posting"),
    }
}

/// The record of a row that has no `kind` column.
pub(super) fn record_of(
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
