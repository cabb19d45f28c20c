//! Stored state of deposits, loans and receivables, shared by end-of-day processing and intraday operations.

mod available_funds;
pub(crate) mod deposits;
pub(crate) mod final_interest;
mod forfeitures;
pub(crate) mod loan_corrections;
pub(crate) mod loans;
pub(crate) mod locked_loan;
mod overdrafts;
pub(crate) mod posting;
pub(crate) mod receivables;
pub(crate) mod set_aside;
pub(crate) mod slice;
pub(crate) mod time_deposits;
pub(crate) mod waivers;
