//! What orders come to. Pure: accounts, keys used before, and orders in; postings, refusals and answers out.

use std::collections::HashMap;

use dujiang_bank_rules::product::fee::Event;
use dujiang_routing::AccountNumber;
use dujiang_sdk::{Failure, Outbox, Outcomes, Recorded, RequestKey};
use dujiang_types::{Money, Problem};
use uuid::Uuid;

use super::order::{Answer, Order, Receipt, What};
use crate::clearing::{CLEARING, Payments};
use crate::ledger::{Accounts, CASH, Draft, IN_TRANSIT, Leg, PostingKind, PostingState};
use crate::transfers::{CREDIT, Credit};

/// What a key was used for before.
#[derive(Debug)]
pub(crate) enum Known<'a> {
    /// This posting.
    Posted(Past),
    /// Something that was recorded: an order that was refused, or a request that is no order.
    Recorded(Recorded<'a>),
}

/// A posting some key has made.
#[derive(Debug, Clone)]
pub(crate) struct Past {
    pub(crate) posting: Uuid,
    pub(crate) kind: PostingKind,
    pub(crate) account: String,
    pub(crate) to_account: Option<String>,
    pub(crate) amount: Money,
    pub(crate) text: String,
}

impl Past {
    /// True if it is what the order asks for.
    fn is_of(&self, order: &Order) -> bool {
        let (account, to) = match &order.what {
            What::Deposit { to } if self.kind == PostingKind::Deposit => (to, None),
            What::Withdrawal { from } if self.kind == PostingKind::Withdrawal => (from, None),
            What::Payment { from, to } if self.kind == PostingKind::PaymentOut => {
                (from, Some(to.to_string()))
            }
            // Whose the receiver's account was may have changed since.
            What::Transfer { from, to, .. }
                if matches!(self.kind, PostingKind::Transfer | PostingKind::TransferOut) =>
            {
                (from, Some(to.to_string()))
            }
            _ => return false,
        };
        self.account == account.to_string()
            && self.to_account == to
            && self.amount == order.amount
            && self.text == order.text
    }

    /// What was answered first, whatever has become of it since.
    fn receipt(&self) -> Receipt {
        Receipt { posting: self.posting, kind: self.kind, state: self.kind.first_state() }
    }
}

/// What is decided.
#[derive(Debug, Default)]
pub(crate) struct Decisions {
    /// In the order of the orders.
    pub(crate) answers: Vec<Result<Answer, Failure>>,
    /// What is posted.
    pub(crate) drafts: Vec<Draft>,
    /// What other units are asked for.
    pub(crate) outbox: Outbox,
    /// What other banks are asked for.
    pub(crate) payments: Payments,
    /// What is refused and was not before.
    pub(crate) refusals: Outcomes,
}

/// Decides orders one after the other, each upon what those before it have left. A refused one leaves nothing.
///
/// `accounts` are all that the orders concern, as far as they exist; `busy` says which could not be had. `denied` holds the access
/// policy's denials by order index; they are not recorded under the order's key.
pub(crate) fn decide(
    accounts: &mut Accounts,
    known: &HashMap<&str, Known<'_>>,
    busy: impl Fn(AccountNumber) -> bool,
    denied: &HashMap<usize, Problem>,
    orders: &[&Order],
    mut fresh_id: impl FnMut() -> Uuid,
) -> Result<Decisions, Failure> {
    let mut decisions = Decisions::default();
    let mut first: HashMap<&str, usize> = HashMap::with_capacity(orders.len());
    let have_conditions = accounts.have_conditions();
    for (index, order) in orders.iter().enumerate() {
        let answer = if order.accounts().any(&busy) {
            Err(Failure::contended())
        } else if let Some(denial) = denied.get(&index) {
            Err(Failure::Refused(denial.clone()))
        } else if let Some(&earlier) = first.get(order.key.as_str()) {
            same_again(&orders[earlier].key, &order.key, &decisions.answers[earlier])
        } else if let Some(known) = known.get(order.key.as_str()) {
            again(known, order)
        } else {
            let id = order.posting.unwrap_or_else(&mut fresh_id);
            let posted = if have_conditions {
                charged(accounts, order, id)
            } else {
                draft(accounts, order, id).map(|draft| (draft, None))
            };
            let outcome = decisions.fresh(order, posted)?;
            Ok(Answer { outcome, replayed: false })
        };
        // One that was not decided leaves its key to the next.
        if answer.is_ok() {
            first.entry(order.key.as_str()).or_insert(index);
        }
        decisions.answers.push(answer);
    }
    Ok(decisions)
}

/// The answer to the second of two in one batch with the same key.
fn same_again(
    first: &RequestKey,
    second: &RequestKey,
    answer: &Result<Answer, Failure>,
) -> Result<Answer, Failure> {
    match answer {
        Ok(answer) if first == second => Ok(Answer { outcome: answer.outcome.clone(), replayed: true }),
        _ => Err(Failure::Refused(RequestKey::reused())),
    }
}

