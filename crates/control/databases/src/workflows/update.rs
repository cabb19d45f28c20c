//! The `update-database` workflow: changes parameters or the minor version, and restarts the replicas that need it.
//!
//! Only standbys are restarted, one at a time. The primary first becomes one through a planned move, and moves back
//! afterwards. Each attempt derives the next action from the agents' reports, so a failover merely changes the order.

use dujiang_access::Action;
use dujiang_api::operation::{Move, Operation, OperationSpec};
use dujiang_api::report::ReplicaState;
use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_api::validation::join;
use dujiang_api::{DcId, FieldErrors, UnitId, parameters};
use dujiang_apiserver::caller::Caller;
use dujiang_apiserver::error::{ApiError, ApiResult};
use dujiang_apiserver::operations::{Admission, Context, Execution, Workflow, child_operation};
use dujiang_apiserver::state::App;
use dujiang_cluster::unit_state::ObservedState;
use dujiang_database::command::Command;
use dujiang_database::operation::{DatabaseChange, UpdateDatabase};
use dujiang_database::report::DatabaseView;
use dujiang_unit::controller::{check_standby_restart, move_rejection};
use dujiang_workflow::{Progress, Step};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::steps::{CALL_INTERVAL, EXCLUSIVE, change_approval, check_exclusive, stored, wait};
use crate::agents::{self, rejected};

/// Two moves are needed. More mean that they keep failing.
const MOVES_MAX: usize = 6;

#[derive(Debug, Clone, Copy)]
pub(super) enum UpdateStep {
    Preflight,
    Apply,
    Restart,
}

/// The operation's result.
#[derive(Debug, Serialize, Deserialize)]
struct UpdateProgress {
    /// The home before the update.
    home: DcId,
    /// The moves that the update has started.
    moves: Vec<String>,
}

/// The next action of a rolling restart.
enum RollingAction {
    Wait(String),
    Restart(DcId),
    Move(DcId),
    Finish,
}

pub(super) struct UpdateWorkflow;

impl Workflow for UpdateWorkflow {
    type Params = UpdateDatabase;
    type Step = UpdateStep;

    // A cancellation keeps the new settings, and leaves the remaining restarts pending.
    const STEPS: &'static [Step<UpdateStep>] = &[
        Step::new(UpdateStep::Preflight, "preflight").timeout_s(60),
        Step::new(UpdateStep::Apply, "apply").timeout_s(60),
        Step::new(UpdateStep::Restart, "restart").timeout_s(1800),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        UpdateDatabase { database, change }: &UpdateDatabase,
    ) -> ApiResult<Admission> {
        validate(change)?;
        check_exclusive(&ctx.app, database, EXCLUSIVE, None)?;
        ctx.app.require::<UnitSpec>(database.as_str()).await?;
        Ok(Admission::new(format!("{database}: {change}")).approval(change_approval(&ctx.app)))
    }

    async fn dry_run(app: &App, params: &UpdateDatabase) -> ApiResult<Vec<String>> {
        let unit = app.require::<UnitSpec>(params.database.as_str()).await?;
        preflight(app, &unit, &params.change).await?;
        Ok(Vec::new())
    }

    async fn run(
        ctx: &mut Context,
        UpdateDatabase { database, change }: &UpdateDatabase,
        step: UpdateStep,
        operation: &mut Operation,
    ) -> ApiResult<Progress> {
        match step {
            UpdateStep::Preflight => {
                check_exclusive(&ctx.app, database, EXCLUSIVE, Some(operation))?;
                preflight(
                    &ctx.app,
                    &ctx.app.require::<UnitSpec>(database.as_str()).await?,
                    change,
                )
                .await?;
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
                operation.status.result = Some(json!(UpdateProgress {
                    home: unit.status.home,
                    moves: Vec::new()
                }));
            }
            UpdateStep::Restart => return restart(ctx, database, operation).await,
        }
        Ok(Progress::Done)
    }
}

/// Checks the syntax of a change.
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

