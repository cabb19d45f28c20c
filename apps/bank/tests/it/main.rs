//! The bank as a whole: real processes, real PostgreSQL, a small router in the place of the gateway.

#![allow(clippy::unwrap_used, reason = "a test ends where something is not as it must be")]

mod access;
mod api;
mod books;
mod catalog;
mod clearing;
mod durability;
mod end_of_day;
mod events;
mod exchange;
mod fence;
mod first_day;
mod general_ledger;
mod holds;
mod messages;
mod mix;
mod officers;
mod openapi;
mod parties;
mod seed;
mod states;
mod support;
mod suspense;
mod together;
mod transit;
mod vouchers;
