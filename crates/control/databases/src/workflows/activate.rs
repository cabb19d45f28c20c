//! The `activate-copy` workflow: replaces a unit's database by a copy, and reports what that discards.

use std::time::Duration;

use dujiang_access::Action;
use dujiang_api::operation::{Operation, OperationSpec, Params as _};
use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_api::{DcId, Epoch};
use dujiang_apiserver::caller::Caller;
use dujiang_apiserver::error::ApiResult;
use dujiang_apiserver::operations::{Admission, Context, Execution, Workflow};
use dujiang_apiserver::state::App;
use dujiang_cluster::unit_state::ObservedState;
use dujiang_database::discard::DiscardReport;
use dujiang_database::operation::{ActivateCopy, DeleteCopy};
use dujiang_database::report::{DatabaseCopy, REPLACED_COPY_PREFIX};
use dujiang_unit::controller::{activate, check_activation};
use dujiang_workflow::{Progress, Step};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::timeout;

use super::steps::{
    APPROVAL_TTL, CALL_INTERVAL, EXCLUSIVE, check_exclusive, check_unlinked, stored, wait,
};
use crate::agents::{self, rejected};
use crate::{discard, lineage};

/// The requester waits for the answer.
const ESTIMATE_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the final report is attempted.
const REPORT_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);

#[derive(Debug, Clone, Copy)]
pub(super) enum ActivateStep {
    Switch,
    Promote,
    Report,
}

/// The operation's result.
#[derive(Debug, Serialize, Deserialize)]
struct ActivationResult {
    epoch: Epoch,
    /// The former home.
    replaced_in: DcId,
    /// Absent if the replaced data cannot be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    discarded: Option<DiscardReport>,
}

pub(super) struct ActivateWorkflow;

impl Workflow for ActivateWorkflow {
    type Params = ActivateCopy;
    type Step = ActivateStep;

    // The first step commits together with its completion, so there is never anything to undo.
    const STEPS: &'static [Step<ActivateStep>] = &[
        Step::new(ActivateStep::Switch, "switch").timeout_s(60),
        Step::new(ActivateStep::Promote, "promote")
            .timeout_s(24 * 3600)
            .point_of_no_return(),
        Step::new(ActivateStep::Report, "report"),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    async fn admit(ctx: &mut Context, _: &Caller, params: &ActivateCopy) -> ApiResult<Admission> {
        let app = &ctx.app;
        let ActivateCopy {
            database,
            copy,
            dc,
            as_of,
        } = params;
        let unit = app.require::<UnitSpec>(database.as_str()).await?;
        preflight(app, &unit, params)?;

        let report = discard::report(
            app,
            &unit,
            (&unit.status.home, None),
            (dc, Some(copy)),
            *as_of,
        );
        let discarded = match timeout(ESTIMATE_TIMEOUT, report).await {
            Ok(Ok(report)) => format!("so far {report}"),
            Ok(Err(error)) => format!("they cannot be counted: {}", error.0.detail),
            Err(_) => "counting them timed out".to_owned(),
        };

        let summary = format!(
            "replace the database of {database} by the copy {copy} in {dc}, which discards all commits that the copy of {as_of:.0} lacks; {discarded}"
        );
        Ok(Admission::new(summary).approval(APPROVAL_TTL))
    }

    async fn run(
        ctx: &mut Context,
        params: &ActivateCopy,
        step: ActivateStep,
        operation: &mut Operation,
    ) -> ApiResult<Progress> {
        let unit = ctx
            .app
            .require::<UnitSpec>(params.database.as_str())
            .await?;
        match step {
            ActivateStep::Switch => {
                let copy = preflight(&ctx.app, &unit, params)?;
                switch(ctx, params, &copy, operation).await
            }
            _ if unit
                .status
                .supersedes(stored::<ActivationResult>(operation)?.epoch) =>
            {
                operation.status.fail(
                    "superseded",
                    "a later activation has replaced this one",
                    ctx.app.now(),
                );
                Ok(Progress::Waiting)
            }
            ActivateStep::Promote if unit.status.phase == Phase::Serving => {
                operation
                    .status
                    .log("serving", unit.status.reason, ctx.app.now());
                Ok(Progress::Done)
            }
            ActivateStep::Promote => {
                let error = ObservedState::of(&ctx.app, &unit)
                    .fresh_report(&params.dc)
                    .and_then(|report| report.error.clone());
                Ok(wait(
                    operation,
                    error.unwrap_or_else(|| {
                        "the copy is promoted, and the standbys clone it".to_owned()
                    }),
                    ctx.app.now(),
                ))
            }
            ActivateStep::Report => {
                ctx.retry_after = Some(CALL_INTERVAL);
                report(&ctx.app, &unit, params.as_of, operation).await
            }
        }
    }
}

