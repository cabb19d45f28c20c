//! The cloud's workflows: restoring a snapshot, cancelling a deletion, and draining or fencing a cluster member.

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_api::{ConditionStatus, Document, Kind as _, Object};
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow, Workflows};
use dujiang_control_core::{Cluster, deletion};
use dujiang_iaas::kinds::{
    EnvironmentSpec, PoolMemberState, PoolSpec, Power, ProvisionState, SnapshotSpec, is_ready,
};
use dujiang_iaas::requests::{DrainMember, FenceMember, RestoreSnapshot, Undelete, UndrainMember};
use dujiang_iaas::retention::undelete;
use dujiang_store::{Txn, resources};
use dujiang_workflow::{Progress, Step};
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::incus::{self, Error, Incus};
use crate::inventory::inventory;
use crate::reconcile::{has_volumes_to_move, snapshot_name, source_path};

/// The single step of a workflow that waits for Incus. The timeout is six hours, because copying the disks of a whole
/// host can take hours.
const ENGINE_STEP: &[Step<()>] = &[Step::new((), "run")
    .timeout_s(6 * 3600)
    .point_of_no_return()];

pub(crate) fn register(workflows: &mut Workflows) {
    workflows.register::<RestoreWorkflow>();
    workflows.register::<UndeleteWorkflow>();
    workflows.register::<DrainWorkflow>();
    workflows.register::<UndrainWorkflow>();
    workflows.register::<FenceWorkflow>();
}

/// The background operation of Incus that a step is waiting for.
#[derive(Serialize, Deserialize)]
struct EngineOperation {
    engine_operation: String,
}

/// Starts a background operation of Incus, or polls the one that an earlier attempt started. An error of the engine fails
/// the step, whereas an unreachable engine is retried.
async fn drive(
    incus: &Incus,
    state: &mut Option<EngineOperation>,
    method: Method,
    path: &str,
    body: Value,
) -> ApiResult<Progress> {
    let id = state.take().map(|started| started.engine_operation);
    let pending = match id {
        None => incus.start(method, path, &body).await,
        Some(id) => match incus.poll(&id).await {
            Ok(Some(finished)) => incus::outcome(finished).map(|_| None),
            Ok(None) => Ok(Some(id)),
            // Incus forgets a finished operation after a few seconds, so the next attempt starts over.
            Err(Error::Failed { code: 404, .. }) => return Ok(Progress::Waiting),
            Err(error) => Err(error),
        },
    };

    match pending {
        Ok(None) => Ok(Progress::Done),
        Ok(Some(id)) => {
            *state = Some(EngineOperation {
                engine_operation: id,
            });
            Ok(Progress::Waiting)
        }
        Err(Error::Failed { message, .. }) => Err(rejected(message)),
        Err(unreachable) => Err(unreachable.into()),
    }
}

struct RestoreWorkflow;

impl Workflow for RestoreWorkflow {
    type Params = RestoreSnapshot;
    type Step = ();
    type State = Option<EngineOperation>;

    const STEPS: &'static [Step<()>] = ENGINE_STEP;
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::WorkloadsRestore);
    const EVIDENCE: bool = false;

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        RestoreSnapshot { snapshot: name }: &RestoreSnapshot,
    ) -> ApiResult<Admission> {
        let snapshot = ctx.cluster.require::<SnapshotSpec>(name).await?;
        let inventory = inventory(&ctx.cluster).await?;
        if !inventory.is_live(&snapshot.metadata) || !is_ready(&snapshot.status.conditions) {
            return Err(rejected(format!(
                "{name} is not ready; see `dujiang describe snapshot {name}`"
            )));
        }

        // Incus also restores a machine's old limits. The controller corrects them before it starts the machine, so a
        // restore cannot exceed a quota.
        let source = snapshot.spec.source().1;
        let mounted_by = || inventory.volumes.get(source)?.spec.machine();
        let machine = snapshot
            .spec
            .machine
            .as_deref()
            .or_else(mounted_by)
            .and_then(|name| inventory.machines.get(name));

        if let Some(machine) = machine.filter(|machine| {
            machine.spec.power != Power::Stopped || machine.status.state != ProvisionState::Stopped
        }) {
            return Err(rejected(format!(
                "{0} must be stopped first: dujiang machine stop {0}",
                machine.name()
            )));
        }

        Ok(Admission::new(format!(
            "revert {source} to {name}; later changes are lost"
        )))
    }

    async fn run(
        ctx: &mut Context,
        params: &RestoreSnapshot,
        (): (),
        _: &mut Operation,
        state: &mut Option<EngineOperation>,
    ) -> ApiResult<Progress> {
        let snapshot = ctx
            .cluster
            .require::<SnapshotSpec>(&params.snapshot)
            .await?;
        let incus = Incus::of_pool(&ctx.cluster, &snapshot.status.pool).await?;
        let path = source_path(&incus, &snapshot.spec);
        let progress = drive(
            &incus,
            state,
            Method::PUT,
            &path,
            json!({"restore": snapshot_name(&snapshot)}),
        )
        .await?;

        if progress == Progress::Done && snapshot.spec.volume.is_some() {
            // A restored volume has its old quota until the size is set to a different string.
            let gib = incus::text(&incus.get(&path).await?["config"]["size"])
                .strip_suffix("GiB")
                .and_then(|gib| gib.parse::<u64>().ok());
            if let Some(gib) = gib {
                incus
                    .run(
                        Method::PATCH,
                        &path,
                        &json!({"config": {"size": format!("{}MiB", gib << 10)}}),
                    )
                    .await?;
            }
        }

        Ok(progress)
    }
}

