//! Background jobs, run for each unit in its home data center.

pub(crate) mod archive;
pub(crate) mod clearing;
pub(crate) mod end_of_day;
pub(crate) mod failing;
pub(crate) mod gl_aggregation;
pub(crate) mod hold_expiry;
pub(crate) mod reference_data;
