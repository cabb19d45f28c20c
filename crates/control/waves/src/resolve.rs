//! The `recover-wave` workflow: completes or aborts a cutover whose operation was lost.
//!
//! After a restore, a wave's record can disagree with the application, and possibly neither system serves the wave. The
//! workflow then does the following:
//!
//! 1. Check: it reads the legacy system's seal and the application's imports, and derives which system must serve.
//! 2. Archive: it sets a restore barrier. Recording the barrier is the point of no return.
//! 3. Switch: it makes the import live, or opens the legacy system and unloads the imports.
//! 4. Release: it records the wave as migrated or planned.
//!
//! The check, the switch and the release each derive the outcome from both systems again, and a partial switch does not
//! change that outcome.
//!
//! For example, the control store is restored to a time before the cutover of the wave 0101. The legacy system has
//! sealed the wave, and unit-1 has the import in the state `held` with its final reconciliation. The workflow makes the
//! import live. Had the legacy system been open, the workflow would have discarded the import.

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow};
use dujiang_databases::barrier;
use dujiang_types::import::ImportState;
use dujiang_workflow::{Progress, Step};

use crate::imports::{self, IMPORT_PREFIX};
use crate::kind::{ResolveWave, WavePhase, WaveSpec};
use crate::legacy::{Legacy, LegacyState};
use crate::migrate::HELD_TIMEOUT_S;
use crate::restores::{archive_reconciled, release, require_no_restore, set_barrier};
use crate::session::{
    APPROVAL_TTL, Session, cutover_locks, failed, require_wave, set_phase, target,
};

const READY: [WavePhase; 1] = [WavePhase::Interrupted];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResolveStep {
    Start,
    Check,
    Archive,
    RecordBarrier,
    Switch,
    Release,
}

/// The final state of each import of an interrupted wave, as derived from both systems.
struct Plan {
    legacy: Legacy,
    /// The name of the import that is to serve the wave; `None` if the legacy system is to serve.
    live: Option<String>,
    /// The imports that will not serve the wave and are to be unloaded from the application, each with its name and
    /// final state.
    ended: Vec<(String, ImportState)>,
}

impl Plan {
    async fn observe(cluster: &Cluster, spec: &WaveSpec) -> ApiResult<Self> {
        let legacy = Session::open(cluster, spec, IMPORT_PREFIX).await?.legacy;
        let seal = legacy.state().await.map_err(failed)?;
        let mut imports = imports::list(cluster, &spec.application).await?;
        imports.retain(|import| import.selector == spec.selector);
        if imports.is_empty() && seal == LegacyState::Sealed {
            return Err(rejected(
                "the legacy system has sealed the wave, but the application has no import of it; restore the application that took it over",
            ));
        }

        let mut plan = Self {
            legacy,
            live: None,
            ended: Vec::new(),
        };
        for import in imports {
            match import.outcome(seal) {
                Some(ImportState::Live) if plan.live.is_none() => plan.live = Some(import.name),
                Some(state) if state != ImportState::Live => plan.ended.push((import.name, state)),
                _ => {
                    return Err(rejected(format!(
                        "the import {} contradicts the legacy system's seal, so both may have changes of their own; reconcile them, and correct the seal",
                        import.name
                    )));
                }
            }
        }

        Ok(plan)
    }

    async fn apply(&self, cluster: &Cluster, spec: &WaveSpec) -> ApiResult<()> {
        let mut ended = Vec::new();
        for (name, state) in &self.ended {
            let import = target(cluster, &spec.application, name).await?;
            import.set_state(*state).await.map_err(failed)?;
            ended.push(import);
        }

        if let Some(name) = &self.live {
            let import = target(cluster, &spec.application, name).await?;
            import.set_state(ImportState::Live).await.map_err(failed)?;
        } else {
            self.legacy
                .set_state(LegacyState::Open)
                .await
                .map_err(failed)?;
        }

        for import in ended {
            import.unload().await.map_err(failed)?;
        }
        Ok(())
    }
}

pub(crate) struct ResolveWorkflow;

impl Workflow for ResolveWorkflow {
    type Params = ResolveWave;
    type Step = ResolveStep;
    type State = ();

    const STEPS: &'static [Step<ResolveStep>] = &[
        Step::new(ResolveStep::Start, "start"),
        Step::new(ResolveStep::Check, "check").timeout_s(HELD_TIMEOUT_S),
        Step::new(ResolveStep::Archive, "archive").timeout_s(HELD_TIMEOUT_S),
        Step::new(ResolveStep::RecordBarrier, "record-barrier").point_of_no_return(),
        Step::new(ResolveStep::Switch, "switch"),
        Step::new(ResolveStep::Release, "release"),
    ];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    fn locks(cache: &ResourceCache, params: &ResolveWave) -> Vec<Lock> {
        cutover_locks(cache, &params.wave)
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &ResolveWave) -> ApiResult<Admission> {
        let spec = require_wave(
            &ctx.cluster,
            &params.wave,
            (&params.uid, params.generation),
            &READY,
        )
        .await?
        .spec;

        let summary = format!(
            "end the interrupted cutover of {} between {} and {}",
            spec.selector, spec.source, spec.application
        );
        Ok(Admission::new(summary).approval(APPROVAL_TTL))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &ResolveWave,
        step: ResolveStep,
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        let cluster = &ctx.cluster.clone();
        let mut wave = cluster.require::<WaveSpec>(&params.wave).await?;
        let application = &wave.spec.application.clone();

        match step {
            ResolveStep::Start => {
                require_wave(
                    cluster,
                    &params.wave,
                    (&params.uid, params.generation),
                    &READY,
                )
                .await?;
                operation.name().clone_into(&mut wave.status.operation);
                set_phase(ctx, wave, WavePhase::Resolving).map(|()| Progress::Done)
            }
            ResolveStep::Check => {
                Box::pin(Plan::observe(cluster, &wave.spec)).await?;
                barrier::check(ctx, operation, application).await
            }
            ResolveStep::Archive => archive_reconciled(ctx, operation, &wave).await,
            ResolveStep::RecordBarrier => {
                Ok(barrier::await_recorded(ctx, operation, application).await)
            }
            ResolveStep::Switch => {
                require_no_restore(ctx, application)?;
                let plan = Box::pin(Plan::observe(cluster, &wave.spec)).await?;
                Box::pin(plan.apply(cluster, &wave.spec)).await?;
                set_barrier(ctx, operation, &wave).await
            }
            ResolveStep::Release => {
                let live = Box::pin(Plan::observe(cluster, &wave.spec)).await?.live;
                let phase = if live.is_some() {
                    WavePhase::Migrated
                } else {
                    WavePhase::Planned
                };
                let server = if live.is_some() {
                    application.as_str()
                } else {
                    wave.spec.source.as_str()
                };
                let reason = format!("{server} serves the wave");

                wave.status.import = live.unwrap_or_default();
                let progress = release(ctx, operation, wave, phase).await?;
                if progress == Progress::Done {
                    operation.status.log("switched", reason, cluster.now());
                }
                Ok(progress)
            }
        }
    }

    async fn undo(
        ctx: &mut Context,
        params: &ResolveWave,
        step: ResolveStep,
        (): &(),
    ) -> ApiResult<()> {
        match ctx.cluster.resources.get::<WaveSpec>(&params.wave).await? {
            Some(wave)
                if step == ResolveStep::Start && wave.status.phase == WavePhase::Resolving =>
            {
                set_phase(ctx, wave, WavePhase::Interrupted)
            }
            _ => Ok(()),
        }
    }
}
