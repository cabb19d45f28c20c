//! Integration tests of `dujiang-bank-end-of-day`.

mod day;
mod deposits;
mod loans;
mod receivables;
mod simulation;
mod time_deposits;
