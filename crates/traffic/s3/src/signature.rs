//! Creates and verifies the `Authorization` header of AWS Signature Version 4, in its variant for S3.

use std::collections::BTreeMap;

use axum::http::{HeaderMap, HeaderName, HeaderValue, Method};
use data_encoding::HEXLOWER;
use dujiang_api::protocol::Secret;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::digest::{SHA256, digest};
use ring::hmac::{self, HMAC_SHA256, Key};
use serde::Deserialize;

use crate::error::Error;

pub(crate) const DATE: &str = "x-amz-date";
pub(crate) const DATE_FORMAT: &str = "%Y%m%dT%H%M%SZ";
pub(crate) const PAYLOAD_HASH: &str = "x-amz-content-sha256";

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const SKEW_MAX: SignedDuration = SignedDuration::from_mins(15);
const QUERY_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
const PATH_ESCAPES: &AsciiSet = &QUERY_ESCAPES.remove(b'/');

/// Decoded query parameters.
pub(crate) type Query = BTreeMap<String, String>;

#[derive(Debug, Deserialize)]
pub(crate) struct Credentials {
    pub(crate) access_key: String,
    pub(crate) secret_key: Secret,
}

/// What a signature covers.
pub(crate) struct Message<'a> {
    pub(crate) method: &'a Method,
    /// Percent-encoded, as it is sent.
    pub(crate) path: &'a str,
    pub(crate) query: &'a Query,
    pub(crate) headers: &'a HeaderMap,
}

pub(crate) fn encode_path(path: &str) -> String {
    utf8_percent_encode(path, PATH_ESCAPES).to_string()
}

pub(crate) fn encode_query(query: &Query) -> String {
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
pub(crate) fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}

/// `scope` is `DAY/REGION/s3/aws4_request`.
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
    pub(crate) fn sign(&self, credentials: &Credentials, region: &str) -> String {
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

    /// Checks that it was recently signed with these credentials, for any region.
    pub(crate) fn verify(&self, credentials: &Credentials, now: Timestamp) -> Result<(), Error> {
        let fields = header_text(self.headers, "authorization")
            .strip_prefix(ALGORITHM)
            .ok_or(Error::AccessDenied(
                "sign the request with Signature Version 4 in the Authorization header",
            ))?;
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
            return Err(Error::Signature);
        }

        let key = signing_key(&credentials.secret_key, scope);
        hmac::verify(
            &key,
            self.string_to_sign(scope, &names).as_bytes(),
            &signature,
        )
        .map_err(|_| Error::Signature)?;

        let signed_at = DateTime::strptime(DATE_FORMAT, header_text(self.headers, DATE))
            .and_then(|time| Offset::UTC.to_timestamp(time));
        match signed_at {
            Ok(time) if now.duration_since(time).abs() <= SKEW_MAX => Ok(()),
            _ => Err(Error::Skewed),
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
