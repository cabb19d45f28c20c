//! What else runs in the data center: its gateway, its observer, and the instances of applications.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_identity::{Name, Role};
use dujiang_types::platform::{ApplicationSpec, DataCenterSpec};
use dujiang_types::report::InstanceReport;
use futures_util::future::join_all;
use tokio::sync::watch;

use super::jwks::JwksCache;
use super::known::Known;
use super::units_file::UnitsFile;
use super::{Folder, Options};
use crate::files;
use crate::process::{Keeper, Priority, Spec};

/// How long a gateway or an instance may take to finish what it has in hand.
const GRACE: Duration = Duration::from_secs(10);
/// The gateway's name in reports and records.
const GATEWAY: &str = "gateway";
/// The observer's.
const OBSERVER: &str = "observer";

/// The data center's gateway, observer and instances, each kept running.
#[derive(Debug)]
pub(super) struct Instances {
    options: Options,
    folder: Folder,
    client: reqwest::Client,
    kept: BTreeMap<String, Kept>,
    units: Option<UnitsFile>,
    keys: watch::Receiver<JwksCache>,
}

#[derive(Debug)]
struct Kept {
    spec: Spec,
    address: SocketAddr,
    keeper: Keeper,
    /// Why the instance rejects every access token, if it does.
    missing_keys: Option<String>,
}

/// What should run.
struct Wanted {
    spec: Spec,
    address: SocketAddr,
    /// False while its certificate, or the first response of its token issuer, is pending.
    can_start: bool,
    missing_keys: Option<String>,
}

impl Instances {
    pub(super) fn new(
        options: Options,
        folder: Folder,
        client: reqwest::Client,
        keys: watch::Receiver<JwksCache>,
    ) -> Self {
        Self { options, folder, client, kept: BTreeMap::new(), units: None, keys }
    }

    /// Brings what runs in line with the records.
    pub(super) async fn apply(&mut self, known: &Known) {
        let Some(dc) = known.data_centers.get(&self.options.dc) else { return };
        let keys = self.keys.borrow().clone();
        self.write_units(&dc.spec, known, &keys);
        let wanted = self.wanted(&dc.spec, known, &keys);
        let outdated: Vec<String> = self
            .kept
            .iter()
            .filter(|(name, kept)| wanted.get(*name).is_none_or(|wanted| wanted.spec != kept.spec))
            .map(|(name, _)| name.clone())
            .collect();
        let stops = outdated.iter().filter_map(|name| self.kept.remove(name));
        join_all(stops.map(|kept| kept.keeper.stop(GRACE))).await;
        for (name, Wanted { spec, address, can_start, missing_keys }) in wanted {
            if !can_start && !self.kept.contains_key(&name) {
                continue;
            }
            let client = self.client.clone();
            let kept = self.kept.entry(name).or_insert_with(|| Kept {
                keeper: Keeper::start(spec.clone(), client),
                spec,
                address,
                missing_keys: None,
            });
            kept.missing_keys = missing_keys;
        }
    }

    /// How they stand.
    pub(super) fn report(&self) -> BTreeMap<String, InstanceReport> {
        let report = |kept: &Kept| {
            let status = kept.keeper.status();
            InstanceReport {
                address: kept.address,
                ready: status.ready && kept.missing_keys.is_none(),
                pid: status.pid.and_then(|pid| u32::try_from(pid).ok()),
                starts: status.starts,
                note: kept.missing_keys.clone().filter(|_| status.ready).unwrap_or(status.note),
            }
        };
        self.kept.iter().map(|(name, kept)| (name.clone(), report(kept))).collect()
    }

    /// Ends them all.
    pub(super) async fn stop(&mut self) {
        let kept = std::mem::take(&mut self.kept);
        join_all(kept.into_values().map(|kept| kept.keeper.stop(GRACE))).await;
    }

