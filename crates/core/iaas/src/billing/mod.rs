//! Pay-as-you-go billing: [`metering`] records usage intervals, and [`rating`] turns them into costs and invoices.

pub mod focus;
pub mod metering;
mod month;
pub mod rating;

pub use month::{Month, MonthError};
