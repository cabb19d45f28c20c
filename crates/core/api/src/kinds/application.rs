//! The `Application` kind: validation of its command, routes and DNS names.

use dujiang_types::app_report::ReportsSpec;
use dujiang_types::auth::AuthSpec;
use dujiang_types::hooks::HooksSpec;
use dujiang_types::import::ALIASES_PATH;
use dujiang_types::validation::{join, suggestion};
use dujiang_types::{FieldErrors, ObjectMeta, ScopeLevel};
use jiff::Timestamp;

use crate::application::NAME_LEN_MAX;
use crate::application::instances::{
    ApplicationStatus, DataCenterInstances, INSTANCES_MAX, InstanceSet,
};
use crate::application::route::{ANY_HOST, KeyForm, KeySource, RouteRule, SessionAffinity};
use crate::application::{Application, ApplicationSpec};
use crate::datacenter::DataCenterSpec;
use crate::host::HostSpec;
use crate::net::dns::DnsSpec;
use crate::service::ServiceSpec;
use crate::telemetry::{PLATFORM_PROCESSES, Slo};
use crate::traffic::publication::{ApiSpec, check_hostname};
use crate::unit::UnitSpec;
use crate::{AccessClass, Kind, Reference, ResourceSet};

/// The size limit of an instance template as JSON. The template is passed in one environment variable, which Linux
/// limits to 128 KiB.
const TEMPLATE_BYTES_MAX: usize = 126 << 10;
/// The maximum number of routes of an application, which bounds the gateway's work per request. The limit also applies
/// to services and jobs.
const ROUTES_MAX: usize = 64;
/// The largest `hosts_per_data_center`, which bounds the size of the placement in an application's status.
const HOSTS_MAX: u64 = 64;
/// Names that an application cannot have. An application's name is also used for its database, role and process, and
/// PostgreSQL or the platform already uses these names.
const RESERVED_NAMES: &str =
    "all dujiang guard none public replication samegroup samerole sameuser template0 template1";
/// Prefixes that an application's name cannot have. An instance is named `APPLICATION-NUMBER`, and must not collide
/// with the record or the log of a platform process named `PREFIX-NAME`.
const RESERVED_PREFIXES: [&str; 4] = ["agent-", "dujiang-", "guard-", "postgres-"];

impl Kind for ApplicationSpec {
    type Status = ApplicationStatus;

