//! The load client: an open loop of payments against the gateways, every attempt in a journal.
//!
//! *Open loop*: requests start on schedule whether or not earlier ones have been answered, so a bank that stalls
//! is not spared. What is in flight is bounded; an operation for which there is no room is counted, not queued.

pub mod client;
pub mod histogram;
pub mod plan;
pub mod prepare;
pub mod run;
pub mod summary;

use std::path::PathBuf;
use std::time::Duration;

use dujiang_types::{DcId, SlotRange, UnitId};
use serde::{Deserialize, Serialize};

use crate::credentials::Credentials;
use crate::journal::{JournalError, Outcome};
use crate::request::Request;

pub use client::Client;
pub use run::{Load, Progress};
pub use summary::{Summary, UnitSummary, is_failed_request};

/// A data center's gateway as clients reach it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gateway {
    /// Its data center.
    pub dc: DcId,
    /// Base URL, such as `https://host:port`.
    pub url: String,
}

/// Slots of one unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnitSlots {
    /// The unit.
    pub unit: UnitId,
    /// What it owns.
    pub slots: Vec<SlotRange>,
}

/// Kinds of operations and how often each comes up, as weights.
///
/// Nobody borrows or exchanges money: that takes a product and a rate, which head office's officers announce for good, and a
/// load is none of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mix {
    /// Transfers between accounts of one unit.
    pub within: u32,
    /// Transfers to an account of another unit.
    pub across: u32,
    /// Payments to another bank, which takes them, refuses them, pays them back or says nothing.
    #[serde(default)]
    pub payments: u32,
    /// Cash deposits.
    pub deposits: u32,
    /// Cash that is paid out.
    #[serde(default)]
    pub withdrawals: u32,
    /// Reversals of earlier transfers.
    pub reversals: u32,
    /// Money set aside.
    pub holds: u32,
    /// Payments of what was set aside, within units and across them.
    pub captures: u32,
    /// Holds let go; what is neither captured nor released expires.
    pub releases: u32,
    /// Balance look-ups.
    pub reads: u32,
}

impl Default for Mix {
    /// Everything a bank does all day.
    fn default() -> Self {
        let (within, across, payments, deposits) = (30, 17, 6, 7);
        Self {
            within,
            across,
            payments,
            deposits,
            withdrawals: 4,
            reversals: 6,
            holds: 8,
            captures: 5,
            releases: 2,
            reads: 15,
        }
    }
}

impl Mix {
    /// Nothing.
    pub const NONE: Self = Self {
        within: 0,
        across: 0,
        payments: 0,
        deposits: 0,
        withdrawals: 0,
        reversals: 0,
        holds: 0,
        captures: 0,
        releases: 0,
        reads: 0,
    };
    /// Nothing but transfers within units: what is measured against.
    pub const PAYMENTS: Self = Self { within: 100, ..Self::NONE };

    fn total(&self) -> u32 {
        let payments = self.within + self.across + self.payments + self.deposits + self.withdrawals;
        payments + self.reversals + self.holds + self.captures + self.releases + self.reads
    }
}

/// What to load the bank with.
#[derive(Debug, Clone)]
pub struct Options {
    /// Gateways; clients are spread over them.
    pub gateways: Vec<Gateway>,
    /// CA certificate and access token.
    pub credentials: Credentials,
    /// Units and their slots; accounts are spread over them.
    pub units: Vec<UnitSlots>,
    /// Operations started per second.
    pub rate: u32,
    /// How long to go on; `None`: until stopped.
    pub duration: Option<Duration>,
    /// Accounts to open.
    pub accounts: u32,
    /// Kinds of operations.
    pub mix: Mix,
    /// All choices derive from it.
    pub seed: u64,
    /// Where to write the journal.
    pub journal: PathBuf,
    /// Bounds of a single operation.
    pub patience: Patience,
}

/// How long a client tries.
#[derive(Debug, Clone, Copy)]
pub struct Patience {
    /// For the answer to one attempt.
    pub answer: Duration,
    /// Attempts under one key.
    pub attempts: u32,
}

/// Longer than a gateway holds a request of a unit that moves, so that giving up is the gateway's decision.
const ANSWER_DEFAULT: Duration = Duration::from_secs(15);
/// With pauses growing to a second: about half a minute of refusals, several times what a failover may take.
const ATTEMPTS_DEFAULT: u32 = 30;

impl Default for Patience {
    fn default() -> Self {
        Self { answer: ANSWER_DEFAULT, attempts: ATTEMPTS_DEFAULT }
    }
}

/// Why a load cannot be run.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The options make no sense.
    #[error("{0}")]
    Options(String),
    /// The journal cannot be written; without it nothing may be sent.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The CA certificate or the access token is unavailable.
    #[error("cannot load the client credentials")]
    Credentials(#[from] dujiang_identity::Error),
    /// The HTTP client cannot be set up.
    #[error("cannot set up the HTTP client")]
    Http(#[source] reqwest::Error),
    /// Customers and accounts could not be made.
    #[error("preparing accounts failed at {request:?}: {outcome:?}")]
    Prepare {
        /// What was asked.
        request: Box<Request>,
        /// What came of it.
        outcome: Box<Outcome>,
    },
}
