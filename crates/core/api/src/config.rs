//! Configuration files of the API server: access settings and the OIDC provider.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::auth::is_loopback_url;
use crate::validation::{FieldError, FieldErrors, check_url};

/// The manifest's access settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessSpec {
    /// File, on every control server host, with Cedar policies in addition to the built-in ones.
    pub policies: Option<PathBuf>,
    /// Marks a production platform, where fault drills need approval.
    pub production: bool,
    /// Whether planned moves need approval.
    pub approve_moves: bool,
}

/// The OpenID Connect provider for console logins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OidcConfig {
    /// Issuer URL, exactly as in the `iss` claim.
    pub issuer: String,
    /// The console's client ID.
    pub client_id: String,
    /// File, on every control server host, with the client secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_secret_file: Option<PathBuf>,
    /// Public base URL of the console.
    pub console_url: String,
    /// The ID token claim that holds the user name.
    #[serde(default = "default_username_claim")]
    pub username_claim: String,
    /// PEM file, on every control server host, with the CA of the provider's TLS certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
}

fn default_username_claim() -> String {
    "preferred_username".to_owned()
}

impl OidcConfig {
    /// Returns all validation errors.
    pub fn validate(&self) -> Vec<FieldError> {
        let mut errors = FieldErrors::default();
        if self.issuer.starts_with("https://") {
            errors.check("issuer", check_url(&self.issuer));
            errors.require(
                self.ca_file.is_some(),
                "ca_file",
                "is required to verify the provider's TLS certificate",
            );
        } else if !is_loopback_url(&self.issuer) {
            errors.add(
                "issuer",
                format!("{:?} must start with https://", self.issuer),
            );
        }

        errors.check("console_url", check_url(&self.console_url));
        errors.0
    }
}
