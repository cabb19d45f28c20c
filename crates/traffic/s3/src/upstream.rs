//! The client of the object store: signed S3 requests, and the two calls that are specific to SeaweedFS.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use axum::http::{HeaderValue, Method, StatusCode, header};
use data_encoding::BASE64;
use dujiang_api::bindings::BUCKET_REGION;
use dujiang_api::net::s3_addressing::S3Addressing;
use dujiang_api::storage::object_store::ports;
use dujiang_assignment::{StorageAssignment, bucket_name};
use dujiang_pki::{StorageKey, anonymous_http_client};
use dujiang_service::files::{self, SYSTEM_ROOTS};
use dujiang_service::s3::signature::{
    Credentials, DATE, DATE_FORMAT, Message, PAYLOAD_HASH, encode_path, encode_query, header_text,
};
use dujiang_service::s3::xml;
use dujiang_service::text_file;
use jiff::Timestamp;
use reqwest::{Client, RequestBuilder, Response};
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;

use crate::error::Error;
use crate::request::{COPY_SOURCE, S3Request};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long an idle connection to the store is kept. It is shorter than the servers' idle timeouts, so that no request
/// is sent just as a server closes.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(8);
/// The timeout of the gateway's own requests to the store. A program's request has no timeout: it lasts as long as the
/// program waits.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const READ_RETRIES: u32 = 7;
/// The delay before the first retry of a read. The delay doubles with each retry.
const RETRY_DELAY: Duration = Duration::from_millis(10);

pub(crate) struct Upstream {
    client: Client,
    /// The address of the object store's S3 API, as `HOST` or `HOST:PORT`.
    endpoint: String,
    addressing: S3Addressing,
    region: String,
    credentials: Credentials,
    seaweedfs: Option<SeaweedFs>,
    /// Whether the store is SeaweedFS. This is also true for an existing S3 service that identifies itself as
    /// SeaweedFS.
    is_seaweedfs: OnceCell<bool>,
}

struct SeaweedFs {
    filer: SocketAddr,
    hosts: Vec<IpAddr>,
    /// Whether a volume without files needs two copies too. New masters learn the highest volume number from any two hosts.
    counts_empty_volumes: bool,
}

/// The response of a SeaweedFS volume server to `GET /status`, which lists the volumes on that host.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct VolumeServerStatus {
    volumes: Option<Vec<Volume>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Volume {
    id: u32,
    file_count: u64,
}

/// The request body of etcd's `POST /v3/kv/range`, with which the gateway counts a bucket's entries in the metadata
/// store of SeaweedFS. The keys are in Base64.
#[derive(Serialize)]
struct RangeRequest {
    key: String,
    range_end: String,
    count_only: bool,
}

/// The response of etcd's `POST /v3/kv/range`. etcd sends 64-bit integers as strings, and omits a count of zero.
#[derive(Deserialize)]
struct RangeResponse {
    count: Option<String>,
}

/// Sends a request, and retries a read that the store answers with 500, as S3 asks of its clients.
///
/// SeaweedFS looks for a missing key on all filers, and fails until its circuit breaker has excluded any filer that is
/// down.
pub(crate) async fn send(request: RequestBuilder) -> reqwest::Result<Response> {
    let (client, request) = request.build_split();
    let request = request?;

    for attempt in 0..READ_RETRIES {
        let Some(read) = request.try_clone().filter(|copy| copy.method().is_safe()) else {
            break;
        };

        let response = client.execute(read).await?;
        if response.status() != StatusCode::INTERNAL_SERVER_ERROR {
            return Ok(response);
        }
        tokio::time::sleep(RETRY_DELAY * (1 << attempt)).await;
    }

    client.execute(request).await
}

async fn expect_success(request: RequestBuilder) -> Result<Response, Error> {
    let response = send(request.timeout(CALL_TIMEOUT)).await?;
    if response.status().is_success() {
        Ok(response)
    } else {
        Err(Error::Status(response.status()))
    }
}

