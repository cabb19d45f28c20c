//! Obtains and renews the certificates, keys and passwords that the host and its processes need.

pub(crate) mod certificates;
pub(crate) mod delivery;
pub(crate) mod host_key;
pub(crate) mod join;
pub(crate) mod jwks;
pub(crate) mod keyring;
pub(crate) mod loaded;
