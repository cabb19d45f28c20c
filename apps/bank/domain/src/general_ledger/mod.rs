//! General ledger: chart of accounts, event mapping, trial balance, manual vouchers and year-end closing.
//!
//! The chart and the mapping are embedded JSON, validated on load. The first four digits of a code follow the
//! Ministry of Finance's Accounting Standards for Business Enterprises (2006 application guidance); the last
//! two are bank-specific.

pub mod chart;
pub mod mapping;
pub mod trial_balance;
pub mod voucher;
pub mod year_end;

pub use chart::{Chart, ChartError, Class, Code, NormalBalance, Purpose, Side};
pub use mapping::{BookingEntity, Entry, Event, Mapping, MappingError, ProductClass};
pub use trial_balance::{Centre, TrialBalance};
