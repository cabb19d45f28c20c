//! Serves a program's request: authentication, quota, and the exchange with the store.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{self, HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Extension, Router};
use dujiang_api::storage::object_store::{LIVENESS_PATH, READINESS_PATH, ROOM_PATH};
use dujiang_assignment::{AssignedBucket, bucket_name};
use dujiang_pki::{Peer, Role};
use dujiang_service::lock;
use dujiang_service::s3::signature::{Credentials, Message, header_text};
use dujiang_service::s3::xml;
use futures_util::future::join_all;
use jiff::Timestamp;
use tokio::time::Instant;

use crate::bucket::Bucket;
use crate::connection_key::ConnectionKey;
use crate::documents::Renaming;
use crate::error::Error;
use crate::gateway::{Buckets, Gateway};
use crate::listing::{ListQuery, PartsQuery, SeaweedBucket};
use crate::paths::PathChecks;
use crate::payload::{DOCUMENT_BYTES_MAX, Payload};
use crate::request::{Operation, S3Request, check_key, parse_query};
use crate::upstream::send;
use crate::whole_checksum::{WholeChecksum, part_sizes};

/// The most objects that one `DeleteObjects` request may list, as in Amazon S3.
const DELETIONS_MAX: usize = 1_000;
const CONCURRENT_DELETIONS: usize = 16;
const CLOSE: HeaderValue = HeaderValue::from_static("close");
/// By how much the uploads of a shared volume may exceed the quota. The sidecar has admitted their content at `write`,
/// and a refusal at `close` could go unnoticed. Only instances that fill the last room at the same time keep using this
/// margin, which is the disk space in which an instance buffers its open files.
const OVERDRAFT_BYTES: u64 = 2 << 30;
const NO_BUCKET: Error = Error::AccessDenied(
    "the application has no bucket, or the bucket awaits its restore; see `dujiang get buckets`",
);

pub(crate) fn router(gateway: Arc<Gateway>) -> Router {
    let readiness = |State(gateway): State<Arc<Gateway>>,
                     Extension(peer): Extension<Peer>,
                     Extension(key): Extension<ConnectionKey>,
                     headers: HeaderMap| {
        key.set_from(&headers);

        // Only the peer's own failures count, so that no tenant can turn other tenants away from this gateway.
        let has_failed = bucket_of(&gateway.buckets(), &peer)
            .is_some_and(|(_, bucket)| gateway.has_failed_since_probe(bucket));
        std::future::ready(if !gateway.is_ready() {
            StatusCode::SERVICE_UNAVAILABLE
        } else if has_failed {
            // The sidecar still prefers this gateway to a gateway that is not ready.
            StatusCode::MISDIRECTED_REQUEST
        } else {
            StatusCode::OK
        })
    };

    Router::new()
        .route(LIVENESS_PATH, get(StatusCode::OK))
        .route(READINESS_PATH, get(readiness))
        .route(ROOM_PATH, get(room))
        .fallback(serve)
        .with_state(gateway)
}

/// The bucket of the application that the peer's certificate names.
fn bucket_of<'a>(buckets: &'a Buckets, peer: &Peer) -> Option<&'a (AssignedBucket, Arc<Bucket>)> {
    buckets.get(peer.name.subject()?).filter(|(assigned, _)| {
        peer.name.role() == Role::Application
            && assigned.application_uid.as_deref() == Some(peer.name.uid())
    })
}

async fn room(
    State(gateway): State<Arc<Gateway>>,
    Extension(peer): Extension<Peer>,
) -> Result<String, Error> {
    let buckets = gateway.buckets();
    let (assigned, bucket) = bucket_of(&buckets, &peer).ok_or(NO_BUCKET)?;
    let room = bucket.room(&gateway.upstream, assigned.quota_bytes).await?;
    Ok(room.to_string())
}

/// The usage up to which the gateway accepts an upload with these headers.
fn limit_bytes(assigned: &AssignedBucket, headers: &HeaderMap) -> u64 {
    if assigned.is_mounted && header_text(headers, "user-agent").starts_with("s3fs/") {
        assigned.quota_bytes + OVERDRAFT_BYTES
    } else {
        assigned.quota_bytes
    }
}

