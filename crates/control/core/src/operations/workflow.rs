//! The [`Workflow`] trait that each operation type implements, and the registry of workflows.
//!
//! A workflow is a list of steps, and an operation is one run of a workflow. The engine stores the operation after each
//! step, so another leader can resume the operation. If a step fails, the engine undoes the started steps in reverse order.
//! Besides its steps, a workflow declares two things that the engine handles for it:
//!
//! * Its **state** is what one step leaves for later steps, for the undos and for clients. The engine decodes the state
//!   from `status.result` before each attempt, and stores the state together with the step's other writes.
//! * Its **locks** say which operations must not run at the same time. The engine refuses a request while another
//!   operation holds a lock that the request needs. See [`Lock`].
//!
//! For example, this workflow resizes a unit's disk, and returns to the old size if the second step fails. While the
//! workflow runs on `unit-1`, a second resize of `unit-1` is refused, and a resize of `unit-2` is not.
//!
//! ```text
//! impl Workflow for ResizeWorkflow {
//!     type Params = Resize;
//!     type Step = ResizeStep;
//!     type State = Option<OldSize>;
//!
//!     fn locks(_: &ResourceCache, params: &Resize) -> Vec<Lock> {
//!         vec![Lock::exclusive("disk", params.unit.as_str())]
//!     }
//!
//!     async fn run(ctx, params, step, operation, state: &mut Option<OldSize>) -> ApiResult<Progress> {
//!         match step {
//!             ResizeStep::Measure => *state = Some(measure(ctx, &params.unit).await?),
//!             ResizeStep::Resize => resize(ctx, &params.unit, params.gib).await?,
//!         }
//!         Ok(Progress::Done)
//!     }
//!
//!     async fn undo(ctx, params, step, state: &Option<OldSize>) -> ApiResult<()> {
//!         match (step, state) {
//!             (ResizeStep::Resize, Some(old)) => resize(ctx, &params.unit, old.gib).await,
//!             _ => Ok(()),
//!         }
//!     }
//! }
//! ```
//!
//! The example omits the constants and `admit`. `CONTRIBUTING.md` has a complete workflow.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dujiang_access::Action;
use dujiang_api::operation::{
    Destination, Operation, OperationSpec, OperationState, Params, StepInfo, WorkflowInfo,
};
use dujiang_api::resource::diff::Diff;
use dujiang_api::resource::kind::{collect_schemas, json_schema};
use dujiang_api::unit::rpo::PotentialDataLoss;
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_store::Txn;
use dujiang_types::rule::Verdict;
use dujiang_types::{UnitId, tolerant, validation};
use dujiang_workflow::{Progress, Step};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use utoipa::ToSchema as _;

use super::locks::Lock;
use super::state::{state_for_undo, state_of, store};
use crate::Cluster;
use crate::approval::Requirement;
use crate::cache::ResourceCache;
use crate::caller::Caller;
use crate::cluster::cell::WriteGuard;
use crate::error::{ApiError, ApiResult};

