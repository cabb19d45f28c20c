//! The migration service's only access to the root keys: a client for legacy systems, and tokens for applications.

use dujiang_api::application::Application;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::{Cluster, application_tokens};
use dujiang_pki::{Identity, KeyStore, external_http_client};
use dujiang_types::auth::AppTokenRequest;

/// The capability to call a legacy system as the control plane, and to call an application's import hook.
#[derive(Debug, Clone)]
pub struct MigrationCredentials {
    keys: KeyStore,
    identity: Identity,
}

impl MigrationCredentials {
    /// Creates the credentials from the key store, whose rotations they follow, and from the control server's
    /// `identity`.
    pub fn new(keys: KeyStore, identity: Identity) -> Self {
        Self { keys, identity }
    }

    pub(crate) fn of(cluster: &Cluster) -> &Self {
        cluster.extension()
    }

    /// A client that presents the server's certificate to a legacy system, and trusts the certificates in the PEM text `ca`.
    pub(crate) fn legacy_client(
        &self,
        ca: Option<&str>,
    ) -> Result<reqwest::ClientBuilder, dujiang_pki::Error> {
        external_http_client(&self.identity, ca)
    }

    /// Issues an access token with which the migration service calls the import API of `application`; see
    /// [`application_tokens::issue`].
    pub(crate) fn issue_token(
        &self,
        cluster: &Cluster,
        application: &Application,
        request: &AppTokenRequest,
    ) -> ApiResult<String> {
        application_tokens::issue(cluster, &self.keys, application, request)
    }
}
