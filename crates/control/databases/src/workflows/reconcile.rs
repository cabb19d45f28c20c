//! The `reconcile-unit` workflow: reconciles a primary that was promoted without proof, while the other units serve.

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_api::unit::UnitSpec;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::operations::{Admission, Context, Execution, Workflow, wait};
use dujiang_database::command::TransferCommand;
use dujiang_database::operation::ReconcileUnit;
use dujiang_database::reconciliation::{Peer, PeerRole, ReconciliationReport};
use dujiang_workflow::{Progress, Step};

use super::steps::{CALL_INTERVAL, COPY_TIMEOUT_S, retry_for_result};
use super::transfer_steps::publisher;
use crate::lineage;

pub(super) struct ReconcileWorkflow;

impl Workflow for ReconcileWorkflow {
    type Params = ReconcileUnit;
    type Step = ();
    type State = ();

    const STEPS: &'static [Step<()>] = &[Step::new((), "reconcile").timeout_s(COPY_TIMEOUT_S)];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    async fn admit(ctx: &mut Context, _: &Caller, params: &ReconcileUnit) -> ApiResult<Admission> {
        let unit = ctx
            .cluster
            .require::<UnitSpec>(params.database.as_str())
            .await?;
        Ok(Admission::harmless(format!("reconcile {}", unit.name())))
    }

    async fn run(
        ctx: &mut Context,
        params: &ReconcileUnit,
        (): (),
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        ctx.retry_after = Some(CALL_INTERVAL);
        let cluster = &ctx.cluster;
        let unit = cluster
            .require::<UnitSpec>(params.database.as_str())
            .await?;

        let mut others = lineage::units(
            &cluster.unguarded_snapshot(),
            unit.spec.application.as_str(),
        );
        others.retain(|other| other.id() != unit.id() && !other.spec.slots.is_empty());

        let mut peers = Vec::new();
        for other in others {
            if other.status.holds() {
                let reason = format!(
                    "{} must serve, because it may have the other side of lost commits",
                    other.name()
                );
                return Ok(wait(operation, reason, cluster.now()));
            }

            peers.push(Peer {
                publisher: publisher(cluster, &other).await?,
                slots: other.spec.slots,
                role: PeerRole::Live,
            });
        }

        let step = TransferCommand::Reconcile {
            operation: operation.id().to_owned(),
            peers,
        };
        let attempt =
            retry_for_result::<Option<ReconciliationReport>>(cluster, operation, &unit, step);
        let reason = match Box::pin(attempt).await? {
            None => return Ok(Progress::Waiting),
            Some(None) => {
                "no promotion is pending, or the application has no hooks.reconcile".to_owned()
            }
            Some(Some(report)) => report.to_string(),
        };

        operation.status.log("reconciled", reason, cluster.now());
        Ok(Progress::Done)
    }
}
