//! The database writes of a batch: at most one statement for each kind of change.

use dujiang_sdk::{BoundStatement, IdempotencyRecords, InboxRecords, Outbox};

use super::cache::Origin;
use super::holds::HoldRows;
use super::reversals::ReversalRows;
use super::verification::Verification;
use crate::engine::payee::PaymentQueue;
use crate::ledger::account::LockedAccount;
use crate::ledger::usage::UsageRows;
use crate::ledger::writer::PostingRows;

pub(super) struct Writes {
    /// `None` if the batch has locked its accounts.
    pub(super) verification: Option<Verification>,
    pub(super) postings: PostingRows,
    pub(super) outbox: Outbox,
    pub(super) inbox: InboxRecords,
    pub(super) payments: PaymentQueue,
    pub(super) records: IdempotencyRecords,
    pub(super) usage: UsageRows,
    pub(super) holds: HoldRows,
    pub(super) reversals: ReversalRows,
    /// The accounts with inline entries as the commit leaves them, for the cache.
    pub(super) paid_accounts: Vec<LockedAccount>,
    pub(super) origin: Origin,
}

impl Writes {
    pub(super) fn statements(&self) -> Vec<BoundStatement<'_>> {
        let [inline_postings, other_postings] = self.postings.statements();
        let verification = self.verification.as_ref();
        [
            verification.map(Verification::before),
            inline_postings,
            verification.and_then(Verification::after),
            other_postings,
            self.outbox.send(),
            self.inbox.record(),
            self.payments.queue(),
            self.records.record(),
            self.usage.upsert(),
        ]
        .into_iter()
        .chain(self.holds.statements())
        .chain(self.reversals.statements())
        .flatten()
        .collect()
    }
}
