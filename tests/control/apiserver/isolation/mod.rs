//! Isolation between tenants: what a tenant can do in its own scope, and that it can do nothing in another's.

pub(crate) mod expectations;
mod intruder;
mod neighbors;
