//! Tells the control plane the state of the host, and renews the leases with each report.

pub(crate) mod reporter;
pub(crate) mod trust;
