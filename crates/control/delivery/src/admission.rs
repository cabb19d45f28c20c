//! The admission step for pipelines and their secrets. It also keeps releases and their applications under the rollouts' control.

use dujiang_api::application::instances::InstanceTemplate;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::{Document, Kind, Object};
use dujiang_applications::encrypt_values;
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::approval::Requirement;
use dujiang_control_core::cache::Reader;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::scopes::is_implicit_name;
use dujiang_release::pipeline::{Pipeline, PipelineSecretSpec, PipelineSpec};
use dujiang_release::release::{FreezeWindowSpec, ReleaseSpec};
use dujiang_release::rollout::RolloutSpec;
use dujiang_types::{Code, Scope};

use crate::keys::DeliveryKeys;
use crate::support::is_production;

/// The URL schemes with which Git uses neither the files nor the SSH keys of the build host.
const REMOTE_SCHEMES: [&str; 3] = ["https://", "http://", "git://"];

pub(crate) struct DeliveryAdmission;

fn typed<K: Kind>(document: Option<&Document>) -> Option<Object<K>> {
    document?.typed().ok()
}

impl AdmissionStep for DeliveryAdmission {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        let reader = &context.reader;
        let old = request.old.as_ref();
        let new = request.new.as_ref();
        match request.kind.info.kind.as_str() {
            _ if request.by_controller => {}
            ApplicationSpec::KIND => {
                let Some(new) = typed(new) else { return Ok(()) };

                // An approved change passed the check of its credential when it was requested.
                let has_certificate = request.caller.has_certificate() || request.approved;
                check_program(reader, typed(old).as_ref(), &new, has_certificate)?;
            }
            PipelineSpec::KIND => {
                let old = typed::<PipelineSpec>(old);
                let new = typed::<PipelineSpec>(new);
                if let Some(new) = &new {
                    if old.is_none() && is_implicit_name(PipelineSpec::PLURAL, new.name()) {
                        return Err(ApiError::invalid(
                            "metadata.name: the suffix -deploy is reserved for `dujiang app deploy`; choose another",
                        ));
                    }
                    check_stages(reader, new)?;
                    if old.as_ref().is_none_or(|old| old.spec != new.spec) {
                        check_may_change(request, new)?;
                        check_source_url(request, old.as_ref(), new)?;
                        check_status_url(request, old.as_ref(), new)?;
                    }
                }

                for version in old.iter().chain(&new) {
                    require_approval_for(reader, request, version)?;
                }
            }
            PipelineSecretSpec::KIND => {
                let pipeline = reader
                    .find::<PipelineSpec>(request.name)?
                    .ok_or_else(|| ApiError::not_found(PipelineSpec::KIND, request.name))?;
                if let Some(mut secret) = typed::<PipelineSecretSpec>(new) {
                    // Secrets are the environment of the build, and a variable such as `LD_PRELOAD` runs code in it.
                    check_may_change(request, &pipeline)?;
                    encrypt_values(
                        &context.extension::<DeliveryKeys>().pipeline_keys(&pipeline),
                        &mut secret.spec.secrets,
                    )?;
                    request.new = Some(secret.to_document());
                }

                require_approval_for(reader, request, &pipeline)?;
            }
            // A window guards the zones with approval, even on a platform that is not in production.
            FreezeWindowSpec::KIND if !request.is_harmless() => {
                request.require(Requirement::UnlessAlone);
            }
            ReleaseSpec::KIND
                if request
                    .old
                    .as_ref()
                    .is_some_and(|release| is_in_use(reader, release)) =>
            {
                return Err(rejected(format!(
                    "an application runs {}; promote another release first",
                    request.name
                )));
            }
            _ => {}
        }

        Ok(())
    }
}

/// Requires approval for a change of a pipeline or its secrets if the pipeline grants privileges or has a production
/// stage. A pipeline is in no zone itself, but decides what runs in the zones of its stages.
fn require_approval_for(
    reader: &Reader,
    request: &mut AdmissionRequest<'_>,
    pipeline: &Pipeline,
) -> ApiResult<()> {
    let mut is_sensitive = pipeline.spec.grants_privileges();
    for stage in &pipeline.spec.stages {
        is_sensitive |= is_production(reader, &stage.scope(pipeline.scope()))?;
    }

    if is_sensitive && !request.is_harmless() {
        request.require(Requirement::UnlessAlone);
    }
    Ok(())
}

/// Allows only the platform's staff to set a pipeline's source to a local path or an SSH URL. A path on the build host
/// could name another tenant's repository.
fn check_source_url(
    request: &AdmissionRequest<'_>,
    old: Option<&Pipeline>,
    new: &Pipeline,
) -> ApiResult<()> {
    let Some(source) = &new.spec.source else {
        return Ok(());
    };

    let is_remote = REMOTE_SCHEMES
        .iter()
        .any(|scheme| source.url.starts_with(scheme));
    let is_unchanged = old
        .and_then(|old| old.spec.source.as_ref())
        .is_some_and(|old| old.url == source.url);
    if is_remote || is_unchanged || request.caller.is_staff() || request.approved {
        return Ok(());
    }

    let detail = "a local path or SSH in spec.source.url requires a role for the whole platform; use an https:// URL";
    Err(ApiError::new(Code::Forbidden, detail))
}