/// The definition of one type of operation: its parameters, admission checks, locks, steps and their undo. Register it
/// with [`Workflows::register`].
pub trait Workflow: Send + Sync + 'static {
    /// The workflow's parameters, which also determine the operation's type name and target.
    type Params: Params;
    /// The enum that identifies the workflow's steps; `()` for a single step.
    type Step: Copy + Send + Sync;
    /// What the steps record, which clients read as `status.result`; `()` if nothing. An operation starts with the default.
    ///
    /// If only a step can compute the first value, use an `Option` and [`recorded`](super::recorded). A new field needs a
    /// serde default, because an operation of the previous version may be running.
    type State: Serialize + DeserializeOwned + Default + Send + Sync;

    /// The workflow's steps, in order.
    const STEPS: &'static [Step<Self::Step>];
    /// Whether the workflow's steps start together with the request, run in the background on the leader, or are driven
    /// by another process.
    const EXECUTION: Execution;
    /// The permission needed to request this workflow with `POST /v1/operations`; `None` if only the server starts the
    /// workflow.
    const ACTION: Option<Action>;
    /// Whether the server signs an evidence report when an operation of this workflow finishes.
    const EVIDENCE: bool = true;

    /// The locks of an operation with these parameters. The engine checks them after [`Self::admit`].
    ///
    /// The engine also calls this for every unfinished operation, to find the holders of a lock, so it must be cheap.
    fn locks(_cache: &ResourceCache, _params: &Self::Params) -> Vec<Lock> {
        Vec::new()
    }

    /// Whether an operation may start although `holder` has one of its locks, as a forced promotion may during a failover.
    fn overrides(_params: &Self::Params, _holder: &Operation) -> bool {
        false
    }

    /// Validates a request and decides whether it needs approval. Runs again after a conflict, and on approval.
    fn admit(
        ctx: &mut Context,
        caller: &Caller,
        params: &Self::Params,
    ) -> impl Future<Output = ApiResult<Admission>> + Send;

    /// Runs the workflow's preflight for a dry run that was admitted, and returns notes for the requester. Unlike
    /// [`Self::admit`], it runs outside a transaction and may ask hosts. It changes nothing.
    fn dry_run(
        _app: &Cluster,
        _params: &Self::Params,
    ) -> impl Future<Output = ApiResult<Vec<String>>> + Send {
        async { Ok(Vec::new()) }
    }

    /// Makes one short, idempotent attempt at a step. A 5xx error is retried; any other error fails the step.
    /// After an error, the changes of `operation` and `state` are discarded.
    fn run(
        ctx: &mut Context,
        params: &Self::Params,
        step: Self::Step,
        operation: &mut Operation,
        state: &mut Self::State,
    ) -> impl Future<Output = ApiResult<Progress>> + Send;

    /// Reverts a step, idempotently. Not needed for the uncommitted [`Context::txn`] of a failed step.
    fn undo(
        _ctx: &mut Context,
        _params: &Self::Params,
        _step: Self::Step,
        _state: &Self::State,
    ) -> impl Future<Output = ApiResult<()>> + Send {
        async { Ok(()) }
    }
}

/// How the steps of a workflow are run: beginning within the HTTP request, entirely in the background on the leader, or
/// by another process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Execution {
    /// The first step commits together with the request or its approval, and an error of that step fails the HTTP call.
    /// The leader runs the remaining steps.
    Inline,
    /// The request only stores the operation, and the leader then runs all steps in the background.
    Background,
    /// Another process drives the operation and reports with `PUT /v1/operations/{name}/status`.
    Remote,
}

/// The result of a workflow's acceptance of a requested operation: what the approver is shown, and whether approval is
/// needed.
#[derive(Debug, Default)]
pub struct Admission {
    /// What the operation will do, for its approver.
    pub summary: String,
    /// The fields that the operation will change, shown to its approver.
    pub changes: Diff,
    /// The application that the operation changes, if that application is not the operation's target.
    pub destination: Option<Destination>,
    /// The rule that decides whether the operation needs four-eyes approval.
    pub requirement: Requirement,
    /// How long the request may wait for approval before it expires. `None` means one day.
    pub approval_ttl: Option<Duration>,
    /// The data that the operation may lose, which is shown to its approver. `None` if the workflow declares no such
    /// loss.
    pub data_loss: Option<PotentialDataLoss>,
    /// The verdicts of the safety rules that the operation overrides.
    pub rules: Vec<Verdict>,
}

impl Admission {
    /// Accepts a request, which needs approval if its target is [protected](crate::approval).
    pub fn new(summary: impl Into<String>) -> Self {
        Self {
            summary: summary.into(),
            ..Self::default()
        }
    }

    /// Accepts a request that needs no approval: it loses no data, weakens no control, and runs no new code.
    pub fn harmless(summary: impl Into<String>) -> Self {
        Self {
            requirement: Requirement::Never,
            ..Self::new(summary)
        }
    }

    /// If `ttl` is given, makes the operation always need approval, for any target and any caller, within that time.
    /// `None` changes nothing.
    #[must_use]
    pub fn approval(mut self, ttl: impl Into<Option<Duration>>) -> Self {
        if let Some(ttl) = ttl.into() {
            self.requirement = Requirement::Always;
            self.approval_ttl = Some(ttl);
        }
        self
    }
}

