//! Fetches the token signing keys (JWKS) of each application's issuer and caches them on disk.
//!
//! Cached keys do not expire: an outage of the control plane or of the OIDC provider must not stop traffic. They are
//! discarded as soon as the application names another issuer.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dujiang_api::application::ApplicationSpec;
use dujiang_client::Client;
use dujiang_pki::{anonymous_http_client, plain_http_client};
use dujiang_service::files;
use dujiang_service::metrics::MetricFamily;
use dujiang_service::text_file;
use dujiang_types::auth::{AuthSpec, Jwks, is_loopback_url, platform_issuer};
use dujiang_types::error::chain;
use dujiang_types::keys::KeyName;
use dujiang_types::units_file::TrustedIssuer;
use dujiang_types::{AppId, PlatformId};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use crate::assignment::ResourceCache;
use crate::options::Options;

/// How often an issuer's signing keys are fetched. This bounds the time until a new key is accepted and a withdrawn key
/// is rejected.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The first delay after a failed refresh of token signing keys. The delay doubles after each failure, up to
/// [`REFRESH_INTERVAL`].
const RETRY_DELAY: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const DOCUMENT_BYTES_MAX: usize = 256 << 10;

/// Why an issuer's signing keys could not be refreshed.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error("{}", chain(.0))]
    Control(Box<dujiang_client::Error>),
    #[error("{}", chain(.0))]
    Http(reqwest::Error),
    #[error("{file}: {error}")]
    CaFile {
        file: String,
        error: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("{url} names the issuer {issuer}; correct spec.auth.issuer")]
    OtherIssuer { url: String, issuer: String },
    #[error("{url} has no usable jwks_uri")]
    NoJwksUri { url: String },
    #[error("{jwks_uri} lists no keys")]
    NoKeys { jwks_uri: String },
    #[error("{url} is larger than {DOCUMENT_BYTES_MAX} bytes")]
    TooLarge { url: String },
    #[error("{url} is not JSON: {error}")]
    NotJson {
        url: String,
        error: serde_json::Error,
    },
    #[error("{url} is not a JWKS: {error}")]
    NotJwks {
        url: String,
        error: serde_json::Error,
    },
}

/// The key sets by issuer, so that one issuer's keys can never verify another's tokens.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct JwksCache(BTreeMap<String, CacheEntry>);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct CacheEntry {
    jwks: Jwks,
    /// Unix time of the last successful refresh, in seconds; 0 if there was none.
    refreshed_at: f64,
    /// Why the last attempt to fetch this issuer's signing keys failed. `None` if that attempt succeeded.
    error: Option<String>,
}

fn issuer_of(platform: &PlatformId, spec: &ApplicationSpec) -> String {
    spec.auth
        .as_ref()
        .map_or_else(|| platform_issuer(platform), |auth| auth.issuer.clone())
}

fn announced_stamp(resources: &ResourceCache) -> Option<&String> {
    resources.platform.key_stamps.get(&KeyName::TokenSigning)
}

/// The path of the file in which the agent caches token signing keys, `jwks.json`.
pub(crate) fn cache_file(options: &Options) -> PathBuf {
    options.dir().join("jwks.json")
}

impl JwksCache {
    /// Reads the cache file. A missing or damaged file is an empty cache.
    pub(crate) fn load(path: &Path) -> Self {
        let cache = files::read_json(path).inspect_err(|error| {
            tracing::warn!(path = %path.display(), %error, "cannot read the JWKS cache");
        });
        cache.ok().flatten().unwrap_or_default()
    }

    /// The issuer, audience and cached keys with which an application verifies access tokens; `None` until the first
    /// attempt to fetch the issuer's keys has finished.
    pub(crate) fn trusted(
        &self,
        platform: &PlatformId,
        name: &AppId,
        spec: &ApplicationSpec,
    ) -> Option<TrustedIssuer> {
        let issuer = issuer_of(platform, spec);
        let jwks = self.0.get(&issuer)?.jwks.clone();
        let audience = spec
            .auth
            .as_ref()
            .map_or_else(|| name.to_string(), |auth| auth.audience.clone());
        Some(TrustedIssuer {
            issuer,
            audience,
            jwks,
        })
    }

