//! The pure core of the posting engine: turns instructions into postings and rejections, given the locked
//! accounts and used keys.

use std::collections::HashMap;

use dujiang_bank_domain::rules::product::fee::FeeEvent;
use dujiang_bank_domain::{AccountNumber, BankCode, Money};
use dujiang_sdk::{Failure, IdempotencyRecord, IdempotencyRecords, Outbox, RequestKey};
use dujiang_types::{Code, Problem};
use uuid::Uuid;

use super::instruction::{
    CREDIT_MESSAGE, CreditMessage, InstructionKind, InstructionResult, PostingInstruction, Receipt,
};
use super::payee::PaymentQueue;
use crate::ledger::details::PaymentDetails;
use crate::ledger::internal_accounts::{CASH, CLEARING, IN_TRANSIT};
use crate::ledger::locking::LockedAccounts;
use crate::ledger::posting::{PostingKind, PostingState};
use crate::ledger::writer::{Leg, NewPosting};

/// The text of a posting that officers have booked again from the loss report, which lacks the original text.
pub(crate) const REAPPLIED_TEXT: &str = "booked again after a system recovery";

/// What an earlier request with the same idempotency key has left behind: a posting, or another recorded outcome.
#[derive(Debug)]
pub(crate) enum KeyUse<'a> {
    /// An earlier request with this idempotency key created the given posting.
    Posted(PriorPosting),
    /// An earlier request with this idempotency key created a posting that has moved to the archive.
    Archived,
    /// The key has a recorded outcome: a rejection, or another type of request.
    Recorded(IdempotencyRecord<'a>),
}

/// The posting that an earlier request with the same idempotency key has created. It is compared with the new request,
/// to recognize a retry.
#[derive(Debug, Clone)]
pub(crate) struct PriorPosting {
    pub(crate) posting: Uuid,
    pub(crate) kind: PostingKind,
    pub(crate) account: String,
    pub(crate) to_account: Option<String>,
    pub(crate) amount: Money,
    pub(crate) text: String,
}

impl PriorPosting {
    /// True if the instruction requests the same posting as this earlier posting: the same type, accounts, amount and
    /// text.
    fn matches(&self, instruction: &PostingInstruction) -> bool {
        let (account, to) = match &instruction.kind {
            InstructionKind::Deposit { to } if self.kind == PostingKind::Deposit => (to, None),
            InstructionKind::Withdrawal { from } if self.kind == PostingKind::Withdrawal => {
                (from, None)
            }
            InstructionKind::Payment { from, to } if self.kind == PostingKind::PaymentOut => {
                (from, Some(to.to_string()))
            }
            InstructionKind::LegacyTransfer { from, to }
                if self.kind == PostingKind::TransferOut =>
            {
                (from, Some(to.clone()))
            }
            // The payee's unit may have changed since.
            InstructionKind::Transfer { from, to, .. }
                if matches!(self.kind, PostingKind::Transfer | PostingKind::TransferOut) =>
            {
                (from, Some(to.to_string()))
            }
            _ => return false,
        };

        // Rejecting the retry of a reapplied posting for its text would tell the client to pay again with a new key.
        self.account == account.to_string()
            && self.to_account == to
            && self.amount == instruction.amount
            && (self.text == instruction.text || self.text == REAPPLIED_TEXT)
    }

    /// Returns the receipt to replay if officers have booked this posting again from the loss report, and `instruction`
    /// is a retry of the original request.
    pub(crate) fn reapplied_receipt(&self, instruction: &PostingInstruction) -> Option<Receipt> {
        (self.text == REAPPLIED_TEXT && self.matches(instruction)).then(|| self.receipt())
    }

    /// The receipt that the original request received. The receipt shows the posting's initial state, even if the state
    /// has changed since.
    fn receipt(&self) -> Receipt {
        Receipt {
            posting: self.posting,
            kind: self.kind,
            state: self.kind.initial_state(),
        }
    }
}