async fn serve(
    State(gateway): State<Arc<Gateway>>,
    Extension(peer): Extension<Peer>,
    Extension(key): Extension<ConnectionKey>,
    request: Request,
) -> Result<Response, Error> {
    let buckets = gateway.buckets();
    let (assigned, bucket) = bucket_of(&buckets, &peer).ok_or(NO_BUCKET)?;

    let (parts, body) = request.into_parts();
    let query = parse_query(parts.uri.query().unwrap_or_default())?;
    let message = Message {
        method: &parts.method,
        path: parts.uri.path(),
        query: &query,
        headers: &parts.headers,
    };
    let credentials = Credentials {
        access_key: assigned.id.clone(),
        secret_key: key
            .get()
            .ok_or(Error::AccessDenied("connect through AWS_ENDPOINT_URL"))?,
    };
    message.verify(&credentials, Timestamp::now())?;

    let result = match Operation::parse(&message, &assigned.id)? {
        Operation::CreateBucket => Ok(StatusCode::OK.into_response()),
        Operation::DeleteObjects => Box::pin(delete_objects(&gateway, bucket, body)).await,
        Operation::Forward(mut request) => {
            let url = format!(
                "http://{}{}",
                header_text(&parts.headers, "host"),
                message.path
            );
            let renaming = Renaming::new(&request, bucket_name(&bucket.uid), &assigned.id, url);

            let result = if request.lists_objects() || request.lists_parts() {
                Box::pin(list(&gateway, bucket, &assigned.id, *request)).await
            } else {
                let payload = Box::pin(Payload::new(&parts.headers, body, &mut request)).await?;
                let limit = limit_bytes(assigned, &parts.headers);
                Box::pin(forward(&gateway, bucket, limit, *request, payload)).await
            };
            result.map(|response| renaming.apply(response))
        }
    };

    // Other errors can be the program's fault, such as an upload that it has abandoned.
    if let Err(error @ Error::Unreachable(cause)) = &result
        && cause.is_connect()
    {
        gateway.fail(error);
    }

    let mut response = result.into_response();
    if response.status().is_server_error() {
        *lock(&bucket.failed_at) = Some(Instant::now());
        response.headers_mut().insert(header::CONNECTION, CLOSE);
    }
    Ok(response)
}

/// Serves a program's request to list a bucket's objects or an upload's parts. For SeaweedFS, whose listings are
/// unreliable, the gateway builds the page itself; any other store's response is relayed. The program knows the bucket
/// as `name`.
async fn list(
    gateway: &Gateway,
    bucket: &Bucket,
    name: &str,
    mut request: S3Request,
) -> Result<Response, Error> {
    let upstream = &gateway.upstream;
    let uid = &bucket.uid;
    let relay = |response: reqwest::Response| http::Response::from(response).map(Body::new);
    if !upstream.is_seaweedfs(uid).await? {
        return Ok(relay(send(upstream.sign(uid, request)?).await?));
    }

    let document = if request.lists_parts() {
        let query = PartsQuery::take_from(&mut request)?;
        let response = send(upstream.sign(uid, request)?).await?;
        if !response.status().is_success() {
            return Ok(relay(response));
        }

        let page = query.page_of(&response.text().await?, name);
        page.ok_or(Error::Incomplete)?
    } else {
        let query = ListQuery::parse(&request.query)?;
        query
            .execute(&SeaweedBucket { upstream, uid }, name)
            .await?
    };

    Ok(([(header::CONTENT_TYPE, xml::MEDIA_TYPE)], document).into_response())
}

