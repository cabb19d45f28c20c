//! The HTTP/1.1 inside the frames, as the instance reads and writes it. The end of a call is the end of its body.

use std::future::poll_fn;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, header};
use axum::response::Response;
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use super::frame::PIECE_BYTES_MAX;

/// The most header fields in a request, as on an ordinary connection.
const FIELDS_MAX: usize = 100;
const RESPONSE_BYTES_TYPICAL: usize = 1 << 10;

/// Returns `None` if `bytes` is not a request.
pub(super) fn parse_request(bytes: &Bytes) -> Option<Request> {
    let mut fields = [const { MaybeUninit::uninit() }; FIELDS_MAX];
    let mut head = httparse::Request::new(&mut []);
    let httparse::Status::Complete(length) =
        head.parse_with_uninit_headers(bytes, &mut fields).ok()?
    else {
        return None;
    };

    let mut headers = HeaderMap::with_capacity(head.headers.len());
    for field in &*head.headers {
        headers.append(
            HeaderName::from_bytes(field.name.as_bytes()).ok()?,
            HeaderValue::from_maybe_shared(bytes.slice_ref(field.value)).ok()?,
        );
    }

    let mut request = Request::new(Body::from(bytes.slice(length..)));
    *request.method_mut() = Method::from_bytes(head.method?.as_bytes()).ok()?;
    *request.uri_mut() = Uri::from_maybe_shared(bytes.slice_ref(head.path?.as_bytes())).ok()?;
    *request.headers_mut() = headers;
    Some(request)
}

/// The part of a response that has not been sent.
pub(super) struct Reply {
    /// The head, and then the start of the next piece.
    buffer: BytesMut,
    /// What `body` has yielded, and has not fitted into a piece.
    data: Bytes,
    /// `None` after its end.
    body: Option<Body>,
}

impl Reply {
    pub(super) fn new(response: Response) -> Self {
        let (head, body) = response.into_parts();
        let mut buffer = BytesMut::with_capacity(RESPONSE_BYTES_TYPICAL);
        buffer.put_slice(b"HTTP/1.1 ");
        buffer.put_slice(head.status.as_str().as_bytes());
        buffer.put_slice(b" \r\n");

        for (name, value) in &head.headers {
            // A handler that relays a response may have copied this field.
            if name != header::TRANSFER_ENCODING {
                for part in [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
                    buffer.put_slice(part);
                }
            }
        }
        buffer.put_slice(b"\r\n");

        Self {
            buffer,
            data: Bytes::new(),
            body: Some(body),
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.buffer.is_empty() && self.data.is_empty() && self.body.is_none()
    }

    /// Waits for some bytes or for the end, and returns all that is ready and fits into a piece.
    pub(super) async fn next_piece(&mut self) -> Result<Bytes, axum::Error> {
        poll_fn(|cx| self.poll_fill(cx)).await?;
        let length = self.buffer.len().min(PIECE_BYTES_MAX);
        Ok(self.buffer.split_to(length).freeze())
    }

    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), axum::Error>> {
        while self.buffer.len() < PIECE_BYTES_MAX {
            if !self.data.is_empty() {
                let length = self.data.len().min(PIECE_BYTES_MAX - self.buffer.len());
                self.buffer.put_slice(&self.data[..length]);
                self.data.advance(length);
                continue;
            }

            let Some(body) = &mut self.body else { break };
            match Pin::new(body).poll_frame(cx)? {
                // Gateways drop trailers.
                Poll::Ready(Some(frame)) => self.data = frame.into_data().unwrap_or_default(),
                Poll::Ready(None) => self.body = None,
                Poll::Pending if self.buffer.is_empty() => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        Poll::Ready(Ok(()))
    }
}
