//! The `fall-back` workflow, which returns a migrated wave from the application to the legacy system.
//!
//! The application has changed the wave's data since the migration, so the legacy system needs these changes before it
//! may serve again. The steps are:
//!
//! 1. Drain and seal: the application stops accepting the wave's requests, and finishes the pending ones.
//! 2. Export: the legacy system applies the application's changes.
//! 3. Reconcile: the application's records are compared with a new extract. An unexplained break aborts the workflow.
//! 4. Archive: a restore barrier is set. Recording the barrier is the point of no return.
//! 5. Switch: the legacy system is opened, and the import is marked as returned.
//! 6. Unload: the application unloads the import.
//!
//! The legacy system stays sealed while it applies the export. An aborted fallback therefore only leaves the legacy
//! system more up to date.
//!
//! For example, the wave 0101 was migrated on Monday, and its customers have placed 300 orders since. A fallback at
//! 22:00 on Tuesday holds their requests, exports the 300 orders, and finds no break. From the switch on, the legacy
//! system serves the wave again.

use dujiang_access::Action;
use dujiang_api::Object;
use dujiang_api::operation::Operation;
use dujiang_api::operation::cutover::RequestHold;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow};
use dujiang_databases::barrier;
use dujiang_migration::{Error, Scope, Target, export};
use dujiang_types::import::ImportState;
use dujiang_workflow::{Progress, Step};

use crate::imports::require_consistent;
use crate::jobs::{Outcome, Reporter};
use crate::kind::{FallBack, WavePhase, WaveProgress, WaveSpec};
use crate::legacy::LegacyState;
use crate::migrate::HELD_TIMEOUT_S;
use crate::restores::{archive_reconciled, release, require_no_restore, set_barrier};
use crate::session::{
    APPROVAL_TTL, Session, cutover_locks, end_pause, failed, require_wave, run_job, set_phase,
};

/// The timeout of the export and reconcile steps, in seconds. It is long because both steps cover the whole wave.
const WHOLE_WAVE_TIMEOUT_S: u64 = 1_800;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FallbackStep {
    Start,
    Check,
    Drain,
    Seal,
    Export,
    Reconcile,
    Archive,
    RecordBarrier,
    Switch,
    Unload,
    Release,
}

pub(crate) struct FallbackWorkflow;

/// Returns the number of the import's operations whose outcome is still open, summed over all units. Fails if a unit
/// has changes that the export cannot express.
async fn pending(target: &Target) -> ApiResult<u64> {
    let units = target.status().await.map_err(failed)?;
    let blockers: Vec<&str> = units
        .iter()
        .flat_map(|unit| &unit.blockers)
        .map(String::as_str)
        .collect();
    if blockers.is_empty() {
        return Ok(units.iter().map(|unit| unit.pending).sum());
    }

    Err(rejected(format!(
        "the export cannot express these changes, so end them first: {}",
        blockers.join("; ")
    )))
}

async fn send_export(session: Session, progress: WaveProgress) -> Result<Outcome, Error> {
    let (dataset, records) = export(&session.spec.mapping, &session.target).await?;
    session.legacy.apply(dataset).await?;

    Ok(Outcome {
        progress,
        summary: format!("the legacy system has applied {records} records"),
        ..Outcome::default()
    })
}

/// Asks the legacy system for a new full extract called `name`, and compares the application's records with that
/// extract.
async fn reconcile(
    session: Session,
    name: String,
    progress: WaveProgress,
    mut reporter: Reporter,
) -> Result<Outcome, Error> {
    session.require_same_day(&name, 0).await?;
    let (extract, _dir) = session
        .legacy
        .extract(&name, 0, &session.spec.mapping)
        .await?;
    session
        .reconcile(&extract, Scope::Records, progress, &mut reporter)
        .await
}

async fn switch(session: &Session) -> Result<(), Error> {
    session.legacy.set_state(LegacyState::Open).await?;
    session.target.set_state(ImportState::Returned).await
}

