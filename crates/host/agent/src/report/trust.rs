//! Observes whether the host's processes have loaded the new certificates during a CA rotation, and whether a control
//! host can sign with the current root keys.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::protocol::report::InstanceReport;
use dujiang_pki::{AllowedPeers, Bundle, Connector, EtcdFiles, KeyStore, LoadedTrust, Role};
use dujiang_types::error::chain;
use dujiang_types::keys::KeyName;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::assignment::ResourceCache;
use crate::instances::dependencies::cache_process;
use crate::shared::Shared;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the agent waits for the platform's own processes to load a new certificate. They reread their bundle within
/// two seconds, and a sandbox gets its copy within one more.
const RELOAD_TIME: Duration = Duration::from_secs(3);
/// The longest wait for an application instance to present its new certificate, so that no application can hold up a
/// rotation. The kubelet updates a mounted Secret within 90 s by default.
const INSTANCE_WAIT_MAX: Duration = Duration::from_secs(150);
/// The delay before a failed check of the root keys is repeated. The delay is long, because HSM tokens lock their PIN
/// after repeated failures.
const HSM_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Keeps checking which CAs the host's processes have loaded and which root keys the host can sign with, and records
/// the result and any obstacle for the agent's report. A key rotation depends on this report. Never returns.
pub(crate) async fn observe(shared: Arc<Shared>, resources: watch::Receiver<ResourceCache>) {
    let mut root_keys = KeyStore::open(&shared.options.data)
        .ok()
        .map(RootKeyCheck::new);
    let mut platform_ca = PlatformCaCheck::default();
    loop {
        let current = resources.borrow().clone();
        let mut obstacle = platform_ca.run(&shared, &current).await;

        if let Some(check) = &mut root_keys {
            check.run().await;
            obstacle = check
                .failure
                .as_ref()
                .map(|(_, reason)| reason.clone())
                .or(obstacle);
        }

        let store_ca = check_store_ca(&shared, &current);
        obstacle = obstacle.or(store_ca.map(str::to_owned));

        let usable = root_keys.as_ref().and_then(|check| check.usable.clone());
        shared.loaded_keys.set_progress(usable, obstacle);
        sleep(CHECK_INTERVAL).await;
    }
}

/// Records the assigned stamp of the store CA as loaded once the host's etcd member uses it. Until then, returns a
/// description of what is still missing.
fn check_store_ca(shared: &Shared, resources: &ResourceCache) -> Option<&'static str> {
    let stamp = resources.platform.key_stamps.get(&KeyName::StoreCa)?;
    if shared.loaded_keys.has(KeyName::StoreCa, stamp) {
        return None;
    }

    if shared.options.member.is_some() {
        let file = shared.options.role_identity_file(Role::Store);
        if !Bundle::read(&file).is_ok_and(|bundle| bundle.stamp() == *stamp) {
            return Some("the store certificate is not renewed");
        }
        if EtcdFiles::loaded_trust(&file) != Some(LoadedTrust::Current) {
            return Some("etcd has not restarted yet");
        }
        if !shared
            .member
            .report()
            .is_some_and(|member| member.is_voting())
        {
            return Some("its etcd member does not vote");
        }
    }

    shared.loaded_keys.set(KeyName::StoreCa, stamp);
    None
}

/// Checks that this host can sign with the copy of the root keys that the local control server installs.
struct RootKeyCheck {
    keys: KeyStore,
    /// The id of the last state of the root keys with which this host could sign.
    usable: Option<String>,
    failure: Option<(Instant, String)>,
}

impl RootKeyCheck {
    fn new(keys: KeyStore) -> Self {
        Self {
            keys,
            usable: None,
            failure: None,
        }
    }

