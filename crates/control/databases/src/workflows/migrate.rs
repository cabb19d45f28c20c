//! The `migrate` workflow: applies an application's pending migrations to a unit, each in its own transaction.

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_api::unit::migration::{Migration, MigrationSetSpec};
use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{
    Admission, Context, Execution, Lock, Workflow, recorded, wait,
};
use dujiang_database::command::Command;
use dujiang_database::operation::{MigrateDatabase, MigrationPlan};
use dujiang_database::schema::{SchemaDrift, checksum};
use dujiang_types::validation::join;
use dujiang_workflow::{Progress, Step};

use super::locks;
use super::steps::{COPY_TIMEOUT_S, change_approval, check_unlinked};
use crate::agents::{self, Poll};
use crate::applied::{self, Checksums};

/// The largest lock timeout that a migration may request, in milliseconds. The limit is low because requests queue
/// behind a migration that waits for a lock, and the SDK fails them after two seconds.
const LOCK_TIMEOUT_MS_MAX: u32 = 10_000;
/// The number of characters of a migration's SQL that the operation's evidence quotes. The audit log has the complete
/// SQL.
const EXCERPT_CHARS: usize = 200;

#[derive(Debug, Clone, Copy)]
pub(super) enum MigrateStep {
    Preflight,
    Apply,
}

pub(super) struct MigrateWorkflow;

impl Workflow for MigrateWorkflow {
    type Params = MigrateDatabase;
    type Step = MigrateStep;
    /// The version numbers of the migrations that the unit has yet to apply; `None` until the preflight has determined
    /// them.
    type State = Option<Vec<i64>>;

    // A failure or a cancellation keeps the migrations that are complete.
    const STEPS: &'static [Step<MigrateStep>] = &[
        Step::new(MigrateStep::Preflight, "preflight").timeout_s(60),
        Step::new(MigrateStep::Apply, "apply").timeout_s(COPY_TIMEOUT_S),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    fn locks(_: &ResourceCache, params: &MigrateDatabase) -> Vec<Lock> {
        vec![locks::change(params.database.as_str())]
    }

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        MigrateDatabase { database, plan }: &MigrateDatabase,
    ) -> ApiResult<Admission> {
        ctx.cluster.require::<UnitSpec>(database.as_str()).await?;
        let summary = format!("{database}: {}", describe(&ctx.cluster, plan).await?);
        Ok(Admission::new(summary).approval(change_approval(&ctx.cluster)))
    }

    async fn dry_run(cluster: &Cluster, params: &MigrateDatabase) -> ApiResult<Vec<String>> {
        let unit = cluster
            .require::<UnitSpec>(params.database.as_str())
            .await?;
        pending(cluster, &unit, &params.plan).await?;
        Ok(Vec::new())
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &MigrateDatabase,
        step: MigrateStep,
        operation: &mut Operation,
        state: &mut Option<Vec<i64>>,
    ) -> ApiResult<Progress> {
        let unit = ctx
            .cluster
            .require::<UnitSpec>(params.database.as_str())
            .await?;
        match step {
            MigrateStep::Preflight => {
                let (versions, checksums) = pending(&ctx.cluster, &unit, &params.plan).await?;
                ctx.txn = applied::record(&ctx.cluster, &unit, &checksums)?;
                *state = Some(versions);
                Ok(Progress::Done)
            }
            MigrateStep::Apply => apply_next(ctx, params, &unit, operation, recorded(state)?).await,
        }
    }
}

/// Returns the migrations of the plan's application. Fails if the `MigrationSet` has changed since the plan was made.
async fn migrations(cluster: &Cluster, plan: &MigrationPlan) -> ApiResult<Vec<Migration>> {
    let set = cluster
        .require::<MigrationSetSpec>(plan.application.as_str())
        .await?;
    if set.metadata.revision != plan.revision {
        return Err(rejected(format!(
            "the migrations of {} have changed since the request; start again",
            plan.application
        )));
    }

    Ok(set.spec.migrations)
}

