//! The agent's HTTPS servers: one for the platform's processes, and one for applications' files.

pub(crate) mod application_files;
pub(crate) mod endpoints;
mod file_quota;
mod listener;
mod response_journal;