/// Returns the resource's document with the deletion cancelled, without storing it. Fails if the resource cannot be
/// undeleted.
async fn restored(cluster: &Cluster, plural: &str, id: &str) -> ApiResult<Document> {
    let stored = cluster.cache.reader().document(plural, id).cloned();
    let cascades = cluster.kinds.get(plural).is_some_and(|kind| kind.cascades);
    if cascades {
        let stored = stored.ok_or_else(|| ApiError::not_found(plural, id))?;
        deletion::check_restorable(cluster, &stored)?;
        if stored.kind != EnvironmentSpec::KIND {
            return deletion::restore(stored);
        }
    }

    // The cloud's own controller purges these by the clock.
    undelete(&inventory(cluster).await?, plural, id, cluster.now()).map_err(ApiError)
}

struct UndeleteWorkflow;

impl Workflow for UndeleteWorkflow {
    type Params = Undelete;
    type Step = ();
    type State = ();

    const STEPS: &'static [Step<()>] = &[Step::new((), "undelete")];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = Some(Action::WorkloadsRestore);
    const EVIDENCE: bool = false;

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        Undelete { kind, object }: &Undelete,
    ) -> ApiResult<Admission> {
        restored(&ctx.cluster, kind, object).await?;
        Ok(Admission::new(format!(
            "cancel the deletion of {kind}/{object}"
        )))
    }

    async fn run(
        ctx: &mut Context,
        Undelete { kind, object }: &Undelete,
        (): (),
        _: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        let document = restored(&ctx.cluster, kind, object).await?;
        let key = format!("{kind}/{object}");
        ctx.txn = Txn::new()
            .check(&*key, document.metadata.revision)
            .put(key, resources::encode(&document)?);
        Ok(Progress::Done)
    }
}

/// Checks a request to drain or undrain `member` of the pool `name`. The member must belong to the pool's cluster. If
/// `drains` is true, another member must be online to take its machines.
async fn admit_member_change(
    ctx: &Context,
    name: &str,
    member: &str,
    drains: bool,
) -> ApiResult<()> {
    let pool = ctx.cluster.require::<PoolSpec>(name).await?;
    let members = &pool.status.members;
    if !pool.status.clustered || !members.contains_key(member) {
        return Err(rejected(format!(
            "{member} is not a cluster member of {name}; see `dujiang get pools`"
        )));
    }

    if drains
        && !members
            .iter()
            .any(|(other, state)| other != member && *state == PoolMemberState::Online)
    {
        return Err(rejected(format!(
            "{name} has no other online member to take the machines"
        )));
    }

    Ok(())
}

/// Returns the locks for an operation that drains or undrains a member of the pool `name`. They allow one such
/// operation per Incus cluster at a time, even if several pools share the cluster.
fn member_locks(cache: &ResourceCache, name: &str) -> Vec<Lock> {
    let mut locks = vec![Lock::exclusive(PoolSpec::PLURAL, name).counting_awaiting()];
    let Some(pool) = cache.get::<PoolSpec>(name) else {
        return locks;
    };

    for other in cache.list::<PoolSpec>() {
        if other.spec.incus.fingerprint == pool.spec.incus.fingerprint {
            locks.push(Lock::check(PoolSpec::PLURAL, other.name()).counting_awaiting());
        }
    }

    locks
}

