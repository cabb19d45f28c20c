//! Core banking calculations: calendars, rates, interest, tax, deposits, loans and products.
//!
//! Pure: no IO, clock or runtime. Amounts are integer minor units; fractional interest is kept exactly
//! ([`Interest`]) and rounded once, when posted. Each rule cites its source.

pub mod accrual;
pub mod calendar;
pub mod day_count;
pub mod error;
pub mod fixed_term;
pub mod interest;
pub mod loan;
pub mod notice;
pub mod product;
pub mod rate;
pub mod replay;
pub mod settlement;
pub mod tax;
pub mod terms;
pub mod value_date;
pub mod withdrawal;

pub use accrual::{Accrual, SettledInterest};
pub use day_count::DayCount;
pub use error::RuleError;
pub use interest::Interest;
pub use rate::{DatedValue, Factor, PostedRates, Rate, Timeline};
pub use settlement::Settlement;
pub use terms::{InterestTerms, Opening, RateRule, RateSource, ResolvedRates};
