//! The `certify-operator` workflow, with which an administrator obtains or renews an operator certificate remotely.
//!
//! The certificate always has the requester's name, because a second identity would defeat four-eyes approval. An
//! operator certificate permits more than any role does, so the approver must use an operator certificate too.

use dujiang_access::{Action, Role};
use dujiang_api::operation::{CertifyOperator, Operation};
use dujiang_api::protocol::Certificate;
use dujiang_control_core::Cluster;
use dujiang_control_core::accounts::persons;
use dujiang_control_core::approval::APPROVAL_TTL;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::{Admission, Context, Execution, Workflow};
use dujiang_pki::{KeyStore, SpiffeId};
use dujiang_types::Code;
use dujiang_workflow::{Progress, Step};
use jiff::SignedDuration;

use crate::authn::credentials::certificate_refusal;

/// The capability to sign operator certificates. Only this workflow can use it.
#[derive(Clone)]
pub(crate) struct OperatorCa(KeyStore);

impl OperatorCa {
    pub(crate) fn new(keys: KeyStore) -> Self {
        Self(keys)
    }
}

pub(super) struct CertifyOperatorWorkflow;

impl Workflow for CertifyOperatorWorkflow {
    type Params = CertifyOperator;
    type Step = ();
    type State = Option<Certificate>;

    const STEPS: &'static [Step<()>] = &[Step::new((), "sign").point_of_no_return()];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = Some(Action::OperatorsRenew);
    const EVIDENCE: bool = false;

    async fn admit(
        ctx: &mut Context,
        caller: &Caller,
        params: &CertifyOperator,
    ) -> ApiResult<Admission> {
        let CertifyOperator { operator, days, .. } = params;
        if ctx.is_approval && !caller.has_certificate() {
            let detail = "approve this with an operator certificate; every control host has one";
            return Err(ApiError::new(Code::Forbidden, detail));
        }
        if !ctx.is_approval && *operator != caller.name {
            let detail = format!(
                "you are {}; {operator} must request their own certificate",
                caller.name
            );
            return Err(ApiError::new(Code::Forbidden, detail));
        }

        // The permission `users.write` would not do, because the separation of duties takes it from the administrator.
        let may_request = caller.is_administrator() || caller.holds(Role::SecurityAdministrator);
        if !ctx.is_approval && !may_request {
            let detail = "only an administrator or a security administrator can request an operator certificate";
            return Err(ApiError::new(Code::Forbidden, detail));
        }

        // Sign once as a test, so that no approver is asked about a request that cannot be signed.
        sign(&ctx.cluster, params)?;
        let lifetime = SignedDuration::from_hours(24 * i64::from(*days));
        persons::read(&**ctx.cluster.store(), operator)
            .await?
            .certificate_roles(ctx.cluster.now(), lifetime)
            .map_err(|ended| ApiError::new(Code::Rejected, certificate_refusal(&ended)))?;

        let summary = format!("issue {operator} an operator certificate for {days} d");
        Ok(Admission::new(summary).approval(APPROVAL_TTL))
    }

    async fn run(
        ctx: &mut Context,
        params: &CertifyOperator,
        (): (),
        _: &mut Operation,
        state: &mut Option<Certificate>,
    ) -> ApiResult<Progress> {
        *state = Some(sign(&ctx.cluster, params)?);

        Ok(Progress::Done)
    }
}

fn sign(cluster: &Cluster, params: &CertifyOperator) -> ApiResult<Certificate> {
    let days_max = CertifyOperator::DAYS_MAX;
    if !(1..=days_max).contains(&params.days) {
        return Err(ApiError::invalid(format!(
            "params.days: must be between 1 and {days_max}"
        )));
    }

    let ca = cluster.extension::<OperatorCa>().0.platform_ca();
    let name = SpiffeId::operator(ca.platform(), &params.operator)
        .map_err(|error| ApiError::invalid(format!("params.operator: {error}")))?;
    let certificate = ca
        .sign_for(
            &params.request,
            &name,
            &[],
            CertifyOperator::lifetime(params.days),
        )
        .map_err(|error| ApiError::invalid(format!("params.request: {error}")))?;

    Ok(Certificate {
        certificate,
        ca_certificate: ca.certificate().to_owned(),
        revocation_list: String::new(),
    })
}
