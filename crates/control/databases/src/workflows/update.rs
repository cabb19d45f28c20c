//! The `update-database` workflow: changes a unit's parameters or minor version, and restarts the replicas that need a
//! restart.
//!
//! Only standbys are restarted, one at a time. The primary first becomes a standby through a planned move, and the unit
//! moves back afterwards. Each attempt derives the next action from the agents' reports, so a failover only changes the
//! order.
//!
//! For example, unit-1 has its primary in chengdu-1. The standbys in guiyang-1 and chengdu-2 restart in turn. Then
//! unit-1 moves to chengdu-2, the replica in chengdu-1 restarts, and unit-1 moves back.
//!
//! A release with another collation library is refused, unless the change allows a reindex. The first move is then part
//! of a `reindex-database` operation.

use dujiang_access::Action;
use dujiang_api::operation::{Move, Operation, OperationSpec};
use dujiang_api::postgres::dependency::{DataDependency, DependencyKind};
use dujiang_api::postgres::extensions::PGAUDIT;
use dujiang_api::postgres::parameters;
use dujiang_api::protocol::report::ReplicaState;
use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{
    Admission, Context, Execution, Lock, Workflow, child_operation, recorded, wait,
};
use dujiang_database::command::Command;
use dujiang_database::operation::{DatabaseChange, ReindexDatabase, UpdateDatabase};
use dujiang_database::report::DatabaseView;
use dujiang_types::validation::join;
use dujiang_types::{DcId, FieldErrors, UnitId};
use dujiang_unit::controller::{check_standby_restart, move_rejection};
use dujiang_workflow::{Progress, Step};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::locks;
use super::reindex::closed_move_rejection;
use super::steps::{CALL_INTERVAL, change_approval, wait_if_unresponsive};
use crate::agents;
use crate::dependencies::{check_extension, reported};

/// The number of moves after which an update gives up. An update needs two moves, so more mean that the moves keep
/// failing.
const MOVES_MAX: usize = 6;

#[derive(Debug, Clone, Copy)]
pub(super) enum UpdateStep {
    Preflight,
    Apply,
    Restart,
}

/// The progress of an `update-database` operation, stored as the operation's result.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct UpdateProgress {
    /// The data center of the unit's primary before the update. The unit is moved back there after its replicas have
    /// restarted.
    home: DcId,
    /// The names of the `move` operations that the update has started so that the primary's replica can restart as a
    /// standby. At most [`MOVES_MAX`] are started.
    moves: Vec<String>,
    /// The id of the `reindex-database` operation that the update has started, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reindex: Option<String>,
}

/// What an `update-database` operation does next to restart a unit's replicas one at a time: wait, restart a standby,
/// move the primary with or without a reindex, or finish.
enum RollingAction {
    Wait(String),
    Restart(DcId),
    Move(DcId),
    MoveAndReindex(DcId),
    Finish,
}

pub(super) struct UpdateWorkflow;

impl Workflow for UpdateWorkflow {
    type Params = UpdateDatabase;
    type Step = UpdateStep;
    type State = Option<UpdateProgress>;

    // A cancellation keeps the new settings, and leaves the remaining restarts pending.
    const STEPS: &'static [Step<UpdateStep>] = &[
        Step::new(UpdateStep::Preflight, "preflight").timeout_s(360),
        Step::new(UpdateStep::Apply, "apply").timeout_s(60),
        Step::new(UpdateStep::Restart, "restart").timeout_s(1800),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    fn locks(_: &ResourceCache, params: &UpdateDatabase) -> Vec<Lock> {
        vec![locks::change(params.database.as_str())]
    }

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        UpdateDatabase { database, change }: &UpdateDatabase,
    ) -> ApiResult<Admission> {
        validate(change)?;
        ctx.cluster.require::<UnitSpec>(database.as_str()).await?;
        Ok(Admission::new(format!("{database}: {change}")).approval(change_approval(&ctx.cluster)))
    }

    async fn dry_run(cluster: &Cluster, params: &UpdateDatabase) -> ApiResult<Vec<String>> {
        let unit = cluster
            .require::<UnitSpec>(params.database.as_str())
            .await?;
        preflight(cluster, &unit, &params.change).await?;
        Ok(Vec::new())
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        UpdateDatabase { database, change }: &UpdateDatabase,
        step: UpdateStep,
        operation: &mut Operation,
        state: &mut Option<UpdateProgress>,
    ) -> ApiResult<Progress> {
        match step {
            UpdateStep::Preflight => {
                let unit = ctx.cluster.require::<UnitSpec>(database.as_str()).await?;
                let checked = preflight(&ctx.cluster, &unit, change).await;
                if let Err(error) = checked {
                    return wait_if_unresponsive(ctx, operation, error);
                }
            }
            UpdateStep::Apply => {
                let mut unit = ctx.lock_unit(database).await?;
                let before = unit.spec.parameters.clone();
                unit.spec
                    .parameters
                    .retain(|name, _| !change.reset.contains(name));
                unit.spec.parameters.extend(change.set.clone());
                unit.metadata.generation += u64::from(unit.spec.parameters != before);
                unit.status.version = change.version.clone().or(unit.status.version);
                ctx.txn.save(&unit)?;
                *state = Some(UpdateProgress {
                    home: unit.status.home,
                    moves: Vec::new(),
                    reindex: None,
                });
            }
            UpdateStep::Restart => {
                return restart(ctx, database, change, operation, recorded(state)?).await;
            }
        }
        Ok(Progress::Done)
    }
}

