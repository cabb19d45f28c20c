//! The messages about a pipeline run between the control plane, an agent and its runner.

use std::collections::BTreeMap;

use dujiang_types::{Scope, Secret};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::mirror::PackageMirrorSpec;
use crate::pipeline::GitSource;
use crate::release::TestSummary;

/// The location of a pipeline's Git repository, and the credential with which a host fetches from it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Repository {
    /// The name of the pipeline.
    pub pipeline: String,
    /// The pipeline's UID.
    pub pipeline_uid: String,
    /// The URL of the Git repository, and the branch to fetch.
    pub source: GitSource,
    /// The token that is sent to the Git server as the password of HTTP authentication, if one is set.
    pub token: Option<Secret>,
}

/// The input with which a host starts a pipeline run: the source to build, the secrets and package mirrors of the
/// steps, and the standards to check.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BuildRequest {
    /// The id under which standards and waivers know the project.
    pub subject: String,
    /// The zone whose standards apply, if the release can reach only one.
    pub zone: Option<String>,
    /// The UID of the pipeline.
    pub pipeline_uid: String,
    /// Identifies whose build cache an upload may use. The run of an upload inherits the cache only from runs with the
    /// same value.
    pub cache_owner: Option<String>,
    /// Where the source is fetched; `None` if it was uploaded.
    pub repository: Option<Repository>,
    /// The package registries that the steps can reach, by name.
    pub mirrors: BTreeMap<String, PackageMirrorSpec>,
    /// The full Git hash, or the SHA-256 of the uploaded source.
    pub commit: String,
    /// Environment variables of the steps, which the log masks.
    pub secrets: BTreeMap<String, Secret>,
    /// The standards against which the run is checked, with the waivers that are in force, as JSON.
    pub rulebook: Value,
    /// The environment whose tenant's own standards also apply when the run is checked against the standards.
    pub environment: Option<Scope>,
    /// The scope of the pipeline, whose share of the host's build slots the run uses.
    #[serde(default)]
    pub scope: Scope,
    /// The entry of `applications` in `dujiang.yaml` that the run packages.
    pub application: Option<String>,
    /// Identifies the workspace that the run shares with other pipelines, in hexadecimal. With `None`, the pipeline
    /// has a workspace of its own.
    pub workspace: Option<String>,
    /// Whether the run packs the dependencies as a separate layer, which the previous version of Dujiang cannot read.
    #[serde(default)]
    pub is_layered: bool,
}

/// The progress of a run, which is the result of its operation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct BuildProgress {
    /// The host that runs the build.
    pub host: String,
    /// The full Git hash of the commit that the run builds.
    pub commit: String,
    /// The steps that have started.
    pub steps: Vec<BuildStepStatus>,
    /// Whether the run has finished packing the built files into the release's package.
    pub is_packaged: bool,
    /// The reason why the run failed.
    pub error: Option<String>,
    /// The release that the run created.
    pub release: Option<String>,
    /// For a project with several applications, a digest of the code and settings of each application that a build assembles, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub fingerprints: BTreeMap<String, String>,
}

/// The progress of one step of a pipeline run, with its duration and test results.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BuildStepStatus {
    /// The step's name, which is shown in the run's log and status.
    pub name: String,
    /// The step's duration in milliseconds, once the step has succeeded.
    pub duration_ms: Option<u64>,
    /// The step's test results.
    pub tests: Option<TestSummary>,
}

/// A consecutive part of a pipeline run's log, with the offset from which to read on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BuildLog {
    /// The log text of this part, which consists of complete lines.
    pub text: String,
    /// The offset in bytes at which the next part starts.
    pub next: u64,
}