    const KIND: &'static str = "Application";
    const PLURAL: &'static str = "applications";
    const SHORT_NAMES: &'static [&'static str] = &["app", "apps"];
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Command", "/spec/command"),
        ("Release", "/spec/release/name"),
        ("Data centers", "/spec/data_centers"),
        ("Instances", "/spec/instances"),
        ("Updated", "/status/conditions/0/status"),
    ];
    const RELATED: &'static [&'static str] = &[
        DataCenterSpec::PLURAL,
        Self::PLURAL,
        UnitSpec::PLURAL,
        ApiSpec::PLURAL,
        ServiceSpec::PLURAL,
    ];
    const PART_OF: &'static [&'static str] = &[ServiceSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::Workload;
    const HOLDS_DATA: bool = true;
    const CASCADES: bool = true;
    // These run code as the platform's user, who can read the CA key, or determine which tokens are issued and accepted.
    // The hooks of a restore are SQL that runs with the application's own privileges, so its team may declare them.
    const PRIVILEGED_FIELDS: &'static [&'static str] = &[
        "sdk",
        "auth",
        "hooks.workload",
        "hooks.checker",
        "hooks.loss_decoder",
        "hooks.smoke_test",
        "hooks.split",
        "hooks.import",
        "hooks.token",
        "reports",
        "dns",
    ];
    const DELETABLE_IF_CORRUPT: bool = true;

    fn initial_status(&self, _now: Timestamp) -> ApplicationStatus {
        let instances = DataCenterInstances {
            serving: InstanceSet {
                revision: 1,
                first: 0,
            },
            idle: None,
        };
        let mut status = ApplicationStatus {
            data_centers: self
                .data_centers
                .iter()
                .map(|dc| (dc.clone(), instances))
                .collect(),
            ..ApplicationStatus::default()
        };
        status.revision_for(&self.template(), self.workload(), 1);
        status
    }

    fn validate(
        new: &Application,
        old: Option<&Application>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let spec = &new.spec;
        validate_name(&new.metadata, errors);
        validate_database(new, old, others, errors);
        errors.length(
            "spec.owner",
            spec.owner.as_ref().map_or(1, String::len),
            1..=128,
        );
        validate_command(spec, errors);
        super::workload::validate(spec, old.map(|old| &old.spec), errors);
        validate_sidecar_fields(spec, errors);

        validate_resources(spec, others, errors);
        validate_cache(spec, old, errors);
        super::stateful::validate(spec, old, errors);
        super::sandbox::validate(spec, errors);
        crate::application::numbers::validate(spec, old, errors);
        super::members::validate(new, old, errors);
        super::published_port::validate(new, old, others, errors);
        validate_hostnames(new, others, errors);
        validate_routes(&spec.routes, errors);
        validate_affinity(spec, errors);
        validate_shared_routes(new, others, errors);
        errors.nested("spec.auth", spec.auth.iter().flat_map(AuthSpec::validate));
        errors.nested(
            "spec.hooks",
            spec.hooks.iter().flat_map(HooksSpec::validate),
        );
        errors.nested(
            "spec.reports",
            spec.reports.iter().flat_map(ReportsSpec::validate),
        );
        if let Some(dns) = &spec.dns {
            validate_dns(dns, others, errors);
        }

        if !Slo::THRESHOLDS_MS.contains(&spec.slo.threshold_ms) {
            let message = format!(
                "{} is not a histogram bucket; use one of {}",
                spec.slo.threshold_ms,
                join(Slo::THRESHOLDS_MS)
            );
            errors.add("spec.slo.threshold_ms", message);
        }

        errors.range("spec.instances", spec.instances, 1..=INSTANCES_MAX.into());
        errors.range(
            "spec.hosts_per_data_center",
            spec.hosts_per_data_center.unwrap_or(1),
            1..=HOSTS_MAX,
        );

        for unit in others.find::<UnitSpec>(new.id()) {
            let missing = join(unit.spec.replicas.difference(&spec.data_centers));
            let message = format!(
                "{} has replicas in {missing}, so the application must run there",
                unit.name()
            );
            errors.require(missing.is_empty(), "spec.data_centers", message);
        }
    }

    fn lookup_keys(application: &Application) -> Vec<String> {
        let mut keys = application.spec.dns_names();
        keys.extend(super::published_port::lookup_keys(application));
        keys
    }

    fn references(resource: &Application) -> Vec<Reference> {
        let weighted = resource.spec.dns.iter().flat_map(|dns| dns.weights.keys());
        let to = |field| move |dc| Reference::to::<DataCenterSpec>(field, dc);
        let service = resource
            .spec
            .service_generation
            .map(|_| Reference::to::<ServiceSpec>("metadata.name", resource.id()));

        resource
            .spec
            .data_centers
            .iter()
            .map(to("spec.data_centers"))
            .chain(weighted.map(to("spec.dns.weights")))
            .chain(service)
            .collect()
    }
}

/// Validates the name of an application, or of a service, whose application has the same name.
pub(super) fn validate_name(metadata: &ObjectMeta, errors: &mut FieldErrors) {
    let name = metadata.name.as_str();
    let is_reserved = RESERVED_NAMES
        .split(' ')
        .chain(PLATFORM_PROCESSES)
        .any(|reserved| reserved == name);

    // Many Spring Cloud systems have a module named `gateway`. Logs and metrics carry an application's id, which equals
    // the name only in the built-in environment.
    let is_tenant_gateway = name == "gateway" && !metadata.scope.is_built_in();
    if is_reserved && !is_tenant_gateway {
        errors.add(
            "metadata.name",
            format!("`{name}` is a reserved name; use for example `my-{name}`"),
        );
    }

    if let Some(prefix) = RESERVED_PREFIXES
        .iter()
        .find(|prefix| name.starts_with(**prefix))
    {
        errors.add(
            "metadata.name",
            format!("the prefix `{prefix}` is reserved for the platform's processes"),
        );
    }

    errors.require(
        metadata.scope.is_built_in() || name.len() <= NAME_LEN_MAX,
        "metadata.name",
        format!("must have at most {NAME_LEN_MAX} characters"),
    );
}

