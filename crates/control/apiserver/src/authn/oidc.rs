//! OpenID Connect client: the authorization code flow with PKCE (RFC 7636).
//!
//! The provider only authenticates; roles come from the local user of the same name. The browser keeps the
//! login state, so any control server can complete a login.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dujiang_api::settings::OidcConfig;
use dujiang_pki::{Identity, external_http_client};
use dujiang_service::{files, lock, text_file};
use jsonwebtoken::jwk::JwkSet;
use reqwest::{Client, RequestBuilder, Url};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{id_token, sessions};

/// The plural of the kind `Tenant`, whose field `oidc` names the provider of its members. The cloud service registers it.
pub(crate) const TENANTS: &str = "tenants";
/// The values of the claim `amr` (RFC 8176) that stand for a second factor.
const SECOND_FACTOR_METHODS: [&str; 5] = ["mfa", "otp", "hwk", "sc", "sms"];
/// The largest response that the control server reads from a provider.
const RESPONSE_BYTES_MAX: usize = 256 << 10;
/// How long the control server waits for each response from the OpenID Connect provider.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long the provider's discovery document is cached. Without the cache, every anonymous login request would cause a
/// request to the provider.
const DISCOVERY_TTL: Duration = Duration::from_secs(60);

/// Why an OpenID Connect login failed: an invalid configuration, a failed request to the provider, or an unacceptable
/// ID token.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("cannot read {path}")]
    File {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("invalid CA certificate")]
    Ca(#[from] dujiang_pki::Error),
    #[error("request to the provider failed")]
    Response(#[from] reqwest::Error),
    #[error("the provider's response is larger than {RESPONSE_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the provider's response is not the expected JSON")]
    Json(#[from] serde_json::Error),
    #[error("the endpoint {0:?} is not on the server of the tenant's issuer")]
    ForeignEndpoint(String),
    #[error("{0:?} is not a URL")]
    Url(String),
    #[error("the discovery document names a different issuer, {0:?}")]
    Issuer(String),
    #[error("invalid ID token")]
    Token(#[from] jsonwebtoken::errors::Error),
    #[error("the ID token's nonce does not match")]
    Nonce,
    #[error("the ID token has no string claim {0:?}")]
    Claim(String),
}

impl Error {
    /// Whether the login itself was invalid, as opposed to an outage or misconfiguration.
    pub(crate) fn is_rejection(&self) -> bool {
        match self {
            // Other statuses indicate a wrong client secret or endpoint.
            Self::Response(error) => error.status() == Some(reqwest::StatusCode::BAD_REQUEST),
            Self::Token(_) | Self::Nonce => true,
            _ => false,
        }
    }
}

/// The start of an OpenID Connect login: the provider's URL to which the browser is sent, and the values that the
/// browser keeps until it returns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub(crate) struct OidcRedirect {
    /// The provider's host name, for display.
    pub(crate) provider: String,
    /// The provider's URL to which the browser must go to log in, with all parameters of the authorization request.
    pub(crate) url: String,
    /// The random `state` that the provider must return with its redirect, by which the browser recognizes the answer
    /// to its own login.
    pub(crate) state: String,
    /// The PKCE code verifier: a random secret that the browser keeps, and sends back with the authorization code to
    /// prove that it started this login.
    pub(crate) verifier: String,
    /// The nonce that the ID token must contain.
    pub(crate) nonce: String,
}

/// What the browser sends to complete an OpenID Connect login: the provider's authorization code, and the PKCE verifier
/// and nonce that the browser kept.
#[derive(Deserialize, utoipa::ToSchema)]
pub(crate) struct OidcCallback {
    /// The single-use authorization code that the provider gave to the browser, and that the server exchanges for an ID
    /// token.
    code: String,
    verifier: String,
    nonce: String,
    /// The tenant at whose provider the login was started. Absent for the platform's provider.
    #[serde(default)]
    pub(crate) tenant: Option<String>,
}

/// The identity of a user whom the OpenID Connect provider has authenticated: the name on the platform, and the
/// provider's permanent ID of the user.
#[derive(Debug)]
pub(crate) struct OidcIdentity {
    /// The user's name on the platform, taken from the ID token's claim that the setting `username_claim` names.
    pub(crate) name: String,
    /// The provider's issuer URL and its ID of the user, separated by a space. Unlike the user's name, this value is
    /// never reassigned to another person.
    pub(crate) subject: String,
    /// Whether the provider states that the user has presented a second factor.
    pub(crate) has_second_factor: bool,
}

#[derive(Debug, Clone, Deserialize)]
struct Endpoints {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
}

impl Endpoints {
    /// Checks that the endpoints which the control server calls are on the issuer's server. A tenant's provider could
    /// otherwise make the control server send requests to any internal address.
    fn check_origin(&self) -> Result<(), Error> {
        let origin = parse_url(&self.issuer)?.origin();
        for endpoint in [&self.token_endpoint, &self.jwks_uri] {
            if parse_url(endpoint)?.origin() != origin {
                return Err(Error::ForeignEndpoint(endpoint.clone()));
            }
        }

        Ok(())
    }
}

/// The OpenID Connect provider's endpoints as last fetched, with the time and the configuration for which they were
/// fetched.
#[derive(Debug)]
struct CachedDiscovery {
    config: OidcConfig,
    at: Instant,
    endpoints: Endpoints,
}

#[derive(Deserialize)]
struct Tokens {
    id_token: String,
}

/// The OIDC client. It rereads the files of its configuration for every login.
#[derive(Debug)]
pub(crate) struct OidcClient {
    identity: Identity,
    /// The recently fetched endpoints, by issuer.
    discovery: Mutex<BTreeMap<String, CachedDiscovery>>,
}

impl OidcClient {
    pub(crate) fn new(identity: Identity) -> Self {
        Self {
            identity,
            discovery: Mutex::default(),
        }
    }

    /// Starts an OpenID Connect login: builds the provider's authorization URL with a new random state, nonce and PKCE
    /// verifier. May fetch the provider's discovery document. The server stores nothing about the login.
    pub(crate) async fn redirect(
        &self,
        config: &OidcConfig,
        tenant: Option<&str>,
    ) -> Result<OidcRedirect, Error> {
        let endpoints = self.endpoints(&self.client(config)?, config).await?;
        let mut url = parse_url(&endpoints.authorization_endpoint)?;
        let [state, verifier, nonce] = [(); 3].map(|()| sessions::new_token());
        let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(&verifier));
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &config.client_id),
            ("redirect_uri", &redirect_uri(config, tenant)),
            ("scope", "openid profile email"),
            ("state", &state),
            ("nonce", &nonce),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ]);

        let provider = url.host_str().unwrap_or_default().to_owned();
        Ok(OidcRedirect {
            provider,
            url: url.into(),
            state,
            verifier,
            nonce,
        })
    }

    /// Completes an OpenID Connect login: exchanges the authorization code at the provider, verifies the ID token and
    /// its nonce, and returns the user's name and subject.
    pub(crate) async fn exchange(
        &self,
        config: &OidcConfig,
        callback: &OidcCallback,
    ) -> Result<OidcIdentity, Error> {
        let client = self.client(config)?;
        let endpoints = self.endpoints(&client, config).await?;
        let tenant = callback.tenant.as_deref();
        if tenant.is_some() {
            endpoints.check_origin()?;
        }

        let form = [
            ("grant_type", "authorization_code"),
            ("code", &callback.code),
            ("redirect_uri", &redirect_uri(config, tenant)),
            ("client_id", &config.client_id),
            ("code_verifier", &callback.verifier),
        ];

        let mut request = client
            .post(parse_url(&endpoints.token_endpoint)?)
            .form(&form);
        if let Some(file) = &config.client_secret_file {
            let secret = files::read_credential(file).map_err(|source| Error::File {
                path: file.clone(),
                source,
            })?;
            request = request.basic_auth(
                form_encode(&config.client_id),
                Some(form_encode(secret.trim())),
            );
        }

        let tokens: Tokens = fetch(request).await?;
        let keys: JwkSet = fetch(client.get(parse_url(&endpoints.jwks_uri)?)).await?;
        let claims = id_token::verify(&tokens.id_token, &keys, &config.issuer, &config.client_id)?;
        if claims.nonce.as_ref() != Some(&callback.nonce) {
            return Err(Error::Nonce);
        }

        let name = match &*config.username_claim {
            "sub" => claims.sub.clone(),
            claim => match claims.others.get(claim) {
                Some(serde_json::Value::String(name)) => name.clone(),
                Some(serde_json::Value::Number(staff_number)) => staff_number.to_string(),
                _ => return Err(Error::Claim(claim.to_owned())),
            },
        };

        let methods = claims
            .others
            .get("amr")
            .and_then(serde_json::Value::as_array);
        let has_second_factor = methods
            .into_iter()
            .flatten()
            .any(|method| SECOND_FACTOR_METHODS.iter().any(|known| method == known));

        Ok(OidcIdentity {
            name,
            has_second_factor,
            subject: format!("{} {}", config.issuer, claims.sub),
        })
    }

    /// Fetches the provider's endpoints (OpenID Connect Discovery, section 4).
    async fn endpoints(&self, client: &Client, config: &OidcConfig) -> Result<Endpoints, Error> {
        let cached = || lock(&self.discovery);
        let is_valid = |cached: &&CachedDiscovery| {
            cached.config == *config && cached.at.elapsed() < DISCOVERY_TTL
        };
        if let Some(endpoints) = cached()
            .get(&config.issuer)
            .filter(is_valid)
            .map(|cached| cached.endpoints.clone())
        {
            return Ok(endpoints);
        }

        let url = format!(
            "{}/.well-known/openid-configuration",
            config.issuer.trim_end_matches('/')
        );
        let endpoints: Endpoints = fetch(client.get(parse_url(&url)?)).await?;
        if endpoints.issuer != config.issuer {
            return Err(Error::Issuer(endpoints.issuer));
        }

        let fetched = CachedDiscovery {
            config: config.clone(),
            at: Instant::now(),
            endpoints: endpoints.clone(),
        };
        let mut cached = cached();
        cached.retain(|_, other| other.at.elapsed() < DISCOVERY_TTL);
        cached.insert(config.issuer.clone(), fetched);
        Ok(endpoints)
    }

    fn client(&self, config: &OidcConfig) -> Result<Client, Error> {
        let ca = config.ca_file.as_deref().map(read).transpose()?;
        let client = external_http_client(&self.identity, ca.as_deref())?;
        Ok(client.timeout(TIMEOUT).build()?)
    }
}

