//! The runtime that supervises application instances as processes of this host.
//!
//! Each application has a directory `apps/NAME` with its credentials, its settings, its unpacked releases, and a
//! working directory per instance.

mod numbers;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use dujiang_api::application::instances::{ENV_TEMPLATE, InstanceTemplate};
use dujiang_api::application::process::ProcessType;
use dujiang_api::application::workload::Connector;
use dujiang_api::bindings::BINDINGS_FILE;
use dujiang_api::operation::session::JvmDump;
use dujiang_api::protocol::report::{Dependency, InstanceReport};
use dujiang_api::storage::replicated_volume::MOUNT_PROCESS;
use dujiang_kubernetes::Workload;
use dujiang_service::process::{Priority, Record, Spec};
use dujiang_service::sandbox::{Budget, read_policy};
use dujiang_service::trash::Trash;
use dujiang_service::{files, logging, proc};
use dujiang_types::isolation::POLICY_FILE;
use futures_util::future::join_all;
use nix::unistd::geteuid;
use serde_json::json;
use tokio::task::JoinHandle;

use self::numbers::NumberFiles;
use super::command_numbers::CommandNumbers;
use super::commands::{self, Preparation, Preparations};
use super::releases::Releases;
use super::runtime::Runtime;
use super::sandboxed;
use super::stateful::{self, Attachment};
use super::workloads::HostView;
use crate::process_set::{DesiredProcess, GRACE, ProcessSet, stop_recorded};
use crate::singleton::state_dir::StateDir;

/// The base of the Unix user IDs of sandboxed programs. A program's user ID is this value plus one of its ports, which
/// is unique on a host. The range lies above the default subordinate IDs.
pub(super) const UID_BASE: u32 = 500_000;

/// The directory, within the agent's, that has a directory for each application.
pub(crate) const APPLICATIONS_DIR: &str = "apps";

/// The environment variable that holds the application's UID in each of its processes. The variable tells application
/// instances apart from the host's other processes.
const ENV_APPLICATION_UID: &str = "DUJIANG_APPLICATION_UID";
/// The time that an instance left by an earlier agent gets to stop before it is killed. The time exceeds any grace
/// period, because the instance's sidecar enforces the real grace period itself.
const ORPHAN_GRACE: Duration = Duration::from_secs(600);

/// The host resources that an instance occupies until it has exited: its application's directory, its unpacked release
/// and its user ID.
#[derive(Debug, Clone)]
struct Reservation {
    application_uid: String,
    /// The application's directory on the host, `apps/NAME`, which holds its credentials, releases and working
    /// directories.
    dir: PathBuf,
    release: Option<PathBuf>,
    uid: u32,
    grace: Duration,
    state: StateDir,
    /// The name of the process, if the instance is a singleton.
    singleton: Option<String>,
    dumps_heap: bool,
}

impl Reservation {
    fn of(view: &HostView<'_>, workload: &Workload, root: &Path, first_port: u16) -> Self {
        let dir = root.join(workload.name.as_str());
        let template = &workload.template;

        Self {
            application_uid: workload.application.metadata.uid.clone(),
            release: template.release.as_ref().map(|release| release.dir(&dir)),
            uid: UID_BASE + u32::from(first_port),
            grace: template.grace_period(),
            state: stateful::state_dir(view, workload),
            singleton: template.singleton.then(|| workload.process.clone()),
            dumps_heap: template.dumps_heap(),
            dir,
        }
    }

    /// The reservation of a process that serves the instances, such as a proxy, and is not a singleton itself.
    fn for_helper(&self) -> Self {
        Self {
            singleton: None,
            ..self.clone()
        }
    }

    fn is_same_singleton(&self, other: &Self) -> bool {
        self.singleton.is_some()
            && self.singleton == other.singleton
            && self.application_uid == other.application_uid
    }

    /// The working directory of the instance `APPLICATION-NUMBER`.
    fn workdir(&self, instance: &str) -> PathBuf {
        self.dir
            .join(instance.rsplit('-').next().unwrap_or(instance))
    }
}

/// An instance that was asked to stop and has not exited yet.
#[derive(Debug)]
struct Stopping {
    reservation: Reservation,
    report: InstanceReport,
    task: JoinHandle<()>,
}

/// The dependency that keeps a workload from starting, and the error message if that dependency has failed.
type Obstacle = (Dependency, Option<String>);

