//! Stores the objects of an archive in a bucket.

use std::io::{self, BufRead, Read as _};

use axum::body::Bytes;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use dujiang_service::s3::signature::header_text;
use dujiang_service::s3::xml;
use reqwest::Response;

use super::record::{ArchiveError, BUFFER_BYTES, Record, retry};
use crate::bucket::required;
use crate::error::Error;
use crate::request::{S3Request, check_key};
use crate::upstream::Upstream;

/// The most parts of a multipart upload, as in Amazon S3.
const PARTS_MAX: u64 = 10_000;

/// Stores the objects of the next archive in `input` that `is_wanted` selects.
pub(super) async fn run(
    upstream: &Upstream,
    uid: &str,
    input: &mut dyn BufRead,
    mut is_wanted: impl FnMut(&Record) -> bool,
) -> Result<(), ArchiveError> {
    retry(|| upstream.create_bucket(uid)).await?;

    while let Some(record) = Record::read(input)? {
        if !is_wanted(&record) {
            // If the content is incomplete, the next record is missing.
            io::copy(&mut input.take(record.size_bytes), &mut io::sink())?;
            continue;
        }

        // SeaweedFS would resolve `..` into another tenant's bucket.
        check_key(&record.key).map_err(|_| ArchiveError::Damaged)?;
        let request = S3Request {
            headers: parse_headers(&record).ok_or(ArchiveError::Damaged)?,
            ..S3Request::new(Method::PUT, &record.key)
        };

        if record.size_bytes <= BUFFER_BYTES {
            let content = read_content(input, record.size_bytes)?;
            upload(upstream, uid, &request, &content).await?;
        } else {
            upload_parts(upstream, uid, request, record.size_bytes, input).await?;
        }
    }
    Ok(())
}

fn parse_headers(record: &Record) -> Option<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (name, text) in &record.headers {
        let bytes: Result<Vec<u8>, _> = text.chars().map(u8::try_from).collect();
        let value = HeaderValue::from_bytes(&bytes.ok()?).ok()?;
        headers.append(HeaderName::try_from(name).ok()?, value);
    }

    Some(headers)
}

fn read_content(input: &mut dyn BufRead, size_bytes: u64) -> Result<Bytes, ArchiveError> {
    let mut content = Vec::new();
    input.take(size_bytes).read_to_end(&mut content)?;

    if content.len() as u64 == size_bytes {
        Ok(content.into())
    } else {
        Err(ArchiveError::Damaged)
    }
}

async fn upload(
    upstream: &Upstream,
    uid: &str,
    request: &S3Request,
    content: &Bytes,
) -> Result<Response, Error> {
    retry(|| async {
        let response = upstream
            .sign(uid, request.clone())?
            .header(header::CONTENT_LENGTH, content.len())
            .body(content.clone())
            .send()
            .await?;

        if response.status().is_success() {
            Ok(response)
        } else {
            Err(Error::Status(response.status()))
        }
    })
    .await
}

/// Stores a large object with a multipart upload. `request` has the object's key and headers.
async fn upload_parts(
    upstream: &Upstream,
    uid: &str,
    mut request: S3Request,
    size_bytes: u64,
    input: &mut dyn BufRead,
) -> Result<(), ArchiveError> {
    let key = request.key.clone();
    request.method = Method::POST;
    let created = upload(upstream, uid, &request.with("uploads", ""), &Bytes::new()).await?;
    let upload_id = required(&created.text().await.map_err(Error::from)?, "UploadId")?;

    let part_bytes = BUFFER_BYTES.max(size_bytes.div_ceil(PARTS_MAX));
    let mut parts = Vec::new();
    for index in 0..size_bytes.div_ceil(part_bytes) {
        let content = read_content(input, part_bytes.min(size_bytes - index * part_bytes))?;
        let number = (index + 1).to_string();
        let part = S3Request::new(Method::PUT, &key)
            .with("uploadId", &upload_id)
            .with("partNumber", &number);

        let response = upload(upstream, uid, &part, &content).await?;
        parts.push(format!(
            "<Part>{}{}</Part>",
            xml::element("PartNumber", &number),
            xml::element("ETag", header_text(response.headers(), "etag"))
        ));
    }

    let completion = S3Request::new(Method::POST, &key).with("uploadId", &upload_id);
    let document = format!(
        "<CompleteMultipartUpload>{}</CompleteMultipartUpload>",
        parts.concat()
    );
    let response = upload(upstream, uid, &completion, &document.into()).await?;

    // S3 can report a failed completion in the body of a response with the status 200.
    let result = response.text().await.map_err(Error::from)?;
    if result.contains("<CompleteMultipartUploadResult") {
        Ok(())
    } else {
        Err(Error::Incomplete.into())
    }
}
