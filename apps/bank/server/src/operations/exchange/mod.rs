//! Currency exchange and its rates.

pub(crate) mod conversion;
mod price;
pub(crate) mod rates;
