//! The rules for a whole platform, which no single write can check: its control plane, slot coverage and files on this host.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::SystemTime;

use dujiang_access::Policies;
use dujiang_api::Kind;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::backup::{BackupRepositorySpec, DEFAULT_REPOSITORY};
use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::host::HostSpec;
use dujiang_service::programs;
use dujiang_types::FieldError;
use dujiang_types::ids::SLOT_COUNT;
use jiff::Timestamp;
use serde_json::Value;

use super::model::{CertificateError, ControlPlane, MEMBERS_MIN, Manifest, read_certificate};

/// The position of the `Settings` document in a manifest, where it must come first. Errors about the platform as a
/// whole are reported at this document.
const SETTINGS: usize = 0;
const LOOPBACK_REMEDY: &str = "use 127.0.0.0/8 or set `allow_non_loopback: true` in the Settings";

/// How thoroughly a platform manifest is validated: only its text, or also the files that it names on this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Checks {
    /// Checks only the manifest's text, so the result is the same on every machine.
    Portable,
    /// Also checks that the commands and certificates that the manifest names are usable on this host.
    Host,
    /// Like `Host`, and also reports problems that must not prevent a start, such as an expired console certificate.
    Strict,
}

/// Checks a manifest against the rules for a whole platform, and collects all errors. Each error has the index of its
/// document, so that its line can be shown.
#[derive(Default)]
pub(super) struct Checker {
    /// The position of each resource's document in the manifest, by the resource's store key. It is used to find
    /// duplicates and to locate errors.
    indexes: BTreeMap<String, usize>,
    /// Whether a document is missing from the manifest because it is a duplicate or cannot be decoded.
    pub(super) has_skipped_documents: bool,
    pub(super) errors: Vec<(usize, FieldError)>,
}

impl Checker {
    pub(super) fn add(&mut self, index: usize, field: &str, message: impl Into<String>) {
        self.errors.push((index, FieldError::new(field, message)));
    }

    fn add_to<K: Kind>(&mut self, id: &str, field: &str, message: impl Into<String>) {
        let index = self.indexes.get(&K::key(id)).copied();
        self.add(index.unwrap_or(SETTINGS), field, message);
    }

    /// Records that the manifest's document at `index` defines the resource with the store key `key`, and returns true.
    /// If an earlier document defines the same resource, reports an error and returns false.
    pub(super) fn define(&mut self, key: &str, index: usize) -> bool {
        let first = *self.indexes.entry(key.to_owned()).or_insert(index);
        if first != index {
            let message = format!(
                "{key} is already defined in document {}; choose another name",
                first + 1
            );
            self.add(index, "metadata.name", message);
        }

        first == index
    }

    /// Adds an error for each part of a manifest's `input` that decoding has silently dropped, found by comparing it
    /// with `decoded`: duplicates in sets, and the fields of a routing key `in: none`.
    pub(super) fn check_discarded(
        &mut self,
        index: usize,
        path: &str,
        input: &Value,
        decoded: &Value,
    ) {
        if let Some((items, decoded)) = input.as_array().zip(decoded.as_array()) {
            if decoded.len() < items.len() {
                self.add(index, path, "contains duplicates; list each item once");
            }
            for (position, (item, decoded)) in items.iter().zip(decoded).enumerate() {
                self.check_discarded(index, &format!("{path}[{position}]"), item, decoded);
            }
        }

        for (field, value) in input.as_object().into_iter().flatten() {
            let path = format!("{path}.{field}");
            match decoded.get(field) {
                Some(decoded) => self.check_discarded(index, &path, value, decoded),
                None if decoded["in"] == "none" => {
                    self.add(index, &path, "has no effect; remove it");
                }
                None => {}
            }
        }
    }

