//! Derives each application's workloads, with their credentials and settings, from the resources.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dujiang_api::application::Application;
use dujiang_api::application::instances::{
    DataCenterInstances, InstancePlacement, InstanceTemplate,
};
use dujiang_api::application::member_set::CLUSTER_SECRET;
use dujiang_api::application::process::{ProcessType, WEB};
use dujiang_api::bindings::{BINDINGS_FILE, Bindings, CONFIG_FILE, SECRETS_FILE};
use dujiang_api::config::documents::{DOCUMENTS_FILE, Documents};
use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::host::HostSpec;
use dujiang_api::operation::session::SessionPlace;
use dujiang_api::protocol::report::Dependency;
use dujiang_assignment::{StorageAssignment, Work};
use dujiang_kubernetes::{IDENTITY_FILE, KEYRING_FILE, UNITS_FILE, Workload};
use dujiang_pki::{ApplicationKey, ApplicationKeys, Bundle, Keyring};
use dujiang_types::units_file::UnitsFile;
use dujiang_types::{AppId, Scope, Secret, UnitId};
use serde::Serialize;
use serde_json::json;

use super::dependencies::{LocalServices, pending_binding};
use crate::assignment::ResourceCache;
use crate::keys::keyring::has_current_versions;
use crate::options::Options;

/// A snapshot of the host's configuration, assignment and keys, from which the runtimes derive the processes to run.
pub(crate) struct HostView<'a> {
    pub(crate) options: &'a Options,
    pub(crate) host: &'a HostSpec,
    pub(crate) dc: &'a DataCenterSpec,
    pub(crate) resources: &'a ResourceCache,
    pub(crate) keyring: Option<&'a Keyring>,
    /// The host-local secret from which the credentials of the host's programs are derived.
    pub(crate) instance_key: Option<&'a Secret>,
    pub(crate) units: &'a UnitsFile,
    /// The environments that a recovery drill keeps down on this host.
    pub(crate) outages: &'a BTreeSet<Scope>,
    /// The storage assignment whose files the host has written; `None` unless the host belongs to the object store.
    pub(crate) storage: Option<&'a StorageAssignment>,
}

/// The keys and the certificate that a host holds for one application.
#[derive(Clone)]
pub(super) struct HostCredentials {
    pub(super) keys: ApplicationKeys,
    /// The key from which the credentials in a program's environment are derived. Those credentials are valid only on
    /// this host, and do not change with a key rotation.
    pub(super) local_key: ApplicationKey,
    /// The content of the application's certificate bundle file.
    pub(super) identity: Secret,
}

fn json_file(value: impl Serialize) -> Secret {
    Secret(json!(value).to_string())
}