/// Checks that every replica's agent is reachable and has the requested version.
pub(super) async fn preflight(app: &App, unit: &Unit, change: &DatabaseChange) -> ApiResult<()> {
    let name = unit.id();
    let view = agents::view(app, unit);
    if let Some(dc) = unit
        .spec
        .replicas
        .iter()
        .find(|dc| !view.replicas.contains_key(dc))
    {
        return Err(rejected(format!(
            "the replica of {name} in {dc} is unreachable; see `dujiang status`"
        )));
    }

    let Some(version) = &change.version else {
        return Ok(());
    };

    let running = view
        .replicas
        .get(&view.home)
        .and_then(|report| report.version.as_deref());
    let running =
        running.ok_or_else(|| rejected(format!("the primary of {name} does not respond")))?;

    if parameters::major_version(running) != parameters::major_version(version) {
        return Err(rejected(format!(
            "{name} runs PostgreSQL {running}, so this needs the workflow upgrade-database"
        )));
    }

    if unit.spec.replicas.len() == 1 {
        return Err(rejected(no_standby(unit)));
    }

    check_installed(app, unit, version).await
}

/// Fails unless the hosts of all replicas have a release of PostgreSQL.
pub(super) async fn check_installed(app: &App, unit: &Unit, version: &str) -> ApiResult<()> {
    let name = unit.id();
    for dc in &unit.spec.replicas {
        let installed: Vec<String> = agents::call(app, unit, dc, Command::ListVersions).await?;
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

async fn restart(ctx: &mut Context, id: &UnitId, operation: &mut Operation) -> ApiResult<Progress> {
    let mut progress: UpdateProgress = stored(operation)?;
    let app = &ctx.app;
    if !ctx.active_on(id).is_empty() {
        return Ok(Progress::Waiting);
    }

    let unit = app.require::<UnitSpec>(id.as_str()).await?;
    let view = agents::view(app, &unit);
    match next_action(app, &unit, &view, &progress.home)? {
        RollingAction::Wait(reason) => Ok(wait(operation, reason, ctx.app.now())),
        RollingAction::Restart(dc) => {
            let reason = format!(
                "the standby in {dc} restarts for {}",
                join(&view.replicas[&dc].pending_restart)
            );

            // The replica is briefly unavailable if it is restarting already.
            agents::try_call::<()>(app, &unit, &dc, Command::Restart).await?;
            ctx.retry_after = Some(CALL_INTERVAL);
            Ok(wait(operation, reason, ctx.app.now()))
        }
        RollingAction::Move(_) if progress.moves.len() >= MOVES_MAX => Err(rejected(format!(
            "the moves keep failing; see {}",
            join(progress.moves)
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
                ctx.app.now(),
            );
            ctx.txn.save(&child)?;
            progress.moves.push(child.name().to_owned());
            operation.status.result = Some(json!(progress));
            operation.status.log("moving", reason, ctx.app.now());

            Ok(Progress::Waiting)
        }
        RollingAction::Finish => {
            let version = view.replicas[&view.home]
                .version
                .as_deref()
                .unwrap_or_default();
            let reason = format!("all replicas run PostgreSQL {version} with the current settings");
            operation.status.log("updated", reason, ctx.app.now());
            Ok(Progress::Done)
        }
    }
}

fn next_action(
    app: &App,
    unit: &Unit,
    view: &DatabaseView,
    original_home: &DcId,
) -> ApiResult<RollingAction> {
    let observed = ObservedState::of(app, unit);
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
                error.map(|error| format!(": {error}")).unwrap_or_default()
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

    let first = standbys.first().ok_or_else(|| rejected(no_standby(unit)))?;
    match standbys
        .iter()
        .find(|to| move_rejection(&state, to).is_none())
    {
        Some(&to) => Ok(RollingAction::Move(to.clone())),
        None => wait(format!(
            "a move to {first} fails the rule {}",
            join(move_rejection(&state, first).map(|rejection| rejection.rule))
        )),
    }
}
