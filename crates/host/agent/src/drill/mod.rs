//! The faults that drills inject on this host.

pub(crate) mod faults;
pub(crate) mod outages;