/// Marks the import as returned, and unloads it from the application. The state is set again because a restore since
/// the switch may have brought back the sealed import.
async fn unload(target: &Target) -> Result<(), Error> {
    target.set_state(ImportState::Returned).await?;
    target.unload().await
}

impl Workflow for FallbackWorkflow {
    type Params = FallBack;
    type Step = FallbackStep;
    type State = WaveProgress;

    const STEPS: &'static [Step<FallbackStep>] = &[
        Step::new(FallbackStep::Start, "start"),
        Step::new(FallbackStep::Check, "check").timeout_s(HELD_TIMEOUT_S),
        Step::new(FallbackStep::Drain, "drain")
            .timeout_s(HELD_TIMEOUT_S)
            .while_paused(),
        Step::new(FallbackStep::Seal, "seal")
            .timeout_s(HELD_TIMEOUT_S)
            .while_paused(),
        Step::new(FallbackStep::Export, "export")
            .timeout_s(WHOLE_WAVE_TIMEOUT_S)
            .while_paused(),
        Step::new(FallbackStep::Reconcile, "reconcile")
            .timeout_s(WHOLE_WAVE_TIMEOUT_S)
            .while_paused(),
        Step::new(FallbackStep::Archive, "archive")
            .timeout_s(HELD_TIMEOUT_S)
            .while_paused(),
        Step::new(FallbackStep::RecordBarrier, "record-barrier").point_of_no_return(),
        Step::new(FallbackStep::Switch, "switch"),
        Step::new(FallbackStep::Unload, "unload"),
        Step::new(FallbackStep::Release, "release"),
    ];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    fn locks(cache: &ResourceCache, params: &FallBack) -> Vec<Lock> {
        cutover_locks(cache, &params.wave)
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &FallBack) -> ApiResult<Admission> {
        let spec = require_wave(
            &ctx.cluster,
            &params.wave,
            (&params.uid, params.generation),
            &[WavePhase::Migrated],
        )
        .await?
        .spec;
        Session::open(&ctx.cluster, &spec, &params.wave).await?;

        if spec.mapping.fallback.is_none() {
            return Err(rejected(
                "the wave's mapping has no `fallback`; add one with `dujiang mainframe wave plan`",
            ));
        }

        Ok(Admission::new(format!(
            "return {} from {} to {}",
            spec.selector, spec.application, spec.source
        ))
        .approval(APPROVAL_TTL))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &FallBack,
        step: FallbackStep,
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
            FallbackStep::Start => run.start().await,
            FallbackStep::Check => run.check().await,
            FallbackStep::Drain => run.drain().await,
            FallbackStep::Seal => run.restrict(ImportState::Sealed).await,
            FallbackStep::Export => run.export().await,
            FallbackStep::Reconcile => run.reconcile().await,
            FallbackStep::Archive => run.archive().await,
            FallbackStep::RecordBarrier => run.record_barrier().await,
            FallbackStep::Switch => run.switch().await,
            FallbackStep::Unload => run.unload().await,
            FallbackStep::Release => run.release().await,
        }
    }

    async fn undo(
        ctx: &mut Context,
        params: &FallBack,
        step: FallbackStep,
        _: &WaveProgress,
    ) -> ApiResult<()> {
        let wave = ctx.cluster.require::<WaveSpec>(&params.wave).await?;
        match step {
            FallbackStep::Start if wave.status.phase == WavePhase::FallingBack => {
                set_phase(ctx, wave, WavePhase::Migrated)
            }
            FallbackStep::Drain => Session::open(&ctx.cluster, &wave.spec, &wave.status.import)
                .await?
                .target
                .set_state(ImportState::Live)
                .await
                .map_err(failed),
            FallbackStep::Start
            | FallbackStep::Check
            | FallbackStep::Seal
            | FallbackStep::Export
            | FallbackStep::Reconcile
            | FallbackStep::Archive
            | FallbackStep::RecordBarrier
            | FallbackStep::Switch
            | FallbackStep::Unload
            | FallbackStep::Release => Ok(()),
        }
    }
}

/// What each step of a fallback starts from.
struct Run<'a> {
    ctx: &'a mut Context,
    params: &'a FallBack,
    operation: &'a mut Operation,
    progress: &'a mut WaveProgress,
}