fn read(path: &Path) -> Result<String, Error> {
    text_file::read(path).map_err(|source| Error::File {
        path: path.to_owned(),
        source,
    })
}

fn parse_url(url: &str) -> Result<Url, Error> {
    Url::parse(url).map_err(|_| Error::Url(url.to_owned()))
}

/// Encodes client credentials for HTTP Basic authentication (RFC 6749, section 2.3.1).
fn form_encode(text: &str) -> String {
    let url = Url::parse_with_params("form:", [(text, "")]);
    let query = url.ok().and_then(|url| {
        url.query()
            .map(|query| query.trim_end_matches('=').to_owned())
    });
    query.unwrap_or_default()
}

/// The console's URL to which a provider redirects the browser after a login.
///
/// Each provider has a URL of its own (RFC 9700, section 4.4.2.2), so that the console can tell which provider has issued
/// a code. Otherwise a tenant's provider could send the browser on to the platform's provider, and the console would then
/// hand the platform's code to the tenant's provider.
fn redirect_uri(config: &OidcConfig, tenant: Option<&str>) -> String {
    let console = config.console_url.trim_end_matches('/');
    match tenant {
        Some(tenant) => format!("{console}/signed-in/{tenant}"),
        None => format!("{console}/signed-in"),
    }
}

async fn fetch<T: DeserializeOwned>(request: RequestBuilder) -> Result<T, Error> {
    let response = request.send().await?.error_for_status()?;
    let body = dujiang_pki::read_limited(response, RESPONSE_BYTES_MAX).await?;
    if body.is_truncated {
        return Err(Error::TooLarge);
    }

    Ok(serde_json::from_slice(&body.bytes)?)
}

