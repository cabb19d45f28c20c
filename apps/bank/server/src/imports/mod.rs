//! Imports from a legacy system, by the platform's import protocol (`docs/reference/import.md`).
//!
//! Every balance is posted against the migration account, which returns to zero once the legacy general ledger is loaded too.
//! A record states a target, and the difference to the stored values is posted, so loads can be repeated and take deltas.

pub(crate) mod accounts;
mod blocks;
mod contracts;
pub(crate) mod customers;
mod differences;
pub(crate) mod directory;
mod error;
pub(crate) mod fallback;
pub(crate) mod general_ledger;
pub(crate) mod holds;
mod instalments;
mod kyc;
pub(crate) mod legacy_credit;
pub(crate) mod lifecycle;
mod loans;
mod position;
pub(crate) mod record;
pub(crate) mod record_types;
mod reservations;
mod rows;
