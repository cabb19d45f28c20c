//! The gateway's link to the control plane, and the state that comes from that link.

mod cache;
pub(crate) mod certificates;
pub(crate) mod link;
pub(crate) mod readiness;
