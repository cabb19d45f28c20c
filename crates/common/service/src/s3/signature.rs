//! Creates and verifies the `Authorization` header of AWS Signature Version 4, in its variant for S3.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use dujiang_types::Secret;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use ring::digest::{SHA256, digest};
use ring::hmac::{self, HMAC_SHA256, Key};
use serde::Deserialize;

/// The name of the HTTP header that states when an S3 request was signed.
pub const DATE: &str = "x-amz-date";
/// The `strftime` format of the timestamp in the [`DATE`] header of a signed S3 request, such as `20260105T083000Z`.
pub const DATE_FORMAT: &str = "%Y%m%dT%H%M%SZ";
/// The name of the HTTP header that carries the SHA-256 of an S3 request's body, in hexadecimal.
pub const PAYLOAD_HASH: &str = "x-amz-content-sha256";

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const SKEW_MAX: SignedDuration = SignedDuration::from_mins(15);
const QUERY_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
const PATH_ESCAPES: &AsciiSet = &QUERY_ESCAPES.remove(b'/');

/// Why a request's signature is not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum SignatureError {
    #[error("the request has no signature of version 4")]
    Missing,
    #[error("the signature does not match")]
    Mismatch,
    #[error("the signature is too old or too new")]
    Skewed,
}

/// The query parameters of an S3 request, not percent-encoded, and sorted by name as the signature requires.
pub type Query = BTreeMap<String, String>;

/// The access key ID and secret key with which S3 requests are signed and verified, as a credentials file holds them.
#[derive(Debug, Deserialize)]
pub struct Credentials {
    /// The public ID of the S3 access key, which each signed request names.
    pub access_key: String,
    /// The secret from which the signatures of S3 requests are computed. Requests never contain it.
    pub secret_key: Secret,
}

/// The parts of an HTTP request that a signature covers.
pub struct Message<'a> {
    /// The HTTP method of the S3 request that is signed or verified.
    pub method: &'a Method,
    /// The request path, percent-encoded as it is sent.
    pub path: &'a str,
    /// The query parameters of the S3 request, not yet percent-encoded. The signature covers all of them.
    pub query: &'a Query,
    /// All headers of the S3 request. Signing covers every header, and verification uses those that the request lists
    /// as signed.
    pub headers: &'a HeaderMap,
}

/// Percent-encodes a request path as AWS Signature Version 4 requires, leaving the slashes.
pub fn encode_path(path: &str) -> String {
    utf8_percent_encode(path, PATH_ESCAPES).to_string()
}

/// Builds the query string as AWS Signature Version 4 requires: percent-encoded `name=value` pairs, sorted by name.
pub fn encode_query(query: &Query) -> String {
    let pairs: Vec<String> = query
        .iter()
        .map(|(name, value)| {
            format!(
                "{}={}",
                utf8_percent_encode(name, QUERY_ESCAPES),
                utf8_percent_encode(value, QUERY_ESCAPES)
            )
        })
        .collect();
    pairs.join("&")
}

/// A header's value; empty if it is missing or not ASCII.
pub fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}

/// Derives the signing key from a secret access key. `scope` is `DAY/REGION/s3/aws4_request`.
fn signing_key(secret: &Secret, scope: &str) -> Key {
    let root = Key::new(HMAC_SHA256, format!("AWS4{}", secret.0).as_bytes());
    scope.splitn(4, '/').fold(root, |key, part| {
        Key::new(HMAC_SHA256, hmac::sign(&key, part.as_bytes()).as_ref())
    })
}

fn collapse_spaces(value: &HeaderValue) -> String {
    let text = String::from_utf8_lossy(value.as_bytes());
    let words: Vec<&str> = text.split_whitespace().collect();
    words.join(" ")
}

