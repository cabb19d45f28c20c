//! Makes the host's gateways, telemetry process, caches and application instances match the assignment.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;

use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::host::HostSpec;
use dujiang_api::protocol::report::InstanceReport;
use dujiang_pki::{Keyring, Role};
use dujiang_service::files;
use dujiang_service::process::{Priority, Spec, tail};
use dujiang_types::keys::KeyName;
use dujiang_types::units_file::UnitsFile;
use dujiang_types::{AppId, Scope, Secret};
use tokio::sync::watch;

use super::cache::driver::CacheContext;
use super::cache::servers::Caches;
use super::commands::Preparations;
use super::dependencies::LocalServices;
use super::dmz_gateway::dmz_gateway;
use super::kubernetes::Pods;
use super::processes::Processes;
use super::releases::Releases;
use super::runtime::Runtime as _;
use super::units_file;
use super::workloads::HostView;
use crate::assignment::ResourceCache;
use crate::keys::delivery::KeyDelivery;
use crate::keys::jwks::JwksCache;
use crate::keys::keyring::{has_current_versions, instance_key};
use crate::object_store::Storage;
use crate::options::Options;
use crate::process_set::{DesiredProcess, ProcessSet};

/// The name under which the host's gateway process appears in reports, process records and logs.
const GATEWAY: &str = "gateway";
const TELEMETRY: &str = "telemetry";

/// Everything that the host runs besides databases and the control plane.
#[derive(Debug)]
pub(crate) struct Instances {
    options: Options,
    system: ProcessSet,
    dmz: ProcessSet,
    caches: Caches,
    pub(crate) storage: Storage,
    processes: Processes,
    pods: Pods,
    /// The content last written to `units.json`, the file that tells the host's instances about their units' databases.
    /// `None` before the first write.
    units: Option<UnitsFile>,
    keys: watch::Receiver<JwksCache>,
    /// For each SDK application that has no token signing keys, the reason why the keys are missing. Such an
    /// application rejects every access token.
    missing_keys: BTreeMap<String, String>,
    /// The host-local secret from which the credentials between programs and their sidecars are derived; `None` until
    /// the key file has been read or created.
    instance_key: Option<Secret>,
    pub(crate) key_delivery: KeyDelivery,
}

impl Instances {
    pub(crate) fn new(
        options: Options,
        client: reqwest::Client,
        keys: watch::Receiver<JwksCache>,
        releases: Releases,
        drivers: CacheContext,
    ) -> Self {
        Self {
            storage: Storage::new(options.clone(), client.clone()),
            options,
            system: ProcessSet::new(client.clone()),
            dmz: ProcessSet::new(client.clone()),
            caches: Caches::new(client.clone(), drivers),
            processes: Processes::new(client.clone(), releases),
            pods: Pods::new(client),
            units: None,
            keys,
            missing_keys: BTreeMap::new(),
            instance_key: None,
            key_delivery: KeyDelivery::default(),
        }
    }

