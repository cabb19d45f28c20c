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
/// The number of strings before the arguments of a request.
const LEADING_STRINGS: usize = 5;
/// The most attachments that are read, which bounds the memory for a hostile request.
const ATTACHMENTS_MAX: usize = 1_024;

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
    /// The descriptors of the parameters' types, such as `Ljava/lang/String;[I`.
    parameter_types: &'a str,
}

impl Invocation<'_> {
    /// The path of the HTTP request that carries the call. Triple uses the same path for the same method.
    pub(super) fn path(&self) -> String {
        format!("/{}/{}", self.interface, self.method)
    }

    /// The number of arguments; `None` unless the types follow section 4.3.2 of the JVM specification.
    fn argument_count(&self) -> Option<usize> {
        let mut rest = self.parameter_types;
        let mut count = 0;
        while !rest.is_empty() {
            let element = rest.trim_start_matches('[');
            rest = match element.strip_prefix('L') {
                Some(class) => {
                    let (name, after) = class.split_once(';')?;
                    let is_in_name =
                        |letter: char| letter.is_alphanumeric() || "._$".contains(letter);
                    let is_valid = |part: &str| !part.is_empty() && part.chars().all(is_in_name);
                    name.split('/').all(is_valid).then_some(after)?
                }
                None => element.strip_prefix(['B', 'C', 'D', 'F', 'I', 'J', 'S', 'Z'])?,
            };
            count += 1;
        }
        Some(count)
    }
}

