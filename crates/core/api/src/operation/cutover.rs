//! The parts that all cutovers share: the stages through which the source unit passes, and the hold of its requests.

use dujiang_types::error::{Code, Problem};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::operation::OperationStatus;
use crate::unit::{Phase, UnitStatus};

/// The stage that the source unit of a move, an upgrade or a split has reached in its cutover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CutoverStage {
    /// Gateways hold new requests, while those in flight finish.
    Draining,
    /// The source stops committing, and the target must prove that it has every commit.
    Sealing,
}

impl CutoverStage {
    /// The unit's cutover stage; `None` unless the unit is the source of a cutover that is draining or sealing.
    pub fn of(status: &UnitStatus) -> Option<Self> {
        match status.phase {
            Phase::Holding { .. } => Some(Self::Draining),
            Phase::Sealing { .. } => Some(Self::Sealing),
            _ if status.is_fenced() => Some(Self::Sealing),
            _ => status.handover().map(|_| Self::Draining),
        }
    }
}

/// The period for which a workflow holds requests. It is part of the operation's result.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestHold {
    /// When the hold of requests began.
    pub held_at: Option<Timestamp>,
    /// The duration of the hold in milliseconds; set once the requests are released.
    pub pause_ms: Option<i64>,
}

impl RequestHold {
    /// A hold from the start of the operation's current step, so that repeating the step does not shorten it.
    pub fn begin(operation: &OperationStatus) -> Self {
        Self {
            held_at: operation.step.as_ref().map(|step| step.since),
            pause_ms: None,
        }
    }

    /// Fails a step that holds requests if its operation is paused: clients cannot wait for an operator.
    pub fn check(operation: &OperationStatus) -> Result<(), Problem> {
        if operation.paused {
            return Err(Problem::new(
                Code::Rejected,
                "it was paused while requests were held",
            ));
        }

        Ok(())
    }

    /// Ends the hold, and returns its length in milliseconds.
    pub fn release(&mut self, now: Timestamp) -> i64 {
        let since = self.held_at.unwrap_or(now);
        *self
            .pause_ms
            .insert(now.as_millisecond() - since.as_millisecond())
    }
}
