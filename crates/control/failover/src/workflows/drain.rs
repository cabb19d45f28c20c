//! The `drain` and `undrain` workflows: stop and resume directing new clients to a data center.

use dujiang_access::Action;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::datacenter::{DataCenterSpec, Drained};
use dujiang_api::operation::{Drain, DrainResult, Operation, Undrain};
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Workflow};
use dujiang_types::DcId;
use dujiang_workflow::{Progress, Step};

pub(super) struct DrainWorkflow;

impl Workflow for DrainWorkflow {
    type Params = Drain;
    type Step = ();
    type State = Option<DrainResult>;

    const STEPS: &'static [Step<()>] = &[Step::new((), "drain")];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = Some(Action::DataCentersDrain);
    const EVIDENCE: bool = false;

    async fn admit(ctx: &mut Context, _: &Caller, params: &Drain) -> ApiResult<Admission> {
        let dc = params.dc.as_str();
        ctx.cluster.require::<DataCenterSpec>(dc).await?;

        let all = ctx.cluster.resources.list::<DataCenterSpec>().await?;
        if all
            .iter()
            .all(|other| other.name() == dc || other.status.drained.is_some())
        {
            return Err(rejected(format!(
                "{dc} is the last data center that accepts clients; undrain another first"
            )));
        }

        Ok(Admission::harmless(format!("drain {dc}")))
    }

    async fn run(
        ctx: &mut Context,
        params: &Drain,
        (): (),
        operation: &mut Operation,
        state: &mut Option<DrainResult>,
    ) -> ApiResult<Progress> {
        *state = Some(set_drained(ctx, &params.dc, true, operation).await?);
        Ok(Progress::Done)
    }
}

pub(super) struct UndrainWorkflow;

impl Workflow for UndrainWorkflow {
    type Params = Undrain;
    type Step = ();
    type State = Option<DrainResult>;

    const STEPS: &'static [Step<()>] = &[Step::new((), "undrain")];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = Some(Action::DataCentersDrain);
    const EVIDENCE: bool = false;

    async fn admit(ctx: &mut Context, _: &Caller, params: &Undrain) -> ApiResult<Admission> {
        ctx.cluster
            .require::<DataCenterSpec>(params.dc.as_str())
            .await?;
        Ok(Admission::harmless(format!("undrain {}", params.dc)))
    }

    async fn run(
        ctx: &mut Context,
        params: &Undrain,
        (): (),
        operation: &mut Operation,
        state: &mut Option<DrainResult>,
    ) -> ApiResult<Progress> {
        *state = Some(set_drained(ctx, &params.dc, false, operation).await?);
        Ok(Progress::Done)
    }
}

async fn set_drained(
    ctx: &mut Context,
    dc: &DcId,
    drain: bool,
    operation: &Operation,
) -> ApiResult<DrainResult> {
    let applications = ctx.cluster.resources.list::<ApplicationSpec>().await?;
    let ttl_s = applications
        .iter()
        .find_map(|application| application.spec.dns.as_ref())
        .map_or(0, |dns| dns.ttl_s);
    let mut result = DrainResult {
        ttl_s,
        drained: Vec::new(),
        changed: false,
    };

    for mut data_center in ctx.cluster.resources.list::<DataCenterSpec>().await? {
        // A repeated drain keeps the original requester.
        if data_center.name() == dc.as_str() && data_center.status.drained.is_some() != drain {
            let requested_by = operation.spec.requested_by.clone();
            let at = ctx.cluster.now();
            data_center.status.drained = drain.then_some(Drained { requested_by, at });
            ctx.txn.save(&data_center)?;
            result.changed = true;
        }

        if data_center.status.drained.is_some() {
            result.drained.extend(DcId::new(data_center.name()));
        }
    }

    Ok(result)
}
