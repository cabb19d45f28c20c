//! Carries changes of the root keys from the leader to the other control hosts, through one store record.
//!
//! 1. The leader seals (encrypts) the changed keys to the host key of each control host, and commits the record.
//! 2. Each server opens the record with its own host key, and installs the root keys locally. A newer local copy wins
//!    over the record, for example after a restore of the store.
//!
//! The record is never encrypted under an older root key, so neither the store nor the disk of a removed host is enough
//! to open the record.
//!
//! For example, the control host in guiyang-1 is stolen, and its host key is revoked at 09:00. At 09:10 a rotation adds
//! a new platform secret. The record is sealed only to the control hosts in chengdu-1 and chengdu-2, so the stolen host
//! cannot read the new secret.

use std::collections::BTreeSet;

use data_encoding::BASE64;
use dujiang_api::Kind as _;
use dujiang_api::host::HostSpec;
use dujiang_api::settings::SettingsSpec;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::{REVOKED_HOST_KEYS, ROOT_KEYS_KEY, Record, transaction};
use dujiang_control_core::codec::{self, Stored};
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::keys::{is_revoked_here, recipients};
use dujiang_pki::{IssuancePolicy, RootKeys, seal};
use dujiang_store::Txn;
use dujiang_types::keys::Recipient;
use dujiang_types::{Code, Revision};
use serde::{Deserialize, Serialize};

use super::custody::KeyCustody;
use crate::host_keys::RevokedHostKey;

/// The store record with the root keys, sealed to the control hosts. The record does not exist until the keys first
/// change, because a host receives the keys when it joins.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SealedKeys {
    /// The identifier of the sealed root keys, by which a server tells without decrypting whether it already has those
    /// keys. See [`RootKeys::id`].
    id: String,
    recipients: BTreeSet<Recipient>,
    /// The encrypted root keys, in base64.
    sealed: String,
}

fn stored(cluster: &Cluster) -> ApiResult<Option<Stored<SealedKeys>>> {
    let cache = cluster.unguarded_snapshot();
    Ok(cache
        .record(ROOT_KEYS_KEY)
        .map(|record| codec::decode(&record.entry))
        .transpose()?)
}

/// Returns the sealed root keys from the store record, if the record exists. They are sent to a control host whose
/// outdated keys no longer let it reach the store.
pub(crate) fn sealed_keys(cluster: &Cluster) -> ApiResult<Option<String>> {
    Ok(stored(cluster)?.map(|record| record.value.sealed))
}

/// Installs the root keys from the cached store record on this server, unless the server already has them. Returns the
/// record's revision, or 0 if there is no record.
pub(crate) async fn synchronize(cluster: &Cluster) -> ApiResult<Revision> {
    let Some(Stored { value, revision }) = stored(cluster)? else {
        return Ok(Revision(0));
    };

    if !KeyCustody::of(cluster).keys.current().contains(&value.id) {
        let keys = KeyCustody::of(cluster).keys.clone();
        let installed = KeyCustody::of(cluster)
            .workers
            .spawn_blocking(move || keys.install_sealed(&value.sealed))
            .await;
        installed
            .map_err(ApiError::internal)?
            .map_err(ApiError::internal)?;
    }

    Ok(revision)
}

/// A pending change of the root keys. The change takes effect when its transaction has committed.
pub(super) struct KeyChange {
    pub(super) keys: RootKeys,
    revision: Revision,
}

impl KeyChange {
    /// Starts a change from the newest root keys, with all host key revocations and certificate settings applied. A
    /// concurrent revocation conflicts with the change.
    pub(super) async fn begin(cluster: &Cluster) -> ApiResult<Self> {
        let prefix = format!("{REVOKED_HOST_KEYS}/");
        let revocations = cluster.store().list(&prefix).await?;
        let revision = synchronize(cluster).await?;

        let mut keys = RootKeys::clone(&KeyCustody::of(cluster).keys.current());
        for entry in &revocations.entries {
            let revoked = codec::decode::<RevokedHostKey>(entry)?.value;
            keys.revoke_host_key(&entry.key[prefix.len()..], revoked.is_control_host);
        }

        let cache = cluster.unguarded_snapshot();
        if let Some(settings) = cache
            .settings_record()
            .and_then(Record::object::<SettingsSpec>)
        {
            keys.set_policy(IssuancePolicy {
                lifetime_s: settings.spec.certificates.lifetime_s,
            });
        }

        Ok(Self { keys, revision })
    }

    /// Returns the transaction that writes the changed root keys to the store, sealed to the current control hosts. The
    /// transaction is empty if the stored record is already current.
    pub(super) fn txn(&self, cluster: &Cluster) -> ApiResult<Txn> {
        let is_current = match stored(cluster)? {
            Some(Stored { value, .. }) => {
                value.id == self.keys.id() && value.recipients == recipients(cluster)
            }
            None => self.keys.generation == 1,
        };
        if is_current {
            return Ok(Txn::new());
        }

        if is_revoked_here(cluster) {
            let detail = "the host key of the leading control server is revoked; stop the agent of that host";
            return Err(ApiError::new(Code::Rejected, detail));
        }

        let recipients = recipients(cluster);
        let listed: Vec<Recipient> = recipients.iter().cloned().collect();
        let sealed = seal(&listed, self.keys.export().0.as_bytes()).map_err(ApiError::internal)?;
        let record = SealedKeys {
            id: self.keys.id().to_owned(),
            recipients,
            sealed: BASE64.encode(&sealed),
        };

        Ok(Txn::new()
            .check(ROOT_KEYS_KEY, self.revision)
            .put(ROOT_KEYS_KEY, codec::encode(&record)?))
    }
}

/// The controller that installs changed root keys from the store record. It runs on every server.
pub(crate) struct Follower;

impl Controller for Follower {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        if event.affects(&[ROOT_KEYS_KEY]) {
            queue.add(SINGLETON);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        synchronize(cluster).await?;
        Ok(Action::Done)
    }
}

/// The controller that keeps the store's record of the root keys sealed to exactly the current control hosts.
pub(crate) struct Publisher;

impl Controller for Publisher {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        let is_control_host = event.versions::<HostSpec>().any(|host| host.spec.control);
        if is_control_host
            || event.affects(&[ROOT_KEYS_KEY, REVOKED_HOST_KEYS, SettingsSpec::PLURAL])
        {
            queue.add(SINGLETON);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        transaction(|| publish(cluster)).await
    }
}

async fn publish(cluster: &Cluster) -> ApiResult<Action> {
    let txn = KeyChange::begin(cluster).await?.txn(cluster)?;
    if !txn.writes.is_empty() {
        cluster.commit(txn).await?;
    }
    Ok(Action::Done)
}
