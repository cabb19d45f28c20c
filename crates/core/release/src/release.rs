//! The `Release`, `Registry` and `FreezeWindow` kinds.

use std::collections::BTreeMap;

use dujiang_api::application::instances::ReleaseRef;
use dujiang_api::resource::Empty;
use dujiang_api::resource::kind::Harmless;
use dujiang_api::{AccessClass, Kind, Object, Reference, ResourceSet};
use dujiang_types::scope::{name_of, sibling_id};
use dujiang_types::{FieldErrors, Scope, ScopeLevel};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::drill::DrillRecord;

/// The name that the platform's only `Registry` resource, the OCI registry for releases, must have.
pub const REGISTRY_NAME: &str = "default";

/// A `Release` resource: an immutable, signed build of a project.
pub type Release = Object<ReleaseSpec>;

/// An immutable, signed build of a project, named `PIPELINE-NUMBER`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReleaseSpec {
    /// The id of the release's pipeline.
    pub pipeline: String,
    /// The release's number within the pipeline, counted from 1.
    pub number: u32,
    /// The digest of the release's signed OCI manifest.
    pub digest: String,
    /// The SHA-256 of the release's package, which is its first OCI layer, in hexadecimal.
    pub package_sha256: String,
    /// The SHA-256 of the OCI layer with the release's dependencies, in hexadecimal. Releases with the same
    /// dependencies share this layer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dependencies_sha256: Option<String>,
    /// A digest of the code and settings, by which `dujiang app deploy` recognizes an unchanged Java module.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
    /// The location of the release's OCI artifact, in skopeo's notation.
    pub reference: String,
    /// Whether the platform built the release, or a user uploaded it. The provenance and tests of an upload are only
    /// the uploader's claims.
    pub origin: ReleaseOrigin,
    /// The commit and the image from which the release was built.
    pub provenance: Provenance,
    /// The results of the release's tests.
    pub tests: TestSummary,
    /// The number of software components in the release's SBOM (software bill of materials).
    pub components: usize,
    /// The number of findings that were reported but did not block the release.
    pub findings: usize,
    /// The pipeline run that built the release, or the user who uploaded it.
    pub created_by: String,
    /// Whether the release may use the privileges that a stage grants. A release is trusted if it was uploaded with an
    /// operator certificate, or built while only such a certificate could change its pipeline. Trust grants nothing by
    /// itself.
    pub trusted: bool,
}

/// How a release's package reached the platform.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ReleaseOrigin {
    /// A pipeline run built and tested the release.
    Built,
    /// A pipeline run built the release from a directory that a user deployed. The SHA-256 of that upload takes the
    /// place of the commit.
    BuiltFromUpload,
    /// A user uploaded the finished package, so no pipeline run has built or tested the release.
    UnverifiedUpload,
}

impl ReleaseOrigin {
    /// The words that name this origin in tables and in the signed manifest.
    pub fn label(self) -> &'static str {
        match self {
            Self::Built => "built",
            Self::BuiltFromUpload => "built from upload",
            Self::UnverifiedUpload => "unverified upload",
        }
    }
}

/// The commit, and possibly the container image, from which a release's package was built.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Provenance {
    /// The commit's hash.
    pub commit: String,
    /// The commit's time.
    #[schema(value_type = String, format = DateTime)]
    pub committed_at: Timestamp,
    /// The container image with its digest, if the project has one.
    pub image: Option<String>,
}

/// Whether a text is a Git object name: 40 or 64 hexadecimal digits.
pub fn is_commit(text: &str) -> bool {
    [40, 64].contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The numbers of test cases that passed, failed or were skipped in a build.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TestSummary {
    /// The number of test cases that passed.
    pub passed: u32,
    /// The number of test cases with a failure or an error.
    pub failed: u32,
    /// The number of test cases that were skipped.
    pub skipped: u32,
}

/// The status of a release, which records its outcome in each stage of its pipeline.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReleaseStatus {
    /// The release's latest outcome in each stage.
    pub stages: BTreeMap<String, StageRecord>,
    /// The release's latest recovery drill in each stage.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub drills: BTreeMap<String, DrillRecord>,
}

/// The record of a release's outcome in one stage of its pipeline, with the time of that outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StageRecord {
    /// Whether the release was verified in the stage, failed, was superseded, or was rolled back.
    pub outcome: StageOutcome,
    /// The operation that decided the outcome, if there was such an operation.
    pub operation: Option<String>,
    /// The user who cancelled the rollout, if a cancellation is why the outcome is `failed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancelled_by: Option<String>,
    /// When the outcome was recorded.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
}

/// The outcome of a release in a stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum StageOutcome {
    /// The release passed the stage's verification and analysis, and served all customers.
    Verified,
    /// The release's rollout failed or was cancelled.
    Failed,
    /// A later release took this release's place before this release was verified.
    Superseded,
    /// The release was verified, and then replaced by a rollback.
    RolledBack,
}

impl ReleaseSpec {
    /// Describes the release's commit and tests, and who vouches for them. The text is shown to approvers and included
    /// in evidence.
    pub fn describe_origin(&self) -> String {
        let commit = &self.provenance.commit;
        let passed = self.tests.passed;
        match self.origin {
            ReleaseOrigin::Built => format!("built from commit {commit}, {passed} tests passed"),
            ReleaseOrigin::BuiltFromUpload => format!(
                "built from a directory that {} uploaded, NOT from a commit",
                self.created_by
            ),
            ReleaseOrigin::UnverifiedUpload => format!(
                "UNVERIFIED upload by {}, who claims commit {commit} and {passed} passed tests",
                self.created_by
            ),
        }
    }

