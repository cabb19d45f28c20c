//! The spec of an application, and everything that describes its instances.

pub mod canary;
mod defaults;
pub mod features;
pub mod instances;
pub mod member_set;
pub mod numbers;
pub mod packed_files;
pub mod paths;
pub mod process;
pub mod relay;
pub mod route;
pub mod singleton;
pub mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use dujiang_types::app_report::ReportsSpec;
use dujiang_types::auth::AuthSpec;
use dujiang_types::hooks::HooksSpec;
use dujiang_types::{AppId, DcId, HostId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::Resource;
use crate::application::features::{
    AutoscaleSpec, BucketSpec, CacheSpec, JobSpec, ReplicatedVolumeSpec,
};
use crate::application::instances::{
    ApplicationStatus, DataCenterInstances, FIRST_WORKER, InstancePlacement, InstanceSet,
    InstanceTemplate, ReleaseRef, WorkerGroup,
};
use crate::application::member_set::{MemberSetSpec, PublishedPort};
use crate::application::paths::Paths;
use crate::application::process::{ProcessSpec, WEB};
use crate::application::route::{ANY_HOST, RouteLimits, RouteRule};
use crate::application::workload::Workload;
use crate::net::dns::DnsSpec;
use crate::postgres::options::DatabaseOptions;
use crate::resource::finalizers::FINAL_BACKUP_FINALIZER;
use crate::telemetry::Slo;

/// The longest name of an application outside the built-in scope. The limit leaves room in a DNS label for the scope's
/// tag, and for the suffixes in the names of units and failovers.
pub const NAME_LEN_MAX: usize = 32;

/// An `Application` resource: a service that the platform runs and routes requests to.
pub type Application = Resource<ApplicationSpec, ApplicationStatus>;

/// A service that the platform runs and routes requests to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplicationSpec {
    /// Executable of the web process; empty if there is none. A bare name is looked up in the directory of `dujiang`, then in `PATH`.
    pub command: String,
    /// The container image in which the command runs on Kubernetes. Without one, it runs as a process on the hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The OCI image in the release that is the root of the sandbox, instead of the host's files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub root_image: Option<String>,
    /// The working directory within `root_image`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workdir: Option<String>,
    /// The files and directories of the release that the program sees, read-only, by their absolute path in the sandbox.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub mounts: BTreeMap<String, String>,
    /// The ports on which the program serves HTTP. The first is `PORT`; only callers in `services` reach the others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<u16>,
    /// Further host names, each for `localhost` or for a name in `services` or `uses`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub aliases: BTreeMap<String, String>,
    /// The release that the application runs. Only a rollout sets this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<ReleaseRef>,
    /// The team that is responsible for the application.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,

    /// Whether the application is built on the Rust SDK. Such an application runs without a sidecar, and holds its own
    /// credentials. Cannot change.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sdk: bool,
    /// Arguments, in which `$(NAME)` is replaced by a variable. With the SDK, they follow the platform's own.
    #[serde(default)]
    pub args: Vec<String>,
    /// Extra environment. Without the SDK, `$(NAME)`, `$(config.KEY)` and `$(secret.KEY)` are replaced in its values.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// Small text files for the working directory, by relative path. Not with the SDK.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, String>,
    /// Path of the readiness probe; without one, the program must accept and close a connection. Not with the SDK.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe: Option<String>,
    /// The URL path at which the application serves Prometheus metrics. Not with the SDK.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<String>,
    /// Memory limit per instance in MiB, for all its processes together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<u32>,
    /// CPU limit per instance, in thousandths of a core.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_millis: Option<u32>,
    /// The names of the applications that this application calls, each at `SERVICE_NAME_URL`. A name refers to an
    /// application in the same environment, or else to the provider of a subscribed API. Not with the SDK.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<AppId>,
    /// Creates a unit with the application's name and a replica in each of its data centers, unless it has one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub database: bool,
    /// The locale, extensions, roles and size limit of the databases of all the application's units.
    #[serde(default, skip_serializing_if = "DatabaseOptions::is_empty")]
    pub database_options: DatabaseOptions,
    /// Gives the application a Redis or Valkey cache, which it reaches at `REDIS_URL`. Not with the SDK.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache: Option<CacheSpec>,
    /// A bucket at `AWS_ENDPOINT_URL`. Removing this field keeps the `Bucket`. Not with the SDK.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<BucketSpec>,
    /// A persistent directory at `/volume`. Removing this field keeps the `ReplicatedVolume`. Not with the SDK.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<ReplicatedVolumeSpec>,
    /// The writable paths, each with its storage. All other files are read-only. An application whose stored spec lacks
    /// this field can write its whole working directory. Not with the SDK.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<BTreeMap<String, paths::PathStorage>>)]
    pub paths: Option<Paths>,
    /// Whether the web process, and by default each worker, runs once in the whole platform instead of on each host.
    /// If omitted, an existing application keeps its value. A new application is a singleton, unless it has `sdk`,
    /// `members` or a route with a `key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub singleton: Option<bool>,
    /// How many workers the program's generator of ids can tell apart. A spec that needs more instance numbers is refused.
    /// A deployment sets 32 if the release has Hutool's generator, or MyBatis-Plus without a configured worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snowflake_workers: Option<u16>,
    /// Runs the command as one member in each data center, with a stable address and a local volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members: Option<MemberSetSpec>,
    /// The services of this environment that the application uses, each with its class. A missing service is created.
    /// Without a class, the name is an application with members. Not with the SDK.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub uses: BTreeMap<String, Option<String>>,
    /// The generation of the `Service` with the same name, from which the platform has derived this spec. Only the
    /// platform can set this field, or change such an application.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_generation: Option<u64>,
    /// Seconds that a new instance has to become ready; 60 by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_timeout_s: Option<u32>,
    /// Workers, scheduled commands and the release command, by name. Not with the SDK.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub processes: BTreeMap<String, ProcessSpec>,
    /// Seconds that a stopping process has to finish its work; 30 by default. Not with the SDK.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace_period_s: Option<u32>,
    /// The application's first rollout, for as long as that rollout's release command has not succeeded. No instance
    /// starts while this field is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_by: Option<String>,
    /// The `POST` requests that the platform sends to the application on a schedule. Not with the SDK.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<JobSpec>,
    /// The load targets and bounds by which the number of instances is adjusted automatically. Not with the SDK.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub autoscale: Option<AutoscaleSpec>,
    /// The hostnames that the application owns. With `*`, the application shares all unowned hostnames by path prefix,
    /// as applications on the SDK do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hostnames: Vec<String>,
    /// The data centers in which the application runs. If omitted, an existing application keeps its data centers, and
    /// a new application gets all.
    #[serde(default)]
    pub data_centers: BTreeSet<DcId>,
    /// The number of hosts that run the application in each data center; 1 by default. Every host with a replica of the
    /// application's units runs the application, even beyond this number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hosts_per_data_center: Option<u16>,
    /// The number of web instances that run on each of the application's hosts.
    pub instances: u16,
    /// Stops the application's instances and cache, and keeps its data. The next deployment or rollout resumes the
    /// application.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub suspended: bool,
    /// The URL path prefixes that gateways forward to the application, each with the source of its routing key. The
    /// first match wins.
    pub routes: Vec<RouteRule>,
    /// The DNS names that the gateways serve for the application.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<DnsSpec>,
    /// The OIDC provider that issues the application's access tokens. If absent, the platform issues the tokens, except
    /// in production.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auth: Option<AuthSpec>,
    /// The targets for the availability and the latency of the application's responses.
    #[serde(default)]
    pub slo: Slo,
    /// The commands and SQL functions through which the platform tests, splits, imports and reconciles the
    /// application's data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hooks: Option<HooksSpec>,
    /// Reports that the CLI and the console show.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reports: Option<ReportsSpec>,
}

