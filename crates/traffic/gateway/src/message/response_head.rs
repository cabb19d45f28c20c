//! Parses and sanitizes the status line and headers of upstream responses.

use std::mem::MaybeUninit;

use bytes::{Bytes, BytesMut};
use dujiang_types::headers::RELAYED_RESPONSE_FIELDS_MAX;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, StatusCode};

use crate::limits::RESPONSE_HEAD_BYTES_MAX;
use crate::message::sanitize::{is_hop_by_hop, nominated};

/// The status and the sanitized headers of an upstream's HTTP/1 response, with how its body ends and whether the
/// connection can be reused.
#[derive(Debug)]
pub(crate) struct ResponseHead {
    pub(crate) status: StatusCode,
    /// The upstream response's headers that are passed on to the client, without hop-by-hop headers. `content-length`
    /// is kept only for responses without a body.
    pub(crate) headers: HeaderMap,
    /// The number of header fields that the upstream has sent.
    pub(crate) fields: usize,
    pub(crate) framing: Framing,
    /// Whether the upstream lets its connection be reused after this response: true for HTTP/1.1 without `Connection:
    /// close`.
    pub(crate) keep_alive: bool,
}

/// How the end of an upstream response's body is found: there is no body, it has a `Content-Length`, it is chunked, or
/// it ends with the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Framing {
    None,
    /// The response body has this many bytes, as its `Content-Length` header says.
    Length(u64),
    Chunked,
    UntilClose,
}

/// Why the gateway rejects an upstream's response head: it is malformed, too large, or ambiguous about the body's
/// length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ResponseError {
    #[error("the response head is not valid HTTP/1")]
    Malformed,
    #[error("the response head is too large")]
    TooLarge,
    #[error("the response length is ambiguous")]
    Framing,
}

/// Parses the head of an upstream's response, and removes it from `input`. Skips 1xx responses other than `101
/// Switching Protocols`. Returns `None` if more input is needed, and fails if the head is invalid or too large.
pub(crate) fn take_head(
    input: &mut BytesMut,
    method: &Method,
) -> Result<Option<ResponseHead>, ResponseError> {
    loop {
        let Some(end) = head_length(input) else {
            return if input.len() < RESPONSE_HEAD_BYTES_MAX {
                Ok(None)
            } else {
                Err(ResponseError::TooLarge)
            };
        };

        if end > RESPONSE_HEAD_BYTES_MAX {
            return Err(ResponseError::TooLarge);
        }

        let head = input.split_to(end).freeze();
        let mut headers = [const { MaybeUninit::uninit() }; RELAYED_RESPONSE_FIELDS_MAX];
        let mut parsed = httparse::Response::new(&mut []);
        let parser = httparse::ParserConfig::default();
        match parser.parse_response_with_uninit_headers(&mut parsed, &head, &mut headers) {
            // A shorter parse means that a line had an unsupported terminator.
            Ok(httparse::Status::Complete(length)) if length == head.len() => {}
            Err(httparse::Error::TooManyHeaders) => return Err(ResponseError::TooLarge),
            Ok(_) | Err(_) => return Err(ResponseError::Malformed),
        }

        let status = parsed.code.and_then(|code| StatusCode::from_u16(code).ok());
        let status = status.ok_or(ResponseError::Malformed)?;
        if !status.is_informational() || status == StatusCode::SWITCHING_PROTOCOLS {
            let minor = parsed.version.unwrap_or_default();
            return sanitize(status, minor, method, &head, parsed.headers).map(Some);
        }
    }
}

/// The length of the head at the start of `input`, including its empty line. A line may end with a bare LF (RFC 9112,
/// section 2.2).
fn head_length(input: &[u8]) -> Option<usize> {
    memchr::memchr_iter(b'\n', input).find_map(|at| match input[at + 1..] {
        [b'\n', ..] => Some(at + 2),
        [b'\r', b'\n', ..] => Some(at + 3),
        _ => None,
    })
}

