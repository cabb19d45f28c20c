//! Where people work in a browser: the console, and the same API as for certificates, asked by who has signed in.

pub(crate) mod browsers;
pub(crate) mod factors;
pub(crate) mod forward;
mod id_token;
pub(crate) mod limits;
pub(crate) mod observers;
pub(crate) mod passwords;
pub(crate) mod policies;
pub(crate) mod provider;
pub(crate) mod sessions;
mod site;
pub(crate) mod users;

pub(crate) use site::{router, router_over_tls};
