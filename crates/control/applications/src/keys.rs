//! The operations on the platform's root keys that the application service is allowed to perform.

use std::time::Duration;

use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::{Cluster, database_certificates};
use dujiang_pki::{ApplicationKeys, KeyStore, Keyring, SpiffeId};
use dujiang_types::ObjectMeta;
use dujiang_types::keys::KeyName;

/// The capability to seal and open an application's secrets, and to give a developer the application's credentials.
#[derive(Debug, Clone)]
pub struct ApplicationCredentials(KeyStore);

impl ApplicationCredentials {
    /// Creates the capability from the key store. Later rotations of `keys` take effect without creating a new value.
    pub fn new(keys: KeyStore) -> Self {
        Self(keys)
    }

    pub(crate) fn of(cluster: &Cluster) -> &Self {
        cluster.extension()
    }

    /// Issues a client certificate with the identity `name` for a database session. See
    /// [`database_certificates::issue`].
    pub(crate) async fn issue_certificate(
        &self,
        cluster: &Cluster,
        caller: &Caller,
        request: &str,
        name: &SpiffeId,
        lifetime: Duration,
    ) -> ApiResult<String> {
        let ca = self.0.platform_ca();
        database_certificates::issue(cluster, &ca, caller, request, name, lifetime).await
    }

    /// Returns the keyring that derives the database passwords of all units from the current platform secret.
    pub(crate) fn keyring(&self) -> Keyring {
        self.0.current().keyring()
    }

    /// Derives the keys that encrypt the private key of an application's TLS certificate.
    pub(crate) fn certificate_keys(&self, application: &ObjectMeta) -> ApplicationKeys {
        ApplicationKeys::for_tls_certificate(
            &self.0.current().secret(KeyName::PlatformSecret),
            application,
        )
    }

    /// Derives one application's keys from the platform secret. These keys encrypt the application's secrets and the
    /// output of its commands.
    pub(crate) fn application_keys(&self, application: &ObjectMeta) -> ApplicationKeys {
        ApplicationKeys::of(
            &self.0.current().secret(KeyName::PlatformSecret),
            application,
        )
    }
}
