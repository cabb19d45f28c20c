//! Suspends a unit's writes while a restore or a promotion may have lost postings, and recognizes lost payments.
//!
//! After such a gap, a balance may still include money that has been paid out. The unit handles a gap in three steps:
//!
//! 1. While the gap is open, most writes require the scope `gaps:write`. Other callers are asked to retry later.
//! 2. Officers enter the lost payments again, each with its original ID in the header `Original-Posting`, and close the
//!    gap.
//! 3. If the payer later retries a lost payment, the unit finds the posting by its ID and replays the receipt.
//!
//! For example, unit-1 pays 500 yuan to another bank at 10:00 and then loses the posting in a forced promotion. An
//! officer enters the payment again from the receiver's statement. The payer's retry at 11:00 gets a receipt and debits
//! nothing.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, PoisonError};

use dujiang_bank_domain::BankCode;
use dujiang_sdk::{Code, Failure, Problem, Transaction, TransactionBody, UnitContext};
use dujiang_types::{Epoch, UnitId};
use http::{HeaderValue, Method};
use tokio::sync::RwLock;
use uuid::{Uuid, Version};

use crate::engine::decide::KeyUse;
use crate::engine::instruction::{InstructionKind, InstructionResult, PostingInstruction, Receipt};
use crate::engine::keys::UsedKeys;
use crate::ledger::posting::PostingKind;
use crate::policy::scope::Scope;

/// The name of the request header that gives the original ID of a payment that has left the bank, but whose posting a
/// restore or a promotion has lost. The payment is entered again under that ID, so that it is not paid twice.
pub(super) const ORIGINAL_POSTING: &str = "original-posting";
/// The `Retry-After`, in seconds, of a write that is refused while the unit may have lost commits (an open gap). The
/// delay is long because officers close a gap by hand.
const RETRY_AFTER_S: u32 = 60;

const STATE: &str = "SELECT has_open_gap(), EXISTS (SELECT FROM restores WHERE NOT is_complete) AS has_lost_commits";
const BOOKED: &str = "
    SELECT posting FROM unnest($1::uuid[], $2::text[], $3::bigint[], $4::text[]) AS sent (posting, account, minor, key)
    WHERE EXISTS (
        SELECT FROM postings WHERE posting = sent.posting AND account = sent.account AND amount_minor = minor AND idempotency_key <> key OFFSET 0)";
/// Writes a WAL record so that the commit waits for the sync set. After the commit, the postings that the transaction
/// has read are durable.
const FORCE_COMMIT_RECORD: &str = "SELECT pg_logical_emit_message(true, 'bank.replay', '')";

/// Says whether a unit has a gap: commits that a restore or a forced promotion may have lost without a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GapState {
    /// The unit has never had a gap: no restore or forced promotion has left a period whose commits may be lost without
    /// a record.
    Absent,
    /// A gap is open. Balances may include money that was already paid out, and a lost commit may have withdrawn an
    /// authorization.
    Open,
    /// The unit has had a gap, and officers have confirmed that the lost transactions were entered again.
    Closed,
}

/// A unit's cached gap state, and the epoch in which the state was read. [`GapState::Open`] is never cached.
type KnownState = RwLock<Option<(Epoch, GapState)>>;

/// Remembers for each unit whether it has ever lost commits without a record (a gap), so that writes need not query the
/// database for this. An entry is valid for one epoch. This is safe because a gap opens only in a new epoch, before the
/// database admits the bank's connections.
#[derive(Debug, Default)]
pub(super) struct GapCache(Mutex<HashMap<UnitId, Arc<KnownState>>>);

