//! The `migrate-wave` workflow, which moves a wave of customers from the legacy system to the application.
//!
//! Loading a wave can take hours, but its requests may be held only briefly. So most data is loaded and reconciled
//! while the legacy system still serves:
//!
//! 1. Preload and verify: a full extract is loaded and reconciled.
//! 2. Refresh and catch up: an outdated preload is repeated, and the changes since the extract are loaded and
//!    reconciled.
//! 3. Hold: the import is marked as held, and the legacy system seals the wave.
//! 4. Final delta and reconcile: the last changes are loaded and reconciled.
//! 5. Archive: a restore barrier is set. Recording the barrier is the point of no return.
//! 6. Switch: the import becomes live, and a second barrier protects the switch.
//!
//! An unexplained break aborts the workflow, which discards the import and opens the legacy system again.
//!
//! For example, the preload of the wave 0101 reads 500,000 records at 20:00. The catch-up at 21:00 loads 900 changed
//! records. At 21:01 the wave is sealed, the final delta has 4 records, and they reconcile. The application then serves
//! the wave.

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_api::operation::cutover::RequestHold;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow};
use dujiang_databases::barrier;
use dujiang_migration::{Error, Scope, load};
use dujiang_types::import::ImportState;
use dujiang_workflow::{Progress, Step};
use jiff::Timestamp;

use crate::imports::{import_name, require_consistent};
use crate::jobs::{Outcome, Reporter};
use crate::kind::{MigrateWave, WavePhase, WaveProgress, WaveSpec};
use crate::legacy::LegacyState;
use crate::restores::{archive_reconciled, release, require_no_restore, set_barrier};
use crate::session::{
    APPROVAL_TTL, Session, cutover_locks, end_pause, failed, require_wave, run_job, set_phase,
};

/// The timeout in seconds of each step that loads or reconciles before the hold. An application's records can be
/// outdated after a day, so a longer load could never be switched.
const LOAD_TIMEOUT_S: u64 = 24 * 3_600;
/// The timeout in seconds of a step during which requests are held. It is long enough for a failover.
pub(crate) const HELD_TIMEOUT_S: u64 = 120;
const READY: [WavePhase; 2] = [WavePhase::Planned, WavePhase::Returned];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MigrateStep {
    Start,
    Preload,
    Verify,
    Refresh,
    Check,
    CatchUp,
    Hold,
    FinalDelta,
    Reconcile,
    Archive,
    RecordBarrier,
    Switch,
    ArchiveSwitch,
    Release,
}

impl MigrateStep {
    /// The name of the event that is logged when this step has finished loading or reconciling an extract.
    fn event(self) -> &'static str {
        match self {
            Self::Preload | Self::FinalDelta => "loaded",
            Self::Refresh => "refreshed",
            _ => "reconciled",
        }
    }
}

pub(crate) struct MigrateWorkflow;

impl Workflow for MigrateWorkflow {
    type Params = MigrateWave;
    type Step = MigrateStep;
    type State = WaveProgress;

