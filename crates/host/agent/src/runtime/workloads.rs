//! Derives each application's workloads, with their credentials and settings, from the resources.

use std::collections::BTreeMap;
use std::sync::Arc;

use dujiang_api::bindings::{BINDINGS_FILE, Bindings, CONFIG_FILE, SECRETS_FILE};
use dujiang_api::host::HostSpec;
use dujiang_api::instances::{DataCenterInstances, InstancePlacement, InstanceTemplate};
use dujiang_api::platform::{Application, DataCenterSpec};
use dujiang_api::process::{ProcessType, WEB};
use dujiang_api::protocol::Secret;
use dujiang_api::report::Dependency;
use dujiang_api::units_file::UnitsFile;
use dujiang_api::{AppId, UnitId};
use dujiang_assignment::Work;
use dujiang_kubernetes::{IDENTITY_FILE, KEYRING_FILE, UNITS_FILE, Workload};
use dujiang_pki::{ApplicationKey, Bundle, Keyring};
use serde::Serialize;
use serde_json::json;

use super::dependencies::{LocalServices, pending_binding};
use crate::cache::ResourceCache;
use crate::options::Options;

/// What the host knows at one moment.
pub(crate) struct HostView<'a> {
    pub(crate) options: &'a Options,
    pub(crate) host: &'a HostSpec,
    pub(crate) dc: &'a DataCenterSpec,
    pub(crate) resources: &'a ResourceCache,
    pub(crate) keyring: Option<&'a Keyring>,
    pub(crate) units: &'a UnitsFile,
}

fn json_file(value: impl Serialize) -> Secret {
    Secret(json!(value).to_string())
}