/// What a workflow works with while it admits a request or attempts a step: the platform's state, and the writes that
/// will commit together with the operation.
pub struct Context {
    /// The state of the platform. It gives no access to the root keys.
    pub cluster: Arc<Cluster>,
    /// Writes that commit atomically with the operation's progress.
    pub txn: Txn,
    /// The delay before the step runs again, set by a step that waits for something outside the cluster. During the
    /// delay, events do not wake the step.
    pub retry_after: Option<Duration>,
    /// One half of a one-time password, which the response returns to the caller. On approval, the field first holds
    /// the requester's half, and the step replaces that with the approver's half.
    pub password_share: Option<String>,
    /// The UID of the operation that is being undone. Empty outside an undo.
    pub operation_uid: String,
    /// Set while an operation is admitted again for its approval.
    pub is_approval: bool,
    unit_lock: Option<WriteGuard>,
}

impl Context {
    /// Creates the context for one admission or one attempt at a workflow step, with an empty transaction and no unit
    /// locked.
    pub fn new(cluster: &Cluster) -> Self {
        Self {
            cluster: cluster.handle(),
            txn: Txn::new(),
            is_approval: false,
            retry_after: None,
            password_share: None,
            operation_uid: String::new(),
            unit_lock: None,
        }
    }

    /// Returns the unfinished operations that `filter` selects by their metadata, spec or state. The commit conflicts
    /// if another matching operation appears meanwhile. During an approval, operations that still await approval are
    /// omitted.
    pub fn active(&self, filter: impl Fn(&Operation) -> bool + Send + 'static) -> Vec<Operation> {
        let reader = self.cluster.cache.reader();
        let mut active: Vec<Operation> = reader.unfinished(filter).into_iter().cloned().collect();

        active.retain_mut(|operation| {
            dujiang_workflow::expire(&mut operation.status, self.cluster.now());
            match operation.status.state {
                OperationState::Awaiting => !self.is_approval,
                state => !state.is_finished(),
            }
        });
        active
    }

    /// The unfinished operations that concern `unit`. As with [`Self::active`], the commit conflicts if another such
    /// operation appears meanwhile.
    pub fn active_on(&self, unit: &UnitId) -> Vec<Operation> {
        let unit = Some(unit.clone());
        self.active(move |other| other.spec.unit() == unit)
    }

    /// Reads a unit and blocks its controller until the step commits. At most one unit is locked at a time.
    pub async fn lock_unit(&mut self, id: &UnitId) -> ApiResult<Unit> {
        self.unit_lock = None;
        self.unit_lock = Some(self.cluster.unit(id).lock().await);
        self.cluster.require::<UnitSpec>(id.as_str()).await
    }

    /// Stores `operation` and the writes in [`Self::txn`] in one transaction, and updates the operation's revision.
    /// Fails if the stored operation has changed. The lock from [`Self::lock_unit`] is released in either case.
    pub async fn commit(&mut self, operation: &mut Operation) -> ApiResult<()> {
        let mut txn = std::mem::take(&mut self.txn);
        let _lock = self.unit_lock.take();
        txn.save(operation)?;
        operation.metadata.revision = self.cluster.commit(txn).await?;
        Ok(())
    }
}

/// The dyn-compatible form of [`Workflow`], through which the engine calls any registered workflow. Parameters are
/// JSON, and steps are identified by their index.
#[async_trait]
pub trait DynWorkflow: Send + Sync {
    /// Parses the JSON parameters of a request, and returns the operation's spec with defaults and the target filled
    /// in. Fails if the parameters are invalid.
    fn decode(&self, params: &Value) -> ApiResult<OperationSpec>;
    /// Returns the locks that an operation with these JSON parameters needs or holds; see [`Workflow::locks`]. An
    /// operation whose parameters cannot be decoded runs no step, and has no locks.
    fn locks(&self, cache: &ResourceCache, params: &Value) -> Vec<Lock>;
    /// Whether an operation with these parameters may start although `holder` has one of its locks. See
    /// [`Workflow::overrides`].
    fn overrides(&self, params: &Value, holder: &Operation) -> bool;
    /// Decodes and encodes the operation's state again, which drops the fields that this version does not know. See
    /// [`Workflows::known_state`].
    fn known_state(&self, operation: &Operation) -> ApiResult<Value>;
    /// Validates a request, checks that its locks are free, and decides whether it needs approval. See
    /// [`Workflow::admit`].
    async fn admit(
        &self,
        ctx: &mut Context,
        caller: &Caller,
        params: &Value,
    ) -> ApiResult<Admission>;
    /// Runs the workflow's checks for a dry run, changes nothing, and returns notes for the requester. See
    /// [`Workflow::dry_run`].
    async fn dry_run(&self, cluster: &Cluster, params: &Value) -> ApiResult<Vec<String>>;
    /// Makes one attempt at the step with the index `step`, and puts the workflow's changed state into `operation`. See
    /// [`Workflow::run`].
    async fn run(
        &self,
        ctx: &mut Context,
        step: usize,
        operation: &mut Operation,
    ) -> ApiResult<Progress>;
    /// Reverts the step with the index `step`, after a failure or cancellation. See [`Workflow::undo`].
    async fn undo(
        &self,
        ctx: &mut Context,
        step: usize,
        operation: &mut Operation,
    ) -> ApiResult<()>;
}