/// Checks a requested change of PostgreSQL parameters or of the minor version for invalid names and values, without
/// looking at any unit.
pub(super) fn validate(change: &DatabaseChange) -> ApiResult<()> {
    let mut errors = FieldErrors::default();
    parameters::validate("set", &change.set, &mut errors);
    for name in &change.reset {
        errors.check(&format!("reset.{name}"), parameters::check_name(name));
    }
    if let Some(version) = &change.version {
        errors.check("version", parameters::major_version(version).map(drop));
    }

    if errors.0.is_empty() {
        Ok(())
    } else {
        Err(ApiError::from(errors.0))
    }
}

/// Checks that a change of parameters or of the minor version can be applied to the unit: every replica must report. A
/// new version must also have the same major version, be installed on all hosts, and match the data's collations and
/// extensions, and the unit needs a standby.
pub(super) async fn preflight(
    cluster: &Cluster,
    unit: &Unit,
    change: &DatabaseChange,
) -> ApiResult<()> {
    let name = unit.id();
    let view = agents::view(cluster, unit);
    if let Some(dc) = unit
        .spec
        .replicas
        .iter()
        .find(|dc| !view.replicas.contains_key(dc))
    {
        return Err(agents::unresponsive(format!(
            "the replica of {name} in {dc} is unreachable; see `dujiang status`"
        )));
    }

    if change.set.contains_key(parameters::PGAUDIT_LOG) {
        check_extension(cluster, unit, PGAUDIT)?;
    }

    let Some(version) = &change.version else {
        return Ok(());
    };

    let running = view
        .replicas
        .get(&view.home)
        .and_then(|report| report.version.as_deref());
    let running = running
        .ok_or_else(|| agents::unresponsive(format!("the primary of {name} does not respond")))?;

    if parameters::major_version(running) != parameters::major_version(version) {
        return Err(rejected(format!(
            "{name} runs PostgreSQL {running}, so this needs the workflow upgrade-database"
        )));
    }

    if unit.spec.replicas.len() == 1 {
        return Err(rejected(no_standby(unit)));
    }

    check_installed(cluster, unit, version).await?;
    Box::pin(check_dependencies(cluster, unit, version, change.reindex)).await
}

/// Fails if a host's build of PostgreSQL `version` has another version of a collation or an extension than the unit's
/// data. With `may_reindex`, a different collation is allowed.
async fn check_dependencies(
    cluster: &Cluster,
    unit: &Unit,
    version: &str,
    may_reindex: bool,
) -> ApiResult<()> {
    let primary = reported(&ObservedState::of(cluster, unit), &unit.status.home).to_vec();

    // A standby that is down cannot be asked, and the update may be its remedy. It is compared before any move to it.
    let mut running = agents::view(cluster, unit).replicas;
    running.retain(|_, report| report.version.is_some());
    let mut probes = Vec::new();
    for dc in running.keys() {
        let command = Command::ProbeDependencies {
            version: version.to_owned(),
        };
        let probe = agents::call::<Vec<DataDependency>>(cluster, unit, dc, command);
        probes.push(Box::pin(probe));
    }

    let name = unit.name();
    for (dc, provided) in running.keys().zip(join_all(probes).await) {
        for change in DataDependency::changes(&primary, &provided?) {
            if change.kind != DependencyKind::Collation {
                return Err(rejected(format!(
                    "with PostgreSQL {version} in {dc}, {change}; install a build that matches the data of {name}"
                )));
            }
            if !may_reindex {
                return Err(rejected(format!(
                    "with PostgreSQL {version} in {dc}, {change}, so the indexes of {name} would miss rows; install a build with the same library, or add --reindex, which closes the unit while its indexes are rebuilt"
                )));
            }
        }
    }

    Ok(())
}