/// The obstacle to report for a workload whose attachment is `missing`. A missing release comes first, because the control
/// plane lets the other revision run until that release has arrived.
fn first_obstacle(earlier: Option<Obstacle>, missing: Obstacle) -> Obstacle {
    match (earlier, missing.0) {
        (Some(download @ (Dependency::Release, _)), Dependency::OtherRevision) => download,
        _ => missing,
    }
}

#[derive(Debug)]
pub(crate) struct Processes {
    instances: ProcessSet,
    releases: Releases,
    /// The reports of the instances whose dependencies are not ready. Such an instance may still be running from an
    /// earlier start.
    waiting: BTreeMap<String, InstanceReport>,
    /// Why a workload's files could not be written, by the workload's name. Running instances keep their earlier settings.
    write_failures: BTreeMap<String, String>,
    /// The directories, releases and user IDs that the desired instances occupy, by instance name.
    reservations: BTreeMap<String, Reservation>,
    stopping: BTreeMap<String, Stopping>,
    commands: Preparations,
    numbers: NumberFiles,
    command_numbers: CommandNumbers,
    /// The directory of the process records. `None` until the agent has begun to stop the instances that an earlier
    /// agent left behind.
    records: Option<PathBuf>,
    /// Whether the last [`Runtime::apply`] has written every application's credentials; false before the first call.
    /// The agent reports a rotated key as delivered only if this field is true.
    pub(crate) has_written_files: bool,
}

impl Processes {
    pub(crate) fn new(client: reqwest::Client, releases: Releases) -> Self {
        Self {
            instances: ProcessSet::new(client),
            releases,
            waiting: BTreeMap::new(),
            write_failures: BTreeMap::new(),
            reservations: BTreeMap::new(),
            stopping: BTreeMap::new(),
            commands: Preparations::new(),
            numbers: NumberFiles::default(),
            command_numbers: CommandNumbers::default(),
            records: None,
            has_written_files: false,
        }
    }

    /// Ends the supervision of the processes of the application with this UID. Returns their names, including the
    /// names of instances that are already stopping.
    pub(crate) fn abandon(&mut self, application_uid: &str) -> Vec<String> {
        let stopping = self
            .stopping
            .iter()
            .map(|(name, stopping)| (name, &stopping.reservation));
        let names: Vec<String> = stopping
            .chain(&self.reservations)
            .filter(|(_, reservation)| reservation.application_uid == application_uid)
            .map(|(name, _)| name.clone())
            .collect();

        for name in &names {
            self.instances.abandon(name);
        }
        names
    }

    /// Writes a workload's files, and starts the download of its release if necessary. Returns the obstacle that keeps
    /// the workload from starting, if there is one.
    fn prepare(
        &mut self,
        view: &HostView<'_>,
        workload: &Workload,
        reservation: &Reservation,
    ) -> Option<Obstacle> {
        let Reservation { dir, uid, .. } = reservation;

        // A stopping instance of another application must not see this one's files.
        let mut others = self
            .stopping
            .values()
            .map(|stopping| &stopping.reservation)
            .chain(self.reservations.values());
        if others.any(|other| {
            other.application_uid != reservation.application_uid
                && (other.uid == *uid || other.dir == *dir)
        }) {
            return Some((Dependency::Predecessor, None));
        }

        if let Err(error) = write_files(view, dir, workload, *uid) {
            tracing::error!(path = %dir.display(), %error, "cannot write an application's files");
            self.has_written_files = false;
            self.write_failures.insert(
                workload.name.to_string(),
                format!("cannot get its files: {error}"),
            );
        }

        if let Some(refusal) = sandboxed::refusal(view.resources) {
            return Some((Dependency::Sandbox, Some(refusal)));
        }
        if let Some(release) = &workload.template.release
            && let Err(failure) = self.releases.ensure(release, &release.dir(dir))
        {
            return Some((Dependency::Release, failure));
        }
        if let Some(failure) = self.write_failures.get(workload.name.as_str()) {
            return Some((Dependency::Credentials, Some(failure.clone())));
        }

        workload.waits_for.map(|dependency| (dependency, None))
    }

