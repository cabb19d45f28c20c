//! Integration tests of the bank server, with real processes, PostgreSQL and a fake gateway.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod access;
mod aged_ledger;
mod api;
mod archive;
mod batching;
mod catalog;
mod chains;
mod clearing;
mod discrepancies;
mod durability;
mod end_of_day;
mod events;
mod exchange;
mod fence;
mod first_day;
mod general_ledger;
mod holds;
mod imports;
mod incoming_payments;
mod inline_entries;
mod ledger;
mod messages;
mod officers;
mod openapi;
mod optimism;
mod parcels;
mod parties;
mod payment_details;
mod random_workload;
mod restores;
mod schema;
mod seed;
mod sequences;
mod states;
mod support;
mod suspense;
mod transit;
mod vouchers;
