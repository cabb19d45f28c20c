//! The database writes of a batch: at most one statement for each kind of change.

use dujiang_sdk::{BoundStatement, IdempotencyRecords, InboxRecords, Outbox};

use super::holds::HoldRows;
use super::reversals::ReversalRows;
use crate::engine::payee::PaymentQueue;
use crate::ledger::usage::UsageRows;
use crate::ledger::writer::PostingRows;

pub(super) struct Writes {
    pub(super) postings: PostingRows,
    pub(super) outbox: Outbox,
    pub(super) inbox: InboxRecords,
    pub(super) payments: PaymentQueue,
    pub(super) records: IdempotencyRecords,
    pub(super) usage: UsageRows,
    pub(super) holds: HoldRows,
    pub(super) reversals: ReversalRows,
}

impl Writes {
    pub(super) fn statements(&self) -> Vec<BoundStatement<'_>> {
        let [inline_postings, other_postings] = self.postings.statements();
        [
            inline_postings,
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
