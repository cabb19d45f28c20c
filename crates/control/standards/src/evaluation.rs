//! Loads the standards in force, and turns stored resources into inputs for the evaluator.

use std::collections::BTreeMap;

use dujiang_api::config::ConfigSpec;
use dujiang_api::unit::migration::MigrationSetSpec;
use dujiang_api::{Document, Kind, Object};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::{Reader, Record, Transaction};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::visibility::Visibility;
use dujiang_iaas::kinds::EnvironmentSpec;
use dujiang_standards::{
    Content, Finding, Input, RESOURCE_KINDS, Rulebook, StandardSpec, TenantStandardSpec,
    WaiverSpec, built_in,
};
use dujiang_types::{AppId, Code, Scope, ScopeLevel};
use futures_util::future::BoxFuture;

/// The store key that lists the built-in standards that have already been published, so that a deleted standard is not
/// published again.
pub(crate) const SEEDED_KEY: &str = dujiang_control_core::cache::SEEDED_STANDARDS_KEY;
/// The team on whose scorecard a resource appears if the resource declares no owner and lies in the built-in scope.
const PLATFORM_TEAM: &str = "platform";
const QUOTED_FINDINGS_MAX: usize = 5;

/// A function that supplies further inputs for the compliance scan: the SBOMs of the running releases that are visible
/// to the caller.
pub type RunningReleases = fn(&Cluster, Visibility) -> BoxFuture<'_, ApiResult<Vec<Input>>>;

/// Loads the architecture standards and waivers that can apply in the tenant of `scope`, without their examples. Until
/// the built-in standards are stored, they apply as shipped. Fails if a stored standard is corrupt.
pub fn rulebook(reader: &Reader, scope: &Scope) -> ApiResult<Rulebook> {
    let mut rulebook = Rulebook::default();
    for record in reader.records(&StandardSpec::key("")) {
        let standard = readable::<StandardSpec>(record)?;
        rulebook
            .standards
            .insert(standard.name().to_owned(), standard.spec.clone());
    }
    if rulebook.standards.is_empty() && reader.record(SEEDED_KEY).is_none() {
        rulebook.standards = built_in();
    }

    // The waivers of the built-in project also cover resources that belong to no project.
    let mut waivers = Vec::new();
    if scope.level() < ScopeLevel::Project {
        waivers
            .extend(reader.list_in::<WaiverSpec>(&Scope::built_in().truncate(ScopeLevel::Project)));
    }

    let tenant = scope.truncate(ScopeLevel::Tenant);
    if !tenant.is_platform() {
        waivers.extend(reader.list_in::<WaiverSpec>(&tenant));
        for record in reader.records_in(TenantStandardSpec::PLURAL, &tenant) {
            let standard = readable::<TenantStandardSpec>(record)?;
            let path = standard.scope().path_of(standard.name());
            rulebook
                .tenant_standards
                .insert(path, standard.spec.0.clone());
        }
    }

    rulebook.waivers = waivers
        .into_iter()
        .map(|waiver| (waiver.path(), waiver.spec.clone()))
        .collect();
    rulebook
        .standards
        .values_mut()
        .chain(rulebook.tenant_standards.values_mut())
        .for_each(|standard| standard.examples.clear());
    Ok(rulebook)
}

/// Returns the decoded object of a record, or an error if the record is corrupt. A corrupt standard must fail the check
/// instead of being skipped.
fn readable<K: Kind>(record: &Record) -> ApiResult<&Object<K>> {
    record.object().ok_or_else(|| {
        ApiError::new(
            Code::Internal,
            format!("{} is corrupt; delete it", record.entry.key),
        )
    })
}

/// Returns a `StandardViolated` error if there are any findings. The message quotes the first five findings with their
/// remedies.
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

/// The team that a resource, or else its application, declares as `owner`; `None` if neither declares one. The team
/// only groups compliance scorecards; the scope decides which standards apply.
fn declared_team(cluster: &Cluster, document: &Document) -> Option<String> {
    if let Some(owner) = document.spec["owner"].as_str() {
        return Some(owner.to_owned());
    }

    let application = if [MigrationSetSpec::KIND, ConfigSpec::KIND].contains(&&*document.kind) {
        document.id()
    } else {
        document.spec["application"].as_str()?
    };
    let application: AppId = application.parse().ok()?;

    cluster
        .unguarded_snapshot()
        .applications
        .get(&application)?
        .spec
        .owner
        .clone()
}