fn sanitize(
    status: StatusCode,
    minor: u8,
    method: &Method,
    head: &Bytes,
    raw: &[httparse::Header<'_>],
) -> Result<ResponseHead, ResponseError> {
    let mut framing_headers = FramingHeaders {
        keep_alive: minor == 1,
        ..FramingHeaders::default()
    };
    let mut headers = HeaderMap::with_capacity(raw.len());
    let mut connection: Option<Bytes> = None;

    for header in raw {
        let name =
            HeaderName::from_bytes(header.name.as_bytes()).map_err(|_| ResponseError::Malformed)?;
        let value = head.slice_ref(header.value);
        match name {
            header::CONTENT_LENGTH => framing_headers.length(&value)?,
            header::TRANSFER_ENCODING => framing_headers.coding(&value, minor)?,
            header::CONNECTION => {
                framing_headers.connection(&value);
                connection = Some(match connection {
                    None => value,
                    Some(before) => Bytes::from([&before[..], b",", &value[..]].concat()),
                });
            }
            name if is_hop_by_hop(&name) => {}
            name => {
                let value =
                    HeaderValue::from_maybe_shared(value).map_err(|_| ResponseError::Malformed)?;
                headers.append(name, value);
            }
        }
    }

    for name in connection.iter().flat_map(|value| nominated(value)) {
        headers.remove(name);
    }

    let bodiless = *method == Method::HEAD || matches!(status.as_u16(), 101 | 204 | 304);
    let framing = match (bodiless, framing_headers.chunked, framing_headers.length) {
        (true, ..) => {
            if let (Some(length), true) = (framing_headers.length, status != StatusCode::NO_CONTENT)
            {
                headers.insert(header::CONTENT_LENGTH, HeaderValue::from(length));
            }
            Framing::None
        }
        (false, true, None) => Framing::Chunked,
        (false, false, Some(0)) => Framing::None,
        (false, false, Some(length)) => Framing::Length(length),
        (false, false, None) => Framing::UntilClose,
        (false, true, Some(_)) => return Err(ResponseError::Framing),
    };

    Ok(ResponseHead {
        status,
        headers,
        fields: raw.len(),
        framing,
        keep_alive: framing_headers.keep_alive && framing != Framing::UntilClose,
    })
}

/// What the headers `Content-Length`, `Transfer-Encoding` and `Connection` of an upstream response say, collected while
/// parsing. It determines where the body ends, and whether the connection can be reused.
#[derive(Debug, Default)]
struct FramingHeaders {
    length: Option<u64>,
    chunked: bool,
    keep_alive: bool,
}

impl FramingHeaders {
    fn length(&mut self, value: &[u8]) -> Result<(), ResponseError> {
        let digits = std::str::from_utf8(value)
            .ok()
            .filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
        let length = digits
            .and_then(|text| text.parse().ok())
            .ok_or(ResponseError::Framing)?;
        if self.length.is_some_and(|before| before != length) {
            return Err(ResponseError::Framing);
        }

        self.length = Some(length);
        Ok(())
    }

    fn coding(&mut self, value: &[u8], minor: u8) -> Result<(), ResponseError> {
        if self.chunked || minor == 0 || !value.eq_ignore_ascii_case(b"chunked") {
            return Err(ResponseError::Framing);
        }
        self.chunked = true;
        Ok(())
    }

    fn connection(&mut self, value: &[u8]) {
        for token in value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii) {
            if token.eq_ignore_ascii_case(b"close") {
                self.keep_alive = false;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(text: &str, method: &Method) -> Result<Option<ResponseHead>, ResponseError> {
        take_head(&mut BytesMut::from(text.as_bytes()), method)
    }

    fn framing(text: &str) -> Result<Framing, ResponseError> {
        take(text, &Method::GET).map(|head| head.unwrap().framing)
    }

    #[test]
    fn consumes_head_and_leaves_body() {
        let mut input =
            BytesMut::from(&b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nX: y\r\n\r\nhi"[..]);
        let head = take_head(&mut input, &Method::GET).unwrap().unwrap();
        assert_eq!(
            (head.status, head.framing, head.keep_alive),
            (StatusCode::OK, Framing::Length(2), true)
        );
        assert_eq!(head.headers.len(), 1);
        assert_eq!(&input[..], b"hi");
        assert!(
            take("HTTP/1.1 200 OK\r\nContent-Le", &Method::GET)
                .unwrap()
                .is_none()
        );
    }

    #[test]
    fn skips_interim_responses() {
        let text = "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nlink: x\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n";
        assert_eq!(
            take(text, &Method::POST).unwrap().unwrap().status,
            StatusCode::NO_CONTENT
        );

        let switching = "HTTP/1.1 101 Switching Protocols\r\nupgrade: x\r\n\r\n";
        assert_eq!(
            take(switching, &Method::GET).unwrap().unwrap().status,
            StatusCode::SWITCHING_PROTOCOLS
        );
    }

    #[test]
    fn strips_hop_by_hop_headers() {
        let text = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close, X-Secret\r\nx-secret: 1\r\nkeep-alive: 5\r\n\
                    proxy-authenticate: x\r\nupgrade: h2c\r\ntrailer: y\r\nx-open: 2\r\n\r\n";
        let head = take(text, &Method::GET).unwrap().unwrap();
        assert!(!head.keep_alive);
        assert_eq!(
            head.headers
                .keys()
                .map(HeaderName::as_str)
                .collect::<Vec<_>>(),
            ["x-open"]
        );
    }

    #[test]
    fn rejects_ambiguous_length() {
        let start = "HTTP/1.1 200 OK\r\n";
        for bad in [
            "content-length: 1\r\ncontent-length: 2\r\n",
            "content-length: +1\r\n",
            "content-length: 1,1\r\n",
            "content-length: -1\r\n",
            "content-length: 99999999999999999999\r\n",
            "content-length: 1\r\ntransfer-encoding: chunked\r\n",
            "transfer-encoding: gzip, chunked\r\n",
            "transfer-encoding: chunked\r\ntransfer-encoding: chunked\r\n",
            "transfer-encoding: identity\r\n",
        ] {
            assert_eq!(
                framing(&format!("{start}{bad}\r\n")),
                Err(ResponseError::Framing),
                "{bad:?}"
            );
        }

        assert_eq!(
            framing("HTTP/1.0 200 OK\r\ntransfer-encoding: chunked\r\n\r\n"),
            Err(ResponseError::Framing)
        );
        assert_eq!(
            framing(&format!(
                "{start}content-length: 3\r\ncontent-length: 3\r\n\r\n"
            )),
            Ok(Framing::Length(3))
        );
        assert_eq!(
            framing(&format!("{start}Transfer-Encoding: Chunked\r\n\r\n")),
            Ok(Framing::Chunked)
        );
    }

    #[test]
    fn reads_the_heads_of_old_servers() {
        let head = take("HTTP/1.1 200 OK\nx: y\n\nbody", &Method::GET);
        let head = head.unwrap().unwrap();
        assert_eq!(
            (head.framing, head.keep_alive, head.fields),
            (Framing::UntilClose, false, 1)
        );
    }

    #[test]
    fn bodiless_response_keeps_content_length() {
        let head = take(
            "HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\n",
            &Method::HEAD,
        )
        .unwrap()
        .unwrap();
        assert_eq!(
            (
                head.framing,
                head.headers[header::CONTENT_LENGTH].as_bytes()
            ),
            (Framing::None, &b"10"[..])
        );

        let head = take(
            "HTTP/1.1 304 Not Modified\r\netag: \"1\"\r\n\r\n",
            &Method::GET,
        )
        .unwrap()
        .unwrap();
        assert_eq!(head.framing, Framing::None);

        let head = take(
            "HTTP/1.1 204 No Content\r\ncontent-length: 0\r\n\r\n",
            &Method::GET,
        )
        .unwrap()
        .unwrap();
        assert!(head.headers.is_empty());
    }

    proptest::proptest! {
        #[test]
        fn accepted_head_has_no_framing_header(
            lines in "((content-length|transfer-encoding|connection|upgrade|x)[: ]{1,2}(chunked|close|[-+0-9,\\x00é]{0,3})(\r\n|\n|\r)){0,4}",
            status in "(101|103|200|500|20)",
        ) {
            if let Ok(Some(head)) = take(&format!("HTTP/1.1 {status} x\r\n{lines}\r\n"), &Method::GET) {
                proptest::prop_assert!(!head.headers.keys().any(is_hop_by_hop));
                proptest::prop_assert!(head.framing == Framing::None || !head.headers.contains_key(header::CONTENT_LENGTH));
            }
        }
    }

    #[test]
    fn rejects_oversized_head() {
        let long = format!(
            "HTTP/1.1 200 OK\r\nx: {}",
            "a".repeat(RESPONSE_HEAD_BYTES_MAX)
        );
        assert_eq!(
            take(&long, &Method::GET).unwrap_err(),
            ResponseError::TooLarge
        );

        let many = format!(
            "HTTP/1.1 200 OK\r\n{}\r\n",
            "a: b\r\n".repeat(RELAYED_RESPONSE_FIELDS_MAX + 1)
        );
        assert_eq!(
            take(&many, &Method::GET).unwrap_err(),
            ResponseError::TooLarge
        );
        assert_eq!(
            take("garbage\r\n\r\n", &Method::GET).unwrap_err(),
            ResponseError::Malformed
        );
    }
}