    async fn run(&mut self) {
        if self
            .failure
            .as_ref()
            .is_some_and(|(at, _)| at.elapsed() < HSM_RETRY_INTERVAL)
        {
            return;
        }

        let keys = self.keys.clone();
        let usable = self.usable.clone();
        let check = tokio::task::spawn_blocking(move || -> Result<String, dujiang_pki::Error> {
            keys.refresh()?;
            let id = keys.current().id().to_owned();
            if usable.as_ref() != Some(&id) {
                keys.check_hsm()?;
            }
            Ok(id)
        });

        self.failure = match check.await {
            Ok(Ok(id)) => {
                self.usable = Some(id);
                None
            }
            Ok(Err(error)) => Some((Instant::now(), chain(&error))),
            Err(error) => Some((Instant::now(), error.to_string())),
        };
    }
}

#[derive(Default)]
struct PlatformCaCheck {
    /// The platform CA's stamp that all certificate bundle files have, and when that was first seen.
    written: Option<(String, Instant)>,
}

impl PlatformCaCheck {
    /// Records the assigned stamp of the platform CA as loaded once the host's processes use it. Until then, may return
    /// a description of the certificate or process that is still outdated.
    async fn run(&mut self, shared: &Shared, resources: &ResourceCache) -> Option<String> {
        let stamp = resources.platform.key_stamps.get(&KeyName::PlatformCa)?;
        self.written.take_if(|(written, _)| *written != *stamp);
        if shared.loaded_keys.has(KeyName::PlatformCa, stamp) {
            return None;
        }

        for name in shared.certificates.required(resources) {
            let bundle = Bundle::read(&shared.options.identity_file(&name));
            if name.role() != Role::Store && !bundle.is_ok_and(|bundle| bundle.stamp() == *stamp) {
                return Some(format!("the {} certificate is not renewed", name.role()));
            }
        }

        let waited = self
            .written
            .get_or_insert_with(|| (stamp.clone(), Instant::now()))
            .1
            .elapsed();
        if waited < RELOAD_TIME {
            return None;
        }

        for (unit, handle) in shared.handles() {
            if let Some(replica) = handle.replica()
                && !replica.has_current_certificate().await
            {
                return Some(format!("{unit} has not reloaded its certificate"));
            }
        }

        if let Some(instance) = outdated_instance(shared, resources).await {
            if waited < INSTANCE_WAIT_MAX {
                return Some(format!(
                    "{instance} is not known to have reloaded its certificate"
                ));
            }
            tracing::warn!(
                instance,
                "no longer waiting for an instance to present its new certificate"
            );
        }

        shared.loaded_keys.set(KeyName::PlatformCa, stamp);
        None
    }
}

/// The name of a ready application instance or cache that does not present its current certificate, and so may still
/// trust only the old CAs. `None` if all are current.
async fn outdated_instance(shared: &Shared, resources: &ResourceCache) -> Option<String> {
    let caches: BTreeSet<String> = resources.applications.keys().map(cache_process).collect();
    for (name, report) in shared.instances() {
        let is_of_application = report.revision != 0 || caches.contains(&name);
        if report.ready && is_of_application && !is_current(shared, &report).await {
            return Some(name);
        }
    }
    None
}

async fn is_current(shared: &Shared, report: &InstanceReport) -> bool {
    // A worker has no port. As a local process it has its files at once, but as a Pod it depends on the kubelet.
    if report.address.port() == 0 {
        return report.pid.is_some();
    }

    let probe = presents_current_certificate(shared, report.address);
    matches!(timeout(PROBE_TIMEOUT, probe).await, Ok(Some(true)))
}

async fn presents_current_certificate(shared: &Shared, address: SocketAddr) -> Option<bool> {
    let options = &shared.options;
    let connector =
        Connector::new(&options.identity, AllowedPeers::roles(&[Role::Application])).ok()?;
    let stream = TcpStream::connect(address).await.ok()?;
    let peer = connector.probe(address.ip(), stream).await.ok()?;

    let bundle = Bundle::read(&options.identity_file(&peer.name)).ok()?;
    Some(bundle.key_fingerprint().ok()? == peer.key)
}