fn is_java_name(name: &str) -> bool {
    let is_in_name = |byte: u8| byte.is_ascii_alphanumeric() || b"._$".contains(&byte);
    !name.is_empty() && name.bytes().all(is_in_name)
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
                std::iter::from_fn(|| reader.string())
                    .take(LEADING_STRINGS)
                    .collect()
            }
            FASTJSON2 => jsonb::values(&self.body)
                .map_while(|mut value| jsonb::string(&mut value))
                .take(LEADING_STRINGS)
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
            [_, interface, _, method, parameter_types] if self.is_request() && !self.is_event() => {
                Ok(Invocation {
                    interface,
                    method,
                    parameter_types,
                })
            }
            _ => Err(Problem::new(
                Code::RequestInvalid,
                "the Dubbo frame is not a call",
            )),
        }
    }

    /// The attachments of this request that are strings; empty if the attachments cannot be read.
    pub(super) fn attachments(&self) -> BTreeMap<&str, &str> {
        let entries = self.attachment_entries().unwrap_or_default();
        entries
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .collect()
    }

    /// Whether this request can only run the method that [`Self::invocation`] names. `paths` are the service paths under
    /// which the provider exports that method's interface.
    ///
    /// Dubbo selects the service by the attachment `path`, if there is one. A request fails this check if any part that
    /// could hide such an attachment is unreadable.
    pub(super) fn calls_only(&self, paths: &[&str]) -> bool {
        let Some((invocation, entries)) = self.invocation().ok().zip(self.attachment_entries())
        else {
            return false;
        };

        is_java_name(invocation.interface)
            && is_java_name(invocation.method)
            // Dubbo splits a descriptor that is not ASCII by other rules, and could count other arguments.
            && invocation.parameter_types.is_ascii()
            && !paths.is_empty()
            && entries.iter().all(|(key, value)| match *key {
                "" => false,
                // A context path can precede an interface's qualified name.
                "path" => {
                    paths.contains(value)
                        || value.rsplit_once('/').is_some_and(|(_, name)| {
                            name == invocation.interface && name.contains('.')
                        })
                }
                _ => true,
            })
    }

    /// Reads the map that follows the arguments and ends the request. An unreadable key or value is empty.
    fn attachment_entries(&self) -> Option<Vec<(&str, &str)>> {
        let preceding = LEADING_STRINGS + self.invocation().ok()?.argument_count()?;
        if self.flags & SERIALIZATION_MASK == HESSIAN2 {
            return hessian::Reader::new(&self.body).final_map(preceding, ATTACHMENTS_MAX);
        }

        let mut rest = jsonb::values(&self.body).skip(preceding);
        let entries = jsonb::map(rest.next()?, ATTACHMENTS_MAX)?;
        rest.next().is_none().then_some(entries)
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

            assert!(request.calls_only(&["shop.Pricing"]));
            assert!(!request.calls_only(&["shop.Stock"]));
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
        let request = hessian_call("[I", &vec![0x57; 1 << 20]);
        assert!(request.attachments().is_empty());
    }

    fn hessian_call(parameter_types: &str, rest: &[u8]) -> Frame {
        let strings = ["2.0.2", "A", "", "pay", parameter_types].map(hessian::encode_message);
        frame(FLAG_REQUEST | HESSIAN2, &[&strings.concat(), rest].concat())
    }

    #[test]
    fn hessian_cannot_hide_another_service() {
        let cases: [(&str, &[u8], bool); 10] = [
            ("", b"HZ", true),
            ("", b"H\x04path\x05ctx/AZ", false),
            ("[[ILa/B;", b"NNH\x01n\x91\x04path\x01AZ", true),
            ("", b"H\x04path\x01BZ", false),
            ("", b"H\x04path\x01B\x04path\x01AZ", false),
            // Dubbo ignores whatever follows the attachments.
            ("", b"H\x04path\x01BZHZ", false),
            // A value in two chunks, a key in two chunks, and a key with an overlong encoding.
            ("", b"H\x04pathR\0\0\x01BZ", false),
            ("", b"HR\0\x02pa\x02th\x01BZ", false),
            ("", b"H\x04\xc1\xb0ath\x01BZ", false),
            ("L-;", b"H\x04path\x01BZHZ", false),
        ];

        for (parameter_types, rest, expected) in cases {
            let request = hessian_call(parameter_types, rest);
            assert_eq!(request.calls_only(&["A"]), expected, "{request:?}");
        }
    }

    #[test]
    fn chinese_class_name_keeps_attachments_but_proves_no_target() {
        let request = hessian_call("Lshop/订单;", b"NH\x07timeout\x015Z");

        assert_eq!(request.attachments()["timeout"], "5");
        assert!(!request.calls_only(&["A"]));
    }

    #[test]
    fn context_path_needs_no_registration() {
        let body = b"\x052.0.2\x03a.B\0\x03pay\0H\x04path\x07ctx/a.BZ";
        assert!(frame(FLAG_REQUEST | HESSIAN2, body).calls_only(&["a.B"]));
    }

    #[test]
    fn jsonb_cannot_hide_another_service_or_method() {
        // The method, the parameter types, and the remaining values. The tag `|` starts a string in UTF-16.
        let cases: [(&[&[u8]], bool); 7] = [
            (&[b"Lpay", b"I", b"\xa6MpathJA\xa5"], true),
            (&[b"Lpay", b"I", b"\xa6MpathJB\xa5"], false),
            (&[b"Lpay", b"I", b"\xa6MpathJB\xa5", b"\xa6\xa5"], false),
            (&[b"Lpay", b"I", b"\xa6Jn\x01MpathJB\xa5"], false),
            (&[b"Lpay", b"I", b"\xa6|\x08p\0a\0t\0h\0JB\xa5"], false),
            (&[b"|\x06p\0a\0y\0", b"I", b"\xa6\xa5"], false),
            (
                &[b"Lpay", b"|\x02I\0", b"\xa6\xa5", b"\xa6MpathJB\xa5"],
                false,
            ),
        ];

        for (values, expected) in cases {
            let mut body = Vec::new();
            for value in [b"N2.0.2".as_slice(), b"JA", b"I"].iter().chain(values) {
                body.put_uint(value.len() as u64, 4);
                body.put_slice(value);
            }

            let request = frame(FLAG_REQUEST | FASTJSON2, &body);
            assert_eq!(request.calls_only(&["A"]), expected, "{request:?}");
        }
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