    /// Runs the checks that concern the whole manifest, such as its topology, listen addresses and slot coverage.
    /// Returns all errors, including the ones collected earlier, each with the index of its document. An empty list
    /// means that the manifest is valid.
    pub(super) fn run(mut self, manifest: &Manifest, checks: Checks) -> Vec<(usize, FieldError)> {
        self.check_access(manifest);
        self.check_listeners(manifest);
        if !manifest.settings.allow_non_loopback {
            self.check_loopback(manifest);
        }

        // Anything missing would only be a consequence of an error that is already reported.
        if !self.has_skipped_documents {
            self.check_topology(manifest);
            self.check_slot_coverage(manifest);
            self.check_repository(manifest);
        }
        if checks != Checks::Portable {
            self.check_host_files(manifest, checks);
        }

        self.errors
    }

    fn check_access(&mut self, manifest: &Manifest) {
        let settings = &manifest.settings;
        if let Some(custom) = &settings.policies
            && let Err(error) = Policies::compile(custom, settings.security.separates_duties())
        {
            self.add(SETTINGS, "spec.policies", error.to_string());
        }

        for (id, application) in &manifest.applications {
            if manifest.settings.production && application.auth.is_none() {
                let message = "is required in production, where the platform issues no access tokens; \
                               set the `issuer`, `audience` and `ca_file` of an OIDC provider, \
                               or set `production: false` in the Settings";
                self.add_to::<ApplicationSpec>(id.as_str(), "spec.auth", message);
            }
        }
    }

    /// `up` adds a repository in its data directory, but installed hosts share no directory.
    fn check_repository(&mut self, manifest: &Manifest) {
        let key = BackupRepositorySpec::key(DEFAULT_REPOSITORY);
        if !manifest.is_local() && !self.indexes.contains_key(&key) {
            let message = "nothing would be backed up; add a BackupRepository named default, as in examples/hosts.yaml";
            self.add(SETTINGS, "", message);
        }
    }

    fn check_listeners(&mut self, manifest: &Manifest) {
        let ControlPlane::Single(api) = manifest.control else {
            return;
        };

        let listeners = manifest.listeners();
        for (field, address) in [
            ("spec.control.listen", Some(api)),
            (
                "spec.console.listen",
                manifest.settings.console.address(api, false),
            ),
        ] {
            let mut users = listeners
                .iter()
                .filter(|(other, _)| Some(*other) == address);
            if let Some((address, other)) = users.nth(1) {
                self.add(
                    SETTINGS,
                    field,
                    format!("{address} is also used by {other}; choose another port"),
                );
            }
        }
    }

    fn check_loopback(&mut self, manifest: &Manifest) {
        if let ControlPlane::Single(api) = manifest.control
            && !api.ip().is_loopback()
        {
            let message = format!("{} is not a loopback address; {LOOPBACK_REMEDY}", api.ip());
            self.add(SETTINGS, "spec.control.listen", message);
        }

        for (dc, spec) in &manifest.data_centers {
            if !spec.network.is_loopback() {
                let message = format!(
                    "{} is not a loopback network; {LOOPBACK_REMEDY}",
                    spec.network
                );
                self.add_to::<DataCenterSpec>(dc.as_str(), "spec.network", message);
            }
        }

        for (name, host) in &manifest.declared_hosts {
            if host.witness && !host.address.is_loopback() {
                let message = format!(
                    "{} is not a loopback address; {LOOPBACK_REMEDY}",
                    host.address
                );
                self.add_to::<HostSpec>(name.as_str(), "spec.address", message);
            }
        }
    }

    fn check_topology(&mut self, manifest: &Manifest) {
        if manifest.data_centers.is_empty() {
            self.add(SETTINGS, "", "the platform has no DataCenter; add one");
        }

        let members = manifest.members().len();
        if manifest.control == ControlPlane::Replicated && members < MEMBERS_MIN {
            let remedy = if manifest.is_local() {
                "add data centers or a witness, or set `control.listen`"
            } else {
                "set `control: true` on hosts in different data centers, or add a witness"
            };
            let message =
                format!("etcd needs {MEMBERS_MIN} members and would have {members}; {remedy}");
            self.add(SETTINGS, "spec.control", message);
        }
        if manifest.control != ControlPlane::Replicated && !manifest.is_local() {
            self.add(
                SETTINGS,
                "spec.control.listen",
                "an installation on hosts runs etcd; remove it",
            );
        }

        let hosts = manifest.hosts();
        for dc in manifest.data_centers.keys() {
            if hosts.values().all(|host| host.dc != *dc) {
                self.add_to::<DataCenterSpec>(
                    dc.as_str(),
                    "metadata.name",
                    format!("{dc} has no Host; add one"),
                );
            }
        }

        for (name, host) in manifest
            .declared_hosts
            .iter()
            .filter(|(_, host)| host.witness)
        {
            self.check_witness(manifest, name.as_str(), host);
        }

        for dc in manifest.settings.launchers.keys() {
            let is_known = manifest.data_centers.contains_key(dc)
                || manifest.declared_hosts.values().any(|host| host.dc == *dc);
            if !is_known || !manifest.is_local() {
                self.add(
                    SETTINGS,
                    &format!("spec.launchers.{dc}"),
                    "`up` starts no agent there; remove it",
                );
            }
        }
    }