/// What the posting engine has decided for a batch of instructions: the result for each caller, and the postings,
/// messages and records that must still be written in the batch's transaction.
#[derive(Debug, Default)]
pub(crate) struct Decisions {
    /// One result per instruction, in input order.
    pub(crate) responses: Vec<Result<InstructionResult, Failure>>,
    /// The new postings that the batch has produced, and that must still be written to the database.
    pub(crate) postings: Vec<NewPosting>,
    /// The messages that ask other units to credit transfers, to be queued in the batch's transaction.
    pub(crate) outbox: Outbox,
    /// The payments to other banks, to be queued for the clearing system in the batch's transaction.
    pub(crate) payments: PaymentQueue,
    /// The responses to store under their idempotency keys because no posting records them, such as rejections. A retry
    /// then gets the same response.
    pub(crate) records: IdempotencyRecords,
}

/// The retryable failure for a request whose account or hold a batch could not use, because the row is locked or the
/// account is being migrated. A single long transaction is enough to cause this failure.
pub(crate) fn busy_failure() -> Failure {
    Failure::not_executed(
        Code::Overloaded,
        "the account or hold is locked by another transaction, or is being migrated; retry later",
    )
}

/// Decides instructions in order, each against the balances that the earlier instructions left. A rejected instruction
/// changes no balance.
///
/// - `accounts` holds all existing accounts that the instructions name.
/// - `busy` returns true for an account that could not be locked.
/// - `denied` holds the refusals of the access policy and of backpressure, by instruction index. These refusals are not
///   recorded under the instruction's key.
pub(crate) fn decide(
    accounts: &mut LockedAccounts,
    key_use: &HashMap<&str, KeyUse<'_>>,
    busy: impl Fn(AccountNumber) -> bool,
    denied: &HashMap<usize, Problem>,
    instructions: &[&PostingInstruction],
    mut fresh_id: impl FnMut() -> Uuid,
) -> Result<Decisions, Failure> {
    let mut decisions = Decisions::default();
    let mut first: HashMap<&str, usize> = HashMap::with_capacity(instructions.len());
    let have_conditions = accounts.have_conditions();
    for (index, instruction) in instructions.iter().enumerate() {
        // A replay needs only the account that authorizes it.
        let is_busy = if key_use.contains_key(instruction.key.as_str()) {
            busy(instruction.subject())
        } else {
            instruction.accounts().any(&busy)
        };

        let response = if is_busy {
            Err(busy_failure())
        } else if let Some(denial) = denied.get(&index) {
            Err(Failure::Rejected(denial.clone()))
        } else if let Some(&earlier) = first.get(instruction.key.as_str()) {
            replay_in_batch(
                &instructions[earlier].key,
                &instruction.key,
                &decisions.responses[earlier],
            )
        } else if let Some(key_use) = key_use.get(instruction.key.as_str()) {
            replay(key_use, instruction)
        } else {
            let id = instruction.posting.unwrap_or_else(&mut fresh_id);
            let outcome = decisions.execute(accounts, instruction, id, have_conditions)?;
            if let Err(problem) = &outcome {
                decisions.records.reject(&instruction.key, problem)?;
            }

            Ok(InstructionResult {
                outcome,
                replayed: false,
            })
        };

        // An undecided instruction does not consume its key.
        if response.is_ok() {
            first.entry(instruction.key.as_str()).or_insert(index);
        }

        decisions.responses.push(response);
    }

    Ok(decisions)
}

/// Returns the result for an instruction whose idempotency key an earlier instruction of the same batch has used. An
/// identical request gets the earlier result, and a different request is rejected.
fn replay_in_batch(
    first: &RequestKey,
    second: &RequestKey,
    response: &Result<InstructionResult, Failure>,
) -> Result<InstructionResult, Failure> {
    match response {
        Ok(response) if first == second => Ok(InstructionResult {
            outcome: response.outcome.clone(),
            replayed: true,
        }),
        _ => Err(Failure::Rejected(RequestKey::reused())),
    }
}

