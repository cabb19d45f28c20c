//! Connects a workload to its application's singleton lease, replicated volume or member's volume.

use std::path::{Path, PathBuf};

use dujiang_api::protocol::report::{Dependency, InstanceReport};
use dujiang_api::storage::bucket::{BucketBacked as _, BucketPhase};
use dujiang_api::storage::replicated_volume::MOUNT_PROCESS;
use dujiang_kubernetes::Workload;
use dujiang_service::lease_file::LeaseFile;
use dujiang_service::process::{Priority, Record, Spec};
use dujiang_service::sandbox::Support;
use dujiang_service::{files, proc};
use serde_json::json;

use super::workloads::HostView;
use crate::singleton::state_dir::StateDir;
use crate::volume::{MountSettings, MountStatus};

const ENV_MEMBER_REVISION: &str = "DUJIANG_MEMBER_REVISION";

pub(super) fn state_dir(view: &HostView<'_>, workload: &Workload) -> StateDir {
    StateDir::of(&view.options.data, &workload.application.metadata.uid)
}

fn has_lease(view: &HostView<'_>, workload: &Workload) -> bool {
    let file = LeaseFile::open(&state_dir(view, workload).lease());
    let lease = file.ok().and_then(|file| file.read());
    let status = workload.application.status.singleton.as_ref();

    lease
        .zip(status)
        .is_some_and(|(lease, status)| lease.is_valid() && lease.epoch == status.epoch)
}

/// The reason why a workload that is a singleton must not run on this host now.
pub(super) fn singleton_obstacle(view: &HostView<'_>, workload: &Workload) -> Option<Dependency> {
    let displaced = workload
        .application
        .displaced_set(&view.options.dc, &workload.process);

    if displaced == Some(workload.set) {
        Some(Dependency::OtherRevision)
    } else if has_lease(view, workload) {
        None
    } else {
        Some(Dependency::Lease)
    }
}

/// The process that mounts the workload's volume for programs with the user ID `uid`. `None` if the workload has no
/// volume, or if this host must not mount the volume now.
pub(super) fn mount_process(view: &HostView<'_>, workload: &Workload, uid: u32) -> Option<Spec> {
    let options = view.options;
    let application = &workload.application;
    let volume = workload
        .template
        .volume
        .and(application.declared_volume())?;
    let may_mount = application.status.mounts_on(&options.host) && has_lease(view, workload);
    if !may_mount || Support::of_host().missing.is_some() {
        return None;
    }

    let store = view.storage?;
    let (bucket_uid, _) = store.buckets.iter().find(|(_, bucket)| {
        bucket.phase == BucketPhase::Active
            && bucket.volume_of.as_ref() == Some(&application.metadata.uid)
    })?;
    let settings = MountSettings {
        host: options.host.clone(),
        bucket_uid: bucket_uid.clone(),
        dir: state_dir(view, workload),
        storage_dir: options.storage_dir(),
        uid,
        size_bytes: volume.quota_bytes(),
        key_versions: store.key.numbers(),
    };

    let args = vec![
        "--mount".to_owned(),
        "--propagation=slave".to_owned(),
        options.program.display().to_string(),
        "mount-volume".to_owned(),
        format!("--settings={}", json!(settings)),
    ];
    let name = format!("{}-{MOUNT_PROCESS}", workload.name);
    let spec = options.process(
        &name,
        "/usr/bin/unshare".into(),
        args,
        String::new(),
        Priority::Serving,
    );
    Some(Spec {
        ready: None,
        ..spec
    })
}

/// The ID of a process in the namespace in which the process `mount` has mounted the volume. The answer comes
/// from files, so that a restarted agent keeps the programs running.
fn mounted_by(mount: &Spec, dir: &StateDir) -> Option<u32> {
    let record: Record = files::read_json(&mount.record).ok()??;
    let stat = proc::stat(record.pid).ok()?;

    let is_current = stat.is_alive()
        && stat.start_ticks == record.start_ticks
        && record.fingerprint == mount.fingerprint();
    let status = MountStatus::read(dir)?;
    (is_current && status.pid? == record.pid.cast_unsigned()).then_some(status.namespace_pid)
}

