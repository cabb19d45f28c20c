//! What the gateway counts and records about requests: statistics, traces, the access log and the response journal.

pub(crate) mod access_log;
pub(crate) mod calls;
pub(crate) mod canary;
pub(crate) mod counter;
pub(crate) mod cutover;
pub(crate) mod response_journal;
pub(crate) mod stats;
pub(crate) mod trace;
