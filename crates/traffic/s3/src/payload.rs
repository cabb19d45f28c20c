//! Streams the body of a program's request to the store, and verifies the body's checksum on the way.
//!
//! Current SDKs send a checksum in a trailer, after the body. Stores differ in whether they understand trailers, so
//! the store gets a plain body, and the gateway compares the checksum. The gateway holds the body's last bytes back
//! until then. A store discards an upload that ends after a part of its `Content-Length`, so a damaged body is never
//! stored.
//!
//! A store that is told of a multipart upload's checksum demands it with each part. The store therefore learns of no
//! checksum of a multipart upload: neither at the creation, nor with a part, nor at the completion. The gateway verifies
//! the checksum of the whole object too.

use std::sync::{Arc, Mutex};

use axum::body::{Body, BodyDataStream, Bytes, HttpBody as _, to_bytes};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use dujiang_service::lock;
use dujiang_service::s3::signature::{PAYLOAD_HASH, header_text};
use dujiang_service::s3::xml;
use futures_util::{StreamExt as _, stream};

use crate::checksum::{CHECKSUM_PREFIX, Checksum};
use crate::chunked::Decoder;
use crate::error::Error;
use crate::request::{DECODED_LENGTH, S3Request, TRAILER};
use crate::whole_checksum::WholeChecksum;

/// The size limit of an XML request body, such as a list of keys or parts.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 2 << 20;
const WRONG_LENGTH: &str = "the body does not have its declared length";

/// The header with a body's verified checksum, if the body has one, or why the body was not forwarded whole.
type Outcome = Result<Option<(HeaderName, HeaderValue)>, Error>;

/// The body of a program's S3 request, ready to be streamed to the object store, with its declared length. The store
/// never receives more than `length` bytes.
pub(crate) struct Payload {
    pub(crate) length: u64,
    pub(crate) body: Body,
    pub(crate) verdict: Verdict,
    /// The checksum of the object that the request completes, which the caller must verify.
    pub(crate) whole: Option<WholeChecksum>,
}

/// What the gateway has found when it reached the end of a body.
#[derive(Clone, Default)]
pub(crate) struct Verdict(Arc<Mutex<Option<Outcome>>>);

impl Verdict {
    pub(crate) fn take(&self) -> Outcome {
        lock(&self.0).take().unwrap_or(Ok(None))
    }
}

impl Payload {
    /// Prepares the body of `request`, and removes the headers that no longer describe that body. `received` has the
    /// program's own headers. Fails if the length is not declared.
    pub(crate) async fn new(
        received: &HeaderMap,
        body: Body,
        request: &mut S3Request,
    ) -> Result<Self, Error> {
        let is_chunked = header_text(received, PAYLOAD_HASH).starts_with("STREAMING-");
        let length = if is_chunked {
            remove_chunked_encoding(received, &mut request.headers);
            header_text(received, DECODED_LENGTH).parse().ok()
        } else {
            body.size_hint().exact()
        };
        let length = length.ok_or(Error::LengthRequired)?;

        let is_post = request.method == Method::POST;
        if (is_post || request.query.contains_key("tagging")) && length > DOCUMENT_BYTES_MAX as u64
        {
            return Err(Error::Invalid("the document exceeds 2 MiB"));
        }
        if request.is_multipart() && !request.method.is_safe() {
            let names = received.keys();
            for name in names.filter(|name| name.as_str().starts_with(CHECKSUM_PREFIX)) {
                request.headers.remove(name);
            }
        }

        // The checksum in the header of a completion is that of the whole object, and not of the request's body.
        let expected = if is_post {
            None
        } else {
            Expected::of(received)?
        };
        let reader = Reader {
            input: body.into_data_stream(),
            decoder: is_chunked.then(Decoder::default),
            remaining: length,
            expected,
        };
        let verdict = Verdict::default();
        let body = reader.into_body(verdict.clone());

        let payload = Self {
            length,
            body,
            verdict,
            whole: None,
        };
        if is_post && request.query.contains_key("uploadId") {
            request.headers.remove(PAYLOAD_HASH);
            request.headers.remove("content-md5");
            return payload.without_part_checksums(received).await;
        }
        Ok(payload)
    }

