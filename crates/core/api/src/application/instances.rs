//! What an application's instances run, and which revision of it runs in each data center.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_types::isolation::ApplicationFlows;
use dujiang_types::{AppId, DcId, HostId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::Condition;
use crate::application::canary::Canary;
use crate::application::features::{BucketSpec, ReplicatedVolumeSpec};
use crate::application::member_set::{
    MemberBackups, MemberSetSpec, MemberSetStatus, ServiceBinding,
};
use crate::application::paths::{self, Paths};
use crate::application::process::{
    GRACE_PERIOD_S_DEFAULT, ProcessSpec, START_TIMEOUT_S_DEFAULT, WEB,
};
use crate::application::singleton::SingletonStatus;
use crate::application::workload::Workload;
use crate::backup::file_backup::FileBackup;

/// The most instances per host, and the offset between the instance numbers of two revisions.
pub const INSTANCES_MAX: u16 = 32;
/// The first instance number of workers. The lower numbers belong to the web instances of the two revisions that can
/// run side by side.
pub const FIRST_WORKER: u16 = 2 * INSTANCES_MAX;
/// The instance number under which release and scheduled commands log.
pub const COMMAND_NUMBER: u16 = 4 * INSTANCES_MAX;
/// The condition that is true once the current spec has been ready in every data center.
pub const UPDATED: &str = "Updated";
/// The environment variable in which an agent passes an [`InstanceTemplate`] to a sidecar, as JSON.
pub const ENV_TEMPLATE: &str = "DUJIANG_TEMPLATE";

/// The file to which a JVM writes its heap when the heap is exhausted. The host keeps that file beyond the restart.
pub const HEAP_DUMP_PATH: &str = "/tmp/out-of-memory.hprof";
/// The directory of a release with the files of its root image.
pub const IMAGE_DIR: &str = ".image";
/// The file of a release with the variables of its root image, as a JSON object.
pub const IMAGE_VARIABLES_FILE: &str = ".image-variables.json";

/// The fields of an application's spec whose change replaces its instances.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct InstanceTemplate {
    /// The executable of the web process; empty if there is none.
    pub command: String,
    /// The container image; `None` for a process.
    pub image: Option<String>,
    /// The OCI image in the release that is the root of the sandbox, instead of the host's files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub root_image: Option<String>,
    /// The working directory within `root_image`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workdir: Option<String>,
    /// The files and directories of the release that the program sees, read-only, by their absolute path in the sandbox.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub mounts: BTreeMap<String, String>,
    /// The ports on which the program serves HTTP. The first is `PORT`; only callers in `services` reach the others.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<u16>,
    /// Further host names, each for `localhost` or for a name in `services` or `uses`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub aliases: BTreeMap<String, String>,
    /// The release that provides the instances' files.
    pub release: Option<ReleaseRef>,
    /// The arguments of the command.
    pub args: Vec<String>,
    /// Additional environment variables of the application's processes, by name.
    pub env: BTreeMap<String, String>,
    /// The text files that are placed in each instance's working directory, by relative path.
    pub files: BTreeMap<String, String>,
    /// The URL path that is requested to check whether an instance is ready.
    pub probe: Option<String>,
    /// The URL path at which an instance serves Prometheus metrics.
    pub metrics: Option<String>,
    /// Memory limit in MiB.
    pub memory_mib: Option<u32>,
    /// CPU limit in thousandths of a core.
    pub cpu_millis: Option<u32>,
    /// The other applications that the instances call.
    pub services: Vec<AppId>,
    /// Workers, scheduled commands and the release command, by name.
    pub processes: BTreeMap<String, ProcessSpec>,
    /// Seconds that a stopping process has to finish its work.
    pub grace_period_s: Option<u32>,
    /// The object storage bucket that the application declares for its instances, if any.
    pub bucket: Option<BucketSpec>,
    /// The persistent directory that the instances see at `/volume`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<ReplicatedVolumeSpec>,
    /// The writable paths, each with its storage. If absent, the whole working directory is scratch space.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<BTreeMap<String, paths::PathStorage>>)]
    pub paths: Option<Paths>,
    /// Whether the command runs once in the whole platform.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub singleton: bool,
    /// The ports, scripts and volume of the members, if the command runs as one member in each data center.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<MemberSetSpec>,
    /// The services that the instances use, each with its class.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub uses: BTreeMap<String, Option<String>>,
    /// Seconds that a new instance has to become ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_timeout_s: Option<u32>,
}

