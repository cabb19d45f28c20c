//! Manifest rules beyond resource validation: control plane settings, slot coverage and files on this host.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dujiang_api::ids::SLOT_COUNT;
use dujiang_api::platform::{ApplicationSpec, DataCenterSpec, Network};
use dujiang_api::{FieldError, Kind};
use jiff::Timestamp;
use nix::unistd::{AccessFlags, access};
use serde_json::Value;

use super::model::{CertificateError, ControlPlane, MEMBERS_MIN, Manifest, read_certificate};
use super::schema::ManifestFile;

const LOOPBACK_REMEDY: &str = "use 127.0.0.0/8 or set `allow_non_loopback: true`";

/// The extent of manifest validation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Checks {
    /// Only the manifest's text.
    Portable,
    /// Also the commands, certificates and policies on this host.
    Host,
    /// Also problems that must not prevent a start, such as an expired console certificate.
    Strict,
}

/// Collects semantic errors by manifest path.
#[derive(Default)]
pub(super) struct Checker {
    /// The manifest path of each definition, by `plural/name`.
    paths: BTreeMap<String, String>,
    /// Whether an entry is missing from the manifest because it is a duplicate or cannot be decoded.
    pub(super) has_skipped_entries: bool,
    pub(super) errors: Vec<FieldError>,
}

impl Checker {
    pub(super) fn add(&mut self, field: impl Into<String>, message: impl Into<String>) {
        self.errors.push(FieldError {
            field: field.into(),
            message: message.into(),
        });
    }

    /// Records where `key` is defined. Reports a duplicate and returns false for it.
    pub(super) fn define(&mut self, key: String, path: &str) -> bool {
        let Some(first) = self.paths.get(&key) else {
            return self.paths.insert(key, path.to_owned()).is_none();
        };

        self.add(
            format!("{path}.name"),
            format!("{key} is already defined at {first}; choose another name"),
        );
        false
    }

    /// Reports input that decoding discards silently: duplicates in sets, and the fields of a routing key `in: none`.
    pub(super) fn check_discarded(&mut self, path: &str, input: &Value, decoded: &Value) {
        if let Some((items, decoded)) = input.as_array().zip(decoded.as_array()) {
            if decoded.len() < items.len() {
                self.add(path, "contains duplicates; list each item once");
            }
            for (index, (item, decoded)) in items.iter().zip(decoded).enumerate() {
                self.check_discarded(&format!("{path}[{index}]"), item, decoded);
            }
        }
        for (field, value) in input.as_object().into_iter().flatten() {
            match decoded.get(field) {
                Some(decoded) => self.check_discarded(&format!("{path}.{field}"), value, decoded),
                None if decoded["in"] == "none" => {
                    self.add(format!("{path}.{field}"), "has no effect; remove it");
                }
                None => {}
            }
        }
    }

    fn field<K: Kind>(&self, name: &str, field: &str) -> String {
        format!("{}.{field}", self.paths[&K::key(name)])
    }

    /// Runs the remaining checks and returns all errors.
    pub(super) fn run(
        mut self,
        file: &ManifestFile,
        manifest: &Manifest,
        checks: Checks,
    ) -> Vec<FieldError> {
        self.check_control_plane(file, manifest);
        self.check_networks(file, manifest);
        self.check_hosts(manifest);
        self.check_slot_coverage(manifest);
        for error in manifest
            .oidc
            .iter()
            .flat_map(dujiang_api::config::OidcConfig::validate)
        {
            self.add(format!("auth.oidc.{}", error.field), error.message);
        }

        for (name, _) in manifest
            .applications
            .iter()
            .filter(|(_, app)| file.production && app.auth.is_none())
        {
            let message = "is required in production, where the platform issues no access tokens; \
                           set the `issuer`, `audience` and `ca_file` of an OIDC provider";
            self.add(
                self.field::<ApplicationSpec>(name.as_str(), "auth"),
                message,
            );
        }

        if checks != Checks::Portable {
            self.check_host_files(manifest, checks);
        }

        self.errors
    }

