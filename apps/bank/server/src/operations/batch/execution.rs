//! Decides a batch's commands in memory, each against the state that the earlier commands have left.
//!
//! The commands come from concurrent requests, so any order is valid. Posting instructions are decided first.

use std::collections::{HashMap, HashSet};

use dujiang_bank_domain::AccountNumber;
use dujiang_sdk::{
    Code, Failure, FencedConnection, InboxRecords, Problem, Reply, RequestKey, StoredResponse, Unit,
};
use uuid::Uuid;

use super::command::{Command, Outcome, Received};
use super::holds::{HoldAction, HoldBook, HoldCommand};
use super::reads::Reads;
use super::reversals::{ReversalBook, ReversalCommand};
use super::verification::Verification;
use super::writes::Writes;
use crate::engine::decide::{Decisions, KeyUse, busy_failure, decide};
use crate::engine::instruction::{CreditMessage, InstructionKind, InstructionResult};
use crate::ledger::account::LockedAccount;
use crate::ledger::locking::LockedAccounts;
use crate::ledger::usage::UsageRows;
use crate::ledger::writer::PostingRows;
use crate::operations::payments::cross_unit::{CreditedTransfers, arrival};
use crate::operations::payments::recalls::RecallMessage;
use crate::policy::principal::Principal;

/// The result that the sender of one command receives.
type Response = Result<Outcome, Failure>;

/// Decides all commands of a batch. Returns one response per command, in order, and the database writes that must
/// commit before the responses are sent.
pub(super) fn execute(
    connection: FencedConnection<'_>,
    mut reads: Reads,
    commands: &[&Command],
) -> Result<(Vec<Response>, Writes), Failure> {
    let mut execution = Execution {
        unit: connection.unit(),
        key_uses: reads.keys.by_key()?,
        accounts: reads.accounts,
        busy: reads.busy,
        denied: reads.denied,
        holds: reads.holds,
        reversals: reads.reversals,
        credited: reads.credited,
        excluded: reads.excluded,
        decisions: Decisions::default(),
        inbox: InboxRecords::default(),
    };
    execution.apply_backpressure(commands);

    let mut posted = execution.post(commands)?.into_iter();
    let mut responses = Vec::with_capacity(commands.len());
    for (index, command) in commands.iter().enumerate() {
        responses.push(match command {
            Command::Post(..) => posted
                .next()
                .ok_or_else(|| Failure::internal("an instruction has no result"))?
                .map(Outcome::Posted),
            Command::Hold(_, hold) => execution.hold(index, hold)?,
            Command::Reverse(principal, reversal) => execution.reverse(principal, reversal)?,
            Command::Credit(credit) => Ok(execution.credit(credit)),
            Command::Recall(recall) => Ok(execution.recall(recall)),
            Command::Refund {
                recall, request, ..
            } => Ok(execution.refund(*recall, request)),
        });
    }

    let postings = PostingRows::of(execution.decisions.postings, &mut reads.writer)?;
    let paid = postings.inline_accounts();
    let verification = connection.is_optimistic.then(|| {
        let keys = commands.iter().filter_map(|command| command.key());
        let fresh_keys = keys
            .map(RequestKey::as_str)
            .filter(|key| !execution.key_uses.contains_key(key));
        Verification::of(
            &execution.accounts,
            &paid,
            fresh_keys.map(str::to_owned).collect(),
        )
    });
    let usage = UsageRows::of(&execution.accounts);

    let as_committed = |number| {
        Some(LockedAccount {
            last_payment: reads.writer.last_payment(number).unwrap_or_default(),
            version: reads.version,
            ..execution.accounts.remove(number)?
        })
    };
    let writes = Writes {
        verification: verification.flatten(),
        postings,
        paid_accounts: paid.into_iter().filter_map(as_committed).collect(),
        origin: reads.origin,
        outbox: execution.decisions.outbox,
        inbox: execution.inbox,
        payments: execution.decisions.payments,
        records: execution.decisions.records,
        usage,
        holds: execution.holds.rows,
        reversals: execution.reversals.rows,
    };
    Ok((responses, writes))
}

/// The working state of a batch: the [`Reads`] as changed by the commands decided so far, and the pending writes.
struct Execution<'a> {
    unit: &'a Unit,
    key_uses: HashMap<&'a str, KeyUse<'a>>,
    accounts: LockedAccounts,
    busy: HashSet<AccountNumber>,
    denied: HashMap<usize, Problem>,
    holds: HoldBook,
    reversals: ReversalBook,
    credited: CreditedTransfers,
    excluded: HashSet<Uuid>,
    decisions: Decisions,
    inbox: InboxRecords,
}

