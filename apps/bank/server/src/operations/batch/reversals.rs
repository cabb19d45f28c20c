//! Reversals, and the three steps of a recall (request, debit of the payee, refund of the payer), within a batch. The
//! lock on a transfer's posting also guards the transfer's recalls.

use std::collections::HashMap;

use dujiang_bank_domain::AccountNumber;
use dujiang_sdk::{BoundStatement, Failure, RequestKey, StoredResponse, Trace, Unit};
use jiff::civil::Date;
use tokio_postgres::Row;
use uuid::Uuid;

use crate::engine::decide::Decisions;
use crate::engine::instruction::Receipt;
use crate::ledger::locking::LockedAccounts;
use crate::ledger::originals::Original;
use crate::ledger::posting::{PostingKind, PostingState};
use crate::ledger::value_dated::require_reversible_on;
use crate::ledger::writer::NewPosting;
use crate::operations::payments::recalls::{self, RECALL_MESSAGE, RecallMessage};
use crate::operations::payments::reversals::{Method, ReversePosting, require_refundable};
use crate::policy::principal::{Mode, Principal};

pub(super) const PENDING_RECALLS: &str = "
    SELECT posting, recall, idempotency_key FROM recalls
    WHERE posting = ANY(ARRAY(SELECT unnest($1::uuid[]))) AND state = 'pending'";
const MARK_REVERSED: &str =
    "UPDATE postings SET state = 'reversed' WHERE posting = ANY(ARRAY(SELECT unnest($1::uuid[])))";
const INSERT_RECALLS: &str = "
    INSERT INTO recalls (recall, posting, idempotency_key) SELECT * FROM unnest($1::uuid[], $2::uuid[], $3::text[])";
const END_RECALLS: &str = "UPDATE recalls SET state = 'done' WHERE posting = ANY(ARRAY(SELECT unnest($1::uuid[]))) AND state = 'pending'";

/// A request to reverse a posting of an account.
#[derive(Debug, Clone)]
pub(crate) struct ReversalCommand {
    pub(crate) key: RequestKey,
    pub(crate) account: AccountNumber,
    pub(crate) posting: Uuid,
    pub(crate) text: String,
    /// The context for distributed tracing, if the request was sampled for tracing.
    pub(crate) trace: Option<Trace>,
}

impl ReversalCommand {
    pub(super) fn request<'a>(
        &'a self,
        principal: &'a Principal,
        unit: &'a Unit,
    ) -> ReversePosting<'a> {
        ReversePosting {
            account: self.account,
            posting: self.posting,
            text: &self.text,
            key: self.key.as_str(),
            principal,
            unit,
        }
    }
}

/// The reversals and recalls that a batch has decided in memory, and must still write to the database.
#[derive(Default)]
pub(super) struct ReversalRows {
    reversed: Vec<Uuid>,
    recalls: Vec<Uuid>,
    recall_transfers: Vec<Uuid>,
    recall_keys: Vec<String>,
    /// The IDs of the recalled transfers whose payer this batch has refunded, so that their recall must be marked as
    /// done.
    refunded: Vec<Uuid>,
}

impl ReversalRows {
    pub(super) fn statements(&self) -> [Option<BoundStatement<'_>>; 3] {
        [
            (!self.reversed.is_empty())
                .then(|| BoundStatement::new(MARK_REVERSED, &[&self.reversed])),
            (!self.recalls.is_empty()).then(|| {
                BoundStatement::new(
                    INSERT_RECALLS,
                    &[&self.recalls, &self.recall_transfers, &self.recall_keys],
                )
            }),
            (!self.refunded.is_empty())
                .then(|| BoundStatement::new(END_RECALLS, &[&self.refunded])),
        ]
    }

    fn mark_reversed(&mut self, original: &mut Original) {
        original.state = PostingState::Reversed;
        self.reversed.push(original.posting);
    }
}

struct PendingRecall {
    recall: Uuid,
    key: String,
}

/// The postings that a batch has locked for reversal or recall, as changed by the commands decided so far. A method
/// that returns `None` has changed nothing, and the command must run in its own transaction.
pub(super) struct ReversalBook {
    originals: HashMap<Uuid, Original>,
    /// The pending recalls, by the posting ID of the recalled transfer.
    pending: HashMap<Uuid, PendingRecall>,
    day: Date,
    has_open_gap: bool,
    pub(super) rows: ReversalRows,
}

impl ReversalBook {
    /// Builds the batch's view of reversals from the locked postings. `recalls` are the rows of [`PENDING_RECALLS`],
    /// which must be read after those postings were locked.
    pub(super) fn new(
        originals: Vec<Original>,
        recalls: &[Row],
        day: Date,
        has_open_gap: bool,
    ) -> Result<Self, Failure> {
        let mut pending = HashMap::new();
        for row in recalls {
            let recall = PendingRecall {
                recall: row.try_get("recall")?,
                key: row.try_get("idempotency_key")?,
            };
            pending.insert(row.try_get("posting")?, recall);
        }

        Ok(Self {
            originals: originals
                .into_iter()
                .map(|original| (original.posting, original))
                .collect(),
            pending,
            day,
            has_open_gap,
            rows: ReversalRows::default(),
        })
    }

