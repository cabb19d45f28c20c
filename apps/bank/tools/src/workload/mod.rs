//! The bank's workload: funded accounts in every unit, and a weighted mix of payments between them.

mod generator;
mod mix;
mod setup;

pub use mix::{Mix, MixError};
pub(crate) use setup::open_account;
pub use setup::start;
