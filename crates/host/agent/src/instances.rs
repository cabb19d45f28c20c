//! Runs the host's gateway, telemetry process and application instances.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::host::HostSpec;
use dujiang_api::platform::{ApplicationSpec, DataCenterSpec};
use dujiang_api::report::InstanceReport;
use dujiang_api::units_file::UnitsFile;
use dujiang_pki::{Keyring, Role, SpiffeId};
use dujiang_service::files;
use dujiang_service::process::{Priority, ProcessSupervisor, Spec};
use futures_util::future::join_all;
use tokio::sync::watch;

use crate::cache::ResourceCache;
use crate::jwks::JwksCache;
use crate::options::Options;
use crate::units_file;

/// Time for a process to finish in-flight requests.
const GRACE: Duration = Duration::from_secs(10);
/// Process names in reports, records and logs.
const GATEWAY: &str = "gateway";
const TELEMETRY: &str = "telemetry";

/// The supervised processes, by name.
#[derive(Debug)]
pub(crate) struct Instances {
    options: Options,
    client: reqwest::Client,
    running: BTreeMap<String, Instance>,
    units: Option<UnitsFile>,
    keys: watch::Receiver<JwksCache>,
}

#[derive(Debug)]
struct Instance {
    spec: Spec,
    address: SocketAddr,
    supervisor: ProcessSupervisor,
    /// Why the instance rejects every access token, if it does.
    missing_keys: Option<String>,
}

struct DesiredInstance {
    spec: Spec,
    address: SocketAddr,
    /// False while its certificate, or the first response of its token issuer, is pending.
    can_start: bool,
    missing_keys: Option<String>,
}

impl Instances {
    pub(crate) fn new(options: Options, client: reqwest::Client, keys: watch::Receiver<JwksCache>) -> Self {
        Self { options, client, running: BTreeMap::new(), units: None, keys }
    }

    /// Starts, replaces and stops processes to match the resources.
    pub(crate) async fn apply(&mut self, resources: &ResourceCache, keyring: Option<&Keyring>) {
        let Some(dc) = resources.data_centers.get(&self.options.dc) else { return };
        let Some(host) = resources.hosts.get(&self.options.host) else { return };
        let keys = self.keys.borrow().clone();
        self.write_units(&host.spec, &dc.spec, resources, &keys, keyring);
        let desired = self.desired(&host.spec, &dc.spec, resources, &keys);
        let outdated: Vec<String> = self
            .running
            .iter()
            .filter(|(name, instance)| desired.get(*name).is_none_or(|desired| desired.spec != instance.spec))
            .map(|(name, _)| name.clone())
            .collect();
        let stops = outdated.iter().filter_map(|name| self.running.remove(name));
        join_all(stops.map(|instance| instance.supervisor.stop(GRACE))).await;
        for (name, DesiredInstance { spec, address, can_start, missing_keys }) in desired {
            if !can_start && !self.running.contains_key(&name) {
                continue;
            }
            let client = self.client.clone();
            let instance = self.running.entry(name).or_insert_with(|| Instance {
                supervisor: ProcessSupervisor::start(spec.clone(), client),
                spec,
                address,
                missing_keys: None,
            });
            instance.missing_keys = missing_keys;
        }
    }

    /// The status of each process.
    pub(crate) fn report(&self) -> BTreeMap<String, InstanceReport> {
        let report = |instance: &Instance| {
            let status = instance.supervisor.status();
            InstanceReport {
                address: instance.address,
                ready: status.ready && instance.missing_keys.is_none(),
                pid: status.pid.and_then(|pid| u32::try_from(pid).ok()),
                starts: status.starts,
                note: instance.missing_keys.clone().filter(|_| status.ready).unwrap_or(status.note),
            }
        };
        self.running.iter().map(|(name, instance)| (name.clone(), report(instance))).collect()
    }

    /// Stops all processes.
    pub(crate) async fn stop(&mut self) {
        let running = std::mem::take(&mut self.running);
        join_all(running.into_values().map(|running| running.supervisor.stop(GRACE))).await;
    }

    fn desired(
        &self,
        host: &HostSpec,
        dc: &DataCenterSpec,
        resources: &ResourceCache,
        keys: &JwksCache,
    ) -> BTreeMap<String, DesiredInstance> {
        let platform = self.options.identity.name().platform();
        let identity = self.options.role_identity_file(Role::Gateway);
        let gateway = DesiredInstance {
            spec: self.gateway(host, dc, &identity),
            address: host.socket(dc.gateway.port),
            can_start: identity.exists(),
            missing_keys: None,
        };
        let identity = self.options.role_identity_file(Role::Telemetry);
        let telemetry = DesiredInstance {
            spec: self.telemetry(host, &identity),
            address: host.telemetry_address(),
            can_start: identity.exists(),
            missing_keys: None,
        };
        let mut desired = BTreeMap::from([(GATEWAY.to_owned(), gateway), (TELEMETRY.to_owned(), telemetry)]);
        for (app, record) in &resources.applications {
            if !record.spec.data_centers.contains(&self.options.dc) {
                continue;
            }
            for number in 0..record.spec.instances {
                let name = format!("{app}-{number}");
                let address = host.instance_address(&record.spec, number);
                let identity =
                    self.options.identity_file(&SpiffeId::application(platform, &self.options.dc, app));
                let spec = self.instance(&name, &record.spec, address, &identity);
                let can_start = identity.exists()
                    && self.options.keyring_file().exists()
                    && keys.trusted(platform, app, &record.spec).is_some();
                let missing_keys = keys.missing_keys(platform, &record.spec);
                desired.insert(name, DesiredInstance { spec, address, can_start, missing_keys });
            }
        }
        desired
    }

