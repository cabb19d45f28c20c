//! Stores objects below a prefix in an S3 bucket, with Object Lock if the bucket has that feature.
//!
//! Object Lock protects a version, not a key: any client with write access can still hide a locked version behind a
//! delete marker or a newer version. Listings therefore cover all versions.

use std::path::Path;
use std::time::Duration;

use data_encoding::{BASE64, HEXLOWER};
use dujiang_api::backup::S3Storage;
use dujiang_api::net::s3_addressing::S3Addressing;
use dujiang_pki::anonymous_http_client;
use dujiang_service::files::SYSTEM_ROOTS;
use dujiang_service::s3::signature::{
    Credentials, DATE, DATE_FORMAT, Message, PAYLOAD_HASH, Query, encode_path, encode_query,
};
use dujiang_service::s3::xml;
use dujiang_service::text_file;
use jiff::Timestamp;
use reqwest::header::{self, HeaderMap, HeaderValue};
use reqwest::{Client, Method, Response, StatusCode};
use ring::digest::{SHA256, digest};
use tokio::sync::OnceCell;

use crate::compression::OBJECT_BYTES_MAX;
use crate::error::Error;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of one S3 request. It is long enough to transfer the backup of a full control store at 1 MiB/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Debug)]
pub(crate) struct Bucket {
    client: Client,
    storage: S3Storage,
    credentials: Credentials,
    /// The prefix of all object keys. The prefix is empty or ends with a slash.
    prefix: String,
    has_object_lock: OnceCell<bool>,
}

/// A request to the S3 service. The default value is a `GET` of the bucket itself.
#[derive(Default)]
struct Request<'a> {
    method: Method,
    key: Option<&'a str>,
    query: Query,
    headers: HeaderMap,
    body: Vec<u8>,
}

