//! The `Pipeline` kind: where a project's source is, and the stages through which its releases pass.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::application::ApplicationSpec;
use dujiang_api::application::canary::Cohort;
use dujiang_api::application::paths::is_inside;
use dujiang_api::operation::command::DrillCommands;
use dujiang_api::resource::Empty;
use dujiang_api::resource::kind::qualify;
use dujiang_api::{AccessClass, Kind, Object, Reference, ResourceSet, config};
use dujiang_types::ids::check_name;
use dujiang_types::scope::{name_of, sibling_id};
use dujiang_types::validation::{check_url, join};
use dujiang_types::{AppId, FieldError, FieldErrors, Scope, ScopeLevel, UnitId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::analysis::AnalysisSpec;
use crate::dora::Deployment;
use crate::drill::validate_commands;

/// The name of the pipeline secret that signs webhooks. Build steps do not get this secret.
pub const WEBHOOK_SECRET: &str = "WEBHOOK_SECRET";
/// The name of the pipeline secret that authenticates to the Git server. Build steps do not get this secret.
pub const GIT_TOKEN: &str = "GIT_TOKEN";
/// The longest name of a pipeline, which leaves room for the number in the name of a release.
const NAME_LEN_MAX: usize = 40;
const LIST_MAX: usize = 16;
const DEFAULT_ENVIRONMENT: &str = "production";

/// The error for a stage name that the pipeline does not define. The message lists the pipeline's stages.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum StageError {
    #[error("there is no stage {name}; use one of {known}")]
    Unknown { name: String, known: String },
}

/// A `Pipeline` resource, which defines a project's source and the stages through which its releases pass.
pub type Pipeline = Object<PipelineSpec>;

/// The id of the pipeline that the platform creates for `dujiang app deploy`, which is named `APPLICATION-deploy`.
/// `None` if that name would exceed 40 characters.
pub fn implicit_pipeline_id(application: &str) -> Option<String> {
    let name = format!("{}-deploy", name_of(application));
    (name.len() <= NAME_LEN_MAX).then(|| sibling_id(application, &name))
}

/// Whether the server created this pipeline for `dujiang app deploy`. Such a pipeline lies in its application's
/// environment, where users cannot write pipelines.
pub fn is_implicit(pipeline: &Pipeline) -> bool {
    pipeline.scope().level() == ScopeLevel::Environment
}

/// The id under which standards and waivers know a pipeline's files: the pipeline's id, or the application's id for an
/// implicit pipeline.
pub fn subject_id(pipeline: &Pipeline) -> &str {
    match pipeline.spec.stages.first() {
        Some(stage) if is_implicit(pipeline) => stage.application.as_str(),
        _ => pipeline.id(),
    }
}

/// The name of the entry of `applications` in `dujiang.yaml` that a pipeline releases, if the pipeline selects one.
pub fn selected_application(pipeline: &Pipeline) -> Option<&str> {
    if is_implicit(pipeline) {
        return Some(name_of(subject_id(pipeline)));
    }

    Some(
        pipeline
            .spec
            .source
            .as_ref()?
            .application
            .as_ref()?
            .as_str(),
    )
}

/// The path of a project's releases from commit to production. Its build steps are in the project's `dujiang.yaml`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PipelineSpec {
    /// The Git repository. Without one, releases come only from uploads; see `allow_uploads`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<GitSource>,
    /// The stages, in order. A release enters a stage only after it was verified in the previous stage.
    pub stages: Vec<Stage>,
    /// Groups of customers by name. A canary step can name such a group to send its requests to the canary.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cohorts: BTreeMap<String, Cohort>,
    /// Accepts packages from `dujiang release create`. The platform cannot verify their commit and tests, and labels them so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_uploads: bool,
    /// Lets builds and programs run as the platform's user where the agents are not root, and so cannot isolate them. Anyone who
    /// can commit then controls the platform, so this is for a developer's machine. It grants nothing under root.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_unisolated: bool,
}

/// A branch of a Git repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GitSource {
    /// Any URL that `git fetch` accepts, without credentials.
    pub url: String,
    /// The name of the branch, without `refs/heads/`.
    #[serde(default = "default_branch")]
    pub branch: String,
    /// The project's directory within the repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// The entry of `applications` in `dujiang.yaml` that this pipeline releases, if the project has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub application: Option<AppId>,
    /// Seconds between checks for a new commit. Without it, only webhooks and users start runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub poll_s: Option<u32>,
    /// Where commit statuses are posted, followed by the commit: `https://git.example/api/v1/repos/OWNER/NAME/statuses/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status_url: Option<String>,
}

fn default_branch() -> String {
    "main".to_owned()
}

