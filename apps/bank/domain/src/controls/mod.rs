//! Internal controls: a tamper-evident [`journal`], and maker-checker authorization by amount ([`limits`]) or
//! by operation ([`duties`]).
//!
//! Source: CBRC notice 2014 No. 40, guidelines on the internal control of commercial banks.

pub mod duties;
pub mod journal;
pub mod limits;
