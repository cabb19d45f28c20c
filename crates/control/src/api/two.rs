//! What takes two people: changes of who may work here, deletions, machines that join, and drills where the manifest says so.
//! One asks, and once another one approves it is done, or begins. Whatever awaits an approval is refused or withdrawn here.
//!
//! As long as there are no two people for a change, it is done at once: the first administrator is alone. From the moment the
//! first approver has come on it takes two, also to be rid of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use dujiang_access::{Grant, Role};
use dujiang_store::{Txn, TxnOutcome, resources as stored};
use dujiang_types::operation::{
    Approval, Operation, OperationReply, OperationSpec, OperationState, OperationStatus, Step, Work,
};
use dujiang_types::{Code, Epoch, Kind, Problem, Resource, Revision};
use jiff::Timestamp;

use super::App;
use super::caller::{Caller, Operator};
use super::drills;
use super::forced::{self, approvable};
use super::operations::{name_of, operation_id, operation_record};
use super::precondition::Precondition;
use super::resources::answer;
use super::users::{self, Planned};
use crate::error::{ApiError, ApiResult};
use crate::workbench::{passwords, users as people};

/// How long an approval may be given: whoever has to look comes to work within a day.
const APPROVAL_VALID: Duration = Duration::from_secs(24 * 60 * 60);
/// Requests that wait at once: more than anybody looks at.
const WAITING_MAX: usize = 100;
/// Where halves of one-time passwords wait for their other half. They are leased: no backup has them.
const HALVES: &str = "halves/";

/// Whether there are two people for it: one who asks, an administrator or the caller, and another one who approves. The
/// caller need not be one of the two: who is both administrator and approver does nothing alone that others do together. Who
/// approves for single data centers does not count, because most of this is in none.
pub(super) async fn needed(app: &App, caller: &Caller) -> ApiResult<bool> {
    let listing = app.shared.store().list(people::PREFIX).await?;
    let production = app.shared.policies.spec().production;
    let (mut ask, mut approve) = (BTreeSet::from([&*caller.name]), BTreeSet::new());
    for entry in &listing.entries {
        let name = &entry.key[people::PREFIX.len()..];
        let user = people::decode::<people::User>(entry)?.value;
        if user.has_come() && user.roles.contains(&Grant::from(Role::Administrator)) {
            ask.insert(name);
        }
        // Outside production the first user has every role, and must still be able to work alone.
        let is_owner = !production && Role::ALL.iter().all(|role| user.roles.contains(&Grant::from(*role)));
        if user.has_come() && user.roles.contains(&Grant::from(Role::Approver)) && !is_owner {
            approve.insert(name);
        }
    }
    Ok(approve.iter().any(|approver| ask.iter().any(|asker| asker != approver)))
}

/// Has work wait for a second person. `what` says in one sentence what will have happened.
pub(super) async fn ask(
    app: &App,
    caller: &Caller,
    work: Work,
    what: &str,
    gives_password: bool,
) -> ApiResult<Response> {
    let operation = request(app, caller, work, what)?;
    let mut txn = with(Txn::new(), &operation)?;
    let half_password = gives_password.then(passwords::random);
    if let Some(half) = &half_password {
        let lease = app.shared.store().grant(APPROVAL_VALID).await?;
        txn =
            txn.put_leased(half_key(&operation.name), people::encode(&Half { secret: half.clone() })?, lease);
    }
    let revision = commit(app, txn).await?;
    let operation = Operation { revision, ..operation };
    Ok((StatusCode::ACCEPTED, axum::Json(OperationReply { operation, half_password })).into_response())
}

/// The operation by which work waits for a second person, to be written. `what` as above.
pub(super) fn request(app: &App, caller: &Caller, work: Work, what: &str) -> ApiResult<Operation> {
    if caller.is_program() {
        return Err(not_a_person());
    }
    let refused = |why: String| Err(ApiError::new(Code::Refused, why));
    let records = app.shared.records();
    let waiting = records.operations.values().filter(|o| o.status.state == OperationState::Awaiting);
    let (same, others): (Vec<_>, Vec<_>) = waiting.partition(|operation| operation.spec.work == work);
    if let Some(first) = same.first() {
        return refused(format!("{} asks for the same already, and waits for an approval", first.name));
    }
    if others.len() >= WAITING_MAX {
        return refused(format!("{WAITING_MAX} requests wait for an approval already"));
    }
    let now = Timestamp::now();
    let (verb, object, valid) = match &work {
        Work::Delete { object, .. } => ("delete", object.as_str(), APPROVAL_VALID),
        Work::ChangeUser { user, .. } => ("user", user.as_str(), APPROVAL_VALID),
        Work::Join { dc, .. } => ("join", dc.as_str(), APPROVAL_VALID),
        // Who asked waits for it.
        Work::Drill(drill) => ("drill", drill.object.as_str(), forced::APPROVAL_VALID),
        _ => return Err(ApiError::new(Code::Internal, "this work has rules of its own")),
    };
    let reason = format!("asked for by {}: {what}", caller.name);
    Ok(Resource {
        kind: Kind::Operation,
        name: name_of(verb, object),
        labels: BTreeMap::new(),
        revision: Revision(0),
        spec: OperationSpec { work, asked_by: caller.name.clone() },
        status: OperationStatus {
            state: OperationState::Awaiting,
            steps: vec![step("requested", reason)],
            approval: Some(Approval { missing: None, expires_at: now + valid, by: None }),
        },
    })
}