    /// The reference by which an application's spec names this release.
    pub fn to_ref(&self) -> ReleaseRef {
        ReleaseRef {
            name: sibling_id(
                &self.pipeline,
                &format!("{}-{}", name_of(&self.pipeline), self.number),
            ),
            package_sha256: self.package_sha256.clone(),
        }
    }
}

impl ReleaseStatus {
    /// Whether the release's latest outcome in `stage` is `Verified`: it passed the stage's checks and was not rolled
    /// back. A release can enter the next stage only then.
    pub fn is_verified(&self, stage: &str) -> bool {
        self.stages
            .get(stage)
            .is_some_and(|record| record.outcome == StageOutcome::Verified)
    }
}

/// The id of the pipeline of the release with this id.
pub fn pipeline_of(release: &str) -> String {
    let name = name_of(release);
    let pipeline = name.rsplit_once('-').map_or(name, |(pipeline, _)| pipeline);

    sibling_id(release, pipeline)
}

impl Kind for ReleaseSpec {
    type Status = ReleaseStatus;

    const KIND: &'static str = "Release";
    const PLURAL: &'static str = "releases";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Origin", "/spec/origin"),
        ("Commit", "/spec/provenance/commit"),
        ("Tests", "/spec/tests/passed"),
        ("Findings", "/spec/findings"),
    ];
    const LEVEL: ScopeLevel = ScopeLevel::Project;
    const ACCESS: AccessClass = AccessClass::Platform;
    const RELATED: &'static [&'static str] = &["pipelines"];
    const PART_OF: &'static [&'static str] = &["pipelines"];
    const WRITABLE: bool = false;

    fn initial_status(&self, _: Timestamp) -> ReleaseStatus {
        ReleaseStatus::default()
    }

    fn references(release: &Release) -> Vec<Reference> {
        vec![Reference {
            field: "spec.pipeline",
            kind: "Pipeline",
            name: release.spec.pipeline.clone(),
        }]
    }
}

/// The OCI registry that stores releases, which must be named `default`. Without a registry, each release is stored
/// only in a directory of one control host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RegistrySpec {
    /// Host, port and path, such as `registry.example/dujiang`. A pipeline's name is appended.
    pub prefix: String,
    /// Path of a `containers-auth.json` file on every control host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auth_file: Option<String>,
    /// Whether the registry may be reached over plain HTTP, or over TLS without verifying its certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub insecure: bool,
}

impl Kind for RegistrySpec {
    type Status = Empty;

    const KIND: &'static str = "Registry";
    const PLURAL: &'static str = "registries";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[("Prefix", "/spec/prefix")];
    const ACCESS: AccessClass = AccessClass::Platform;
    const PRIVILEGED_FIELDS: &'static [&'static str] = &["prefix", "auth_file", "insecure"];

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        errors.require(
            new.name() == REGISTRY_NAME,
            "metadata.name",
            format!("must be {REGISTRY_NAME}"),
        );

        let is_part = |part: &str| {
            !part.is_empty()
                && part
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b".:_-".contains(&byte))
        };
        errors.require(
            new.spec.prefix.split('/').all(is_part),
            "spec.prefix",
            "must be like registry.example/dujiang",
        );
    }
}

/// A period in which only emergency rollouts and rollbacks start outside the dev/test zone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FreezeWindowSpec {
    /// The start of the freeze window.
    #[schema(value_type = String, format = DateTime)]
    pub from: Timestamp,
    /// The end of the freeze window.
    #[schema(value_type = String, format = DateTime)]
    pub until: Timestamp,
    /// The reason, such as the year-end closing.
    pub reason: String,
    /// The pipelines to which the freeze window applies, each as `SCOPE/NAME` or as a name in the built-in project. An
    /// empty list means all pipelines.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pipelines: Vec<String>,
}

impl FreezeWindowSpec {
    /// Whether the freeze window applies to the pipeline with this id at the time `at`.
    pub fn covers(&self, pipeline: &str, at: Timestamp) -> bool {
        (self.from..self.until).contains(&at)
            && (self.pipelines.is_empty()
                || self
                    .pipelines
                    .iter()
                    .any(|name| Scope::PLATFORM.resolve_id(name).as_deref() == Some(pipeline)))
    }
}

impl Kind for FreezeWindowSpec {
    type Status = Empty;

    const KIND: &'static str = "FreezeWindow";
    const PLURAL: &'static str = "freezewindows";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("From", "/spec/from"),
        ("Until", "/spec/until"),
        ("Reason", "/spec/reason"),
    ];
    const ACCESS: AccessClass = AccessClass::Platform;
    /// Creating a freeze window needs no approval, because a new window only restricts rollouts.
    const HARMLESS: &'static [Harmless] = &[Harmless::Creation];

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        errors.require(
            new.spec.from < new.spec.until,
            "spec.until",
            "must be after spec.from",
        );
        errors.length("spec.reason", new.spec.reason.len(), 1..=256);

        let default = Scope::built_in().truncate(ScopeLevel::Project);
        let is_pipeline = |reference: &String| {
            default
                .resolve(reference)
                .is_ok_and(|(scope, _)| scope.level() == ScopeLevel::Project)
        };
        errors.require(
            new.spec.pipelines.iter().all(is_pipeline),
            "spec.pipelines",
            "must each be NAME or TENANT/PROJECT/NAME",
        );
    }
}