    /// Starts, replaces and stops processes and Pods to match the resources. Nothing starts in the environments `outages`.
    pub(crate) async fn apply(
        &mut self,
        resources: &ResourceCache,
        keyring: Option<&Keyring>,
        outages: &BTreeSet<Scope>,
    ) {
        let Some(dc) = resources
            .data_centers
            .get(&self.options.dc)
            .map(|dc| &dc.spec)
        else {
            return;
        };
        let Some(host) = resources
            .hosts
            .get(&self.options.host)
            .map(|host| &host.spec)
        else {
            return;
        };
        let [gateway, telemetry] =
            [Role::Gateway, Role::Telemetry].map(|role| self.options.role_identity_file(role));
        let system = [
            (
                self.gateway(host, dc, &gateway),
                host.socket(dc.gateway.port),
                gateway.exists(),
            ),
            (
                self.telemetry(host, &telemetry),
                host.telemetry_address(),
                telemetry.exists(),
            ),
        ];
        self.system
            .apply(
                system
                    .map(|(spec, address, can_start)| DesiredProcess {
                        spec,
                        address,
                        can_start,
                        revision: 0,
                    })
                    .into(),
            )
            .await;

        let keys = self.keys.borrow().clone();
        let platform = self.options.identity.name().platform();
        let on_sdk = resources
            .applications
            .iter()
            .filter(|(_, application)| application.spec.workload().holds_credentials());
        self.missing_keys = on_sdk
            .filter_map(|(name, application)| {
                Some((
                    name.to_string(),
                    keys.missing_keys(platform, &application.spec)?,
                ))
            })
            .collect();
        let units = self.update_units(host, dc, resources, &keys, keyring);
        self.load_instance_key();
        self.storage.apply(resources, host.address).await;

        let view = HostView {
            options: &self.options,
            host,
            dc,
            resources,
            keyring,
            instance_key: self.instance_key.as_ref(),
            units: &units,
            outages,
            storage: self.storage.prepared.as_deref(),
        };
        self.dmz
            .apply(dmz_gateway(&view).into_iter().collect())
            .await;

        self.caches.apply(&view).await;

        let services = LocalServices {
            is_gateway_ready: self
                .system
                .report()
                .get(GATEWAY)
                .is_some_and(|gateway| gateway.ready),
            caches: self.caches.report(),
        };
        let (pods, processes) = view
            .workloads(&services)
            .into_iter()
            .partition(|workload| workload.template.image.is_some());
        self.pods.apply(&view, pods).await;
        self.processes.apply(&view, processes).await;
        self.track_keys(resources, keyring, &keys);
    }

    /// Ends the supervision of an application's processes and of its cache, and returns their names.
    pub(crate) fn abandon(&mut self, application: &AppId, uid: &str) -> Vec<String> {
        let mut names = self.processes.abandon(uid);
        names.push(self.caches.abandon(application));
        names
    }

    fn load_instance_key(&mut self) {
        if self.instance_key.is_none() {
            self.instance_key = instance_key(&self.options)
                .inspect_err(
                    |error| tracing::error!(%error, "cannot read or create the instance key"),
                )
                .ok();
        }
    }

    /// Notes which of the assigned key versions are now in the files of all instances, and in all caches.
    fn track_keys(
        &mut self,
        resources: &ResourceCache,
        keyring: Option<&Keyring>,
        jwks: &JwksCache,
    ) {
        let has_pods = !self.pods.report().is_empty();
        let is_written = resources.synced
            && self.processes.has_written_files
            && (!has_pods || self.pods.is_applied());
        let has_secret = self.caches.has_loaded_keys
            && keyring.is_some_and(|keyring| has_current_versions(keyring, resources));
        let has_token_keys = jwks.is_current(self.options.identity.name().platform(), resources);

        for (name, is_current) in [
            (KeyName::PlatformSecret, has_secret),
            (KeyName::TokenSigning, has_token_keys),
        ] {
            let stamp = if is_written && is_current {
                resources.platform.key_stamps.get(&name)
            } else {
                None
            };
            self.key_delivery.record(name, stamp, has_pods);
        }
    }

    /// The one-off commands that the host's tasks request, prepared to run as processes or Pods, as of the last
    /// [`Self::apply`].
    pub(crate) fn commands(&self) -> Preparations {
        let mut commands = self.processes.commands();
        commands.extend(self.pods.commands());
        commands
    }

    /// The state of each process and Pod that the agent runs besides databases, by name.
    ///
    /// An instance on the SDK that lacks the keys for verifying tokens counts as not ready. An application's instance
    /// that is not ready comes with the end of its log.
    pub(crate) fn report(&self) -> BTreeMap<String, InstanceReport> {
        let all = [
            self.system.report(),
            self.dmz.report(),
            self.caches.report(),
            self.storage.processes(),
            self.pods.report(),
            self.processes.report(),
        ];
        let mut reports: BTreeMap<_, _> = all.into_iter().flatten().collect();

        for (name, report) in reports.iter_mut().filter(|(_, report)| report.ready) {
            if let Some(reason) = name
                .rsplit_once('-')
                .and_then(|(application, _)| self.missing_keys.get(application))
            {
                report.ready = false;
                report.note.clone_from(reason);
            }
        }

        for (name, report) in reports
            .iter_mut()
            .filter(|(_, report)| !report.ready && report.revision > 0)
        {
            report
                .log_tail
                .get_or_insert_with(|| tail(&self.options.dir().join(format!("log/{name}.log"))));
        }

        reports
    }

