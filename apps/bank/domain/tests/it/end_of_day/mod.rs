//! Integration tests of the `end_of_day` module.

mod day;
mod deposits;
mod loan_servicing;
mod loans;
mod receivables;
mod simulation;
mod time_deposits;
