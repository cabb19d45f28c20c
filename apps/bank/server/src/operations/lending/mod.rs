//! Term loans and credit lines.

pub(crate) mod credit_lines;
pub(crate) mod disbursement;
pub(crate) mod repayment;