    /// Stops the outdated instances in the background. A desired instance that needs the name or the port of a stopping
    /// instance is marked as unable to start yet.
    fn retire(
        &mut self,
        desired: &mut [DesiredProcess],
        reservations: &BTreeMap<String, Reservation>,
        trash: &Trash,
    ) {
        for (name, (process, supervisor)) in self.instances.take_outdated(desired) {
            let Some(reservation) = self.reservations.remove(&name) else {
                continue;
            };

            let report = InstanceReport {
                note: "stopping".to_owned(),
                ..InstanceReport::waiting_for(
                    Dependency::Predecessor,
                    process.address,
                    process.revision,
                )
            };
            let stopped = supervisor.stop(reservation.grace + GRACE);
            let workdir = reservation.workdir(&name);
            let trash = trash.clone();
            let task = tokio::spawn(async move {
                stopped.await;
                discard(&trash, &workdir);
            });
            self.stopping.insert(
                name,
                Stopping {
                    reservation,
                    report,
                    task,
                },
            );
        }

        for process in desired {
            let address = process.address;
            let is_port_taken = address.port() != 0
                && self
                    .stopping
                    .values()
                    .any(|stopping| stopping.report.address == address);
            let has_predecessor = reservations.get(&process.spec.name).is_some_and(|own| {
                self.stopping
                    .values()
                    .any(|stopping| stopping.reservation.is_same_singleton(own))
            });
            if is_port_taken || has_predecessor || self.stopping.contains_key(&process.spec.name) {
                process.can_start = false;
                let report =
                    InstanceReport::waiting_for(Dependency::Predecessor, address, process.revision);
                self.waiting.insert(process.spec.name.clone(), report);
            }
        }
    }

    /// Stops the recorded instances that are no longer desired, which an earlier agent has left running. A worker that
    /// was replaced while no agent ran would otherwise take jobs forever.
    fn stop_orphans(&mut self, records: PathBuf) {
        for (name, record) in recorded_instances(&records) {
            if !self.reservations.contains_key(&name) && !self.stopping.contains_key(&name) {
                tokio::spawn(stop_recorded(record, ORPHAN_GRACE));
            }
        }
        self.records = Some(records);
    }

    fn remove_unused_files(&mut self, root: &Path, mut used: Vec<Reservation>, trash: &Trash) {
        used.extend(
            self.stopping
                .values()
                .map(|stopping| stopping.reservation.clone()),
        );
        let releases: Vec<PathBuf> = used
            .iter()
            .filter_map(|reservation| reservation.release.clone())
            .collect();
        self.releases.retain(&releases);

        remove_others(root, trash, |name| {
            used.iter()
                .any(|reservation| reservation.dir.ends_with(name))
        });
        for dir in used
            .iter()
            .map(|reservation| reservation.dir.join("releases"))
        {
            remove_others(&dir, trash, |name| {
                releases.contains(&dir.join(name).with_extension(""))
            });
        }
    }

    /// Gives a command its number in the application's directory `dir`. Returns false if the command must wait for one.
    fn number_command(
        &mut self,
        view: &HostView<'_>,
        workload: &Workload,
        dir: &Path,
        can_start: bool,
    ) -> bool {
        let number = self.command_numbers.of(view, workload, can_start);
        self.numbers.insert(
            dir,
            command_workdir(view, workload),
            number.unwrap_or_default(),
        );
        number.is_ok()
    }
}