/// One stage of a pipeline, such as `production`: the application that runs the releases, and how they are verified and
/// rolled out.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Stage {
    /// The stage's name, such as `production`.
    pub name: String,
    /// The application that runs this stage's releases. The stage's first rollout creates the application.
    pub application: AppId,
    /// The name of the application's environment in the pipeline's project; `production` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub environment: Option<String>,
    /// Promotes each release as soon as it may enter. Only in the dev/test zone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub automatic: bool,
    /// The privileges that this stage's releases have beyond an ordinary application. Not allowed in the dev/test zone.
    #[serde(default, skip_serializing_if = "StagePrivileges::is_empty")]
    pub privileges: StagePrivileges,
    /// Hostnames that replace the hostnames in the project's file. Without this field, a release cannot add a hostname
    /// to the application.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostnames: Option<Vec<String>>,
    /// The applications that this stage's application calls, in place of the `services` in the project's file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub services: Option<Vec<AppId>>,
    /// Environment variables that this stage sets in addition to those in the project's file.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Paths at which the new instances must respond with 2xx before they get customers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub verify: Vec<String>,
    /// Canary steps. Without any, all customers are switched once the new instances are verified.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<CanaryStep>,
    /// How each step compares the canary with the stable version.
    #[serde(default)]
    pub analysis: AnalysisSpec,
    /// Requires that each release survives the loss of a data center in this stage, under this load and check. Only in
    /// the dev/test zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_drill: Option<DrillCommands>,
}

impl Stage {
    /// The scope of the stage's application, given the scope of the pipeline. If the stage's environment name is
    /// invalid, returns the pipeline's project.
    pub fn scope(&self, pipeline: &Scope) -> Scope {
        let project = pipeline.truncate(ScopeLevel::Project);
        let name = self.environment.as_deref().unwrap_or(DEFAULT_ENVIRONMENT);
        project.child(name).unwrap_or(project)
    }
}

/// The privileges of a stage's releases. Granting one takes an operator certificate and approval.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct StagePrivileges {
    /// Whether the stage's releases may be programs on the SDK, which hold their own certificate and database
    /// passwords.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub sdk: bool,
    /// The path prefixes below which the stage's releases may have routes on the shared hostnames (`*`), which no
    /// application owns.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shared_prefixes: Vec<String>,
}

impl StagePrivileges {
    /// Whether the stage's releases have no privilege: neither the use of the SDK nor routes on the shared hostnames.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// One step of a canary. The step's customers are added to the customers of the earlier steps.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CanaryStep {
    /// The names of the pipeline's cohorts whose customers are sent to the canary from this step on.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cohorts: Vec<String>,
    /// The units whose customers are sent to the canary.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub units: Vec<UnitId>,
    /// The percentage of all customers that are sent to the canary in this step.
    pub percent: u8,
    /// The minimum duration of the step, in seconds.
    pub duration_s: u32,
    /// Waits for `dujiang rollout promote` after the analysis has passed. The analysis continues meanwhile.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub pause: bool,
}

impl CanaryStep {
    /// Whether this step sends customers to the canary.
    pub fn has_customers(&self) -> bool {
        self.percent > 0 || !self.cohorts.is_empty() || !self.units.is_empty()
    }

    /// Describes the step's customers, such as `staff, 10 % of customers`; `preview` for a step without customers.
    pub fn describe(&self) -> String {
        let percent = (self.percent > 0).then(|| format!("{} % of customers", self.percent));
        let names = self
            .cohorts
            .iter()
            .cloned()
            .chain(self.units.iter().map(ToString::to_string));

        if self.has_customers() {
            join(names.chain(percent))
        } else {
            "preview".to_owned()
        }
    }
}

/// The status of a pipeline: its latest release and commit, the history of its stages, and its recent deployments.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct PipelineStatus {
    /// The number of the pipeline's latest release, as in the release's name `PIPELINE-NUMBER`.
    pub releases: u32,
    /// The latest commit for which a poll or a webhook started a run.
    pub commit: Option<String>,
    /// Why the last check of the Git branch for a new commit failed.
    pub poll_error: Option<String>,
    /// The status of each stage, by the stage's name.
    pub stages: BTreeMap<String, StageStatus>,
    /// The recent changes of the last stage, oldest first.
    pub deployments: Vec<Deployment>,
}

/// The history of a stage. Its application's spec names the release that runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct StageStatus {
    /// The release to which a rollback returns.
    pub previous: Option<String>,
    /// Who rolled the stage back, which suspends automatic promotion.
    pub held_by: Option<String>,
    /// The number of the latest release that automatic promotion has considered.
    pub considered: u32,
}

