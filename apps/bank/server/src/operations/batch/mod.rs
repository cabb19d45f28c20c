//! Executes a unit's payments, holds, reversals and messages from other units together, in one transaction.
//!
//! Every commit must wait for a standby. A batch shares that wait, and its round trips to the database, among many
//! commands:
//!
//! 1. [`batcher`] queues the commands.
//! 2. [`reads`] reads their rows, or takes accounts from the [`cache`].
//! 3. [`execution`] decides the commands in memory.
//! 4. [`writes`] sends the changes together with the commit.
//!
//! For example, two withdrawals of 60 yuan from an account with 100 yuan join one batch. The first is posted. The
//! second sees the remaining 40 yuan and is rejected. Both responses are sent after the one commit.
//!
//! A batch is usually *optimistic*: it locks no account while it decides, and its write fails unless every account is
//! unchanged ([`verification`]). The SDK then repeats the batch, which now locks its accounts before it reads them.
//!
//! A batch declines the rare commands that need more data, such as a reversal with an earlier value date. Each declined
//! command then runs in its own transaction.

pub(crate) mod batcher;
mod cache;
mod command;
mod execution;
pub(crate) mod holds;
mod reads;
pub(crate) mod reversals;
mod verification;
mod writes;