impl Runtime for Processes {
    async fn apply(&mut self, view: &HostView<'_>, workloads: Vec<Workload>) {
        let root = view.options.dir().join(APPLICATIONS_DIR);
        let mut desired = Vec::new();
        let mut used = Vec::new();
        let mut reservations = BTreeMap::new();
        let earlier_numbers = std::mem::take(&mut self.numbers);
        self.command_numbers.begin_pass();
        self.has_written_files = true;
        self.waiting.clear();
        self.write_failures.clear();
        self.commands.clear();
        self.stopping
            .retain(|_, stopping| !stopping.task.is_finished());

        for workload in &workloads {
            let placement = view.placement(&workload.name);
            let Some((placement, first_port)) = placement.and_then(|own| Some((own, own.port(0)?)))
            else {
                continue;
            };

            let reservation = Reservation::of(view, workload, &root, first_port);
            let mount = volume_mount(view, workload, &reservation);
            let mut obstacle = self.prepare(view, workload, &reservation);
            let proxy = database_proxy(view, workload, &reservation, obstacle.is_none());
            let attachment =
                Attachment::of(view, workload, mount.as_ref().map(|mount| &mount.spec))
                    .unwrap_or_else(|missing| {
                        obstacle = Some(first_obstacle(obstacle.take(), missing));
                        Attachment::default()
                    });

            if workload.process_type == ProcessType::Command {
                let may_start =
                    self.number_command(view, workload, &reservation.dir, obstacle.is_none());
                let preparation = prepare_command(obstacle.clone(), may_start, || {
                    attachment.apply(command(view, workload, &reservation))
                });
                self.commands.insert(workload.process.clone(), preparation);
            }

            for number in workload.numbers.clone() {
                // An added instance gets its port and its unique number a moment later, if the host has room for it.
                let is_worker = workload.process_type == ProcessType::Worker;
                let Some(port) = placement.port(number).or(is_worker.then_some(0)) else {
                    continue;
                };
                let unique = placement.numbers.of_instance(number);
                if unique.is_none() && !placement.numbers.is_empty() {
                    continue;
                }

                let name = format!("{}-{number}", workload.name);
                let address = view.host.socket(port);
                let revision = workload.set.revision;
                if let Some((dependency, failure)) = obstacle.clone() {
                    let report = InstanceReport {
                        failure,
                        ..InstanceReport::waiting_for(dependency, address, revision)
                    };
                    self.waiting.insert(name.clone(), report);

                    if stops_instance(dependency) {
                        continue;
                    }
                }

                let workdir = reservation.workdir(&name);
                self.numbers
                    .insert(&reservation.dir, workdir.clone(), unique);
                let spec = sidecar(view, workload, &reservation, &name, workdir, address);
                desired.push(DesiredProcess {
                    spec: attachment.apply(spec),
                    address,
                    can_start: obstacle.is_none(),
                    revision,
                });
                reservations.insert(name, reservation.clone());
            }

            for helper in proxy.into_iter().chain(mount) {
                // All workloads of an application share one mount.
                if reservations
                    .insert(helper.spec.name.clone(), reservation.for_helper())
                    .is_none()
                {
                    desired.push(helper);
                }
            }
            used.push(reservation);
        }

        let trash = view.options.trash();
        self.retire(&mut desired, &reservations, &trash);
        self.reservations = reservations;
        self.numbers.write(&earlier_numbers);
        self.instances.apply(desired).await;

        if view.resources.synced && self.records.is_none() {
            self.stop_orphans(view.options.dir().join("run"));
            // If this fails, the next deletion removes what an earlier agent has left.
            let _ = trash.empty();
        }
        self.remove_unused_files(&root, used, &trash);
    }

    fn report(&self) -> BTreeMap<String, InstanceReport> {
        let mut running = self.instances.report();
        for (name, report) in &mut running {
            if let Some((workload, _)) = name.rsplit_once('-') {
                report.settings_failure = self.write_failures.get(workload).cloned();
            }
            if name.ends_with(MOUNT_PROCESS)
                && let Some(reservation) = self.reservations.get(name)
            {
                stateful::refine_report(report, &reservation.state);
            }
            if name.ends_with("-proxy")
                && let Some(reservation) = self.reservations.get(name)
            {
                let policy = read_policy(&reservation.dir.join(POLICY_FILE));
                report.database_clients = policy.ok().map(|policy| policy.database_clients);
            }
        }

        let stopping = self
            .stopping
            .iter()
            .map(|(name, stopping)| (name.clone(), stopping.report.clone()));
        let mut all: BTreeMap<_, _> = stopping
            .chain(self.waiting.clone())
            .chain(running)
            .collect();

        for (name, reservation) in self.reservations.iter().filter(|(_, own)| own.dumps_heap) {
            let saved =
                [JvmDump::Threads, JvmDump::Heap].map(|kind| kind.saved_in(&reservation.dir));
            let times = saved
                .iter()
                .filter_map(|path| path.metadata().ok()?.modified().ok());
            if let Some(report) = all.get_mut(name) {
                report.dumped_at = times.max().and_then(|time| time.try_into().ok());
            }
        }
        all
    }

    fn commands(&self) -> Preparations {
        self.commands.clone()
    }

    /// Stops all instances when the host shuts down. Grace periods are cut to `GRACE`, because the host's databases
    /// stop only afterwards.
    async fn stop(&mut self) {
        let supervised = self.instances.report();
        let mut others = self.records.as_deref().map_or_default(recorded_instances);
        others.retain(|name, _| !supervised.contains_key(name));

        let stops = others
            .into_values()
            .map(|record| stop_recorded(record, GRACE));
        tokio::join!(self.instances.apply(Vec::new()), join_all(stops));
    }
}