/// Returns the team and the zone of a resource in `scope`. The team is `owner` if given, and otherwise the project, or
/// `platform` in the built-in scope. The zone is the environment's zone, or `internal` without an environment.
pub fn team_and_zone(
    reader: &Reader,
    scope: &Scope,
    owner: Option<String>,
) -> ApiResult<(String, String)> {
    let team = match owner {
        Some(owner) => owner,
        None if scope.is_built_in() => PLATFORM_TEAM.to_owned(),
        None => scope.truncate(ScopeLevel::Project).to_string(),
    };
    let environment = match scope.level() {
        ScopeLevel::Environment => reader.find::<EnvironmentSpec>(&scope.id())?,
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

/// Wraps a resource as an input for a check of standards, and looks up the resource's security zone and owning team.
/// `old` is the stored version that a write replaces, if any.
pub async fn input_of_resource(
    cluster: &Cluster,
    mut document: Document,
    mut old: Option<Document>,
) -> ApiResult<Input> {
    // No rule reads the earlier versions of a configuration, which are most of its size.
    if document.kind == ConfigSpec::KIND {
        document.status.take();
        if let Some(old) = &mut old {
            old.status.take();
        }
    }

    let scope = document.inner_scope();
    let owner = declared_team(cluster, &document);
    let (team, zone) = team_and_zone(&cluster.cache.read().await?, &scope, owner)?;
    let zone = match document.spec["zone"].as_str() {
        Some(own) if document.kind == EnvironmentSpec::KIND => own.to_owned(),
        _ => zone,
    };

    let content = Content::Resource {
        document: Box::new(document),
        old: old.map(Box::new),
        zone,
    };
    Ok(Input {
        scope,
        team,
        content,
    })
}

/// Collects the stored resources within `visibility` as inputs for a check of standards. Deleted resources, and kinds
/// that no standard can judge, are left out. With `subject_kind`, only resources that can contain subjects of that kind
/// are returned.
pub(crate) async fn stored_inputs(
    cluster: &Cluster,
    visibility: &Visibility,
    subject_kind: Option<&str>,
) -> ApiResult<Vec<Input>> {
    let cache = cluster.cache.current().await?;
    let mut documents = BTreeMap::new();
    for (kind, plural) in RESOURCE_KINDS {
        if subject_kind.is_none_or(|wanted| has_subjects(kind, wanted)) {
            for scope in visibility.subtrees() {
                documents.extend(
                    cache
                        .documents_in(plural, &scope)
                        .map(|document| ((kind, document.id()), document)),
                );
            }
        }
    }

    let mut inputs = Vec::new();
    for document in documents.into_values() {
        if document.metadata.deleted_at.is_none() {
            // Use a separate cache transaction, so that these reads do not become part of the caller's transaction.
            inputs.push(
                Transaction::new()
                    .run(input_of_resource(cluster, document.clone(), None))
                    .await?,
            );
        }
    }

    Ok(inputs)
}

/// Whether a standard that judges `subject_kind` has anything to check in a resource of `kind`. This is true for equal
/// kinds, for the `OpenApi` document of an `Api`, for the documents of a `Config`, and for each
/// `Migration` of a `MigrationSet`.
pub(crate) fn has_subjects(kind: &str, subject_kind: &str) -> bool {
    kind == subject_kind
        || matches!(
            (kind, subject_kind),
            ("Api", "OpenApi") | ("Config", "SpringConfig") | ("MigrationSet", "Migration")
        )
}

/// Groups the inputs of a compliance scan by the scope of their tenant, so that each tenant is checked separately.
pub(crate) fn by_tenant(inputs: Vec<Input>) -> BTreeMap<Scope, Vec<Input>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for input in inputs {
        groups
            .entry(input.scope.truncate(ScopeLevel::Tenant))
            .or_default()
            .push(input);
    }
    groups
}
