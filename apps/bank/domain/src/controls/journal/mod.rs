//! Tamper-evident business journal, implemented as a hash chain.
//!
//! Each digest covers the sequence number, the action and the previous digest, so [`verify`] can locate a
//! modified, removed, inserted or reordered record. Rehashing and truncation are detected with checkpoints
//! stored beyond the writer's control, such as in signed evidence.
//!
//! # Limits
//! Records after the last checkpoint can be truncated or rehashed undetected. The chain proves that records
//! are unchanged, not that they are true.

mod action;
mod chain;
mod digest;
mod verify;

pub use action::{Actor, AppendError, Approval, FIELD_CHARS_MAX, JournalAction, STATE_BYTES_MAX};
pub use chain::{Chain, Checkpoint, JournalId, Record};
pub use digest::{Digest, DigestError};
pub use verify::{Tampering, VerifiedChain, verify};