    /// The reason why the application has no token signing keys, and therefore rejects every access token. `None` if
    /// the keys of its issuer are cached.
    pub(crate) fn missing_keys(
        &self,
        platform: &PlatformId,
        spec: &ApplicationSpec,
    ) -> Option<String> {
        let issuer = issuer_of(platform, spec);
        let cause = match self.0.get(&issuer) {
            Some(entry) if !entry.jwks.keys.is_empty() => return None,
            Some(entry) => entry
                .error
                .as_deref()
                .unwrap_or("it is disabled in production; set spec.auth"),
            None => "not fetched yet",
        };

        Some(format!("no token signing keys from {issuer}: {cause}"))
    }

    /// Whether the cache has the versions of the platform's own token signing key that the assignment announces. Also
    /// true if the cache holds no keys of the platform's issuer.
    pub(crate) fn is_current(&self, platform: &PlatformId, resources: &ResourceCache) -> bool {
        let entry = self.0.get(&platform_issuer(platform));
        let stamp = entry.and_then(|entry| entry.jwks.stamp.as_ref());
        stamp.is_none() || stamp == announced_stamp(resources)
    }

    /// A gauge with the Unix time, in seconds, at which each issuer's token signing keys were last refreshed; 0 if they
    /// never were.
    pub(crate) fn metric(&self) -> MetricFamily {
        let mut metric = MetricFamily::gauge(
            "dujiang_agent_jwks_refresh_timestamp_seconds",
            "Unix time of the last successful refresh of an issuer's token signing keys",
        );
        for (issuer, entry) in &self.0 {
            metric.add(vec![("issuer", issuer.clone())], entry.refreshed_at);
        }

        metric
    }

    fn record(&mut self, issuer: &str, result: Result<Jwks, FetchError>) {
        let entry = self.0.entry(issuer.to_owned()).or_default();
        match result {
            Ok(jwks) => {
                let refreshed_at = SystemTime::UNIX_EPOCH
                    .elapsed()
                    .unwrap_or_default()
                    .as_secs_f64();
                *entry = CacheEntry {
                    jwks,
                    refreshed_at,
                    error: None,
                };
            }
            Err(error) => {
                tracing::warn!(
                    issuer, %error,
                    cached_keys = entry.jwks.keys.len(),
                    "JWKS refresh failed"
                );
                entry.error = Some(error.to_string());
            }
        }
    }
}

/// Keeps the cache of token signing keys and its file up to date. Fetches the keys periodically, and immediately when
/// an application's issuer or the platform's key changes.
pub(crate) async fn refresh(
    options: Options,
    control: Client,
    mut receiver: watch::Receiver<ResourceCache>,
    cache: watch::Sender<JwksCache>,
) {
    let platform = options.identity.name().platform();
    let issuers_in = |resources: &ResourceCache| {
        let applications = resources.applications.values();
        settings_by_issuer(platform, applications.map(|application| &application.spec))
    };

    let mut retry_delay = RETRY_DELAY;
    loop {
        let current = receiver.borrow().clone();
        let issuers = issuers_in(&current);
        if current.synced {
            cache.send_modify(|cache| cache.0.retain(|issuer, _| issuers.contains_key(issuer)));
        }

        let options = &options;
        let control = &control;
        let cache = &cache;
        let mut refreshes = Vec::new();
        for (issuer, settings) in &issuers {
            refreshes.push(async move {
                let result = match settings.split_first() {
                    Some((first, others)) => fetch_with_any(first, others).await,
                    None => control
                        .get("/v1/jwks")
                        .await
                        .map_err(|error| FetchError::Control(Box::new(error))),
                };
                let succeeded = result.is_ok();
                cache.send_modify(|cache| cache.record(issuer, result));
                succeeded
            });
        }

        let failed = join_all(refreshes).await.contains(&false);
        let path = cache_file(options);
        let snapshot = cache.borrow().clone();
        // The control server that answered may have older keys than the assignment announces, so retry soon.
        let failed = failed || current.synced && !snapshot.is_current(platform, &current);
        if let Ok(Err(error)) = spawn_blocking(move || files::write_json(&path, &snapshot)).await {
            tracing::error!(%error, "cannot write the JWKS cache");
        }

        let due = Instant::now()
            + if failed {
                retry_delay
            } else {
                REFRESH_INTERVAL
            };
        retry_delay = if failed {
            REFRESH_INTERVAL.min(retry_delay * 2)
        } else {
            RETRY_DELAY
        };

        let changed = receiver.wait_for(|new| {
            new.synced != current.synced
                || issuers_in(new) != issuers
                || announced_stamp(new) != announced_stamp(&current)
        });
        if let Ok(Err(_)) = timeout_at(due, changed).await {
            return;
        }
    }
}