impl Upstream {
    /// Creates the client of the object store: of the existing S3 service that `assignment` names, or else of the
    /// SeaweedFS servers at `address`. Fails if the credentials or the CA certificates cannot be read.
    pub(crate) fn new(assignment: &StorageAssignment, address: IpAddr) -> io::Result<Self> {
        let build =
            |builder: Result<reqwest::ClientBuilder, dujiang_pki::Error>| -> io::Result<Client> {
                builder
                    .map_err(io::Error::other)?
                    .redirect(reqwest::redirect::Policy::none())
                    .connect_timeout(CONNECT_TIMEOUT)
                    .pool_idle_timeout(POOL_IDLE_TIMEOUT)
                    .build()
                    .map_err(io::Error::other)
            };

        if let Some(service) = &assignment.s3 {
            let roots = text_file::read(
                service
                    .ca_file
                    .as_deref()
                    .unwrap_or(Path::new(SYSTEM_ROOTS)),
            )?;
            let file = &service.credentials_file;
            let unreadable =
                |error| io::Error::other(format!("cannot read {}: {error}", file.display()));
            return Ok(Self {
                client: build(anonymous_http_client(&roots))?,
                endpoint: service.endpoint.clone(),
                addressing: S3Addressing::resolve(service.addressing, &service.endpoint),
                region: service.region.clone(),
                credentials: files::read_s3_keys(file).map_err(unreadable)?,
                seaweedfs: None,
                is_seaweedfs: OnceCell::new(),
            });
        }

        let key = StorageKey(assignment.key.clone());
        Ok(Self {
            client: build(key.http_client(address))?,
            endpoint: SocketAddr::new(address, ports::S3).to_string(),
            addressing: S3Addressing::Path,
            region: BUCKET_REGION.to_owned(),
            credentials: Credentials {
                access_key: StorageKey::ACCESS_KEY.to_owned(),
                secret_key: key.secret_key(),
            },
            seaweedfs: Some(SeaweedFs {
                filer: SocketAddr::new(address, ports::FILER),
                hosts: assignment.hosts.values().copied().collect(),
                counts_empty_volumes: assignment.founder().is_some(),
            }),
            is_seaweedfs: OnceCell::from(true),
        })
    }

    /// Whether the object store is SeaweedFS, whose listings are unreliable, so that the gateway must build them
    /// itself. For an existing S3 service, the first call sends a request for the bucket `uid` and reads the `Server`
    /// header; the answer is cached.
    pub(crate) async fn is_seaweedfs(&self, uid: &str) -> Result<bool, Error> {
        let ask = || async {
            let request = self.sign(uid, S3Request::new(Method::HEAD, ""))?;
            let response = expect_success(request).await?;
            Ok::<_, Error>(header_text(response.headers(), "server").starts_with("SeaweedFS"))
        };

        self.is_seaweedfs.get_or_try_init(ask).await.copied()
    }

    /// Builds and signs an HTTP request to the object store for the bucket with this UID, without sending it. The
    /// caller adds the body and its length.
    pub(crate) fn sign(&self, uid: &str, request: S3Request) -> Result<RequestBuilder, Error> {
        let S3Request {
            method,
            key,
            query,
            mut headers,
            copy_source,
        } = request;
        let value = |text: &str| {
            HeaderValue::from_bytes(text.as_bytes())
                .map_err(|_| Error::Invalid("a header contains a control character"))
        };

        let bucket = bucket_name(uid);
        let (host, path) = self.addressing.locate(&self.endpoint, &bucket, &key);
        headers.insert(header::HOST, value(&host)?);
        headers.insert(
            DATE,
            value(&Timestamp::now().strftime(DATE_FORMAT).to_string())?,
        );
        headers
            .entry(PAYLOAD_HASH)
            .or_insert(HeaderValue::from_static("UNSIGNED-PAYLOAD"));
        if let Some(source) = copy_source {
            // A copy source has the bucket in its path with either style of addressing.
            let source = encode_path(&format!("/{bucket}/{source}"));
            headers.insert(COPY_SOURCE, value(&source)?);
        }

        let path = encode_path(&path);
        let message = Message {
            method: &method,
            path: &path,
            query: &query,
            headers: &headers,
        };
        let authorization = message.sign(&self.credentials, &self.region);

        let separator = if query.is_empty() { "" } else { "?" };
        let url = format!("https://{host}{path}{separator}{}", encode_query(&query));
        Ok(self
            .client
            .request(method, url)
            .headers(headers)
            .header(header::AUTHORIZATION, authorization))
    }

