//! Validation of the port of an application's members that gateways publish.

use dujiang_types::FieldErrors;

use crate::ResourceSet;
use crate::application::{Application, ApplicationSpec};
use crate::datacenter::DataCenterSpec;
use crate::host::HostSpec;
use crate::unit::UnitSpec;

/// The most published ports of one tenant, so that one tenant cannot take the whole range.
const PORTS_PER_TENANT_MAX: usize = 16;

/// The lookup key of the application that publishes `port`. The space distinguishes the key from every hostname.
fn port_key(port: u16) -> String {
    format!("port {port}")
}

/// The lookup key of all applications that publish a port, and that have the same tenant as `application`.
fn tenant_key(application: &Application) -> String {
    let tenant = application.scope().tenant().unwrap_or_default();
    format!("publisher {tenant}")
}

/// The keys by which [`validate`] finds an application that publishes a port.
pub(super) fn lookup_keys(application: &Application) -> Vec<String> {
    match application.spec.published_port() {
        Some(port) => vec![port_key(port.gateway), tenant_key(application)],
        None => Vec::new(),
    }
}

pub(super) fn validate(
    new: &Application,
    old: Option<&Application>,
    others: &ResourceSet,
    errors: &mut FieldErrors,
) {
    let ports = new.spec.members.iter().flat_map(|members| &members.ports);
    for (name, port) in ports.clone() {
        for (field, limit, max) in [
            ("mib_per_s", port.mib_per_s, 10_000),
            ("idle_timeout_s", port.idle_timeout_s, 30 * 86_400),
        ] {
            let Some(limit) = limit else { continue };
            let field = format!("spec.members.ports.{name}.{field}");
            errors.range(&field, limit, 1..=max);
            errors.require(
                port.published.is_some(),
                &field,
                "applies only with `published`",
            );
        }
    }

    let mut published = ports.filter_map(|(name, port)| Some((name, port, port.published?)));
    let Some((name, port, number)) = published.next() else {
        return;
    };
    errors.require(
        published.next().is_none(),
        "spec.members.ports",
        "an application can publish only one port",
    );

    let field = format!("spec.members.ports.{name}.published");
    let range = HostSpec::PORTS_PUBLISHED;
    errors.range(&field, number, range.start.into()..=(range.end - 1).into());
    errors.require(
        !port.peers_only,
        &field,
        "a port with `peers_only` cannot be published",
    );

    // The remaining checks read other resources, and their outcome cannot change while the application keeps its port.
    if !range.contains(&number) || !new.spec.adds_published_port(old.map(|old| &old.spec)) {
        return;
    }

    let is_other = |other: &&Application| other.id() != new.id();
    let owners = others.find::<ApplicationSpec>(&port_key(number));
    if let Some(owner) = owners.into_iter().find(is_other) {
        let owner = owner.name_for(new.scope());
        errors.add(
            &field,
            format!("{number} is published by {owner}; choose another port"),
        );
    }
    errors.require(
        !is_used_by_platform(number, others),
        &field,
        format!("{number} is used by the platform; choose another port"),
    );

    let publishers = others.find::<ApplicationSpec>(&tenant_key(new));
    errors.require(
        publishers.into_iter().filter(is_other).count() < PORTS_PER_TENANT_MAX,
        &field,
        format!(
            "a tenant can publish at most {PORTS_PER_TENANT_MAX} ports; withdraw another port first"
        ),
    );
}

/// Whether a gateway, a DNS server or a database has `port`. Version 0.1 did not reserve the range of published ports.
fn is_used_by_platform(port: u16, others: &ResourceSet) -> bool {
    let data_centers = others.list::<DataCenterSpec>();
    let applications = others.list::<ApplicationSpec>();
    let units = others.list::<UnitSpec>();

    data_centers
        .iter()
        .any(|dc| dc.spec.gateway.uses_port(port))
        || applications
            .iter()
            .any(|application| application.spec.dns_port() == Some(port))
        || units.iter().any(|unit| unit.spec.port == Some(port))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::application::instances::ApplicationStatus;

    fn application(tenant: &str, name: &str, ports: &Value) -> Application {
        let spec = json!({"command": "x", "instances": 1, "routes": [], "data_centers": ["a"],
            "members": {"volume_mib": 64, "ports": ports, "scripts": {"status": ["true"]}}});
        let spec = serde_json::from_value::<ApplicationSpec>(spec).unwrap();
        let scope = format!("{tenant}/iot/dev").parse().unwrap();

        Application::new(name, spec, ApplicationStatus::default()).in_scope(&scope)
    }

    fn publishing(number: u16) -> Value {
        json!({"mqtt": {"port": 1883, "published": number}})
    }

    fn messages(new: &Application, others: &ResourceSet) -> Vec<String> {
        let mut errors = FieldErrors::default();
        validate(new, None, others, &mut errors);
        errors.0.into_iter().map(|error| error.message).collect()
    }

    #[test]
    fn publishes_one_open_port_within_the_reserved_range() {
        let for_peers = json!({"mqtt": {"port": 1883, "published": 10_500, "peers_only": true}});
        let two = json!({"a": {"port": 1883, "published": 10_500}, "b": {"port": 1884, "published": 10_501}});

        for (ports, is_valid) in [
            (publishing(10_499), false),
            (publishing(10_500), true),
            (publishing(10_999), true),
            (publishing(11_000), false),
            (for_peers, false),
            (two, false),
        ] {
            let messages = messages(
                &application("emei", "broker", &ports),
                &ResourceSet::default(),
            );
            assert_eq!(messages.is_empty(), is_valid, "{ports}: {messages:?}");
        }
        assert!(
            HostSpec::PORTS_PUBLISHED
                .into_iter()
                .all(HostSpec::is_reserved_port)
        );
    }

    #[test]
    fn refuses_a_taken_port_without_naming_another_tenants_application() {
        let owner = application("emei", "meters", &publishing(10_883));
        let others = ResourceSet::from_iter([owner.to_document()]);

        assert_eq!(
            messages(
                &application("leshan", "broker", &publishing(10_883)),
                &others
            ),
            ["10883 is published by another tenant's application; choose another port"]
        );
        assert_eq!(
            messages(&application("emei", "broker", &publishing(10_883)), &others),
            ["10883 is published by meters; choose another port"]
        );
        assert!(messages(&owner, &others).is_empty());
    }

    #[test]
    fn limits_the_ports_of_each_tenant() {
        let others: ResourceSet = (10_500..10_516)
            .map(|port| application("emei", &format!("b{port}"), &publishing(port)).to_document())
            .collect();
        let errors =
            |tenant, name| messages(&application(tenant, name, &publishing(10_883)), &others).len();

        assert_eq!(errors("emei", "broker"), 1);
        assert_eq!(errors("emei", "b10500"), 0);
        assert_eq!(errors("leshan", "broker"), 0);
    }

    #[test]
    fn only_a_new_exposure_needs_approval() {
        let old = application("emei", "broker", &publishing(10_883)).spec;

        for (ports, is_added) in [
            (publishing(10_883), false),
            (json!({"mqtt": {"port": 1883}}), false),
            (publishing(10_884), true),
            (json!({"mqtt": {"port": 8080, "published": 10_883}}), true),
        ] {
            let new = application("emei", "broker", &ports).spec;
            assert_eq!(new.adds_published_port(Some(&old)), is_added, "{ports}");
        }
        assert!(old.adds_published_port(None));
    }
}