impl HostView<'_> {
    /// The applications that run on this host.
    pub(super) fn applications(&self) -> impl Iterator<Item = (&AppId, &Arc<Application>)> {
        self.resources.applications_on(&self.options.host)
    }

    /// The ports of an application on this host.
    pub(super) fn placement(&self, name: &AppId) -> Option<&InstancePlacement> {
        self.resources
            .applications
            .get(name)?
            .status
            .placement
            .get(&self.options.host)
    }

    /// The application's key and the content of its certificate file, once the host has both.
    pub(super) fn keys(&self, name: &AppId) -> Option<(ApplicationKey, Secret)> {
        let identity =
            std::fs::read_to_string(self.options.application_identity_file(name)).ok()?;
        let uid = &self.resources.applications.get(name)?.metadata.uid;
        if Bundle::from_pem(&identity).ok()?.name().ok()?.uid() != uid {
            return None;
        }

        Some((self.keyring?.application_key(uid)?, Secret(identity)))
    }

    fn has_password(&self, application: &AppId, unit: &UnitId) -> bool {
        let keys = self
            .keyring
            .map(|keyring| keyring.export_application(application, std::iter::once(unit)));
        keys.is_some_and(|keys| keys.passwords.contains_key(unit))
    }

    pub(crate) fn workloads(&self, services: &LocalServices) -> Vec<Workload> {
        let mut workloads = Vec::new();
        for (name, application) in self.applications() {
            let keys = self.keys(name);
            let credentials = keys
                .clone()
                .and_then(|keys| self.credentials(name, application, keys))
                .unwrap_or_default();
            let waits_for = if credentials.is_empty() {
                Some(Dependency::Credentials)
            } else {
                pending_binding(name, &application.spec, self.resources, services, |unit| {
                    self.has_password(name, unit)
                })
            };

            let config = self
                .resources
                .configs
                .get(name)
                .map(|config| config.values.clone())
                .unwrap_or_default();
            let secrets = self
                .resources
                .secrets
                .get(name)
                .zip(keys.as_ref())
                .map(|(secret, (key, _))| key.decrypt_all(&secret.secrets));

            let settings = BTreeMap::from([
                (CONFIG_FILE, json_file(config)),
                (SECRETS_FILE, json_file(secrets.unwrap_or_default())),
            ]);
            let base = Workload {
                name: name.clone(),
                application: application.clone(),
                set: application.status.instances_in(&self.options.dc).serving,
                process_type: ProcessType::Web,
                process: WEB.to_owned(),
                numbers: 0..0,
                template: InstanceTemplate::default(),
                waits_for,
                credentials,
                settings,
                bucket_secret: keys
                    .as_ref()
                    .map(|(key, _)| key.bucket_secret())
                    .unwrap_or_default(),
                token: Secret(
                    keys.as_ref()
                        .map(|(key, _)| key.token())
                        .unwrap_or_default(),
                ),
            };
            workloads.extend(self.instances(&base));
            workloads.extend(self.commands(&base));
        }

        for workload in &mut workloads {
            if workload.template.bucket.is_some()
                && !self.resources.s3_gateways.contains_key(&workload.name)
            {
                workload.waits_for.get_or_insert(Dependency::Bucket);
            }
        }

        workloads
    }

    /// The web process and the workers of each revision. The former keeps the release on the host, even without instances.
    fn instances(&self, base: &Workload) -> Vec<Workload> {
        let application = &base.application;
        let DataCenterInstances { serving, idle } =
            application.status.instances_in(&self.options.dc);

        let mut workloads = Vec::new();
        for set in idle.into_iter().chain([serving]) {
            let hold = application
                .is_held(set)
                .then_some(Dependency::ReleaseCommand);
            let web = Workload {
                set,
                numbers: application.web_numbers(set),
                template: application
                    .status
                    .template(set.revision)
                    .cloned()
                    .unwrap_or_else(|| application.spec.template()),
                waits_for: base.waits_for.or(hold),
                ..base.clone()
            };

            for group in application.workers(&self.options.dc, set) {
                workloads.push(Workload {
                    process_type: ProcessType::Worker,
                    process: group.name.to_owned(),
                    numbers: group.numbers,
                    template: web.template.with_command(group.command),
                    ..web.clone()
                });
            }
            workloads.push(web);
        }

        workloads
    }

    /// The application's commands among the host's tasks.
    fn commands(&self, base: &Workload) -> Vec<Workload> {
        let mut workloads = Vec::new();
        for (task, work) in &self.resources.tasks {
            if let Work::Command(request) = &**work
                && request.application_uid == base.application.metadata.uid
            {
                workloads.push(Workload {
                    process_type: ProcessType::Command,
                    process: task.clone(),
                    template: request.template.clone(),
                    ..base.clone()
                });
            }
        }

        workloads
    }

    /// `None` until the token issuer of an application on the SDK has responded.
    fn credentials(
        &self,
        name: &AppId,
        application: &Application,
        (key, identity): (ApplicationKey, Secret),
    ) -> Option<BTreeMap<&'static str, Secret>> {
        let spec = &application.spec;
        let units = self.resources.units_of(name);
        let mut keys = self
            .keyring?
            .export_application(name, units.map(|(unit, _)| unit));

        if spec.sdk {
            self.units.issuers.get(name.as_str())?;
            keys.message_key = key.message_key();
            return Some(
                [
                    (IDENTITY_FILE, identity),
                    (KEYRING_FILE, json_file(keys)),
                    (UNITS_FILE, json_file(self.units)),
                ]
                .into(),
            );
        }

        let passwords = keys
            .passwords
            .into_iter()
            .filter_map(|(unit, roles)| Some((unit, roles.into_values().next()?)));
        let bindings = Bindings {
            key: key.0,
            passwords: passwords.collect(),
            gateway: self.host.gateway_admin_address(),
            mesh: self.host.mesh_address(),
            has_durable_cache: spec.has_durable_cache(),
            timeout_s: spec.longest_timeout_s(),
            cache: spec
                .cache
                .and(self.placement(name))
                .map(|placement| self.host.socket(placement.cache_port)),
            s3_gateways: self
                .resources
                .s3_gateways
                .get(name)
                .map(Arc::as_ref)
                .cloned()
                .unwrap_or_default(),
            jobs: spec.jobs.clone(),
        };

        Some(
            [
                (IDENTITY_FILE, identity),
                (BINDINGS_FILE, json_file(bindings)),
            ]
            .into(),
        )
    }
}
