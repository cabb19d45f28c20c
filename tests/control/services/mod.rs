//! The service catalog, with fake hosts: bindings, the life cycle of a service, its members and its workflows.

mod bindings;
pub(crate) mod caches;
mod lifecycle;
mod members;
mod platform;
pub(crate) mod workflows;

pub(crate) use platform::class;