impl PipelineSpec {
    /// Builds the spec of the pipeline that the platform creates for `dujiang app deploy`. The pipeline has no Git
    /// source and no canary steps, and its only stage is named after the application's environment.
    pub fn implicit(application: AppId, environment: &Scope) -> Self {
        let stage = Stage {
            name: environment.name().to_owned(),
            application,
            environment: Some(environment.name().to_owned()),
            automatic: false,
            privileges: StagePrivileges::default(),
            hostnames: None,
            services: None,
            env: BTreeMap::new(),
            verify: Vec::new(),
            steps: Vec::new(),
            analysis: AnalysisSpec::default(),
            recovery_drill: None,
        };

        Self {
            source: None,
            stages: vec![stage],
            cohorts: BTreeMap::new(),
            allow_uploads: false,
            allow_unisolated: false,
        }
    }

    /// Whether the pipeline grants any privilege. If so, only the holder of an operator certificate can change the
    /// pipeline or its secrets.
    pub fn grants_privileges(&self) -> bool {
        self.allow_unisolated || self.stages.iter().any(|stage| !stage.privileges.is_empty())
    }

    /// Finds the stage with this name, and returns it together with the preceding stage. The error lists the pipeline's
    /// stages.
    pub fn stage(&self, name: &str) -> Result<(&Stage, Option<&Stage>), StageError> {
        let index = self.stages.iter().position(|stage| stage.name == name);
        let index = index.ok_or_else(|| StageError::Unknown {
            name: name.to_owned(),
            known: join(self.stages.iter().map(|stage| &stage.name)),
        })?;

        Ok((
            &self.stages[index],
            index.checked_sub(1).map(|previous| &self.stages[previous]),
        ))
    }
}

impl Kind for PipelineSpec {
    type Status = PipelineStatus;

    const KIND: &'static str = "Pipeline";
    const PLURAL: &'static str = "pipelines";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Source", "/spec/source/url"),
        ("Releases", "/status/releases"),
        ("Error", "/status/poll_error"),
    ];
    const RELATED: &'static [&'static str] =
        &[Self::PLURAL, "environments", ApplicationSpec::PLURAL];
    /// A pipeline is a part of an application or an environment only if it is implicit, because only an implicit
    /// pipeline lies in their scope.
    const PART_OF: &'static [&'static str] = &[ApplicationSpec::PLURAL, "environments"];
    const LEVEL: ScopeLevel = ScopeLevel::Project;
    const ACCESS: AccessClass = AccessClass::Workload;
    const HOLDS_DATA: bool = true;
    const CASCADES: bool = true;

    fn initial_status(&self, _: Timestamp) -> PipelineStatus {
        PipelineStatus::default()
    }

    fn qualify(&mut self, scope: &Scope) -> Result<(), FieldError> {
        for (index, stage) in self.stages.iter_mut().enumerate() {
            let field = |name: &str| format!("spec.stages[{index}].{name}");
            let environment = stage.scope(scope);
            if environment.level() != ScopeLevel::Environment {
                return Err(FieldError::new(
                    &field("environment"),
                    format!("must be the name of an environment of {scope}, such as dev"),
                ));
            }

            qualify(&environment, &field("application"), &mut stage.application)?;
            for unit in stage.steps.iter_mut().flat_map(|step| &mut step.units) {
                qualify(&environment, &field("steps"), unit)?;
            }
        }

        Ok(())
    }

    fn validate(
        new: &Pipeline,
        _: Option<&Pipeline>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let Self {
            source,
            stages,
            cohorts,
            ..
        } = &new.spec;
        errors.length("metadata.name", new.name().len(), 1..=NAME_LEN_MAX);
        if let Some(source) = source {
            validate_source(source, errors);
        }

        errors.length("spec.cohorts", cohorts.len(), 0..=LIST_MAX);
        for (name, cohort) in cohorts {
            let field = format!("spec.cohorts.{name}");
            let is_header = |name: &String| check_name(name).is_ok();
            errors.require(
                cohort.header.is_some() != cohort.claim.is_some(),
                &field,
                "needs either header or claim",
            );
            errors.require(
                cohort.header.iter().all(is_header),
                &field,
                "a header's name consists of a-z, 0-9 and '-'",
            );
            errors.length(&format!("{field}.values"), cohort.values.len(), 1..=256);
        }

        errors.length("spec.stages", stages.len(), 1..=LIST_MAX);
        let others = others.list::<Self>();
        let mut names = BTreeSet::new();
        let mut applications = BTreeSet::new();
        for (index, stage) in stages.iter().enumerate() {
            let field = |name: &str| format!("spec.stages[{index}].{name}");
            errors.require(
                check_name(&stage.name).is_ok() && names.insert(&stage.name),
                &field("name"),
                "must be a unique name",
            );

            let owner = others
                .iter()
                .filter(|other| !is_implicit(other))
                .find(|other| {
                    other
                        .spec
                        .stages
                        .iter()
                        .any(|candidate| candidate.application == stage.application)
                });
            let owner = owner
                .map(|pipeline| pipeline.name())
                .or_else(|| (!applications.insert(&stage.application)).then(|| new.name()));
            errors.check(
                &field("application"),
                owner.map_or(Ok(()), |owner| {
                    Err(format!("belongs to another stage of {owner}"))
                }),
            );

            let is_path = |path: &String| {
                path.starts_with('/') && path.bytes().all(|byte| byte.is_ascii_graphic())
            };
            for (name, paths) in [
                ("verify", &stage.verify),
                (
                    "privileges.shared_prefixes",
                    &stage.privileges.shared_prefixes,
                ),
            ] {
                errors.require(
                    paths.len() <= LIST_MAX && paths.iter().all(is_path),
                    &field(name),
                    "must be up to 16 URL paths",
                );
            }

            if let Some(commands) = &stage.recovery_drill {
                validate_commands(&field("recovery_drill"), commands, errors);
            }

            errors.nested(&field("analysis"), stage.analysis.validate());
            errors.length(&field("steps"), stage.steps.len(), 0..=LIST_MAX);
            for (index, step) in stage.steps.iter().enumerate() {
                let field = field(&format!("steps[{index}]"));
                errors.range(&format!("{field}.percent"), step.percent, 0..=100);
                errors.require(
                    step.has_customers() || step.pause,
                    &field,
                    "needs cohorts, units, percent or pause",
                );
                errors.require(
                    step.cohorts
                        .iter()
                        .all(|cohort| cohorts.contains_key(cohort)),
                    &format!("{field}.cohorts"),
                    "must be in spec.cohorts",
                );
            }
        }
    }

    fn references(pipeline: &Pipeline) -> Vec<Reference> {
        if is_implicit(pipeline) {
            let stages = pipeline.spec.stages.iter();
            return stages
                .map(|stage| Reference::to::<ApplicationSpec>("spec.stages", &stage.application))
                .collect();
        }

        pipeline
            .spec
            .stages
            .iter()
            .filter_map(|stage| Reference::to_scope("spec.stages", &stage.scope(pipeline.scope())))
            .collect()
    }
}

