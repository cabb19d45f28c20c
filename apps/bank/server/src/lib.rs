//! The core banking server: a double-entry ledger with deposits, loans and payments, running on the platform SDK.
//!
//! Modules import only from the layers below them:
//!
//! | layer | modules | responsibility |
//! |---|---|---|
//! | wiring | `application`, `schema` | the SDK integration and migrations |
//! | entry points | `api`, `jobs`, `seed`, `audit` | HTTP, background jobs and maintenance |
//! | controls | `tasks` | authorization, officer limits, maker-checker, journaling |
//! | migration | `imports` | loads, reads back and hands back the accounts of a legacy system |
//! | use cases | `operations` | one transaction body per business operation, and the batch of the frequent ones |
//! | posting | `engine`, `subledgers` | payment decisions; deposit, loan and receivable state |
//! | ledger | `ledger` | account locks, postings and turnover |
//! | support | `archive`, `catalog`, `clearing`, `journal`, `policy` | old entries, reference data, adapters and access rules |
//! | base | `common` | validation, row decoding, chart of accounts, business day |

mod api;
mod application;
mod archive;
mod audit;
mod catalog;
mod clearing;
mod common;
mod engine;
mod imports;
mod jobs;
mod journal;
mod ledger;
mod operations;
mod policy;
mod schema;
mod seed;
mod subledgers;
mod tasks;

pub use application::{Bank, BankConfig};
pub use archive::file::ArchiveFile;
pub use audit::extract::AuditExtract;
pub use audit::queries::{AUDIT_ENTRIES_QUERY, AUDIT_SNAPSHOT_QUERIES};
pub use clearing::adapter::{ClearingConfig, ClearingSystem, InboundMessage, Unreachable};
pub use clearing::iso20022::BankIdentity;
pub use clearing::simulated::SimulatedClearing;
pub use common::input::{AMOUNT_MINOR_MAX, BALANCE_MINOR_MAX};
pub use jobs::archive::ARCHIVE_AFTER_DAYS_MIN;
pub use jobs::gl_aggregation::aggregate_entries;
pub use journal::verify::{
    CheckpointError, JournalLine, JournalVerifier, journal_checkpoint, journal_lines, journal_name,
};
pub use ledger::conversion::{ConvertPostings, ConvertedBatch};
pub use ledger::internal_accounts::{BANK, CASH, CLEARING, IN_TRANSIT, NOSTRO};
pub use ledger::posting::{PostingKind, PostingState};
pub use schema::migrations;
pub use seed::runner::seed;
