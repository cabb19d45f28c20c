//! The operations controller: drives the steps of unfinished operations, and ends requests for approval that have
//! expired or whose requester has lost access.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_control_core::Cluster;
use dujiang_control_core::accounts::{persons, users};
use dujiang_control_core::cache::DELETION_SCAN_KEY;
use dujiang_control_core::controller::{Action, Controller, Event, Queue, Settings};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::{Execution, lookup};
use dujiang_service::lock;
use dujiang_types::{Code, Revision};
use dujiang_workflow::Driver as _;

use super::runner::{ServerDriver, StepError};

/// The name of the controller that runs the workflow steps of operations.
pub const CONTROLLER: &str = "operations";
/// The delay between an event and the next attempt of waiting steps. Steps do not declare what they wait for, so any
/// event wakes them, and this delay bounds their rate in a large fleet.
const WAKE_DELAY: Duration = Duration::from_millis(25);
/// Without events, a waiting step is repeated at this interval, so that it notices its deadlines.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Runner {
    /// The ids of the operations whose current step is waiting. The next event of any kind queues them all for another
    /// attempt.
    waiting: Mutex<BTreeSet<String>>,
    /// By operation id, the operation's revision and the time before which its step has asked not to be repeated. A
    /// later revision, such as a cancellation, ends the delay.
    delayed: Mutex<BTreeMap<String, (Revision, Instant)>>,
}

impl Runner {
    /// The settings of the operations controller: unlimited concurrency and a short backoff. An operation may be
    /// holding client requests, so it must not wait for other operations.
    pub(crate) const SETTINGS: Settings = Settings::new(CONTROLLER)
        .tolerating_unreadable()
        .concurrency(usize::MAX)
        .backoff_max(RECHECK_INTERVAL);

    fn remaining_delay(&self, cluster: &Cluster, operation: &Operation) -> Option<Duration> {
        let (revision, until) = *lock(&self.delayed).get(operation.id())?;
        let remaining = until.saturating_duration_since(cluster.clock.instant());
        (revision == operation.metadata.revision && !remaining.is_zero()).then_some(remaining)
    }

    /// Cancels a request for approval whose requester has lost access, and returns whether it did. The caller must save
    /// the changed operation.
    fn cancel_if_requester_left(cluster: &Cluster, operation: &mut Operation) -> ApiResult<bool> {
        if operation.status.state != OperationState::Awaiting {
            return Ok(false);
        }

        let requester =
            persons::cached(&cluster.unguarded_snapshot(), &operation.spec.requested_by)?;
        let Err(ended) = requester.check_request(persons::requested_at(operation)) else {
            return Ok(false);
        };

        let reason = format!("the request ended with its requester's access: {ended}");
        operation.status.finish(
            OperationState::Cancelled,
            "cancelled",
            reason,
            cluster.now(),
        );
        Ok(true)
    }

    async fn advance(&self, cluster: &Cluster, mut operation: Operation) -> ApiResult<Action> {
        let clock = &cluster.clock;
        let (mut driver, steps) = ServerDriver::new(cluster, &operation.spec.kind)?;
        if dujiang_workflow::expire(&mut operation.status, clock.now())
            || Self::cancel_if_requester_left(cluster, &mut operation)?
        {
            let saved = driver.save(&mut operation).await;
            return saved
                .map(|()| Action::Done)
                .map_err(|error| failure(&driver, &error));
        }

        if operation.status.state == OperationState::Awaiting
            && let Some(approval) = &operation.status.approval
        {
            return Ok(Action::RequeueAfter(clock.until(approval.expires_at)));
        }

        if lookup(cluster, &operation.spec.kind)?.execution == Execution::Remote {
            return Ok(match operation.status.state {
                OperationState::Pending => Action::RequeueAfter(RECHECK_INTERVAL),
                _ => Action::Done,
            });
        }

        // Register before the attempt, so that an event during the attempt is not missed.
        lock(&self.waiting).insert(operation.id().to_owned());
        let driven = dujiang_workflow::drive(&steps, &mut driver, &mut operation).await;
        driven.map_err(|error| failure(&driver, &error))?;

        let Some(delay) = driver.retry_after() else {
            return Ok(Action::RequeueAfter(RECHECK_INTERVAL));
        };
        let until = (operation.metadata.revision, clock.instant() + delay);
        lock(&self.delayed).insert(operation.id().to_owned(), until);
        Ok(Action::RequeueAfter(delay))
    }
}

fn failure(driver: &ServerDriver, error: &StepError) -> ApiError {
    let code = if driver.has_conflicted() {
        Code::RevisionConflict
    } else {
        Code::Rejected
    };
    ApiError::new(code, error.to_string())
}

impl Controller for Runner {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        let of_persons = [users::PREFIX, persons::DELETED_PREFIX, DELETION_SCAN_KEY];
        if event.affects(&of_persons.map(|prefix| prefix.trim_end_matches('/'))) {
            queue.add_all(cluster.unguarded_snapshot().operations.keys());
        }
        queue.add_all(event.changed::<OperationSpec>());

        let waiting = std::mem::take(&mut *lock(&self.waiting));
        for id in waiting {
            queue.add_after(id, WAKE_DELAY);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        let operation = cluster
            .unguarded_snapshot()
            .get::<OperationSpec>(id)
            .cloned();
        let Some(operation) = operation.filter(|operation| !operation.status.state.is_finished())
        else {
            lock(&self.delayed).remove(id);
            return Ok(Action::Done);
        };

        match self.remaining_delay(cluster, &operation) {
            Some(remaining) => Ok(Action::RequeueAfter(remaining)),
            None => self.advance(cluster, operation).await,
        }
    }
}