impl InstanceTemplate {
    /// The working directory within the root image; `None` for a program that runs on the host's files.
    pub fn image_workdir(&self) -> Option<&str> {
        let workdir = self.workdir.as_deref().unwrap_or("/");
        self.root_image.as_ref().map(|_| workdir)
    }

    /// Whether the template has a field that version 0.2 lacks.
    pub fn needs_version_0_3(&self) -> bool {
        self.root_image.is_some()
            || !self.mounts.is_empty()
            || !self.ports.is_empty()
            || !self.aliases.is_empty()
    }

    /// Whether the program is a JVM that writes its heap to [`HEAP_DUMP_PATH`] when the heap is exhausted.
    pub fn dumps_heap(&self) -> bool {
        let mut words = self.args.iter().chain(self.env.values());
        words.any(|word| word.contains(HEAP_DUMP_PATH))
    }

    /// The time that a stopping process has to finish its work.
    pub fn grace_period(&self) -> Duration {
        Duration::from_secs(self.grace_period_s.unwrap_or(GRACE_PERIOD_S_DEFAULT).into())
    }

    /// The time that a new instance has to become ready.
    pub fn start_timeout(&self) -> Duration {
        Duration::from_secs(
            self.start_timeout_s
                .unwrap_or(START_TIMEOUT_S_DEFAULT)
                .into(),
        )
    }

    /// Whether the process with this name, `web` or a worker, runs once in the whole platform.
    pub fn is_singleton(&self, process: &str) -> bool {
        match self.processes.get(process) {
            Some(spec) => spec.is_singleton(),
            None => process == WEB && self.singleton,
        }
    }

    /// The process whose first instance starts before all others: the web process, or else a worker. Singletons do not
    /// count, and members start together.
    pub fn first_process(&self) -> Option<&str> {
        let web = (!self.command.is_empty()).then_some(WEB);
        let workers = self.processes.iter();
        let workers = workers.filter(|(name, process)| process.worker_count(name) > 0);

        let mut all = web
            .into_iter()
            .chain(workers.map(|(name, _)| name.as_str()));
        all.find(|name| self.members.is_none() && !self.is_singleton(name))
    }

    /// Whether one host must hold the singleton lease: for a singleton, or as the only writer of the volume.
    pub fn needs_lease(&self) -> bool {
        self.singleton
            || self.processes.values().any(ProcessSpec::is_singleton)
            || self.volume.is_some()
    }

    /// Returns a copy of this template that runs `command`, a program with its arguments, with the same code,
    /// environment and limits. The copy has no probe, metrics path or further processes.
    #[must_use]
    pub fn with_command(&self, command: &[String]) -> Self {
        Self {
            command: command.first().cloned().unwrap_or_default(),
            args: command.iter().skip(1).cloned().collect(),
            probe: None,
            metrics: None,
            processes: BTreeMap::new(),
            singleton: false,
            members: None,
            ..self.clone()
        }
    }
}

/// The instances of one worker process in an [`InstanceSet`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerGroup<'a> {
    /// The name of the process.
    pub name: &'a str,
    /// The worker's program and arguments.
    pub command: &'a [String],
    /// The instance numbers of the worker's instances.
    pub numbers: Range<u16>,
}

/// A release whose signature the control plane has verified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReleaseRef {
    /// The release's name.
    pub name: String,
    /// The SHA-256 of its package in hexadecimal, which each host verifies.
    pub package_sha256: String,
}

/// Builds the `PATH` variable for an application's project in `dir`. The programs of the project's Python and Node.js
/// dependencies come before the system's programs.
pub fn search_path(dir: &Path) -> String {
    let dir = dir.display();
    format!("{dir}/.venv/bin:{dir}/node_modules/.bin:/usr/local/bin:/usr/bin:/bin")
}

impl ReleaseRef {
    /// The directory, within `application_dir`, into which a host unpacks this release.
    pub fn dir(&self, application_dir: &Path) -> PathBuf {
        application_dir.join("releases").join(&self.package_sha256)
    }
}

/// The instances of one revision on each of an application's hosts in a data center.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct InstanceSet {
    /// The revision that these instances run.
    pub revision: u64,
    /// The number of the first instance: 0 or [`INSTANCES_MAX`]. Numbers determine names and ports.
    pub first: u16,
}

