//! Business operations, each a transaction body. Their callers handle authorization and approval.

pub(crate) mod accounts;
pub(crate) mod batch;
pub(crate) mod catalog;
pub(crate) mod closing_hold;
pub(crate) mod customers;
pub(crate) mod cut_off;
pub(crate) mod discrepancies;
pub(crate) mod exchange;
pub(crate) mod findings;
pub(crate) mod lending;
pub(crate) mod lost_postings;
pub(crate) mod members;
pub(crate) mod payments;
pub(crate) mod set_aside;
pub(crate) mod staff;
pub(crate) mod time_deposits;
pub(crate) mod vouchers;
pub(crate) mod waivers;
pub(crate) mod year_end;
