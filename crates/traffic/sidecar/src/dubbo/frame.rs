//! The frames of Dubbo's own protocol.
//!
//! ```text
//! byte 0-1    2       3        4-11         12-15         16-
//!      magic  flags   status   request id   body length   body
//! ```
//!
//! The body of a request is a sequence of serialized values: the protocol version, the interface, its version, the
//! method, the parameter types, each argument, and a map of attachments. A sidecar never changes a body.

use std::collections::BTreeMap;
use std::io;

use bytes::{BufMut as _, Bytes, BytesMut};
use dujiang_types::{Code, Problem};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::{hessian, jsonb};

/// The first bytes of every frame.
pub(crate) const MAGIC: [u8; 2] = [0xda, 0xbb];
/// The media type of an HTTP body that is one frame.
pub(super) const MEDIA_TYPE: &str = "application/x-dubbo";
/// The size of the largest frame, in bytes. Dubbo's own default limit is 8 MiB.
pub(super) const BYTES_MAX: usize = 16 << 20;
const HEADER_BYTES: usize = 16;

const FLAG_REQUEST: u8 = 0x80;
const FLAG_TWO_WAY: u8 = 0x40;
const FLAG_EVENT: u8 = 0x20;
const SERIALIZATION_MASK: u8 = 0x1f;
const HESSIAN2: u8 = 2;
const FASTJSON2: u8 = 23;

const STATUS_OK: u8 = 20;
const STATUS_SERVER_TIMEOUT: u8 = 31;
const STATUS_SERVICE_ERROR: u8 = 70;

/// A request, a response or an event such as a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Frame {
    flags: u8,
    status: u8,
    /// The number that pairs a response with its request on one connection.
    pub(super) id: u64,
    body: Bytes,
}

/// The part of a request that routing needs.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Invocation<'a> {
    pub(super) interface: &'a str,
    pub(super) method: &'a str,
}

impl Invocation<'_> {
    /// The path of the HTTP request that carries the call. Triple uses the same path for the same method.
    pub(super) fn path(&self) -> String {
        format!("/{}/{}", self.interface, self.method)
    }
}