fn validate_command(spec: &ApplicationSpec, errors: &mut FieldErrors) {
    super::processes::validate(spec, errors);
    errors.require(
        !crate::application::relay::lacks_choice(&spec.command, &spec.args, &spec.env),
        "spec.env",
        crate::application::relay::CHOICE_MISSING,
    );

    let mut words = spec
        .args
        .iter()
        .chain(spec.env.keys())
        .chain(spec.env.values())
        .chain([&spec.command]);
    errors.require(
        words.all(|word| !word.contains('\0')),
        "spec",
        "command, args and env must not contain NUL",
    );

    for name in spec.env.keys() {
        let field = format!("spec.env.{name}");
        errors.require(
            !name.is_empty() && !name.contains('='),
            &field,
            "a name must not be empty or contain '='",
        );
        errors.require(
            !name.starts_with("DUJIANG_"),
            &field,
            "the prefix `DUJIANG_` is reserved for the platform",
        );
    }
}

fn validate_sidecar_fields(spec: &ApplicationSpec, errors: &mut FieldErrors) {
    errors.require(
        spec.bucket.is_none_or(|bucket| bucket.quota_mib > 0),
        "spec.bucket.quota_mib",
        "must be at least 1",
    );

    for path in spec.files.keys() {
        let is_inside =
            !path.contains('\0') && path.split('/').all(|part| !matches!(part, "" | "." | ".."));
        errors.require(
            is_inside,
            "spec.files",
            format!("{path:?} is not a relative path without `.` and `..`"),
        );
    }

    let is_path =
        |path: &String| path.starts_with('/') && path.bytes().all(|byte| byte.is_ascii_graphic());
    for (field, path) in [("spec.probe", &spec.probe), ("spec.metrics", &spec.metrics)] {
        errors.require(
            path.as_ref().is_none_or(is_path),
            field,
            "must be a URL path, such as /health",
        );
    }

    errors.length("spec.services", spec.services.len(), 0..=ROUTES_MAX);
    errors.length("spec.jobs", spec.jobs.len(), 0..=ROUTES_MAX);
    for (index, job) in spec.jobs.iter().enumerate().take(ROUTES_MAX) {
        let is_unique = spec.jobs[..index]
            .iter()
            .all(|other| other.path != job.path);
        errors.require(
            is_path(&job.path) && is_unique,
            &format!("spec.jobs[{index}].path"),
            "must be a URL path of its own",
        );
        errors.check(
            &format!("spec.jobs[{index}].schedule"),
            job.next_after(Timestamp::UNIX_EPOCH).map(drop),
        );
    }

    errors.require(
        serde_json::json!(spec.template()).to_string().len() <= TEMPLATE_BYTES_MAX,
        "spec",
        "args, env and files exceed 126 KiB; install larger programs on the hosts",
    );
}

fn validate_resources(spec: &ApplicationSpec, others: &ResourceSet, errors: &mut FieldErrors) {
    for (field, value, min) in [
        ("spec.memory_mib", spec.memory_mib, 16),
        ("spec.cpu_millis", spec.cpu_millis, 10),
        (
            "spec.cache.memory_mib",
            spec.cache.map(|cache| cache.memory_mib),
            4,
        ),
    ] {
        errors.range(field, value.map_or(min, u64::from), min..=1 << 20);
    }

    if let Some(autoscale) = spec.autoscale {
        errors.range(
            "spec.autoscale.min",
            autoscale.min,
            1..=autoscale.max.into(),
        );
        errors.range(
            "spec.autoscale.max",
            autoscale.max,
            1..=INSTANCES_MAX.into(),
        );

        let lowest = autoscale
            .cpu_millis
            .into_iter()
            .chain(autoscale.requests_per_second)
            .min();
        errors.require(
            lowest > Some(0),
            "spec.autoscale",
            "needs a positive cpu_millis or requests_per_second",
        );
    }

    let Some(image) = &spec.image else { return };
    let is_reference = !image.is_empty() && image.bytes().all(|byte| byte.is_ascii_graphic());
    errors.require(
        is_reference,
        "spec.image",
        "must be an image reference, such as registry.example/shop:1.2",
    );

    for dc in spec
        .data_centers
        .iter()
        .filter_map(|dc| others.get::<DataCenterSpec>(dc.as_str()))
    {
        errors.require(
            dc.spec.kubernetes.is_some(),
            "spec.image",
            format!(
                "{} has no Kubernetes cluster; `root_image` in dujiang.yaml runs an image without one",
                dc.name()
            ),
        );
    }
}