    fn check_witness(&mut self, manifest: &Manifest, name: &str, witness: &HostSpec) {
        let regions: BTreeSet<_> = manifest
            .data_centers
            .values()
            .map(|dc| &dc.region)
            .collect();
        if regions.len() != 2 {
            let message = format!(
                "applies to 2 regions, not {}; remove the host",
                regions.len()
            );
            self.add_to::<HostSpec>(name, "spec.witness", message);
        }

        for (dc, spec) in &manifest.data_centers {
            if dc.as_str() == name {
                self.add_to::<HostSpec>(
                    name,
                    "metadata.name",
                    format!("{dc} is a data center; choose another name"),
                );
            }
            if spec.network.contains(witness.address) {
                self.add_to::<HostSpec>(
                    name,
                    "spec.address",
                    format!("is in the network of {dc}; use a third location"),
                );
            }
        }
    }

    /// Reports each range of an application's slots that no unit of the manifest owns.
    fn check_slot_coverage(&mut self, manifest: &Manifest) {
        let mut ranges_by_app = BTreeMap::<_, Vec<_>>::new();
        for unit in manifest.units.values() {
            if !manifest.applications.contains_key(&unit.application) {
                return; // A misspelled application is already reported, and leaves a gap in the intended one.
            }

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
                    let message =
                        format!("{gap} of {app} belong to no unit; add them to a unit's `slots`");
                    self.add_to::<ApplicationSpec>(app.as_str(), "metadata.name", message);
                }
                next = next.max(last + 1);
            }
        }
    }

    fn check_host_files(&mut self, manifest: &Manifest, checks: Checks) {
        for (id, app) in &manifest.applications {
            if app.image.is_none() && !app.command.is_empty() && !is_executable(&app.command) {
                let remedy =
                    "use an absolute path, or a name in PATH or next to the dujiang binary";
                let message = format!("executable `{}` was not found; {remedy}", app.command);
                self.add_to::<ApplicationSpec>(id.as_str(), "spec.command", message);
            }
        }

        for (dc, spec) in &manifest.data_centers {
            for file in &spec.gateway.certificates {
                if let Err(error) = read_certificate(file.as_ref()) {
                    self.add_to::<DataCenterSpec>(
                        dc.as_str(),
                        "spec.gateway.certificates",
                        error.to_string(),
                    );
                }
            }
        }

        if let Some(file) = &manifest.settings.console.tls
            && let Err(error) = check_console_certificate(file, checks)
        {
            self.add(SETTINGS, "spec.console.tls", error.to_string());
        }
    }
}

fn check_console_certificate(file: &Path, checks: Checks) -> Result<(), CertificateError> {
    let expiry = read_certificate(file)?.not_after();
    if checks == Checks::Strict && expiry < SystemTime::now() {
        return Err(CertificateError::Expired {
            expiry: Timestamp::try_from(expiry).unwrap_or_default(),
            file: file.to_owned(),
        });
    }

    Ok(())
}

/// Whether `command` names an executable file, looked up as agents do: an absolute path, or a name next to `dujiang` or
/// in `PATH`. A relative path is rejected, because agents have another working directory.
fn is_executable(command: &str) -> bool {
    (command.starts_with('/') || !command.contains('/')) && programs::find(command).is_some()
}
