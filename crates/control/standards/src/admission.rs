//! The admission step that checks resources against the standards, and that admits standards and waivers themselves.
//!
//! Deletions and the standards' own resources are never evaluated, so a broken rule can always be repaired.

use dujiang_api::application::ApplicationSpec;
use dujiang_api::config::ConfigSpec;
use dujiang_api::unit::{Durability, UnitSpec};
use dujiang_api::{Document, Kind as _, Object};
use dujiang_control_core::admission::{
    AdmissionContext, AdmissionRequest, AdmissionStep, new_object,
};
use dujiang_control_core::approval::Requirement;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::initial_unit::initial_unit;
use dujiang_control_core::visibility::Visibility;
use dujiang_standards::{
    DEPENDENCY_KINDS, Enforcement, Finding, Job, RESOURCE_KINDS, Rulebook, StandardSpec,
    TenantStandardSpec, WaiverSpec, WaiverStatus, first_secret_line,
};
use dujiang_types::Scope;
use jiff::SignedDuration;
use serde_json::json;

use crate::evaluation::{
    has_subjects, input_of_resource, reject_blocking, rulebook, stored_inputs,
};
use crate::evaluator::Evaluator;

const WAIVER_DURATION_MAX: SignedDuration = SignedDuration::from_hours(366 * 24);

pub(crate) struct StandardsAdmission;

impl AdmissionStep for StandardsAdmission {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        if let Some(unit) = requested_asynchronous_unit(context, request) {
            Box::pin(admit_resource(context, request, unit, None)).await?;
        }

        // A rollout checks its release before it changes anything, and must be able to roll back.
        let Some(new) = request
            .new
            .clone()
            .filter(|new| !request.by_controller && new.metadata.deleted_at.is_none())
        else {
            return Ok(());
        };

        if new.kind == ConfigSpec::KIND {
            reject_plain_secrets(&new, request.old.as_ref())?;
        }

        match &*new.kind {
            StandardSpec::KIND | TenantStandardSpec::KIND => {
                admit_standard(context, request, &new).await
            }
            WaiverSpec::KIND => admit_waiver(context, request, new),
            kind if RESOURCE_KINDS.iter().any(|(known, _)| *known == kind) => {
                let stored = request.old.clone();
                admit_resource(context, request, new, stored).await
            }
            _ => Ok(()),
        }
    }
}

/// Refuses a new or changed configuration document with a password in plain text. No enforcement level or waiver
/// applies, because a password could never be removed from the audit log.
fn reject_plain_secrets(config: &Document, old: Option<&Document>) -> ApiResult<()> {
    for (key, text) in config.spec["documents"].as_object().into_iter().flatten() {
        if old.is_none_or(|old| old.spec["documents"][key] != *text)
            && let Some(line) = first_secret_line(key, text.as_str().unwrap_or_default())
        {
            return Err(ApiError::invalid(format!(
                "line {line} of {key} holds a password or key; store the value as a secret and write $(secret.KEY), or use `dujiang config document set`, which does both"
            )));
        }
    }

    Ok(())
}

/// The asynchronous unit that a write of an application newly asks for, if any.
///
/// A controller creates that unit later, and the writes of controllers are not checked. Without a check now, a team
/// could use `database.durability` to avoid the standards for units.
fn requested_asynchronous_unit(
    context: &AdmissionContext<'_>,
    request: &AdmissionRequest<'_>,
) -> Option<Document> {
    if request.kind.info.kind != ApplicationSpec::KIND {
        return None;
    }

    let unit_of = |document: &Document| initial_unit(&document.typed::<ApplicationSpec>().ok()?);
    let application = request.new.as_ref()?;
    let unit = unit_of(application)?;
    if unit.durability == Durability::Synchronous
        || request.old.as_ref().and_then(unit_of).as_ref() == Some(&unit)
    {
        return None;
    }

    let key = ApplicationSpec::key(application.id());
    let is_first = context.reader.referring::<UnitSpec>(&key).next().is_none();
    is_first.then(|| {
        new_object(application.name(), unit)
            .in_scope(application.scope())
            .to_document()
    })
}