    const STEPS: &'static [Step<MigrateStep>] = &[
        Step::new(MigrateStep::Start, "start"),
        Step::new(MigrateStep::Preload, "preload").timeout_s(LOAD_TIMEOUT_S),
        Step::new(MigrateStep::Verify, "verify").timeout_s(LOAD_TIMEOUT_S),
        Step::new(MigrateStep::Refresh, "refresh").timeout_s(LOAD_TIMEOUT_S),
        Step::new(MigrateStep::Check, "check").timeout_s(HELD_TIMEOUT_S),
        Step::new(MigrateStep::CatchUp, "catch-up").timeout_s(LOAD_TIMEOUT_S),
        Step::new(MigrateStep::Hold, "hold")
            .timeout_s(HELD_TIMEOUT_S)
            .while_paused(),
        Step::new(MigrateStep::FinalDelta, "final-delta")
            .timeout_s(HELD_TIMEOUT_S)
            .while_paused(),
        Step::new(MigrateStep::Reconcile, "reconcile")
            .timeout_s(HELD_TIMEOUT_S)
            .while_paused(),
        Step::new(MigrateStep::Archive, "archive")
            .timeout_s(HELD_TIMEOUT_S)
            .while_paused(),
        Step::new(MigrateStep::RecordBarrier, "record-barrier").point_of_no_return(),
        Step::new(MigrateStep::Switch, "switch"),
        Step::new(MigrateStep::ArchiveSwitch, "archive-switch"),
        Step::new(MigrateStep::Release, "release"),
    ];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    fn locks(cache: &ResourceCache, params: &MigrateWave) -> Vec<Lock> {
        cutover_locks(cache, &params.wave)
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &MigrateWave) -> ApiResult<Admission> {
        let spec = require_wave(
            &ctx.cluster,
            &params.wave,
            (&params.uid, params.generation),
            &READY,
        )
        .await?
        .spec;
        Session::open(&ctx.cluster, &spec, &params.wave).await?;

        let accepted = spec.mapping.explained.iter().map(|explanation| {
            format!(
                "; accept breaks in {} {}: {}",
                explanation.kind, explanation.field, explanation.reason
            )
        });
        let omitted = spec
            .mapping
            .omitted
            .iter()
            .map(|(kind, reason)| format!("; omit {kind}: {reason}"));

        let summary = format!(
            "migrate {} from {} to {}",
            spec.selector, spec.source, spec.application
        );
        Ok(Admission::new(
            std::iter::once(summary)
                .chain(omitted)
                .chain(accepted)
                .collect::<String>(),
        )
        .approval(APPROVAL_TTL))
    }

    async fn run(
        ctx: &mut Context,
        params: &MigrateWave,
        step: MigrateStep,
        operation: &mut Operation,
        progress: &mut WaveProgress,
    ) -> ApiResult<Progress> {
        let cluster = &ctx.cluster.clone();
        if step == MigrateStep::Start {
            let mut wave = require_wave(
                cluster,
                &params.wave,
                (&params.uid, params.generation),
                &READY,
            )
            .await?;
            require_consistent(cluster, &wave).await?;
            wave.status.import = import_name(&wave.spec.selector, &operation.metadata.uid);
            wave.status.strict = true;
            require_no_restore(ctx, &wave.spec.application)?;
            operation.name().clone_into(&mut wave.status.operation);
            return set_phase(ctx, wave, WavePhase::Migrating).map(|()| Progress::Done);
        }

        let wave = cluster.require::<WaveSpec>(&params.wave).await?;
        let application = &wave.spec.application;
        let import = import_name(&wave.spec.selector, &operation.metadata.uid);
        let session = Session::open(cluster, &wave.spec, &import).await?;
        if matches!(
            step,
            MigrateStep::Hold
                | MigrateStep::FinalDelta
                | MigrateStep::Reconcile
                | MigrateStep::Archive
        ) {
            RequestHold::check(&operation.status).map_err(ApiError)?;
        }

        match step {
            MigrateStep::Check => return barrier::check(ctx, operation, application).await,
            MigrateStep::Hold => {
                progress.hold = RequestHold::begin(&operation.status);
                session
                    .target
                    .set_state(ImportState::Held)
                    .await
                    .map_err(failed)?;

                if session
                    .legacy
                    .set_state(LegacyState::Sealed)
                    .await
                    .map_err(failed)?
                    > 0
                {
                    return Ok(Progress::Waiting);
                }

                operation.status.log(
                    "held",
                    "the legacy system has sealed the wave",
                    ctx.cluster.now(),
                );
            }
            MigrateStep::Archive => return archive_reconciled(ctx, operation, &wave).await,
            MigrateStep::RecordBarrier => {
                return Ok(barrier::await_recorded(ctx, operation, application).await);
            }
            MigrateStep::Switch => {
                session
                    .target
                    .set_state(ImportState::Live)
                    .await
                    .map_err(failed)?;
                end_pause(
                    operation,
                    progress,
                    wave.spec.application.as_str(),
                    ctx.cluster.now(),
                );
            }
            MigrateStep::ArchiveSwitch => {
                require_no_restore(ctx, application)?;
                session
                    .target
                    .set_state(ImportState::Live)
                    .await
                    .map_err(failed)?;
                return set_barrier(ctx, operation, &wave).await;
            }
            MigrateStep::Release => {
                return release(ctx, operation, wave, WavePhase::Migrated).await;
            }
            _ => {
                return run_job(
                    cluster,
                    operation,
                    progress,
                    step.event(),
                    |progress, reporter| transfer(session, import, step, progress, reporter),
                )
                .await;
            }
        }

        Ok(Progress::Done)
    }

    async fn undo(
        ctx: &mut Context,
        params: &MigrateWave,
        step: MigrateStep,
        _: &WaveProgress,
    ) -> ApiResult<()> {
        let wave = ctx.cluster.require::<WaveSpec>(&params.wave).await?;
        let import = import_name(&wave.spec.selector, &ctx.operation_uid);
        match step {
            MigrateStep::Start if wave.status.import == import => {
                set_phase(ctx, wave, WavePhase::Planned)
            }
            MigrateStep::Preload => {
                let target = Session::open(&ctx.cluster, &wave.spec, &import)
                    .await?
                    .target;
                target
                    .set_state(ImportState::Discarded)
                    .await
                    .map_err(failed)?;
                target.unload().await.map_err(failed)
            }
            // Before the point of no return, no unit can make the import live.
            MigrateStep::Hold => {
                let session = Session::open(&ctx.cluster, &wave.spec, &import).await?;
                let (legacy, target) = tokio::join!(
                    session.legacy.set_state(LegacyState::Open),
                    session.target.set_state(ImportState::Discarded)
                );
                legacy.and(target).map_err(failed)
            }
            _ => Ok(()),
        }
    }
}