/// Fails unless the PostgreSQL release `version` is installed on the hosts of all the unit's replicas.
pub(super) async fn check_installed(
    cluster: &Cluster,
    unit: &Unit,
    version: &str,
) -> ApiResult<()> {
    let name = unit.id();
    let mut calls = Vec::new();
    for dc in &unit.spec.replicas {
        let call = agents::call::<Vec<String>>(cluster, unit, dc, Command::ListVersions);
        calls.push(Box::pin(call));
    }

    for (dc, installed) in unit.spec.replicas.iter().zip(join_all(calls).await) {
        let installed = installed?;
        if !installed.iter().any(|candidate| candidate == version) {
            let found = join(installed);
            return Err(rejected(format!(
                "the host of {name} in {dc} lacks PostgreSQL {version}; it has {found}"
            )));
        }
    }

    Ok(())
}

fn no_standby(unit: &Unit) -> String {
    format!(
        "{} has no standby to take over during the restart; add a replica",
        unit.name()
    )
}

async fn restart(
    ctx: &mut Context,
    id: &UnitId,
    change: &DatabaseChange,
    operation: &mut Operation,
    progress: &mut UpdateProgress,
) -> ApiResult<Progress> {
    let cluster = &ctx.cluster;
    if !ctx.active_on(id).is_empty() || is_reindexing(cluster, progress).await? {
        return Ok(Progress::Waiting);
    }

    let unit = cluster.require::<UnitSpec>(id.as_str()).await?;
    let view = agents::view(cluster, &unit);
    let may_reindex = change.reindex && progress.reindex.is_none();
    match next_action(cluster, &unit, &view, &progress.home, may_reindex)? {
        RollingAction::Wait(reason) => Ok(wait(operation, reason, ctx.cluster.now())),
        RollingAction::Restart(dc) => {
            let reason = format!(
                "the standby in {dc} restarts for {}",
                join(&view.replicas[&dc].pending_restart)
            );

            // The replica is briefly unavailable if it is restarting already.
            agents::try_call::<()>(cluster, &unit, &dc, Command::Restart).await?;
            ctx.retry_after = Some(CALL_INTERVAL);
            Ok(wait(operation, reason, ctx.cluster.now()))
        }
        RollingAction::Move(_) if progress.moves.len() >= MOVES_MAX => Err(rejected(format!(
            "the moves keep failing; see {}",
            join(&progress.moves)
        ))),
        RollingAction::Move(to) => {
            let reason = format!("{id} moves to {to}");
            let child = child_operation(
                operation,
                OperationSpec::new(&Move {
                    unit: id.clone(),
                    to,
                }),
                &reason,
                ctx.cluster.now(),
            );
            ctx.txn.save(&child)?;
            progress.moves.push(child.name().to_owned());
            operation.status.log("moving", reason, ctx.cluster.now());

            Ok(Progress::Waiting)
        }
        RollingAction::MoveAndReindex(to) => {
            let reason = format!("{id} is closed, moves to {to}, and is reindexed");
            let spec = OperationSpec::new(&ReindexDatabase {
                database: id.clone(),
                to: Some(to),
            });
            let child = child_operation(operation, spec, &reason, ctx.cluster.now());
            ctx.txn.save(&child)?;
            progress.reindex = Some(child.id().to_owned());
            operation.status.log("moving", reason, ctx.cluster.now());

            Ok(Progress::Waiting)
        }
        RollingAction::Finish => {
            let version = view.replicas[&view.home]
                .version
                .as_deref()
                .unwrap_or_default();
            let reason = format!("all replicas run PostgreSQL {version} with the current settings");
            operation.status.log("updated", reason, ctx.cluster.now());
            Ok(Progress::Done)
        }
    }
}

/// Whether the update's `reindex-database` operation is still running. Fails if that operation has failed.
async fn is_reindexing(cluster: &Cluster, progress: &UpdateProgress) -> ApiResult<bool> {
    let Some(id) = &progress.reindex else {
        return Ok(false);
    };

    let child = cluster.require::<OperationSpec>(id).await?;
    if child.status.state.is_unsuccessful() {
        return Err(rejected(format!(
            "the reindex has not succeeded; see `dujiang operation watch {}`",
            child.name()
        )));
    }

    Ok(!child.status.state.is_finished())
}

