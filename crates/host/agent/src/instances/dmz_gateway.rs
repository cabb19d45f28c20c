//! Runs the host's DMZ gateway in a sandbox, in which it can read no credentials besides its own.

use std::io;
use std::path::{Path, PathBuf};

use dujiang_pki::Role;
use dujiang_service::process::Priority;
use dujiang_service::sandbox::{Mount, NetworkMode, Spec};
use dujiang_service::{files, sm_tls};

use super::processes::{UID_BASE, create_group_dir};
use super::sandboxed;
use super::workloads::HostView;
use crate::process_set::DesiredProcess;

/// The name of the process and of its directory.
const NAME: &str = "dmz-gateway";

/// The DMZ gateway process that this host should run, or `None` if the host has no DMZ gateway. Each call also copies
/// renewed certificates into the gateway's sandbox.
pub(crate) fn dmz_gateway(view: &HostView<'_>) -> Option<DesiredProcess> {
    let options = view.options;
    let gateway = &view.dc.gateway;
    let dmz = view.host.dmz_gateway(gateway)?;
    let address = view.host.socket(dmz.port);
    let admin = view.host.dmz_gateway_admin_address();
    let uid = UID_BASE + u32::from(admin.port());
    let dir = options.dir().join(NAME);
    let keys = dir.join("keys");

    let mut args = vec![
        "gateway".to_owned(),
        "--data=/nonexistent".to_owned(),
        format!("--host={}", options.host),
        format!("--listen={address}"),
        format!("--admin={admin}"),
        format!("--dmz={}", view.host.gateway_admin_address()),
        format!("--mesh={}", view.host.mesh_address()),
        format!("--threads={}", gateway.threads),
    ];
    if gateway.plain_http {
        args.push("--plain-http".to_owned());
    }
    if let Some(address) = view.host.ipv6_address {
        args.push(format!("--listen-ipv6={address}"));
    }

    let identity = options.role_identity_file(Role::DmzGateway);
    let can_start = identity.exists();
    let certificates = dmz
        .certificates
        .iter()
        .map(|file| ("certificate", PathBuf::from(file)));
    let sm_certificate = dmz
        .sm_certificate
        .as_ref()
        .map(|file| ("sm-certificate", PathBuf::from(file)));
    for (number, (flag, source)) in [("identity", identity)]
        .into_iter()
        .chain(certificates)
        .chain(sm_certificate)
        .enumerate()
    {
        let copy = keys.join(format!("{flag}-{number}.pem"));
        if can_start && let Err(error) = copy_key(&source, &copy, uid) {
            tracing::error!(path = %source.display(), %error, "cannot give a certificate to the DMZ gateway");
        }
        args.push(format!("--{flag}={}", copy.display()));
    }

    let mut mounts = vec![Mount::read_only(&options.program), Mount::read_only(&keys)];
    let sm_program = sm_tls::program();
    if dmz.sm_certificate.is_some() && sm_program.is_file() {
        mounts.push(Mount::read_only(&sm_program));
    }

    let sandbox = Spec {
        uid: sandboxed::platform_program_uid(uid),
        dir: dir.join("sandbox"),
        mounts,
        workdir: keys,
        network: NetworkMode::Host,
        is_required: sandboxed::is_required(view),
        ..Spec::default()
    };
    let spec = options.process(
        NAME,
        options.program.clone(),
        sandboxed::arguments(&sandbox, &options.program, &args),
        format!("https://{admin}/readyz"),
        Priority::Serving,
    );

    Some(DesiredProcess {
        spec,
        address,
        can_start,
        revision: 0,
    })
}

/// Copies a certificate file with its private key to `copy`, which only the gateway's user `uid` can read.
fn copy_key(source: &Path, copy: &Path, uid: u32) -> io::Result<()> {
    create_group_dir(files::parent(copy), uid)?;
    let content = files::read_credential(source)?;
    sandboxed::update_private_file(
        copy,
        content.as_bytes(),
        sandboxed::platform_program_uid(uid),
    )
}