/// Fails unless `whole` is the checksum of the object that `completion` would create. Returns the store's response if the
/// store does not list the upload's parts, as for an unknown upload.
async fn verify_whole(
    gateway: &Gateway,
    bucket: &Bucket,
    completion: &S3Request,
    whole: &WholeChecksum,
) -> Result<Option<Response>, Error> {
    if whole.matches_composite() {
        return Ok(None);
    }

    let upload = completion.query.get("uploadId").map_or("", String::as_str);
    let mut sizes = BTreeMap::new();
    loop {
        let marker: u64 = sizes.keys().next_back().copied().unwrap_or_default();
        let request = S3Request::new(Method::GET, &completion.key)
            .with("uploadId", upload)
            .with("part-number-marker", &marker.to_string());
        let response = list(gateway, bucket, "", request).await?;
        if !response.status().is_success() {
            return Ok(Some(response));
        }

        let page = to_bytes(response.into_body(), DOCUMENT_BYTES_MAX).await;
        let page = page.map_err(|_| Error::Incomplete)?;
        let known = sizes.len();
        sizes.extend(part_sizes(&String::from_utf8_lossy(&page)));
        if sizes.len() == known {
            break;
        }
    }

    if whole.matches_full(&sizes) {
        Ok(None)
    } else {
        Err(Error::BadDigest)
    }
}

async fn forward(
    gateway: &Gateway,
    bucket: &Bucket,
    limit_bytes: u64,
    request: S3Request,
    mut payload: Payload,
) -> Result<Response, Error> {
    let upstream = &gateway.upstream;
    let method = request.method.clone();

    let paths = PathChecks::of(upstream, &bucket.uid).await?;
    if let Some(paths) = &paths {
        if request.deletes_object() && !paths.has_object(&request.key).await? {
            return Ok(StatusCode::NO_CONTENT.into_response());
        }
        paths.check_request(&request, payload.length).await?;
    }

    if let Some(whole) = payload.whole.take()
        && let Some(refusal) = Box::pin(verify_whole(gateway, bucket, &request, &whole)).await?
    {
        return Ok(refusal);
    }

    let starts_upload = method == Method::POST && request.query.contains_key("uploads");
    let _reservation = if method == Method::PUT || starts_upload {
        let bytes = payload
            .length
            .max(copied_bytes(gateway, bucket, &request).await?);
        Some(bucket.reserve(upstream, bytes, limit_bytes).await?)
    } else {
        (!method.is_safe()).then(|| bucket.track_change())
    };

    if payload.length > 0 {
        payload = Box::pin(payload.started()).await?;
    }

    let key = request.key.clone();
    let mut outgoing = upstream.sign(&bucket.uid, request)?;
    if method == Method::PUT || method == Method::POST {
        outgoing = outgoing.header(header::CONTENT_LENGTH, payload.length);
        if payload.length > 0 {
            outgoing = outgoing.body(reqwest::Body::wrap_stream(payload.body.into_data_stream()));
        }
    }

    // A refused body makes the exchange fail too, which is not the store's fault.
    let response = send(outgoing).await;
    let checksum = payload.verdict.take()?;
    let response = response?;
    if let Some(paths) = &paths {
        paths.check_response(&method, &key, &response).await?;
    }
    let mut response = http::Response::from(response).map(Body::new);

    // SDKs copy a part's checksum from the response into the completion.
    if let Some((name, value)) = checksum
        && response.status().is_success()
    {
        response.headers_mut().insert(name, value);
    }

    // A client that expects `100 Continue` gets none for an empty body, and botocore then misreads the next response.
    let is_empty_upload = method == Method::PUT && payload.length == 0;
    if is_empty_upload {
        response.headers_mut().insert(header::CONNECTION, CLOSE);
    }
    Ok(response)
}

/// The number of bytes that a server-side copy would write, for the quota check: the length of the copied range, or
/// else the source object's size, which is read from the store. Returns 0 if the request is not a copy.
async fn copied_bytes(
    gateway: &Gateway,
    bucket: &Bucket,
    request: &S3Request,
) -> Result<u64, Error> {
    let Some(source) = &request.copy_source else {
        return Ok(0);
    };

    let is_part = request.query.contains_key("uploadId")
        && request.query.get("partNumber").is_some_and(|number| {
            number.bytes().all(|byte| byte.is_ascii_digit()) && !number.is_empty()
        });
    if is_part
        && let Some(length) = range_length(header_text(&request.headers, "x-amz-copy-source-range"))
    {
        return Ok(length);
    }

    let response = gateway
        .upstream
        .call(&bucket.uid, S3Request::new(Method::HEAD, source))
        .await?
        .ok_or(Error::NoSuchKey)?;
    header_text(response.headers(), "content-length")
        .parse()
        .map_err(|_| Error::Incomplete)
}

