//! The double-entry ledger. Every movement of money locks its accounts ([`locking`]), builds postings in memory and
//! writes them in one round trip ([`writer`]).

pub(crate) mod account;
pub(crate) mod conditions;
pub(crate) mod conversion;
pub(crate) mod details;
pub(crate) mod internal_accounts;
pub(crate) mod locking;
pub(crate) mod opening_balance;
pub(crate) mod originals;
pub(crate) mod posting;
pub(crate) mod restrictions;
pub(crate) mod turnover;
pub(crate) mod usage;
pub(crate) mod value_dated;
pub(crate) mod writer;
