//! A secret with one value for each version of the root key from which it is derived.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::Secret;
use crate::ids::UnitId;

/// The number of a key's version before any rotation.
pub const FIRST_VERSION: u32 = 1;

/// One version of a rotated secret: its value, the number of the root key's version from which it is derived, and
/// whether it is retired.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SecretVersion {
    /// The number of the root key's version from which this value is derived.
    pub number: u32,
    /// Whether this version is retired: it still decrypts old data, but is no longer accepted for authentication.
    #[serde(default)]
    pub is_retired: bool,
    /// The secret itself: a value derived from this version of the root key, such as a database password or a backup
    /// passphrase, or the root key's own value.
    pub value: Secret,
}

/// All versions of a secret: the active version first, then the others from newest to oldest. Empty if the secret is
/// unknown.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(transparent)]
pub struct VersionedSecret(pub Vec<SecretVersion>);

impl From<Secret> for VersionedSecret {
    /// Wraps a secret that was never rotated as a versioned secret with the single version 1.
    fn from(value: Secret) -> Self {
        Self(vec![SecretVersion {
            number: FIRST_VERSION,
            is_retired: false,
            value,
        }])
    }
}

impl VersionedSecret {
    /// Whether the secret has no version at all, which means that its value is not known.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The version that signs and encrypts. For an unknown secret, its number is 0 and its value is empty.
    pub fn active(&self) -> SecretVersion {
        self.0.first().cloned().unwrap_or_default()
    }

    /// The version with this number.
    pub fn get(&self, number: u32) -> Option<&SecretVersion> {
        self.0.iter().find(|version| version.number == number)
    }

    /// The numbers of the versions, in their order.
    pub fn numbers(&self) -> Vec<u32> {
        self.0.iter().map(|version| version.number).collect()
    }

    /// Returns the secret without its retired versions, which are no longer accepted for authentication.
    #[must_use]
    pub fn trusted(mut self) -> Self {
        self.0.retain(|version| !version.is_retired);
        self
    }

    /// Builds a new versioned secret by applying `derive` to the value of each version. The numbers, the order and the
    /// retired flags of the versions are kept.
    #[must_use]
    pub fn derive(&self, derive: &dyn Fn(&Secret) -> Secret) -> Self {
        let derived = self.0.iter().map(|version| SecretVersion {
            number: version.number,
            is_retired: version.is_retired,
            value: derive(&version.value),
        });
        Self(derived.collect())
    }

    /// The passwords to try, in order, after a server that accepts only one password has refused the active version.
    /// The active version is repeated at the end, because the server may have switched to it between two attempts.
    /// Empty if there is only one version.
    pub fn fallbacks(&self) -> Vec<SecretVersion> {
        if self.0.len() < 2 {
            return Vec::new();
        }

        let mut versions = self.0.clone();
        versions.rotate_left(1);
        versions
    }
}

/// Response to `GET /v1/keyring`: the credentials that the calling agent's host needs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct HostKeys {
    /// Identifies the versions and states of the platform secret from which these credentials are derived.
    pub stamp: String,
    /// The number of the active version of the platform secret, the root key from which database passwords and
    /// application keys are derived.
    pub secret_version: u32,
    /// Database passwords by unit and role, for the units with a replica on the host.
    pub passwords: BTreeMap<UnitId, BTreeMap<String, VersionedSecret>>,
    /// The keys of the host's applications by UID, in hexadecimal.
    pub application_keys: BTreeMap<String, VersionedSecret>,
    /// In an instance's keyring, the key that signs messages between its application's units, in hexadecimal.
    pub message_key: VersionedSecret,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_succeeds_whenever_the_server_changes_its_password() {
        for known in [[1, 2], [2, 1]] {
            let versions = known.map(|number| SecretVersion {
                number,
                ..SecretVersion::default()
            });
            let password = VersionedSecret(versions.into());
            let attempts = [vec![password.active()], password.fallbacks()].concat();

            for changed_at in 0..=attempts.len() {
                let accepted = |attempt: usize| if attempt < changed_at { 1 } else { 2 };
                let mut attempts = attempts.iter().enumerate();
                assert!(attempts.any(|(attempt, version)| version.number == accepted(attempt)));
            }
        }
    }
}
