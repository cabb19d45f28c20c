//! The `cordon-host` and `uncordon-host` workflows: stop and resume the placement of replicas on a host.

use dujiang_access::Action;
use dujiang_api::host::{Host, HostPhase, HostSpec};
use dujiang_api::operation::{CordonHost, DrainHost, Operation, UncordonHost};
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::operations::{Admission, Context, Execution, Workflow};
use dujiang_types::HostId;
use dujiang_workflow::{Progress, Step};

use super::cutover::rejected;

pub(super) struct CordonWorkflow;

impl Workflow for CordonWorkflow {
    type Params = CordonHost;
    type Step = ();
    const STEPS: &'static [Step<()>] = &[Step::new((), "cordon")];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = Some(Action::HostsDrain);
    const EVIDENCE: bool = false;

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        CordonHost { host }: &CordonHost,
    ) -> ApiResult<Admission> {
        require_idle(ctx, host).await?;
        Ok(Admission::harmless(format!("cordon {host}")))
    }

    async fn run(
        ctx: &mut Context,
        params: &CordonHost,
        (): (),
        _: &mut Operation,
    ) -> ApiResult<Progress> {
        // A drained host is already cordoned, and stays removable.
        if ctx
            .cluster
            .require::<HostSpec>(params.host.as_str())
            .await?
            .status
            .phase
            == HostPhase::Drained
        {
            return Ok(Progress::Done);
        }

        set_phase(ctx, &params.host, HostPhase::Cordoned).await
    }
}

pub(super) struct UncordonWorkflow;

impl Workflow for UncordonWorkflow {
    type Params = UncordonHost;
    type Step = ();
    const STEPS: &'static [Step<()>] = &[Step::new((), "uncordon")];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = Some(Action::HostsDrain);
    const EVIDENCE: bool = false;

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        UncordonHost { host }: &UncordonHost,
    ) -> ApiResult<Admission> {
        require_idle(ctx, host).await?;
        Ok(Admission::harmless(format!("uncordon {host}")))
    }

    async fn run(
        ctx: &mut Context,
        params: &UncordonHost,
        (): (),
        _: &mut Operation,
    ) -> ApiResult<Progress> {
        set_phase(ctx, &params.host, HostPhase::Active).await
    }
}

/// Reads the host. Fails while it is being drained.
pub(super) async fn require_idle(ctx: &Context, host: &HostId) -> ApiResult<Host> {
    let is_drain = |other: &&Operation| {
        other
            .spec
            .parse()
            .is_some_and(|drain: DrainHost| drain.host == *host)
    };

    let drains = ctx.active(|other| other.spec.is::<DrainHost>());
    if let Some(name) = drains.iter().find(is_drain).map(Operation::name) {
        return Err(rejected(format!(
            "{host} is being drained; wait, or run `dujiang operation cancel {name}`"
        )));
    }

    ctx.cluster.require::<HostSpec>(host.as_str()).await
}

/// Stages the change of the host's phase.
pub(super) async fn set_phase(
    ctx: &mut Context,
    host: &HostId,
    phase: HostPhase,
) -> ApiResult<Progress> {
    let mut host = ctx.cluster.require::<HostSpec>(host.as_str()).await?;
    host.status.phase = phase;
    ctx.txn.save(&host)?;
    Ok(Progress::Done)
}
