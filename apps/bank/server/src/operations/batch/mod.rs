//! The one batch of a unit: payments, holds, reversals and the messages of other units share a transaction (ADR 0101).
//!
//! [`batcher`] queues commands, [`reads`] locks their rows, [`execution`] decides them in memory, and [`writes`] is sent
//! with the commit. A batch declines the rare cases that need more, and each of those runs in a transaction of its own.

pub(crate) mod batcher;
mod command;
mod execution;
pub(crate) mod holds;
mod reads;
pub(crate) mod reversals;
mod writes;
