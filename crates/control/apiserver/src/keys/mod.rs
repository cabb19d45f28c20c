//! Root keys in the control plane: their distribution to the control hosts, and their rotation.
//!
//! These are the only workflows and controllers that read the root keys.

mod custody;
mod distribution;
mod former_hosts;
mod inventory;
mod revoke;
mod rotate;

pub(crate) use custody::KeyCustody;
pub(crate) use distribution::{Follower, Publisher, SealedKeys, sealed_keys, synchronize};
pub(crate) use former_hosts::FormerHosts;
pub(crate) use inventory::list;
pub(crate) use revoke::RevokeHostKeyWorkflow;
pub(crate) use rotate::RotateKeysWorkflow;