/// Makes the report of a mount process ready only if the volume can be written.
pub(super) fn refine_report(report: &mut InstanceReport, dir: &StateDir) {
    let status =
        MountStatus::read(dir).filter(|status| status.pid.is_none() || status.pid == report.pid);
    match status {
        Some(MountStatus {
            pid: Some(_),
            failure: None,
            ..
        }) => return,
        Some(MountStatus {
            failure: Some(failure),
            ..
        }) => {
            report.note.clone_from(&failure);
            report.failure = Some(failure);
        }
        _ => "mounting the volume".clone_into(&mut report.note),
    }
    report.ready = false;
}

/// What a sidecar needs to run under the singleton lease and with the volume.
#[derive(Debug, Default)]
pub(super) struct Attachment {
    flags: Vec<String>,
    /// The ID of the process whose mount namespace the sidecar enters.
    mount_pid: Option<u32>,
    /// The revision, if the sidecar runs a member. Such a sidecar mounts the member's volume in a mount namespace of its
    /// own.
    member_revision: Option<u64>,
}

impl Attachment {
    /// Returns the attachment of a workload whose volume the process `mount` mounts. The error is the dependency
    /// without which the workload must not run, with a message if that dependency has failed.
    pub(super) fn of(
        view: &HostView<'_>,
        workload: &Workload,
        mount: Option<&Spec>,
    ) -> Result<Self, (Dependency, Option<String>)> {
        let dir = state_dir(view, workload);
        let mut attachment = Self::default();

        if workload.template.singleton {
            if let Some(dependency) = singleton_obstacle(view, workload) {
                return Err((dependency, None));
            }

            attachment.add_flag("lease", &dir.lease());
            attachment.add_flag("exclusive-lock", &dir.process_lock(&workload.process));
        }

        let template = &workload.template;
        if (template.volume.is_some() || template.members.is_some())
            && let Some(missing) = &Support::of_host().missing
        {
            return Err((
                Dependency::Sandbox,
                Some(format!(
                    "needs an isolating host for its volume ({missing})"
                )),
            ));
        }

        if template.members.is_some() {
            let set = workload.application.status.members.as_ref();
            let routes = &set.ok_or((Dependency::Volume, None))?.routes;
            let index = routes
                .index_on(&view.options.host)
                .ok_or((Dependency::Volume, None))?;

            let volumes = view.options.member_volumes_dir(&routes.uid);
            crate::encryption::prepare(&view.options.data, &volumes)
                .map_err(|error| (Dependency::Volume, Some(error.to_string())))?;

            attachment.member_revision = Some(workload.set.revision);
            attachment.add_flag("member-dir", &volumes);
            attachment
                .flags
                .push(format!("--member-volume={}", routes.members[index].volume));
        }

        if template.volume.is_some() {
            let pid = mount.and_then(|mount| mounted_by(mount, &dir));
            attachment.mount_pid = Some(pid.ok_or((Dependency::Volume, None))?);
            attachment.add_flag("volume", &dir.files());
            attachment.add_flag("volume-lock", &dir.users_lock());
        }

        Ok(attachment)
    }

    fn add_flag(&mut self, name: &str, path: &Path) {
        self.flags.push(format!("--{name}={}", path.display()));
    }

    /// Adds the attachment to a sidecar's process. A new mount process changes the result, and thus restarts the
    /// sidecar, whose mount has died with the old process.
    pub(super) fn apply(&self, mut sidecar: Spec) -> Spec {
        sidecar.args.extend_from_slice(&self.flags);
        // A member keeps its name and port, so only this variable makes a restart replace the process.
        if let Some(revision) = self.member_revision {
            sidecar
                .env
                .insert(ENV_MEMBER_REVISION.to_owned(), revision.to_string());
        }

        let (wrapper, options) = match self.mount_pid {
            Some(pid) => (
                "/usr/bin/nsenter",
                vec![format!("--mount=/proc/{pid}/ns/mnt")],
            ),
            None if self.member_revision.is_some() => (
                "/usr/bin/unshare",
                ["--mount", "--propagation=slave"].map(str::to_owned).into(),
            ),
            None => return sidecar,
        };

        let program = std::mem::replace(&mut sidecar.program, PathBuf::from(wrapper));
        sidecar.args.splice(
            0..0,
            options.into_iter().chain([program.display().to_string()]),
        );
        sidecar
    }
}
