//! The web console in a real browser.

pub(crate) mod pages;
mod tenant_jobs;