impl Application {
    /// Whether the instances of `set` must not start yet, because the rollout's release command has not succeeded.
    pub fn is_held(&self, set: InstanceSet) -> bool {
        self.spec.held_by.is_some() || self.status.held_revision == Some(set.revision)
    }

    /// The instance numbers of the web instances that `set` has on `host`; empty if the host runs no web process.
    pub fn web_numbers(&self, host: &HostId, set: InstanceSet) -> Range<u16> {
        let command = self
            .status
            .template(set.revision)
            .map_or(&self.spec.command, |template| &template.command);
        let numbers = set.numbers(
            if command.is_empty() || !self.status.has_process_on(host, set, WEB) {
                0
            } else if self.status.is_singleton(set, WEB) {
                1
            } else {
                self.spec.instances
            },
        );
        self.status.startable(host, set, WEB, numbers)
    }

    /// The worker processes that `set` runs on `host`, each with its command and instance numbers. A canary has no
    /// workers, because no route could limit their share of the jobs. The exception is a singleton's next version, which
    /// replaces the web process and the workers together.
    pub fn workers(&self, host: &HostId, set: InstanceSet) -> Vec<WorkerGroup<'_>> {
        let Some(InstancePlacement { dc, .. }) = self.status.placement.get(host) else {
            return Vec::new();
        };