impl InstanceSet {
    /// The instance numbers that `count` instances of this set use, consecutive from `first`. The numbers determine the
    /// instances' names and ports.
    pub fn numbers(self, count: u16) -> Range<u16> {
        self.first..self.first + count
    }

    /// Returns the instance set for the next `revision`. The new set uses the other range of instance numbers, and thus
    /// other ports, so that both sets can run side by side during an update.
    #[must_use]
    pub fn successor(self, revision: u64) -> Self {
        Self {
            revision,
            first: if self.first == 0 { INSTANCES_MAX } else { 0 },
        }
    }
}

/// An application's instances in one data center: the set that serves requests, and possibly a second set of another
/// revision during an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DataCenterInstances {
    /// The set of instances that currently receives the application's requests in this data center.
    pub serving: InstanceSet,
    /// A second set: one that is starting, a canary, or one that was just replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle: Option<InstanceSet>,
}

/// The one instance of a new revision that starts alone, so that a migration at the program's start runs once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FirstInstance {
    /// The revision whose other instances wait.
    pub revision: u64,
    /// The host that starts the instance; absent until a host has been chosen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostId>,
}

/// One numbered version of what an application's instances run, such as the command, environment and limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct InstanceRevision {
    /// The revision's number. The number increases with each new template, and is at least the generation of the spec
    /// at that time.
    pub number: u64,
    /// The template from which the revision's instances are started.
    pub template: InstanceTemplate,
}

/// The placement of an application on one host, with the ports that are allocated to the application there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct InstancePlacement {
    /// The host's data center.
    pub dc: DcId,
    /// Whether the host holds a replica of one of the application's units, and therefore must run the application.
    pub has_replica: bool,
    /// Whether the host can mount the application's volume, because the host belongs to the object store.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub can_mount: bool,
    /// The port of the application's cache or of its member. The port is reserved even if the application has neither.
    pub cache_port: u16,
    /// The ports of the web instances on this host. Each instance has two consecutive entries, so that two revisions
    /// can run side by side.
    pub ports: Vec<u16>,
    /// The numbers that identify this host's instances in the whole platform.
    #[serde(default, skip_serializing_if = "UniqueNumbers::is_empty")]
    pub numbers: UniqueNumbers,
}

/// The values of `INSTANCE_NUMBER` that one host may give to an application's programs. No other host has these values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct UniqueNumbers {
    /// The numbers of the web instances, with two consecutive entries for each instance, like the ports.
    pub web: Vec<u16>,
    /// The numbers of the workers, with two consecutive entries for each worker.
    pub workers: Vec<u16>,
    /// The numbers of release, scheduled and one-off commands.
    pub commands: Vec<u16>,
    /// Where the search for a free number continues. The value only grows, so the highest value of all hosts counts.
    pub cursor: u64,
}

impl UniqueNumbers {
    /// The file in an application's directory in which the agent lists each program's number by its working directory.
    pub const FILE: &str = "numbers.json";

    /// Whether the host has no numbers, as under a control plane of version 0.2.
    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    /// All numbers of the host.
    pub fn iter(&self) -> impl Iterator<Item = u16> {
        let all = self.web.iter().chain(&self.workers).chain(&self.commands);
        all.copied()
    }

    /// The unique number of the web instance or worker with this number on its host; `None` until one is allocated.
    pub fn of_instance(&self, number: u16) -> Option<u16> {
        let (numbers, number) = match number.checked_sub(FIRST_WORKER) {
            Some(worker) => (&self.workers, worker),
            None => (&self.web, number),
        };
        numbers.get(InstancePlacement::index(number)).copied()
    }
}

impl InstancePlacement {
    /// The number of ports that each instance reserves. An update runs the old and the new revision side by side.
    pub const PORTS_PER_INSTANCE: usize = 2;

    /// The port of the instance with this number; `None` for a worker, and until one is allocated.
    pub fn port(&self, number: u16) -> Option<u16> {
        if number >= FIRST_WORKER {
            return None;
        }

        self.ports.get(Self::index(number)).copied()
    }

    /// The position of an instance in a list that has one entry for each instance of each of the two sets.
    fn index(number: u16) -> usize {
        let instance = usize::from(number % INSTANCES_MAX);
        instance * Self::PORTS_PER_INSTANCE + usize::from(number / INSTANCES_MAX)
    }
}

