//! Checks before the platform starts: the existing control store and free ports.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use dujiang_local::data_dir::{DataDir, REDB_FILE};
use dujiang_service::proc;
use dujiang_types::Failure;
use dujiang_types::validation::join;

use crate::host::HostConfig;
use crate::manifest::{ControlPlane, MEMBERS_MIN, Manifest};
use crate::processes;

/// Checks that the manifest fits the existing control store: a platform cannot switch from redb to etcd, and must keep
/// all its `installed` etcd members. Also checks that etcd has enough members.
pub(super) fn check_store(
    manifest: &Manifest,
    installed: &[HostConfig],
    data: &DataDir,
) -> Result<(), Failure> {
    let mut members = manifest.hosts();
    members.retain(|_, host| host.is_store_member());

    if manifest.control != ControlPlane::Replicated {
        return Ok(());
    }

    let path = data.path().display();
    if data.join(REDB_FILE).exists() {
        let message = format!("the platform in {path} uses redb and cannot switch to etcd");
        return Err(Failure::usage(message).hint("start a new platform with --data DIR"));
    }

    let existing = installed
        .iter()
        .filter(|host| host.spec.is_store_member())
        .map(|host| &host.name);
    if existing.clone().any(|name| !members.contains_key(name)) {
        let existing = join(existing);
        let defined = join(members.keys());
        let message =
            format!("{path} has etcd members in {existing}; the manifest defines {defined}");
        return Err(Failure::usage(message).hint(
            "members cannot change; revert the manifest, or start a new platform with --data DIR",
        ));
    }

    if members.len() < MEMBERS_MIN {
        return Err(Failure::usage(format!(
            "--ha needs {MEMBERS_MIN} data centers, or two regions and a witness"
        )));
    }

    Ok(())
}

/// Checks that all addresses on which the platform will listen are free, by binding each, and fails with a list of the
/// conflicts. Addresses held by this platform's own processes do not count, because the supervisor takes those
/// processes over or replaces them.
pub(super) fn check_ports(manifest: &Manifest, data: &Path) -> Result<(), Failure> {
    let mut conflicts = Vec::new();
    let mut other_platform = None;
    let mut sockets = None;
    for (address, purpose) in manifest.listeners() {
        let Err(error) = TcpListener::bind(address) else {
            continue;
        };

        let sockets = sockets.get_or_insert_with(listening_sockets);
        let owner = sockets
            .iter()
            .find(|(_, bound)| overlaps(*bound, address))
            .map(|(pid, _)| processes::outside_sandbox(*pid));
        let reason = match (error.kind(), owner) {
            (ErrorKind::AddrInUse, Some(pid)) if processes::belongs_to(pid, data) => continue,
            (ErrorKind::AddrInUse, Some(pid)) => {
                other_platform = other_platform.or_else(|| processes::platform_of(pid));
                format!(
                    "in use by process {pid} ({})",
                    proc::name(pid).unwrap_or_default()
                )
            }
            (ErrorKind::AddrInUse, None) => "in use by another process".to_owned(),
            (ErrorKind::AddrNotAvailable, _) => "not an address of this host".to_owned(),
            (ErrorKind::PermissionDenied, _) => "a privileged port".to_owned(),
            _ => format!("unavailable: {error}"),
        };

        conflicts.push(format!("\n  {address} for {purpose} is {reason}"));
    }

    if conflicts.is_empty() {
        return Ok(());
    }

    let remedy = other_platform.map_or_else(
        || "stop the conflicting processes".to_owned(),
        |data| {
            format!(
                "stop the other platform with `dujiang --data {} down`",
                data.display()
            )
        },
    );

    Err(Failure::failed(format!(
        "cannot bind {} of the manifest's addresses:{}",
        conflicts.len(),
        conflicts.concat()
    ))
    .hint(format!(
        "{remedy}, or choose other ports or networks in the manifest"
    )))
}

fn listening_sockets() -> Vec<(i32, SocketAddr)> {
    let of_process = |pid| {
        proc::listening_addresses(pid)
            .into_iter()
            .map(move |address| (pid, address))
    };
    proc::pids()
        .unwrap_or_default()
        .into_iter()
        .flat_map(of_process)
        .collect()
}

fn overlaps(a: SocketAddr, b: SocketAddr) -> bool {
    a.port() == b.port() && (a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::tests::{parse, with};

    #[test]
    fn wildcard_listeners_overlap() {
        let address = "127.0.11.1:8080".parse().unwrap();
        let bound = [
            "0.0.0.0:8080",
            "127.0.11.1:8080",
            "[::]:8080",
            "[::1]:8080",
            "0.0.0.0:80",
        ];
        assert_eq!(
            bound.map(|bound| overlaps(bound.parse().unwrap(), address)),
            [true, true, true, false, false]
        );
    }

    #[test]
    fn reports_owner_and_purpose_of_used_port() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();

        // A platform may be running in the example's own networks.
        let manifest = parse(
            &with("127.0.1.1:7000", &address.to_string())
                .replace("network: 127.0.", "network: 127.77."),
        );
        assert_eq!(manifest.listeners().len(), 2 + 3 * (7 + 4 + 3 + 3));

        let error = check_ports(&manifest, Path::new("/nowhere")).unwrap_err();
        let line = format!(
            "  {address} for the control plane is in use by process {} (",
            std::process::id()
        );
        assert!(error.message().contains(&line), "{error}");
    }
}