        let serving = self.status.instances_in(dc).serving;
        let template = self.status.template(set.revision);
        let processes = template.map_or(&self.spec.processes, |template| &template.processes);
        let is_final =
            set == serving || template.is_none_or(|template| *template == self.spec.template());

        let successor = self.successor_singleton(dc);

        let mut groups = Vec::new();
        let mut first = FIRST_WORKER + set.first;
        for (name, process) in processes {
            let numbers = first..first.saturating_add(process.worker_count(name));
            first = numbers.end;
            let numbers = self.status.startable(host, set, name, numbers);
            // An old worker that the next version lacks may have been renamed, and must not run beside its successor.
            let runs = match successor {
                Some((next, _)) if next == set => true,
                Some((_, template)) => template.processes.contains_key(name),
                None => is_final,
            };
            if runs && !numbers.is_empty() && self.status.has_process_on(host, set, name) {
                groups.push(WorkerGroup {
                    name,
                    command: &process.command,
                    numbers,
                });
            }
        }

        groups
    }

    /// The set that is taking over in `dc`, with its template, if both versions have only singletons.
    fn successor_singleton(&self, dc: &DcId) -> Option<(InstanceSet, &InstanceTemplate)> {
        let status = &self.status;
        let DataCenterInstances { serving, idle } = status.instances_in(dc);
        let next = idle.filter(|set| status.target_revision == Some(set.revision))?;
        let template = status.template(next.revision)?;

        let are_singletons = template.first_process().is_none()
            && status.template(serving.revision)?.first_process().is_none();
        (are_singletons && !self.is_held(next)).then_some((next, template))
    }

    /// The instance numbers of all web instances and workers that `set` runs on `host`.
    pub fn instance_numbers(&self, host: &HostId, set: InstanceSet) -> Vec<u16> {
        let workers = self
            .workers(host, set)
            .into_iter()
            .flat_map(|group| group.numbers);
        self.web_numbers(host, set).chain(workers).collect()
    }

    /// The set whose instance of a singleton must stay stopped, because both sets in `dc` have that singleton. The
    /// revision that is being rolled out runs, as soon as it may start.
    pub fn displaced_set(&self, dc: &DcId, process: &str) -> Option<InstanceSet> {
        let status = &self.status;
        let DataCenterInstances { serving, idle } = status.instances_in(dc);
        let idle = idle?;
        if !status.is_singleton(serving, process) || !status.is_singleton(idle, process) {
            return None;
        }

        // The canary of an application with several instances has no workers until it is promoted.
        let has_workers = self.successor_singleton(dc).is_some()
            || status.template(idle.revision) == Some(&self.spec.template());
        let may_start = !self.is_held(idle) && (process == WEB || has_workers);
        let takes_over = may_start && status.target_revision == Some(idle.revision);
        Some(if takes_over { serving } else { idle })
    }

    /// The set whose web instances receive the requests in `dc` that are not meant for a canary.
    pub fn routed_set(&self, dc: &DcId) -> InstanceSet {
        let DataCenterInstances { serving, idle } = self.status.instances_in(dc);
        match idle {
            Some(idle) if self.displaced_set(dc, WEB) == Some(serving) => idle,
            _ => serving,
        }
    }

    /// Whether the application is neither suspended nor deleted, or its members must still run for their final backup.
    pub fn is_active(&self) -> bool {
        (!self.spec.suspended && self.metadata.deleted_at.is_none()) || self.awaits_member_backup()
    }

    fn awaits_final_backup(&self) -> bool {
        let metadata = &self.metadata;
        metadata.deleted_at.is_some() && metadata.finalizers.contains(FINAL_BACKUP_FINALIZER)
    }

    /// Whether the application is deleted, and its own members lack their final backup. Members that have never admitted
    /// a client need none.
    pub fn awaits_member_backup(&self) -> bool {
        self.awaits_final_backup()
            && self.spec.backs_up_members()
            && self.status.members.as_ref().is_some_and(|set| {
                set.is_initialized && set.final_backup_generation != Some(self.metadata.generation)
            })
    }

    /// The bucket that the application's spec declares. If the spec has none, the bucket of a revision that still runs
    /// or is a canary.
    pub fn declared_bucket(&self) -> Option<BucketSpec> {
        let mut revisions = self.status.revisions.iter();
        self.spec
            .bucket
            .or_else(|| revisions.find_map(|revision| revision.template.bucket))
    }

    /// The largest volume that the spec, a running revision or a canary declares. A canary that raises the size may be
    /// unable to start without the additional space.
    pub fn declared_volume(&self) -> Option<ReplicatedVolumeSpec> {
        let revisions = self
            .status
            .revisions
            .iter()
            .filter_map(|revision| revision.template.volume);
        revisions
            .chain(self.spec.volume)
            .max_by_key(|volume| volume.quota_mib)
    }

    /// The services that the spec, a running revision or a canary uses, each with its class.
    pub fn declared_uses(&self) -> BTreeMap<&String, &Option<String>> {
        let revisions = self.status.revisions.iter();
        revisions
            .flat_map(|revision| &revision.template.uses)
            .chain(&self.spec.uses)
            .collect()
    }

    /// Whether `host` runs the application's instances, and may therefore have the application's keys, secrets and
    /// releases.
    pub fn runs_on(&self, host: &HostId) -> bool {
        self.is_active() && self.status.placement.contains_key(host)
    }

    /// Whether the application's cache runs. The durable cache of a deleted application runs until the final backups
    /// are complete, even if the application was suspended.
    pub fn runs_cache(&self) -> bool {
        self.is_active() || (self.awaits_final_backup() && self.spec.has_durable_cache())
    }

    /// Whether `host` runs the application's instances or its cache, and so needs the application's key and certificate.
    pub fn has_processes_on(&self, host: &HostId) -> bool {
        self.runs_cache() && self.status.placement.contains_key(host)
    }
}

