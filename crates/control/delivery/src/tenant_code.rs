//! The admission step that lets only the platform's staff choose the code that runs on the hosts of a production platform.
//!
//! Instances and build steps share their host's network, so one tenant's program could call another's port past its sidecar.

use async_trait::async_trait;
use dujiang_api::operation::{OperationSpec, Params as _};
use dujiang_api::platform::ApplicationSpec;
use dujiang_api::{Code, Document, Kind as _};
use dujiang_apiserver::App;
use dujiang_apiserver::admission::{AdmissionRequest, AdmissionStep};
use dujiang_apiserver::caller::Caller;
use dujiang_apiserver::error::{ApiError, ApiResult};
use dujiang_release::operation::{LiftHold, Promote, PromoteInEmergency, RunPipeline};
use dujiang_release::pipeline::{PipelineSecretSpec, PipelineSpec};
use serde_json::Value;

/// The fields of an application that say only how much of it runs. Every other one counts as its program.
const SCALING_FIELDS: [&str; 6] = [
    "autoscale",
    "cpu_millis",
    "data_centers",
    "hosts_per_data_center",
    "instances",
    "memory_mib",
];
/// A rollback is not among them: it returns to a release that has already run.
const DEPLOYING_OPERATIONS: [&str; 4] = [
    RunPipeline::TYPE,
    Promote::TYPE,
    PromoteInEmergency::TYPE,
    LiftHold::TYPE,
];

pub(crate) struct TenantCode;

#[async_trait]
impl AdmissionStep for TenantCode {
    async fn admit(&self, app: &App, request: &mut AdmissionRequest<'_>) -> ApiResult<()> {
        // An approved change passed this check when it was requested.
        match &request.new {
            Some(new) if !request.approved && chooses_code(request.old.as_ref(), new) => {
                require_staff_in_production(app, request.caller)
            }
            _ => Ok(()),
        }
    }
}

/// Fails with 403 on a production platform if all the caller's roles are limited to tenants.
pub(crate) fn require_staff_in_production(app: &App, caller: &Caller) -> ApiResult<()> {
    if caller.is_staff() || !app.policies.spec().production {
        return Ok(());
    }

    let detail = "in production, building or deploying code requires a role for the whole platform, because programs share \
        their hosts' network; ask the platform's application team, or use a machine";
    Err(ApiError::new(Code::Forbidden, detail))
}

/// A `Config` or `Secret` is only a file of data, whereas a pipeline's secrets are the environment of its steps.
fn chooses_code(old: Option<&Document>, new: &Document) -> bool {
    match &*new.kind {
        ApplicationSpec::KIND => {
            let is_suspended = new.spec["suspended"] == true;
            old.is_none_or(|old| program(old, is_suspended) != program(new, is_suspended))
        }
        PipelineSpec::KIND | PipelineSecretSpec::KIND => old.is_none_or(|old| old.spec != new.spec),
        OperationSpec::KIND => {
            let kind = new.spec["type"].as_str().unwrap_or_default();
            old.is_none() && DEPLOYING_OPERATIONS.contains(&kind)
        }
        _ => false,
    }
}

/// An application's spec without the fields that its tenant may change. It may suspend the program, but not start it.
fn program(application: &Document, ignore_suspension: bool) -> Value {
    let mut spec = application.spec.clone();
    if let Some(fields) = spec.as_object_mut() {
        fields.retain(|name, _| !SCALING_FIELDS.contains(&name.as_str()));
        if ignore_suspension {
            fields.remove("suspended");
        }
    }

    spec
}