/// The issuers of `applications`, each with one [`AuthSpec`] per CA file that an application names for that issuer. The
/// list is empty for the platform's own issuer.
fn settings_by_issuer<'a>(
    platform: &PlatformId,
    applications: impl Iterator<Item = &'a ApplicationSpec>,
) -> BTreeMap<String, Vec<AuthSpec>> {
    let mut issuers = BTreeMap::<String, Vec<AuthSpec>>::new();
    for spec in applications {
        let settings = issuers.entry(issuer_of(platform, spec)).or_default();
        if let Some(auth) = &spec.auth
            && settings.iter().all(|known| known.ca_file != auth.ca_file)
        {
            settings.push(auth.clone());
        }
    }

    issuers
}

/// Fetches an issuer's keys with the first settings that work, or returns the last error. One application's wrong CA
/// file thus cannot stop the refresh for the other applications of the same issuer.
async fn fetch_with_any(first: &AuthSpec, others: &[AuthSpec]) -> Result<Jwks, FetchError> {
    let mut result = fetch_from_provider(first).await;
    for auth in others {
        if result.is_err() {
            result = fetch_from_provider(auth).await;
        }
    }

    result
}

/// Fetches the token signing keys of an application's OIDC provider, which are found as in OIDC Discovery 1.0, section
/// 4. An empty key set is an error.
async fn fetch_from_provider(auth: &AuthSpec) -> Result<Jwks, FetchError> {
    let is_local = is_loopback_url(&auth.issuer);
    let client = match &auth.ca_file {
        Some(file) if !is_local => {
            let ca = text_file::read(file).map_err(|error| FetchError::CaFile {
                file: file.clone(),
                error: Box::new(error),
            })?;
            anonymous_http_client(&ca).map_err(|error| FetchError::CaFile {
                file: file.clone(),
                error: Box::new(error),
            })?
        }
        _ => plain_http_client().https_only(!is_local),
    };

    let client = client.build().map_err(FetchError::Http)?;
    let url = format!(
        "{}/.well-known/openid-configuration",
        auth.issuer.trim_end_matches('/')
    );
    let discovery = get(&client, &url).await?;

    if discovery["issuer"] != auth.issuer.as_str() {
        return Err(FetchError::OtherIssuer {
            url: url.clone(),
            issuer: discovery["issuer"].to_string(),
        });
    }

    let jwks_uri = discovery["jwks_uri"]
        .as_str()
        .filter(|uri| !is_local || is_loopback_url(uri));
    let jwks_uri = jwks_uri.ok_or_else(|| FetchError::NoJwksUri { url: url.clone() })?;
    let jwks = get_jwks(&client, jwks_uri).await?;
    if jwks.keys.is_empty() {
        Err(FetchError::NoKeys {
            jwks_uri: jwks_uri.to_owned(),
        })
    } else {
        Ok(jwks)
    }
}

async fn get_jwks(client: &reqwest::Client, url: &str) -> Result<Jwks, FetchError> {
    serde_json::from_value(get(client, url).await?).map_err(|error| FetchError::NotJwks {
        url: url.to_owned(),
        error,
    })
}