/// Checks a schema migration plan's lock timeout, and that the application's `MigrationSet` has not changed since the
/// plan was made. Returns a one-line summary for the approver.
pub(super) async fn describe(cluster: &Cluster, plan: &MigrationPlan) -> ApiResult<String> {
    if !(1..=LOCK_TIMEOUT_MS_MAX).contains(&plan.lock_timeout_ms) {
        return Err(ApiError::invalid(format!(
            "lock_timeout_ms: must be between 1 and {LOCK_TIMEOUT_MS_MAX}"
        )));
    }

    let last = migrations(cluster, plan)
        .await?
        .last()
        .map_or(0, |migration| migration.version);
    let name = &plan.application;
    Ok(format!(
        "migrate to version {last}; `dujiang get migrationset {name} -o yaml` shows the SQL"
    ))
}

/// Returns the migration versions that a unit has yet to apply, and the checksums of the applied migrations. Fails if
/// an applied migration was edited, or a pending migration is out of order.
pub(super) async fn pending(
    cluster: &Cluster,
    unit: &Unit,
    plan: &MigrationPlan,
) -> ApiResult<(Vec<i64>, Checksums)> {
    let name = unit.id();
    check_unlinked(unit)?;
    if unit.spec.application != plan.application {
        return Err(rejected(format!(
            "{name} belongs to {}",
            unit.spec.application
        )));
    }

    let state = agents::call(cluster, unit, &unit.status.home, Command::InspectSchema).await?;
    let SchemaDrift {
        version,
        pending,
        edited,
        ..
    } = SchemaDrift::of(&state, &migrations(cluster, plan).await?);

    if !edited.is_empty() {
        let edited = join(edited);
        return Err(rejected(format!(
            "migration {edited} was edited after {name} applied it; restore its text, and put the change in a new migration"
        )));
    }

    match (pending.first(), version) {
        (Some(first), Some(last)) if *first < last => Err(rejected(format!(
            "{name} has applied migration {last}, so {first} is out of order; renumber it"
        ))),
        _ => Ok((pending, state.applied)),
    }
}

/// Starts or polls the first migration whose version is in `remaining`.
async fn apply_next(
    ctx: &mut Context,
    MigrateDatabase { database, plan }: &MigrateDatabase,
    unit: &Unit,
    operation: &mut Operation,
    remaining: &mut Vec<i64>,
) -> ApiResult<Progress> {
    let cluster = &ctx.cluster;
    let next = migrations(cluster, plan)
        .await?
        .into_iter()
        .find(|migration| remaining.contains(&migration.version));
    let Some(migration) = next else {
        operation
            .status
            .log("migrated", "no migration is pending", ctx.cluster.now());
        return Ok(Progress::Done);
    };

    if unit.status.phase != Phase::Serving {
        return Ok(wait(
            operation,
            format!("{database} is {}", unit.status.phase),
            ctx.cluster.now(),
        ));
    }

    let version = migration.version;
    let sum = checksum(&migration);
    let excerpt: String = migration
        .sql
        .split_whitespace()
        .flat_map(|word| word.chars().chain([' ']))
        .take(EXCERPT_CHARS)
        .collect();
    let command = Command::Migrate {
        migration,
        lock_timeout_ms: plan.lock_timeout_ms,
    };

    let label = format!("migration {version} in epoch {}", unit.status.epoch);

    match agents::poll::<()>(
        cluster,
        operation,
        &label,
        (unit, &unit.status.home),
        command,
    )
    .await?
    {
        Poll::Done(()) => {
            let mut checksums = applied::read(&cluster.cache.reader(), unit)?;
            checksums.insert(version, sum.clone());
            ctx.txn = applied::record(cluster, unit, &checksums)?;

            remaining.retain(|pending| *pending != version);
            operation.status.log(
                "applied",
                format!("migration {version}, SHA-256 {sum}: {}", excerpt.trim_end()),
                ctx.cluster.now(),
            );
        }
        Poll::Running => {}
        Poll::Unreachable(cause) => return Ok(wait(operation, cause, ctx.cluster.now())),
    }

    Ok(Progress::Waiting)
}
