//! An application's key, from which its local credentials and the key for its secrets are derived.

use std::collections::BTreeMap;

use data_encoding::{BASE64, HEXLOWER};
use dujiang_types::secret::ENCRYPTED_PREFIX;
use dujiang_types::versioned_secret::VersionedSecret;
use dujiang_types::{ObjectMeta, Secret};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac::{self, HMAC_SHA256};
use ring::rand::SystemRandom;

use crate::error::Error;

/// A key of one application: either one version of the key derived from the platform secret, or the application's key
/// on one host. Only the application's sidecars and their agents receive the former.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplicationKey(pub Secret);

impl ApplicationKey {
    /// Derives the key of an application or pipeline: the HMAC-SHA-256 of its scope and UID. `secret` is a version of
    /// the platform secret, or a host's instance key.
    ///
    /// Because the UID is part of the input, a restored store yields the same key, while a later resource with the same
    /// name gets a different key.
    pub fn of(secret: &Secret, owner: &ObjectMeta) -> Self {
        let key = hmac::Key::new(HMAC_SHA256, secret.0.as_bytes().trim_ascii());
        let label = format!("dujiang application {} {}", owner.scope, owner.uid);

        Self(Secret(
            HEXLOWER.encode(hmac::sign(&key, label.as_bytes()).as_ref()),
        ))
    }

    fn derive(&self, label: &str) -> hmac::Tag {
        hmac::sign(
            &hmac::Key::new(HMAC_SHA256, self.0.0.as_bytes()),
            label.as_bytes(),
        )
    }

    /// The password with which the program authenticates to its sidecar and its cache.
    pub fn token(&self) -> String {
        HEXLOWER.encode(&self.derive("token").as_ref()[..16])
    }

    /// Whether `text` is the application's token. The time of the comparison does not reveal how much of the text
    /// matches.
    pub fn is_token(&self, text: &str) -> bool {
        self.is_same_secret(text, &self.token())
    }

    /// Whether two secrets are equal. The time of the comparison does not reveal how much of them matches.
    pub fn is_same_secret(&self, left: &str, right: &str) -> bool {
        let digest = |text: &str| self.derive(&format!("comparison/{text}"));
        digest(left).as_ref() == digest(right).as_ref()
    }

    /// Derives a password for the application's cache. Each `generation`, a label that names the cache's content or
    /// epoch, gives a different password, so that a client cannot log in to another generation.
    pub fn cache_password(&self, generation: &str) -> String {
        HEXLOWER.encode(self.derive(&format!("cache/{generation}")).as_ref())
    }

    /// The secret access key of the application's bucket. S3 gateways receive only this derived key, not the
    /// application's key.
    pub fn bucket_secret(&self) -> Secret {
        Secret(HEXLOWER.encode(&self.derive("bucket").as_ref()[..20]))
    }

    /// Derives, from the secret of a clustered application, the password of the caller with this UID, in hexadecimal.
    pub fn account_password(&self, caller_uid: &str) -> String {
        HEXLOWER.encode(&self.derive(&format!("account/{caller_uid}")).as_ref()[..16])
    }

    /// The key that signs the messages between the application's units, in hexadecimal.
    pub fn message_key(&self) -> Secret {
        Secret(HEXLOWER.encode(self.derive("messages").as_ref()))
    }

    fn cipher(&self) -> LessSafeKey {
        LessSafeKey::new(
            UnboundKey::new(&AES_256_GCM, self.derive("secrets").as_ref())
                .expect("a digest has 256 bits"),
        )
    }

    /// Encrypts the value of the application's secret `name` with AES-256-GCM and a random nonce, as text for storage.
    /// The result can be decrypted only under the same `name`.
    pub fn encrypt(&self, name: &str, value: &str) -> Result<String, Error> {
        let failed = |_| Error::Invalid("cannot encrypt a secret".to_owned());
        let nonce: [u8; NONCE_LEN] = ring::rand::generate(&SystemRandom::new())
            .map_err(failed)?
            .expose();
        let once = Nonce::assume_unique_for_key(nonce);
        let mut data = value.as_bytes().to_vec();
        self.cipher()
            .seal_in_place_append_tag(once, Aad::from(name), &mut data)
            .map_err(failed)?;

        Ok(format!(
            "{ENCRYPTED_PREFIX}{}",
            BASE64.encode(&[&nonce[..], &data].concat())
        ))
    }