/// Returns the result for an instruction whose idempotency key an earlier request has used. An identical request gets
/// the original outcome, and a different request is rejected.
fn replay(
    key_use: &KeyUse<'_>,
    instruction: &PostingInstruction,
) -> Result<InstructionResult, Failure> {
    let outcome = match key_use {
        KeyUse::Posted(prior) if prior.matches(instruction) => Ok(prior.receipt()),
        KeyUse::Recorded(recorded) if recorded.matches(&instruction.key) => {
            let problem: Problem = serde_json::from_str(recorded.body).map_err(|error| {
                Failure::internal(format!("malformed recorded rejection: {error}"))
            })?;
            Err(problem)
        }
        KeyUse::Recorded(recorded) => return Err(Failure::Rejected(recorded.mismatch())),
        KeyUse::Posted(_) => return Err(Failure::Rejected(RequestKey::reused())),
        KeyUse::Archived => {
            let detail = "a request with this key was executed, and its posting has moved to the archive; check the account's statement before you use a new key";
            return Err(Failure::rejected(BankCode::PostingArchived, detail));
        }
    };
    Ok(InstructionResult {
        outcome,
        replayed: true,
    })
}

impl Decisions {
    /// Applies one instruction to the in-memory balances, adds its posting, any fee and any outgoing message to these
    /// pending writes, and returns its receipt. The inner error is a business rejection, which leaves the balances
    /// unchanged. `have_conditions` is true if a locked account has fees or limits.
    pub(crate) fn execute(
        &mut self,
        accounts: &mut LockedAccounts,
        instruction: &PostingInstruction,
        id: Uuid,
        have_conditions: bool,
    ) -> Result<Result<Receipt, Problem>, Failure> {
        let posted = if have_conditions {
            post_with_fee(accounts, instruction, id)
        } else {
            build_posting(accounts, instruction, id).map(|draft| (draft, None))
        };
        let (mut draft, fee) = match posted {
            Ok(posted) => posted,
            Err(problem) => return Ok(Err(problem)),
        };
        draft.key = Some(instruction.key.as_str().to_owned());
        draft.details.clone_from(&instruction.details);

        if draft.kind == PostingKind::TransferOut {
            let debtor = accounts
                .get(instruction.subject())
                .ok()
                .and_then(|payer| payer.holder.clone());
            let to = draft.to_account.clone().unwrap_or_default();
            let credit = CreditMessage {
                from: draft.account.clone(),
                amount: instruction.amount,
                text: instruction.text.clone(),
                details: PaymentDetails {
                    debtor,
                    request_key: draft.key.clone(),
                    ..instruction.details.as_deref().cloned().unwrap_or_default()
                },
            };

            // Only the gateway knows the owner of a legacy number.
            let slot = match instruction.kind {
                InstructionKind::Transfer { to, .. } => Some(to.slot()),
                _ => None,
            };
            let id = draft.posting;
            let trace = instruction.trace;
            if slot.is_some() && instruction.details.is_none() {
                self.outbox
                    .add(id, to, slot, CREDIT_MESSAGE, &credit.positional(), trace)?;
                self.outbox.mark_rebuildable();
                draft.payer_name = credit.details.debtor;
            } else {
                self.outbox
                    .add(id, to, slot, CREDIT_MESSAGE, &credit, trace)?;
            }
        }

        if let InstructionKind::Payment { to, .. } = &instruction.kind {
            self.payments.add(draft.posting, to);
        }

        let receipt = Receipt::of(&draft);
        self.postings.push(draft);
        self.postings.extend(fee);
        Ok(Ok(receipt))
    }
}

/// Builds the instruction's posting and its fee posting, if a fee is due, and updates the in-memory balances. If the
/// account cannot afford the fee, the instruction is rejected and the balances stay unchanged.
fn post_with_fee(
    accounts: &mut LockedAccounts,
    instruction: &PostingInstruction,
    id: Uuid,
) -> Result<(NewPosting, Option<NewPosting>), Problem> {
    let before = accounts.snapshot(instruction.accounts());
    let (payer, event) = match instruction.kind {
        InstructionKind::Deposit { to } => (to, FeeEvent::Deposit),
        InstructionKind::Withdrawal { from } => (from, FeeEvent::Withdrawal),
        InstructionKind::Transfer { from, .. } | InstructionKind::LegacyTransfer { from, .. } => {
            (from, FeeEvent::Transfer)
        }
        InstructionKind::Payment { from, .. } => (from, FeeEvent::TransferOut),
    };

    let posted = build_posting(accounts, instruction, id).and_then(|draft| {
        let fee = accounts.get(payer)?.charge(event, &draft)?;
        Ok((draft, fee))
    });
    if posted.is_err() {
        accounts.restore(before);
    }

    posted
}

