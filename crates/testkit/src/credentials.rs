//! The CA certificate and access token with which loads and drills call an application. Neither needs the control plane.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use dujiang_identity::{Connector, Error, Folder, TokenIssuer, ca_file, client_of_site, read_token_file};
use dujiang_types::auth::{AppTokenRequest, AuthSpec};
use dujiang_types::error::chain;

/// Idempotency keys are scoped to the subject, so it must not change between attempts.
const SUBJECT: &str = "dujiang-load";
const SCOPES: &[&str] = &[
    "accounts:read",
    "accounts:open",
    "customers:write",
    "payments:write",
    "cash:write",
    "credit:write",
    "corrections:write",
    "holds:write",
    "business-day:write",
    "ledger:read",
];
const CLAIMS: &[(&str, &str)] = &[("principal_type", "channel"), ("member", "0000")];
/// A token is reused for this long, because applications cache its verification.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);

/// The subject, scopes and claims that loads and drills need at the bank.
pub fn token_request() -> AppTokenRequest {
    AppTokenRequest::new(SUBJECT, SCOPES, CLAIMS)
}

/// Client credentials. Clones share the current token.
#[derive(Clone)]
pub struct Credentials {
    ca: String,
    source: Arc<TokenSource>,
    token: Arc<Mutex<(String, Instant)>>,
}

enum TokenSource {
    /// The platform's signing key, and the audience.
    Platform(Box<TokenIssuer>, String),
    /// A file that the operator keeps supplied with a token from the OIDC provider.
    File(PathBuf),
}

impl TokenSource {
    fn token(&self) -> Result<String, Error> {
        match self {
            Self::Platform(issuer, audience) => issuer.issue(audience, &token_request()),
            Self::File(path) => read_token_file(path),
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

impl Credentials {
    /// For an application of the platform in `data`. Fails if `auth` names a provider but no readable `drill_token_file`.
    pub fn open(data: &Path, application: &str, auth: Option<&AuthSpec>) -> Result<Self, Error> {
        let source = match auth {
            None => TokenSource::Platform(Box::new(Folder::of(data).token_issuer()?), application.to_owned()),
            Some(AuthSpec { drill_token_file: Some(file), .. }) => TokenSource::File(file.into()),
            Some(AuthSpec { issuer, .. }) => {
                let cause =
                    format!("{application} only accepts tokens from {issuer}; set its auth.drill_token_file");
                return Err(Error::Invalid(cause));
            }
        };
        let path = ca_file(data);
        let ca =
            std::fs::read_to_string(&path).map_err(|source| Error::File { what: "read", path, source })?;
        let token = Arc::new(Mutex::new((source.token()?, Instant::now())));
        Ok(Self { ca, source: Arc::new(source), token })
    }

    /// The current bearer token. If it cannot be renewed, the previous one is returned.
    pub fn token(&self) -> String {
        let (token, renewed) = &mut *self.token.lock().unwrap_or_else(PoisonError::into_inner);
        if renewed.elapsed() >= RENEW_INTERVAL {
            *renewed = Instant::now();
            match self.source.token() {
                Ok(new) => *token = new,
                Err(error) => tracing::warn!(error = chain(&error), "cannot renew the access token"),
            }
        }
        token.clone()
    }

    /// An HTTP client that trusts the platform's CA. The caller adds [`Self::token`] to each request.
    pub fn http_client(&self) -> Result<reqwest::ClientBuilder, Error> {
        Ok(client_of_site(&self.ca)?.https_only(false))
    }

    /// A TLS connector that trusts the platform's CA, for clients that write HTTP themselves.
    pub fn connector(&self) -> Result<Connector, Error> {
        Connector::anonymous(&self.ca)
    }
}
