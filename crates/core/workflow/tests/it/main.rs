//! Tests of the workflow engine with an in-memory driver.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeSet;
use std::time::Duration;

use dujiang_api::operation::OperationState::{Awaiting, Cancelled, Failed, Running, Succeeded};
use dujiang_api::operation::{Drain, Operation, OperationSpec};
use dujiang_types::DcId;
use dujiang_workflow::testing::check_every_step;
use dujiang_workflow::{
    Driver, Progress, Step, approve, cancel, drive, expire, merge, pause, request, resume,
};
use futures_util::FutureExt as _;
use jiff::Timestamp;

const START: Timestamp = Timestamp::UNIX_EPOCH;
const MINUTE: Duration = Duration::from_secs(60);
const STEPS: &[Step<u8>] = &[
    Step::new(0, "allocate"),
    Step::new(1, "copy").timeout_s(60),
    Step::new(2, "switch").point_of_no_return(),
    Step::new(3, "clean").timeout_s(60),
];

#[derive(Default)]
struct Model {
    elapsed: Duration,
    blocked: Option<u8>,
    applied: BTreeSet<u8>,
    undone: Vec<u8>,
}

impl Driver for Model {
    type Step = u8;
    type Error = String;

    fn now(&self) -> Timestamp {
        START + self.elapsed
    }

    async fn run(&mut self, step: &Step<u8>, _: &mut Operation) -> Result<Progress, String> {
        self.applied.insert(step.id);
        Ok(if self.blocked == Some(step.id) {
            Progress::Waiting
        } else {
            Progress::Done
        })
    }

    async fn undo(&mut self, step: &Step<u8>, _: &mut Operation) -> Result<(), String> {
        self.applied.remove(&step.id);
        self.undone.push(step.id);
        Ok(())
    }

    async fn save(&mut self, _: &mut Operation) -> Result<(), String> {
        Ok(())
    }
}

fn new_operation(approval_ttl: Option<Duration>) -> Operation {
    let spec = OperationSpec::new(&Drain {
        dc: DcId::new("a").unwrap(),
    })
    .by("li");
    request("op-1", spec, "test", approval_ttl, START)
}

fn run(model: &mut Model, operation: &mut Operation) {
    drive(STEPS, model, operation)
        .now_or_never()
        .unwrap()
        .unwrap();
}

fn blocked_at(step: u8) -> (Model, Operation) {
    let mut model = Model {
        blocked: Some(step),
        ..Model::default()
    };
    let mut operation = new_operation(None);
    run(&mut model, &mut operation);
    (model, operation)
}

#[test]
fn survives_fault_at_every_step() {
    let setup = async || (Model::default(), new_operation(None));
    let verify = async |model: Model, operation: Operation| {
        assert_eq!(
            model.applied.len(),
            if operation.status.state == Succeeded {
                4
            } else {
                0
            }
        );
    };
    check_every_step(STEPS, setup, verify)
        .now_or_never()
        .unwrap();
}

#[test]
fn cancellation_undoes_in_reverse() {
    let (mut model, mut operation) = blocked_at(1);
    pause(&mut operation, "li", START).unwrap();
    cancel(&mut operation, "li", START).unwrap();
    run(&mut model, &mut operation);
    assert_eq!(
        (operation.status.state, model.undone),
        (Cancelled, vec![1, 0])
    );
}

#[test]
fn point_of_no_return_rejects_interruptions() {
    for step in [2, 3] {
        let (_, mut operation) = blocked_at(step);
        assert!(
            cancel(&mut operation, "li", START).is_err()
                && pause(&mut operation, "li", START).is_err()
        );
    }
}

#[test]
fn timeout_undoes_only_reversible_steps() {
    for (step, undone) in [(1, vec![1, 0]), (3, vec![])] {
        let (mut model, mut operation) = blocked_at(step);
        model.elapsed = MINUTE;
        run(&mut model, &mut operation);
        assert_eq!((operation.status.state, model.undone), (Failed, undone));
        assert!(
            operation
                .status
                .events
                .last()
                .unwrap()
                .reason
                .contains("timed out")
        );
    }
}

#[test]
fn pause_suspends_steps_and_timeout() {
    let (mut model, mut operation) = blocked_at(1);
    pause(&mut operation, "li", START).unwrap();
    model.elapsed = MINUTE;
    model.blocked = None;
    run(&mut model, &mut operation);
    assert_eq!(model.applied.len(), 2);

    resume(&mut operation, "li", model.now()).unwrap();
    for (blocked, state) in [(Some(1), Running), (None, Succeeded)] {
        model.blocked = blocked;
        run(&mut model, &mut operation);
        assert_eq!(operation.status.state, state);
    }
}

#[test]
fn requires_timely_approval_by_another_user() {
    let mut model = Model::default();
    let mut operation = new_operation(Some(MINUTE));
    assert!(approve(&mut operation, "li", START).is_err());
    assert!(approve(&mut operation, "wang", START + MINUTE).is_err());

    run(&mut model, &mut operation);
    assert_eq!((operation.status.state, model.applied.len()), (Awaiting, 0));

    approve(&mut operation, "wang", START).unwrap();
    run(&mut model, &mut operation);
    assert_eq!(operation.status.state, Succeeded);
}

#[test]
fn expires_unapproved_and_unstarted() {
    for mut status in [Some(MINUTE), None].map(|ttl| new_operation(ttl).status) {
        assert!(!expire(&mut status, START) && expire(&mut status, START + MINUTE));
    }
}

#[test]
fn remote_driver_cannot_override_cancellation() {
    let (_, mut stored) = blocked_at(1);
    cancel(&mut stored, "li", START).unwrap();
    let expected = stored.clone();
    merge(&mut stored, blocked_at(2).1.status, START).unwrap();
    assert_eq!(stored, expected);
}

#[test]
fn unknown_step_fails_operation() {
    let (mut model, mut operation) = blocked_at(1);
    drive(&STEPS[2..], &mut model, &mut operation)
        .now_or_never()
        .unwrap()
        .unwrap();
    assert_eq!((operation.status.state, model.applied.len()), (Failed, 2));
}
