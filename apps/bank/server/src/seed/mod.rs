//! Deterministic sample data for demonstrations and benchmarks.

mod amounts;
mod customers;
mod industries;
mod onboarding;
mod random;
pub(crate) mod runner;
