//! The protocol by which an application imports the records of a legacy system; see `docs/bank/mappings.md`.
//!
//! Each record must be served by exactly one of the two systems at any time, and there must be a way back. An import
//! passes through the states of [`ImportState`] in every unit:
//!
//! 1. `Loading`: the records are loaded while the legacy system still serves them.
//! 2. `Held`: requests are held, the last changes are loaded, and the result is reconciled.
//! 3. `Live`: the application serves the records.
//! 4. For a fallback, `Draining`, `Sealed` and `Returned`: the changes are exported, and the legacy system serves
//!    again.
//!
//! For example, 50,000 orders are loaded into unit-1 during the day. At 23:00 their requests are held, and a delta of
//! 200 changed orders is loaded. At 23:01 the reconciliation is clean, and the import goes live.

use std::collections::BTreeMap;
use std::fmt;

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

/// Prefix of the import API. The next segment is a numeric routing key of six digits, which selects a unit.
pub const IMPORTS_PATH: &str = "/v1/imports/";
/// Prefix of the endpoint at which gateways resolve an alias. The next segment is the alias.
pub const ALIASES_PATH: &str = "/v1/aliases/";
/// The largest number of records that one request to an application's import API may contain.
pub const BATCH_RECORDS_MAX: usize = 2_000;

/// One imported or exported record, as text values by field name. Numbers are decimal text, and dates have the form
/// YYYY-MM-DD.
pub type Fields = BTreeMap<String, String>;

/// Whether a key in a request's path has the form of an alias, such as a legacy account number: 6 to 32 digits, but not
/// `native_length`, the length of the application's own keys.
pub fn is_alias(key: &str, native_length: usize) -> bool {
    key.len() != native_length
        && (6..=32).contains(&key.len())
        && key.bytes().all(|byte| byte.is_ascii_digit())
}

/// The system that serves an alias, such as a legacy account number: the application, under one of its own routing
/// keys, or still the legacy system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AliasTarget {
    /// The application serves the alias, under this routing key of its own.
    Key(String),
    /// The legacy system still serves the alias, or serves it again.
    Legacy,
}

/// A type of record that an application imports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecordType {
    /// The name by which mappings and batches refer to this record type.
    pub name: String,
    /// How the records of this type are reconciled.
    pub role: RecordRole,
    /// The fields that identify a record.
    pub key: Vec<String>,
    /// The name of the field that is a record's routing key. The hash of its value selects the slot, and thus the unit
    /// that receives the record.
    pub route_by: String,
    /// The names of the numeric fields whose totals a reconciliation compares between the legacy extract and the
    /// application.
    pub amounts: Vec<String>,
    /// The names of the fields, besides `amounts`, that a reconciliation compares as numbers rather than as text.
    pub numbers: Vec<String>,
    /// The fields, such as an identity number, of which breaks and rejections show only the last characters.
    pub masked: Vec<String>,
    /// The fields in which a lookup returns a difference between the application's own calculation and the record, as
    /// for accrued interest. Each such field maps to the field that holds its tolerance.
    ///
    /// A reconciliation totals the differences by the first grouping, and reports a difference beyond its tolerance as
    /// a break.
    pub differences: BTreeMap<String, String>,
    /// What each optional field means if a record omits it. An amount or number that is not listed means zero.
    pub defaults: Fields,
    /// The lists of fields by which amounts are totaled.
    pub groupings: Vec<Vec<String>>,
    /// The references to records of earlier types. Each entry maps the name of a type to the fields that hold the key
    /// of the referenced record.
    pub references: BTreeMap<String, Vec<String>>,
    /// The reservation records that make a record of this type unique across units, by the reservation's type. The
    /// values name the fields of this record from which the reservation is built.
    ///
    /// A reservation is loaded first. If the reservation is rejected, this record is rejected too.
    pub reserves: BTreeMap<String, Fields>,
    /// Whether records of this type exist only as reservations for other types (see `reserves`), so that a mapping
    /// needs no rule for this type.
    pub is_reserved_only: bool,
}

/// How a reconciliation compares the imported records of one type with the legacy extract: record by record in one
/// unit, or as sums over all units.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RecordRole {
    /// Each record is read back from its unit, and compared with the extract.
    #[default]
    Entity,
    /// The record is reconciled like an entity, but is needed only for the cutover, and is not compared in a fallback.
    Transient,
    /// Each record is compared with the sum of [`ImportTotals::records`] over all units. Every extract has all records
    /// of such a type.
    Total,
}