/// Checks a resource against the standards, and rejects violations of enforced standards. A violation that the old
/// version already had only warns, unless an application's template changes. The resource can thus still be scaled,
/// repaired and deleted.
async fn admit_resource(
    context: &AdmissionContext<'_>,
    request: &mut AdmissionRequest<'_>,
    new: Document,
    stored: Option<Document>,
) -> ApiResult<()> {
    // A placeholder application runs nothing, and its first deployment is checked in full.
    if new.kind == ApplicationSpec::KIND
        && new
            .typed::<ApplicationSpec>()
            .is_ok_and(|application| application.spec.is_placeholder())
    {
        return Ok(());
    }

    let template = |document: &Document| {
        document
            .typed::<ApplicationSpec>()
            .ok()
            .map(|application| application.spec.template())
    };
    let old = stored.clone().filter(|old| template(old) == template(&new));

    // Advisories and the names of teams are read unguarded. The standards, the waivers and the zone are guarded.
    let cluster = context.unguarded();
    let scope = new.inner_scope();
    let evaluator = Evaluator::new(cluster, &scope);
    let mut rulebook = rulebook(&context.reader, &scope)?;
    rulebook
        .tenant_standards
        .retain(|_, standard| has_subjects(&new.kind, &standard.scope));

    let input = input_of_resource(cluster, new, stored).await?;
    let findings = evaluator
        .check_resource(rulebook.clone(), input)
        .await?
        .findings;
    let mut blocking: Vec<&Finding> = findings
        .iter()
        .filter(|finding| finding.reaches(Enforcement::Enforce))
        .collect();

    if !blocking.is_empty()
        && let Some(old) = old
    {
        let input = input_of_resource(cluster, old, None).await?;
        let before = evaluator.check_resource(rulebook, input).await?.findings;
        // An exhausted budget fails both checks alike, which says nothing about the old version.
        let is_exhausted = evaluator.budget.is_exhausted();
        blocking.retain(|finding| {
            (is_exhausted && finding.is_unchecked())
                || !before.iter().any(|other| other.is_same(finding))
        });
    }

    reject_blocking(blocking)?;
    request.warnings.extend(
        findings
            .iter()
            .filter(|finding| finding.reaches(Enforcement::Warn))
            .map(ToString::to_string),
    );

    Ok(())
}