    /// Reverses [`Self::encrypt`]. Returns `None` if the value was altered, or was encrypted for another application or
    /// name.
    pub fn decrypt(&self, name: &str, value: &str) -> Option<String> {
        let mut data = BASE64
            .decode(value.strip_prefix(ENCRYPTED_PREFIX)?.as_bytes())
            .ok()?;
        let (nonce, data) = data.split_first_chunk_mut()?;
        let plain = self
            .cipher()
            .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(name), data)
            .ok()?;

        String::from_utf8(plain.to_vec()).ok()
    }
}

/// All versions of the key of an application or pipeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplicationKeys(pub VersionedSecret);

impl ApplicationKeys {
    /// Derives a key from each version of the platform secret, as [`ApplicationKey::of`] does.
    pub fn of(platform_secret: &VersionedSecret, owner: &ObjectMeta) -> Self {
        Self(platform_secret.derive(&|secret| ApplicationKey::of(secret, owner).0))
    }

    /// Derives the keys that encrypt the private key of an application's TLS certificate. Unlike the keys of
    /// [`Self::of`], which sidecars and developers receive, these keys never leave the control plane.
    pub fn for_tls_certificate(
        platform_secret: &VersionedSecret,
        application: &ObjectMeta,
    ) -> Self {
        let owner = ObjectMeta {
            uid: format!("{}/tls-certificate", application.uid),
            ..application.clone()
        };
        Self::of(platform_secret, &owner)
    }

    /// The version of the application's key that is in use now: new secrets are encrypted with it, and clients log in
    /// with it.
    pub fn active(&self) -> ApplicationKey {
        ApplicationKey(self.0.active().value)
    }

    /// The key versions that servers accept, with the active version first.
    pub fn trusted(&self) -> Vec<ApplicationKey> {
        let versions = self.0.clone().trusted().0;
        versions
            .into_iter()
            .map(|version| ApplicationKey(version.value))
            .collect()
    }

    /// The keys that sign and verify the messages between the application's units: [`ApplicationKey::message_key`] for
    /// each key version that is not retired.
    pub fn message_key(&self) -> VersionedSecret {
        self.0
            .derive(&|key| ApplicationKey(key.clone()).message_key())
            .trusted()
    }

    /// Decrypts the value of the application's secret `name`, by trying every version of the key, including retired
    /// versions. Returns `None` if no version fits.
    pub fn decrypt(&self, name: &str, value: &str) -> Option<String> {
        let mut versions = self.0.0.iter();
        versions.find_map(|version| ApplicationKey(version.value.clone()).decrypt(name, value))
    }

    /// Decrypts the values of a `Secret` resource, and omits those that cannot be decrypted.
    pub fn decrypt_all(&self, secrets: &BTreeMap<String, String>) -> BTreeMap<String, Secret> {
        secrets
            .iter()
            .filter_map(|(name, value)| Some((name.clone(), Secret(self.decrypt(name, value)?))))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_is_bound_to_application_and_name() {
        let [own, other] = ["a", "b"].map(|key| ApplicationKey(Secret(key.to_owned())));
        let encrypted = own.encrypt("pin", "1234").unwrap();
        assert_ne!(encrypted, own.encrypt("pin", "1234").unwrap());
        assert_eq!(own.decrypt("pin", &encrypted).unwrap(), "1234");
        assert_eq!(
            [
                other.decrypt("pin", &encrypted),
                own.decrypt("other", &encrypted)
            ],
            [None, None]
        );
        assert_eq!(
            [
                own.decrypt("pin", "1234"),
                own.decrypt("pin", ENCRYPTED_PREFIX)
            ],
            [None, None]
        );
        assert!(own.is_token(&own.token()) && !own.is_token(&other.token()));
    }
}