impl GapCache {
    /// Returns whether the unit has an open gap (a period of possibly lost commits), a closed gap or none. The database
    /// is queried once in each epoch, and on every call while a gap is open.
    pub(super) async fn state(&self, context: &UnitContext) -> Result<GapState, Failure> {
        let known = self.entry(context.unit().name());
        let cached = *known.read().await;
        if let Some((epoch, state)) = cached
            && epoch == context.epoch()
        {
            return Ok(state);
        }

        // A move releases many held requests at once. Holding the lock makes them wait for the first request's result.
        let guard = known.try_write();
        let state = context.read(&ReadState).await?;
        if let Ok(mut guard) = guard
            && state != GapState::Open
        {
            *guard = Some((context.epoch(), state));
        }

        Ok(state)
    }

    fn entry(&self, unit: &UnitId) -> Arc<KnownState> {
        let mut units = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(units.entry(unit.clone()).or_default())
    }
}

struct ReadState;

impl TransactionBody for ReadState {
    type Output = GapState;
    async fn run(&self, tx: &Transaction) -> Result<GapState, Failure> {
        let row = tx.query_one(STATE, &[]).await?;
        let is_open: bool = row.try_get("has_open_gap")?;
        let has_lost_commits: bool = row.try_get("has_lost_commits")?;

        Ok(match (is_open, has_lost_commits) {
            (true, _) => GapState::Open,
            (false, true) => GapState::Closed,
            (false, false) => GapState::Absent,
        })
    }
}

/// Returns true if the endpoint is refused while the unit may have lost commits (an open gap), unless the caller has
/// [`Scope::Gaps`].
///
/// Reads, incoming money and the endpoints that resolve the gap are exempt. Approvals are exempt too, because the
/// restore has ended all pending orders that were entered without the scope.
pub(super) fn is_suspended(method: &Method, route: &str, scope: Scope) -> bool {
    let is_exempt = matches!(
        scope,
        Scope::Clearing
            | Scope::LegacyCredits
            | Scope::ImportsRead
            | Scope::Approve
            | Scope::GapsVerify
    );

    // An interrupted migration wave must end before officers can enter its lost postings. No other wave can begin
    // meanwhile.
    let ends_wave = route.ends_with("/{import}") || route.ends_with("/{import}/unload");
    !(method.is_safe()
        || is_exempt
        || ends_wave
        || route.ends_with("/lost-postings")
        || route.ends_with("/discrepancies/{discrepancy}/resolution"))
}

/// The response to a write that an open gap suspends. The response asks for a retry and is not a final rejection,
/// because an earlier attempt of the same request may have taken effect.
pub(super) fn suspension() -> Problem {
    let detail = "a restore or a failover may have lost postings of this unit, which accepts no writes until officers have closed the gap; \
                  retry later with the same key";
    Problem::new(BankCode::GapOpen, detail).with_retry_after(RETRY_AFTER_S)
}

/// Fails if any of the instructions may send money out of the bank. Used while a gap is open: a lost payment that is
/// entered again with another caller, key or text would get a new ID and be paid twice.
pub(super) fn reject_outgoing(orders: &[PostingInstruction]) -> Result<(), Problem> {
    if !orders.iter().any(|order| order.kind.may_leave_bank()) {
        return Ok(());
    }

    let detail = "no new payment leaves the bank while a gap is open; name a lost payment's ID in the header Original-Posting, \
                  or retry later with the same key";
    Err(Problem::new(BankCode::GapOpen, detail).with_retry_after(RETRY_AFTER_S))
}

/// Parses the header [`ORIGINAL_POSTING`] into the ID of the lost payment that the request enters again. Fails unless
/// the value is a version 5 UUID, as the IDs of this bank's outgoing payments are.
pub(super) fn original_posting(value: &HeaderValue) -> Result<Uuid, Problem> {
    let detail = "Original-Posting must be the ID of a payment that this bank has sent; copy it from the receiver's statement";
    Uuid::try_parse_ascii(value.as_bytes())
        .ok()
        .filter(|id| id.get_version() == Some(Version::Sha1))
        .ok_or_else(|| Problem::new(Code::RequestInvalid, detail))
}