/// A Kubernetes Pod of the application that is ready to receive requests from a gateway.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct Endpoint {
    /// The host whose agent manages the Pod, and whose gateway sends requests to the Pod.
    pub host: HostId,
    /// The revision of the application that the Pod runs.
    pub revision: u64,
    /// The address at which the Pod accepts connections.
    #[schema(value_type = String)]
    pub address: SocketAddr,
}

/// The status of an application: which revisions run, on which hosts, and whether the current spec has been rolled out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ApplicationStatus {
    /// The generation of the spec that the conditions describe.
    pub observed_generation: u64,
    /// The application's revisions whose instances are running or are about to start.
    pub revisions: Vec<InstanceRevision>,
    /// The highest revision so far. A number is never reused, because stopping instances still report it.
    pub last_revision: u64,
    /// The highest revision that a restart has retired. Revisions up to this number are replaced even if their template
    /// is current.
    pub retired_revision: u64,
    /// The revision of a canary whose release command has not succeeded. Its instances do not start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_revision: Option<u64>,
    /// The instance that must become ready before the other instances of its revision start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_instance: Option<FirstInstance>,
    /// The revision whose singletons should run: the one that is being rolled out, once the singletons' host has its
    /// release. Absent unless the application has singletons.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target_revision: Option<u64>,
    /// Which host runs the application's singletons. Absent if the application has never had one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub singleton: Option<SingletonStatus>,
    /// Where the application's members run, and which applications use them. Absent without members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<MemberSetStatus>,
    /// The backups of an application's own members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member_backups: Option<Box<MemberBackups>>,
    /// How the application reaches the services that it uses, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub bindings: BTreeMap<String, ServiceBinding>,
    /// For each service that the application cannot use, the reason and the remedy.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub binding_errors: BTreeMap<String, String>,
    /// By scheduled process, when its last run was started, or else when its schedule took effect.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub scheduled_at: BTreeMap<String, Timestamp>,
    /// The hosts that run the application's instances. No other host receives the application's keys, secrets or
    /// releases.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub placement: BTreeMap<HostId, InstancePlacement>,
    /// The reason why some of the application's instances have no suitable host, and the remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub placement_error: Option<String>,
    /// For each data center, the set of instances that serves requests, and any second set during an update.
    pub data_centers: BTreeMap<DcId, DataCenterInstances>,
    /// The new revision that runs beside the stable revision while a rollout evaluates it; absent if there is no
    /// canary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canary: Option<Canary>,
    /// The application's ready Kubernetes Pods. They are listed because a Pod's address cannot be derived from the
    /// placement.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<Endpoint>,
    /// The network flows that the flow policy allows for the application.
    #[serde(skip_serializing_if = "ApplicationFlows::is_empty")]
    pub flows: ApplicationFlows,
    /// The `Updated` condition: `Unknown` while a rollout progresses, and `False` if it fails.
    pub conditions: Vec<Condition>,
}

impl ApplicationStatus {
    /// The backups of the application's own members, oldest first.
    pub fn member_backup_list(&self) -> &[FileBackup] {
        match &self.member_backups {
            Some(stored) => &stored.backups,
            None => &[],
        }
    }

    /// The application's instances in a data center. A data center without an entry runs the current spec, as revision
    /// 0.
    pub fn instances_in(&self, dc: &DcId) -> DataCenterInstances {
        let initial = DataCenterInstances {
            serving: InstanceSet {
                revision: 0,
                first: 0,
            },
            idle: None,
        };
        self.data_centers.get(dc).copied().unwrap_or(initial)
    }

    /// The set of instances that runs the canary's revision in a data center; `None` if there is no canary, or the data
    /// center has no such set.
    pub fn canary_in(&self, dc: &DcId) -> Option<InstanceSet> {
        self.set_in(dc, self.canary.as_ref()?.revision)
    }

    /// The set of instances that runs `revision` in a data center.
    pub fn set_in(&self, dc: &DcId, revision: u64) -> Option<InstanceSet> {
        let DataCenterInstances { serving, idle } = self.instances_in(dc);
        idle.into_iter()
            .chain([serving])
            .find(|set| set.revision == revision)
    }

