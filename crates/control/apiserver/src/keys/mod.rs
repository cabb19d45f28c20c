//! Root keys in the control plane: their distribution to the control hosts, and their rotation (ADR 0093).
//!
//! A service that depends on a key reads it from `app.trust.keys` for each use, and registers a [`KeyConsumer`].

mod consumer;
mod distribution;
mod inventory;
mod revoke;
mod rotate;

pub(crate) use consumer::KeyConsumers;
pub use consumer::{KeyConsumer, Stage, pending_hosts};
pub use distribution::backup_recipients;
pub(crate) use distribution::{Follower, Publisher, SealedKeys, sealed_keys, synchronize};
pub(crate) use inventory::list;
pub(crate) use revoke::RevokeHostKeyWorkflow;
pub(crate) use rotate::RotateKeysWorkflow;