    /// Waits until the first bytes of a body that is not empty can be forwarded. Call this before the store gets the
    /// request: SeaweedFS stores an empty object, also over an existing one, if an upload ends before its first byte.
    pub(crate) async fn started(self) -> Result<Self, Error> {
        let mut pieces = self.body.into_data_stream();
        while let Some(Ok(first)) = pieces.next().await {
            if !first.is_empty() {
                return Ok(Self {
                    length: self.length,
                    body: Body::from_stream(stream::iter([Ok(first)]).chain(pieces)),
                    verdict: self.verdict,
                    whole: self.whole,
                });
            }
        }

        self.verdict.take()?;
        Err(Error::Invalid(WRONG_LENGTH))
    }

    /// Removes the checksums from the list of parts with which a program completes an upload.
    async fn without_part_checksums(self, received: &HeaderMap) -> Result<Self, Error> {
        let bytes = to_bytes(self.body, DOCUMENT_BYTES_MAX).await;
        let mut document =
            String::from_utf8(bytes.map_err(|_| Error::Invalid(WRONG_LENGTH))?.into())
                .map_err(|_| Error::Invalid("the document is not UTF-8"))?;

        let whole = WholeChecksum::of(received, &document)?;
        for algorithm in ["CRC32", "CRC32C", "CRC64NVME", "SHA1", "SHA256"] {
            document = xml::replace(&document, &format!("Checksum{algorithm}"), |_| None);
        }
        Ok(Self {
            length: document.len() as u64,
            body: document.into(),
            verdict: self.verdict,
            whole,
        })
    }
}

fn remove_chunked_encoding(received: &HeaderMap, forwarded: &mut HeaderMap) {
    forwarded.remove(PAYLOAD_HASH);
    forwarded.remove(header::CONTENT_ENCODING);
    for value in received.get_all(header::CONTENT_ENCODING) {
        for encoding in value.to_str().unwrap_or_default().split(',').map(str::trim) {
            if encoding != "aws-chunked"
                && let Ok(encoding) = HeaderValue::from_str(encoding)
            {
                forwarded.append(header::CONTENT_ENCODING, encoding);
            }
        }
    }
}

/// The checksum that a program has announced for its body.
struct Expected {
    name: HeaderName,
    /// `None` if the value follows in the trailer.
    value: Option<String>,
    actual: Checksum,
}

impl Expected {
    fn of(headers: &HeaderMap) -> Result<Option<Self>, Error> {
        if let Some(trailer) = headers.get(TRAILER) {
            let unsupported = || Error::Unsupported("this trailer".to_owned());
            let name = HeaderName::from_bytes(trailer.as_bytes()).map_err(|_| unsupported())?;
            let actual = Checksum::of_header(name.as_str()).ok_or_else(unsupported)?;
            return Ok(Some(Self {
                name,
                value: None,
                actual,
            }));
        }

        Ok(headers.keys().find_map(|name| {
            Some(Self {
                actual: Checksum::of_header(name.as_str())?,
                name: name.clone(),
                value: Some(header_text(headers, name.as_str()).to_owned()),
            })
        }))
    }
}

struct Reader {
    input: BodyDataStream,
    decoder: Option<Decoder>,
    /// The bytes of the declared length that have not arrived.
    remaining: u64,
    expected: Option<Expected>,
}

impl Reader {
    fn into_body(self, verdict: Verdict) -> Body {
        Body::from_stream(stream::unfold(Some((self, verdict)), |state| async move {
            let (mut reader, verdict) = state?;
            let (last, outcome) = match reader.read().await {
                Ok(Some(piece)) if reader.remaining > 0 => {
                    return Some((Ok(piece), Some((reader, verdict))));
                }
                Ok(last) => (last.unwrap_or_default(), reader.verify().await),
                Err(error) => (Bytes::new(), Err(error)),
            };

            let item = if outcome.is_ok() {
                Ok(last)
            } else {
                Err(Error::Incomplete)
            };
            *lock(&verdict.0) = Some(outcome);
            Some((item, None))
        }))
    }

    /// The next decoded piece of the body, which can be empty; `None` at the end.
    async fn read(&mut self) -> Result<Option<Bytes>, Error> {
        let Some(piece) = self.input.next().await else {
            return Ok(None);
        };
        let mut piece = piece.map_err(|_| Error::Invalid(WRONG_LENGTH))?;
        if let Some(decoder) = &mut self.decoder {
            piece = decoder.decode(&piece)?.into();
        }

        let remaining = self.remaining.checked_sub(piece.len() as u64);
        self.remaining = remaining.ok_or(Error::Invalid(WRONG_LENGTH))?;
        if let Some(expected) = &mut self.expected {
            expected.actual.update(&piece);
        }
        Ok(Some(piece))
    }

