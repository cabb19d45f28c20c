//! State and settings shared by all request handlers.

use std::sync::{Arc, Mutex};

use dujiang_sdk::{Batcher, Code, Problem};
use tokio::sync::Semaphore;

use super::gaps::GapCache;
use super::payee_limit::PayeeLookups;
use super::xml::XmlWorker;
use crate::clearing::adapter::ClearingConfig;
use crate::clearing::iso20022::BankIdentity;
use crate::engine::instruction::InstructionKind;
use crate::engine::lookup::AccountLookup;
use crate::engine::payee::Payee;
use crate::imports::directory::AliasLookup;
use crate::operations::batch::batcher::PostingBatcher;

/// Concurrent event consumers per instance, limited to keep database connections free for payments.
const READERS_MAX: usize = 4;

/// The services and settings that all HTTP handlers of a bank instance share, such as the batcher for postings and the
/// connection to the clearing system.
pub(crate) struct ApiState {
    pub(crate) postings: PostingBatcher,
    pub(crate) lookups: Batcher<AccountLookup>,
    pub(crate) xml: XmlWorker,
    /// The permits that limit how many requests read the event feed at once, so that database connections stay free for
    /// payments.
    pub(crate) event_readers: Arc<Semaphore>,
    pub(super) gaps: GapCache,
    pub(super) payee_lookups: Mutex<PayeeLookups>,
    pub(crate) identity: BankIdentity,
    pub(crate) clearing: Option<ClearingConfig>,
    /// Whether customers must complete know-your-customer (KYC) verification before opening accounts; `None` if the
    /// bank's arguments do not say.
    pub(crate) require_kyc: Option<bool>,
    pub(crate) legacy_number_lengths: Vec<usize>,
    pub(crate) aliases: Batcher<AliasLookup>,
}

impl ApiState {
    pub(crate) fn new(
        identity: BankIdentity,
        clearing: Option<ClearingConfig>,
        require_kyc: Option<bool>,
        legacy_number_lengths: Vec<usize>,
    ) -> Self {
        Self {
            postings: PostingBatcher::default(),
            // A lookup takes under a millisecond; a second lane would only halve the batches.
            lookups: Batcher::new(AccountLookup, 1),
            xml: XmlWorker::default(),
            event_readers: Arc::new(Semaphore::new(READERS_MAX)),
            gaps: GapCache::default(),
            payee_lookups: Mutex::default(),
            identity,
            clearing,
            require_kyc,
            legacy_number_lengths,
            aliases: Batcher::new(AliasLookup, 1),
        }
    }
}

impl ApiState {
    /// Returns the instruction kind for a payment from the account `from` to a payee at another bank. Fails if no
    /// clearing system is configured, or if the payee is at this bank.
    pub(crate) fn interbank_payment(
        &self,
        from: dujiang_bank_domain::AccountNumber,
        to: Payee,
    ) -> Result<InstructionKind, Problem> {
        match &self.clearing {
            None => Err(Problem::new(
                Code::Rejected,
                "no clearing system is configured",
            )),
            Some(others) if others.code == to.bank => Err(Problem::new(
                Code::RequestInvalid,
                "the account is at this bank; use a transfer",
            )),
            Some(_) => Ok(InstructionKind::Payment { from, to }),
        }
    }
}
