//! Credentials of users: passwords, second factors, sessions, API tokens and OIDC.

pub(crate) mod certificate_expiry;
pub(crate) mod credentials;
pub(crate) mod deleted_users;
pub(crate) mod devices;
pub(crate) mod factors;
mod id_token;
pub(crate) mod limits;
pub(crate) mod oidc;
pub(crate) mod passwords;
pub(crate) mod restrictions;
pub(crate) mod sessions;

/// The administrator that the installer creates. The account is meant for a password, even if nobody has used it yet.
pub(crate) const FIRST_USER: &str = "admin";
