//! The operations on the platform's root keys that the delivery service is allowed to perform.

use data_encoding::HEXLOWER;
use dujiang_control_core::Cluster;
use dujiang_pki::{ApplicationKeys, KeyStore, ReleaseKey};
use dujiang_release::pipeline::Pipeline;
use dujiang_types::keys::KeyName;
use ring::hmac;

/// The capability to sign releases, and to seal and open the secrets of pipelines.
#[derive(Debug, Clone)]
pub struct DeliveryKeys(KeyStore);

impl DeliveryKeys {
    /// Creates the capability from the key store. Later rotations of `keys` take effect without creating a new value.
    pub fn new(keys: KeyStore) -> Self {
        Self(keys)
    }

    pub(crate) fn of(cluster: &Cluster) -> &Self {
        cluster.extension()
    }

    pub(crate) fn release_key(&self) -> Result<ReleaseKey, dujiang_pki::Error> {
        self.0.current().release_key()
    }

    /// The name of a build workspace with this `identity`. The identity contains secrets and the name appears in build
    /// logs, so an unkeyed digest would let a reader test guesses.
    pub(crate) fn workspace_name(&self, identity: &str) -> String {
        let secret = self
            .0
            .current()
            .secret(KeyName::PlatformSecret)
            .active()
            .value;
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret.0.as_bytes());
        let label = format!("dujiang-workspace:{identity}");
        HEXLOWER.encode(&hmac::sign(&key, label.as_bytes()).as_ref()[..16])
    }

    /// Derives the keys that encrypt one pipeline's secrets, such as its Git token, from the platform secret.
    pub(crate) fn pipeline_keys(&self, pipeline: &Pipeline) -> ApplicationKeys {
        ApplicationKeys::of(
            &self.0.current().secret(KeyName::PlatformSecret),
            &pipeline.metadata,
        )
    }
}
