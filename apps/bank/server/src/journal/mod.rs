//! The business journal: a tamper-evident record of officers' actions and state changes, written in the same transaction.

pub(crate) mod append;
pub(crate) mod verify;
