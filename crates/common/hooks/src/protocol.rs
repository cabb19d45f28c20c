//! The hook protocol: one JSON request per line on the hook's stdin, one JSON response per line on its stdout.
//!
//! A hook exits when its stdin closes, and fails by exiting with a message on stderr. See `docs/applications/hooks.md`.

use std::collections::BTreeSet;
use std::path::PathBuf;

pub use dujiang_evidence::Measurement;
use dujiang_types::UnitId;
use dujiang_types::loss::LossManifest;
use serde::{Deserialize, Serialize};

use crate::environment::Environment;

/// A request to the workload hook. The requests of a run are sent in the order of the variants.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "request", rename_all = "kebab-case")]
pub enum WorkloadRequest {
    /// Tells the workload hook to create its test data and start the load. The hook responds once the load is running.
    Start(Box<WorkloadSpec>),
    /// Announces that the drill is about to inject its fault. The hook should start any background work that the fault
    /// is meant to interrupt.
    BeforeFault,
    /// Tells the workload hook that the drill has injected its fault.
    AfterFault,
    /// Units were promoted by force, and may have lost commits. The hook must wait for their reconciliation, and resume
    /// whatever the application has suspended because of the loss.
    AfterLoss,
    /// Finish background work and requests in flight, and respond with [`Findings`].
    Stop,
}

/// The settings with which a drill starts an application's workload hook, such as the rate, the seed and the journal
/// file.
#[derive(Debug, Serialize, Deserialize)]
pub struct WorkloadSpec {
    /// The addresses and credentials with which the workload hook reaches the application's gateways and databases.
    pub environment: Environment,
    /// The file to which the hook appends every attempt and its outcome, for the checker.
    pub journal: PathBuf,
    /// The name of this run, which the hook must use as the prefix of all idempotency keys.
    pub run: String,
    /// Operations to start per second.
    pub rate: u32,
    /// How many routing keys, such as test accounts, the workload should create and spread over the units.
    pub keys: u32,
    /// Seed for all random choices.
    pub seed: u64,
    /// True if the drill will discard acknowledged commits. Unless the application declares `hooks.reconcile`, the
    /// workload must then send no operation that spans units.
    pub lossy: bool,
}

/// The request to the checker hook, which responds with [`Findings`].
#[derive(Debug, Serialize, Deserialize)]
pub struct CheckRequest {
    /// The addresses and credentials with which the checker hook reaches the application's gateways and databases.
    pub environment: Environment,
    /// The workload's journal. Without one, only the application's invariants are checked.
    pub journal: Option<PathBuf>,
    /// Idempotency keys that loss manifests account for, and that may therefore be missing.
    pub lost: BTreeSet<String>,
}

/// What a workload hook or a checker hook reports at its end: violations, notes and measurements for the drill's
/// evidence.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Findings {
    /// A description of each violated invariant. The field is required, so that an empty response is not a pass.
    pub violations: Vec<String>,
    /// Total number of violations, if the list is truncated.
    #[serde(default)]
    pub violation_count: u64,
    /// Remarks for the evidence that are not failures.
    #[serde(default)]
    pub notes: Vec<String>,
    /// Application-specific measurements for the evidence.
    #[serde(default)]
    pub measurements: Vec<Measurement>,
    /// The numbers of the journal's writes that the checker compared with the database, by outcome. A workload hook
    /// leaves them zero.
    #[serde(default)]
    pub writes: WriteCounts,
    /// The number of operations that the workload skipped because too many were in flight. Only a workload hook sets
    /// this.
    #[serde(default)]
    pub not_started: u64,
}

/// The numbers of a workload's writes that the checker compared with the database, by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WriteCounts {
    /// The number of writes that were acknowledged and are in the database exactly once.
    pub acknowledged: u64,
    /// The number of writes that were rejected and are not in the database.
    pub rejected: u64,
    /// The number of writes whose outcome the client never learned, and that are in the database at most once.
    pub unknown: u64,
    /// The number of writes that were acknowledged and are missing from the database, but are listed in a loss
    /// manifest.
    pub lost: u64,
}

/// The request to the loss decoder hook, which responds with [`DecodedLosses`].
#[derive(Debug, Serialize, Deserialize)]
pub struct DecodeRequest {
    /// The addresses and credentials with which the loss decoder hook reaches the application's gateways and databases.
    pub environment: Environment,
    /// The unit that lost commits.
    pub unit: UnitId,
    /// The loss manifests to decode, which hold the transactions that only a former primary of the unit had.
    pub manifests: Vec<LossManifest>,
}

/// The response of the loss decoder hook: the application's records that a unit's loss manifests contain.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct DecodedLosses {
    /// The column headings of the loss report, one for each item of a record's `values`.
    pub columns: Vec<String>,
    /// The application's records that were found in the loss manifests. The same record may appear more than once.
    pub records: Vec<LostRecord>,
}

/// A business record that was committed only on a former primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostRecord {
    /// The ID that the application gives to the lost record. Records with the same ID are reported once.
    pub id: String,
    /// The caller-scoped idempotency key, if a client requested the write.
    pub key: Option<String>,
    /// The record's values for the loss report, one for each of the decoder's `columns`.
    pub values: Vec<String>,
    /// Whether the current primary has the record, for example because the client retried.
    pub present: bool,
    /// Whether the record is missing, but a later request with the same key has succeeded. That request is another one,
    /// or cannot be compared with the lost one. A success in a gateway's journal may then belong to either request.
    #[serde(default)]
    pub is_key_reused: bool,
    /// The correction that an operator must enter in the application to recreate the lost record.
    pub correction: String,
}

/// The request to the smoke test hook, which responds with [`SmokeResult`].
#[derive(Debug, Serialize, Deserialize)]
pub struct SmokeRequest {
    /// The addresses and credentials with which the smoke test hook reaches the application's gateways and databases.
    pub environment: Environment,
}

/// The response of a smoke test hook that has succeeded: what the test did, and a command with which a user can do the
/// same.
#[derive(Debug, Serialize, Deserialize)]
pub struct SmokeResult {
    /// A one-line description of what the smoke test did.
    pub summary: String,
    /// A shell command that sends a similar request. It must not contain secrets.
    pub example: String,
}

/// A measurement that counts something and has no limit.
#[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
pub fn count(name: impl Into<String>, value: u64, unit: &str) -> Measurement {
    Measurement {
        name: name.into(),
        value: value as f64,
        unit: unit.to_owned(),
        limit: None,
    }
}
