//! The admission step that keeps every hostname within a domain that is delegated to its application.

use dujiang_api::application::ApplicationSpec;
use dujiang_api::traffic::publication::ApiSpec;
use dujiang_api::{Document, Kind as _};
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::cache::Reader;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_iaas::kinds::EnvironmentSpec;
use dujiang_iaas::kinds::{DomainSpec, is_delegated};
use dujiang_types::validation::join;
use dujiang_types::{Code, FieldError, Scope};

/// The admission step that checks hostnames against delegated domains. The check also applies to writes by rollouts and
/// by holders of operator certificates.
pub(crate) struct DomainAdmission;

impl AdmissionStep for DomainAdmission {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        let resources = &context.reader;

        match (request.kind.info.kind.as_str(), &request.new) {
            (ApplicationSpec::KIND, Some(new)) => check_claims(resources, new, "spec.hostnames"),
            (ApiSpec::KIND, Some(new)) => check_claims(resources, new, "spec.hostname"),
            (DomainSpec::KIND, new) => {
                // A domain that is marked for deletion may disappear with this write.
                let kept = new.as_ref().filter(|new| new.metadata.deleted_at.is_none());
                check_change(resources, request.name, kept)
            }
            _ => Ok(()),
        }
    }
}

/// Returns the DNS names that an application or API claims. The list is empty if the document cannot be decoded.
fn hostnames(document: &Document) -> Vec<String> {
    let names = if document.kind == ApiSpec::KIND {
        document
            .typed::<ApiSpec>()
            .map(|api| Vec::from_iter(api.spec.hostname))
    } else {
        document
            .typed::<ApplicationSpec>()
            .map(|application| application.spec.dns_names())
    };

    names.unwrap_or_default()
}

fn zone_of<'a>(resources: &'a Reader, environment: &Scope) -> &'a str {
    resources
        .get::<EnvironmentSpec>(&environment.id())
        .map_or("internal", |environment| &environment.spec.zone)
}

/// Returns the first hostname of an application or API that none of `domains` delegates to the resource's scope.
fn undelegated(resources: &Reader, domains: &[&DomainSpec], document: &Document) -> Option<String> {
    let scope = document.scope();
    hostnames(document)
        .into_iter()
        .find(|hostname| !is_delegated(domains, hostname, scope, zone_of(resources, scope)))
}

fn check_claims(resources: &Reader, new: &Document, field: &str) -> ApiResult<()> {
    let domains: Vec<_> = resources
        .list::<DomainSpec>()
        .map(|domain| &domain.spec)
        .collect();
    let Some(hostname) = undelegated(resources, &domains, new) else {
        return Ok(());
    };

    let scope = new.scope();
    let zone = zone_of(resources, scope);
    let loopback = scope
        .segments()
        .fold("localhost".to_owned(), |suffix, label| {
            format!("{label}.{suffix}")
        });
    let available = domains
        .iter()
        .filter_map(|domain| domain.suffix_for(scope, zone))
        .chain([loopback]);
    let message = format!(
        "{hostname} is not delegated to {scope} in the zone {zone}; use a name below {}, or ask an administrator for a Domain",
        join(available)
    );

    Err(vec![FieldError::new(field, message)].into())
}

/// Fails if creating, changing or deleting a domain would take a hostname that is in use.
fn check_change(resources: &Reader, id: &str, new: Option<&Document>) -> ApiResult<()> {
    let new = new
        .map(Document::typed::<DomainSpec>)
        .transpose()
        .map_err(ApiError::internal)?;
    let others = resources
        .list::<DomainSpec>()
        .filter(|domain| domain.id() != id);
    let mut domains: Vec<_> = others.map(|domain| &domain.spec).collect();
    domains.extend(new.as_ref().map(|domain| &domain.spec));

    for plural in [ApplicationSpec::PLURAL, ApiSpec::PLURAL] {
        for user in resources.documents(plural) {
            if let Some(hostname) = undelegated(resources, &domains, user) {
                let detail = format!(
                    "{hostname} is in use by {plural}/{}, which would lose it; change or delete that first",
                    user.path()
                );
                return Err(ApiError::new(Code::Rejected, detail));
            }
        }
    }

    Ok(())
}