fn validate_database(
    new: &Application,
    old: Option<&Application>,
    others: &ResourceSet,
    errors: &mut FieldErrors,
) {
    let is_taken = others
        .get::<UnitSpec>(new.id())
        .is_some_and(|unit| unit.spec.application.as_str() != new.id());
    errors.require(
        !(new.spec.database && is_taken),
        "spec.database",
        format!("another application has a unit named {}", new.name()),
    );

    let options = &new.spec.database_options;
    options.validate("spec.database_options", errors);
    errors.require(
        options.standby.is_none() || new.spec.workload().connector().reads_standbys(),
        "spec.database_options.standby",
        "needs a sidecar, which an application on the SDK does not have",
    );
    errors.require(
        old.is_none_or(|old| old.spec.database_options.locale == options.locale) || others.find::<UnitSpec>(new.id()).is_empty(),
        "spec.database_options.locale",
        "cannot change, because the database's indexes are sorted by it; use COLLATE on a column instead",
    );

    let Some(old) = old.map(|old| &old.spec.database_options) else {
        return;
    };
    if old.ctype.unwrap_or_default() != options.ctype.unwrap_or_default() {
        errors.require(
            others.find::<UnitSpec>(new.id()).is_empty(),
            "spec.database_options.ctype",
            "cannot change once the database exists; export the data, and import it into a new application",
        );
    }

    // The option does not reconfigure a unit, so a changed option must not claim a durability that a unit lacks.
    let durability = options.initial_durability();
    if old.durability != options.durability {
        let units = others.find::<UnitSpec>(new.id());
        errors.require(
            units.iter().all(|unit| unit.spec.durability == durability),
            "spec.database_options.durability",
            "differs from the durability of the existing database; keep the previous value",
        );
    }
}

fn validate_cache(spec: &ApplicationSpec, old: Option<&Application>, errors: &mut FieldErrors) {
    errors.require(
        spec.cache
            .is_none_or(|cache| cache.is_durable() || !cache.unclean_failover),
        "spec.cache.unclean_failover",
        "applies only with `durable: true`",
    );

    errors.require(
        spec.cache
            .is_none_or(|cache| cache.is_durable() || cache.eviction.is_none()),
        "spec.cache.eviction",
        "applies only with `durable: true`",
    );

    if let Some(old) = old
        .and_then(|old| old.spec.cache)
        .filter(|cache| cache.is_durable())
    {
        errors.require(
            spec.cache.is_some_and(|new| new.is_durable() && new.memory_mib >= old.memory_mib),
            "spec.cache",
            format!("a durable cache holds data until its application is deleted; keep `durable: true` and at least {} MiB", old.memory_mib),
        );
    }
}

fn validate_hostnames(application: &Application, others: &ResourceSet, errors: &mut FieldErrors) {
    let field = "spec.hostnames";
    let hostnames = &application.spec.hostnames;
    errors.length(field, hostnames.len(), 0..=8);
    for hostname in hostnames.iter().filter(|name| *name != ANY_HOST).take(8) {
        errors.check(
            field,
            check_hostname(hostname, application.id(), application.scope(), others),
        );
        if let Some(api) = others.find::<ApiSpec>(hostname).first() {
            errors.add(
                field,
                format!(
                    "{hostname} requires API keys for {}",
                    api.name_for(application.scope())
                ),
            );
        }
    }
}

/// Rejects routes that overlap another application's routes on the shared hostnames, which no application owns. The
/// longest prefix wins there, so an overlap would take requests from the other application. Only an overlap with a
/// catch-all route is allowed.
fn validate_shared_routes(new: &Application, others: &ResourceSet, errors: &mut FieldErrors) {
    let spec = &new.spec;
    if !spec.shares_default_host() {
        return;
    }

    let is_below =
        |inner: &str, outer: &str| inner == outer || outer != "/" && inner.starts_with(outer);
    for other in others
        .list::<ApplicationSpec>()
        .iter()
        .filter(|other| other.spec.shares_default_host())
    {
        for (index, RouteRule { prefix, .. }) in spec.routes.iter().enumerate().take(ROUTES_MAX) {
            let mut taken = other.spec.routes.iter().map(|rule| &rule.prefix);
            if let Some(taken) =
                taken.find(|taken| is_below(prefix, taken) || is_below(taken, prefix))
            {
                errors.add(
                    &format!("spec.routes[{index}].prefix"),
                    format!("{prefix} overlaps {taken}, a route of {}; use another prefix, or a hostname of its own", other.name_for(new.scope())),
                );
            }
        }
    }
}