/// Returns the copy. An unfinished activation does not conflict, because it may be stuck on a copy that is lost.
fn preflight(
    app: &App,
    unit: &Unit,
    ActivateCopy {
        database,
        copy,
        dc,
        as_of,
    }: &ActivateCopy,
) -> ApiResult<DatabaseCopy> {
    let conflicts: Vec<_> = EXCLUSIVE
        .iter()
        .copied()
        .filter(|kind| *kind != ActivateCopy::TYPE)
        .chain([DeleteCopy::TYPE])
        .collect();
    check_exclusive(app, database, &conflicts, None)?;
    check_unlinked(unit)?;

    if let Some(at) = unit
        .status
        .ownership
        .as_ref()
        .and_then(|ownership| ownership.changed_at)
        .filter(|at| as_of < at)
    {
        return Err(rejected(format!(
            "the slots of {database} changed at {at}, so the copy holds other slots; restore a later time"
        )));
    }

    check_activation(&ObservedState::of(app, unit).view(unit, None), dc).map_err(rejected)?;
    let view = agents::view(app, unit);
    let found = view.copies().find(|(at, restored)| {
        *at == dc && restored.name == *copy && restored.recovered_until == Some(*as_of)
    });
    let missing = || {
        rejected(format!(
            "{database} has no copy {copy} as of {as_of} in {dc}; see `dujiang db copies`"
        ))
    };

    found
        .map(|(_, restored)| restored.clone())
        .ok_or_else(missing)
}

async fn switch(
    ctx: &mut Context,
    params: &ActivateCopy,
    copy: &DatabaseCopy,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let mut unit = ctx.lock_unit(&params.database).await?;
    let now = ctx.app.now();
    if let Some(id) = &unit.status.operation
        && let Some(mut cutover) = ctx.app.resources.get::<OperationSpec>(id.as_str()).await?
    {
        cutover
            .status
            .fail("failed", format!("superseded by {}", operation.name()), now);
        ctx.txn.save(&cutover)?;
    }

    let replaced_in = unit.status.home.clone();
    unit.status = activate(&unit, &copy.name, &params.dc, copy.timeline, now);
    ctx.txn.save(&unit)?;
    lineage::record_activation(ctx, &unit, copy)?;

    let epoch = unit.status.epoch;
    operation.status.log(
        "switched",
        format!("{} is the home under epoch {epoch}", params.dc),
        now,
    );
    operation.status.result = Some(json!(ActivationResult {
        epoch,
        replaced_in,
        discarded: None
    }));

    Ok(Progress::Done)
}

/// Compares the new database with the replaced one, which has stopped changing.
async fn report(
    app: &App,
    unit: &Unit,
    as_of: Timestamp,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let mut result: ActivationResult = stored(operation)?;
    let name = format!("{REPLACED_COPY_PREFIX}{}", result.epoch);
    let now = app.now();
    let replaced = (&result.replaced_in, Some(name.as_str()));
    let kept = (&unit.status.home, None);
    match discard::report(app, unit, replaced, kept, as_of).await {
        Ok(report) => {
            let reason = format!(
                "{report}; the replaced data is the copy {name} in {}",
                result.replaced_in
            );
            operation.status.log("discarded", reason, now);
            result.discarded = Some(report);
            operation.status.result = Some(json!(result));
        }
        Err(error)
            if operation
                .status
                .step
                .as_ref()
                .is_some_and(|step| now < step.since + REPORT_TIMEOUT) =>
        {
            return Ok(wait(operation, error.0.detail, app.now()));
        }
        Err(error) => {
            operation
                .status
                .log("discarded", format!("unknown: {}", error.0.detail), now);
        }
    }

    Ok(Progress::Done)
}