fn decode<W: Workflow>(params: &Value) -> ApiResult<W::Params> {
    validation::decode("params", params).map_err(|error| ApiError::from(vec![error]))
}

/// Decodes parameters that have been admitted, perhaps by another version.
fn admitted<W: Workflow>(params: &Value) -> ApiResult<W::Params> {
    tolerant::from_value(params).map_err(|error| ApiError::invalid(format!("params: {error}")))
}

#[async_trait]
impl<W: Workflow> DynWorkflow for PhantomData<W> {
    fn decode(&self, params: &Value) -> ApiResult<OperationSpec> {
        Ok(OperationSpec::new(&decode::<W>(params)?))
    }

    fn locks(&self, cache: &ResourceCache, params: &Value) -> Vec<Lock> {
        admitted::<W>(params).map_or_else(|_| Vec::new(), |params| W::locks(cache, &params))
    }

    fn overrides(&self, params: &Value, holder: &Operation) -> bool {
        admitted::<W>(params).is_ok_and(|params| W::overrides(&params, holder))
    }

    fn known_state(&self, operation: &Operation) -> ApiResult<Value> {
        let state: W::State = state_of(operation)?;
        serde_json::to_value(state).map_err(ApiError::internal)
    }

    async fn admit(
        &self,
        ctx: &mut Context,
        caller: &Caller,
        params: &Value,
    ) -> ApiResult<Admission> {
        let params = decode::<W>(params)?;
        let admission = W::admit(ctx, caller, &params).await?;

        // Last, so that only a caller who may make the request learns the name of a holder.
        ctx.check_declared_locks(&OperationSpec::new(&params), None)?;
        Ok(admission)
    }

    async fn dry_run(&self, cluster: &Cluster, params: &Value) -> ApiResult<Vec<String>> {
        W::dry_run(cluster, &decode::<W>(params)?).await
    }

    async fn run(
        &self,
        ctx: &mut Context,
        step: usize,
        operation: &mut Operation,
    ) -> ApiResult<Progress> {
        let params = admitted::<W>(&operation.spec.params)?;
        if step == 0 {
            ctx.check_declared_locks(&operation.spec, Some(&*operation))?;
        }

        let mut state: W::State = state_of(operation)?;
        let before = serde_json::to_value(&state).map_err(ApiError::internal)?;

        let progress = W::run(ctx, &params, W::STEPS[step].id, operation, &mut state).await?;

        let after = serde_json::to_value(&state).map_err(ApiError::internal)?;
        store(operation, &before, after);
        Ok(progress)
    }

    async fn undo(
        &self,
        ctx: &mut Context,
        step: usize,
        operation: &mut Operation,
    ) -> ApiResult<()> {
        let params = admitted::<W>(&operation.spec.params)?;
        let Step { id, name, .. } = W::STEPS[step];
        match state_for_undo::<W::State>(operation, name, ctx.cluster.now()) {
            Some(state) => W::undo(ctx, &params, id, &state).await,
            None => Ok(()),
        }
    }
}