    /// Stops the gateways, the telemetry process and all application instances, and then the caches and the object
    /// storage.
    pub(crate) async fn stop(&mut self) {
        tokio::join!(
            self.system.apply(Vec::new()),
            self.dmz.apply(Vec::new()),
            self.processes.stop(),
            self.pods.stop()
        );

        // Programs use their caches and buckets until they exit.
        tokio::join!(self.caches.stop(), self.storage.stop());
    }

    fn telemetry(&self, host: &HostSpec, identity: &Path) -> Spec {
        let listen = host.telemetry_address();
        let args = vec![
            "telemetry".to_owned(),
            format!("--dc={}", self.options.dc),
            format!("--listen={listen}"),
            format!("--identity={}", identity.display()),
        ];

        self.spec(TELEMETRY, args, listen, Priority::Telemetry)
    }

    fn gateway(&self, host: &HostSpec, dc: &DataCenterSpec, identity: &Path) -> Spec {
        let admin = host.gateway_admin_address();
        let mut args = vec!["gateway".to_owned()];
        let rest = [
            ("--host", self.options.host.to_string()),
            ("--host-dir", self.options.data.display().to_string()),
            ("--listen", host.socket(dc.gateway.port).to_string()),
            ("--mesh", host.mesh_address().to_string()),
            ("--admin", admin.to_string()),
            ("--identity", identity.display().to_string()),
            ("--threads", dc.gateway.threads.to_string()),
            (
                "--cache",
                self.options
                    .dir()
                    .join("gateway/routing.json")
                    .display()
                    .to_string(),
            ),
        ];

        args.extend(
            rest.into_iter()
                .flat_map(|(name, value)| [name.to_owned(), value]),
        );
        if dc.gateway.plain_http {
            args.push("--plain-http".to_owned());
        }
        if let Some(file) = &dc.gateway.sm_certificate {
            args.push(format!("--sm-certificate={file}"));
        }
        if let Some(address) = host.ipv6_address {
            args.push(format!("--listen-ipv6={address}"));
        }

        args.extend(
            dc.gateway
                .certificates
                .iter()
                .map(|file| format!("--certificate={file}")),
        );
        self.spec(GATEWAY, args, admin, Priority::Serving)
    }

    fn spec(&self, name: &str, args: Vec<String>, ready: SocketAddr, priority: Priority) -> Spec {
        self.options.process(
            name,
            self.options.program.clone(),
            args,
            format!("https://{ready}/readyz"),
            priority,
        )
    }

    /// Builds the content of `units.json`, which tells the host's instances about their units, and writes the file if
    /// it has changed. Returns the content even if the write fails; the next call then writes again.
    fn update_units(
        &mut self,
        host: &HostSpec,
        dc: &DataCenterSpec,
        resources: &ResourceCache,
        keys: &JwksCache,
        keyring: Option<&Keyring>,
    ) -> UnitsFile {
        let platform = self.options.identity.name().platform();
        let applications = resources.applications.iter();
        let issuers = applications.filter_map(|(name, app)| {
            Some((name.to_string(), keys.trusted(platform, name, &app.spec)?))
        });
        let generation = |unit: &_, role: &str| {
            keyring
                .filter(|keyring| keyring.covers(unit))
                .map(|keyring| keyring.generation(unit, role))
        };

        let file = units_file::build(
            (&self.options.host, host),
            dc,
            resources,
            generation,
            issuers.collect(),
        );

        if self.units.as_ref() != Some(&file) {
            let path = self.options.dir().join("units.json");
            match files::write_json(&path, &file) {
                Ok(()) => self.units = Some(file.clone()),
                Err(error) => {
                    tracing::error!(path = %path.display(), %error, "cannot write the units file");
                }
            }
        }

        file
    }
}
