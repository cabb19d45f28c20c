//! Obtains and renews the certificates of the host's processes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use dujiang_api::protocol::{CertificateRequest, CertificatesReply, CertificatesRequest};
use dujiang_client::{Client, Method};
use dujiang_pki::{Bundle, EtcdFiles, KeyName, Role, SigningRequest, SpiffeId, earliest_validity};
use dujiang_service::metrics::MetricFamily;
use dujiang_service::retry::LastError;
use dujiang_service::{lock, text_file};
use dujiang_types::error::chain;
use dujiang_types::keys::RevokedHolders;
use dujiang_types::{DcId, HostId, PlatformId};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::assignment::{ResourceCache, wait_for_change};
use crate::options::{IdentityDir, Options};

/// The delay between two certificate requests. The delay is short, because processes cannot start before they have
/// their first certificate.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How often certificates are checked for renewal while the assignment does not change. Every certificate is valid for
/// at least a minute.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// How long the agent waits for one control server to sign certificates before it tries the next server. Signing takes
/// only milliseconds.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long before its expiry a certificate that an operator provides is due for renewal. The alert fires after half that time.
const PROVIDED_RENEWAL_TIME: Duration = Duration::from_secs(14 * 24 * 60 * 60);

/// The reason why certificates that are due for renewal could not be replaced.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RenewalError {
    #[error("{}", chain(.0))]
    Key(#[from] dujiang_pki::Error),
    #[error("no control server is configured")]
    NoServer,
    #[error("{}", chain(.0))]
    Control(Box<dujiang_client::Error>),
    #[error("the response has the wrong number of certificates")]
    WrongCount,
    #[error("{name}: {error}")]
    Store {
        name: String,
        error: dujiang_pki::Error,
    },
}

/// Obtains and renews the certificate bundle files of this host's processes.
#[derive(Debug)]
pub(crate) struct CertificateManager {
    dir: IdentityDir,
    dc: DcId,
    host: HostId,
    platform: PlatformId,
    /// True if this host runs an etcd member, which needs its own certificate.
    member: bool,
    control: Client,
    /// The revoked holders of the latest complete assignment. The lock is held while a bundle file is replaced.
    revoked: Mutex<Option<RevokedHolders>>,
}

impl CertificateManager {
    pub(crate) fn new(options: &Options, control: Client) -> Self {
        Self {
            dir: IdentityDir::of(&options.data),
            dc: options.dc.clone(),
            host: options.host.clone(),
            platform: options.identity.name().platform().clone(),
            member: options.member.is_some(),
            control,
            revoked: Mutex::default(),
        }
    }

    /// Writes a new certificate of `name` to its file, together with the revoked holders.
    pub(crate) fn install(
        &self,
        name: &SpiffeId,
        bundle: Bundle,
    ) -> Result<(), dujiang_pki::Error> {
        let file = self.dir.file(name);
        let latest = lock(&self.revoked);
        let revoked = match &*latest {
            Some(revoked) => revoked_for(name.role(), revoked),
            None => Bundle::read(&file).map_or_default(|old| old.revoked_holders().clone()),
        };

        bundle.with_revoked_holders(revoked).write(&file)
    }

    /// Writes the assignment's revoked holders into each bundle of `required` that lists others. The host's processes reload
    /// their bundles within a second.
    fn spread_revocations(&self, required: &BTreeSet<SpiffeId>, resources: &ResourceCache) {
        if !resources.synced || resources.platform.is_incomplete {
            return;
        }

        let mut latest = lock(&self.revoked);
        let revoked = latest.insert(resources.platform.revoked_holders.clone());
        for name in required {
            let file = self.dir.file(name);
            let Ok(bundle) = Bundle::read(&file) else {
                continue;
            };

            let wanted = revoked_for(name.role(), revoked);
            let mut result = Ok(());
            if *bundle.revoked_holders() != wanted {
                result = bundle.with_revoked_holders(wanted).write(&file);
            }
            if name.role() == Role::Store {
                result = result.and_then(|()| EtcdFiles::update_revocations(&file));
            }
            if let Err(error) = result {
                tracing::warn!(%name, error = chain(&error), "cannot store the revocations");
            }
        }
    }