#[cfg(test)]
mod tests {
    use std::future::IntoFuture as _;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use axum::{Json, Router};
    use dujiang_pki::testing::TestCa;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn caches_discovery_per_config() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let issuer = format!("http://{}", listener.local_addr().unwrap());
        let metadata = json!({"issuer": issuer, "authorization_endpoint": format!("{issuer}/auth"),
            "token_endpoint": format!("{issuer}/token"), "jwks_uri": format!("{issuer}/keys")});
        let requests = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&requests);
        let callback = Router::new().fallback(move || {
            count.fetch_add(1, Ordering::Relaxed);
            std::future::ready(Json(metadata.clone()))
        });
        tokio::spawn(axum::serve(listener, callback).into_future());

        let provider = OidcClient::new(TestCa::default().identity("control"));
        let config = |client: &str| -> OidcConfig {
            let config = json!({"issuer": issuer, "client_id": client, "console_url": "http://w", "username_claim": "sub"});
            serde_json::from_value(config).unwrap()
        };
        for (client, times) in [("one", 1), ("one", 1), ("another", 2)] {
            provider.redirect(&config(client), None).await.unwrap();
            assert_eq!(requests.load(Ordering::Relaxed), times, "{client}");
        }
    }

    #[tokio::test]
    async fn hostile_provider_of_a_tenant_is_contained() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let origin = format!("http://{}", listener.local_addr().unwrap());
        let metadata = json!({"issuer": format!("{origin}/internal"), "authorization_endpoint": origin,
            "token_endpoint": "http://127.0.0.1:2379/v3/kv/put", "jwks_uri": origin});
        let routes = Router::new()
            .route(
                "/internal/.well-known/openid-configuration",
                axum::routing::get(Json(metadata)),
            )
            .fallback(async || " ".repeat(2 * RESPONSE_BYTES_MAX));
        tokio::spawn(axum::serve(listener, routes).into_future());

        let client = OidcClient::new(TestCa::default().identity("control"));
        let config = |realm: &str| -> OidcConfig {
            let config = json!({"issuer": format!("{origin}/{realm}"), "client_id": "c", "console_url": "http://w"});
            serde_json::from_value(config).unwrap()
        };

        let large = client.redirect(&config("large"), Some("emei")).await;
        assert!(matches!(large, Err(Error::TooLarge)), "{large:?}");

        let started = client.redirect(&config("internal"), Some("emei")).await;
        assert!(started.unwrap().url.contains("%2Fsigned-in%2Femei&"));

        let callback = json!({"code": "c", "verifier": "v", "nonce": "n", "tenant": "emei"});
        let callback = serde_json::from_value(callback).unwrap();
        let completed = client.exchange(&config("internal"), &callback).await;
        assert!(
            matches!(completed, Err(Error::ForeignEndpoint(_))),
            "{completed:?}"
        );
    }

    #[test]
    fn form_encodes_credentials() {
        assert_eq!(form_encode("dujiang"), "dujiang");
        assert_eq!(form_encode("a:b c/+="), "a%3Ab+c%2F%2B%3D");
    }
}
