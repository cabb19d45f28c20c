//! Examines a platform through its API, for `dujiang doctor` and `dujiang support-bundle`.

mod alerting;
mod examination;
mod quorum;
pub(crate) mod redaction;
mod rules;

pub(crate) use examination::{GATEWAY_PORT, examine_machine, examine_platform};
