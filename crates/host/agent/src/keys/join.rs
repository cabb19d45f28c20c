//! Joins a host to the platform: exchanges a join token for an agent certificate.

#![expect(clippy::result_large_err, reason = "a host joins once")]

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dujiang_api::protocol::{JoinReply, JoinRequest, LEADER_HINT};
use dujiang_client::{Client, Method};
use dujiang_pki::{
    Bundle, HostKey, Identity, JoinToken, KeyStore, Role, SigningRequest, SpiffeId, write_ca_file,
};
use dujiang_service::retry::Retry;
use dujiang_types::error::chain;

use crate::options::IdentityDir;

/// How long a host keeps trying to join, which is long enough to outlast a leader election.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Why a host cannot join.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the fields")]
pub enum JoinError {
    /// The join token, or the certificate that the control plane issued for the agent, is invalid.
    #[error("invalid token or certificate")]
    Identity(#[from] dujiang_pki::Error),
    /// The join token with this name has expired, so a new token must be created.
    #[error("the token {0} has expired; create a new one with `dujiang token create`")]
    Expired(SpiffeId),
    /// The API client cannot be created.
    #[error("cannot create the API client")]
    Client(#[from] dujiang_client::Error),
    /// A control server rejected the host's request to join.
    #[error("{server} rejected the join request: {problem}")]
    Rejected {
        server: String,
        /// The error message with which the control server rejected the join request.
        problem: String,
    },
    /// The server's certificate does not verify against the token's CA.
    #[error("{server} is not a control server of the platform that issued the token: {cause}")]
    UntrustedServer {
        server: String,
        /// The TLS error that explains why the server's certificate was not trusted.
        cause: String,
    },
    /// No control server accepted or rejected the host's request to join before the time limit.
    #[error("no control server responded within {} s; last error: {last}", JOIN_TIMEOUT.as_secs())]
    Timeout {
        /// The error of the last attempt to reach a control server before the join timed out.
        last: String,
    },
    /// The issued certificate's SPIFFE ID does not name an agent on the host for which the join token was created.
    #[error("the server issued a certificate for {0}")]
    WrongIdentity(SpiffeId),
    /// The certificate directory cannot be written.
    #[error("cannot write {}", .0.display())]
    Write(PathBuf, #[source] std::io::Error),
}

/// Joins this host to the platform with a join token. Registers a new host key, and writes that key, the agent's
/// certificate bundle and any root keys to the data directory `data`.
///
/// Only control servers whose certificate is signed by the token's CA are trusted.
pub async fn join(
    token: &JoinToken,
    control: &[String],
    data: &Path,
) -> Result<JoinReply, JoinError> {
    let name = token.name();
    if token.not_after()? <= SystemTime::now() {
        return Err(JoinError::Expired(name.clone()));
    }

    let key = SigningRequest::new()?;
    let host_key = HostKey::generate();
    let reply = send(
        control.to_vec(),
        &token.identity()?,
        &JoinRequest {
            request: key.pem().to_owned(),
            host_key: Some(host_key.public()?),
        },
    )
    .await?;

    let response = reply.certificate.clone();
    let bundle = Bundle::from_response(&key, response.certificate, response.ca_certificate)?;
    let agent = bundle.name()?;
    if agent.role() != Role::Agent || agent.host() != name.host() {
        return Err(JoinError::WrongIdentity(agent));
    }

    host_key.save(data)?;
    write_ca_file(data, bundle.ca_certificate())?;
    if let Some(root_keys) = &reply.root_keys {
        KeyStore::import(data, root_keys)?;
    }

    let dir = IdentityDir::of(data);
    dir.create()
        .map_err(|source| JoinError::Write(dir.file(&agent), source))?;
    bundle.write(&dir.file(&agent))?;
    tracing::info!(token = %name, identity = %agent, "joined");
    Ok(reply)
}

/// Sends the join request to the control servers until one of them accepts or rejects it, or `JOIN_TIMEOUT` passes.
/// Retries are safe, because the request is idempotent for the same key.
async fn send(
    mut servers: Vec<String>,
    identity: &Identity,
    body: &JoinRequest,
) -> Result<JoinReply, JoinError> {
    let mut retry = Retry::every(RETRY_DELAY).within(JOIN_TIMEOUT);
    let mut last = "no control server is configured".to_owned();
    loop {
        for endpoint in Client::new(&servers, identity)?.per_endpoint() {
            let server = endpoint.endpoint();
            match endpoint
                .request(Method::POST, "/v1/join")
                .timeout(REQUEST_TIMEOUT)
                .body(body)
                .json()
                .await
            {
                Ok(reply) => return Ok(reply),
                // The server is unreachable, is not the leader, or does not know the outcome.
                Err(error) if matches!(error.status(), None | Some(503 | 504)) => {
                    let cause = chain(&error);
                    if cause.contains("invalid peer certificate") {
                        return Err(JoinError::UntrustedServer { server, cause });
                    }
                    let leader = cause.split_once(LEADER_HINT).map(|(_, url)| url.to_owned());
                    servers.extend(leader.filter(|url| !servers.contains(url)));
                    last = format!("{server}: {cause}");
                }
                Err(error) => {
                    return Err(JoinError::Rejected {
                        server,
                        problem: error.to_string(),
                    });
                }
            }
        }

        if !retry.pause().await {
            return Err(JoinError::Timeout { last });
        }
    }
}