fn query(pairs: &[(&str, &str)]) -> Query {
    pairs
        .iter()
        .map(|&(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

fn read_file(path: &Path) -> Result<String, Error> {
    text_file::read(path).map_err(|source| Error::File {
        path: path.to_owned(),
        source,
    })
}

impl Bucket {
    pub(crate) fn open(storage: &S3Storage, path: &Path) -> Result<Self, Error> {
        let roots = read_file(
            storage
                .ca_file
                .as_deref()
                .unwrap_or(Path::new(SYSTEM_ROOTS)),
        )?;
        let client = anonymous_http_client(&roots)?
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT)
            .build()?;

        let credentials =
            dujiang_service::files::read_s3_keys(&storage.credentials_file).map_err(|source| {
                Error::File {
                    path: storage.credentials_file.clone(),
                    source,
                }
            })?;

        let mut prefix = path.to_string_lossy().trim_matches('/').to_owned();
        if !prefix.is_empty() {
            prefix.push('/');
        }

        Ok(Self {
            client,
            storage: storage.clone(),
            credentials,
            prefix,
            has_object_lock: OnceCell::new(),
        })
    }

    /// Signs and sends a request. Any status but 2xx is an error.
    async fn send(&self, request: Request<'_>) -> Result<Response, Error> {
        let Request {
            method,
            key,
            query,
            mut headers,
            body,
        } = request;
        let S3Storage {
            endpoint,
            bucket,
            addressing,
            ..
        } = &self.storage;
        let key = key.map_or_default(|key| format!("{}{key}", self.prefix));
        let (host, path) =
            S3Addressing::resolve(*addressing, endpoint).locate(endpoint, bucket, &key);
        let path = encode_path(&path);

        let date = Timestamp::now().strftime(DATE_FORMAT).to_string();
        let hash = HEXLOWER.encode(digest(&SHA256, &body).as_ref());
        headers.insert(header::HOST, HeaderValue::from_str(&host)?);
        headers.insert(DATE, HeaderValue::from_str(&date)?);
        headers.insert(PAYLOAD_HASH, HeaderValue::from_str(&hash)?);
        let message = Message {
            method: &method,
            path: &path,
            query: &query,
            headers: &headers,
        };
        let authorization = message.sign(&self.credentials, &self.storage.region);

        let separator = if query.is_empty() { "" } else { "?" };
        let url = format!("https://{host}{path}{separator}{}", encode_query(&query));
        let request = self
            .client
            .request(method, url)
            .headers(headers)
            .header(header::AUTHORIZATION, authorization);
        let response = request.body(body).send().await?;

        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let code = xml::text(&response.text().await?, "Code").unwrap_or_default();
        Err(Error::Status { status, code })
    }

    pub(crate) async fn has_object_lock(&self) -> Result<bool, Error> {
        self.has_object_lock
            .get_or_try_init(|| self.read_lock_configuration())
            .await
            .copied()
    }

    async fn read_lock_configuration(&self) -> Result<bool, Error> {
        let request = Request {
            query: query(&[("object-lock", "")]),
            ..Request::default()
        };

        match self.send(request).await {
            Ok(response) => {
                let state = xml::text(&response.text().await?, "ObjectLockEnabled");
                Ok(state.as_deref() == Some("Enabled"))
            }
            Err(Error::Status { status, code })
                if status == StatusCode::NOT_IMPLEMENTED
                    || code == "ObjectLockConfigurationNotFoundError" =>
            {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn put(
        &self,
        key: &str,
        body: Vec<u8>,
        retain_until: Option<Timestamp>,
    ) -> Result<(), Error> {
        let mut headers = HeaderMap::new();
        if let Some(until) = retain_until
            && self.has_object_lock().await?
        {
            // S3 locks only an upload that has a checksum.
            let checksum = BASE64.encode(digest(&SHA256, &body).as_ref());
            let until = format!("{until:.0}");
            headers.insert("x-amz-checksum-sha256", HeaderValue::from_str(&checksum)?);
            headers.insert(
                "x-amz-object-lock-mode",
                HeaderValue::from_static("COMPLIANCE"),
            );
            headers.insert(
                "x-amz-object-lock-retain-until-date",
                HeaderValue::from_str(&until)?,
            );
        }

        let request = Request {
            method: Method::PUT,
            key: Some(key),
            query: Query::new(),
            headers,
            body,
        };
        self.send(request).await.map(drop)
    }

    /// Locks the oldest version of an object, with S3's `PutObjectRetention`.
    pub(crate) async fn lock(&self, key: &str, until: Timestamp) -> Result<(), Error> {
        let oldest = self.versions(key).await?.pop();
        let oldest = oldest.ok_or_else(|| Error::Missing(key.to_owned()))?;

        let body = format!(
            r#"<Retention xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Mode>COMPLIANCE</Mode><RetainUntilDate>{until:.0}</RetainUntilDate></Retention>"#
        );
        let checksum = BASE64.encode(digest(&SHA256, body.as_bytes()).as_ref());
        let mut headers = HeaderMap::new();
        headers.insert("x-amz-checksum-sha256", HeaderValue::from_str(&checksum)?);

        let request = Request {
            method: Method::PUT,
            key: Some(key),
            query: query(&[("retention", ""), ("versionId", oldest.as_str())]),
            headers,
            body: body.into_bytes(),
        };
        self.send(request).await.map(drop)
    }

    /// Reads the given version of an object, or else the current version. Returns `None` if the key does not exist.
    pub(crate) async fn get(
        &self,
        key: &str,
        version: Option<&str>,
    ) -> Result<Option<Vec<u8>>, Error> {
        let request = Request {
            key: Some(key),
            query: version.map_or_default(|id| query(&[("versionId", id)])),
            ..Request::default()
        };
        let response = match self.send(request).await {
            Err(Error::Status { code, .. }) if code == "NoSuchKey" => return Ok(None),
            result => result?,
        };

        let bytes_max = usize::try_from(OBJECT_BYTES_MAX).unwrap_or(usize::MAX);
        let content = dujiang_pki::read_limited(response, bytes_max).await?;
        if content.is_truncated {
            return Err(Error::TooLarge(key.to_owned()));
        }

        Ok(Some(content.bytes))
    }

    /// Lists all versions of the objects directly below `prefix`, with S3's `ListObjectVersions`. Returns the XML of
    /// all result pages, concatenated.
    async fn list_versions(&self, prefix: &str) -> Result<String, Error> {
        let first = query(&[("versions", ""), ("delimiter", "/"), ("prefix", prefix)]);
        let mut current = first.clone();
        let mut pages = String::new();

        loop {
            let request = Request {
                query: current.clone(),
                ..Request::default()
            };
            let page = self.send(request).await?.text().await?;
            pages.push_str(&page);
            if xml::text(&page, "IsTruncated").ok_or(Error::Listing)? == "false" {
                return Ok(pages);
            }

            let mut next = first.clone();
            for (parameter, element) in [
                ("key-marker", "NextKeyMarker"),
                ("version-id-marker", "NextVersionIdMarker"),
            ] {
                let marker = xml::text(&page, element).filter(|marker| !marker.is_empty());
                next.extend(marker.map(|marker| (parameter.to_owned(), marker)));
            }
            if next == current || next == first {
                return Err(Error::Listing);
            }
            current = next;
        }
    }

    /// Lists the IDs of the stored versions of the S3 object `key`, newest first.
    pub(crate) async fn versions(&self, key: &str) -> Result<Vec<String>, Error> {
        let key = format!("{}{key}", self.prefix);
        let listing = self.list_versions(&key).await?;

        xml::all(&listing, "Version")
            .into_iter()
            .filter(|version| xml::text(version, "Key").as_ref() == Some(&key))
            .map(|version| xml::text(version, "VersionId").ok_or(Error::Listing))
            .collect()
    }

    pub(crate) async fn list(&self, dir: &str) -> Result<Vec<String>, Error> {
        let prefix = format!("{}{dir}/", self.prefix);
        let listing = self.list_versions(&prefix).await?;

        let mut names = Vec::new();
        for (element, field) in [("Version", "Key"), ("CommonPrefixes", "Prefix")] {
            for item in xml::all(&listing, element) {
                let key = xml::text(item, field).ok_or(Error::Listing)?;
                let name = key.strip_prefix(&prefix).ok_or(Error::Listing)?;
                names.push(name.trim_end_matches('/').to_owned());
            }
        }
        Ok(names)
    }

    /// Whether no object is visible below the prefix. Versions that a delete marker hides do not count, because the
    /// backup tools do not see them.
    pub(crate) async fn is_empty(&self) -> Result<bool, Error> {
        let request = Request {
            query: query(&[
                ("list-type", "2"),
                ("max-keys", "1"),
                ("prefix", &self.prefix),
            ]),
            ..Request::default()
        };

        let page = self.send(request).await?.text().await?;
        let is_truncated = xml::text(&page, "IsTruncated").ok_or(Error::Listing)? != "false";
        Ok(!is_truncated && xml::all(&page, "Contents").is_empty())
    }

    pub(crate) async fn delete(&self, key: &str) -> Result<(), Error> {
        for version in self.versions(key).await? {
            let request = Request {
                method: Method::DELETE,
                key: Some(key),
                query: query(&[("versionId", version.as_str())]),
                ..Request::default()
            };
            self.send(request).await?;
        }

        Ok(())
    }
}
