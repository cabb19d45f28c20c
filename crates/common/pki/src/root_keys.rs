//! All versions of all root keys, and the transitions between their states.
//!
//! A key cannot be replaced on all hosts at the same instant. A rotation therefore takes three steps, during which two
//! versions are trusted:
//!
//! 1. [`RootKeys::add`] creates a *pending* version, which is trusted but not yet used.
//! 2. [`RootKeys::activate`] makes the pending version *active*. The former version becomes *previous*, and is still
//!    trusted.
//! 3. [`RootKeys::retire`] ends the trust in the previous versions.
//!
//! For example, version 2 of the platform CA is added at 09:00, and the hosts in chengdu-1, chengdu-2 and guiyang-1
//! learn to trust it. After its activation at 09:10, a new certificate in chengdu-1 comes from version 2, while
//! guiyang-1 may still present a certificate from version 1. Both are accepted until version 1 is retired at 09:20.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use data_encoding::HEXLOWER;
use dujiang_types::keys::{KeyName, KeyState, KeyVersion, Recipient};
use dujiang_types::{PlatformId, Secret};
use jiff::Timestamp;
use rcgen::KeyPair;
use serde::{Deserialize, Serialize};

use crate::ca::{CaVersion, CertificateAuthority, IssuancePolicy, ca_params};
use crate::ca_key::CaKey;
use crate::crypto::{Fingerprint, new_key_pair, random_key, stamp};
use crate::engine::EngineIdentity;
use crate::error::Error;
use crate::hsm::{Hsm, HsmAlgorithm};
use crate::pem;

/// The length limit of the chain of cross-certificates, which is the number of rotations of the platform CA that a
/// client can miss. rustls follows at most six intermediate certificates.
const CROSS_CERTIFICATES_MAX: usize = 5;

/// The public and private parts of a newly generated root key version, before the version is added to the root keys.
#[derive(Debug, Clone, Default)]
pub struct KeyMaterial {
    /// The version's public part: a certificate, a public key, or the check value of a symmetric secret. See
    /// [`KeyVersion::public`].
    pub public: String,
    /// The version's secret part: a symmetric secret, a private key, or the key's label in the HSM. See
    /// [`RootKeys::private`].
    pub private: Secret,
    /// Whether the private key is kept in a hardware security module. See [`KeyVersion::in_hsm`].
    pub in_hsm: bool,
    /// For a new version of the platform CA, its certificate signed by the previous version, so that clients that know
    /// only that version can trust it. See [`KeyVersion::cross_certificate`].
    pub cross_certificate: Option<String>,
}

impl KeyMaterial {
    /// Creates a root key version from its public and private parts, for a key that is not in a hardware security
    /// module.
    pub fn new(public: String, private: String) -> Self {
        Self {
            public,
            private: Secret(private),
            ..Self::default()
        }
    }

    /// Creates a root key version from a symmetric secret. Its public part is a digest that identifies the secret
    /// without revealing it.
    pub fn of_secret(secret: String) -> Self {
        let check_value = Fingerprint::of(format!("check value/{secret}").as_bytes());
        Self::new(check_value.to_string(), secret)
    }

    /// Creates a version of the recovery key, which decrypts backups of the control store, from its public key alone.
    /// The private key stays with the operator.
    pub fn of_recipient(recipient: Recipient) -> Self {
        Self::new(recipient.0, String::new())
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct RootKey {
    versions: Vec<KeyVersion>,
    /// The private part of each version, by version number.
    private: BTreeMap<u32, Secret>,
}

/// All versions of a platform's root keys, such as its CAs, signing keys and secrets, including their private parts.
/// Each key has exactly one active version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootKeys {
    /// The platform that these root keys belong to.
    pub platform: PlatformId,
    /// A counter that increases with every change of the root keys.
    pub generation: u64,
    /// Whether the platform was founded with the platform secret of an earlier platform, whose backups it can therefore
    /// read.
    #[serde(default, rename = "is_rebuilt")]
    pub is_restored: bool,
    /// A random ID for each change, oldest first. Unlike the generation, the history distinguishes a newer copy of the
    /// keys from a copy that has diverged.
    history: Vec<String>,
    policy: IssuancePolicy,
    keys: BTreeMap<KeyName, RootKey>,
    /// The fingerprints of revoked host keys. They are stored with the root keys so that a restore of the control store
    /// does not reinstate a revoked key.
    revoked_host_keys: BTreeSet<String>,
}

impl RootKeys {
    /// Generates the root keys of a new platform, with the first version of every key active. `recovery` is the public
    /// part of the operator's recovery key.
    pub(crate) fn found(
        platform: &PlatformId,
        policy: IssuancePolicy,
        recovery: &Recipient,
        hsm: &Arc<Hsm>,
    ) -> Result<Self, Error> {
        let mut keys = Self {
            platform: platform.clone(),
            generation: 0,
            is_restored: false,
            history: Vec::new(),
            policy,
            keys: BTreeMap::new(),
            revoked_host_keys: BTreeSet::new(),
        };
        for name in KeyName::ALL {
            let material = match name {
                KeyName::Recovery => KeyMaterial::of_recipient(recovery.clone()),
                _ => keys.generate(name, hsm)?,
            };
            keys.add(name, material, Timestamp::now());
            keys.activate(name);
        }

        keys.history.truncate(1);
        keys.generation = 1;
        Ok(keys)
    }