impl Frame {
    /// Reads the next frame of a connection. Fails at the end of the stream, and if the frame is malformed or too large.
    pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut header = [0; HEADER_BYTES];
        stream.read_exact(&mut header).await?;
        let (frame, length) = Self::parse_header(&header).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "a Dubbo frame is malformed, or exceeds 16 MiB",
            )
        })?;

        let mut body = vec![0; length];
        stream.read_exact(&mut body).await?;
        Ok(Self {
            body: body.into(),
            ..frame
        })
    }

    /// Decodes an HTTP body. Returns `None` unless the body is exactly one frame.
    pub(super) fn decode(bytes: &Bytes) -> Option<Self> {
        let (frame, length) = Self::parse_header(bytes.first_chunk()?)?;
        let body = bytes.slice(HEADER_BYTES..);

        (body.len() == length).then_some(Self { body, ..frame })
    }

    /// Returns the frame without its body, and the length of that body.
    fn parse_header(header: &[u8; HEADER_BYTES]) -> Option<(Self, usize)> {
        let length = usize::try_from(u32::from_be_bytes(*header.last_chunk()?)).ok()?;
        let frame = Self {
            flags: header[2],
            status: header[3],
            id: u64::from_be_bytes(*header[4..].first_chunk()?),
            body: Bytes::new(),
        };

        (header.starts_with(&MAGIC) && length <= BYTES_MAX - HEADER_BYTES)
            .then_some((frame, length))
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(self.size());
        bytes.put_slice(&MAGIC);
        bytes.put_slice(&[self.flags, self.status]);
        bytes.put_u64(self.id);
        bytes.put_uint(self.body.len() as u64, 4);
        bytes.put_slice(&self.body);
        bytes.freeze()
    }

    /// The size of the encoded frame, in bytes.
    pub(super) fn size(&self) -> usize {
        HEADER_BYTES + self.body.len()
    }

    pub(super) fn is_request(&self) -> bool {
        self.flags & FLAG_REQUEST != 0
    }

    pub(super) fn is_event(&self) -> bool {
        self.flags & FLAG_EVENT != 0
    }

    /// Whether the sender waits for a response.
    pub(super) fn is_two_way(&self) -> bool {
        self.is_request() && self.flags & FLAG_TWO_WAY != 0
    }

    /// A heartbeat is an event whose body is a serialized null.
    pub(super) fn heartbeat() -> Self {
        Self {
            flags: FLAG_REQUEST | FLAG_TWO_WAY | FLAG_EVENT | HESSIAN2,
            status: 0,
            id: 0,
            body: Bytes::from_static(b"N"),
        }
    }

    /// The response to this heartbeat.
    pub(super) fn acknowledgement(self) -> Self {
        Self {
            flags: self.flags & (FLAG_EVENT | SERIALIZATION_MASK),
            status: STATUS_OK,
            ..self
        }
    }

    /// The response with which this request fails. The consumer throws an `RpcException` that contains the problem.
    pub(super) fn failure(&self, problem: &Problem) -> Self {
        // A timeout is the only error that tells a Dubbo consumer that the call may have been executed.
        let status = if problem.status == Code::RouteTimeout.status() {
            STATUS_SERVER_TIMEOUT
        } else {
            STATUS_SERVICE_ERROR
        };
        let message = format!("{}: {}", problem.code, problem.detail);

        Self {
            flags: HESSIAN2,
            status,
            id: self.id,
            body: hessian::encode_message(&message).into(),
        }
    }

    /// Whether this response reports an error, or an exception that the method has thrown.
    pub(super) fn is_failure(&self) -> bool {
        // The first value is 0 for an exception, and 3 for an exception with attachments.
        let result_type = match self.flags & SERIALIZATION_MASK {
            HESSIAN2 => hessian::Reader::new(&self.body).count(),
            _ => jsonb::values(&self.body)
                .next()
                .and_then(<[u8]>::last)
                .copied()
                .map(usize::from),
        };

        self.status != STATUS_OK || matches!(result_type, Some(0 | 3))
    }

    /// Reads which method this request calls. Fails for any other frame, and for an unsupported serialization.
    pub(super) fn invocation(&self) -> Result<Invocation<'_>, Problem> {
        let strings: Vec<&str> = match self.flags & SERIALIZATION_MASK {
            HESSIAN2 => {
                let mut reader = hessian::Reader::new(&self.body);
                std::iter::from_fn(|| reader.string()).take(4).collect()
            }
            FASTJSON2 => jsonb::values(&self.body)
                .map_while(|mut value| jsonb::string(&mut value))
                .take(4)
                .collect(),
            other => {
                return Err(Problem::new(
                    Code::RequestInvalid,
                    format!(
                        "Dubbo's serialization {other} is not supported; use hessian2, fastjson2, or the protocol tri"
                    ),
                ));
            }
        };

        match strings[..] {
            [_, interface, _, method] if self.is_request() && !self.is_event() => {
                Ok(Invocation { interface, method })
            }
            _ => Err(Problem::new(
                Code::RequestInvalid,
                "the Dubbo frame is not a call",
            )),
        }
    }

    /// The attachments of this request whose values are strings; empty if the attachments cannot be read.
    pub(super) fn attachments(&self) -> BTreeMap<&str, &str> {
        let attachments = match self.flags & SERIALIZATION_MASK {
            HESSIAN2 => hessian::Reader::new(&self.body).last_map(),
            _ => jsonb::values(&self.body).last().and_then(jsonb::map),
        };
        attachments.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Dubbo 3.3.6 serialized these bodies. The arguments contain every kind of value, and a map that imitates attachments.
    const REQUESTS: [(u8, &[u8]); 2] = [
        (HESSIAN2, include_bytes!("testdata/request.hessian2")),
        (FASTJSON2, include_bytes!("testdata/request.fastjson2")),
    ];

    fn frame(flags: u8, body: &[u8]) -> Frame {
        Frame {
            flags,
            status: STATUS_OK,
            id: 7,
            body: body.to_vec().into(),
        }
    }

    #[test]
    fn reads_the_method_and_attachments_of_real_requests() {
        for (serialization, body) in REQUESTS {
            let request = frame(FLAG_REQUEST | serialization, body);
            assert_eq!(request.invocation().unwrap().path(), "/shop.Pricing/quote");

            let attachments = request.attachments();
            assert_eq!(attachments["baggage"], "cohort=staff");
            assert_eq!(attachments["timeout"], "3000");
            assert_eq!(attachments["traceparent"].len(), 55);
        }
    }

    #[test]
    fn exception_is_a_failure() {
        assert!(frame(HESSIAN2, b"\x93").is_failure());
        assert!(!frame(HESSIAN2, b"\x94").is_failure());
        assert!(frame(FASTJSON2, b"\0\0\0\x02\xbd\x03").is_failure());
        assert!(!frame(FASTJSON2, b"\0\0\0\x02\xbd\x04").is_failure());
    }

    #[test]
    fn body_cannot_carry_a_second_frame() {
        let bytes = Frame::heartbeat().encode();

        assert_eq!(Frame::decode(&bytes), Some(Frame::heartbeat()));
        assert_eq!(Frame::decode(&bytes.repeat(2).into()), None);
    }

    #[test]
    fn deep_nesting_does_not_overflow_the_stack() {
        assert!(
            frame(HESSIAN2, &vec![0x57; 1 << 20])
                .attachments()
                .is_empty()
        );
    }

    proptest! {
        #[test]
        fn damaged_request_never_panics(position: prop::sample::Index, byte: u8) {
            for (serialization, body) in REQUESTS {
                let mut body = body.to_vec();
                *position.get_mut(&mut body) = byte;

                let request = frame(FLAG_REQUEST | serialization, &body);
                drop((request.invocation(), request.attachments(), request.is_failure()));
            }
        }
    }
}