/// The number of bytes in an HTTP range `bytes=FIRST-LAST`, including both ends; `None` if the text has another form.
fn range_length(range: &str) -> Option<u64> {
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    last.parse::<u64>()
        .ok()?
        .checked_sub(first.parse().ok()?)?
        .checked_add(1)
}

/// Parses the XML body of an S3 `DeleteObjects` request. Returns the keys to delete, and whether the response should be
/// quiet, which means listing only the errors. Fails unless the body lists 1 to 1,000 objects, each with only a key.
async fn read_deletions(body: Body) -> Result<(Vec<String>, bool), Error> {
    const MALFORMED: &str = "the body must list 1 to 1000 objects, each with only a key";

    let bytes = to_bytes(body, DOCUMENT_BYTES_MAX)
        .await
        .map_err(|_| Error::Invalid(MALFORMED))?;
    let document = str::from_utf8(&bytes).map_err(|_| Error::Invalid(MALFORMED))?;
    let is_quiet = xml::text(document, "Quiet").is_some_and(|quiet| quiet == "true");
    let keys: Option<Vec<String>> = xml::all(document, "Object")
        .into_iter()
        .map(|object| {
            if object.matches("</").count() == 1 {
                xml::text(object, "Key")
            } else {
                None
            }
        })
        .collect();
    let keys = keys
        .filter(|keys| (1..=DELETIONS_MAX).contains(&keys.len()))
        .ok_or(Error::Invalid(MALFORMED))?;

    Ok((keys, is_quiet))
}

/// Serves `DeleteObjects` with one store request per object. Forwarding the document could let the store read keys from
/// it that the gateway has not checked.
async fn delete_objects(gateway: &Gateway, bucket: &Bucket, body: Body) -> Result<Response, Error> {
    let (keys, is_quiet) = read_deletions(body).await?;

    let _change = bucket.track_change();
    let mut entries = Vec::new();
    for batch in keys.chunks(CONCURRENT_DELETIONS) {
        let deletions: Vec<_> = batch
            .iter()
            .map(|key| delete_object(gateway, bucket, key))
            .collect();
        let results = join_all(deletions).await;

        for (key, result) in batch.iter().zip(results) {
            let key = xml::element("Key", key);
            match result {
                Ok(()) if is_quiet => {}
                Ok(()) => entries.push(format!("<Deleted>{key}</Deleted>")),
                Err(error @ Error::Invalid(_)) => {
                    entries.push(format!("<Error>{key}{}</Error>", error.to_xml()));
                }
                Err(error) => return Err(error),
            }
        }
    }

    let result = format!("<DeleteResult>{}</DeleteResult>", entries.concat());
    Ok(([(header::CONTENT_TYPE, xml::MEDIA_TYPE)], result).into_response())
}

async fn delete_object(gateway: &Gateway, bucket: &Bucket, key: &str) -> Result<(), Error> {
    check_key(key)?;
    if let Some(paths) = PathChecks::of(&gateway.upstream, &bucket.uid).await?
        && !paths.has_object(key).await?
    {
        return Ok(());
    }

    gateway
        .upstream
        .call(&bucket.uid, S3Request::new(Method::DELETE, key))
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stops_reading_an_endless_document() {
        let object = "<Object><Key>a</Key></Object>";
        assert!(read_deletions(Body::from(object)).await.is_ok());

        let endless = futures_util::stream::repeat(Ok::<_, std::fmt::Error>(object));
        assert!(read_deletions(Body::from_stream(endless)).await.is_err());
    }
}
