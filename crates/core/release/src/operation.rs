//! The parameters and results of the delivery workflows.

use dujiang_api::operation::{OperationSpec, Target};
use dujiang_api::{Kind as _, params};
use dujiang_types::HostId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::analysis::{Baseline, StepAnalysis};
use crate::pipeline::PipelineSpec;
use crate::release::pipeline_of;

/// The words with which a rollout's reason starts if a later rollout has superseded it.
pub const SUPERSEDED: &str = "superseded by";

fn target(pipeline: &str) -> Target {
    Target::new(PipelineSpec::PLURAL, pipeline)
}

params! {
    /// Builds, tests and checks a commit, and creates a release.
    RunPipeline = "pipeline-run", |params| target(&params.pipeline), {
        /// The name of the pipeline.
        pub pipeline: String,
        /// The commit that a poll or a webhook found. Users always build the head of the branch.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub commit: Option<String>,
        /// Set by the server if the source was uploaded with an operator certificate. `commit` is the SHA-256 of an upload.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub trusted_upload: bool,
        /// Set by the server if the upload is a Maven project, which shares a workspace with its environment's other uploads.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub shares_workspace: bool,
    }
    /// Promotes a release to a stage. Outside the dev/test zone it requires approval.
    Promote = "rollout", |params| target(&pipeline_of(&params.release)), {
        /// The name of the release.
        pub release: String,
        /// The name of a stage of the pipeline.
        pub stage: String,
    }
    /// Promotes a release without approval or pauses, and despite a freeze window. Verification and analysis still apply.
    PromoteInEmergency = "emergency-rollout", |params| target(&pipeline_of(&params.release)), {
        /// The name of the release.
        pub release: String,
        /// The name of a stage of the pipeline.
        pub stage: String,
        /// The incident that justifies the emergency rollout.
        pub reason: String,
    }
    /// Rolls a stage back to its previous release, and suspends automatic promotion to that stage.
    RollBackRelease = "rollback", |params| target(&pipeline_of(&params.release)), {
        /// The stage's previous release, to which the rollback returns.
        pub release: String,
        /// The name of a stage of the pipeline.
        pub stage: String,
        /// Whether to roll back although a primary does not confirm that the earlier version can use its data.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub force: bool,
    }
    /// Resumes automatic promotion to a stage that was rolled back.
    LiftHold = "lift-hold", |params| target(&params.pipeline), {
        /// The name of the pipeline.
        pub pipeline: String,
        /// The name of a stage of the pipeline.
        pub stage: String,
    }
}

/// The release and stage of any kind of rollout; `None` for another operation.
pub fn rollout_of(spec: &OperationSpec) -> Option<Promote> {
    let is_rollout =
        spec.is::<Promote>() || spec.is::<PromoteInEmergency>() || spec.is::<RollBackRelease>();
    if !is_rollout {
        return None;
    }

    let text = |name: &str| spec.params[name].as_str().map(str::to_owned);

    Some(Promote {
        release: text("release")?,
        stage: text("stage")?,
    })
}

/// The progress of the rollout of a release to a stage, which the rollout's operation records as its result.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RolloutProgress {
    /// The application that runs the stage's releases, and to which the release is rolled out.
    pub application: String,
    /// The release that the stage's application ran before this rollout, if any.
    pub previous: Option<String>,
    /// Whether the application ran the release from its creation, so that there is no canary.
    pub is_first: bool,
    /// Whether the rollout created or resumed the application. If so, a failure of the rollout removes the application
    /// again.
    pub owns_application: bool,
    /// The name of the operation that the rollout has started to migrate the schema of the application's units, if any.
    pub migration: Option<String>,
    /// The host that runs the release command.
    pub command_host: Option<HostId>,
    /// The name of the recovery drill that the rollout has started, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drill: Option<String>,
    /// The measurements of the singleton that the release replaces. Absent if both versions run side by side.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub baseline: Option<Baseline>,
    /// The canary steps that have started.
    pub steps: Vec<StepAnalysis>,
}
