//! The long-lived keys of hosts: which are pinned, which are revoked, and why a host obtains no certificates.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use dujiang_api::host::{Host, HostPhase, HostSpec};
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::keys::{is_host_key_revoked, revocation_key};
use dujiang_control_core::{Cluster, codec};
use dujiang_pki::{Fingerprint, HostKeyCheck, SpiffeId, seal};
use dujiang_service::lock;
use dujiang_store::Txn;
use dujiang_types::keys::HostPublicKey;
use dujiang_types::{Code, HostId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

const FINGERPRINT_DIGITS: usize = 64;
/// How long a host's last attempt to present its host key counts as recent, in milliseconds. A running agent that is
/// locked out presents its key every few seconds.
const ATTEMPT_AGE_MAX_MS: u64 = 60_000;

/// The record of a revoked host key, under its fingerprint.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RevokedHostKey {
    pub(crate) host: String,
    pub(crate) is_control_host: bool,
    /// When the key was revoked. Absent in the records of 0.2 and earlier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) at: Option<Timestamp>,
}

/// Adds a write to `txn` that revokes the host's key, so that the key no longer obtains certificates. Returns `txn`
/// unchanged if the host has no key.
pub(crate) fn revoke(txn: Txn, host: &Host, now: Timestamp) -> ApiResult<Txn> {
    let Some(key) = &host.status.host_key else {
        return Ok(txn);
    };

    let record = RevokedHostKey {
        host: host.id().to_owned(),
        is_control_host: host.spec.control,
        at: Some(now),
    };
    Ok(txn.put(revocation_key(&key.fingerprint), codec::encode(&record)?))
}

/// Fails with the remedy if the host's key is revoked.
pub(crate) fn check_not_revoked(cluster: &Cluster, host: &Host) -> ApiResult<()> {
    match &host.status.host_key {
        Some(key) if is_host_key_revoked(cluster, &key.fingerprint) => Err(ApiError::new(
            Code::Forbidden,
            format!(
                "the host key of {} is revoked; {}",
                host.name(),
                rejoin(host)
            ),
        )),
        _ => Ok(()),
    }
}

fn rejoin(host: &Host) -> String {
    format!(
        "stop its agent and join again with `dujiang token create --host {}`",
        host.name()
    )
}

/// Rejects a malformed host public key. One malformed key would prevent the root keys from being sealed for any host.
pub(crate) fn validate(key: &HostPublicKey) -> ApiResult<()> {
    let fingerprint = &key.fingerprint;
    if fingerprint.len() != FINGERPRINT_DIGITS
        || !fingerprint.bytes().all(|digit| digit.is_ascii_hexdigit())
    {
        return Err(ApiError::invalid(format!(
            "host_key.fingerprint: expected {FINGERPRINT_DIGITS} hexadecimal digits"
        )));
    }

    seal(std::slice::from_ref(&key.recipient), &[])
        .map(drop)
        .map_err(|error| ApiError::invalid(format!("host_key.recipient: {error}")))
}

/// For each host, the last time a client claimed to be that host, and whether the client had the host's pinned key.
#[derive(Debug, Clone, Default)]
pub(crate) struct Attempts(Arc<Mutex<BTreeMap<HostId, (Instant, bool)>>>);

/// The TLS check that lets pinned host keys connect to the API listener. Revoked keys may connect too, so that their
/// hosts learn why they are refused.
#[derive(Debug)]
pub(crate) struct PinnedKeys(pub(crate) Arc<Cluster>);

impl HostKeyCheck for PinnedKeys {
    fn is_pinned(&self, name: &SpiffeId, key: Fingerprint) -> bool {
        let cache = self.0.unguarded_snapshot();
        let Some((id, host)) = name.host().and_then(|id| Some((id, cache.hosts.get(id)?))) else {
            return false;
        };

        let is_pinned = has_key(host, key);
        lock(&self.0.extension::<Attempts>().0)
            .insert(id.clone(), (self.0.clock.instant(), is_pinned));
        is_pinned
    }
}

/// Whether `key` is the fingerprint of the host's pinned key, which is the host key recorded in the host's status.
/// False if no key is recorded.
pub(crate) fn has_key(host: &Host, key: Fingerprint) -> bool {
    host.status
        .host_key
        .as_ref()
        .is_some_and(|pinned| pinned.fingerprint == key.to_string())
}

/// Returns the reason why a host obtains no certificates, with the remedy, or `None` if no problem is known. `age_ms`
/// is the age of the host's last report.
pub(crate) fn problem(
    cluster: &Cluster,
    id: &HostId,
    host: &Host,
    age_ms: Option<u64>,
) -> Option<String> {
    if let Err(error) = check_not_revoked(cluster, host) {
        return Some(error.0.detail);
    }

    let attempt = lock(&cluster.extension::<Attempts>().0).get(id).copied();
    let had_pinned_key = attempt
        .filter(|(at, _)| cluster.age_ms(*at) <= ATTEMPT_AGE_MAX_MS)
        .map(|(_, is_pinned)| is_pinned);
    let is_silent = age_ms.unwrap_or(cluster.now_ms()) > ATTEMPT_AGE_MAX_MS;

    match (&host.status.host_key, had_pinned_key) {
        (Some(_), Some(false)) => Some(format!(
            "{id} presents another host key than it has joined with; {}",
            rejoin(host)
        )),
        (None, Some(false)) if is_silent => Some(format!(
            "the store has no host key of {id}; {}",
            rejoin(host)
        )),
        (Some(_), None) if is_silent && host.status.phase != HostPhase::Drained => Some(format!(
            "{id} neither reports nor presents its host key; check its power, its network and its clock"
        )),
        _ => None,
    }
}

/// The controller that pins the key reported by a host that has no pinned key yet. This is needed for the first host,
/// which is installed without a join token.
pub(crate) struct KeyPinning;

impl KeyPinning {
    fn unpinned_key(cluster: &Cluster, id: &HostId) -> Option<HostPublicKey> {
        if cluster
            .unguarded_snapshot()
            .hosts
            .get(id)?
            .status
            .host_key
            .is_some()
        {
            return None;
        }
        cluster
            .observed()
            .agents
            .get(id)?
            .report
            .keys
            .host_key
            .clone()
    }
}

impl Controller for KeyPinning {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if let Event::AgentReport(id) = event
            && Self::unpinned_key(cluster, id).is_some()
        {
            queue.add(id.as_str());
        }
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        let key = HostId::new(id)
            .ok()
            .and_then(|id| Self::unpinned_key(cluster, &id));
        let Some(key) = key else {
            return Ok(Action::Done);
        };
        validate(&key)?;

        let mut host = cluster.require::<HostSpec>(id).await?;
        host.status.host_key.get_or_insert(key);
        host.status.joined_at.get_or_insert(cluster.now());
        cluster.save(host).await?;

        tracing::info!(host = id, "host key pinned");
        Ok(Action::Done)
    }
}
