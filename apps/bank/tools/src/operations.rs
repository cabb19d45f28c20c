//! Groups a journal's attempts by idempotency key, and derives each operation's outcome as the client saw it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::Path;

use dujiang_hooks::journal::{Ended, Line, Outcome, scan};
use dujiang_types::{Failure, UnitId};

use crate::load::HttpRequest;
use crate::request::Request;

/// One operation of a load as its client saw it: a request and the results of all attempts to send it under one
/// idempotency key.
#[derive(Debug, Clone)]
pub struct Operation<R: HttpRequest = Request> {
    /// The request that the load generator sent in each attempt. The verification compares it with the ledger.
    pub request: R,
    /// The unit that owned the request's slot. The verification names this unit in a violation.
    pub unit: UnitId,
    /// When the first attempt was sent, in microseconds of the host's monotonic clock.
    pub first_sent_us: u64,
    /// When the acknowledged attempt was sent and when it ended, in microseconds of the host's monotonic clock; `None`
    /// if no attempt was acknowledged.
    pub acknowledged_us: Option<(u64, u64)>,
    /// The number of attempts that did not end with a transient rejection.
    unresolved: u32,
    receipt: Option<R::Receipt>,
    /// The problem code of a final rejection. The application stores such a rejection under the idempotency key, so the
    /// rejection covers earlier attempts too.
    final_rejection: Option<String>,
    transient_rejection: Option<String>,
    unknown_reason: String,
}

impl<R: HttpRequest> Operation<R> {
    fn end_attempt(&mut self, ended: Ended) -> serde_json::Result<()> {
        match ended.outcome {
            Outcome::Acknowledged(receipt) => {
                self.receipt = Some(serde_json::from_value(receipt)?);
                self.acknowledged_us = Some((ended.sent_us, ended.at_us));
            }
            Outcome::Rejected {
                code,
                transient: true,
            } => {
                self.unresolved = self.unresolved.saturating_sub(1);
                self.transient_rejection = Some(code);
            }
            Outcome::Rejected { code, .. } => self.final_rejection = Some(code),
            Outcome::Unknown { reason } => self.unknown_reason = reason,
        }
        Ok(())
    }

    /// Whether the operation is unacknowledged but may have been executed, or may still be.
    pub fn may_have_happened(&self) -> bool {
        self.receipt.is_none() && self.unresolved > u32::from(self.final_rejection.is_some())
    }

    /// The operation's outcome over all its attempts. It is acknowledged if any attempt was, and rejected after a final
    /// rejection or if every attempt was rejected. Otherwise it is unknown.
    pub fn outcome(&self) -> Outcome<R::Receipt> {
        match (
            &self.receipt,
            &self.final_rejection,
            &self.transient_rejection,
        ) {
            (Some(receipt), ..) => Outcome::Acknowledged(receipt.clone()),
            (_, Some(code), _) => Outcome::Rejected {
                code: code.clone(),
                transient: false,
            },
            (.., Some(code)) if self.unresolved == 0 => Outcome::Rejected {
                code: code.clone(),
                transient: true,
            },
            _ => Outcome::Unknown {
                reason: self.unknown_reason.clone(),
            },
        }
    }
}

/// The contents of a load's journal file, in which clients record every attempt, grouped into operations for comparison
/// with the ledger.
#[derive(Debug, Clone)]
pub struct Journal<R: HttpRequest = Request> {
    /// Operations by idempotency key.
    pub operations: BTreeMap<String, Operation<R>>,
    /// The number of load runs that the journal records.
    pub loads: usize,
}

impl<R: HttpRequest> Default for Journal<R> {
    fn default() -> Self {
        Self {
            operations: BTreeMap::new(),
            loads: 0,
        }
    }
}

impl<R: HttpRequest> Journal<R> {
    /// Reads a journal. Fails if it is corrupt or belongs to another application.
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let mut journal = Self::default();
        let mut error = None;
        scan(path, |line| {
            error = error.take().or(journal.add(line).err());
        })?;
        error.map_or(Ok(journal), |error| {
            Err(Failure::because(
                format!("{} has an unknown request or receipt", path.display()),
                &error,
            ))
        })
    }

    /// Updates the operations with one line of the journal.
    pub fn add(&mut self, line: Line) -> serde_json::Result<()> {
        match line {
            Line::Header(_) => self.loads += 1,
            Line::Sent(sent) => match self.operations.entry(sent.key) {
                Entry::Occupied(entry) => entry.into_mut().unresolved += 1,
                Entry::Vacant(entry) => {
                    entry.insert(Operation {
                        request: serde_json::from_value(sent.request)?,
                        unit: sent.unit,
                        first_sent_us: sent.at_us,
                        acknowledged_us: None,
                        unresolved: 1,
                        receipt: None,
                        final_rejection: None,
                        transient_rejection: None,
                        unknown_reason: "no outcome was recorded".to_owned(),
                    });
                }
            },
            Line::Ended(ended) => {
                if let Some(operation) = self.operations.get_mut(&ended.key) {
                    operation.end_attempt(ended)?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dujiang_bank_domain::BankCode;
    use dujiang_types::{Code, Problem};
    use serde_json::json;

    use super::*;
    use crate::request::Receipt;

    #[test]
    fn combines_attempts_conservatively() {
        let request = Request::Balance {
            account: "1".into(),
        };
        let combine = |attempts: &[Option<&Outcome<Receipt>>]| {
            let mut journal: Journal = Journal::default();
            for outcome in attempts {
                for event in ["sent"].into_iter().chain(outcome.map(|_| "ended")) {
                    let line = json!({"event": event, "key": "k", "attempt": 1, "request": request, "write": true, "unit": "unit-1",
                        "at": "2026-01-01T00:00:00Z", "sent_us": 0, "at_us": 0, "outcome": outcome});
                    journal.add(serde_json::from_value(line).unwrap()).unwrap();
                }
            }

            journal.operations["k"].outcome()
        };

        let rejected = |problem: Problem| {
            request.outcome(problem.status, &serde_json::to_vec(&problem).unwrap())
        };
        let moved = &rejected(Problem::new(Code::UnitMoved, ""));
        let incomplete = &rejected(Problem::new(Code::RequestIncomplete, ""));
        let no_funds = &rejected(Problem::new(BankCode::InsufficientFunds, ""));
        let unknown = &Outcome::Unknown {
            reason: "reset".into(),
        };
        let acknowledged = &Outcome::Acknowledged(Receipt::default());

        for (first, second, expected) in [
            (moved, moved, moved),
            (unknown, moved, unknown),
            (moved, unknown, unknown),
            (unknown, incomplete, unknown),
            (unknown, acknowledged, acknowledged),
            (unknown, no_funds, no_funds),
            (acknowledged, unknown, acknowledged),
        ] {
            assert_eq!(combine(&[Some(first), Some(second)]), *expected);
        }

        assert!(matches!(
            combine(&[Some(moved), None]),
            Outcome::Unknown { .. }
        ));
        assert!(matches!(combine(&[None]), Outcome::Unknown { .. }));
    }
}
