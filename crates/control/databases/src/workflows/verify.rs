//! The `verify-backup` workflow: a test restore, which runs the steps of a restore up to the application's check, and
//! `pg_amcheck` on the restored copy.

use std::collections::BTreeMap;

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_api::unit::Unit;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow};
use dujiang_database::command::Command;
use dujiang_database::operation::VerifyBackup;
use dujiang_database::reconciliation::Purpose;
use dujiang_database::report::VERIFICATION_COPY;
use dujiang_types::UnitId;
use dujiang_types::scope::name_of;
use dujiang_types::validation::join;
use dujiang_workflow::{Progress, Step};

use super::locks::TEST_RESTORE;
use super::restore_steps::{
    Attempt, Job, LaterMigrations, Request, RestoreState, decode, delete_copies, owners,
    undo_restore,
};
use super::steps::{COPY_TIMEOUT_S, require_repository};
use crate::agents;
use crate::lineage;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VerifyStep {
    Plan,
    Restore,
    Open,
    CheckIntegrity,
    Prepare,
    Reconcile,
    Check,
    Discard,
    /// The last step of a test restore. It verifies all backups and the whole WAL archive, and marks the restored
    /// backups as verified in the repository.
    Record,
}

pub(super) struct VerifyWorkflow;

impl Workflow for VerifyWorkflow {
    type Params = VerifyBackup;
    type Step = VerifyStep;
    type State = Option<RestoreState>;

    const STEPS: &'static [Step<VerifyStep>] = &[
        Step::new(VerifyStep::Plan, "plan").timeout_s(3600),
        Step::new(VerifyStep::Restore, "restore").timeout_s(COPY_TIMEOUT_S),
        Step::new(VerifyStep::Open, "open").timeout_s(3600),
        Step::new(VerifyStep::CheckIntegrity, "check-integrity").timeout_s(COPY_TIMEOUT_S),
        Step::new(VerifyStep::Prepare, "prepare").timeout_s(COPY_TIMEOUT_S),
        Step::new(VerifyStep::Reconcile, "reconcile").timeout_s(COPY_TIMEOUT_S),
        Step::new(VerifyStep::Check, "check").timeout_s(COPY_TIMEOUT_S),
        Step::new(VerifyStep::Discard, "discard").timeout_s(3600),
        Step::new(VerifyStep::Record, "record").timeout_s(COPY_TIMEOUT_S),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    fn locks(cache: &ResourceCache, params: &VerifyBackup) -> Vec<Lock> {
        let Some(unit) = cache.units.get(&params.database) else {
            return Vec::new();
        };

        tested_with(cache, unit)
            .keys()
            .map(|id| Lock::exclusive(TEST_RESTORE, id.as_str()).checked_at_start())
            .collect()
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &VerifyBackup) -> ApiResult<Admission> {
        let request = validate(&ctx.cluster, &params.database).await?;
        let units = join(request.units.keys());
        Ok(Admission::harmless(format!("test restore of {units}")))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &VerifyBackup,
        step: VerifyStep,
        operation: &mut Operation,
        state: &mut Option<RestoreState>,
    ) -> ApiResult<Progress> {
        if step != VerifyStep::Plan
            && cancel_if_changed(&mut Attempt::resume(ctx, operation, state)?)?
        {
            return Ok(Progress::Waiting);
        }

        match step {
            VerifyStep::Plan => Box::pin(plan(ctx, params, operation, state)).await,
            VerifyStep::Restore => {
                Box::pin(Attempt::resume(ctx, operation, state)?.restore()).await
            }
            VerifyStep::Open => Box::pin(Attempt::resume(ctx, operation, state)?.open()).await,
            VerifyStep::CheckIntegrity => {
                Box::pin(Attempt::resume(ctx, operation, state)?.check_integrity()).await
            }
            VerifyStep::Prepare => {
                Box::pin(Attempt::resume(ctx, operation, state)?.prepare(LaterMigrations::Skip))
                    .await
            }
            VerifyStep::Reconcile => {
                Box::pin(Attempt::resume(ctx, operation, state)?.reconcile()).await
            }
            VerifyStep::Check => Box::pin(Attempt::resume(ctx, operation, state)?.check()).await,
            VerifyStep::Discard => {
                Ok(Box::pin(Attempt::resume(ctx, operation, state)?.discard()).await)
            }
            VerifyStep::Record => {
                Box::pin(mark_verified(&mut Attempt::resume(ctx, operation, state)?)).await
            }
        }
    }

    async fn undo(
        ctx: &mut Context,
        _: &VerifyBackup,
        step: VerifyStep,
        state: &Self::State,
    ) -> ApiResult<()> {
        if let (VerifyStep::Restore, Some(restore)) = (step, state) {
            Box::pin(undo_restore(ctx, restore)).await;
        }
        Ok(())
    }
}

