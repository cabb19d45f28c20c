//! Requests a join token, whose private key never leaves this machine.

use std::time::Duration;

use dujiang_api::protocol::join::{JoinTokenRequest, JoinTokenResponse};
use dujiang_client::Client;
use dujiang_pki::{Bundle, JoinToken, SigningRequest};
use dujiang_types::{Failure, HostId};

/// Requests a join token with which `host` can join the platform once within `ttl`. Returns the secret token, whose
/// private key is generated locally, and the server's record of it, which says whether it still awaits approval.
pub async fn create_token(
    client: &Client,
    host: &HostId,
    ttl: Duration,
) -> Result<(JoinToken, JoinTokenResponse), Failure> {
    let failed = |error: dujiang_pki::Error| Failure::because("cannot create the token", &error);
    let key = SigningRequest::new().map_err(failed)?;
    let request = JoinTokenRequest {
        host: host.clone(),
        ttl_s: u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX),
        request: key.pem().to_owned(),
    };
    let reply: JoinTokenResponse = client.post("/v1/tokens", &request).await?;

    let issued = reply.certificate.clone();
    let token = Bundle::from_response(&key, issued.certificate, issued.ca_certificate)
        .and_then(JoinToken::new)
        .map_err(failed)?;
    Ok((token, reply))
}