impl Message<'_> {
    fn string_to_sign(&self, scope: &str, names: &[&str]) -> String {
        let mut lines = vec![
            self.method.to_string(),
            self.path.to_owned(),
            encode_query(self.query),
        ];
        for name in names {
            let values: Vec<String> = self
                .headers
                .get_all(*name)
                .iter()
                .map(collapse_spaces)
                .collect();
            lines.push(format!("{name}:{}", values.join(",")));
        }
        lines.extend([
            String::new(),
            names.join(";"),
            header_text(self.headers, PAYLOAD_HASH).to_owned(),
        ]);

        let hash = HEXLOWER.encode(digest(&SHA256, lines.join("\n").as_bytes()).as_ref());
        format!(
            "{ALGORITHM}\n{}\n{scope}\n{hash}",
            header_text(self.headers, DATE)
        )
    }

    /// The `Authorization` header that signs all other headers, which include the host, [`DATE`] and [`PAYLOAD_HASH`].
    pub fn sign(&self, credentials: &Credentials, region: &str) -> String {
        let day = header_text(self.headers, DATE)
            .split('T')
            .next()
            .unwrap_or_default();
        let scope = format!("{day}/{region}/s3/aws4_request");
        let mut names: Vec<&str> = self.headers.keys().map(HeaderName::as_str).collect();
        names.sort_unstable();

        let key = signing_key(&credentials.secret_key, &scope);
        let signature = hmac::sign(&key, self.string_to_sign(&scope, &names).as_bytes());
        format!(
            "{ALGORITHM} Credential={}/{scope}, SignedHeaders={}, Signature={}",
            credentials.access_key,
            names.join(";"),
            HEXLOWER.encode(signature.as_ref())
        )
    }

    /// Checks that the request was signed with these credentials, for any region, within 15 minutes of `now`.
    pub fn verify(&self, credentials: &Credentials, now: Timestamp) -> Result<(), SignatureError> {
        let fields = header_text(self.headers, "authorization")
            .strip_prefix(ALGORITHM)
            .ok_or(SignatureError::Missing)?;
        let field = |prefix: &str| {
            fields
                .split(',')
                .find_map(|field| field.trim().strip_prefix(prefix))
                .unwrap_or_default()
        };

        let (access_key, scope) = field("Credential=").split_once('/').unwrap_or_default();
        let signature = HEXLOWER
            .decode(field("Signature=").as_bytes())
            .unwrap_or_default();
        let names: Vec<&str> = field("SignedHeaders=").split(';').collect();
        // Repeating the name of a long header would multiply the text to hash.
        if access_key != credentials.access_key || names.len() > self.headers.len() {
            return Err(SignatureError::Mismatch);
        }

        let key = signing_key(&credentials.secret_key, scope);
        hmac::verify(
            &key,
            self.string_to_sign(scope, &names).as_bytes(),
            &signature,
        )
        .map_err(|_| SignatureError::Mismatch)?;

        let signed_at = DateTime::strptime(DATE_FORMAT, header_text(self.headers, DATE))
            .and_then(|time| Offset::UTC.to_timestamp(time));
        match signed_at {
            Ok(time) if now.duration_since(time).abs() <= SKEW_MAX => Ok(()),
            _ => Err(SignatureError::Skewed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result of botocore's `S3SigV4Auth` for the request below.
    const AUTHORIZATION: &str = "AWS4-HMAC-SHA256 Credential=shop/20250101/us-east-1/s3/aws4_request, \
        SignedHeaders=host;x-amz-content-sha256;x-amz-date;x-amz-meta-a, \
        Signature=efa02cfbbca1a98aaa91f4fcad48bfde2c71d517efd66401ca2ab00690a1fae2";

    fn credentials(secret: &str) -> Credentials {
        Credentials {
            access_key: "shop".to_owned(),
            secret_key: Secret(secret.to_owned()),
        }
    }

    #[test]
    fn agrees_with_botocore() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("host", "127.0.0.1:9"),
            (DATE, "20250101T000000Z"),
            (PAYLOAD_HASH, "UNSIGNED-PAYLOAD"),
            ("x-amz-meta-a", "b   c"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        let path = encode_path("/shop/a b+é~");
        let query = Query::from([
            ("uploadId".to_owned(), "a/b".to_owned()),
            ("tagging".to_owned(), String::new()),
        ]);
        let unsigned = Message {
            method: &Method::PUT,
            path: &path,
            query: &query,
            headers: &headers,
        };
        assert_eq!(
            unsigned.sign(&credentials("secret"), "us-east-1"),
            AUTHORIZATION
        );

        let mut with_signature = headers.clone();
        with_signature.insert("authorization", HeaderValue::from_static(AUTHORIZATION));
        let signed = Message {
            headers: &with_signature,
            ..unsigned
        };
        let altered = Message {
            path: "/shop/b",
            ..signed
        };
        let now: Timestamp = "2025-01-01T00:01:00Z".parse().unwrap();

        signed.verify(&credentials("secret"), now).unwrap();
        assert!(signed.verify(&credentials("other"), now).is_err());
        assert!(
            signed
                .verify(&credentials("secret"), now + SKEW_MAX)
                .is_err()
        );
        assert!(altered.verify(&credentials("secret"), now).is_err());
        assert!(unsigned.verify(&credentials("secret"), now).is_err());
    }
}
