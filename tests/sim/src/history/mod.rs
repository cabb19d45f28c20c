//! Checks list-append transaction histories for strict serializability, following Elle (Kingsbury and Alvaro,
//! VLDB 2020).
//!
//! Each element is appended once, so a read reveals the order of earlier appends. That yields write-write
//! (*ww*), write-read (*wr*), read-write (*rw*) and real-time dependencies. A serial execution has no
//! dependency cycle, so each cycle is a violation and its edges explain it. Anomalies that need no cycle are
//! detected first.
//!
//! Every finding is sound. A transaction with an unknown outcome counts as committed only if one of its
//! elements was read, and is never assumed to have ended.
//!
//! # Limits
//!
//! Unread data is unchecked, so a workload must end by reading every list. A list's order comes from its
//! longest read; later elements are unordered. Predicates, updates and deletions are not modelled, so
//! phantoms are not detected. Overlapping cycles are reported once, up to [`FINDINGS_MAX`] findings. All
//! timestamps must come from one client clock.

mod anomaly;
mod check;
mod cycle;
mod direct;
mod graph;
mod transaction;

pub use anomaly::{Anomaly, Finding};
pub use check::{FINDINGS_MAX, HistoryError, Report, check};
pub use transaction::{Outcome, Step, Transaction};
