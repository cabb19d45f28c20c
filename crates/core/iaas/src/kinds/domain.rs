//! The `Domain` kind, which delegates hostnames to tenants and zones.

use dujiang_types::{FieldErrors, Scope};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use dujiang_api::resource::Empty;
use dujiang_api::traffic::publication::is_dns_name;
use dujiang_api::{AccessClass, Kind, Object, Reference, ResourceSet};

/// The domain whose names resolve to the client's own machine (RFC 6761, section 6.3). An application that serves such
/// a name cannot take requests away from another application.
const LOOPBACK_DOMAIN: &str = "localhost";
const ZONES_MAX: usize = 16;

/// Delegates a DNS name, with all names below it, to the applications of a scope in some zones. The longest match decides.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DomainSpec {
    /// The DNS name, such as `dev.emei.example`.
    pub suffix: String,
    /// The tenant, project or environment that may use the domain. If absent, every tenant may use `TENANT.SUFFIX`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delegate: Option<Scope>,
    /// The security zones in which the domain may be used.
    pub zones: Vec<String>,
}

impl DomainSpec {
    /// The DNS name under which an environment in the security zone `zone` may create hostnames: the whole domain for
    /// its delegate, or `TENANT.SUFFIX` if the domain has no delegate. `None` if the environment may not use the
    /// domain.
    pub fn suffix_for(&self, environment: &Scope, zone: &str) -> Option<String> {
        if !self.zones.iter().any(|allowed| allowed == zone) {
            return None;
        }

        match &self.delegate {
            Some(delegate) => delegate.contains(environment).then(|| self.suffix.clone()),
            None => Some(format!("{}.{}", environment.tenant()?, self.suffix)),
        }
    }
}

/// Whether the applications of an environment in `zone` may serve `hostname`.
///
/// A hostname that no `Domain` delegates is reserved for the built-in environment, because that environment already
/// receives the requests for undeclared names.
pub fn is_delegated(
    domains: &[&DomainSpec],
    hostname: &str,
    environment: &Scope,
    zone: &str,
) -> bool {
    let longest = domains
        .iter()
        .filter(|domain| is_within(hostname, &domain.suffix))
        .max_by_key(|domain| domain.suffix.len());

    match longest {
        Some(domain) => domain
            .suffix_for(environment, zone)
            .is_some_and(|suffix| is_within(hostname, &suffix)),
        None if is_within(hostname, LOOPBACK_DOMAIN) => may_use_loopback(hostname, environment),
        None => environment.is_built_in(),
    }
}

/// Whether `environment` may serve a `hostname` under `localhost`. The names below
/// `ENVIRONMENT.PROJECT.TENANT.localhost` belong to that environment, even before the environment exists. Shorter names
/// are open to all environments.
fn may_use_loopback(hostname: &str, environment: &Scope) -> bool {
    let labels: Vec<&str> = hostname.rsplit('.').collect();
    match labels[..] {
        [_, tenant, project, name, _, ..] => environment.segments().eq([tenant, project, name]),
        _ => true,
    }
}

fn is_within(hostname: &str, suffix: &str) -> bool {
    hostname
        .strip_suffix(suffix)
        .is_some_and(|labels| labels.is_empty() || labels.ends_with('.'))
}

impl Kind for DomainSpec {
    type Status = Empty;

    const KIND: &'static str = "Domain";
    const PLURAL: &'static str = "domains";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Suffix", "/spec/suffix"),
        ("Delegate", "/spec/delegate"),
        ("Zones", "/spec/zones"),
    ];
    const RELATED: &'static [&'static str] = &[Self::PLURAL, "tenants", "projects", "environments"];
    const ACCESS: AccessClass = AccessClass::Platform;

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let Self {
            suffix,
            delegate,
            zones,
        } = &new.spec;

        errors.require(
            is_dns_name(suffix),
            "spec.suffix",
            "must be a lowercase DNS name, such as emei.example",
        );
        errors.require(
            delegate.as_ref().is_none_or(|scope| !scope.is_platform()),
            "spec.delegate",
            "must be a tenant, project or environment",
        );
        errors.length("spec.zones", zones.len(), 1..=ZONES_MAX);

        for other in others.list::<Self>() {
            errors.require(
                other.spec.suffix != *suffix,
                "spec.suffix",
                format!("is already delegated by {}", other.name()),
            );
        }
    }

    // The delegate cannot be deleted, so a later scope with its name inherits nothing.
    fn references(domain: &Object<Self>) -> Vec<Reference> {
        domain
            .spec
            .delegate
            .iter()
            .filter_map(|scope| Reference::to_scope("spec.delegate", scope))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_domain_decides() {
        let domain = |suffix: &str, delegate: Option<&str>, zone: &str| DomainSpec {
            suffix: suffix.to_owned(),
            delegate: delegate.map(|path| path.parse().unwrap()),
            zones: vec![zone.to_owned()],
        };
        let domains = [
            &domain("emei.example", Some("emei"), "dmz"),
            &domain("dev.emei.example", Some("emei/web"), "dev-test"),
            &domain("apps.example", None, "dev-test"),
        ];

        for (hostname, environment, zone, expected) in [
            ("emei.example", "emei/web/edge", "dmz", true),
            ("www.emei.example", "emei/web/dev", "dev-test", false),
            ("www.emei.example", "emeishan/web/edge", "dmz", false),
            ("not-emei.example", "emei/web/edge", "dmz", false),
            ("a.dev.emei.example", "emei/web/dev", "dev-test", true),
            ("a.dev.emei.example", "emei/web/edge", "dmz", false),
            ("a.emei.apps.example", "emei/web/dev", "dev-test", true),
            ("a.other.apps.example", "emei/web/dev", "dev-test", false),
            ("web.localhost", "emei/web/dev", "dev-test", true),
            ("api.web.localhost", "emei/web/dev", "dev-test", true),
            ("a.dev.web.emei.localhost", "emei/web/dev", "dev-test", true),
            ("a.dev.web.emei.localhost", "other/web/dev", "dmz", false),
            ("a.b.edge.web.emei.localhost", "emei/web/dev", "dmz", false),
            ("pay.example", "union/core/dev", "dev-test", false),
            ("pay.example", "union/core/production", "internal", true),
            ("emei.example", "union/core/production", "internal", false),
        ] {
            let environment = environment.parse().unwrap();
            assert_eq!(
                is_delegated(&domains, hostname, &environment, zone),
                expected,
                "{hostname} in {environment}"
            );
        }
    }
}