fn validate_source(
    GitSource {
        url,
        branch,
        directory,
        poll_s,
        status_url,
        ..
    }: &GitSource,
    errors: &mut FieldErrors,
) {
    let is_word = |text: &str| {
        (1..=512).contains(&text.len())
            && !text.starts_with('-')
            && text.bytes().all(|byte| byte.is_ascii_graphic())
    };
    let origin = |url: &str| url.splitn(4, '/').take(3).collect::<Vec<_>>().join("/");
    errors.require(is_word(url), "spec.source.url", "must be a Git URL");

    let message = format!("must not contain credentials; store the secret {GIT_TOKEN} instead");
    errors.require(
        !(url.starts_with("http") && origin(url).contains('@')),
        "spec.source.url",
        message,
    );
    errors.require(
        is_word(branch) && !branch.contains(['*', '?', '[', ':']),
        "spec.source.branch",
        "must be the name of a branch",
    );
    errors.require(
        directory.as_deref().is_none_or(is_inside),
        "spec.source.directory",
        "must be a relative path",
    );
    errors.range("spec.source.poll_s", poll_s.unwrap_or(1), 1..=86_400);

    if let Some(status_url) = status_url {
        errors.check("spec.source.status_url", check_url(status_url));
        errors.require(
            origin(status_url) == origin(url),
            "spec.source.status_url",
            "must be on the server of spec.source.url",
        );
    }
}

/// The secrets of the pipeline with the same name. Its steps get them as environment variables, and logs mask them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PipelineSecretSpec {
    /// The values by name. The API stores and returns them encrypted.
    pub secrets: BTreeMap<String, String>,
}

impl Kind for PipelineSecretSpec {
    type Status = Empty;

    const KIND: &'static str = "PipelineSecret";
    const PLURAL: &'static str = "pipelinesecrets";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[("Version", "/metadata/generation")];
    const RELATED: &'static [&'static str] = &[PipelineSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Project;
    const ACCESS: AccessClass = AccessClass::Workload;
    const PART_OF: &'static [&'static str] = &[PipelineSpec::PLURAL];
    const HOLDS_DATA: bool = true;
    const SECRET_FIELDS: &'static [&'static str] = &["spec.secrets"];

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        config::validate("spec.secrets", &new.spec.secrets, errors);
    }

    fn references(secret: &Object<Self>) -> Vec<Reference> {
        vec![Reference::to::<PipelineSpec>("metadata.name", secret.id())]
    }
}