fn next_action(
    cluster: &Cluster,
    unit: &Unit,
    view: &DatabaseView,
    original_home: &DcId,
    may_reindex: bool,
) -> ApiResult<RollingAction> {
    let observed = ObservedState::of(cluster, unit);
    let home = &unit.status.home;
    let state = observed.view(unit, None);
    let wait = |reason| Ok(RollingAction::Wait(reason));
    let is_current = |dc: &DcId| {
        view.replicas
            .get(dc)
            .is_some_and(|report| report.revision >= unit.metadata.revision)
    };
    if unit.status.phase != Phase::Serving || !unit.spec.replicas.iter().all(is_current) {
        return wait("every replica must report its settings".to_owned());
    }

    let is_pending = |dc: &DcId| {
        view.replicas
            .get(dc)
            .is_some_and(|report| !report.pending_restart.is_empty())
    };
    let is_running = |dc: &DcId| {
        let state = observed.fresh_report(dc).map(|report| &report.state);
        view.replicas[dc].version.is_some()
            && matches!(
                state,
                Some(ReplicaState::Following {
                    streaming: true,
                    ..
                })
            )
    };

    let mut standbys: Vec<&DcId> = unit.spec.replicas.iter().filter(|dc| *dc != home).collect();
    let region = |dc: &DcId| {
        unit.status
            .placement
            .get(dc)
            .map(|placement| &placement.region)
    };
    standbys.sort_by_key(|dc| (is_running(dc), region(dc) != region(home)));

    // A standby that is down comes first: the change may be its remedy, and the others must not stop meanwhile.
    if let Some(&dc) = standbys.iter().find(|dc| is_pending(dc) || !is_running(dc)) {
        if !is_pending(dc) {
            let error = observed
                .fresh_report(dc)
                .and_then(|report| report.error.as_ref());
            return wait(format!(
                "the standby in {dc} must stream again{}",
                error.map_or_default(|error| format!(": {error}"))
            ));
        }
        return check_standby_restart(&state, dc).map_or_else(
            |error| wait(error.to_string()),
            |()| Ok(RollingAction::Restart(dc.clone())),
        );
    }

    if !is_pending(home) {
        standbys.retain(|dc| *dc == original_home);
        if standbys.is_empty() {
            return Ok(RollingAction::Finish);
        }
    }

    choose_move(&observed, unit, &standbys, may_reindex)
}

/// Chooses how a rolling restart moves the primary: to the first of `standbys` that can take over. If no standby can,
/// the result is to wait, or to move with a reindex if `may_reindex` is set and the collation library is the only
/// obstacle.
fn choose_move(
    observed: &ObservedState,
    unit: &Unit,
    standbys: &[&DcId],
    may_reindex: bool,
) -> ApiResult<RollingAction> {
    let first = *standbys.first().ok_or_else(|| rejected(no_standby(unit)))?;
    let primary = reported(observed, &unit.status.home);

    // The rules for a move reject only what is known, and a restarted standby reports its libraries a moment later.
    let is_uninspected = |dc: &&DcId| reported(observed, dc).is_empty();
    if !primary.is_empty() && standbys.iter().any(is_uninspected) {
        let reason = "every replica must report its settings".to_owned();
        return Ok(RollingAction::Wait(reason));
    }

    let state = observed.view(unit, None);
    if let Some(&to) = standbys
        .iter()
        .find(|to| move_rejection(&state, to).is_none())
    {
        return Ok(RollingAction::Move(to.clone()));
    }

    let is_changed =
        |dc: &&DcId| !DataDependency::changes(primary, reported(observed, dc)).is_empty();
    let rejection = move_rejection(&state, first);
    if !standbys.iter().all(is_changed) {
        return Ok(RollingAction::Wait(format!(
            "a move to {first} fails the rule {}",
            join(rejection.map(|rejection| rejection.rule))
        )));
    }

    // Waiting does not change a library, but a standby that has just restarted may still have to rejoin the sync set.
    match (closed_move_rejection(observed, unit, first), may_reindex) {
        (None, true) => Ok(RollingAction::MoveAndReindex(first.clone())),
        (None, false) => Err(rejected(join(rejection))),
        (Some(obstacle), _) => Ok(RollingAction::Wait(obstacle.to_string())),
    }
}
