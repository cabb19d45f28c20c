//! OAuth 2 access tokens for the clients of an application, and the issuer that the application trusts.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::PlatformId;

/// Maximum lifetime of a token issued by the platform, in seconds. Tokens cannot be revoked.
pub const TOKEN_TTL_S_MAX: u32 = 24 * 60 * 60;
/// Maximum size of subject, scopes and claims together, so that the token fits into a request header.
const CLAIM_BYTES_MAX: usize = 2048;
/// Claims that only the issuer sets (RFC 7519, section 4.1; RFC 8693, section 4.2).
const RESERVED_CLAIMS: [&str; 8] = ["iss", "sub", "aud", "exp", "nbf", "iat", "jti", "scope"];

/// Why a token cannot be issued as requested. A message starts with the field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum TokenRequestError {
    #[error("claims: subject, scopes and claims exceed {CLAIM_BYTES_MAX} bytes")]
    TooLarge,
    #[error("subject: must not be empty")]
    EmptySubject,
    #[error("scopes: {scope:?} must be printable ASCII without spaces")]
    InvalidScope { scope: String },
    #[error("claims: {name} is set by the issuer; remove it")]
    ReservedClaim { name: &'static str },
    #[error("ttl_s: {ttl_s} is not between 1 and {TOKEN_TTL_S_MAX}")]
    InvalidTtl { ttl_s: u32 },
}

/// The `iss` claim of tokens that the platform issues.
pub fn platform_issuer(platform: &PlatformId) -> String {
    format!("urn:dujiang:{platform}")
}

/// The external OIDC provider that issues an application's access tokens in place of the platform.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AuthSpec {
    /// Issuer URL, exactly as in the `iss` claim. The signing keys are found by OIDC discovery.
    pub issuer: String,
    /// The value that the `aud` (audience) claim of an access token must have for the token to be accepted.
    pub audience: String,
    /// PEM file, on every agent host, with the CA of the provider's TLS certificate. Required for HTTPS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<String>,
    /// File, on every control server host, with an access token for reading the application's reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report_token_file: Option<String>,
    /// File, on the supervisor's host, with an access token for drills and generated load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill_token_file: Option<String>,
}

impl AuthSpec {
    /// Returns the validation errors, each starting with the field's name.
    pub fn validate(&self) -> Vec<String> {
        let mut errors = Vec::new();
        if self.issuer.starts_with("https://") {
            if self.ca_file.is_none() {
                errors.push(
                    "ca_file: is required to verify the provider's TLS certificate".to_owned(),
                );
            }
        } else if !is_loopback_url(&self.issuer) {
            errors.push(format!(
                "issuer: {:?} must start with https://",
                self.issuer
            ));
        }

        if self.audience.is_empty() {
            errors.push("audience: must not be empty".to_owned());
        }

        for (field, file) in [
            ("ca_file", &self.ca_file),
            ("report_token_file", &self.report_token_file),
            ("drill_token_file", &self.drill_token_file),
        ] {
            if let Some(file) = file.as_ref().filter(|file| !file.starts_with('/')) {
                errors.push(format!("{field}: {file:?} must be an absolute path"));
            }
        }

        errors
    }
}

/// True for `http://ADDRESS:PORT[/PATH]` with a loopback address: the only URLs trusted without TLS.
pub fn is_loopback_url(url: &str) -> bool {
    let address = url
        .strip_prefix("http://")
        .and_then(|rest| rest.split('/').next()?.parse().ok());
    address.is_some_and(|address: SocketAddr| address.ip().is_loopback())
}

/// A JSON Web Key Set (RFC 7517, section 5).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Jwks {
    /// Public keys, as the issuer publishes them.
    #[schema(value_type = Vec<Object>)]
    pub keys: Vec<Value>,
    /// For the platform's own key set, a digest of which versions of the root key `token-signing` are active and
    /// trusted. Absent for an external issuer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stamp: Option<String>,
}

/// Body of `POST /v1/applications/{name}/tokens`. The application defines what scopes and claims mean.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AppTokenRequest {
    /// The client that the token identifies, which becomes the token's `sub` claim.
    pub subject: String,
    /// The permissions that the token grants, which become the elements of its `scope` claim.
    #[serde(default)]
    pub scopes: Vec<String>,
    /// Further claims to include in the token, by name. The application defines their meaning.
    #[serde(default)]
    pub claims: BTreeMap<String, String>,
    /// Lifetime in seconds, from 1 to 86400.
    pub ttl_s: u32,
}

impl AppTokenRequest {
    /// Builds the request for an application's access token with this subject, scopes and claims, and with the maximum
    /// lifetime of 24 hours.
    pub fn new(subject: &str, scopes: &[&str], claims: &[(&str, &str)]) -> Self {
        Self {
            subject: subject.to_owned(),
            scopes: scopes.iter().map(|&scope| scope.to_owned()).collect(),
            claims: claims
                .iter()
                .map(|&(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            ttl_s: TOKEN_TTL_S_MAX,
        }
    }

    /// Returns the first validation error, starting with the field's name.
    pub fn validate(&self) -> Result<(), TokenRequestError> {
        if serde_json::to_vec(self).map_or(true, |json| json.len() > CLAIM_BYTES_MAX) {
            return Err(TokenRequestError::TooLarge);
        }

        if self.subject.is_empty() {
            return Err(TokenRequestError::EmptySubject);
        }

        let is_scope =
            |scope: &str| !scope.is_empty() && scope.bytes().all(|byte| byte.is_ascii_graphic());
        if let Some(scope) = self.scopes.iter().find(|scope| !is_scope(scope)) {
            return Err(TokenRequestError::InvalidScope {
                scope: scope.clone(),
            });
        }

        if let Some(name) = RESERVED_CLAIMS
            .iter()
            .find(|name| self.claims.contains_key(**name))
        {
            return Err(TokenRequestError::ReservedClaim { name });
        }

        if !(1..=TOKEN_TTL_S_MAX).contains(&self.ttl_s) {
            return Err(TokenRequestError::InvalidTtl { ttl_s: self.ttl_s });
        }

        Ok(())
    }
}

/// An issued access token (RFC 6749, section 5.1).
#[derive(Serialize, Deserialize, ToSchema)]
pub struct AppToken {
    /// The signed JWT.
    pub access_token: String,
    /// The type of the access token, which is always `Bearer`.
    pub token_type: String,
    /// The number of seconds for which the access token is valid after it was issued.
    pub expires_in: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_trusted_only_on_loopback() {
        assert!(is_loopback_url("http://127.0.0.1:80/realm") && is_loopback_url("http://[::1]:80"));
        for url in [
            "http://10.0.0.1:80",
            "http://127.0.0.1:80@evil.example",
            "http://127.0.0.1.evil.example:80",
            "",
        ] {
            assert!(!is_loopback_url(url), "{url}");
        }
    }
}