/// Rejects affinity by cookie on the shared hostnames, where a browser would send the cookie to other applications too.
fn validate_affinity(spec: &ApplicationSpec, errors: &mut FieldErrors) {
    let uses_cookie = spec
        .routes
        .iter()
        .any(|route| route.affinity == Some(SessionAffinity::Cookie));

    errors.require(
        !(uses_cookie && spec.shares_default_host()),
        "spec.routes.affinity",
        "a cookie would reach the other applications on the shared hostnames; use `client_address`",
    );
}

fn validate_routes(routes: &[RouteRule], errors: &mut FieldErrors) {
    errors.length("spec.routes", routes.len(), 0..=ROUTES_MAX);
    for (
        index,
        RouteRule {
            prefix,
            key,
            limits,
            aliases,
            ..
        },
    ) in routes.iter().enumerate().take(ROUTES_MAX)
    {
        let field = |name| format!("spec.routes[{index}].{name}");
        let limits = limits.unwrap_or_default();
        errors.range(
            &field("limits.timeout_s"),
            limits.timeout_s.unwrap_or(1),
            1..=3_600,
        );
        errors.range(
            &field("limits.idle_timeout_s"),
            limits.idle_timeout_s.unwrap_or(1),
            1..=86_400,
        );

        if !prefix.starts_with('/') {
            errors.add(&field("prefix"), format!("{prefix:?} must start with '/'"));
        } else if let Some(earlier) = routes[..index]
            .iter()
            .find(|rule| prefix.starts_with(&rule.prefix))
        {
            let message = format!(
                "`{prefix}` is unreachable because `{}` matches first; put the longer prefix first",
                earlier.prefix
            );
            errors.add(&field("prefix"), message);
        }

        if *aliases {
            let is_numeric = matches!(
                key,
                KeySource::Segment {
                    form: KeyForm::Numeric { .. }
                }
            );
            let is_lookup = |rule: &RouteRule| {
                rule.prefix == ALIASES_PATH
                    && rule.key
                        == KeySource::Segment {
                            form: KeyForm::Hash,
                        }
            };

            errors.require(
                is_numeric && routes.iter().any(is_lookup),
                &field("aliases"),
                format!("requires a numeric key in the path, and a route {ALIASES_PATH} with a hashed key"),
            );
        }

        if let KeySource::Header { name, .. } = key
            && (name.is_empty()
                || !name
                    .bytes()
                    .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-')))
        {
            errors.add(
                &field("key.name"),
                format!("{name:?} is not a header name of a-z, 0-9 and '-'"),
            );
        }

        if let KeySource::Header { form, .. } | KeySource::Segment { form } = key
            && let KeyForm::Numeric { length, .. } = form
        {
            errors.range(&field("key.form.numeric.length"), *length, 6..=255);
        }
    }
}

fn validate_dns(dns: &DnsSpec, others: &ResourceSet, errors: &mut FieldErrors) {
    errors.nested("spec.dns", dns.validate());
    for other in others
        .list::<ApplicationSpec>()
        .iter()
        .filter(|other| other.spec.dns.is_some())
    {
        errors.add(
            "spec.dns",
            format!(
                "only one application can have DNS names, and {} has them",
                other.name()
            ),
        );
    }

    let data_centers = others.list::<DataCenterSpec>();
    let regions: Vec<&str> = data_centers
        .iter()
        .map(|dc| dc.spec.region.as_str())
        .collect();
    for region in dns
        .regions
        .keys()
        .filter(|region| !regions.contains(&region.as_str()))
    {
        let hint = suggestion(region.as_str(), regions.iter().copied());
        errors.add(
            &format!("spec.dns.regions.{region}"),
            format!("region {region} has no data center{hint}"),
        );
    }

    let field = "spec.dns.port";
    let port = dns.port;
    errors.check(field, HostSpec::check_port(port, 0));
    if let Some(dc) = data_centers
        .iter()
        .find(|dc| dc.spec.gateway.uses_port(port))
    {
        errors.add(
            field,
            format!("{port} is used by the gateway of {}", dc.name()),
        );
    }

    if let Some(unit) = others
        .list::<UnitSpec>()
        .iter()
        .find(|unit| unit.spec.port == Some(port))
    {
        errors.add(
            field,
            format!("{port} is used by the database of {}", unit.name()),
        );
    }
}
