//! The platform's issuer of JWT access tokens (RFC 7519), signed with ES256 (RFC 7518, section 3.4).

use std::path::Path;
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dujiang_service::text_file;
use dujiang_types::auth::{AppTokenRequest, Jwks};
use ring::digest::{SHA256, digest};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};

use crate::crypto::new_key_pair;
use crate::error::Error;

/// Signs access tokens with a key that is used for nothing else.
#[derive(Debug)]
pub struct TokenIssuer {
    name: String,
    key: EcdsaKeyPair,
    public_key: Value,
}

impl TokenIssuer {
    /// Creates an issuer of access tokens with a new signing key, which is kept only in memory. `name` becomes the
    /// `iss` claim of its tokens.
    pub fn generate(name: String) -> Result<Self, Error> {
        Self::new(name, &new_key_pair()?)
    }

    pub(crate) fn new(name: String, key: &rcgen::KeyPair) -> Result<Self, Error> {
        let key = EcdsaKeyPair::from_pkcs8(
            &ECDSA_P256_SHA256_FIXED_SIGNING,
            key.serialized_der(),
            &SystemRandom::new(),
        )
        .map_err(|error| {
            Error::Invalid(format!("the token signing key is not a P-256 key: {error}"))
        })?;

        let public_key = public_jwk(key.public_key().as_ref());
        Ok(Self {
            name,
            key,
            public_key,
        })
    }

    /// The public key that verifies this issuer's tokens.
    pub fn jwks(&self) -> Jwks {
        Jwks {
            keys: vec![self.public_key.clone()],
            stamp: None,
        }
    }

    /// Issues a JWT access token for the application `audience`, with the subject, scopes and lifetime in `request`,
    /// valid from now. The request's additional claims never replace the standard ones.
    pub fn issue(&self, audience: &str, request: &AppTokenRequest) -> Result<String, Error> {
        let now = SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .as_secs();
        let header = json!({"alg": "ES256", "typ": "JWT", "kid": self.public_key["kid"]});
        let mut claims = json!(request.claims);
        claims["iss"] = self.name.as_str().into();
        claims["aud"] = audience.into();
        claims["sub"] = request.subject.as_str().into();
        claims["scope"] = request.scopes.join(" ").into();
        claims["iat"] = now.into();
        claims["exp"] = (now + u64::from(request.ttl_s)).into();

        let message = [header, claims]
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".");
        let signature = self.key.sign(&SystemRandom::new(), message.as_bytes());
        let signature =
            signature.map_err(|_| Error::Invalid("signing the access token failed".to_owned()))?;
        Ok(format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }
}

/// Converts a P-256 public key to a JSON Web Key for verifying access tokens. `point` is the uncompressed form: the
/// byte 4, then both coordinates.
pub(crate) fn public_jwk(point: &[u8]) -> Value {
    let (x, y) = point[1..].split_at(32);
    let [x, y] = [x, y].map(|coordinate| URL_SAFE_NO_PAD.encode(coordinate));

    // The key ID is the JWK thumbprint (RFC 7638).
    let canonical = format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#);
    let kid = URL_SAFE_NO_PAD.encode(digest(&SHA256, canonical.as_bytes()));
    json!({"kty": "EC", "crv": "P-256", "x": x, "y": y, "kid": kid, "alg": "ES256", "use": "sig"})
}

/// Reads a file that holds one JWT from an external provider. Other content is an error, so that a wrong path never sends a
/// secret to an application.
pub fn read_token_file(path: &Path) -> Result<String, Error> {
    parse_token(path, &read(path)?)
}

/// Like [`read_token_file`], for a file that stays on a host because a resource names the file. Refuses a file that every
/// user can read.
pub fn read_token_credential(path: &Path) -> Result<String, Error> {
    let text = dujiang_service::files::read_credential(path).map_err(Error::file("read", path))?;
    parse_token(path, &text)
}

fn parse_token(path: &Path, text: &str) -> Result<String, Error> {
    let parts: Vec<&str> = text.trim().split('.').collect();
    if parts.len() != 3
        || parts
            .iter()
            .any(|part| URL_SAFE_NO_PAD.decode(part).is_err())
    {
        let reason = "the file must contain one JWT access token and nothing else".to_owned();
        return Err(Error::Unusable {
            path: path.to_owned(),
            reason,
        });
    }

    Ok(text.trim().to_owned())
}

fn read(path: &Path) -> Result<String, Error> {
    text_file::read(path).map_err(Error::file("read", path))
}