    /// Requests missing and expiring certificates forever, except the agent's. Increments `renewals` after each success.
    pub(crate) async fn run(
        self: Arc<Self>,
        mut resources: watch::Receiver<ResourceCache>,
        renewals: watch::Sender<u64>,
    ) {
        let mut last_error = LastError::default();
        // The state of the revocations when the databases last received the revocation list.
        let mut listed = None;
        loop {
            let current = resources.borrow_and_update().clone();
            let required = self.required(&current);
            self.spread_revocations(&required, &current);
            let platform = &current.platform;
            let revoked = (platform.revoked_hosts, platform.revoked_certificates);
            let needs_list = current.synced && listed != Some(revoked);
            let is_due = |name: &&SpiffeId| {
                needs_list && name.role() == Role::Postgres || self.is_due(name, &current)
            };
            let due: Vec<&SpiffeId> = required
                .iter()
                .filter(|name| name.role() != Role::Agent)
                .filter(is_due)
                .take(CertificatesRequest::LEN_MAX)
                .collect();
            if due.is_empty() {
                // A new host's processes wait for their certificates, so the first assignment is not slept through.
                if current.synced {
                    sleep(RETRY_INTERVAL).await;
                }
                wait_for_change(&mut resources, CHECK_INTERVAL).await;
                continue;
            }

            match self.obtain(&due).await.map_err(|error| error.to_string()) {
                Ok(()) => {
                    last_error.clear();
                    if needs_list && due.iter().any(|name| name.role() == Role::Postgres) {
                        listed = Some(revoked);
                    }
                    renewals.send_modify(|count| *count += 1);
                }
                // Retries run four times per second, so each distinct error is logged once.
                Err(reason) if last_error.is_new(&reason) => {
                    tracing::warn!(
                        reason,
                        "certificate renewal failed; the current certificates stay in use"
                    );
                }
                Err(_) => {}
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Builds two Prometheus gauges with the expiry time and the renewal time of each certificate that this host needs,
    /// in Unix seconds. Unreadable certificates are left out.
    pub(crate) fn metrics(&self, resources: &ResourceCache) -> [MetricFamily; 2] {
        let mut expiry = MetricFamily::gauge(
            "dujiang_agent_certificate_expiry_timestamp_seconds",
            "Unix time at which the certificate expires",
        );
        let mut due = MetricFamily::gauge(
            "dujiang_agent_certificate_renewal_timestamp_seconds",
            "Unix time at which the certificate is due for renewal",
        );
        let seconds = |at: SystemTime| {
            at.duration_since(SystemTime::UNIX_EPOCH)
                .unwrap_or_default()
                .as_secs_f64()
        };

        for name in self.required(resources) {
            let file = self.dir.file(&name);
            let Ok(bundle) = Bundle::read(&file) else {
                continue;
            };
            let (Ok(end), Ok(renewal)) = (bundle.not_after(), bundle.renew_at()) else {
                continue;
            };

            let identity = file
                .file_stem()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned();
            expiry.add(vec![("identity", identity.clone())], seconds(end));
            due.add(vec![("identity", identity)], seconds(renewal));
        }

        for file in self.provided_files(resources) {
            // A file that this host does not use need not exist.
            let text = text_file::read(&file).unwrap_or_default();
            if let Some(validity) = earliest_validity(&text) {
                let lifetime = validity
                    .end
                    .duration_since(validity.start)
                    .unwrap_or_default();
                let renewal = validity.end - PROVIDED_RENEWAL_TIME.min(lifetime / 2);
                let labels = vec![("identity", file.display().to_string())];
                expiry.add(labels.clone(), seconds(validity.end));
                due.add(labels, seconds(renewal));
            }
        }

        [expiry, due]
    }

    /// The files with the certificates that operators provide for the gateways and the console, and must replace in time.
    fn provided_files(&self, resources: &ResourceCache) -> BTreeSet<PathBuf> {
        let mut files: BTreeSet<PathBuf> = resources
            .platform
            .console_certificates
            .iter()
            .cloned()
            .collect();
        if let Some(dc) = resources.data_centers.get(&self.dc) {
            let gateway = &dc.spec.gateway;
            let own = gateway.certificates.iter().chain(&gateway.sm_certificate);
            let of_dmz = gateway
                .dmz
                .iter()
                .flat_map(|dmz| dmz.certificates.iter().chain(&dmz.sm_certificate));
            files.extend(own.chain(of_dmz).map(PathBuf::from));
        }
        files
    }

    pub(crate) fn required(&self, resources: &ResourceCache) -> BTreeSet<SpiffeId> {
        let Some(host) = resources.hosts.get(&self.host) else {
            return BTreeSet::new();
        };

        let own = |role| SpiffeId::in_dc(&self.platform, &self.dc, role).on(&self.host);
        let mut required =
            BTreeSet::from([Role::Agent, Role::Gateway, Role::Telemetry, Role::Postgres].map(own));
        if self.member {
            required.insert(own(Role::Store));
        }

        let dc = resources.data_centers.get(&self.dc);
        if dc.is_some_and(|dc| host.spec.dmz_gateway(&dc.spec.gateway).is_some()) {
            required.insert(own(Role::DmzGateway));
        }

        let local = resources.applications_with_processes_on(&self.host);
        required.extend(local.map(|(id, application)| {
            SpiffeId::application(&self.platform, &self.dc, id)
                .on(&self.host)
                .with_uid(&application.metadata.uid)
        }));

        required
    }

    pub(crate) fn is_due(&self, name: &SpiffeId, resources: &ResourceCache) -> bool {
        let Ok(bundle) = Bundle::read(&self.dir.file(name)) else {
            return true;
        };

        // The file may be that of an earlier application with the same name.
        if !bundle.name().is_ok_and(|issued| issued.uid() == name.uid()) {
            return true;
        }

        let ca = if name.role() == Role::Store {
            KeyName::StoreCa
        } else {
            KeyName::PlatformCa
        };
        if resources
            .platform
            .key_stamps
            .get(&ca)
            .is_some_and(|stamp| *stamp != bundle.stamp())
        {
            return true;
        }

        // The gateway's certificate must list the applications' current DNS names.
        let knows_names = resources.synced && !resources.platform.is_incomplete;
        if matches!(name.role(), Role::Gateway | Role::DmzGateway) && knows_names {
            let required = if name.role() == Role::Gateway {
                &resources.platform.dns_names
            } else {
                &resources.platform.dmz_dns_names
            };

            if !bundle
                .dns_names()
                .is_ok_and(|names| required.iter().eq(&names))
            {
                return true;
            }
        }

        bundle.renew_at().map_or(true, |at| at <= SystemTime::now())
    }

    pub(crate) async fn obtain(&self, due: &[&SpiffeId]) -> Result<(), RenewalError> {
        let keys: Vec<SigningRequest> = due
            .iter()
            .map(|_| SigningRequest::new())
            .collect::<Result<_, _>>()
            .map_err(RenewalError::Key)?;
        let request = |(name, key): (&&SpiffeId, &SigningRequest)| CertificateRequest {
            name: name.to_string(),
            request: key.pem().to_owned(),
        };

        let body = CertificatesRequest {
            requests: due.iter().zip(&keys).map(request).collect(),
        };
        let reply = self.request(&body).await?;
        if reply.certificates.len() != due.len() {
            return Err(RenewalError::WrongCount);
        }

        for ((name, key), response) in due.iter().zip(&keys).zip(reply.certificates) {
            let bundle = Bundle::from_response(key, response.certificate, response.ca_certificate);
            let written = bundle.and_then(|bundle| {
                self.install(name, bundle.with_revocation_list(response.revocation_list))
            });
            written.map_err(|error| RenewalError::Store {
                name: name.to_string(),
                error,
            })?;
            tracing::info!(%name, "certificate renewed");
        }

        Ok(())
    }

    /// Sends the signing requests to each control server in turn, until one answers. Unlike other writes, signing is
    /// safe to repeat after a timeout.
    async fn request(&self, body: &CertificatesRequest) -> Result<CertificatesReply, RenewalError> {
        let mut last_error = RenewalError::NoServer;
        for server in self.control.per_endpoint() {
            match server
                .request(Method::POST, "/v1/identities")
                .timeout(RESPONSE_TIMEOUT)
                .body(body)
                .json()
                .await
            {
                Ok(reply) => return Ok(reply),
                Err(error) => last_error = RenewalError::Control(Box::new(error)),
            }
        }

        Err(last_error)
    }
}

/// The part of `revoked` that a process with `role` needs. The names of users are left out where no operator can connect,
/// because an application reads its own bundle.
fn revoked_for(role: Role, revoked: &RevokedHolders) -> RevokedHolders {
    match role {
        Role::Application | Role::Postgres | Role::Store => RevokedHolders {
            operators: BTreeMap::new(),
            ..revoked.clone()
        },
        _ => revoked.clone(),
    }
}

#[cfg(test)]
mod tests {
    use dujiang_pki::testing::TestCa;

    use super::*;
    use crate::fixtures::{data_center, host, shared};

    #[tokio::test]
    async fn every_bundle_lists_the_revoked_holders_and_keeps_them_at_a_renewal() {
        let dir = tempfile::tempdir().unwrap();
        let ca = TestCa::default();
        let certificates = &shared(&ca, "a", dir.path(), vec![]).certificates;
        certificates.dir.create().unwrap();
        let paths = ["dc/a/telemetry", "dc/a/application/shop"];
        let install = |path| {
            certificates
                .install(&ca.name(path), ca.bundle(path))
                .unwrap();
        };
        let listed = |path| {
            let bundle = Bundle::read(&certificates.dir.file(&ca.name(path))).unwrap();
            let revoked = bundle.revoked_holders();
            (revoked.hosts.len(), revoked.operators.len())
        };
        paths.into_iter().for_each(install);

        let required = paths.map(|path| ca.name(path)).into();
        let mut resources =
            ResourceCache::from_resources(vec![data_center("a")], vec![host("a")], vec![], vec![]);
        resources.synced = true;
        let mut platform = dujiang_assignment::PlatformSummary::default();
        platform.revoked_holders.hosts.insert("b".parse().unwrap());
        platform
            .revoked_holders
            .operators
            .insert("li".to_owned(), jiff::Timestamp::MAX);
        Arc::make_mut(&mut resources.assignment).platform = Arc::new(platform);
        certificates.spread_revocations(&required, &resources);
        assert_eq!(paths.map(listed), [(1, 1), (1, 0)]);

        paths.into_iter().for_each(install);
        assert_eq!(paths.map(listed), [(1, 1), (1, 0)]);

        // An agent that has just started has no assignment yet.
        *lock(&certificates.revoked) = None;
        certificates.spread_revocations(&required, &ResourceCache::default());
        paths.into_iter().for_each(install);
        assert_eq!(paths.map(listed), [(1, 1), (1, 0)]);
    }

    #[tokio::test]
    async fn metrics_cover_the_certificates_that_operators_provide() {
        const DAY_S: u64 = 24 * 60 * 60;
        let dir = tempfile::tempdir().unwrap();
        let ca = TestCa::with_lifetime(90 * DAY_S);
        let bundle = ca.bundle("control");
        let file = dir.path().join("site.pem");
        bundle.write(&file).unwrap();

        let mut dc = data_center("a");
        dc.spec.gateway.certificates = vec![file.display().to_string(), "/missing.pem".to_owned()];
        let resources = ResourceCache::from_resources(vec![dc], vec![], vec![], vec![]);
        let families = shared(&ca, "a", dir.path(), vec![])
            .certificates
            .metrics(&resources);

        let end = bundle
            .not_after()
            .unwrap()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap();
        let times = [end, end.saturating_sub(Duration::from_secs(14 * DAY_S))];
        for (family, time) in families.iter().zip(times) {
            let labels = vec![("identity", file.display().to_string())];
            assert_eq!(family.series(), [(labels, time.as_secs_f64())]);
        }
    }

    #[tokio::test]
    async fn metrics_cover_only_certificates_in_use() {
        const LIFETIME_S: u64 = 1_000;
        let dir = tempfile::tempdir().unwrap();
        let ca = TestCa::with_lifetime(LIFETIME_S);
        let certificates = &shared(&ca, "a", dir.path(), vec![]).certificates;
        certificates.dir.create().unwrap();

        // The second certificate belongs to a deleted application.
        for path in ["dc/a/gateway", "dc/a/application/old"] {
            ca.bundle(path)
                .write(&certificates.dir.file(&ca.name(path)))
                .unwrap();
        }

        let resources =
            ResourceCache::from_resources(vec![data_center("a")], vec![host("a")], vec![], vec![]);
        let families = certificates.metrics(&resources);
        let [expiry, due] = families.each_ref().map(|family| {
            let [(labels, seconds)] = family.series() else {
                panic!("{family:?}")
            };
            assert_eq!(labels, &vec![("identity", "gateway".to_owned())]);
            Duration::from_secs_f64(*seconds)
        });
        assert_eq!(expiry.saturating_sub(due).as_secs(), LIFETIME_S / 2);
    }
}