    /// Reads the trailer, and compares the checksum.
    async fn verify(mut self) -> Outcome {
        if self.remaining > 0 {
            return Err(Error::Invalid(WRONG_LENGTH));
        }
        while self.read().await?.is_some() {}

        let Some(Expected {
            name,
            value,
            actual,
        }) = self.expected
        else {
            return Ok(None);
        };
        let actual = actual.finish();
        let trailer = self.decoder.and_then(|decoder| decoder.checksum);
        if value.or(trailer).as_ref() != Some(&actual) {
            return Err(Error::BadDigest);
        }
        Ok(HeaderValue::try_from(actual)
            .ok()
            .map(|value| (name, value)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends `123456789` with a trailer, one byte at a time. Returns the bytes that reach the store, and the verdict.
    async fn upload(algorithm: &str, checksum: &str) -> (usize, Outcome) {
        let name = format!("{CHECKSUM_PREFIX}{algorithm}");
        let mut headers = HeaderMap::new();
        headers.insert(
            PAYLOAD_HASH,
            "STREAMING-UNSIGNED-PAYLOAD-TRAILER".parse().unwrap(),
        );
        headers.insert(DECODED_LENGTH, 9.into());
        headers.insert(TRAILER, name.parse().unwrap());

        let encoded = format!("9\r\n123456789\r\n0\r\n{name}:{checksum}\r\n\r\n").into_bytes();
        let body = Body::from_stream(stream::iter(encoded).map(|byte| Ok::<_, Error>(vec![byte])));
        let mut request = S3Request::new(Method::PUT, "a");
        let payload = Payload::new(&headers, body, &mut request).await.unwrap();

        let pieces: Vec<_> = payload.body.into_data_stream().collect().await;
        (
            pieces.iter().flatten().map(Bytes::len).sum(),
            payload.verdict.take(),
        )
    }

    /// The values are the published check values of the algorithms.
    #[tokio::test]
    async fn store_gets_the_last_byte_only_if_the_checksum_matches() {
        for (algorithm, checksum) in [
            ("crc32", "y/Q5Jg=="),
            ("crc32c", "4waSgw=="),
            ("crc64nvme", "rosUhgp5mIg="),
            ("sha1", "98O8HYCOBHMq32eZZczDTKeuNEE="),
            ("sha256", "FeKw08M4keuw8e9gnsQZQgwg4yDOlMZfvIwzEkSOsiU="),
        ] {
            let (bytes, outcome) = upload(algorithm, checksum).await;
            assert_eq!(bytes, 9);
            assert_eq!(outcome.unwrap().unwrap().1, checksum);

            assert!(matches!(
                upload(algorithm, "AAAAAA==").await,
                (8, Err(Error::BadDigest))
            ));
        }
    }

    #[tokio::test]
    async fn small_body_is_verified_before_the_store_gets_the_request() {
        let start = async |checksum: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("x-amz-checksum-crc32", checksum.parse().unwrap());
            let mut request = S3Request::new(Method::PUT, "a");
            let payload = Payload::new(&headers, "123456789".into(), &mut request).await;
            payload.unwrap().started().await
        };

        let good = start("y/Q5Jg==").await.unwrap();
        assert_eq!(to_bytes(good.body, 100).await.unwrap(), "123456789");
        assert!(matches!(start("AAAAAA==").await, Err(Error::BadDigest)));
    }

    #[tokio::test]
    async fn store_learns_of_no_checksum_of_a_multipart_upload() {
        let mut request = S3Request::new(Method::POST, "a").with("uploadId", "1");
        request
            .headers
            .insert("x-amz-checksum-type", "COMPOSITE".parse().unwrap());
        let received = request.headers.clone();
        let parts = "<Part><ChecksumCRC32>y/Q5Jg==</ChecksumCRC32><ETag>e</ETag></Part>";

        let payload = Payload::new(&received, parts.into(), &mut request)
            .await
            .unwrap();
        assert_eq!(
            to_bytes(payload.body, 100).await.unwrap(),
            "<Part><ETag>e</ETag></Part>"
        );
        assert!(request.headers.is_empty());
    }
}
