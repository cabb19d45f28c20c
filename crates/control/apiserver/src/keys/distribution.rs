//! Carries changes of the root keys from the leader to the other control hosts, through one store record.
//!
//! The record is sealed to the key of each control host, and never under an older root key: neither the store nor the disk of
//! a removed host opens it. Each server installs it locally. The local copy wins if it is newer, as after a store restore.

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::BASE64;
use dujiang_api::Kind as _;
use dujiang_api::config::SettingsSpec;
use dujiang_api::host::HostSpec;
use dujiang_cache::{REVOKED_HOST_KEYS, ROOT_KEYS_KEY, Record, transaction};
use dujiang_cluster::Cluster;
use dujiang_cluster::codec::{self, Stored};
use dujiang_cluster::controller::{Action, Controller, Event, Queue, SINGLETON};
use dujiang_pki::{IssuancePolicy, RootKeys, seal};
use dujiang_store::Txn;
use dujiang_types::keys::{KeyName, Recipient};
use dujiang_types::{Code, HostId, Revision};
use serde::{Deserialize, Serialize};

use crate::error::{ApiError, ApiResult};
use crate::host_keys::{self, RevokedHostKey};
use crate::state::App;

/// The store record. There is none until the keys first change, because a host receives them when it joins.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SealedKeys {
    /// See [`RootKeys::id`].
    id: String,
    recipients: BTreeSet<Recipient>,
    /// In base64.
    sealed: String,
}

fn stored(app: &App) -> ApiResult<Option<Stored<SealedKeys>>> {
    let cache = app.cache();
    Ok(cache
        .record(ROOT_KEYS_KEY)
        .map(|record| codec::decode(&record.entry))
        .transpose()?)
}

/// The content of the record, for a control host that cannot reach the store with its outdated keys.
pub(crate) fn sealed_keys(app: &App) -> ApiResult<Option<String>> {
    Ok(stored(app)?.map(|record| record.value.sealed))
}

/// Installs the cached record locally, and returns its revision.
pub(crate) async fn synchronize(app: &App) -> ApiResult<Revision> {
    let Some(Stored { value, revision }) = stored(app)? else {
        return Ok(Revision(0));
    };

    if !app.trust.keys.current().contains(&value.id) {
        let keys = app.trust.keys.clone();
        let installed = app
            .workers
            .spawn_blocking(move || keys.install_sealed(&value.sealed))
            .await;
        installed
            .map_err(ApiError::internal)?
            .map_err(ApiError::internal)?;
    }

    Ok(revision)
}

/// The control hosts that receive new versions.
pub(super) fn holders(app: &App) -> BTreeMap<HostId, Recipient> {
    let cache = app.cache();
    let mut holders = BTreeMap::new();
    for (id, host) in &cache.hosts {
        if host.spec.control
            && let Some(key) = &host.status.host_key
            && !host_keys::is_revoked(app, &key.fingerprint)
        {
            holders.insert(id.clone(), key.recipient.clone());
        }
    }

    holders
}

/// Whether this server's own host is no longer trusted.
fn is_revoked_here(app: &App) -> bool {
    let fingerprint = app.trust.keys.host_key().fingerprint();
    fingerprint.is_ok_and(|fingerprint| host_keys::is_revoked(app, &fingerprint))
}

/// The holders, and this server, which on an embedded store belongs to no host.
fn recipients(app: &App) -> BTreeSet<Recipient> {
    let mut recipients: BTreeSet<Recipient> = holders(app).into_values().collect();
    if !is_revoked_here(app) {
        recipients.insert(app.trust.keys.host_key().sealing_key().recipient());
    }

    recipients
}

/// Who may open a store backup: the control hosts, and the holder of the recovery key.
///
/// A pending recovery key replaces the active one at once, because a backup also contains the other pending keys. For the same
/// reason, call this after the keys for the backup were exported.
pub fn backup_recipients(app: &App) -> Vec<Recipient> {
    let keys = app.trust.keys.current();
    let newest = keys
        .trusted(KeyName::Recovery)
        .into_iter()
        .max_by_key(|version| version.number);

    let mut recipients = recipients(app);
    recipients.extend(newest.map(|version| Recipient(version.public.clone())));
    recipients.into_iter().collect()
}

/// A change of the root keys. It takes effect when its transaction has committed.
pub(super) struct KeyChange {
    pub(super) keys: RootKeys,
    revision: Revision,
}

impl KeyChange {
    /// Starts from the newest keys, with all revocations and settings applied. A concurrent revocation conflicts with it.
    pub(super) async fn begin(app: &App) -> ApiResult<Self> {
        let prefix = format!("{REVOKED_HOST_KEYS}/");
        let revocations = app.store().list(&prefix).await?;
        let revision = synchronize(app).await?;

        let mut keys = RootKeys::clone(&app.trust.keys.current());
        for entry in &revocations.entries {
            let revoked = codec::decode::<RevokedHostKey>(entry)?.value;
            keys.revoke_host_key(&entry.key[prefix.len()..], revoked.is_control_host);
        }

        let cache = app.cache();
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

    /// The write of the record; empty if that is current.
    pub(super) fn txn(&self, app: &App) -> ApiResult<Txn> {
        let is_current = match stored(app)? {
            Some(Stored { value, .. }) => {
                value.id == self.keys.id() && value.recipients == recipients(app)
            }
            None => self.keys.generation == 1,
        };
        if is_current {
            return Ok(Txn::new());
        }

        if is_revoked_here(app) {
            let detail = "the host key of the leading control server is revoked; stop the agent of that host";
            return Err(ApiError::new(Code::Rejected, detail));
        }

        let recipients = recipients(app);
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

/// Keeps each server's copy current.
pub(crate) struct Follower(pub(crate) App);

impl Controller for Follower {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        if event.affects(&[ROOT_KEYS_KEY]) {
            queue.add(SINGLETON);
        }
    }

    async fn reconcile(&self, _: &Cluster, _: &str) -> ApiResult<Action> {
        synchronize(&self.0).await?;
        Ok(Action::Done)
    }
}

/// Keeps the record sealed to exactly the current control hosts.
pub(crate) struct Publisher(pub(crate) App);

impl Controller for Publisher {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        let is_control_host = event.versions::<HostSpec>().any(|host| host.spec.control);
        if is_control_host
            || event.affects(&[ROOT_KEYS_KEY, REVOKED_HOST_KEYS, SettingsSpec::PLURAL])
        {
            queue.add(SINGLETON);
        }
    }

    async fn reconcile(&self, _: &Cluster, _: &str) -> ApiResult<Action> {
        transaction(|| publish(&self.0)).await
    }
}

async fn publish(app: &App) -> ApiResult<Action> {
    let txn = KeyChange::begin(app).await?.txn(app)?;
    if !txn.writes.is_empty() {
        app.commit(txn).await?;
    }
    Ok(Action::Done)
}
