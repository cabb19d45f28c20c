//! The `request-rebuild` workflow: stores a rebuild request in the unit's status, where the standby's agent finds it.

use dujiang_access::Action;
use dujiang_api::operation::{Operation, RequestRebuild};
use dujiang_api::postgres::health::RebuildRequest;
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Workflow};
use dujiang_types::Code;
use dujiang_unit::controller::request_rebuild;
use dujiang_workflow::{Progress, Step};

pub(super) struct RebuildWorkflow;

impl Workflow for RebuildWorkflow {
    type Params = RequestRebuild;
    type Step = ();
    type State = Option<RebuildRequest>;

    const STEPS: &'static [Step<()>] = &[Step::new((), "request")];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = Some(Action::UnitsRebuild);
    const EVIDENCE: bool = false;

    async fn admit(ctx: &mut Context, _: &Caller, params: &RequestRebuild) -> ApiResult<Admission> {
        let unit = ctx
            .cluster
            .require::<UnitSpec>(params.unit.as_str())
            .await?;
        check(&ctx.cluster, &unit, params)?;
        Ok(Admission::harmless(format!(
            "rebuild the standby of {} in {}",
            params.unit, params.dc
        )))
    }

    async fn run(
        ctx: &mut Context,
        params: &RequestRebuild,
        (): (),
        _: &mut Operation,
        state: &mut Option<RebuildRequest>,
    ) -> ApiResult<Progress> {
        let mut unit = ctx.lock_unit(&params.unit).await?;
        unit.status.rebuild = Some(check(&ctx.cluster, &unit, params)?);
        state.clone_from(&unit.status.rebuild);
        ctx.txn.save(&unit)?;
        Ok(Progress::Done)
    }
}

fn check(
    cluster: &Cluster,
    unit: &Unit,
    RequestRebuild { unit: id, dc }: &RequestRebuild,
) -> ApiResult<RebuildRequest> {
    if !unit.spec.replicas.contains(dc) {
        let detail = format!("{id} has no replica in {dc}; `dujiang status` lists its replicas");
        return Err(ApiError::new(Code::NotFound, detail));
    }
    request_rebuild(&ObservedState::of(cluster, unit).view(unit, None), dc).map_err(rejected)
}
