//! The operations on the platform's root keys that the host service is allowed to perform.

use std::sync::Arc;

use dujiang_control_core::Cluster;
use dujiang_pki::Recipient;
use dujiang_pki::{ApplicationKeys, KeyStore, Keyring, RootKeys};
use dujiang_types::keys::KeyName;
use dujiang_types::versioned_secret::VersionedSecret;
use dujiang_types::{ObjectMeta, Scope, Secret, UnitId};
use tokio::sync::watch;

/// The capability to derive the credentials that assignments carry to hosts.
#[derive(Debug, Clone)]
pub struct AssignmentKeys(KeyStore);

impl AssignmentKeys {
    /// Creates the capability from the key store. Later rotations of `keys` take effect without creating a new value.
    pub fn new(keys: KeyStore) -> Self {
        Self(keys)
    }

    pub(crate) fn of(cluster: &Cluster) -> &Self {
        cluster.extension()
    }

    /// Returns a receiver that is notified whenever the root keys change, so that assignments can be updated with new
    /// credentials.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.0.subscribe()
    }

    pub(crate) fn current(&self) -> KeySnapshot {
        KeySnapshot(self.0.current())
    }
}

/// The root keys from which assignments derive credentials, frozen at one time so that all parts of an assignment
/// agree.
#[derive(Debug, Clone)]
pub(crate) struct KeySnapshot(Arc<RootKeys>);

impl KeySnapshot {
    /// Whether the keys have not changed between the two snapshots.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) fn stamp(&self, name: KeyName) -> String {
        self.0.stamp(name)
    }

    /// The public parts of the trusted versions of the recovery key.
    pub(crate) fn recovery_keys(&self) -> Vec<Recipient> {
        let versions = self.0.trusted(KeyName::Recovery);
        versions
            .iter()
            .map(|version| Recipient(version.public.clone()))
            .collect()
    }

    /// Returns the keyring that derives the passwords of databases and the passphrases of their backups.
    pub(crate) fn keyring(&self) -> Keyring {
        self.0.keyring()
    }

    /// Derives the keys that encrypt the secrets of `owner`.
    pub(crate) fn application_keys(&self, owner: &ObjectMeta) -> ApplicationKeys {
        ApplicationKeys::of(&self.0.secret(KeyName::PlatformSecret), owner)
    }

    /// The passwords of a volume's backups, one for each version of the platform secret.
    pub(crate) fn volume_backup_passwords(&self, volume_uid: &str) -> VersionedSecret {
        // The role's name cannot be a database role, so no host can obtain these passwords for a unit.
        let subject = UnitId::new("volumes").expect("the name is valid");
        self.keyring()
            .passwords(&subject, &format!("backup of {volume_uid}"))
    }

    /// The key that scrambles the data copied from one environment into another; `None` if that version of the platform secret
    /// is gone. With one key for all sources, the author of a policy for any source could decode all copies.
    pub(crate) fn masking_key(
        &self,
        from: &Scope,
        to: &Scope,
        secret_version: u32,
    ) -> Option<Secret> {
        let subject = UnitId::new("masking").expect("the name is valid");
        let keys = self
            .keyring()
            .passwords(&subject, &format!("copies in {to} of {from}"));
        keys.get(secret_version).map(|key| key.value.clone())
    }

    /// The secret that the servers of the object store share.
    pub(crate) fn object_store_secret(&self) -> VersionedSecret {
        self.0.secret(KeyName::ObjectStore)
    }
}
