//! The public side of root keys and host keys, and the parameters of their workflows.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ids::HostId;

/// The name of one of the platform's root keys: a certificate authority, a signing key or a secret of the whole
/// platform.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum KeyName {
    /// The certificate authority that issues the certificates of the platform's processes and operators.
    PlatformCa,
    /// The CA of etcd members and their clients.
    StoreCa,
    /// The client certificate with which the platform authenticates to Incus.
    EngineClient,
    /// The secret from which database passwords, backup passphrases and application keys are derived.
    PlatformSecret,
    /// The secret from which the credentials within the object store are derived.
    ObjectStore,
    /// The key that signs the access tokens which the platform issues for applications.
    TokenSigning,
    /// The key that signs releases, the built packages of applications.
    ReleaseSigning,
    /// The key that signs evidence, the reports of operations.
    Evidence,
    /// Opens store backups after the loss of all hosts. The platform has only its public key.
    Recovery,
}

impl KeyName {
    /// Every root key.
    pub const ALL: [Self; 9] = [
        Self::PlatformCa,
        Self::StoreCa,
        Self::EngineClient,
        Self::PlatformSecret,
        Self::ObjectStore,
        Self::TokenSigning,
        Self::ReleaseSigning,
        Self::Evidence,
        Self::Recovery,
    ];

    /// Whether this root key is a certificate authority.
    pub fn is_ca(self) -> bool {
        matches!(self, Self::PlatformCa | Self::StoreCa)
    }

    /// Whether this root key is a symmetric secret. The retired versions of such a secret are kept to decrypt old data.
    pub fn is_secret(self) -> bool {
        matches!(self, Self::PlatformSecret | Self::ObjectStore)
    }
}

impl fmt::Display for KeyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The stage of one version of a root key in a rotation, which determines whether the version is trusted and whether it
/// is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum KeyState {
    /// The key version is already trusted, but is not used yet.
    Pending,
    /// The key version is trusted and in use. Each key has exactly one such version.
    Active,
    /// A newer version has replaced this key version, which is still trusted.
    Previous,
    /// The version is no longer trusted, and only decrypts or verifies old data.
    Retired,
}

impl fmt::Display for KeyState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The public part of one version of a root key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeyVersion {
    /// The version's number, which counts from 1 and is never reused.
    pub number: u32,
    /// The version's lifecycle state.
    pub state: KeyState,
    /// When the version was generated.
    #[schema(value_type = String, format = DateTime)]
    pub created_at: Timestamp,
    /// When the version was retired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub retired_at: Option<Timestamp>,
    /// The version's certificate or public key, in PEM. For a symmetric secret, this field holds a check value. For the
    /// recovery key, it holds the recipient to which data is sealed.
    pub public: String,
    /// For a version of the platform CA, its certificate as signed by the preceding version, in PEM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cross_certificate: Option<String>,
    /// Whether the private key is in a hardware security module.
    #[serde(default)]
    pub in_hsm: bool,
    /// Whether a control host had a copy of this version, and that host has since been removed or revoked.
    #[serde(default)]
    pub exposed: bool,
}

/// The public description of one root key: its versions, its expiry, and whether it should be rotated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeyView {
    /// The root key's name.
    pub name: KeyName,
    /// All versions, oldest first.
    pub versions: Vec<KeyVersion>,
    /// A digest of which versions are active and trusted.
    pub stamp: String,
    /// When the certificate of a CA's active version expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub expires_at: Option<Timestamp>,
    /// The reason why the key should be rotated now, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation_due: Option<RotationReason>,
}

/// Why a key should be rotated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum RotationReason {
    /// A removed or revoked host had a version that is still trusted.
    Exposed,
    /// A rotation has ended with several versions still trusted.
    Unfinished,
    /// The CA's certificate expires within a year.
    Expiring,
    /// The key should be rotated because the platform's settings ask for a different signature algorithm than the key
    /// has.
    Algorithm,
}

impl fmt::Display for RotationReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The public parts of all root keys, and any unfinished rotation, as `GET /v1/keys` returns them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeyList {
    /// Every root key.
    pub items: Vec<KeyView>,
    /// The control hosts that hold the root keys, and so receive each new version of a key.
    pub holders: BTreeSet<HostId>,
    /// The operation of the key rotation that is still unfinished, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation: Option<String>,
}

/// An X25519 public key in hexadecimal, to which data can be sealed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(transparent)]
#[schema(as = SealingRecipient)]
pub struct Recipient(pub String);

/// The public part of a host's long-lived key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HostPublicKey {
    /// SHA-256 of the Ed25519 public key with which the host requests its agent's certificate, in hexadecimal.
    pub fingerprint: String,
    /// The public key to which root keys are sealed, if the host is a control host.
    pub recipient: Recipient,
}

/// The part of an agent's report that concerns keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct KeyReport {
    /// The host's public key; omitted if the host's status already has the same key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_key: Option<HostPublicKey>,
    /// On a control host, the last change that its copy of the root keys contains.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub root_keys: Option<String>,
    /// For each root key, the digest of the active and trusted versions that all processes of the host have loaded. The
    /// control plane compares this digest with the assigned one during a rotation.
    #[schema(value_type = BTreeMap<String, String>)]
    pub loaded: BTreeMap<KeyName, String>,
    /// Why the host has not loaded the assigned stamps, or cannot use its root keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
}

/// An operation that replaces root keys by new versions. The old and the new versions are both trusted for a time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RotateKeys {
    /// The root keys that are replaced by new versions.
    pub keys: BTreeSet<KeyName>,
    /// Hosts that are off, and for which the rotation does not wait. They catch up when they return.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub without: BTreeSet<HostId>,
    /// Seconds for which the old versions stay trusted after the platform has stopped using them.
    #[serde(default = "default_overlap_s")]
    pub overlap_s: u32,
    /// The public key of the new recovery key; required if `keys` contains `recovery`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub recovery_key: Option<Recipient>,
}

/// The default time for which old key versions stay trusted, in seconds. The requester's CLI needs this time to renew
/// its certificate.
fn default_overlap_s() -> u32 {
    5
}

/// Revokes a host's key, so that the host obtains no more certificates or keys until it joins again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RevokeHostKey {
    /// The host whose key is revoked.
    pub host: HostId,
}

/// The holders whose certificates every process refuses, although the certificates have not expired.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RevokedHolders {
    /// The hosts that were removed from the platform.
    pub hosts: BTreeSet<HostId>,
    /// For each user whose access has ended, the time before which the user's operator certificates are void.
    pub operators: BTreeMap<String, Timestamp>,
    /// The serial numbers of the certificates that such users have got for databases, or for a local run of an application.
    pub serial_numbers: BTreeSet<u64>,
}