    fn check_control_plane(&mut self, file: &ManifestFile, manifest: &Manifest) {
        let count: usize = file
            .regions
            .iter()
            .map(|region| region.data_centers.len())
            .sum();
        if manifest.control == ControlPlane::Replicated
            && file.witness.is_none()
            && count < MEMBERS_MIN
        {
            let remedy = "add data centers or a `witness`, or use redb";
            self.add(
                "control.store",
                format!("etcd needs {MEMBERS_MIN} members and would have {count}; {remedy}"),
            );
        }

        if let Some(ip) = file.control.listen.as_ref().map(SocketAddr::ip) {
            if !ip.is_loopback() && !file.allow_non_loopback {
                self.add(
                    "control.listen",
                    format!("{ip} is not a loopback address; {LOOPBACK_REMEDY}"),
                );
            } else if ip.is_unspecified() {
                self.add(
                    "control.listen",
                    format!("agents cannot connect to {ip}; use this host's address"),
                );
            }
        }

        let console_ip = file.console.listen.as_ref().map(SocketAddr::ip);
        if let Some(ip) = console_ip.filter(|ip| file.console.tls.is_none() && !ip.is_loopback()) {
            let remedy = "set `console.tls`, so that passwords are encrypted";
            self.add(
                "console.listen",
                format!("{ip} is not a loopback address; {remedy}"),
            );
        }

        let listeners = manifest.listeners();
        for (field, address) in [
            ("control.listen", file.control.listen),
            ("console.listen", manifest.console),
        ] {
            let Some(address) = address else { continue };
            if address.port() == 0 {
                self.add(field, "port 0 is not allowed; choose a fixed port");
            } else if let Some((_, other)) = listeners
                .iter()
                .filter(|(other, _)| *other == address)
                .nth(1)
            {
                self.add(
                    field,
                    format!("{address} is also used by {other}; choose another port"),
                );
            }
        }
    }

    fn check_networks(&mut self, file: &ManifestFile, manifest: &Manifest) {
        let mut networks: Vec<(String, Network)> = (manifest.data_centers.iter())
            .map(|(dc, spec)| {
                (
                    self.field::<DataCenterSpec>(dc.as_str(), "network"),
                    spec.network,
                )
            })
            .collect();

        if let Some(witness) = &file.witness {
            networks.push(("witness.network".to_owned(), witness.network));
            if file.regions.len() != 2 {
                self.add(
                    "witness",
                    format!(
                        "applies to 2 regions, not {}; remove it",
                        file.regions.len()
                    ),
                );
            }

            for (dc, spec) in &manifest.data_centers {
                if *dc == witness.name {
                    self.add(
                        "witness.name",
                        format!("{dc} is a data center; choose another name"),
                    );
                }
                if spec.network.overlaps(witness.network) {
                    self.add(
                        "witness.network",
                        format!("overlaps {} of {dc}; choose another network", spec.network),
                    );
                }
            }
        }

        for (field, network) in networks {
            if !network.is_loopback() && !file.allow_non_loopback {
                self.add(
                    field,
                    format!("{network} is not a loopback network; {LOOPBACK_REMEDY}"),
                );
            }
        }
    }

    fn check_hosts(&mut self, manifest: &Manifest) {
        let hosts = manifest.declared_hosts.values();
        if hosts.len() == 0 || self.has_skipped_entries {
            return;
        }
        if manifest.control != ControlPlane::Replicated {
            self.add("control", "an installation on hosts needs `store: etcd`");
        }
        if manifest.witness.is_some() {
            self.add("witness", "is supported only without `hosts`; remove it");
        }

        if hosts.clone().filter(|host| host.control).count() < MEMBERS_MIN {
            self.add(
                "hosts",
                format!("set `control: true` on {MEMBERS_MIN} hosts in different data centers"),
            );
        }

        for dc in manifest
            .data_centers
            .keys()
            .filter(|dc| hosts.clone().all(|host| host.dc != **dc))
        {
            self.add("hosts", format!("{dc} has no host; add one"));
        }
    }

