//! The kinds `ServiceClass` and `Service`, and their validation.

use std::collections::BTreeSet;

use dujiang_types::validation::{join, suggestion};
use dujiang_types::{FieldErrors, ScopeLevel};
use jiff::Timestamp;
use serde_json::json;

use super::application::validate_name;
use super::members::validate_member_set;
use super::settings::validate_time_zone;
use crate::application::ApplicationSpec;
use crate::application::packed_files;
use crate::application::process::START_TIMEOUT_S_MAX;
use crate::datacenter::DataCenterSpec;
use crate::resource::Empty;
use crate::service::{Service, ServiceClassSpec, ServiceSpec, ServiceStatus};
use crate::{AccessClass, Kind, Object, Reference, ResourceSet, config};

const VERSIONS_MAX: usize = 32;
const STATEMENT_BYTES_MAX: usize = 1_000;
/// The largest memory limit in MiB, and the largest CPU limit in thousandths of a core, as for any application.
const LIMIT_MAX: u64 = 1 << 20;

impl Kind for ServiceClassSpec {
    type Status = Empty;

    const KIND: &'static str = "ServiceClass";
    const PLURAL: &'static str = "serviceclasses";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Versions", "/spec/versions"),
        ("Description", "/spec/description"),
    ];
    const ACCESS: AccessClass = AccessClass::Catalog;

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let spec = &new.spec;
        validate_member_set("spec.members", &spec.members, errors);
        errors.require(
            spec.members.ports.values().all(|port| port.published.is_none()),
            "spec.members.ports",
            "a service cannot publish a port, because external clients have no account; remove `published`",
        );
        errors.require(
            spec.command.first().is_some_and(|word| !word.is_empty()),
            "spec.command",
            "members need a command",
        );
        errors.range("spec.memory_mib", spec.memory_mib, 16..=LIMIT_MAX);
        errors.range(
            "spec.start_timeout_s",
            spec.start_timeout_s.unwrap_or(1),
            1..=START_TIMEOUT_S_MAX.into(),
        );

        errors.length("spec.versions", spec.versions.len(), 1..=VERSIONS_MAX);
        errors.require(
            BTreeSet::from_iter(&spec.versions).len() == spec.versions.len(),
            "spec.versions",
            "lists a version twice",
        );

        for (field, text) in [
            ("spec.description", &spec.description),
            ("spec.loss.data_center", &spec.loss.data_center),
            ("spec.loss.region", &spec.loss.region),
        ] {
            errors.length(field, text.len(), 1..=STATEMENT_BYTES_MAX);
        }
        errors.require(
            json!(spec.files).to_string().len() <= packed_files::BYTES_MAX
                && json!(packed_files::pack(&spec.files)).to_string().len()
                    <= packed_files::STORED_BYTES_MAX,
            "spec.files",
            "exceed 256 KiB, or 92 KiB after compression; install larger programs on the hosts",
        );

        let defaults = ServiceSpec::default().effective_parameters(spec);
        config::validate("spec.parameters", &defaults, errors);
    }
}

impl Kind for ServiceSpec {
    type Status = ServiceStatus;

    const KIND: &'static str = "Service";
    const PLURAL: &'static str = "services";
    const SHORT_NAMES: &'static [&'static str] = &["svc"];
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Class", "/spec/class"),
        ("Version", "/spec/version"),
        ("Ready", "/status/conditions/0/status"),
        ("Replicated", "/status/conditions/1/status"),
        ("Reason", "/status/conditions/0/reason"),
    ];
    const RELATED: &'static [&'static str] = &[
        ServiceClassSpec::PLURAL,
        ApplicationSpec::PLURAL,
        DataCenterSpec::PLURAL,
    ];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::Workload;
    const HOLDS_DATA: bool = true;
    const CASCADES: bool = true;

    fn initial_status(&self, _: Timestamp) -> ServiceStatus {
        ServiceStatus::default()
    }

    fn validate(
        new: &Service,
        old: Option<&Service>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let spec = &new.spec;
        validate_name(&new.metadata, errors);
        config::validate("spec.parameters", &spec.parameters, errors);
        validate_time_zone(spec.time_zone.as_deref(), errors);
        errors.require(
            matches!(spec.data_centers.len(), 0 | 1 | 3),
            "spec.data_centers",
            "members need one or three data centers, because two cannot form a majority after a loss",
        );

        match old {
            Some(old) => validate_change(spec, &old.spec, errors),
            None => errors.require(
                others.document(ApplicationSpec::KIND, new.id()).is_none(),
                "metadata.name",
                "an application in this environment has the same name; use another name",
            ),
        }

        // An omitted field keeps its stored value, so only the fields that are given are compared with the class.
        if let Some(class) = others.get::<ServiceClassSpec>(&spec.class) {
            validate_against_class(spec, old.map(|old| &old.spec), &class.spec, errors);
        }
    }

    fn references(service: &Service) -> Vec<Reference> {
        let data_centers = service.spec.data_centers.iter();
        data_centers
            .map(|dc| Reference::to::<DataCenterSpec>("spec.data_centers", dc))
            .chain([Reference::to::<ServiceClassSpec>(
                "spec.class",
                &service.spec.class,
            )])
            .collect()
    }
}

