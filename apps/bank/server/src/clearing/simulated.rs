//! A simulated counterparty bank for tests and drills.
//!
//! The creditor account number selects the behaviour, so results are predictable without persistent state.
//!
//! | account number | result |
//! |---|---|
//! | `back-ACCOUNT` | settled, then refunded to ACCOUNT in a duplicated message |
//! | ends with 5 | rejected: account closed (`AC04`) |
//! | ends with 6 | settled, reported after one second |
//! | ends with 7 | settled, reported twice |
//! | ends with 8 | first delivery lost, settled on retry |
//! | ends with 9 | never reported |
//! | any other | settled |

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dujiang_bank_domain::messages::common::Account;
use dujiang_bank_domain::messages::pacs008::{self, Transfer, Transfers};
use dujiang_bank_domain::messages::status::{Outcome, Reason, Report, Status};
use dujiang_bank_domain::messages::{DateWindow, MessageErrors};
use dujiang_types::UnitId;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::adapter::{ClearingSystem, InboundMessage, Unreachable};
use super::iso20022::message_header;
use crate::common::clock::now_in_china;

/// How long the simulated counterparty bank delays the status report of a payment that it reports late.
const LATE: Duration = Duration::from_secs(1);
/// The maximum number of inbound messages that the simulated clearing system queues for one unit. When the queue is
/// full, sending a payment fails.
const QUEUE_MAX: usize = 10_000;
/// Prefix of a creditor account that sends the money back.
const REFUND_PREFIX: &str = "back-";

/// A simulated clearing system that runs in memory, and stands in for the interbank payment system and one other bank.
#[derive(Debug, Default)]
pub struct SimulatedClearing(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    last_number: u64,
    queues: HashMap<UnitId, VecDeque<(Instant, InboundMessage)>>,
    /// The `TxId` of each payment whose first delivery the simulation has already dropped.
    lost: HashSet<String>,
}

impl SimulatedClearing {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn accept(&self, unit: &UnitId, message: &[u8]) -> Result<(), Unreachable> {
        let failed = |faults: MessageErrors| {
            Unreachable(format!("cannot write the status report: {faults}"))
        };

        // Status reports need no response.
        let Ok(payments) = pacs008::read(message, DateWindow::on(now_in_china().date())) else {
            return Ok(());
        };

        let mut state = self.state();
        if state
            .queues
            .get(unit)
            .is_some_and(|queue| queue.len() >= QUEUE_MAX)
        {
            return Err(Unreachable("the inbound queue is full".into()));
        }

        state.respond(unit, &payments).map_err(failed)
    }
}

impl State {
    /// Simulates the counterparty's response to a `pacs.008`: queues one status report for the payments that are
    /// reported at once, and a delayed report for the late payments.
    fn respond(&mut self, unit: &UnitId, payments: &Transfers) -> Result<(), MessageErrors> {
        let mut prompt = Vec::new();
        let mut late = Vec::new();
        for transfer in &payments.transfers {
            let to = transfer.creditor_account.id.number();
            if let Some(account) = to.strip_prefix(REFUND_PREFIX) {
                let back = pacs008::write(&refund(payments, transfer, account))?;
                // Queue the refund first: a settled payment is not resent, and a restart loses the queue.
                self.enqueue(unit, Duration::ZERO, back.clone());
                self.enqueue(unit, Duration::ZERO, back);
                prompt.push(transfer.clone());
                continue;
            }

            match to.as_bytes().last() {
                Some(b'6') => late.push(transfer.clone()),
                Some(b'7') => [&mut prompt, &mut late]
                    .into_iter()
                    .for_each(|transfers| transfers.push(transfer.clone())),
                Some(b'8')
                    if self
                        .lost
                        .insert(transfer.transaction_id.clone().unwrap_or_default()) => {}
                Some(b'9') => {}
                _ => prompt.push(transfer.clone()),
            }
        }

        for (after, transfers) in [(Duration::ZERO, prompt), (LATE, late)] {
            if !transfers.is_empty() {
                let report = Report::to_bank(
                    message_header(),
                    &with_transfers(payments, transfers),
                    outcome,
                );
                self.enqueue(unit, after, report.write_pacs002()?);
            }
        }

        Ok(())
    }

    fn enqueue(&mut self, unit: &UnitId, after: Duration, message: Vec<u8>) {
        self.last_number += 1;
        let inbound = InboundMessage {
            number: self.last_number,
            message,
        };
        self.queues
            .entry(unit.clone())
            .or_default()
            .push_back((Instant::now() + after, inbound));
    }
}

/// Builds the refund of a payment to `account`. The refund's `TxId` derives from the original `TxId`, so a resent
/// payment is refunded once.
fn refund(message: &Transfers, transfer: &Transfer, account: &str) -> Transfers {
    let back = Transfer {
        transaction_id: transfer.transaction_id.as_ref().map(|id| format!("B{id}")),
        debtor: transfer.creditor.clone(),
        debtor_account: transfer.creditor_account.clone(),
        debtor_agent: transfer.creditor_agent.clone(),
        creditor: transfer.debtor.clone(),
        creditor_account: Account::proprietary(account),
        creditor_agent: transfer.debtor_agent.clone(),
        ..transfer.clone()
    };
    Transfers {
        message_id: message_header().message_id,
        instructing_agent: None,
        ..with_transfers(message, vec![back])
    }
}

fn with_transfers(message: &Transfers, transfers: Vec<Transfer>) -> Transfers {
    Transfers {
        message_id: message.message_id.clone(),
        created: message.created,
        settlement: message.settlement.clone(),
        payment_type: None,
        instructing_agent: message.instructing_agent.clone(),
        instructed_agent: None,
        transfers,
        rejected: Vec::new(),
    }
}

fn outcome(transfer: &Transfer) -> Outcome {
    let to = transfer.creditor_account.id.number();
    if to.ends_with('5') && !to.starts_with(REFUND_PREFIX) {
        Outcome {
            reasons: vec![Reason::new("AC04", "the account is closed")],
            ..Outcome::plain(Status::Rejected)
        }
    } else {
        Outcome::plain(Status::Settled)
    }
}

impl ClearingSystem for SimulatedClearing {
    fn send<'a>(
        &'a self,
        unit: &'a UnitId,
        message: Vec<u8>,
    ) -> BoxFuture<'a, Result<(), Unreachable>> {
        async move { self.accept(unit, &message) }.boxed()
    }

    fn receive<'a>(
        &'a self,
        unit: &'a UnitId,
    ) -> BoxFuture<'a, Result<Option<InboundMessage>, Unreachable>> {
        async move {
            let state = self.state();
            let due = |(due, _): &&(Instant, InboundMessage)| *due <= Instant::now();
            let inbound = state
                .queues
                .get(unit)
                .and_then(|queue| queue.iter().find(due));
            Ok(inbound.map(|(_, inbound)| inbound.clone()))
        }
        .boxed()
    }

    fn acknowledge<'a>(
        &'a self,
        unit: &'a UnitId,
        number: u64,
    ) -> BoxFuture<'a, Result<(), Unreachable>> {
        async move {
            if let Some(queue) = self.state().queues.get_mut(unit) {
                queue.retain(|(_, inbound)| inbound.number != number);
            }
            Ok(())
        }
        .boxed()
    }
}