/// The IDs of requested outgoing payments that are already booked under another idempotency key. After a gap, a lost
/// payment can be entered twice: by an officer from a statement, and by the payer's retry.
#[derive(Debug, Default)]
pub(super) struct BookedPayments(HashSet<Uuid>);

impl BookedPayments {
    /// Finds the outgoing payments among `orders` that are already booked under another idempotency key, so that they
    /// are not paid twice. The result is empty without a search if the unit has never lost commits (had a gap).
    pub(super) async fn find(
        cache: &GapCache,
        context: &UnitContext,
        orders: &[PostingInstruction],
    ) -> Result<Self, Failure> {
        if orders.iter().all(|order| order.posting.is_none())
            || cache.state(context).await? == GapState::Absent
        {
            return Ok(Self::default());
        }

        context.write(&FindBooked(orders)).await.map(Self)
    }

    /// Returns the receipt to send instead of executing the instruction, if its payment is already booked under another
    /// idempotency key. `None` means that the instruction must be submitted normally.
    pub(super) fn replay(&self, order: &PostingInstruction) -> Option<InstructionResult> {
        let posting = order.posting.filter(|id| self.0.contains(id))?;
        let kind = match order.kind {
            InstructionKind::Payment { .. } => PostingKind::PaymentOut,
            _ => PostingKind::TransferOut,
        };

        Some(InstructionResult {
            outcome: Ok(Receipt {
                posting,
                kind,
                state: kind.initial_state(),
            }),
            replayed: true,
        })
    }
}

/// Returns the original response if the instruction repeats a request whose posting was lost, and was then booked again
/// by officers from the loss report.
///
/// A teller's request runs as a task, and the task's stored response was lost with the posting. Without this lookup,
/// the task would find the key on the posting and respond with `idempotency.key_reused`. The teller would then enter
/// the request a second time with a new key.
pub(super) async fn replay_reapplied(
    cache: &GapCache,
    context: &UnitContext,
    order: &PostingInstruction,
) -> Result<Option<InstructionResult>, Failure> {
    if cache.state(context).await? == GapState::Absent {
        return Ok(None);
    }

    let receipt = context.write(&FindReapplied(order)).await?;
    Ok(receipt.map(|receipt| InstructionResult {
        outcome: Ok(receipt),
        replayed: true,
    }))
}

struct FindReapplied<'a>(&'a PostingInstruction);

impl TransactionBody for FindReapplied<'_> {
    type Output = Option<Receipt>;
    async fn run(&self, tx: &Transaction) -> Result<Option<Receipt>, Failure> {
        let order = self.0;
        let key = order.key.as_str();
        let used_keys = UsedKeys::read(tx, &[key]).await?;
        let receipt = match used_keys.by_key()?.remove(key) {
            Some(KeyUse::Posted(prior)) => prior.reapplied_receipt(order),
            _ => None,
        };

        if receipt.is_some() {
            tx.query(FORCE_COMMIT_RECORD, &[]).await?;
        }
        Ok(receipt)
    }
}

struct FindBooked<'a>(&'a [PostingInstruction]);

impl TransactionBody for FindBooked<'_> {
    type Output = HashSet<Uuid>;
    async fn run(&self, tx: &Transaction) -> Result<HashSet<Uuid>, Failure> {
        let orders = self.0;
        let ids: Vec<Option<Uuid>> = orders.iter().map(|order| order.posting).collect();
        let accounts: Vec<String> = orders
            .iter()
            .map(|order| order.subject().to_string())
            .collect();
        let amounts: Vec<i64> = orders.iter().map(|order| order.amount.minor).collect();
        let keys: Vec<&str> = orders.iter().map(|order| order.key.as_str()).collect();

        let mut booked = HashSet::new();
        for row in tx
            .query(BOOKED, &[&ids, &accounts, &amounts, &keys])
            .await?
        {
            booked.insert(row.try_get::<_, Uuid>(0)?);
        }

        if !booked.is_empty() {
            tx.query(FORCE_COMMIT_RECORD, &[]).await?;
        }
        Ok(booked)
    }
}
