//! Loads the standards in force, and turns stored resources into subjects.

use std::collections::BTreeMap;

use dujiang_api::migration::MigrationSetSpec;
use dujiang_api::{AppId, Code, Document, Kind as _, Scope, ScopeLevel};
use dujiang_apiserver::App;
use dujiang_apiserver::error::{ApiError, ApiResult};
use dujiang_iaas::kinds::EnvironmentSpec;
use dujiang_standards::{
    Finding, RESOURCE_KINDS, Report, Rulebook, StandardSpec, Subject, TenantStandardSpec,
    WaiverSpec, built_in,
};
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use tokio::task::spawn_blocking;

/// Lists the built-in standards that have been published once, so that a deleted one stays deleted.
pub(crate) const SEEDED_KEY: &str = dujiang_cache::SEEDED_STANDARDS_KEY;
/// The team of whatever has no owner and no tenant.
const PLATFORM_TEAM: &str = "platform";
const QUOTED_FINDINGS_MAX: usize = 5;

/// Lists further subjects for the scan, such as the SBOMs of the releases that run.
pub type RunningSubjects = fn(App) -> BoxFuture<'static, ApiResult<Vec<Subject>>>;

/// The standards and waivers in the store, without their examples. Until the built-in ones are stored, they apply as shipped.
pub async fn rulebook(app: &App) -> ApiResult<Rulebook> {
    // Read first, because the seeding may commit between the two reads.
    let is_seeded = app.store().get(SEEDED_KEY).await?.is_some();
    let mut standards: BTreeMap<_, _> = app
        .resources
        .list::<StandardSpec>()
        .await?
        .into_iter()
        .map(|standard| (standard.metadata.name, standard.spec))
        .collect();
    if standards.is_empty() && !is_seeded {
        standards = built_in();
    }

    let mut rulebook = Rulebook {
        standards,
        is_partial: false,
        tenant_standards: app
            .resources
            .list::<TenantStandardSpec>()
            .await?
            .into_iter()
            .map(|standard| (standard.scope().path_of(standard.name()), standard.spec.0))
            .collect(),
        waivers: app
            .resources
            .list::<WaiverSpec>()
            .await?
            .into_iter()
            .map(|waiver| (waiver.path(), waiver.spec))
            .collect(),
    };

    rulebook
        .standards
        .values_mut()
        .chain(rulebook.tenant_standards.values_mut())
        .for_each(|standard| standard.examples.clear());
    Ok(rulebook)
}

/// Checks subjects on a blocking thread, so that no rule delays a lease.
pub async fn evaluate(rulebook: Rulebook, subjects: Vec<Subject>) -> ApiResult<Report> {
    spawn_blocking(move || rulebook.check(&subjects, Timestamp::now()))
        .await
        .map_err(ApiError::internal)
}

/// Fails with the remedies if there are any findings.
pub fn reject_blocking<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> ApiResult<()> {
    let quoted: Vec<String> = findings
        .into_iter()
        .take(QUOTED_FINDINGS_MAX)
        .map(|finding| format!("{finding}. {}", finding.remedy.en))
        .collect();
    if quoted.is_empty() {
        Ok(())
    } else {
        Err(ApiError::new(Code::StandardViolated, quoted.join(" ")))
    }
}

/// The team that a resource or its application declares. It only groups scorecards: the scope decides what applies.
fn declared_team(app: &App, document: &Document) -> Option<String> {
    if let Some(owner) = document.spec["owner"].as_str() {
        return Some(owner.to_owned());
    }

    let application = if document.kind == MigrationSetSpec::KIND {
        document.id()
    } else {
        document.spec["application"].as_str()?
    };
    let application: AppId = application.parse().ok()?;

    app.cache()
        .applications
        .get(&application)?
        .spec
        .owner
        .clone()
}

/// The team and the zone of something in `scope`.
pub async fn team_and_zone(
    app: &App,
    scope: &Scope,
    owner: Option<String>,
) -> ApiResult<(String, String)> {
    let team = match owner {
        Some(owner) => owner,
        None if scope.is_built_in() => PLATFORM_TEAM.to_owned(),
        None => scope.truncate(ScopeLevel::Project).to_string(),
    };
    let environment = match scope.level() {
        ScopeLevel::Environment => app.resources.get::<EnvironmentSpec>(&scope.id()).await?,
        _ => None,
    };

    Ok((
        team,
        environment.map_or_else(
            || "internal".to_owned(),
            |environment| environment.spec.zone,
        ),
    ))
}

/// The subjects of a resource, each with its zone and team. `old` is its stored version.
pub async fn subjects_of_resource(
    app: &App,
    document: Document,
    old: Option<Document>,
) -> ApiResult<Vec<Subject>> {
    let scope = document.inner_scope();
    let owner = declared_team(app, &document);
    let (team, zone) = team_and_zone(app, &scope, owner).await?;
    let zone = document.spec["zone"]
        .as_str()
        .filter(|_| document.kind == EnvironmentSpec::KIND)
        .map_or(zone, str::to_owned);
    let mut subjects = spawn_blocking(move || Subject::of_resource(&document, old.as_ref()))
        .await
        .map_err(ApiError::internal)?;

    for subject in &mut subjects {
        subject.team = team.clone();
        subject.zone = zone.clone();
        subject.owner_scope = scope.clone();
    }

    Ok(subjects)
}

/// The subjects of everything on the platform for which there is a standard.
pub(crate) async fn all_subjects(app: &App, rulebook: &Rulebook) -> ApiResult<Vec<Subject>> {
    let scopes: Vec<&str> = rulebook
        .standards
        .values()
        .chain(rulebook.tenant_standards.values())
        .map(|standard| standard.scope.as_str())
        .collect();
    let is_needed = |kind: &str| scopes.contains(&kind) || ["Api", "MigrationSet"].contains(&kind);
    let plurals: Vec<&str> = RESOURCE_KINDS
        .iter()
        .filter(|(kind, _)| is_needed(kind))
        .map(|(_, plural)| *plural)
        .collect();

    let mut subjects = app.extension::<RunningSubjects>()(app.clone()).await?;
    for document in app
        .documents(&plurals, None)
        .await?
        .into_iter()
        .filter(|document| document.metadata.deleted_at.is_none())
    {
        subjects.extend(subjects_of_resource(app, document, None).await?);
    }

    Ok(subjects)
}