async fn change_member(
    ctx: &Context,
    state: &mut Option<EngineOperation>,
    pool: &str,
    member: &str,
    drains: bool,
) -> ApiResult<Progress> {
    let incus = Incus::of_pool(&ctx.cluster, pool).await?;
    let path = format!("/cluster/members/{member}");

    // Incus rejects a repeated request.
    let is_started =
        state.is_none() && (incus.get(&path).await?["status"] == "Evacuated") == drains;
    let is_engine_busy = if is_started {
        incus.is_evacuating().await?
    } else {
        let body = json!({"action": if drains { "evacuate" } else { "restore" }});
        let progress = drive(&incus, state, Method::POST, &format!("{path}/state"), body).await?;
        !matches!(progress, Progress::Done)
    };

    if is_engine_busy
        || (drains && has_volumes_to_move(&inventory(&ctx.cluster).await?, &incus.spec, member))
    {
        return Ok(Progress::Waiting);
    }
    Ok(Progress::Done)
}

macro_rules! member_workflow {
    ($name:ident, $params:ident, $drains:literal, $verb:literal) => {
        struct $name;

        impl Workflow for $name {
            type Params = $params;
            type Step = ();
            type State = Option<EngineOperation>;

            const STEPS: &'static [Step<()>] = ENGINE_STEP;
            const EXECUTION: Execution = Execution::Background;
            const ACTION: Option<Action> = Some(Action::OperationsCreate);

            fn locks(cache: &ResourceCache, params: &$params) -> Vec<Lock> {
                member_locks(cache, &params.pool)
            }

            async fn admit(
                ctx: &mut Context,
                _: &Caller,
                params: &$params,
            ) -> ApiResult<Admission> {
                admit_member_change(ctx, &params.pool, &params.member, $drains).await?;
                Ok(Admission::new(format!(
                    "{} {} of pool {}",
                    $verb, params.member, params.pool
                )))
            }

            async fn run(
                ctx: &mut Context,
                params: &$params,
                (): (),
                _: &mut Operation,
                state: &mut Option<EngineOperation>,
            ) -> ApiResult<Progress> {
                change_member(ctx, state, &params.pool, &params.member, $drains).await
            }
        }
    };
}

member_workflow!(DrainWorkflow, DrainMember, true, "drain");
member_workflow!(UndrainWorkflow, UndrainMember, false, "undrain");

/// Reads the pool whose member an operator wants to fence, which means to confirm as powered off. Fails unless the
/// member belongs to the pool, and either the member is down or the pool's whole Incus is unreachable.
async fn pool_to_fence(
    cluster: &Cluster,
    FenceMember { pool: name, member }: &FenceMember,
) -> ApiResult<Object<PoolSpec>> {
    let pool = cluster.require::<PoolSpec>(name).await?;
    let mut conditions = pool.status.conditions.iter();
    let is_unreachable = conditions.any(|ready| ready.status == ConditionStatus::Unknown);

    match pool.status.members.get(member) {
        Some(state) if state.is_down() || is_unreachable => Ok(pool),
        Some(_) => Err(rejected(format!(
            "{member} still responds; power it off, and wait until it is offline"
        ))),
        None => Err(rejected(format!(
            "{member} is not a cluster member of {name}; see `dujiang get pools`"
        ))),
    }
}

struct FenceWorkflow;

impl Workflow for FenceWorkflow {
    type Params = FenceMember;
    type Step = ();
    type State = ();

    const STEPS: &'static [Step<()>] = &[Step::new((), "fence")];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = Some(Action::OperationsCreate);

    fn locks(_: &ResourceCache, params: &FenceMember) -> Vec<Lock> {
        vec![Lock::hold(PoolSpec::PLURAL, &params.pool)]
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &FenceMember) -> ApiResult<Admission> {
        let fenced = pool_to_fence(&ctx.cluster, params).await?;

        let FenceMember { pool, member } = params;
        Ok(Admission::new(if fenced.status.shared_storage {
            format!(
                "confirm that {member} of pool {pool} is powered off, and restart its machines on other hosts; if it is not off, two hosts write to each disk and destroy it"
            )
        } else {
            format!(
                "confirm that {member} of pool {pool} is powered off; if it is not, its machines can run twice"
            )
        }))
    }

    async fn run(
        ctx: &mut Context,
        params: &FenceMember,
        (): (),
        _: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        let mut pool = pool_to_fence(&ctx.cluster, params).await?;
        pool.status
            .members
            .insert(params.member.clone(), PoolMemberState::Fenced);
        ctx.txn.save(&pool)?;
        Ok(Progress::Done)
    }
}