/// Allows only the platform's staff to set a pipeline's `status_url`. The control plane posts to that URL from its own
/// network, which tenants must not reach.
fn check_status_url(
    request: &AdmissionRequest<'_>,
    old: Option<&Pipeline>,
    new: &Pipeline,
) -> ApiResult<()> {
    let status_url = |pipeline: &Pipeline| pipeline.spec.source.as_ref()?.status_url.clone();
    let wanted = status_url(new);
    if wanted.is_none()
        || wanted == old.and_then(status_url)
        || request.caller.is_staff()
        || request.approved
    {
        return Ok(());
    }

    let detail = "setting spec.source.status_url requires a role for the whole platform; ask an administrator, or omit it";
    Err(ApiError::new(Code::Forbidden, detail))
}

/// Requires an operator certificate for every change of a pipeline that grants privileges, because anyone who chooses
/// the pipeline's source can use those privileges.
fn check_may_change(request: &AdmissionRequest<'_>, pipeline: &Pipeline) -> ApiResult<()> {
    // An approved change passed this check when it was requested.
    if !pipeline.spec.grants_privileges() || request.caller.has_certificate() || request.approved {
        return Ok(());
    }

    let detail = format!(
        "the pipeline {} grants privileges; use an operator certificate to change it or its secrets",
        pipeline.name()
    );
    Err(ApiError::new(Code::Forbidden, detail))
}

fn is_in_use(reader: &Reader, release: &Document) -> bool {
    releases_in_use(reader, release.scope())
        .iter()
        .any(|id| id == release.id())
}

/// Returns the ids of the releases that any application instance within `scope` runs or is about to run.
pub(crate) fn releases_in_use(reader: &Reader, scope: &Scope) -> Vec<String> {
    let releases = reader
        .list_in::<ApplicationSpec>(scope)
        .flat_map(|application| {
            application
                .status
                .revisions
                .iter()
                .map(|revision| &revision.template.release)
                .chain([&application.spec.release])
        });

    releases
        .flatten()
        .map(|release| release.name.clone())
        .collect()
}

/// Checks each stage of a pipeline against the stage's zone. Automatic promotion and recovery drills are allowed only in
/// the dev/test zone, and privileges only outside that zone.
fn check_stages(reader: &Reader, pipeline: &Pipeline) -> ApiResult<()> {
    for (index, stage) in pipeline.spec.stages.iter().enumerate() {
        let is_production = is_production(reader, &stage.scope(pipeline.scope()))?;
        if is_production && stage.automatic {
            return Err(ApiError::invalid(format!(
                "spec.stages[{index}].automatic: needs an environment in the dev/test zone"
            )));
        }

        if is_production && stage.recovery_drill.is_some() {
            return Err(ApiError::invalid(format!(
                "spec.stages[{index}].recovery_drill: needs an environment in the dev/test zone"
            )));
        }

        if !is_production && !stage.privileges.is_empty() {
            return Err(ApiError::invalid(format!(
                "spec.stages[{index}].privileges: cannot be granted in the dev/test zone, where rollouts need no approval"
            )));
        }
    }

    Ok(())
}

/// Refuses a direct change of an application's program during a rollout, or one that sets a release. Outside the
/// dev/test zone, replacing a release by an unsigned program also needs an operator certificate, whose holder could
/// sign anything anyway.
fn check_program(
    reader: &Reader,
    old: Option<&Application>,
    new: &Application,
    has_certificate: bool,
) -> ApiResult<()> {
    let name = new.name();
    let before = old.map(|old| old.spec.template());
    if before.as_ref() == Some(&new.spec.template()) || old.is_none() && new.spec.is_placeholder() {
        return Ok(());
    }

    let needs_release = matches!(
        before,
        Some(InstanceTemplate {
            release: Some(_),
            ..
        })
    ) || reader.settings().production;
    let rollout = reader.find::<RolloutSpec>(new.id())?;
    let cause = if rollout.is_some() {
        "a rollout is in progress; wait for it, or run `dujiang rollout undo`"
    } else if new.spec.release.is_some() {
        "only a rollout sets or changes a release; use `dujiang release promote`"
    } else if needs_release && !has_certificate && is_production(reader, new.scope())? {
        "outside the dev/test zone it runs only signed releases; use `dujiang release promote`"
    } else {
        return Ok(());
    };

    Err(ApiError::new(
        Code::Rejected,
        format!("cannot change the program of {name}: {cause}"),
    ))
}