/// The stage that an import from a legacy system has reached in one unit, which determines whether the legacy system or
/// the application serves the records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ImportState {
    /// Records are loaded while the legacy system serves them.
    Loading,
    /// The cutover has begun: records are still loaded, and clients' requests for these records are held.
    Held,
    /// The application serves the records. A held import can enter this state only if [`ImportStatus::is_reconciled`]
    /// is true.
    Live,
    /// Client requests are held, and messages between units are still delivered.
    Draining,
    /// In a fallback, the records can no longer change, so that their changes can be exported to the legacy system.
    Sealed,
    /// A fallback has finished, and the legacy system serves the records again. This state is final.
    Returned,
    /// The import was abandoned before it was live. Final.
    Discarded,
}

impl ImportState {
    /// Whether an import can change from this state to `next`. Repeating a change is permitted.
    pub fn permits(self, next: Self) -> bool {
        use ImportState::{Discarded, Draining, Held, Live, Loading, Returned, Sealed};
        self == next
            || matches!(
                (self, next),
                (Loading, Held | Discarded)
                    | (Held, Live | Discarded)
                    | (Live, Draining)
                    | (Draining, Sealed | Live)
                    | (Sealed, Returned | Live)
            )
    }
}

impl fmt::Display for ImportState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// A request to change the state of an import in one unit, as the body of `PUT /v1/imports/{key}/{import}`.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ImportChange {
    /// The new state. `loading` and `discarded` create a missing import.
    pub state: ImportState,
}

/// An import that has not been unloaded. `GET /v1/imports/{key}/_open` returns a unit's open imports by name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenImport {
    /// The state of the import.
    pub state: ImportState,
    /// Whether the import had a clean reconciliation while its requests were held, which means that it has the legacy
    /// system's final data.
    pub is_final: bool,
}

/// What one unit reports about an import from a legacy system: its state, its reconciliation, and what a fallback must
/// wait for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportStatus {
    /// The state of the import in this unit.
    pub state: ImportState,
    /// The number of batches that the import has accepted.
    pub revision: u64,
    /// Whether the latest comparison with the legacy system's data found no unexplained difference, and covers all
    /// batches that have been loaded.
    pub is_reconciled: bool,
    /// Whether the loaded records are out of date. The import then cannot be held until a new full extract is loaded
    /// and reconciled.
    #[serde(default)]
    pub is_outdated: bool,
    /// The unit's open business day, if the application has one. A wave switches only with an extract of the same day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub business_day: Option<Date>,
    /// During a fallback, the number of the application's operations on the imported records whose outcome is still
    /// open.
    pub pending: u64,
    /// During a fallback, the changes that an export cannot express.
    pub blockers: Vec<String>,
}

/// The body of `PUT …/reconciliation`: the result of comparing an extract with all units.
///
/// After a clean result, a held import accepts no further batch, so that a delayed batch cannot keep a unit from going
/// live.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ImportVerdict {
    /// The unit's [`ImportStatus::revision`] before the comparison. The unit rejects the verdict unless this is its
    /// current revision.
    pub revision: u64,
    /// Whether every difference between the extract and the application's records was explained.
    pub is_clean: bool,
    /// If the compared extract is a delta, its digest, as in [`RecordBatch::delta`]. A delta suffices only if nothing
    /// else was loaded since the last clean result.
    pub delta: Option<String>,
}

/// A batch of records of one type to load into an import, or to look up in it: the body of `POST …/records` and `POST
/// …/lookup`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RecordBatch {
    /// The name of the records' type.
    #[serde(rename = "type")]
    pub kind: String,
    /// The position of the records' extract in the legacy system's log. A unit rejects a batch whose position is older
    /// than the position of an earlier batch.
    pub position: u64,
    /// If the records come from a delta extract, the digest of that extract's datasets and mapping.
    pub delta: Option<String>,
    /// Whether the records are only validated, and not loaded.
    pub dry_run: bool,
    /// At most [`BATCH_RECORDS_MAX`] records with distinct keys.
    pub records: Vec<Fields>,
}

/// The result of loading a batch. Loading a record again has no effect.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchResult {
    /// The reason why each rejected record was not loaded, by the record's index in the batch. Empty if all records
    /// were accepted.
    pub rejected: BTreeMap<usize, String>,
}

/// The sums that one unit reports for an import. A reconciliation adds the sums of all units, and compares the result
/// with the legacy system's totals.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportTotals {
    /// False if the request must be repeated, because the unit has not yet summed everything.
    pub is_complete: bool,
    /// This unit's share of the records with the role [`RecordRole::Total`], by type.
    pub records: BTreeMap<String, Vec<Fields>>,
    /// This unit's part of each control amount that must be zero after a complete import, by name and as decimal text.
    /// A single unit's part need not be zero; only the sum over all units must be.
    pub residuals: Fields,
}

/// One page of the changes that the application has made to imported records since the import became live. A fallback
/// sends these changes to the legacy system.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportPage {
    /// The changes, each with a unique `id`.
    pub records: Vec<Fields>,
    /// The value to pass as the query parameter `after` to get the next page; `None` on the last page.
    pub next: Option<String>,
}
