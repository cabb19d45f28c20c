//! Imports from a legacy system, by the platform's import protocol (`docs/bank/mappings.md`).
//!
//! Every balance is posted against the migration account, which returns to zero once the legacy general ledger is
//! loaded too. A record states the values that an account must have, and the bank posts the difference from the stored
//! values. A load can therefore be repeated, and can apply a delta.
//!
//! For example, the full extract states a balance of 1,000 yuan, and the bank credits 1,000 yuan. A later delta states
//! 1,200 yuan, and the bank credits 200 yuan. Loading that delta again posts nothing.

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
