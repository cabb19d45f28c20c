//! Renews an operator's certificate during a rotation of the platform CA, so that the operator keeps access.

use std::path::Path;
use std::time::Duration;

use dujiang_api::protocol::{Certificate, RenewalRequest};
use dujiang_client::Client;
use dujiang_pki::{Bundle, SigningRequest};
use dujiang_types::Failure;
use dujiang_types::keys::{KeyList, KeyName};

/// How often the certificate is checked during a rotation. This is far shorter than the time for which a rotation
/// trusts both CAs.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Renews the operator certificate in `file`, with which `client` authenticates, unless the file already has the
/// current CAs. Returns whether the certificate was renewed.
pub(crate) async fn renew(client: &Client, file: &Path) -> Result<bool, Failure> {
    let failed = |error: dujiang_pki::Error| {
        Failure::because("cannot renew the operator's certificate", &error)
    };
    let stamp = Bundle::read(file).map_err(failed)?.stamp();
    let keys: KeyList = client.get("/v1/keys").await?;
    if keys
        .items
        .iter()
        .any(|key| key.name == KeyName::PlatformCa && key.stamp == stamp)
    {
        return Ok(false);
    }

    let key = SigningRequest::new().map_err(failed)?;
    let request = RenewalRequest {
        request: key.pem().to_owned(),
    };
    let issued: Certificate = client.post("/v1/identities/operator", &request).await?;
    Bundle::from_response(&key, issued.certificate, issued.ca_certificate)
        .and_then(|bundle| bundle.write(file))
        .map_err(failed)?;

    Ok(true)
}

/// Keeps renewing the operator certificate in `file` whenever the platform's CAs change, until the future is dropped.
pub(crate) async fn keep_current(client: &Client, file: &Path) -> ! {
    loop {
        // The control plane is briefly unavailable while etcd restarts.
        let _ = renew(client, file).await;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