/// Returns the units that a test restore of `unit` covers: all of the application's units with slots if the application
/// has a reconcile hook, and otherwise only `unit`. Empty for a unit without slots.
pub(crate) fn tested_with(cache: &ResourceCache, unit: &Unit) -> BTreeMap<UnitId, Unit> {
    let application = &unit.spec.application;
    let is_reconciled = cache
        .applications
        .get(application)
        .and_then(|resource| resource.spec.hooks.as_ref())
        .is_some_and(|hooks| hooks.reconcile.is_some());

    match UnitId::new(unit.id()) {
        Ok(id) if !unit.spec.slots.is_empty() => {
            if is_reconciled {
                owners(cache, application)
            } else {
                BTreeMap::from([(id, unit.clone())])
            }
        }
        _ => BTreeMap::new(),
    }
}

async fn validate(cluster: &Cluster, id: &UnitId) -> ApiResult<Request> {
    let unit = require_repository(cluster, id).await?;
    let cache = cluster.unguarded_snapshot();
    let units = tested_with(&cache, &unit);
    if units.is_empty() {
        return Err(rejected(format!(
            "{} has no slots; test the unit that serves them",
            unit.name()
        )));
    }

    Ok(Request {
        lineage: lineage::of(&cache, &unit.spec.application),
        application: unit.spec.application,
        purpose: Purpose::Test,
        time: None,
        reads_replaced: false,
        masking: None,
        units,
        live: Vec::new(),
    })
}

/// Returns a unit that was split, upgraded or restored during a test restore, if any. The test's copy no longer
/// represents such a unit, so a failure of the test would say nothing about the backups.
fn changed_unit(attempt: &Attempt<'_>) -> ApiResult<Option<Unit>> {
    let cache = attempt.ctx.cluster.unguarded_snapshot();
    for (id, restored) in &attempt.restore.units {
        let unit = attempt.unit(id)?;
        let is_replaced = !unit.status.awaits_restore
            && lineage::current(&cache, &unit).id() != restored.source.database;
        if is_replaced || unit.spec.slots != restored.source.slots {
            return Ok(Some(unit));
        }
    }

    Ok(None)
}

/// Deletes the restored copies that an earlier test restore of these units has left on hosts that were unreachable
/// then. Failures are ignored.
async fn delete_leftovers(cluster: &Cluster, units: &BTreeMap<UnitId, Unit>) {
    let mut replicas = Vec::new();
    for (id, unit) in units {
        for (dc, copy) in agents::view(cluster, unit).copies() {
            if copy.name == VERIFICATION_COPY {
                replicas.push((id.clone(), dc.clone()));
            }
        }
    }

    delete_copies(cluster, &replicas, VERIFICATION_COPY).await;
}

async fn mark_verified(attempt: &mut Attempt<'_>) -> ApiResult<Progress> {
    let mut jobs = Vec::new();
    for (id, restored) in &attempt.restore.units {
        let backup = restored.copy.as_ref().and_then(|copy| copy.backup.clone());
        let command = Command::MarkVerified {
            backup: backup.unwrap_or_default(),
        };
        jobs.push(Job::on_primary(id, &attempt.unit(id)?, command)?);
    }

    let Some(outcomes) = attempt.run_jobs(&jobs).await? else {
        return Ok(Progress::Waiting);
    };

    let mut findings = Vec::new();
    for (id, outcome) in attempt.restore.units.keys().zip(outcomes) {
        let damage: Vec<String> = decode(outcome)?;
        let name = name_of(id.as_str());
        findings.extend(damage.iter().map(|cause| format!("{name}: {cause}")));
    }
    if findings.is_empty() {
        return Ok(Progress::Done);
    }

    Err(rejected(format!(
        "the test restore has succeeded, but the repository is damaged: {}; follow the runbook BackupDamaged",
        findings.join("; ")
    )))
}

async fn plan(
    ctx: &mut Context,
    params: &VerifyBackup,
    operation: &mut Operation,
    state: &mut Option<RestoreState>,
) -> ApiResult<Progress> {
    let request = validate(&ctx.cluster, &params.database).await?;
    Box::pin(delete_leftovers(&ctx.cluster, &request.units)).await;
    Box::pin(request.plan(ctx, operation, VERIFICATION_COPY.to_owned(), state)).await
}

/// Cancels the test if one of its units has changed. Returns whether the test is cancelled.
fn cancel_if_changed(attempt: &mut Attempt<'_>) -> ApiResult<bool> {
    let Some(unit) = changed_unit(attempt)? else {
        return Ok(false);
    };

    let reason = format!(
        "{} was split, upgraded or restored during the test; repeat it",
        unit.name()
    );
    let status = &mut attempt.operation.status;
    status.abort.get_or_insert(reason);
    status
        .cancelled_by
        .get_or_insert_with(|| "controller".to_owned());
    Ok(true)
}