    fn wanted(&self, dc: &DataCenterSpec, known: &Known, keys: &JwksCache) -> BTreeMap<String, Wanted> {
        let platform = self.options.identity.name().platform();
        let identity = self.options.identity_file(&Name::in_dc(platform, &self.options.dc, Role::Gateway));
        let gateway = Wanted {
            spec: self.gateway(dc, &identity),
            address: dc.gateway_address(),
            can_start: identity.exists(),
            missing_keys: None,
        };
        let identity = self.options.identity_file(&Name::in_dc(platform, &self.options.dc, Role::Observer));
        let observer = Wanted {
            spec: self.observer(dc, &identity),
            address: dc.observer_address(),
            can_start: identity.exists(),
            missing_keys: None,
        };
        let mut wanted = BTreeMap::from([(GATEWAY.to_owned(), gateway), (OBSERVER.to_owned(), observer)]);
        for (app, record) in &known.applications {
            if !record.spec.data_centers.contains(&self.options.dc) {
                continue;
            }
            for number in 0..record.spec.instances {
                let name = format!("{app}-{number}");
                let address = dc.instance_address(&record.spec, number);
                let identity =
                    self.options.identity_file(&Name::application(platform, &self.options.dc, app));
                let spec = self.instance(&name, &record.spec, address, &identity);
                let can_start = identity.exists() && keys.trusted(platform, app, &record.spec).is_some();
                let missing_keys = keys.missing_keys(platform, &record.spec);
                wanted.insert(name, Wanted { spec, address, can_start, missing_keys });
            }
        }
        wanted
    }

    /// What every process of ours is started with: what it is, where, and who decides.
    fn command(&self, command: &str) -> Vec<String> {
        let mut args: Vec<String> = [command, "--dc", self.options.dc.as_str()].map(str::to_owned).into();
        for url in &self.options.control {
            args.extend(["--control".to_owned(), url.clone()]);
        }
        args
    }

    fn observer(&self, dc: &DataCenterSpec, identity: &Path) -> Spec {
        let mut args = self.command("observe");
        let rest =
            [("--listen", dc.observer_address().to_string()), ("--identity", identity.display().to_string())];
        args.extend(rest.into_iter().flat_map(|(name, value)| [name.to_owned(), value]));
        args.extend(self.options.members.iter().map(|(dc, host)| format!("--member={dc}={host}")));
        let program = self.options.program.clone();
        self.spec(OBSERVER, program, args, BTreeMap::new(), dc.observer_address(), Priority::Watches)
    }

    fn gateway(&self, dc: &DataCenterSpec, identity: &Path) -> Spec {
        let admin = dc.gateway_admin_address();
        let mut args = self.command("gateway");
        let rest = [
            ("--listen", dc.gateway_address().to_string()),
            ("--mesh", dc.mesh_address().to_string()),
            ("--admin", admin.to_string()),
            ("--identity", identity.display().to_string()),
            ("--threads", dc.gateway.threads.to_string()),
            ("--cache", self.folder.dc.join("gateway/routing.json").display().to_string()),
        ];
        args.extend(rest.into_iter().flat_map(|(name, value)| [name.to_owned(), value]));
        if dc.gateway.plain_http {
            args.push("--plain-http".to_owned());
        }
        args.extend(dc.gateway.certificates.iter().map(|file| format!("--certificate={file}")));
        self.spec(GATEWAY, self.options.program.clone(), args, BTreeMap::new(), admin, Priority::Works)
    }

    fn instance(&self, name: &str, app: &ApplicationSpec, address: SocketAddr, identity: &Path) -> Spec {
        let mut args = vec![
            "--listen".to_owned(),
            address.to_string(),
            "--units".to_owned(),
            self.folder.units_file().display().to_string(),
            "--secret".to_owned(),
            self.options.data.join("secret").display().to_string(),
            "--identity".to_owned(),
            identity.display().to_string(),
        ];
        args.extend(app.args.iter().cloned());
        let program = look_up(&app.program, &self.options.program);
        self.spec(name, program, args, app.env.clone(), address, Priority::Works)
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
        let spec = self.folder.process(&self.options, name, program, args, ready, priority);
        env.extend(spec.env);
        Spec { env, ..spec }
    }

    fn write_units(&mut self, dc: &DataCenterSpec, known: &Known, keys: &JwksCache) {
        let platform = self.options.identity.name().platform();
        let applications = known.applications.iter();
        let issuers = applications
            .filter_map(|(name, app)| Some((name.clone(), keys.trusted(platform, name, &app.spec)?)));
        let file = UnitsFile::of(&self.options.dc, dc, known, issuers.collect());
        if self.units.as_ref() == Some(&file) {
            return;
        }
        let path = self.folder.units_file();
        match files::write_json(&path, &file) {
            Ok(()) => self.units = Some(file),
            Err(error) => {
                tracing::error!(path = %path.display(), %error, "cannot write what applications need");
            }
        }
    }
}

/// A bare name is looked for beside our own program; otherwise the system's path decides.
fn look_up(program: &str, own: &Path) -> PathBuf {
    let beside = files::parent(own).join(program);
    if !program.contains('/') && beside.is_file() { beside } else { PathBuf::from(program) }
}