    /// Sends an S3 request without a body to the bucket with this UID in the object store, and returns the response.
    /// Returns `None` for 404, and fails for any other status but 2xx.
    pub(crate) async fn call(
        &self,
        uid: &str,
        request: S3Request,
    ) -> Result<Option<Response>, Error> {
        match expect_success(self.sign(uid, request)?).await {
            Err(Error::Status(StatusCode::NOT_FOUND)) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Sends a request without a body to the bucket with this UID, and returns the response's body as text. Fails for
    /// any status but 2xx, including 404.
    pub(crate) async fn read(&self, uid: &str, request: S3Request) -> Result<String, Error> {
        Ok(expect_success(self.sign(uid, request)?)
            .await?
            .text()
            .await?)
    }

    pub(crate) async fn put(&self, uid: &str, key: &str, body: String) -> Result<(), Error> {
        let request = self.sign(uid, S3Request::new(Method::PUT, key))?;
        expect_success(
            request
                .header(header::CONTENT_LENGTH, body.len())
                .body(body),
        )
        .await
        .map(drop)
    }

    /// Creates the bucket with this UID in the object store. Succeeds if the bucket already exists, because all
    /// gateways try to create it at the same time.
    pub(crate) async fn create_bucket(&self, uid: &str) -> Result<(), Error> {
        // S3 refuses its default region as a location.
        let configuration = if self.region == BUCKET_REGION {
            String::new()
        } else {
            format!(
                "<CreateBucketConfiguration>{}</CreateBucketConfiguration>",
                xml::element("LocationConstraint", &self.region)
            )
        };
        match self.put(uid, "", configuration).await {
            Ok(()) | Err(Error::Status(StatusCode::CONFLICT)) => {}
            Err(error) => return Err(error),
        }

        // SeaweedFS removes an empty directory in two steps, and would take along an object that is written between them.
        if let Some(SeaweedFs { filer, .. }) = &self.seaweedfs {
            let request = self.client.put(format!(
                "https://{filer}/buckets/{}?tagging",
                bucket_name(uid)
            ));
            expect_success(request.header("Seaweed-X-Amz-Allow-Empty-Folders", "true")).await?;
        }
        Ok(())
    }

    /// Counts the bucket's files and directories in the metadata store of SeaweedFS, which all tenants share, so that
    /// leftover directories count toward the quota. Returns 0 for an existing S3 service.
    pub(crate) async fn metadata_entries(&self, uid: &str) -> Result<u64, Error> {
        let Some(SeaweedFs { filer, .. }) = &self.seaweedfs else {
            return Ok(0);
        };

        // A key continues with a zero byte or a slash, both of which sort before `0`.
        let prefix = format!("/buckets/{}", bucket_name(uid));
        let range = RangeRequest {
            key: BASE64.encode(prefix.as_bytes()),
            range_end: BASE64.encode(format!("{prefix}0").as_bytes()),
            count_only: true,
        };

        let etcd = SocketAddr::new(filer.ip(), ports::ETCD);
        let request = self.client.post(format!("https://{etcd}/v3/kv/range"));
        let response: RangeResponse = expect_success(request.json(&range)).await?.json().await?;
        response
            .count
            .map_or(Ok(0), |count| count.parse().map_err(|_| Error::Incomplete))
    }

    /// Counts the SeaweedFS volumes that hold files but exist on only one host, for
    /// [`dujiang_assignment::StorageReport::unreplicated_volumes`]. Returns `None` for an existing S3 service, or if a
    /// volume server does not answer.
    pub(crate) async fn unreplicated_volumes(&self) -> Option<usize> {
        let mut file_counts = BTreeMap::<u32, Vec<u64>>::new();
        let seaweedfs = self.seaweedfs.as_ref()?;
        for host in &seaweedfs.hosts {
            let request = self.client.get(format!(
                "https://{}/status",
                SocketAddr::new(*host, ports::VOLUME)
            ));
            let status: VolumeServerStatus =
                expect_success(request).await.ok()?.json().await.ok()?;
            for volume in status.volumes.unwrap_or_default() {
                file_counts
                    .entry(volume.id)
                    .or_default()
                    .push(volume.file_count);
            }
        }

        Some(
            file_counts
                .values()
                .filter(|copies| matches!(copies.as_slice(), [files] if *files > 0 || seaweedfs.counts_empty_volumes))
                .count(),
        )
    }
}
