//! The `revoke-host-key` workflow, for a host that is lost or compromised and cannot be drained and removed yet.

use dujiang_access::Action;
use dujiang_api::host::HostSpec;
use dujiang_api::operation::Operation;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::{Admission, Context, Execution, Workflow};
use dujiang_store::Txn;
use dujiang_types::Code;
use dujiang_types::keys::RevokeHostKey;
use dujiang_workflow::{Progress, Step};

use crate::host_keys;

pub(crate) struct RevokeHostKeyWorkflow;

impl Workflow for RevokeHostKeyWorkflow {
    type Params = RevokeHostKey;
    type Step = ();
    type State = ();

    const STEPS: &'static [Step<()>] = &[Step::new((), "revoke")];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = Some(Action::KeysRotate);

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        RevokeHostKey { host }: &RevokeHostKey,
    ) -> ApiResult<Admission> {
        let stored = ctx.cluster.require::<HostSpec>(host.as_str()).await?;
        if stored.status.host_key.is_none() {
            return Err(ApiError::new(
                Code::Rejected,
                format!("{host} has no host key, because it has not joined"),
            ));
        }

        // A running control host certifies itself, and may be the leader that generates the next root keys.
        if stored.spec.control && ctx.cluster.is_reporting(host) {
            let detail =
                format!("{host} is a running control host; stop it or disconnect it first");
            return Err(ApiError::new(Code::Rejected, detail));
        }

        Ok(Admission::new(format!("revoke the host key of {host}")))
    }

    async fn run(
        ctx: &mut Context,
        params: &RevokeHostKey,
        (): (),
        _: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        let host = ctx
            .cluster
            .require::<HostSpec>(params.host.as_str())
            .await?;
        ctx.txn = host_keys::revoke(Txn::new(), &host, ctx.cluster.now())?;
        Ok(Progress::Done)
    }
}