/// Builds the instruction's posting and updates the in-memory balances.
fn build_posting(
    accounts: &mut LockedAccounts,
    instruction: &PostingInstruction,
    id: Uuid,
) -> Result<NewPosting, Problem> {
    let amount = instruction.amount;
    let minus = Money::new(-amount.minor, amount.currency);
    match &instruction.kind {
        InstructionKind::Deposit { to } => {
            let account = accounts.get(*to)?;
            account.require_currency(amount.currency)?;

            let legs = vec![Leg::internal(CASH, minus), account.credit(amount.minor)?];
            let draft = NewPosting::new(
                id,
                PostingKind::Deposit,
                &to.to_string(),
                amount,
                &instruction.text,
            );

            Ok(NewPosting { legs, ..draft })
        }
        InstructionKind::Withdrawal { from } => {
            let legs = debit_to_internal(accounts, *from, amount, CASH)?;
            let draft = NewPosting::new(
                id,
                PostingKind::Withdrawal,
                &from.to_string(),
                amount,
                &instruction.text,
            );

            Ok(NewPosting {
                legs: legs.into(),
                ..draft
            })
        }
        InstructionKind::Transfer {
            from,
            to,
            same_unit,
        } => {
            let (kind, state, legs) = if *same_unit {
                accounts.get(*to)?.require_holder(
                    instruction
                        .details
                        .as_ref()
                        .and_then(|details| details.creditor.as_deref()),
                )?;

                let legs = accounts.transfer(*from, *to, amount)?;
                (PostingKind::Transfer, PostingState::Completed, legs)
            } else {
                let legs = debit_to_internal(accounts, *from, amount, IN_TRANSIT)?;
                (PostingKind::TransferOut, PostingState::InTransit, legs)
            };

            let draft = NewPosting::new(id, kind, &from.to_string(), amount, &instruction.text);
            Ok(NewPosting {
                state,
                to_account: Some(to.to_string()),
                legs: legs.into(),
                ..draft
            })
        }
        InstructionKind::LegacyTransfer { from, to } => {
            let legs = debit_to_internal(accounts, *from, amount, IN_TRANSIT)?;
            let draft = NewPosting::new(
                id,
                PostingKind::TransferOut,
                &from.to_string(),
                amount,
                &instruction.text,
            );

            Ok(NewPosting {
                state: PostingState::InTransit,
                to_account: Some(to.clone()),
                legs: legs.into(),
                ..draft
            })
        }
        InstructionKind::Payment { from, to } => {
            let legs = debit_to_internal(accounts, *from, amount, CLEARING)?;
            let draft = NewPosting::new(
                id,
                PostingKind::PaymentOut,
                &from.to_string(),
                amount,
                &instruction.text,
            );
            let state = PostingState::InTransit;

            Ok(NewPosting {
                state,
                to_account: Some(to.to_string()),
                legs: legs.into(),
                ..draft
            })
        }
    }
}

/// Debits a customer account in memory, and returns the two legs of a posting that credits the amount to the internal
/// account `internal`, such as cash. Fails if the currency differs or the account cannot be debited.
fn debit_to_internal(
    accounts: &mut LockedAccounts,
    from: AccountNumber,
    amount: Money,
    internal: &str,
) -> Result<[Leg; 2], Problem> {
    let account = accounts.get(from)?;
    account.require_currency(amount.currency)?;
    Ok([
        account.debit(amount.minor)?,
        Leg::internal(internal, amount),
    ])
}

#[cfg(test)]
mod tests;
