//! The web console in a real browser.

mod pages;
mod tenant_jobs;