/// Whoever made a program's token would be two by it.
pub(super) fn not_a_person() -> ApiError {
    ApiError::new(Code::Forbidden, "this takes two people, and a program is none")
}

/// What who asked was told of a one-time password.
#[derive(serde::Serialize, serde::Deserialize)]
struct Half {
    secret: String,
}

fn half_key(operation: &str) -> String {
    format!("{HALVES}{operation}")
}

/// Does what was asked for, in one transaction with its approval: it cannot be done twice.
pub(super) async fn approve(app: &App, mut operation: Operation, by: &str) -> ApiResult<Response> {
    approvable(&operation, by)?;
    let _turn = app.shared.admission.lock().await;
    let half_key = half_key(&operation.name);
    let half = people::read::<Half>(&**app.shared.store(), &half_key).await?.map(|half| half.value.secret);
    let Planned { txn, password, what } = match &operation.spec.work {
        Work::ChangeUser { user, change } => users::plan(app, user, change, half.as_deref()).await?,
        Work::Delete { kind, object } => {
            let txn = super::resources::deletion(app, *kind, object, Precondition::None).await?;
            Planned { txn, password: None, what: format!("{object} is deleted") }
        }
        Work::Join { token, .. } => {
            let txn = super::tokens::approval(app, token).await?;
            Planned { txn, password: None, what: format!("{token} can be used") }
        }
        Work::Drill(_) => {
            drills::alone(app).await?;
            Planned { txn: Txn::new(), password: None, what: "the drill begins".to_owned() }
        }
        _ => return Err(ApiError::new(Code::Refused, "this work needs no approval")),
    };
    let (state, name) = match &operation.spec.work {
        Work::Drill(_) => (OperationState::Pending, "approved"),
        _ => (OperationState::Succeeded, "done"),
    };
    operation.status.state = state;
    operation.status.steps.push(step(name, format!("approved by {by}: {what}")));
    if let Some(approval) = &mut operation.status.approval {
        approval.by = Some(by.to_owned());
    }
    let revision = commit(app, with(txn, &operation)?.delete(half_key)).await?;
    let (asked_by, work) = (&operation.spec.asked_by, &operation.spec.work);
    tracing::warn!(?work, asked_by, approved_by = by, "approved by a second person");
    let operation = Operation { revision, ..operation };
    Ok(axum::Json(OperationReply { operation, half_password: password }).into_response())
}

/// Refuses what awaits an approval. Whoever has asked for it withdraws it by the same call.
#[utoipa::path(post, path = "/v1/operations/{name}/refuse", tag = "operations", params(("name" = String, Path,)),
    responses((status = 200, body = Operation), (status = 400, body = Problem), (status = 404, body = Problem),
    (status = 409, body = Problem, description = "it awaits no approval, or not any more"),
    (status = 412, body = Problem)))]
pub(super) async fn refuse(
    State(app): State<App>,
    Operator(by): Operator,
    Path(name): Path<String>,
) -> ApiResult<Response> {
    let mut operation = operation_record(&app, &operation_id(&name)?).await?;
    if operation.status.state != OperationState::Awaiting {
        return Err(ApiError::new(Code::Refused, format!("{name} does not await an approval")));
    }
    let what = if operation.spec.asked_by == by { "withdrawn" } else { "refused" };
    let epoch = operation.status.steps.last().map(|step| step.epoch).unwrap_or_default();
    operation.status.state = OperationState::Failed;
    operation.status.steps.push(Step { epoch, ..step(what, format!("{what} by {by}; nothing was done")) });
    let revision = commit(&app, with(Txn::new(), &operation)?.delete(half_key(&name))).await?;
    tracing::info!(name, by, "an operation that awaited an approval is {what}");
    Ok(answer(StatusCode::OK, &Operation { revision, ..operation }))
}

/// People have no epochs.
fn step(name: &str, reason: String) -> Step {
    Step { name: name.to_owned(), at: Timestamp::now(), epoch: Epoch::default(), reason, rules: Vec::new() }
}

/// Adds what is written of the operation.
pub(super) fn with(mut txn: Txn, operation: &Operation) -> ApiResult<Txn> {
    let (check, write) = stored::change(operation)?;
    txn.checks.push(check);
    txn.writes.push(write);
    Ok(txn)
}

/// Writes all of it, unless something of it has just changed.
pub(super) async fn commit(app: &App, txn: Txn) -> ApiResult<Revision> {
    match app.shared.store().transact(txn).await.map_err(|error| ApiError::of_write(&error))? {
        TxnOutcome::Committed(revision) => Ok(revision),
        TxnOutcome::Conflict { key, .. } => {
            Err(ApiError::new(Code::RevisionConflict, format!("{key} has just changed; look and try again")))
        }
    }
}