/// Runs the data work of `step`: downloads the step's extract, and then loads the extract, reconciles it, or both.
async fn transfer(
    session: Session,
    import: String,
    step: MigrateStep,
    mut progress: WaveProgress,
    mut reporter: Reporter,
) -> Result<Outcome, Error> {
    if step == MigrateStep::Preload {
        session
            .spec
            .mapping
            .require_complete(&session.target.types().await?)?;
    }

    if step == MigrateStep::Refresh {
        let units = session.target.status().await?;
        let preloaded = session
            .legacy
            .business_day(&format!("{import}-full"), 0)
            .await?;
        if units.iter().all(|unit| {
            !unit.is_outdated && unit.business_day.is_none_or(|day| Some(day) == preloaded)
        }) {
            return Ok(Outcome {
                progress,
                summary: "the preload is up to date".to_owned(),
                ..Outcome::default()
            });
        }
        progress.reconciled_through = 0;
    }

    let stage = match step {
        MigrateStep::Preload | MigrateStep::Verify => "full".to_owned(),
        // The extract of an earlier attempt may be outdated too.
        MigrateStep::Refresh => format!("refresh-{}", Timestamp::now().as_millisecond()),
        MigrateStep::CatchUp => "catch-up".to_owned(),
        _ => "final".to_owned(),
    };
    let name = format!("{import}-{stage}");
    if matches!(
        step,
        MigrateStep::Refresh | MigrateStep::CatchUp | MigrateStep::FinalDelta
    ) {
        session
            .require_same_day(&name, progress.reconciled_through)
            .await?;
    }

    let (extract, _dir) = session
        .legacy
        .extract(&name, progress.reconciled_through, &session.spec.mapping)
        .await?;

    if step == MigrateStep::Preload {
        session.target.set_state(ImportState::Loading).await?;
    }

    if matches!(
        step,
        MigrateStep::Preload
            | MigrateStep::Refresh
            | MigrateStep::CatchUp
            | MigrateStep::FinalDelta
    ) {
        let report = load(&extract, &session.target, false, &mut reporter).await?;
        let (read, loaded) = report.iter().fold((0, 0), |(read, loaded), type_load| {
            (read + type_load.read, loaded + type_load.loaded)
        });
        progress.breaks.append(&mut reporter.breaks);
        if step == MigrateStep::Preload {
            if read == 0 {
                return Err(Error::EmptyExtract {
                    selector: session.spec.selector.clone(),
                });
            }
            progress.loaded = report;
        }

        if matches!(step, MigrateStep::Preload | MigrateStep::FinalDelta) {
            let summary = format!(
                "{read} records up to position {}, of which {} were rejected",
                extract.position,
                read - loaded
            );
            return Ok(Outcome {
                progress,
                summary,
                ..Outcome::default()
            });
        }
    }

    session
        .reconcile(&extract, Scope::Takeover, progress, &mut reporter)
        .await
}