    /// Parses root keys from the JSON that [`Self::export`] writes. Fails if the text is malformed, or a key has no
    /// active version.
    pub fn parse(text: &Secret) -> Result<Self, Error> {
        // The parser's message could quote a key.
        let keys: Self = serde_json::from_str(&text.0).map_err(|error| {
            Error::Invalid(format!(
                "the root keys are malformed at column {}",
                error.column()
            ))
        })?;

        for name in KeyName::ALL {
            let active = keys.in_state(name, KeyState::Active);
            if active
                .and_then(|version| keys.private(name, version.number))
                .is_none()
            {
                return Err(Error::Invalid(format!(
                    "the root key {name} has no active version"
                )));
            }
        }

        Ok(keys)
    }

    /// Serializes all root keys as JSON, including the private keys.
    pub fn export(&self) -> Secret {
        Secret(serde_json::to_string(self).expect("root keys serialize to JSON"))
    }

    /// The random ID of the last change to the root keys. Two copies with the same ID are in the same state.
    pub fn id(&self) -> &str {
        self.history.last().map_or("", String::as_str)
    }

    /// Whether this copy of the keys includes the change `id`. If so, it is at least as new as any copy whose last
    /// change is `id`.
    pub fn contains(&self, id: &str) -> bool {
        self.history.iter().any(|change| change == id)
    }

    /// The policy that sets the default lifetime of the certificates that the platform's CAs issue.
    pub fn policy(&self) -> IssuancePolicy {
        self.policy
    }

    /// All versions of a key, oldest first.
    pub fn versions(&self, name: KeyName) -> &[KeyVersion] {
        self.keys
            .get(&name)
            .map_or_default(|key| key.versions.as_slice())
    }

    /// The versions of a key that are not retired, with the active version first.
    pub fn trusted(&self, name: KeyName) -> Vec<&KeyVersion> {
        let mut trusted = Vec::from_iter(self.versions(name));
        trusted.retain(|version| version.state != KeyState::Retired);
        trusted.sort_by_key(|version| version.state != KeyState::Active);
        trusted
    }

    /// The version of the root key `name` that currently signs or encrypts. Every root key has exactly one.
    pub fn active(&self, name: KeyName) -> &KeyVersion {
        self.in_state(name, KeyState::Active)
            .expect("every key has an active version")
    }

    /// The private part of a key version: a symmetric secret in hexadecimal, a PKCS #8 key in PEM, or a label in the
    /// HSM. After a version is retired, only symmetric secrets keep their private part.
    pub fn private(&self, name: KeyName, number: u32) -> Option<&Secret> {
        self.keys.get(&name)?.private.get(&number)
    }

    /// The secret part of the active version of the root key `name`, in the form that [`Self::private`] describes.
    pub fn active_private(&self, name: KeyName) -> &Secret {
        self.private(name, self.active(name).number)
            .expect("only retired versions lack their private key")
    }

    /// A short digest of which versions of the root key `name` are active and trusted. Comparing stamps shows whether a
    /// host has caught up with a rotation. For a CA, it equals the stamp of the bundles that it issues.
    pub fn stamp(&self, name: KeyName) -> String {
        let public: String = self
            .trusted(name)
            .iter()
            .map(|version| version.public.as_str())
            .collect();
        stamp(&public)
    }

    /// Whether the host key with this fingerprint is revoked.
    pub fn is_revoked(&self, fingerprint: &str) -> bool {
        self.revoked_host_keys.contains(fingerprint)
    }

    /// Returns version `number` of the client certificate and key with which the platform authenticates to engines such
    /// as Incus. `None` if that version is retired or does not exist.
    pub fn engine_identity(&self, number: u32) -> Option<EngineIdentity> {
        let pem = self.private(KeyName::EngineClient, number)?.0.clone();
        Some(EngineIdentity { pem })
    }