/// A workflow as it is registered with a server, with its steps and the rules for requesting and running it.
#[derive(Clone)]
pub struct Registration {
    /// The workflow's implementation, through which the engine admits its requests and runs and undoes its steps.
    pub workflow: Arc<dyn DynWorkflow>,
    /// The workflow's steps in order, each identified by its index. See [`Workflow::STEPS`].
    pub steps: Vec<Step<usize>>,
    /// Whether the steps run with the request, on the leader in the background, or in another process. See
    /// [`Workflow::EXECUTION`].
    pub execution: Execution,
    /// The permission needed to request this workflow; `None` if only the server starts it. See [`Workflow::ACTION`].
    pub action: Option<Action>,
    evidence: bool,
    schema: fn() -> Value,
}

/// The registry of the workflows that a control server can run, keyed by the operation's type.
#[derive(Clone, Default)]
pub struct Workflows(BTreeMap<&'static str, Registration>);

impl Workflows {
    /// Adds a workflow. Panics if its type is taken.
    pub fn register<W: Workflow>(&mut self) {
        let indexed = |(id, step): (usize, &Step<W::Step>)| Step {
            id,
            name: step.name,
            timeout: step.timeout,
            irreversible: step.irreversible,
            runs_while_paused: step.runs_while_paused,
        };
        let registration = Registration {
            workflow: Arc::new(PhantomData::<W>),
            steps: W::STEPS.iter().enumerate().map(indexed).collect(),
            execution: W::EXECUTION,
            action: W::ACTION,
            evidence: W::EVIDENCE,
            schema: || json_schema(&W::Params::name(), collect_schemas::<W::Params>),
        };

        let kind = W::Params::TYPE;
        assert!(
            self.0.insert(kind, registration).is_none(),
            "workflow {kind} is registered twice"
        );
    }

    /// Describes each registered workflow for `GET /v1/workflows`: its type, the permission it needs, the schema of its
    /// parameters, and its steps.
    pub fn describe(&self) -> Vec<WorkflowInfo> {
        let step = |step: &Step<usize>| StepInfo {
            name: step.name.to_owned(),
            timeout_s: step.timeout.map(|timeout| timeout.as_secs()),
            irreversible: step.irreversible,
        };
        let info = |(kind, entry): (&&str, &Registration)| WorkflowInfo {
            kind: (*kind).to_owned(),
            requestable: entry.action.is_some(),
            action: entry.action.map(|action| action.to_string()),
            schema: (entry.schema)(),
            steps: entry.steps.iter().map(step).collect(),
        };

        self.0.iter().map(info).collect()
    }

    /// True if an operation's type is registered, and accepts its parameters.
    pub fn accepts(&self, spec: &OperationSpec) -> bool {
        let entry = self.0.get(spec.kind.as_str());
        entry.is_some_and(|entry| entry.workflow.decode(&spec.params).is_ok())
    }

    /// An operation's state as this version would store it again; `None` if the operation's type is not registered.
    ///
    /// It differs from `status.result` if this version would lose a field while it resumes the operation.
    pub fn known_state(&self, operation: &Operation) -> Option<ApiResult<Value>> {
        let entry = self.0.get(operation.spec.kind.as_str())?;
        Some(entry.workflow.known_state(operation))
    }

    pub(super) fn locks(&self, cache: &ResourceCache, spec: &OperationSpec) -> Vec<Lock> {
        let entry = self.0.get(spec.kind.as_str());
        entry.map_or_else(Vec::new, |entry| entry.workflow.locks(cache, &spec.params))
    }

    pub(super) fn overrides(&self, request: &OperationSpec, holder: &Operation) -> bool {
        let entry = self.0.get(request.kind.as_str());
        entry.is_some_and(|entry| entry.workflow.overrides(&request.params, holder))
    }

    /// True if the server signs a report for operations of this type.
    pub fn yields_evidence(&self, kind: &str) -> bool {
        self.0.get(kind).is_some_and(|entry| entry.evidence)
    }
}

/// Finds the registered workflow for the operation type `kind`. Fails with 400, listing the known types, if there is
/// none.
pub fn lookup<'a>(cluster: &'a Cluster, kind: &str) -> ApiResult<&'a Registration> {
    let Workflows(all) = cluster.extension();
    all.get(kind).ok_or_else(|| {
        let kinds: Vec<&str> = all.keys().copied().collect();
        ApiError::invalid(format!(
            "type: unknown workflow {kind:?}; expected one of {}",
            kinds.join(", ")
        ))
    })
}