impl Execution<'_> {
    /// Refuses new transfers to a unit for which too many transfers are already waiting. A retry of an executed
    /// transfer is still replayed.
    fn apply_backpressure(&mut self, commands: &[&Command]) {
        // Congestion can begin at any time, and duplicates within the batch must get the same answer.
        let mut congested = HashMap::new();
        for (index, command) in commands.iter().enumerate() {
            let (Some(key), Some(payee)) = (command.key(), remote_payee(command)) else {
                continue;
            };

            let is_congested = *congested
                .entry(payee.slot())
                .or_insert_with(|| self.unit.is_congested(payee.slot()));
            if is_congested && !self.key_uses.contains_key(key.as_str()) {
                let detail = "too many transfers are waiting for the payee's unit; retry later with the same key";
                self.denied
                    .entry(index)
                    .or_insert_with(|| Problem::new(Code::RateLimited, detail).with_retry_after(1));
            }
        }
    }

    /// Decides all posting instructions of the batch, and returns their results in order. Call this before deciding any
    /// other command, because it replaces `self.decisions`.
    fn post(
        &mut self,
        commands: &[&Command],
    ) -> Result<Vec<Result<InstructionResult, Failure>>, Failure> {
        let mut instructions = Vec::with_capacity(commands.len());
        let mut denied = HashMap::new();
        for (index, command) in commands.iter().enumerate() {
            if let Command::Post(_, instruction) = command {
                if let Some(denial) = self.denied.remove(&index) {
                    denied.insert(instructions.len(), denial);
                }
                instructions.push(instruction);
            }
        }

        self.decisions = decide(
            &mut self.accounts,
            &self.key_uses,
            |account| self.busy.contains(&account),
            &denied,
            &instructions,
            Uuid::now_v7,
        )?;
        Ok(std::mem::take(&mut self.decisions.responses))
    }

    fn hold(&mut self, index: usize, command: &HoldCommand) -> Result<Response, Failure> {
        // Without the account's row, the caller cannot be authorized.
        if self.busy.contains(&command.account) {
            return Ok(Err(busy_failure()));
        }
        if let Some(denial) = self.denied.remove(&index) {
            return Ok(Err(Failure::Rejected(denial)));
        }
        if let Some(response) = self.replay(&command.key) {
            return Ok(response);
        }
        if self.holds.is_busy(command)
            || command
                .accounts()
                .any(|account| self.busy.contains(&account))
        {
            return Ok(Err(busy_failure()));
        }

        let result = self
            .holds
            .execute(&mut self.accounts, &mut self.decisions, command);
        self.record(&command.key, result).map(Ok)
    }

    fn reverse(
        &mut self,
        principal: &Principal,
        command: &ReversalCommand,
    ) -> Result<Response, Failure> {
        if let Some(response) = self.replay(&command.key) {
            return Ok(response);
        }

        let request = command.request(principal, self.unit);
        let result = self.reversals.reverse(
            &mut self.accounts,
            &mut self.decisions,
            &request,
            command.trace,
        );
        match result.transpose() {
            Some(result) => self.record(&command.key, result).map(Ok),
            None => Ok(Ok(Outcome::Declined)),
        }
    }

    /// Credits a transfer from another unit in memory, unless the transfer is already credited. A credit that would be
    /// rejected is declined instead, so that it is repeated in its own transaction, in which the inbox records the
    /// rejection.
    fn credit(&mut self, credit: &Received<CreditMessage>) -> Outcome {
        let transfer = credit.incoming.message.id;
        if self.excluded.contains(&transfer) {
            return Outcome::Declined;
        }
        match self.credited.contains(transfer, credit.content.amount) {
            Ok(false) if !self.busy.contains(&credit.to) => {}
            Ok(true) => return Outcome::Applied,
            _ => return Outcome::Declined,
        }

        let Ok(posting) = arrival(&mut self.accounts, transfer, credit.to, &credit.content) else {
            return Outcome::Declined;
        };
        self.credited.insert(transfer, credit.content.amount);
        self.decisions.postings.push(posting);

        Outcome::Applied
    }

    fn recall(&mut self, recall: &Received<RecallMessage>) -> Outcome {
        if self.excluded.contains(&recall.incoming.message.id) {
            return Outcome::Declined;
        }
        let Some(posting) = self
            .reversals
            .debit_payee(&mut self.accounts, &recall.content)
        else {
            return Outcome::Declined;
        };

        self.decisions.postings.push(posting);
        self.inbox.add_applied(&recall.incoming);
        Outcome::Applied
    }

    fn refund(&mut self, recall: Uuid, request: &RecallMessage) -> Outcome {
        let Some(posting) = self
            .reversals
            .refund_payer(&mut self.accounts, recall, request)
        else {
            return Outcome::Declined;
        };

        self.decisions.postings.push(posting);
        Outcome::Applied
    }

    /// Returns the response to a hold command or a reversal whose idempotency key was already used, before or within
    /// this batch. Returns `None` if the key is unused.
    fn replay(&self, key: &RequestKey) -> Option<Response> {
        let name = key.as_str();
        let record = match self.key_uses.get(name) {
            Some(KeyUse::Recorded(record)) => Some(*record),
            _ => self
                .decisions
                .records
                .iter()
                .find(|record| record.key == name),
        };
        if let Some(record) = record {
            return Some(record.replay(key).map(Outcome::Replied));
        }

        let postings = &self.decisions.postings;
        let is_used = self.key_uses.contains_key(name)
            || self.holds.has_key(name)
            || postings
                .iter()
                .any(|posting| posting.key.as_deref() == Some(name));
        is_used.then(|| Err(Failure::Rejected(RequestKey::reused())))
    }

    /// Records a command's success or rejection under the command's idempotency key. Any other error fails the whole
    /// batch.
    fn record(
        &mut self,
        key: &RequestKey,
        result: Result<StoredResponse, Failure>,
    ) -> Result<Outcome, Failure> {
        let outcome = match result {
            Ok(response) => self.decisions.records.add(key, response),
            Err(Failure::Rejected(problem)) => self.decisions.records.reject(key, &problem)?,
            Err(failure) => return Err(failure),
        };
        Ok(Outcome::Replied(Reply {
            outcome,
            replayed: false,
        }))
    }
}

/// Returns the payee's account if the command is a transfer or a capture to another unit.
fn remote_payee(command: &Command) -> Option<AccountNumber> {
    match command {
        Command::Post(_, instruction) => match instruction.kind {
            InstructionKind::Transfer {
                to,
                same_unit: false,
                ..
            } => Some(to),
            _ => None,
        },
        Command::Hold(_, hold) => match &hold.action {
            HoldAction::Capture(capture) if !capture.same_unit => Some(capture.to),
            _ => None,
        },
        _ => None,
    }
}