    /// Starts a rotation of the root key `name` by adding a pending version, which is trusted but not yet used. Any
    /// version that was already pending is retired.
    pub fn add(&mut self, name: KeyName, material: KeyMaterial, now: Timestamp) {
        self.cancel(name);

        let number = self.next_number(name);
        let key = self.keys.entry(name).or_default();
        key.private.insert(number, material.private);
        key.versions.push(KeyVersion {
            number,
            state: KeyState::Pending,
            created_at: now,
            retired_at: None,
            public: material.public,
            cross_certificate: material.cross_certificate,
            in_hsm: material.in_hsm,
            exposed: false,
        });
        self.record_change();
    }

    /// Cancels a rotation of the root key `name` by retiring its pending version. Does nothing if no version is
    /// pending.
    pub fn cancel(&mut self, name: KeyName) {
        self.transition(name, KeyState::Pending, KeyState::Retired);
    }

    /// Activates the pending version of a key, and marks the formerly active version as previous. Does nothing if no
    /// version is pending.
    pub fn activate(&mut self, name: KeyName) {
        if self.in_state(name, KeyState::Pending).is_some() {
            self.transition(name, KeyState::Active, KeyState::Previous);
            self.transition(name, KeyState::Pending, KeyState::Active);
        }
    }

    /// Completes a rotation of the root key `name` by ending the trust in its formerly active versions. Their private
    /// keys are deleted, except for symmetric secrets.
    pub fn retire(&mut self, name: KeyName) {
        self.transition(name, KeyState::Previous, KeyState::Retired);
    }

    /// Replaces all versions of the root key `name` with the versions in `other`, the root keys of another platform,
    /// for example to read that platform's backups. Taking over the platform secret marks these keys as restored. The
    /// replaced key must never have been used.
    pub fn adopt(&mut self, name: KeyName, other: &Self) {
        self.keys
            .extend(other.keys.get(&name).map(|key| (name, key.clone())));
        self.is_restored |= name == KeyName::PlatformSecret;
        self.record_change();
    }

    /// Sets the default lifetime of the certificates that the platform's CAs issue. A different policy counts as a
    /// change of the root keys.
    pub fn set_policy(&mut self, policy: IssuancePolicy) {
        if std::mem::replace(&mut self.policy, policy) != policy {
            self.record_change();
        }
    }

    /// Revokes a host key. If the host is a control host, every root key version that was stored on its disk is also
    /// marked as exposed.
    pub fn revoke_host_key(&mut self, fingerprint: &str, is_control_host: bool) {
        if !self.revoked_host_keys.insert(fingerprint.to_owned()) {
            return;
        }

        for (name, key) in &mut self.keys {
            for version in &mut key.versions {
                // Only the first recovery key is generated on a host.
                let was_on_disk =
                    !version.in_hsm && (*name != KeyName::Recovery || version.number == 1);
                version.exposed |= is_control_host && was_on_disk;
            }
        }
        self.record_change();
    }

    /// Generates the next version of a key. The CAs and the evidence key are generated in the HSM if one is configured.
    /// Once such a key is in an HSM, all its later versions must be too.
    pub(crate) fn generate(&self, name: KeyName, hsm: &Arc<Hsm>) -> Result<KeyMaterial, Error> {
        let in_hsm = hsm.is_configured()
            || self
                .in_state(name, KeyState::Active)
                .is_some_and(|active| active.in_hsm);
        // A repeated attempt must not reuse the label.
        let label = in_hsm.then(|| {
            format!(
                "{}-{name}-{}-{}",
                self.platform,
                self.next_number(name),
                random_id()
            )
        });

        match (name, label) {
            (KeyName::PlatformCa | KeyName::StoreCa, label) => self.generate_ca(name, hsm, label),
            (KeyName::EngineClient, _) => {
                let identity = EngineIdentity::generate()?;
                Ok(KeyMaterial::new(
                    identity.certificate().to_owned(),
                    identity.pem,
                ))
            }
            (KeyName::PlatformSecret | KeyName::ObjectStore, _) => {
                Ok(KeyMaterial::of_secret(HEXLOWER.encode(&random_key())))
            }
            (KeyName::TokenSigning | KeyName::ReleaseSigning, _) => {
                let key = new_key_pair()?;
                Ok(KeyMaterial::new(key.public_key_pem(), key.serialize_pem()))
            }
            (KeyName::Evidence, Some(label)) => {
                let public = pem::ed25519_public_key(&hsm.generate(HsmAlgorithm::Ed25519, &label)?);
                Ok(KeyMaterial {
                    in_hsm,
                    ..KeyMaterial::new(public, label)
                })
            }
            (KeyName::Evidence, None) => {
                let private = pem::ed25519_private_key(&random_key());
                Ok(KeyMaterial::new(
                    KeyPair::from_pem(&private)?.public_key_pem(),
                    private,
                ))
            }
            (KeyName::Recovery, _) => Err(Error::Invalid(
                "a recovery key is generated by the operator who keeps it".to_owned(),
            )),
        }
    }