impl HostView<'_> {
    /// The applications that run on this host.
    pub(super) fn applications(&self) -> impl Iterator<Item = (&AppId, &Arc<Application>)> {
        self.resources.applications_on(&self.options.host)
    }

    /// The ports that an application's instances and cache use on this host. `None` if the application is not placed on
    /// this host.
    pub(super) fn placement(&self, name: &AppId) -> Option<&InstancePlacement> {
        self.resources
            .applications
            .get(name)?
            .status
            .placement
            .get(&self.options.host)
    }

    /// The application's keys and certificate. `None` until the host has both, and while the certificate belongs to an
    /// earlier application of the same name.
    pub(super) fn keys(&self, name: &AppId) -> Option<HostCredentials> {
        let identity =
            std::fs::read_to_string(self.options.application_identity_file(name)).ok()?;
        let metadata = &self.resources.applications.get(name)?.metadata;
        let uid = &metadata.uid;
        if Bundle::from_pem(&identity).ok()?.name().ok()?.uid() != uid {
            return None;
        }

        Some(HostCredentials {
            keys: self.keyring?.application_keys(uid)?,
            local_key: ApplicationKey::of(self.instance_key?, metadata),
            identity: Secret(identity),
        })
    }

    /// Decrypts stored secrets. Returns `None` if a secret cannot be decrypted and the host has not yet obtained the
    /// current key versions.
    fn decrypt(
        &self,
        stored: &BTreeMap<String, String>,
        keys: &ApplicationKeys,
    ) -> Option<BTreeMap<String, Secret>> {
        let secrets = keys.decrypt_all(stored);
        (secrets.len() == stored.len() || has_current_versions(self.keyring?, self.resources))
            .then_some(secrets)
    }

    /// The application's secrets and documents, in plain text. Returns `None` while the host lacks a key.
    fn decrypted_settings(
        &self,
        name: &AppId,
        keys: &ApplicationKeys,
    ) -> Option<(BTreeMap<String, Secret>, Documents)> {
        let secrets = match self.resources.secrets.get(name) {
            Some(stored) => self.decrypt(&stored.secrets, keys)?,
            None => BTreeMap::new(),
        };

        let mut documents = Documents::default();
        if let Some(config) = self.resources.configs.get(name) {
            documents.own.clone_from(config.documents());
        }
        if let Some(shared) = self.resources.shared_documents.get(name) {
            documents.shared.clone_from(&shared.documents);
            documents.shared_secrets = self.decrypt(&shared.secrets, keys)?;
        }

        Some((secrets, documents))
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
            let decrypted = keys
                .as_ref()
                .and_then(|held| self.decrypted_settings(name, &held.keys));
            let credentials = if decrypted.is_some()
                && let Some(keys) = keys.clone()
            {
                self.credentials(name, application, keys)
            } else {
                None
            };
            let credentials = credentials.unwrap_or_default();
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
                .map_or_default(|config| config.values.clone());

            let (secrets, documents) = decrypted.unwrap_or_default();
            let mut settings = BTreeMap::from([
                (CONFIG_FILE, json_file(config)),
                (SECRETS_FILE, json_file(secrets)),
            ]);
            // The file exists even without documents, because adding a file to a Pod would restart the Pod.
            if application.spec.workload().has_bindings() {
                settings.insert(DOCUMENTS_FILE, json_file(documents));
            }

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
                    .map_or_default(|held| held.local_key.bucket_secret()),
                token: Secret(keys.as_ref().map_or_default(|held| held.local_key.token())),
            };
            workloads.extend(self.instances(&base));
            workloads.extend(self.commands(&base));
        }

        for workload in &mut workloads {
            if self.outages.contains(workload.application.scope()) {
                workload.waits_for = Some(Dependency::Drill);
            }
            if workload.template.bucket.is_some()
                && !self.resources.s3_gateways.contains_key(&workload.name)
            {
                workload.waits_for.get_or_insert(Dependency::Bucket);
            }
            if !workload.application.status.has_accounts(&workload.template) {
                workload.waits_for.get_or_insert(Dependency::Service);
            }

            let secrets = self.resources.secrets.get(&workload.name);
            let has_secret =
                secrets.is_some_and(|stored| stored.secrets.contains_key(CLUSTER_SECRET));
            if workload.template.members.is_some() && !has_secret {
                workload.waits_for.get_or_insert(Dependency::Credentials);
            }
        }

        workloads
    }

    /// The workloads for the web process and the workers of the application's idle and serving revisions. The web
    /// workload exists even without instances, because it keeps the release on the host.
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
                numbers: application.web_numbers(&self.options.host, set),
                template: application
                    .status
                    .template(set.revision)
                    .cloned()
                    .unwrap_or_else(|| application.spec.template()),
                waits_for: base.waits_for.or(hold),
                ..base.clone()
            };

            for group in application.workers(&self.options.host, set) {
                workloads.push(Workload {
                    process_type: ProcessType::Worker,
                    process: group.name.to_owned(),
                    numbers: group.numbers,
                    template: InstanceTemplate {
                        singleton: web.template.is_singleton(group.name),
                        ..web.template.with_command(group.command)
                    },
                    ..web.clone()
                });
            }
            workloads.push(web);
        }

        workloads
    }

    /// One workload for each of the host's tasks that runs a one-off command of this application.
    fn commands(&self, base: &Workload) -> Vec<Workload> {
        let mut workloads = Vec::new();
        for (task, work) in &self.resources.tasks {
            let (uid, template) = match &**work {
                Work::Command(request) => (&request.application_uid, &request.template),
                Work::Session(request) if let SessionPlace::New(template) = &request.place => {
                    (&request.application_uid, &**template)
                }
                _ => continue,
            };
            if *uid == base.application.metadata.uid {
                workloads.push(Workload {
                    process_type: ProcessType::Command,
                    process: task.clone(),
                    template: template.clone(),
                    ..base.clone()
                });
            }
        }

        workloads
    }

    /// The contents of an application's credential files, by file name. Returns `None` until the host has a keyring
    /// and, for an SDK application, until the first attempt to fetch its token keys has finished.
    fn credentials(
        &self,
        name: &AppId,
        application: &Application,
        held: HostCredentials,
    ) -> Option<BTreeMap<&'static str, Secret>> {
        let spec = &application.spec;
        let units = self.resources.units_of(name);
        let mut keys = self
            .keyring?
            .export_application(name, units.map(|(unit, _)| unit));

        if spec.workload().holds_credentials() {
            self.units.issuers.get(name.as_str())?;
            keys.message_key = held.keys.message_key();

            let mut own = self.units.clone();
            own.units.retain(|entry| entry.application == name.as_str());
            own.remote_units
                .retain(|entry| entry.application == name.as_str());
            own.issuers.retain(|owner, _| owner == name.as_str());
            return Some(
                [
                    (IDENTITY_FILE, held.identity),
                    (KEYRING_FILE, json_file(keys)),
                    (UNITS_FILE, json_file(own)),
                ]
                .into(),
            );
        }

        let passwords = keys
            .passwords
            .into_iter()
            .filter_map(|(unit, roles)| Some((unit, roles.into_values().next()?)));
        let bindings = Bindings {
            key: held.local_key.0,
            cache_key: held.keys.active().0,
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
            members: application.status.members.clone(),
            uses: application.status.bindings.clone(),
            feeds: self
                .resources
                .change_feeds
                .values()
                .filter(|feed| feed.spec.consumer == *name)
                .map(|feed| feed.as_ref().clone())
                .collect(),
        };

        Some(
            [
                (IDENTITY_FILE, held.identity),
                (BINDINGS_FILE, json_file(bindings)),
            ]
            .into(),
        )
    }
}