    /// The units of an application must cover all slots. The API cannot require this of a single write.
    fn check_slot_coverage(&mut self, manifest: &Manifest) {
        let is_defined = |app| manifest.applications.contains_key(app);
        if self.has_skipped_entries
            || !manifest
                .units
                .values()
                .all(|unit| is_defined(&unit.application))
        {
            return; // Any gap would only be a consequence of an error that is already reported.
        }

        let mut ranges_by_app = BTreeMap::<_, Vec<_>>::new();
        for unit in manifest.units.values() {
            let ranges = unit
                .slots
                .iter()
                .map(|range| (range.first.get(), range.last.get()));
            ranges_by_app
                .entry(&unit.application)
                .or_default()
                .extend(ranges);
        }

        for (app, mut ranges) in ranges_by_app {
            ranges.sort_unstable();
            let mut next = 0;
            for (first, last) in ranges.into_iter().chain([(SLOT_COUNT, SLOT_COUNT)]) {
                if first > next {
                    let gap = format!("slots {next}-{}", first - 1);
                    self.add(
                        "units",
                        format!("{gap} of {app} belong to no unit; add them to a unit's `slots`"),
                    );
                }
                next = next.max(last + 1);
            }
        }
    }

    fn check_host_files(&mut self, manifest: &Manifest, checks: Checks) {
        for (name, app) in manifest
            .applications
            .iter()
            .filter(|(_, app)| !is_executable(&app.command))
        {
            let remedy = "use an absolute path, or a name in PATH or next to the dujiang binary";
            let message = format!("executable `{}` was not found; {remedy}", app.command);
            self.add(
                self.field::<ApplicationSpec>(name.as_str(), "command"),
                message,
            );
        }

        for (dc, spec) in &manifest.data_centers {
            for error in spec
                .gateway
                .certificates
                .iter()
                .filter_map(|file| read_certificate(file.as_ref()).err())
            {
                self.add(
                    self.field::<DataCenterSpec>(dc.as_str(), "gateway.certificates"),
                    error.to_string(),
                );
            }
        }

        // Control servers deny every request while their policies are invalid.
        self.check_file(
            "access.policies",
            manifest.access.policies.as_deref(),
            dujiang_apiserver::check_policies,
        );
        self.check_file("console.tls", manifest.console_tls.as_deref(), |file| {
            let expiry = read_certificate(file)?.not_after();
            if checks == Checks::Strict && expiry < SystemTime::now() {
                let expiry = Timestamp::try_from(expiry).unwrap_or_default();
                return Err(CertificateError::Expired {
                    expiry,
                    file: file.to_owned(),
                });
            }

            Ok(())
        });
    }

    fn check_file<E: std::fmt::Display>(
        &mut self,
        field: &str,
        file: Option<&Path>,
        check: impl Fn(&Path) -> Result<(), E>,
    ) {
        let Some(file) = file else { return };
        if file.is_relative() {
            self.add(
                field,
                format!("{} must be an absolute path", file.display()),
            );
        } else if let Err(error) = check(file) {
            self.add(field, error.to_string());
        }
    }
}

/// Resolves a command as agents do. A relative path is rejected, because they have another working directory.
fn is_executable(command: &str) -> bool {
    let can_execute = |path: PathBuf| path.is_file() && access(&path, AccessFlags::X_OK).is_ok();
    if command.contains('/') {
        return command.starts_with('/') && can_execute(command.into());
    }
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    std::env::current_exe().is_ok_and(|exe| can_execute(exe.with_file_name(command)))
        || std::env::split_paths(&search_path).any(|dir| can_execute(dir.join(command)))
}