impl Run<'_> {
    /// Reads the wave, and creates the clients for both sides.
    async fn open(&self) -> ApiResult<(Object<WaveSpec>, Session)> {
        let cluster = &self.ctx.cluster;
        let wave = cluster.require::<WaveSpec>(&self.params.wave).await?;
        let mut session = Session::open(cluster, &wave.spec, &wave.status.import).await?;
        if !wave.status.strict {
            session.spec.mapping = session.spec.mapping.with_earlier_defaults();
        }
        Ok((wave, session))
    }

    /// Like [`Self::open`], for a step during which requests are held. Fails if the operation is paused.
    async fn open_held(&self) -> ApiResult<(Object<WaveSpec>, Session)> {
        let opened = self.open().await?;
        RequestHold::check(&self.operation.status).map_err(ApiError)?;
        Ok(opened)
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
            &[WavePhase::Migrated],
        )
        .await?;
        require_no_restore(ctx, &wave.spec.application)?;
        require_consistent(cluster, &wave).await?;
        operation.name().clone_into(&mut wave.status.operation);
        set_phase(ctx, wave, WavePhase::FallingBack).map(|()| Progress::Done)
    }

    /// Proves that the legacy system is reachable before any request is held.
    async fn check(self) -> ApiResult<Progress> {
        let (wave, Session { legacy, target, .. }) = self.open().await?;
        legacy
            .set_state(LegacyState::Sealed)
            .await
            .map_err(failed)?;
        pending(&target).await?;
        barrier::check(self.ctx, self.operation, &wave.spec.application).await
    }

    async fn drain(self) -> ApiResult<Progress> {
        self.progress.hold = RequestHold::begin(&self.operation.status);
        self.restrict(ImportState::Draining).await
    }

    /// Gives the import `state`, and waits until the application has no pending request.
    async fn restrict(self, state: ImportState) -> ApiResult<Progress> {
        let (_, Session { target, .. }) = self.open_held().await?;
        target.set_state(state).await.map_err(failed)?;
        if pending(&target).await? > 0 {
            return Ok(Progress::Waiting);
        }

        Ok(Progress::Done)
    }

    async fn export(self) -> ApiResult<Progress> {
        let (_, session) = self.open_held().await?;
        let job = |progress, _| send_export(session, progress);
        run_job(
            &self.ctx.cluster,
            self.operation,
            self.progress,
            "exported",
            job,
        )
        .await
    }

    async fn reconcile(self) -> ApiResult<Progress> {
        let (wave, session) = self.open_held().await?;
        let name = format!(
            "{}-return-{:.8}",
            wave.status.import, self.operation.metadata.uid
        );
        let job = |progress, reporter| reconcile(session, name, progress, reporter);
        run_job(
            &self.ctx.cluster,
            self.operation,
            self.progress,
            "reconciled",
            job,
        )
        .await
    }

    async fn archive(self) -> ApiResult<Progress> {
        let (wave, _) = self.open_held().await?;
        archive_reconciled(self.ctx, self.operation, &wave).await
    }

    async fn record_barrier(self) -> ApiResult<Progress> {
        let (wave, _) = self.open().await?;
        Ok(barrier::await_recorded(self.ctx, self.operation, &wave.spec.application).await)
    }

    async fn switch(self) -> ApiResult<Progress> {
        let (wave, session) = self.open().await?;
        switch(&session).await.map_err(failed)?;

        let now = self.ctx.cluster.now();
        end_pause(self.operation, self.progress, &wave.spec.source, now);
        Ok(Progress::Done)
    }

    async fn unload(self) -> ApiResult<Progress> {
        let (wave, session) = self.open().await?;
        require_no_restore(self.ctx, &wave.spec.application)?;
        unload(&session.target).await.map_err(failed)?;
        set_barrier(self.ctx, self.operation, &wave).await
    }

    async fn release(self) -> ApiResult<Progress> {
        let (wave, _) = self.open().await?;
        release(self.ctx, self.operation, wave, WavePhase::Returned).await
    }
}
