//! Test tools of the bank: a load generator, a ledger checker, and the hooks through which the platform's drills use them.

pub mod audit;
mod counterparty;
pub mod discrepancies;
pub mod end_of_day;
pub mod gaps;
pub mod hooks;
pub mod load;
pub mod losses;
pub mod operations;
pub mod request;
pub mod saturate;
mod smoke_test;
pub mod verify;
pub mod workload;