/// Whether an instance that already runs must stop while this dependency is missing.
fn stops_instance(dependency: Dependency) -> bool {
    matches!(
        dependency,
        Dependency::Predecessor
            | Dependency::Release
            | Dependency::Sandbox
            | Dependency::Lease
            | Dependency::OtherRevision
            | Dependency::Volume
    )
}

/// The path of the process record of each running application instance in `dir`, by instance name.
fn recorded_instances(dir: &Path) -> BTreeMap<String, PathBuf> {
    let paths = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let instance = |path: PathBuf| {
        let record: Record = files::read_json(&path).ok()??;
        proc::env_var(record.pid, ENV_APPLICATION_UID).map(|_| (record.name, path))
    };

    paths
        .filter(|path| {
            path.extension()
                .is_some_and(|extension| extension == "json")
        })
        .filter_map(instance)
        .collect()
}

/// Moves each entry of `root` whose name `is_desired` rejects to the trash.
pub(super) fn remove_others(root: &Path, trash: &Trash, is_desired: impl Fn(&str) -> bool) {
    for entry in fs::read_dir(root).into_iter().flatten().flatten() {
        if !is_desired(&entry.file_name().to_string_lossy()) {
            discard(trash, &entry.path());
        }
    }
}

fn discard(trash: &Trash, dir: &Path) {
    if let Err(error) = trash.discard(dir) {
        tracing::warn!(path = %dir.display(), %error, "cannot remove a directory");
    }
}

/// Creates a directory that only the agent can write, and that only the agent and the group `gid` can read.
pub(super) fn create_group_dir(dir: &Path, gid: u32) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, fs::Permissions::from_mode(0o750))?;
    chown(dir, None, geteuid().is_root().then_some(gid))
}

/// Replaces a file unless it already has the content.
pub(super) fn update_file(path: &Path, content: &str, mode: u32) -> io::Result<()> {
    if fs::read(path).is_ok_and(|old| old == content.as_bytes()) {
        return Ok(());
    }
    files::write_atomically(path, content.as_bytes(), mode)
}

fn write_files(view: &HostView<'_>, dir: &Path, workload: &Workload, uid: u32) -> io::Result<()> {
    create_group_dir(dir, uid)?;
    sandboxed::write_files(view, workload, dir, uid)?;

    // Without its keys, the application's secrets would look empty.
    if workload.credentials.is_empty() {
        return Ok(());
    }
    if let Some(bindings) = workload.credentials.get(BINDINGS_FILE) {
        update_file(&dir.join(BINDINGS_FILE), &bindings.0, files::MODE_SECRET)?;
    }

    workload.settings.iter().try_for_each(|(name, content)| {
        update_file(&dir.join(name), &content.0, files::MODE_PUBLIC)
    })
}

fn prepare_command(
    obstacle: Option<Obstacle>,
    may_start: bool,
    spec: impl FnOnce() -> Spec,
) -> Preparation {
    match obstacle {
        Some((Dependency::Sandbox, Some(refusal))) => Preparation::Refused(refusal),
        Some((dependency, _)) => Preparation::Waiting(dependency),
        None if may_start => Preparation::Process(Box::new(spec())),
        None => Preparation::Queued,
    }
}

fn command_workdir(view: &HostView<'_>, workload: &Workload) -> PathBuf {
    commands::directory(view.options, &workload.process).join("work")
}

fn command(view: &HostView<'_>, workload: &Workload, reservation: &Reservation) -> Spec {
    let dir = commands::directory(view.options, &workload.process);
    let name = format!("command-{}", workload.process);
    let mut spec = sidecar(
        view,
        workload,
        reservation,
        &name,
        command_workdir(view, workload),
        view.host.socket(0),
    );

    spec.log = dir.join("output");
    spec.record = dir.join(commands::RECORD_FILE);
    // The sidecar shares the command's output.
    spec.env
        .insert(logging::ENV_FILTER.to_owned(), "error".to_owned());
    spec
}

fn budget(view: &HostView<'_>, workload: &Workload) -> Budget {
    Budget::of(
        &workload.name,
        workload.application.scope(),
        &view.options.host,
    )
    .for_service(workload.application.spec.service_generation.is_some())
}