fn validate_change(spec: &ServiceSpec, old: &ServiceSpec, errors: &mut FieldErrors) {
    errors.require(spec.class == old.class, "spec.class", "cannot change");
    errors.require(
        spec.data_centers.is_empty() || spec.data_centers == old.data_centers,
        "spec.data_centers",
        "cannot change, because each member keeps its data center",
    );
    errors.require(
        spec.volume_mib.is_none() || spec.volume_mib >= old.volume_mib,
        "spec.volume_mib",
        "cannot be lowered, because the file system cannot shrink",
    );
}

fn validate_against_class(
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
    class: &ServiceClassSpec,
    errors: &mut FieldErrors,
) {
    for (field, value, min) in [
        ("spec.memory_mib", spec.memory_mib, class.memory_mib),
        ("spec.cpu_millis", spec.cpu_millis, 10),
    ] {
        errors.range(field, value.unwrap_or(min), min.into()..=LIMIT_MAX);
    }
    errors.require(
        old.is_some() || !class.single_member || spec.data_centers.len() <= 1,
        "spec.data_centers",
        "the class does not replicate; name one data center, or use another class",
    );
    errors.require(
        class.members.cache_port().is_none()
            || spec.memory_mib.is_none()
            || spec.memory_mib >= old.and_then(|old| old.memory_mib),
        "spec.memory_mib",
        "cannot be lowered, because the keys might not fit",
    );
    if let Some(volume_mib) = spec.volume_mib {
        let min = class.members.volume_mib.into();
        errors.range("spec.volume_mib", volume_mib, min..=4 * LIMIT_MAX);
    }

    let position = |version: &String| class.versions.iter().position(|known| known == version);
    let stored = old.and_then(|old| old.version.as_ref());
    if let Some(version) = spec.version.as_ref().or(stored) {
        match position(version) {
            None => errors.add(
                "spec.version",
                format!("must be one of {}", join(&class.versions)),
            ),
            new => errors.require(
                new >= stored.and_then(position),
                "spec.version",
                "cannot be lowered, because the newer version may have changed the data",
            ),
        }
    }

    validate_parameters(spec, old, class, errors);
}

fn validate_parameters(
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
    class: &ServiceClassSpec,
    errors: &mut FieldErrors,
) {
    for (name, parameter) in &class.parameters {
        let field = format!("spec.parameters.{name}");
        let value = spec.parameters.get(name).unwrap_or(&parameter.default);
        let stored = old.map(|old| old.parameters.get(name).unwrap_or(&parameter.default));

        errors.require(
            parameter.choices.is_empty() || parameter.choices.contains(value),
            &field,
            format!("must be one of {}", join(&parameter.choices)),
        );
        errors.require(
            !parameter.fixed || stored.is_none_or(|stored| stored == value),
            &field,
            "cannot change, because the stored data depends on it; create another service, and restore or import the data there",
        );
    }

    let known = || class.parameters.keys().map(String::as_str);
    for name in spec.parameters.keys() {
        errors.require(
            class.parameters.contains_key(name),
            &format!("spec.parameters.{name}"),
            format!(
                "the class has no such parameter{}",
                suggestion(name, known())
            ),
        );
    }
}
