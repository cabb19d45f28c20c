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
use dujiang_api::Object;
use dujiang_api::operation::Operation;
use dujiang_api::operation::cutover::RequestHold;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow};
use dujiang_databases::barrier;
use dujiang_migration::Error;
use dujiang_types::import::ImportState;
use dujiang_workflow::{Progress, Step};

use crate::imports::{import_name, require_consistent};
use crate::jobs::Outcome;
use crate::kind::{MigrateWave, WavePhase, WaveProgress, WaveSpec};
use crate::legacy::LegacyState;
use crate::migrate_jobs::Job;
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

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &MigrateWave,
        step: MigrateStep,
        operation: &mut Operation,
        progress: &mut WaveProgress,
    ) -> ApiResult<Progress> {
        let run = Run {
            ctx,
            params,
            operation,
            progress,
        };
        match step {
            MigrateStep::Start => run.start().await,
            MigrateStep::Preload => run.job("loaded", Job::preload).await,
            MigrateStep::Verify => run.job("reconciled", Job::verify).await,
            MigrateStep::Refresh => run.job("refreshed", Job::refresh).await,
            MigrateStep::Check => run.check().await,
            MigrateStep::CatchUp => run.job("reconciled", Job::catch_up).await,
            MigrateStep::Hold => run.hold().await,
            MigrateStep::FinalDelta => run.held_job("loaded", Job::final_delta).await,
            MigrateStep::Reconcile => run.held_job("reconciled", Job::reconcile).await,
            MigrateStep::Archive => run.archive().await,
            MigrateStep::RecordBarrier => run.record_barrier().await,
            MigrateStep::Switch => run.switch().await,
            MigrateStep::ArchiveSwitch => run.archive_switch().await,
            MigrateStep::Release => run.release().await,
        }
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
            MigrateStep::Start
            | MigrateStep::Verify
            | MigrateStep::Refresh
            | MigrateStep::Check
            | MigrateStep::CatchUp
            | MigrateStep::FinalDelta
            | MigrateStep::Reconcile
            | MigrateStep::Archive
            | MigrateStep::RecordBarrier
            | MigrateStep::Switch
            | MigrateStep::ArchiveSwitch
            | MigrateStep::Release => Ok(()),
        }
    }
}

/// What each step of a migration starts from.
struct Run<'a> {
    ctx: &'a mut Context,
    params: &'a MigrateWave,
    operation: &'a mut Operation,
    progress: &'a mut WaveProgress,
}

impl Run<'_> {
    /// Reads the wave, and creates the clients for both sides.
    async fn open(&self) -> ApiResult<(Object<WaveSpec>, Session)> {
        let cluster = &self.ctx.cluster;
        let wave = cluster.require::<WaveSpec>(&self.params.wave).await?;
        let session = Session::open(cluster, &wave.spec, &self.import(&wave)).await?;
        Ok((wave, session))
    }

    fn import(&self, wave: &Object<WaveSpec>) -> String {
        import_name(&wave.spec.selector, &self.operation.metadata.uid)
    }

    /// Fails if the operation is paused, because requests must not be held during a pause.
    fn check_hold(&self) -> ApiResult<()> {
        RequestHold::check(&self.operation.status).map_err(ApiError)
    }

    /// Starts or polls the step's data work, and logs `event` when the work has finished.
    async fn job<F>(self, event: &str, work: fn(Job) -> F) -> ApiResult<Progress>
    where
        F: Future<Output = Result<Outcome, Error>> + Send + 'static,
    {
        let (wave, session) = self.open().await?;
        let import = self.import(&wave);
        let start = |progress, reporter| {
            work(Job {
                session,
                import,
                progress,
                reporter,
            })
        };
        run_job(
            &self.ctx.cluster,
            self.operation,
            self.progress,
            event,
            start,
        )
        .await
    }

    /// Like [`Self::job`], for a step during which requests are held.
    async fn held_job<F>(self, event: &str, work: fn(Job) -> F) -> ApiResult<Progress>
    where
        F: Future<Output = Result<Outcome, Error>> + Send + 'static,
    {
        self.check_hold()?;
        self.job(event, work).await
    }

    async fn start(self) -> ApiResult<Progress> {
        let Self {
            ctx,
            params,
            operation,
            ..
        } = self;
        let cluster = &ctx.cluster.clone();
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
        set_phase(ctx, wave, WavePhase::Migrating).map(|()| Progress::Done)
    }

    async fn check(self) -> ApiResult<Progress> {
        let (wave, _) = self.open().await?;
        barrier::check(self.ctx, self.operation, &wave.spec.application).await
    }

    async fn hold(self) -> ApiResult<Progress> {
        let (_, Session { legacy, target, .. }) = self.open().await?;
        self.check_hold()?;

        self.progress.hold = RequestHold::begin(&self.operation.status);
        target.set_state(ImportState::Held).await.map_err(failed)?;
        if legacy
            .set_state(LegacyState::Sealed)
            .await
            .map_err(failed)?
            > 0
        {
            return Ok(Progress::Waiting);
        }

        let reason = "the legacy system has sealed the wave";
        self.operation
            .status
            .log("held", reason, self.ctx.cluster.now());
        Ok(Progress::Done)
    }

    async fn archive(self) -> ApiResult<Progress> {
        let (wave, _) = self.open().await?;
        self.check_hold()?;
        archive_reconciled(self.ctx, self.operation, &wave).await
    }

    async fn record_barrier(self) -> ApiResult<Progress> {
        let (wave, _) = self.open().await?;
        Ok(barrier::await_recorded(self.ctx, self.operation, &wave.spec.application).await)
    }

    async fn switch(self) -> ApiResult<Progress> {
        let (wave, Session { target, .. }) = self.open().await?;
        target.set_state(ImportState::Live).await.map_err(failed)?;

        let now = self.ctx.cluster.now();
        end_pause(
            self.operation,
            self.progress,
            wave.spec.application.as_str(),
            now,
        );
        Ok(Progress::Done)
    }

    async fn archive_switch(self) -> ApiResult<Progress> {
        let (wave, Session { target, .. }) = self.open().await?;
        require_no_restore(self.ctx, &wave.spec.application)?;
        target.set_state(ImportState::Live).await.map_err(failed)?;
        set_barrier(self.ctx, self.operation, &wave).await
    }

    async fn release(self) -> ApiResult<Progress> {
        let (wave, _) = self.open().await?;
        release(self.ctx, self.operation, wave, WavePhase::Migrated).await
    }
}