/// Admits a new or changed standard: tests its rule against its examples, and warns the author about existing resources
/// that violate the rule.
async fn admit_standard(
    context: &AdmissionContext<'_>,
    request: &mut AdmissionRequest<'_>,
    new: &Document,
) -> ApiResult<()> {
    let parse = |document: &Document| serde_json::from_value::<StandardSpec>(document.spec.clone());
    let name = new.scope().path_of(new.name());
    let spec = parse(new).map_err(ApiError::internal)?;
    let old = request.old.as_ref().and_then(|old| parse(old).ok());
    let is_group = new.kind == StandardSpec::KIND;

    // Weakening a standard of the group is like deleting it, and any change of its rule can weaken it.
    let may_weaken = |old: &StandardSpec| {
        old.enforcement > spec.enforcement
            || (old.enforcement > Enforcement::Audit && !old.has_same_rule(&spec))
    };
    if is_group && old.as_ref().is_some_and(may_weaken) {
        request.require(Requirement::UnlessAlone);
    }

    if old.is_some_and(|old| old.has_same_rule(&spec) && old.enforcement >= spec.enforcement) {
        return Ok(());
    }

    // What the rule finds among the stored resources only yields warnings.
    let cluster = context.unguarded();
    let evaluator = Evaluator::new(cluster, new.scope());
    let examples = Job::Examples {
        path: name.clone(),
        standard: Box::new(spec.clone()),
    };
    let errors = evaluator.run(examples).await?.findings;
    if !errors.is_empty() {
        let messages: Vec<String> = errors.into_iter().map(|error| error.message).collect();
        return Err(ApiError::invalid(messages.join("; ")));
    }

    if DEPENDENCY_KINDS.contains(&spec.scope.as_str()) {
        // Releases may have to be pulled from the registry, for which admission does not wait.
        request.warnings.push(format!(
            "the next scan checks the running releases against {name}"
        ));
        return Ok(());
    }

    let visibility = Visibility::All.within(new.scope())?;
    let inputs = stored_inputs(cluster, &visibility, Some(&spec.scope)).await?;
    let only = [(name.clone(), spec)].into();
    let waivers = cluster
        .unguarded_snapshot()
        .list::<WaiverSpec>()
        .filter(|waiver| waiver.spec.standard == name)
        .map(|waiver| (waiver.path(), waiver.spec.clone()))
        .collect();
    let rulebook = Rulebook {
        waivers,
        ..if is_group {
            Rulebook {
                standards: only,
                ..Rulebook::default()
            }
        } else {
            Rulebook::of_tenant(only)
        }
    };

    let mut findings = evaluator.check(rulebook, inputs).await?.findings;
    if let Some(error) = findings.iter().find(|finding| finding.is_unchecked()) {
        request.warnings.push(format!(
            "existing violations of {name} are unknown: {}",
            error.message
        ));
    }

    findings.retain(|finding| finding.standard == name && finding.waiver.is_none());
    request.warnings.extend(
        (!findings.is_empty())
            .then(|| format!("existing violations of {name}: {}", findings.len())),
    );
    request
        .warnings
        .extend(findings.iter().map(ToString::to_string));

    Ok(())
}

/// The subjects of a waiver that name no resource and no pipeline within the waiver's reach.
fn unknown_subjects(cache: &ResourceCache, waiver: &Object<WaiverSpec>) -> Vec<String> {
    // A waiver of the built-in project also covers the resources that are in no project.
    let project = waiver.scope();
    let reach = if project.is_built_in() {
        &Scope::PLATFORM
    } else {
        project
    };

    let mut unknown = waiver.spec.subjects.clone();
    let plurals = RESOURCE_KINDS.iter().map(|(_, plural)| *plural);
    for document in plurals
        .chain(["pipelines"])
        .flat_map(|plural| cache.documents_in(plural, reach))
    {
        let path = document.scope().path_of(document.name());
        unknown.retain(|subject| subject != document.name() && *subject != path);
    }
    unknown
}

fn admit_waiver(
    context: &AdmissionContext<'_>,
    request: &mut AdmissionRequest<'_>,
    mut new: Document,
) -> ApiResult<()> {
    if request.old.as_ref().is_some_and(|old| old.spec == new.spec) {
        return Ok(());
    }

    let waiver = new.typed::<WaiverSpec>().map_err(ApiError::internal)?;
    let (expires_at, now) = (waiver.spec.expires_at, context.now());
    if expires_at <= now || expires_at > now + WAIVER_DURATION_MAX {
        return Err(ApiError::invalid(
            "spec.expires_at: must be in the future, and at most a year ahead",
        ));
    }

    // An unknown name is no error, because an enforced standard refuses the first deployment that would create the subject.
    for subject in unknown_subjects(&context.unguarded().unguarded_snapshot(), &waiver) {
        request.warnings.push(format!(
            "spec.subjects: nothing in the project is named {subject}; check the spelling, unless you have yet to create that subject"
        ));
    }

    new.status = json!(WaiverStatus {
        requested_by: request.caller.name.clone(),
        approved_by: request.approver.clone().unwrap_or_default()
    });
    request.new = Some(new);
    request.require(Requirement::Always);
    Ok(())
}
