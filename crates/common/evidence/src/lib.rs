//! Signed, tamper-evident reports of moves, failovers and drills, which an auditor can verify offline.
//!
//! A [`Signer`] signs a [`Report`] into an [`Envelope`]. Reports form a hash chain ([`chain::check`]), and
//! [`html::page`] renders one as a self-contained page.

pub mod chain;
mod digest;
mod envelope;
pub mod html;
mod key;
mod report;

pub use digest::{Digest, Hasher};
pub use dujiang_types::SignatureAlgorithm;
pub use envelope::{Envelope, EnvelopeError, Signature};
pub use key::{KeyError, PublicKey, Signer};
pub use report::{
    EvidenceList, EvidenceSummary, FORMAT, Kind, Layer, Link, Load, Measurement, Outcome, Report,
    Requests, TimelineEvent, UnitReport, Verdict, Verification,
};