async fn get(client: &reqwest::Client, url: &str) -> Result<Value, FetchError> {
    let response = client.get(url).timeout(REQUEST_TIMEOUT).send().await;
    let response = response
        .and_then(reqwest::Response::error_for_status)
        .map_err(FetchError::Http)?;

    let body = dujiang_pki::read_limited(response, DOCUMENT_BYTES_MAX)
        .await
        .map_err(FetchError::Http)?;
    if body.is_truncated {
        return Err(FetchError::TooLarge {
            url: url.to_owned(),
        });
    }

    serde_json::from_slice(&body.bytes).map_err(|error| FetchError::NotJson {
        url: url.to_owned(),
        error,
    })
}

#[cfg(test)]
mod tests {
    use dujiang_pki::testing::TestProvider;
    use serde_json::json;

    use super::*;

    fn application(issuer: Option<&str>) -> ApplicationSpec {
        let auth = issuer.map(|issuer| json!({"issuer": issuer, "audience": "core"}));
        let spec =
            json!({"command": "p", "data_centers": [], "instances": 1, "routes": [], "auth": auth});
        serde_json::from_value(spec).unwrap()
    }

    #[test]
    fn keeps_keys_until_rotation_or_issuer_change() {
        let platform = PlatformId::new("p").unwrap();
        let shop = AppId::new("shop").unwrap();
        let local = application(None);
        let external = application(Some("https://login"));
        let keys = |kid: &str| Jwks {
            stamp: None,
            keys: vec![json!({"kid": kid})],
        };
        let mut cache = JwksCache::default();

        for (result, expected) in [
            (Ok(keys("a")), "a"),
            (
                Err(FetchError::NoKeys {
                    jwks_uri: "/keys".to_owned(),
                }),
                "a",
            ),
            (Ok(keys("b")), "b"),
        ] {
            cache.record("urn:dujiang:p", result);
            assert_eq!(
                cache.trusted(&platform, &shop, &local).unwrap().jwks,
                keys(expected)
            );
            assert_eq!(cache.missing_keys(&platform, &local), None);
        }

        assert_eq!(cache.trusted(&platform, &shop, &external), None);
        cache.record(
            "https://login",
            Err(FetchError::NoKeys {
                jwks_uri: "/keys".to_owned(),
            }),
        );
        assert_eq!(
            cache.trusted(&platform, &shop, &external).unwrap().jwks,
            Jwks::default()
        );

        let cause = cache.missing_keys(&platform, &external).unwrap();
        assert_eq!(
            cause,
            "no token signing keys from https://login: /keys lists no keys"
        );
    }

    #[test]
    fn keeps_every_ca_file_of_an_issuer() {
        let with_ca = |file: &str| {
            let mut spec = application(Some("https://login"));
            spec.auth.as_mut().unwrap().ca_file = Some(file.to_owned());
            spec
        };
        let applications = [
            with_ca("/a"),
            with_ca("/b"),
            with_ca("/a"),
            application(None),
        ];
        let issuers = settings_by_issuer(&PlatformId::new("p").unwrap(), applications.iter());

        let settings = issuers["https://login"].iter();
        let files: Vec<_> = settings.map(|auth| auth.ca_file.as_deref()).collect();
        assert_eq!(files, [Some("/a"), Some("/b")]);
        assert_eq!(issuers["urn:dujiang:p"], []);
    }

    #[tokio::test]
    async fn discovery_requires_the_exact_issuer() {
        let provider = TestProvider::start().await;
        let auth = |issuer| AuthSpec {
            issuer,
            ..AuthSpec::default()
        };
        assert_eq!(
            fetch_from_provider(&auth(provider.url.clone()))
                .await
                .unwrap(),
            provider.issuer.jwks()
        );

        let error = fetch_from_provider(&auth(format!("{}/", provider.url)))
            .await
            .unwrap_err();
        assert!(
            error.to_string().contains("correct spec.auth.issuer"),
            "{error}"
        );
    }
}