    /// Returns the number of the revision that runs `template`, and adds a revision if there is none. `generation` is
    /// the generation of the application's spec, and `workload` is the application's form.
    pub fn revision_for(
        &mut self,
        template: &InstanceTemplate,
        workload: Workload<'_>,
        generation: u64,
    ) -> u64 {
        let same = self.revisions.iter();
        let newest = same.filter(|known| known.template == *template);
        let newest = newest.map(|known| known.number).max();
        if let Some(number) = newest.filter(|number| *number > self.retired_revision) {
            return number;
        }

        let number = generation.max(self.last_revision + 1);
        self.last_revision = number;
        self.revisions.push(InstanceRevision {
            number,
            template: template.clone(),
        });

        // A restart runs the same code, which has nothing to migrate.
        if newest.is_none() && !workload.ships_migrations() && template.first_process().is_some() {
            self.first_instance = Some(FirstInstance {
                revision: number,
                host: None,
            });
        }
        number
    }

    /// The part of `numbers`, the instances of a process in `set` on `host`, that does not wait for the first instance.
    pub(crate) fn startable(
        &self,
        host: &HostId,
        set: InstanceSet,
        process: &str,
        numbers: Range<u16>,
    ) -> Range<u16> {
        match &self.first_instance {
            Some(first) if first.revision == set.revision && !self.is_singleton(set, process) => {
                let template = self.template(set.revision);
                let is_first = first.host.as_ref() == Some(host)
                    && template.and_then(InstanceTemplate::first_process) == Some(process);
                numbers.start..numbers.end.min(numbers.start + u16::from(is_first))
            }
            _ => numbers,
        }
    }

    /// Whether any revision of the application needs the singleton lease.
    pub fn needs_lease(&self) -> bool {
        self.revisions
            .iter()
            .any(|revision| revision.template.needs_lease())
    }

    /// The host that should run the application's singletons now.
    pub fn singleton_host(&self) -> Option<&HostId> {
        self.singleton.as_ref()?.active_host()
    }

    /// Whether `host` should mount the application's volume.
    pub fn mounts_on(&self, host: &HostId) -> bool {
        self.placement
            .get(host)
            .is_some_and(|placement| placement.can_mount)
            && self.singleton_host() == Some(host)
    }

    /// Whether the process with this name, `web` or a worker, is a singleton in the revision of `set`.
    pub fn is_singleton(&self, set: InstanceSet, process: &str) -> bool {
        self.template(set.revision)
            .is_some_and(|template| template.is_singleton(process))
    }

    /// Whether `host` has instances of the process with this name in `set`. A singleton needs the lease, and a process
    /// with a volume needs the mount.
    pub fn has_process_on(&self, host: &HostId, set: InstanceSet, process: &str) -> bool {
        let volume = self
            .template(set.revision)
            .and_then(|template| template.volume);

        (volume.is_none() || self.mounts_on(host))
            && (!self.is_singleton(set, process) || self.singleton_host() == Some(host))
    }

    /// Gives the member with this index an empty volume, on a host that the placement chooses again.
    pub fn replace_member(&mut self, index: usize) {
        let set = self.members.as_mut();
        let Some(member) = set.and_then(|set| set.routes.members.get_mut(index)) else {
            return;
        };

        member.volume += 1;
        member.address = None;
        if let Some(host) = member.host.take() {
            self.placement.remove(&host);
        }
    }

    /// The host with the volume of the member in `dc`; `None` until a host has been chosen.
    pub fn member_host(&self, dc: &DcId) -> Option<&HostId> {
        let mut members = self.members.as_ref()?.routes.members.iter();
        members.find(|member| member.dc == *dc)?.host.as_ref()
    }

    /// Whether each service that `template` uses has created the application's account.
    pub fn has_accounts(&self, template: &InstanceTemplate) -> bool {
        let has_account = |name| {
            self.bindings
                .get(name)
                .is_some_and(|binding| binding.has_account)
        };
        template.uses.keys().all(has_account)
    }

    /// Whether any revision of the application runs on Kubernetes.
    pub fn has_pods(&self) -> bool {
        self.revisions
            .iter()
            .any(|revision| revision.template.image.is_some())
    }

    /// What the instances of a revision run, such as command and environment; `None` if the status does not list that
    /// revision.
    pub fn template(&self, revision: u64) -> Option<&InstanceTemplate> {
        self.revisions
            .iter()
            .find(|kept| kept.number == revision)
            .map(|kept| &kept.template)
    }
}