impl ApplicationSpec {
    /// The form in which the application runs. Admission refuses a spec that asks for two forms.
    pub fn workload(&self) -> Workload<'_> {
        match (&self.members, self.sdk, self.is_singleton()) {
            (Some(members), _, _) => Workload::Members(members),
            (None, true, _) => Workload::Sdk,
            (None, false, true) => Workload::Singleton,
            (None, false, false) => Workload::Instances,
        }
    }

    /// Whether the application has a web process that runs once in the whole platform.
    pub fn is_singleton(&self) -> bool {
        self.singleton == Some(true) && !self.command.is_empty()
    }

    /// Whether the web process and all workers are singletons.
    pub fn runs_on_one_host(&self) -> bool {
        self.total_instance_count(2) == self.total_instance_count(1)
    }

    /// Whether the application is only a placeholder, which holds configuration and secrets until its first deployment.
    pub fn is_placeholder(&self) -> bool {
        self.suspended
            && self.template() == InstanceTemplate::default()
            && self.routes.is_empty()
            && self.hostnames.is_empty()
            && self.workload() != Workload::Sdk
            && !self.database
            && self.cache.is_none()
    }

    /// Whether the application has members with a `backup` script that belong to no service.
    pub fn backs_up_members(&self) -> bool {
        let members = self.members.as_ref();
        self.service_generation.is_none()
            && members.is_some_and(|members| !members.scripts.backup.is_empty())
    }

    /// The port of the application's members that gateways publish.
    pub fn published_port(&self) -> Option<PublishedPort> {
        self.members.as_ref()?.published_port()
    }

    /// Whether this spec publishes a port that the stored spec, `old`, does not publish in the same way. Such a change
    /// needs approval in every zone.
    pub fn adds_published_port(&self, old: Option<&Self>) -> bool {
        let port = self.published_port();
        port.is_some() && port != old.and_then(Self::published_port)
    }

    /// The number of the application's worker instances on each host.
    pub fn worker_count(&self) -> u64 {
        self.processes
            .iter()
            .map(|(name, process)| u64::from(process.worker_count(name)))
            .sum()
    }

    /// The number of the application's web instances and workers on each host.
    pub fn instance_count(&self) -> u64 {
        let web = if self.command.is_empty() {
            0
        } else {
            self.instances
        };
        u64::from(web) + self.worker_count()
    }

    /// The number of the application's web instances and workers on `hosts` hosts together. A singleton counts once.
    pub fn total_instance_count(&self, hosts: u64) -> u64 {
        let workers = self.processes.values();
        let singletons = workers.filter(|process| process.is_singleton()).count() as u64
            + u64::from(self.is_singleton());

        hosts * self.instance_count().saturating_sub(singletons) + hosts.min(1) * singletons
    }

    /// The number of the application's processes that can run at once on `hosts` hosts: all instances, and one run of
    /// each scheduled process.
    pub fn process_count(&self, hosts: u64) -> u64 {
        let scheduled = self
            .processes
            .values()
            .filter(|process| process.schedule.is_some());
        self.total_instance_count(hosts) + scheduled.count() as u64
    }

    /// The size in MiB of the local volumes of all members together; 0 without members.
    pub fn member_storage_mib(&self) -> u64 {
        let volume_mib = self
            .members
            .as_ref()
            .map_or(0, |members| members.volume_mib);
        u64::from(volume_mib) * self.data_centers.len() as u64
    }

    /// Whether the application has a cache that is persistent and replicated.
    pub fn has_durable_cache(&self) -> bool {
        self.cache.is_some_and(CacheSpec::is_durable)
    }

    /// Whether the application is a service whose members serve its durable cache to other applications.
    pub fn shares_cache(&self) -> bool {
        let members = self.members.as_ref();
        members.is_some_and(|members| members.cache_port().is_some())
    }

    /// The number of hosts that the application needs in each of its data centers.
    pub fn hosts_wanted(&self) -> usize {
        self.hosts_per_data_center.map_or(1, usize::from)
    }

    /// The instance template: the fields of this spec that determine what the instances run.
    pub fn template(&self) -> InstanceTemplate {
        let Self {
            command,
            processes,
            grace_period_s,
            image,
            release,
            args,
            env,
            files,
            probe,
            metrics,
            memory_mib,
            cpu_millis,
            services,
            ..
        } = self.clone();
        InstanceTemplate {
            root_image: self.root_image.clone(),
            workdir: self.workdir.clone(),
            mounts: self.mounts.clone(),
            ports: self.ports.clone(),
            aliases: self.aliases.clone(),
            bucket: self.bucket,
            volume: self.volume,
            paths: self.paths.clone(),
            singleton: self.is_singleton(),
            members: self.members.clone(),
            uses: self.uses.clone(),
            start_timeout_s: self.start_timeout_s,
            command,
            image,
            release,
            args,
            env,
            files,
            probe,
            metrics,
            memory_mib,
            cpu_millis,
            services,
            processes,
            grace_period_s,
        }
    }

    /// The longest `timeout_s` of the application's routes. A route without a timeout counts with the default for
    /// applications behind sidecars.
    pub fn longest_timeout_s(&self) -> u32 {
        let timeouts = self.routes.iter().map(|route| {
            let declared = route.limits.and_then(|limits| limits.timeout_s);
            declared.unwrap_or(RouteLimits::TIMEOUT_S)
        });

        timeouts.max().unwrap_or(RouteLimits::TIMEOUT_S)
    }

    /// Whether the application serves requests for hostnames that no application owns.
    pub fn shares_default_host(&self) -> bool {
        self.workload() == Workload::Sdk || self.hostnames.iter().any(|name| name == ANY_HOST)
    }

    /// Whether a request to a gateway can name the application, by its own hostname or by a shared one.
    pub fn has_hostname(&self) -> bool {
        !self.hostnames.is_empty() || self.shares_default_host()
    }

    /// The hostnames that the application owns, including the names in its DNS zone.
    pub fn dns_names(&self) -> Vec<String> {
        let declared = self
            .hostnames
            .iter()
            .filter(|name| *name != ANY_HOST)
            .cloned();
        self.dns
            .iter()
            .flat_map(DnsSpec::host_names)
            .chain(declared)
            .collect()
    }

    pub(crate) fn dns_port(&self) -> Option<u16> {
        self.dns.as_ref().map(|dns| dns.port)
    }
}
