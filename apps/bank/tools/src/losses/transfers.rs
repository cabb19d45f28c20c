//! Finds the transfers of which a promotion has lost one side, while another unit has the other. This needs no manifest.

use std::slice;

use dujiang_api::loss::Row;
use dujiang_api::ownership::multirange;
use dujiang_drill::Failure;
use dujiang_drill::protocol::{DecodeRequest, LostRecord};
use futures_util::TryStreamExt as _;
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use tokio_postgres::types::{Json, ToSql};

use super::rows::{posting_id, record_of, value};
use crate::verify::source::{Primary, UnitSource, primaries};

/// Covers the differences of clocks, and the time until all units refuse the former primary's messages.
const MARGIN: SignedDuration = SignedDuration::from_mins(5);
const PAGE: usize = 10_000;

/// Whatever was lost is later than a posting that has survived.
const LAST_SURVIVOR: &str =
    "SELECT coalesce(max(created_at), 'epoch') FROM postings WHERE created_at < $1";
const EXPECTED: &str =
    "SELECT expected_transfers($1, $2, $3::text::int4multirange, $4::text::int4multirange)";
const MISSING: &str = "SELECT ARRAY(SELECT missing_transfers($1))";

/// The missing sides, and a record for each unit that cannot be compared.
pub(super) async fn unmatched(request: &DecodeRequest) -> Vec<LostRecord> {
    let promotions: Vec<Timestamp> = request
        .unverified
        .iter()
        .filter_map(|interval| interval.until)
        .collect();
    let sources = UnitSource::all(&request.environment);
    let Some(own) = sources
        .iter()
        .find(|source| source.unit == request.unit && !promotions.is_empty())
    else {
        return Vec::new();
    };

    let mut records = Vec::new();
    for other in sources.iter().filter(|source| source.unit != own.unit) {
        match compare(own, other, &promotions).await {
            Ok(missing) => records.extend(missing.iter().map(record)),
            Err(failure) => {
                let id = format!("transfers with {}", other.unit);
                records.push(record_of(
                    &Row::new(),
                    "incomplete",
                    id,
                    None,
                    format!("repeat the report: {failure}"),
                ));
            }
        }
    }
    records
}

fn record(row: &Row) -> LostRecord {
    let [kind, account, minor, currency] =
        ["kind", "account", "amount_minor", "currency"].map(|column| value(row, column));
    let correction = if kind == "transfer_out" {
        format!(
            "{account} -{minor} {currency}; in_transit {minor} {currency}; the payee has been credited"
        )
    } else {
        format!(
            "in_transit -{minor} {currency}; {account} {minor} {currency}; the payer has been debited"
        )
    };

    record_of(
        row,
        &kind,
        posting_id(row),
        row.get("idempotency_key").cloned(),
        correction,
    )
}

async fn connect(source: &UnitSource) -> Result<Primary, Failure> {
    Ok(primaries(slice::from_ref(source)).await?.0.remove(0))
}

/// Reads the other unit first. The expected side was committed before that one, so current transfers are never reported.
async fn compare(
    own: &UnitSource,
    other: &UnitSource,
    promotions: &[Timestamp],
) -> Result<Vec<Row>, Failure> {
    let own = connect(own).await?;
    let other = connect(other).await?;
    let mut missing = Vec::new();
    if !other.is_initialized().await? {
        return Ok(missing);
    }

    for promoted in promotions {
        let survivor: Timestamp = own
            .value("postings", LAST_SURVIVOR, &[&(*promoted - MARGIN)])
            .await?;
        let params: [&(dyn ToSql + Sync); 4] = [
            &(survivor - MARGIN),
            &(*promoted + MARGIN),
            &multirange(&own.slots),
            &multirange(&other.slots),
        ];
        let rows = other
            .client
            .query_raw(EXPECTED, params)
            .await
            .map_err(|error| other.failed("transfers", &error))?;

        let mut pages = Box::pin(rows.try_chunks(PAGE));
        while let Some(page) = pages
            .try_next()
            .await
            .map_err(|error| other.failed("transfers", &error.1))?
        {
            let expected: Vec<Value> = page.iter().map(|row| row.get(0)).collect();
            let found: Vec<Json<Row>> = own.value("postings", MISSING, &[&expected]).await?;
            missing.extend(found.into_iter().map(|Json(row)| row));
        }
    }
    Ok(missing)
}
