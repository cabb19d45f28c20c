//! End-of-day processing: cut-off, loans, deposits, receivables, dormancy and the trial balance.

mod day_close;
mod dormancy;
mod kyc_expiry;
mod member_settlement;
pub(crate) mod metrics;
mod range_worker;
pub(crate) mod runner;
mod set_aside;
mod steps;
