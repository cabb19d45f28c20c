//! Refuses the fields of an application's spec that do not apply to its form.

use dujiang_types::FieldErrors;

use crate::application::ApplicationSpec;
use crate::application::route::KeySource;
use crate::application::workload::Workload;

pub(super) fn validate(
    spec: &ApplicationSpec,
    old: Option<&ApplicationSpec>,
    errors: &mut FieldErrors,
) {
    match spec.workload() {
        Workload::Sdk => validate_sdk(spec, errors),
        Workload::Instances => {}
        Workload::Singleton => validate_singleton(spec, errors),
        Workload::Members(_) => validate_members(spec, errors),
    }

    errors.require(
        old.is_none_or(|old| old.workload().connector() == spec.workload().connector()),
        "spec.sdk",
        "cannot change",
    );
}

fn refuse(fields: &[(&str, bool)], form: &str, errors: &mut FieldErrors) {
    for (field, is_set) in fields {
        errors.require(
            !is_set,
            field,
            format!("does not apply to an application {form}"),
        );
    }
}

/// Refuses the features that a sidecar provides.
fn validate_sdk(spec: &ApplicationSpec, errors: &mut FieldErrors) {
    let fields = [
        ("spec.files", !spec.files.is_empty()),
        ("spec.probe", spec.probe.is_some()),
        ("spec.metrics", spec.metrics.is_some()),
        ("spec.services", !spec.services.is_empty()),
        ("spec.cache", spec.cache.is_some()),
        (
            "spec.routes.key",
            spec.routes.iter().any(|route| route.key == KeySource::Home),
        ),
        ("spec.bucket", spec.bucket.is_some()),
        ("spec.jobs", !spec.jobs.is_empty()),
        ("spec.processes", !spec.processes.is_empty()),
        ("spec.grace_period_s", spec.grace_period_s.is_some()),
        ("spec.autoscale", spec.autoscale.is_some()),
    ];
    refuse(&fields, "on the SDK", errors);

    errors.require(
        !spec.template().needs_lease(),
        "spec",
        "singletons and volumes need a process behind a sidecar; remove `sdk`",
    );
}

fn validate_singleton(spec: &ApplicationSpec, errors: &mut FieldErrors) {
    errors.require(
        spec.instances == 1 && spec.autoscale.is_none(),
        "spec.singleton",
        "the application is a singleton, which has `instances: 1` and no `autoscale`; if several copies of the program may run at once, add `singleton: false`",
    );

    // Such a route sends requests to the host of each unit's primary, which may have no instance.
    errors.require(
        spec.routes.iter().all(|route| route.key == KeySource::None),
        "spec.routes",
        "a route cannot have a `key` if the application is a singleton",
    );
}

/// Refuses the features that assume interchangeable instances.
fn validate_members(spec: &ApplicationSpec, errors: &mut FieldErrors) {
    errors.require(
        !spec.command.is_empty(),
        "spec.command",
        "members need a command",
    );
    errors.require(
        !spec.shares_cache() || spec.service_generation.is_some(),
        "spec.members.ports",
        "only a service can have `serves_cache`; declare `uses: { NAME: redis }`",
    );

    let fields = [
        ("spec.sdk", spec.sdk),
        ("spec.singleton", spec.singleton == Some(true)),
        ("spec.volume", spec.volume.is_some()),
        ("spec.database", spec.database),
        ("spec.cache", spec.cache.is_some() && !spec.shares_cache()),
        ("spec.instances", spec.instances != 1),
        ("spec.hosts_per_data_center", spec.hosts_wanted() != 1),
        ("spec.autoscale", spec.autoscale.is_some()),
        ("spec.processes", !spec.processes.is_empty()),
        ("spec.routes", !spec.routes.is_empty()),
        ("spec.jobs", !spec.jobs.is_empty()),
        ("spec.probe", spec.probe.is_some()),
        ("spec.metrics", spec.metrics.is_some()),
    ];
    refuse(&fields, "with members", errors);
}
