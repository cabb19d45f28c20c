//! The runtime that supervises instances as processes of this host.
//!
//! Each application has a directory `apps/NAME` with its credentials, its settings its unpacked releases and a
//! working directory per instance.

use std::collections::BTreeMap;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::{fs, io};

use dujiang_api::bindings::BINDINGS_FILE;
use dujiang_api::instances::{ENV_TEMPLATE, InstanceTemplate};
use dujiang_api::report::{Dependency, InstanceReport};
use dujiang_kubernetes::Workload;
use dujiang_service::files;
use dujiang_service::process::Priority;
use nix::unistd::geteuid;
use serde_json::json;

use super::{HostView, Releases, Runtime, sandboxed};
use crate::supervised::{DesiredProcess, ProcessSet};

/// A user ID is this plus a port of the application, which is unique on a host. The range is above the default subordinate IDs.
pub(super) const UID_BASE: u32 = 500_000;

#[derive(Debug)]
pub(crate) struct Processes {
    instances: ProcessSet,
    releases: Releases,
    /// The instances whose dependencies are not ready. Some may have started earlier.
    waiting: BTreeMap<String, InstanceReport>,
}

impl Processes {
    pub(crate) fn new(client: reqwest::Client, releases: Releases) -> Self {
        Self {
            instances: ProcessSet::new(client),
            releases,
            waiting: BTreeMap::new(),
        }
    }
}

impl Runtime for Processes {
    async fn apply(&mut self, view: &HostView<'_>, workloads: Vec<Workload>) {
        let root = view.options.dir().join("apps");
        let mut desired = Vec::new();
        let mut releases = Vec::new();
        self.waiting.clear();
        for workload in &workloads {
            let port = |number| view.placement(&workload.name)?.port(number);
            let Some(first_port) = port(0) else {
                continue;
            };

            let uid = UID_BASE + u32::from(first_port);
            let dir = root.join(workload.name.as_str());
            let has_files = write_files(view, &dir, workload, uid)
                    .inspect_err(|error| tracing::error!(path = %dir.display(), %error, "cannot write an application's files"))
                    .is_ok();
            let can_start = has_files && workload.waits_for.is_none();
            let release = workload
                .template
                .release
                .as_ref()
                .map(|release| (release, release.dir(&dir)));

            let pending = match sandboxed::refusal(view.resources) {
                Some(refusal) => Some((Dependency::Sandbox, Some(refusal))),
                None => release
                    .as_ref()
                    .and_then(|(release, dir)| self.releases.ensure(release, dir).err())
                    .map(|failure| (Dependency::Release, failure)),
            };
            releases.extend(release.map(|(_, dir)| dir));
            for number in workload.set.numbers(workload.application.spec.instances) {
                // An added instance gets its port a moment later, if the host has room for it.
                let Some(port) = port(number) else {
                    continue;
                };

                let process = DesiredProcess {
                    can_start,
                    ..instance(view, workload, &dir, number, port, uid)
                };
                if let Some(dependency) = pending
                    .as_ref()
                    .map(|(dependency, _)| *dependency)
                    .or(workload.waits_for)
                {
                    let mut report =
                        InstanceReport::waiting_for(dependency, process.address, process.revision);
                    report.failure = pending.clone().and_then(|(_, failure)| failure);
                    self.waiting.insert(process.spec.name.clone(), report);
                }

                if pending.is_none() {
                    desired.push(process);
                }
            }
        }

        self.instances.apply(desired).await;
        self.releases.retain(&releases);
        remove_others(&root, |name| {
            workloads
                .iter()
                .any(|workload| workload.name.as_str() == name)
        });

        for dir in workloads
            .iter()
            .map(|workload| root.join(workload.name.as_str()).join("releases"))
        {
            remove_others(&dir, |name| {
                releases.contains(&dir.join(name).with_extension(""))
            });
        }
    }

    fn report(&self) -> BTreeMap<String, InstanceReport> {
        self.waiting
            .clone()
            .into_iter()
            .chain(self.instances.report())
            .collect()
    }

    async fn stop(&mut self) {
        self.instances.apply(Vec::new()).await;
    }
}

/// Removes the subdirectories that are no longer needed.
pub(super) fn remove_others(root: &Path, is_desired: impl Fn(&str) -> bool) {
    for entry in fs::read_dir(root).into_iter().flatten().flatten() {
        if !is_desired(&entry.file_name().to_string_lossy())
            && let Err(error) = files::remove_dir(&entry.path())
        {
            tracing::warn!(path = %entry.path().display(), %error, "cannot remove a directory");
        }
    }
}

/// Makes a directory that only the agent can write, and only it and the group `gid` can read.
pub(super) fn create_group_dir(dir: &Path, gid: u32) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, fs::Permissions::from_mode(0o750))?;
    chown(dir, None, Some(gid).filter(|_| geteuid().is_root()))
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

fn instance(
    view: &HostView<'_>,
    workload: &Workload,
    dir: &Path,
    number: u16,
    port: u16,
    uid: u32,
) -> DesiredProcess {
    let options = view.options;
    let template = &workload.template;
    let address = view.host.socket(port);
    let flag = |name: &str, path: PathBuf| format!("--{name}={}", path.display());

    let packaged = template
        .release
        .as_ref()
        .map(|release| release.dir(dir).join(&template.command))
        .filter(|path| path.is_file());
    let command = packaged.unwrap_or_else(|| resolve_command(&template.command, &options.program));
    let (args, env) = if workload.application.spec.sdk {
        sandboxed::sdk_instance(workload, &command, dir, address, uid)
    } else {
        let args = vec![
            "sidecar".to_owned(),
            format!("--listen={address}"),
            flag(
                "identity",
                options.application_identity_file(&workload.name),
            ),
            flag("bindings", dir.join(BINDINGS_FILE)),
            flag("workdir", dir.join(number.to_string())),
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

    let name = format!("{}-{number}", workload.name);
    let mut spec = options.process(
        &name,
        options.program.clone(),
        args,
        format!("https://{address}/readyz"),
        Priority::Serving,
    );
    spec.env.extend(env);
    // A later application with the same name and template must not adopt this process.
    spec.env.insert(
        "DUJIANG_APPLICATION_UID".to_owned(),
        workload.application.metadata.uid.clone(),
    );

    DesiredProcess {
        spec,
        address,
        can_start: true,
        revision: workload.set.revision,
    }
}

/// Resolves a bare command name next to the agent's executable, falling back to `PATH`.
fn resolve_command(program: &str, own: &Path) -> PathBuf {
    let beside = files::parent(own).join(program);
    if !program.contains('/') && beside.is_file() {
        beside
    } else {
        PathBuf::from(program)
    }
}
