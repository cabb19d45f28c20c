//! The access policy: which principal may use which scope, and reach which account, customer or member.
//!
//! Handlers do not call it; `api::access` applies it to everything they read or write.

pub(crate) mod lookup;
pub(crate) mod principal;
pub(crate) mod scope;
