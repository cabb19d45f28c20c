//! The append-only product catalog. Each item is written in the unit that owns its name and replicated to the others.

pub(crate) mod changes;
pub(crate) mod expected;
pub(crate) mod lock;
pub(crate) mod products;
pub(crate) mod tables;