/// Describes the process that runs one application instance or one-off command in a sandbox. That process is the
/// sidecar, except for an SDK application, which runs without one. Starts nothing.
fn sidecar(
    view: &HostView<'_>,
    workload: &Workload,
    reservation: &Reservation,
    name: &str,
    workdir: PathBuf,
    address: SocketAddr,
) -> Spec {
    let dir = reservation.dir.as_path();
    let uid = reservation.uid;
    let is_web = workload.process_type == ProcessType::Web;
    let options = view.options;
    let template = &workload.template;
    let flag = |name: &str, path: PathBuf| format!("--{name}={}", path.display());

    let packaged = template
        .release
        .as_ref()
        .map(|release| release.dir(dir).join(&template.command))
        .filter(|path| path.is_file());
    let command = if template.root_image.is_some() || template.command.is_empty() {
        PathBuf::from(&template.command)
    } else {
        packaged.unwrap_or_else(|| options.resolve_program(&template.command))
    };
    let (args, env) = if workload.application.spec.workload().connector() == Connector::Sdk {
        sandboxed::sdk_instance(workload, &command, dir, address, uid)
    } else {
        let args = vec![
            "sidecar".to_owned(),
            if is_web {
                format!("--listen={address}")
            } else {
                format!("--process-type={}", workload.process_type)
            },
            flag(
                "identity",
                options.application_identity_file(&workload.name),
            ),
            flag("bindings", dir.join(BINDINGS_FILE)),
            flag("workdir", workdir),
            format!("--uid={uid}"),
        ];

        let template = InstanceTemplate {
            command: command.display().to_string(),
            ..template.clone()
        };
        (
            args,
            [(ENV_TEMPLATE.to_owned(), json!(template).to_string())].into(),
        )
    };

    let mut spec = options.process(
        name,
        options.program.clone(),
        args,
        format!("https://{address}/readyz"),
        Priority::Serving,
    );
    spec.ready.take_if(|_| !is_web);
    spec.env.extend(env);
    spec.env.extend([budget(view, workload).variable()]);
    // A later application with the same name and template must not adopt this process.
    spec.env.insert(
        ENV_APPLICATION_UID.to_owned(),
        workload.application.metadata.uid.clone(),
    );

    spec
}

/// The proxy process through which machines use the application's database. Returns `None` unless the application has a
/// proxy on this host and `workload` is the web process of the serving revision.
fn database_proxy(
    view: &HostView<'_>,
    workload: &Workload,
    reservation: &Reservation,
    can_start: bool,
) -> Option<DesiredProcess> {
    let options = view.options;
    let status = &workload.application.status;
    let address = SocketAddr::V4(*status.flows.database_proxies.get(&options.host)?);
    if workload.process_type != ProcessType::Web
        || workload.set != status.instances_in(&options.dc).serving
    {
        return None;
    }

    let identity = options.application_identity_file(&workload.name);
    let args = vec![
        "database-proxy".to_owned(),
        format!("--listen={address}"),
        format!("--identity={}", identity.display()),
        format!(
            "--bindings={}",
            reservation.dir.join(BINDINGS_FILE).display()
        ),
    ];
    let name = format!("{}-proxy", workload.name);
    let mut spec = options.process(
        &name,
        options.program.clone(),
        args,
        String::new(),
        Priority::Serving,
    );
    spec.ready = None;
    spec.env.extend([budget(view, workload).variable()]);
    spec.env.insert(
        ENV_APPLICATION_UID.to_owned(),
        reservation.application_uid.clone(),
    );

    Some(DesiredProcess {
        spec,
        address,
        can_start,
        revision: 0,
    })
}

/// The process that mounts the workload's volume on this host, if there is one.
fn volume_mount(
    view: &HostView<'_>,
    workload: &Workload,
    reservation: &Reservation,
) -> Option<DesiredProcess> {
    let mut spec = stateful::mount_process(view, workload, reservation.uid)?;
    spec.env.extend([budget(view, workload).variable()]);
    spec.env.insert(
        ENV_APPLICATION_UID.to_owned(),
        reservation.application_uid.clone(),
    );

    Some(DesiredProcess {
        spec,
        address: view.host.socket(0),
        can_start: workload.waits_for != Some(Dependency::Drill),
        revision: 0,
    })
}
