//! The agent's side of a sandbox: its policy, and the command line and files of a program that has no sidecar.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;
use std::{fs, io};

use dujiang_assignment::Assignment;
use dujiang_kubernetes::{IDENTITY_FILE, KEYRING_FILE, UNITS_FILE, Workload};
use dujiang_service::files;
use dujiang_service::sandbox::{APP_DIR, Limits, Mount, Spec, Support};
use dujiang_types::headers::ENV_SUPERVISED;
use dujiang_types::isolation::{ENV_VARIABLES, POLICY_FILE, SandboxPolicy};
use dujiang_types::units_file::UnitsFile;
use nix::unistd::geteuid;
use serde_json::json;

use super::workloads::HostView;

/// The reason why this host must not run application programs: the platform is in production, and the host cannot
/// isolate them. `None` if programs may run.
pub(crate) fn refusal(assignment: &Assignment) -> Option<String> {
    if assignment.platform.is_production {
        Support::of_host().refusal()
    } else {
        None
    }
}

/// Whether a sandbox must fail to start if any part of its isolation cannot be set up. That holds in production, and on
/// any host that supports full isolation, where a transient error must not weaken a sandbox.
pub(super) fn is_required(view: &HostView<'_>) -> bool {
    view.resources.platform.is_production || Support::of_host().missing.is_none()
}

/// The arguments of `dujiang` that run a program in a sandbox.
pub(super) fn arguments(spec: &Spec, program: &Path, args: &[String]) -> Vec<String> {
    let mut all = vec![
        "sandbox".to_owned(),
        format!("--spec={}", json!(spec)),
        "--".to_owned(),
        program.display().to_string(),
    ];
    all.extend_from_slice(args);
    all
}

/// The user ID for a sandboxed executable that is installed beside `dujiang`: `uid` if the host supports namespaces,
/// and otherwise the agent's own user. Without its own mounts, another user might not be able to reach that executable.
pub(super) fn platform_program_uid(uid: u32) -> u32 {
    if Support::of_host().has_namespaces {
        uid
    } else {
        geteuid().as_raw()
    }
}

/// Writes the sandbox policy into an application's directory. For an SDK application, also writes its units file,
/// certificate and keyring.
pub(super) fn write_files(
    view: &HostView<'_>,
    workload: &Workload,
    dir: &Path,
    uid: u32,
) -> io::Result<()> {
    let application = &workload.application;
    let connects_itself = application.spec.workload().holds_credentials();
    let units = connects_itself.then(|| units_of(view.units, application.id()));
    let replicas = units.iter().flat_map(|file| &file.units);
    let mut repositories = view.resources.repositories.values();
    let keeps_files = connects_itself
        && repositories.any(|repository| repository.spec.keeps_files_of(application.id()));
    let policy = SandboxPolicy {
        is_required: is_required(view),
        refuses_scan: view.resources.platform.is_production,
        egress: application.status.flows.egress.clone(),
        database_clients: application.status.flows.database_clients.clone(),
        mesh: connects_itself.then(|| view.host.mesh_address()),
        files: keeps_files.then(|| view.host.socket(view.units.files_port)),
        databases: replicas
            .map(|replica| view.host.socket(replica.port))
            .collect(),
    };

    // Write the policy first, so that connections to a replica are allowed before the program learns of that replica.
    update_private_file(
        &dir.join(POLICY_FILE),
        &serde_json::to_vec(&policy)?,
        geteuid().as_raw(),
    )?;

    for name in [IDENTITY_FILE, KEYRING_FILE] {
        if !connects_itself {
            files::remove_file(&dir.join(name))?;
        } else if let Some(content) = workload.credentials.get(name) {
            update_private_file(
                &dir.join(name),
                content.0.as_bytes(),
                platform_program_uid(uid),
            )?;
        }
    }
    if let Some(units) = units {
        update_private_file(
            &dir.join(UNITS_FILE),
            &serde_json::to_vec(&units)?,
            platform_program_uid(uid),
        )?;
    }

    Ok(())
}

fn units_of(all: &UnitsFile, application: &str) -> UnitsFile {
    let mut own = all.clone();
    own.units.retain(|unit| unit.application == application);
    own.remote_units
        .retain(|unit| unit.application == application);
    own.issuers.retain(|id, _| id == application);
    own
}

/// Writes `content` to a file that only the user `owner` can read. Does nothing if the file already has that content,
/// owner and mode.
pub(super) fn update_private_file(path: &Path, content: &[u8], owner: u32) -> io::Result<()> {
    let is_private = fs::metadata(path).is_ok_and(|metadata| {
        metadata.uid() == owner && metadata.mode() & 0o777 == files::MODE_SECRET
    });
    if is_private && fs::read(path)? == content {
        return Ok(());
    }

    files::replace(path, content, files::MODE_SECRET, |file| {
        fchown(file, Some(owner), None)
    })
}

/// The arguments and environment variables with which `dujiang` runs an instance of an SDK application in a sandbox,
/// without a sidecar. `dir` is the application's directory.
pub(super) fn sdk_instance(
    workload: &Workload,
    program: &Path,
    dir: &Path,
    address: SocketAddr,
    uid: u32,
) -> (Vec<String>, BTreeMap<String, String>) {
    let template = &workload.template;
    let release = template.release.as_ref().map(|release| release.dir(dir));

    let mut mounts = vec![Mount::read_only(dir)];
    mounts.extend(
        release
            .iter()
            .map(|files| Mount::read_only(files).at(APP_DIR)),
    );
    if !program.starts_with(dir) {
        mounts.extend(Mount::executable(program));
    }

    let spec = Spec {
        uid: platform_program_uid(uid),
        dir: dir.join(format!("{}.sandbox", address.port())),
        mounts,
        workdir: release.unwrap_or_else(|| dir.to_owned()),
        limits: Limits::of_instance(template.cpu_millis, template.memory_mib),
        ..Spec::default()
    };

    let listen = format!("--listen={address}");
    let flag = |name: &str, file: &str| format!("--{name}={}", dir.join(file).display());
    let mut program_args = vec![
        listen.clone(),
        flag("identity", IDENTITY_FILE),
        flag("units", UNITS_FILE),
        flag("secret", KEYRING_FILE),
    ];
    program_args.extend_from_slice(&template.args);

    let mut args = arguments(&spec, program, &program_args);
    args.splice(1..1, [listen, flag("policy", POLICY_FILE)]);

    let mut variables = template.env.clone();
    variables.insert(ENV_SUPERVISED.to_owned(), "1".to_owned());
    (
        args,
        [(ENV_VARIABLES.to_owned(), json!(variables).to_string())].into(),
    )
}