/// The answer to an order whose key was used before.
fn again(known: &Known<'_>, order: &Order) -> Result<Answer, Failure> {
    let outcome = match known {
        Known::Posted(past) if past.is_of(order) => Ok(past.receipt()),
        Known::Recorded(recorded) if recorded.is_of(&order.key) => {
            let problem: Problem = serde_json::from_str(recorded.body)
                .map_err(|error| Failure::internal(format!("a recorded refusal: {error}")))?;
            Err(problem)
        }
        _ => return Err(Failure::Refused(RequestKey::reused())),
    };
    Ok(Answer { outcome, replayed: true })
}

impl Decisions {
    fn fresh(
        &mut self,
        order: &Order,
        posted: Result<(Draft, Option<Draft>), Problem>,
    ) -> Result<Result<Receipt, Problem>, Failure> {
        let (mut draft, fee) = match posted {
            Ok(posted) => posted,
            Err(problem) => {
                self.refusals.refuse(&order.key, &problem)?;
                return Ok(Err(problem));
            }
        };
        draft.key = Some(order.key.as_str().to_owned());
        if draft.kind == PostingKind::TransferOut {
            let to = draft.to_account.clone().unwrap_or_default();
            let credit =
                Credit { from: draft.account.clone(), amount: order.amount, text: order.text.clone() };
            let payload =
                serde_json::to_value(credit).map_err(|error| Failure::internal(error.to_string()))?;
            self.outbox.add(draft.posting, to, CREDIT, payload, order.trace)?;
        }
        if let What::Payment { to, .. } = &order.what {
            self.payments.add(draft.posting, to);
        }
        let receipt = Receipt::of(&draft);
        self.drafts.push(draft);
        self.drafts.extend(fee);
        Ok(Ok(receipt))
    }
}

/// The posting an order comes to, and that of its fee. Who cannot pay the fee is refused the order.
fn charged(accounts: &mut Accounts, order: &Order, id: Uuid) -> Result<(Draft, Option<Draft>), Problem> {
    let before = accounts.copy(order.accounts());
    let (payer, event) = match order.what {
        What::Deposit { to } => (to, Event::Deposit),
        What::Withdrawal { from } => (from, Event::Withdrawal),
        What::Transfer { from, .. } => (from, Event::Transfer),
        What::Payment { from, .. } => (from, Event::TransferOut),
    };
    let posted = draft(accounts, order, id).and_then(|draft| {
        let fee = accounts.get(payer)?.charge(event, &draft)?;
        Ok((draft, fee))
    });
    if posted.is_err() {
        accounts.put_back(before);
    }
    posted
}

/// The posting an order comes to.
fn draft(accounts: &mut Accounts, order: &Order, id: Uuid) -> Result<Draft, Problem> {
    let amount = order.amount;
    let minus = Money::new(-amount.minor, amount.currency);
    match &order.what {
        What::Deposit { to } => {
            let account = accounts.get(*to)?;
            account.require(amount.currency)?;
            let legs = vec![Leg::house(CASH, minus), account.credit(amount.minor)?];
            let draft = Draft::new(id, PostingKind::Deposit, &to.to_string(), amount, &order.text);
            Ok(Draft { legs, ..draft })
        }
        What::Withdrawal { from } => {
            let legs = leave(accounts, *from, amount, CASH)?;
            let draft = Draft::new(id, PostingKind::Withdrawal, &from.to_string(), amount, &order.text);
            Ok(Draft { legs: legs.into(), ..draft })
        }
        What::Transfer { from, to, within } => {
            let (kind, state, legs) = if *within {
                let legs = accounts.transfer(*from, *to, amount)?;
                (PostingKind::Transfer, PostingState::Completed, legs)
            } else {
                let legs = leave(accounts, *from, amount, IN_TRANSIT)?;
                (PostingKind::TransferOut, PostingState::InTransit, legs)
            };
            let draft = Draft::new(id, kind, &from.to_string(), amount, &order.text);
            Ok(Draft { state, to_account: Some(to.to_string()), legs: legs.into(), ..draft })
        }
        What::Payment { from, to } => {
            let legs = leave(accounts, *from, amount, CLEARING)?;
            let draft = Draft::new(id, PostingKind::PaymentOut, &from.to_string(), amount, &order.text);
            let state = PostingState::InTransit;
            Ok(Draft { state, to_account: Some(to.to_string()), legs: legs.into(), ..draft })
        }
    }
}

/// Money leaves the unit's accounts for somewhere else, by way of a house account.
fn leave(accounts: &mut Accounts, from: AccountNumber, amount: Money, by: &str) -> Result<[Leg; 2], Problem> {
    let account = accounts.get(from)?;
    account.require(amount.currency)?;
    Ok([account.debit(amount.minor)?, Leg::house(by, amount)])
}

#[cfg(test)]
mod tests;