    /// Reverses a posting in memory or, for a transfer to another unit, queues a request to take it back (a recall).
    /// Returns the response for the client; `None` if the reversal needs its own transaction. A rejection changes
    /// nothing.
    pub(super) fn reverse(
        &mut self,
        accounts: &mut LockedAccounts,
        decisions: &mut Decisions,
        request: &ReversePosting<'_>,
        trace: Option<Trace>,
    ) -> Result<Option<StoredResponse>, Failure> {
        let original = self.originals.get_mut(&request.posting);
        let Some(original) =
            original.filter(|original| is_within_reach(accounts, request, original))
        else {
            return Ok(None);
        };

        let receipt = match request.method(original)? {
            // An earlier value date needs the balances by value date, and can change what loans have collected since.
            Method::Local { payer, payee } if original.value_day >= self.day => {
                let posting = request.local_reversal(accounts, original, payer, payee)?;
                let receipt = Receipt::of(&posting);
                decisions.postings.push(posting);
                self.rows.mark_reversed(original);
                receipt
            }
            Method::Recall { payer, payee } => {
                require_reversible_on(original.value_day, self.day)?;
                require_refundable(accounts, payer)?;
                let recall = self.add_recall(request)?;
                let message = RecallMessage::new(request.principal, request.posting, request.text);
                decisions.outbox.add(
                    recall,
                    payee.to_string(),
                    Some(payee.slot()),
                    RECALL_MESSAGE,
                    &message,
                    trace,
                )?;
                recalls::receipt(recall)
            }
            Method::Local { .. } | Method::Loan { .. } => return Ok(None),
        };

        StoredResponse::json(receipt.status(), &receipt).map(Some)
    }

    fn add_recall(&mut self, request: &ReversePosting<'_>) -> Result<Uuid, Failure> {
        if self.pending.contains_key(&request.posting) {
            return Err(recalls::already_pending());
        }

        let recall = Uuid::now_v7();
        let key = request.key.to_owned();
        self.rows.recalls.push(recall);
        self.rows.recall_transfers.push(request.posting);
        self.rows.recall_keys.push(key.clone());
        self.pending
            .insert(request.posting, PendingRecall { recall, key });

        Ok(recall)
    }

    /// The payee's side of a recall: builds the posting that reverses the transfer's credit.
    ///
    /// Returns `None` if the batch cannot apply the recall, for example because the debit is rejected, or because the
    /// credit has an earlier value date and needs the balances by value date.
    pub(super) fn debit_payee(
        &mut self,
        accounts: &mut LockedAccounts,
        request: &RecallMessage,
    ) -> Option<NewPosting> {
        let credit = self
            .originals
            .values_mut()
            .find(|original| original.peer == Some(request.transfer))
            .filter(|credit| credit.value_day >= self.day)?;
        let payee = accounts.unfenced(credit.parties.ordering().ok()?)?;
        let posting = request.debit(credit, payee, self.has_open_gap).ok()?;

        self.rows.mark_reversed(credit);
        Some(posting)
    }

    /// The payer's side of a recall: builds the posting that refunds the transfer.
    ///
    /// Returns `None` if the batch cannot apply the refund, for example because the money must go into suspense, or
    /// because an earlier value date can change what loans have collected.
    pub(super) fn refund_payer(
        &mut self,
        accounts: &mut LockedAccounts,
        recall: Uuid,
        request: &RecallMessage,
    ) -> Option<NewPosting> {
        let transfer = self
            .originals
            .get_mut(&request.transfer)
            .filter(|transfer| transfer.value_day >= self.day)?;
        let pending = self
            .pending
            .get(&request.transfer)
            .filter(|pending| pending.recall == recall)?;
        let payer = accounts.unfenced(transfer.parties.ordering().ok()?)?;
        let credit = payer.reverse_in(transfer.amount.minor).ok()?;
        let posting = request.refund(recall, &pending.key, transfer, credit);

        self.pending.remove(&request.transfer);
        self.rows.refunded.push(request.transfer);
        self.rows.mark_reversed(transfer);
        Some(posting)
    }
}

/// True if a batch can handle the reversal: every account involved in this unit is locked and not being migrated, and
/// the caller may write to all of these accounts without a mandate.
fn is_within_reach(
    accounts: &mut LockedAccounts,
    request: &ReversePosting<'_>,
    original: &Original,
) -> bool {
    // Reversing a deposit pays out cash. The task denies that to this principal, without recording the denial under the
    // key.
    if original.kind == PostingKind::Deposit && request.principal.require_payout_source().is_err() {
        return false;
    }

    // The payee of a `transfer_out` is authorized when the recall arrives.
    let parties = if original.kind == PostingKind::TransferOut {
        1
    } else {
        2
    };

    original
        .parties
        .numbers()
        .take(parties)
        .chain([request.account])
        .all(|number| {
            accounts.unfenced(number).is_some_and(|account| {
                request
                    .principal
                    .reach(Mode::Write, Some(&account.owner), false)
                    .is_ok()
            })
        })
}