    fn generate_ca(
        &self,
        name: KeyName,
        hsm: &Arc<Hsm>,
        label: Option<String>,
    ) -> Result<KeyMaterial, Error> {
        let key = match label {
            Some(label) => CaKey::Hsm {
                public: hsm.generate(HsmAlgorithm::EcdsaP256, &label)?,
                hsm: Arc::clone(hsm),
                label,
            },
            None => CaKey::Memory(Box::new(new_key_pair()?)),
        };

        // OpenSSL finds issuers and revocation lists by name, so each version has its own.
        let mut params = ca_params(
            &self.platform,
            &format!("{name} {}", self.next_number(name)),
        );
        let public = params.self_signed(&key)?.pem();

        let mut cross_certificate = None;
        if name == KeyName::PlatformCa
            && let Some(active) = self.in_state(name, KeyState::Active)
        {
            params.use_authority_key_identifier_extension = true;
            let predecessor = self.ca_version(name, active, hsm)?;
            cross_certificate = Some(params.signed_by(&key, &predecessor.issuer)?.pem());
        }

        Ok(KeyMaterial {
            public,
            cross_certificate,
            in_hsm: matches!(key, CaKey::Hsm { .. }),
            private: Secret(match key {
                CaKey::Memory(key) => key.serialize_pem(),
                CaKey::Hsm { label, .. } => label,
            }),
        })
    }

    /// Builds the certificate authority for the root key `name`. It signs with the active version, and trusts all
    /// versions that are not retired.
    pub(crate) fn authority(
        &self,
        name: KeyName,
        hsm: &Arc<Hsm>,
    ) -> Result<CertificateAuthority, Error> {
        let mut trusted = Vec::new();
        for version in self.trusted(name) {
            trusted.push(self.ca_version(name, version, hsm)?);
        }

        let cross_certificates: String = self
            .versions(name)
            .iter()
            .rev()
            .skip_while(|version| version.state != KeyState::Active)
            .filter_map(|version| version.cross_certificate.as_deref())
            .take(CROSS_CERTIFICATES_MAX)
            .collect();

        Ok(CertificateAuthority::new(
            &self.platform,
            trusted,
            &cross_certificates,
            self.policy,
        ))
    }

    fn ca_version(
        &self,
        name: KeyName,
        version: &KeyVersion,
        hsm: &Arc<Hsm>,
    ) -> Result<CaVersion, Error> {
        let missing = || {
            Error::Invalid(format!(
                "version {} of {name} has no private key",
                version.number
            ))
        };
        let private = self.private(name, version.number).ok_or_else(missing)?;
        CaVersion::new(&version.public, &private.0, version.in_hsm.then_some(hsm))
    }

    fn in_state(&self, name: KeyName, state: KeyState) -> Option<&KeyVersion> {
        self.versions(name)
            .iter()
            .find(|version| version.state == state)
    }

    fn next_number(&self, name: KeyName) -> u32 {
        self.versions(name)
            .last()
            .map_or(1, |version| version.number + 1)
    }

    fn transition(&mut self, name: KeyName, from: KeyState, to: KeyState) {
        if self.in_state(name, from).is_none() {
            return;
        }

        let key = self.keys.entry(name).or_default();
        for version in key
            .versions
            .iter_mut()
            .filter(|version| version.state == from)
        {
            version.state = to;
            version.retired_at = (to == KeyState::Retired).then(Timestamp::now);
            if to == KeyState::Retired && !name.is_secret() {
                key.private.remove(&version.number);
            }
            // A version that was never active is no link in the chain of CAs.
            if to == KeyState::Retired && from == KeyState::Pending {
                version.cross_certificate = None;
            }
        }
        self.record_change();
    }

    fn record_change(&mut self) {
        self.generation += 1;
        self.history.push(random_id());
    }
}

fn random_id() -> String {
    HEXLOWER.encode(&random_key()[..size_of::<u64>()])
}
