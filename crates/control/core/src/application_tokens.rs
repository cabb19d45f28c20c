//! The platform as the issuer of access tokens for applications. It is disabled in production.

use dujiang_api::application::Application;
use dujiang_pki::KeyStore;
use dujiang_types::Code;
use dujiang_types::auth::AppTokenRequest;

use crate::Cluster;
use crate::deletion::require_live;
use crate::error::{ApiError, ApiResult};

/// Signs an access token with which a client can call the application. Fails if the application is deleted, has its own
/// token issuer in `spec.auth`, or the platform is in production.
pub fn issue(
    cluster: &Cluster,
    keys: &KeyStore,
    application: &Application,
    request: &AppTokenRequest,
) -> ApiResult<String> {
    require_live(&application.metadata)?;
    let name = application.id();
    if let Some(auth) = &application.spec.auth {
        let detail = format!(
            "{name} only accepts tokens from {}; request one there",
            auth.issuer
        );
        return Err(ApiError::new(Code::Forbidden, detail));
    }

    if cluster.unguarded_snapshot().settings().production {
        let detail = format!(
            "the platform issues no tokens in production; set spec.auth of {name} to an OIDC provider"
        );
        return Err(ApiError::new(Code::Forbidden, detail));
    }

    let issuer = keys.current().token_issuer();
    let token = issuer.and_then(|issuer| issuer.issue(name, request));
    token.map_err(ApiError::internal)
}
