//! The gRPC message in which Nacos sends every request, response and push: a type name and a JSON body.

use bytes::{BufMut as _, Bytes};
use prost::Message as _;
use serde_json::Value;

/// A request, a response or a push.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Message {
    /// The name of the client's Java class, such as `ConfigQueryRequest`.
    pub(super) kind: String,
    pub(super) body: Value,
}

/// The field numbers are defined by Nacos's `nacos_grpc_service.proto`.
#[derive(prost::Message)]
struct Payload {
    #[prost(message, optional, tag = "2")]
    metadata: Option<Metadata>,
    #[prost(message, optional, tag = "3")]
    body: Option<Any>,
}

#[derive(prost::Message)]
struct Metadata {
    #[prost(string, tag = "3")]
    kind: String,
}

#[derive(prost::Message)]
struct Any {
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

impl Message {
    pub(super) fn new(kind: &str, body: Value) -> Self {
        Self {
            kind: kind.to_owned(),
            body,
        }
    }

    /// Decodes the body of a unary gRPC request: a compression flag of 0, four bytes of length, and one message.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let payload = Payload::decode(bytes.strip_prefix(&[0])?.get(4..)?).ok()?;

        Some(Self {
            kind: payload.metadata?.kind,
            body: serde_json::from_slice(&payload.body?.value).ok()?,
        })
    }

    pub(super) fn encode(self) -> Bytes {
        let payload = Payload {
            metadata: Some(Metadata { kind: self.kind }),
            body: Some(Any {
                value: self.body.to_string().into_bytes(),
            }),
        };

        let mut bytes = vec![0];
        bytes.put_uint(payload.encoded_len() as u64, 4);
        bytes.extend(payload.encode_to_vec());
        bytes.into()
    }
}