    /// `words`, followed by the flags that gateway and collector share.
    fn command(&self, words: [&str; 3]) -> Vec<String> {
        let mut args: Vec<String> = words.map(str::to_owned).into();
        for url in &self.options.control {
            args.extend(["--control".to_owned(), url.clone()]);
        }
        args
    }

    fn telemetry(&self, host: &HostSpec, identity: &Path) -> Spec {
        let mut args = self.command(["telemetry", "--dc", self.options.dc.as_str()]);
        let rest = [
            ("--listen", host.telemetry_address().to_string()),
            ("--identity", identity.display().to_string()),
        ];
        args.extend(rest.into_iter().flat_map(|(name, value)| [name.to_owned(), value]));
        args.extend(self.options.members.iter().map(|(dc, host)| format!("--member={dc}={host}")));
        let program = self.options.program.clone();
        self.spec(TELEMETRY, program, args, BTreeMap::new(), host.telemetry_address(), Priority::Telemetry)
    }

    fn gateway(&self, host: &HostSpec, dc: &DataCenterSpec, identity: &Path) -> Spec {
        let admin = host.gateway_admin_address();
        let mut args = self.command(["gateway", "--host", self.options.host.as_str()]);
        let rest = [
            ("--listen", host.socket(dc.gateway.port).to_string()),
            ("--mesh", host.mesh_address().to_string()),
            ("--admin", admin.to_string()),
            ("--identity", identity.display().to_string()),
            ("--threads", dc.gateway.threads.to_string()),
            ("--cache", self.options.dir().join("gateway/routing.json").display().to_string()),
        ];
        args.extend(rest.into_iter().flat_map(|(name, value)| [name.to_owned(), value]));
        if dc.gateway.plain_http {
            args.push("--plain-http".to_owned());
        }
        args.extend(dc.gateway.certificates.iter().map(|file| format!("--certificate={file}")));
        self.spec(GATEWAY, self.options.program.clone(), args, BTreeMap::new(), admin, Priority::Serving)
    }

    fn instance(&self, name: &str, app: &ApplicationSpec, address: SocketAddr, identity: &Path) -> Spec {
        let mut args = vec![
            "--listen".to_owned(),
            address.to_string(),
            "--units".to_owned(),
            self.options.dir().join("units.json").display().to_string(),
            "--secret".to_owned(),
            self.options.keyring_file().display().to_string(),
            "--identity".to_owned(),
            identity.display().to_string(),
        ];
        args.extend(app.args.iter().cloned());
        let program = resolve_command(&app.command, &self.options.program);
        self.spec(name, program, args, app.env.clone(), address, Priority::Serving)
    }

    fn spec(
        &self,
        name: &str,
        program: PathBuf,
        args: Vec<String>,
        mut env: BTreeMap<String, String>,
        ready: SocketAddr,
        priority: Priority,
    ) -> Spec {
        let ready = format!("https://{ready}/readyz");
        let spec = self.options.process(name, program, args, ready, priority);
        env.extend(spec.env);
        Spec { env, ..spec }
    }

    fn write_units(
        &mut self,
        host: &HostSpec,
        dc: &DataCenterSpec,
        resources: &ResourceCache,
        keys: &JwksCache,
        keyring: Option<&Keyring>,
    ) {
        let platform = self.options.identity.name().platform();
        let applications = resources.applications.iter();
        let issuers = applications
            .filter_map(|(name, app)| Some((name.to_string(), keys.trusted(platform, name, &app.spec)?)));
        let has_password = |unit: &_| keyring.is_some_and(|keyring| keyring.covers(unit));
        let file =
            units_file::build((&self.options.host, host), dc, resources, has_password, issuers.collect());
        if self.units.as_ref() == Some(&file) {
            return;
        }
        let path = self.options.dir().join("units.json");
        match files::write_json(&path, &file) {
            Ok(()) => self.units = Some(file),
            Err(error) => {
                tracing::error!(path = %path.display(), %error, "cannot write the units file");
            }
        }
    }
}

/// Resolves a bare command name next to the agent's executable, falling back to `PATH`.
fn resolve_command(program: &str, own: &Path) -> PathBuf {
    let beside = files::parent(own).join(program);
    if !program.contains('/') && beside.is_file() { beside } else { PathBuf::from(program) }
}
