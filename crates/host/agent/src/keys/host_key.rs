//! Renews the agent's own certificate, authenticating with the long-lived host key.
//!
//! Once the host key is pinned in the host's record, there is no other way to renew. A host that returns after its
//! certificates have expired, or after their CA was retired, therefore takes the same path as every other renewal.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dujiang_api::protocol::{AgentRenewal, RenewalRequest};
use dujiang_client::{Client, Method};
use dujiang_pki::{
    Bundle, HostKey, Identity, KeyStore, Role, SigningRequest, SpiffeId, write_ca_file,
};
use dujiang_service::clock::boottime_ms;
use dujiang_service::retry::LastError;
use dujiang_types::error::chain;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::certificates::{CHECK_INTERVAL, CertificateManager, RESPONSE_TIMEOUT, RenewalError};
use super::loaded::LoadedKeys;
use crate::assignment::{ResourceCache, wait_for_change};
use crate::options::Options;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How often the agent checks whether it has missed a key rotation, and needs a new certificate or new root keys.
const LOCKOUT_INTERVAL: Duration = Duration::from_secs(5);

/// The parts of the agent that the renewal of its certificate uses.
pub(crate) struct Renewer {
    pub(crate) options: Options,
    pub(crate) control: Client,
    pub(crate) certificates: Arc<CertificateManager>,
    pub(crate) loaded_keys: Arc<LoadedKeys>,
    /// When the last report that the leader accepted was sent, in milliseconds of `CLOCK_BOOTTIME`.
    pub(crate) leader_seen_ms: Arc<AtomicU64>,
}

impl Renewer {
    /// Keeps the agent's certificate, and the public copy of the CA, current forever.
    pub(crate) async fn run(self, mut resources: watch::Receiver<ResourceCache>) {
        match HostKey::open(&self.options.data).and_then(|key| key.public()) {
            Ok(public) => self.loaded_keys.set_host_key(public),
            Err(error) => tracing::error!(error = chain(&error), "cannot load the host key"),
        }

        let mut last_error = LastError::default();
        let mut checked_at = Instant::now();
        loop {
            let current = resources.borrow_and_update().clone();
            let mut is_due = self
                .certificates
                .is_due(self.options.identity.name(), &current);
            if !is_due && checked_at.elapsed() >= LOCKOUT_INTERVAL {
                checked_at = Instant::now();
                is_due = self.has_outdated_root_keys(&current) || self.is_locked_out().await;
            }

            if is_due {
                match self
                    .renew(&current)
                    .await
                    .map_err(|error| error.to_string())
                {
                    Ok(()) => last_error.clear(),
                    Err(reason) if last_error.is_new(&reason) => {
                        tracing::warn!(
                            reason,
                            "cannot renew the agent's certificate with the host key"
                        );
                    }
                    Err(_) => {}
                }
            }

            sleep(RETRY_INTERVAL).await;
            if !is_due {
                let until_lockout_check = LOCKOUT_INTERVAL.saturating_sub(checked_at.elapsed());
                wait_for_change(&mut resources, CHECK_INTERVAL.min(until_lockout_check)).await;
            }
        }
    }

    /// Whether the agent may be locked out because the CA of its certificate was retired: no leader has been seen for 5
    /// seconds, and a health probe gets no HTTP response at all. The agent then renews its certificate with the host key.
    async fn is_locked_out(&self) -> bool {
        let silence_ms = boottime_ms().saturating_sub(self.leader_seen_ms.load(Ordering::Relaxed));
        if Duration::from_millis(silence_ms) < LOCKOUT_INTERVAL {
            return false;
        }

        let probe = self
            .control
            .request(Method::GET, "/healthz")
            .timeout(RESPONSE_TIMEOUT);
        probe
            .send()
            .await
            .is_err_and(|error| error.status().is_none())
    }

    /// Whether the root keys on this host's disk differ from the versions that the assignment announces.
    ///
    /// The agent must then fetch the keys, because a control server that has missed a rotation of the store CA cannot
    /// read them from the store.
    fn has_outdated_root_keys(&self, resources: &ResourceCache) -> bool {
        let Ok(keys) = KeyStore::open(&self.options.data) else {
            return false;
        };

        let keys = keys.current();
        let mut stamps = resources.platform.key_stamps.iter();
        resources.synced && stamps.any(|(name, stamp)| keys.stamp(*name) != *stamp)
    }

    async fn renew(&self, resources: &ResourceCache) -> Result<(), RenewalError> {
        let options = &self.options;
        let name = options.identity.name();
        let file = options.identity_file(name);

        let host = resources.hosts.get(&options.host);
        if resources.synced && host.is_some_and(|host| host.status.host_key.is_none()) {
            return self.certificates.obtain(&[name]).await;
        }

        let key = SigningRequest::new()?;
        let AgentRenewal {
            certificate,
            sealed_keys,
        } = self.request(&Bundle::read(&file)?, &key).await?;
        let bundle =
            Bundle::from_response(&key, certificate.certificate, certificate.ca_certificate)?;
        write_ca_file(&options.data, bundle.ca_certificate())?;
        self.certificates.install(name, bundle)?;
        tracing::info!(%name, "certificate renewed");

        if let Some(sealed) = sealed_keys {
            KeyStore::open(&options.data)?.install_sealed(&sealed)?;
        }
        Ok(())
    }

    /// Asks each control server in turn to sign a new agent certificate, authenticating with the host key. The servers are
    /// verified against the CAs of the `last` bundle, to which their cross-certificates lead back.
    async fn request(
        &self,
        last: &Bundle,
        key: &SigningRequest,
    ) -> Result<AgentRenewal, RenewalError> {
        let options = &self.options;
        let name = SpiffeId::in_dc(
            options.identity.name().platform(),
            &options.dc,
            Role::HostKey,
        )
        .on(&options.host);
        let bundle = HostKey::open(&options.data)?.bundle(&name, last.ca_certificate())?;
        let failed = |error| RenewalError::Control(Box::new(error));
        let client = Client::new(&self.control.endpoints(), &Identity::from_bundle(&bundle)?)
            .map_err(failed)?;

        let body = RenewalRequest {
            request: key.pem().to_owned(),
        };
        let mut last_error = RenewalError::NoServer;
        for server in client.per_endpoint() {
            let request = server
                .request(Method::POST, "/v1/identities/agent")
                .timeout(RESPONSE_TIMEOUT);
            match request.body(&body).json().await {
                Ok(reply) => return Ok(reply),
                Err(error) => last_error = failed(error),
            }
        }

        Err(last_error)
    }
}
