//! Framing of the PostgreSQL frontend/backend protocol, version 3.

use std::io;

use bytes::{BufMut as _, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::protocol::{backend, error_field, sqlstate};

/// The size limit of a protocol message. Messages are buffered whole, so this also limits the size of a row or of a
/// statement's parameters.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
const READ_BYTES: usize = 8 << 10;

const LENGTH_BYTES: usize = 4;
/// The size of a message header: one type byte and a four-byte length. The length counts itself but not the type.
pub(super) const HEADER_BYTES: usize = 1 + LENGTH_BYTES;
const COLUMN_COUNT_BYTES: usize = 2;
/// The value of a column's length field that marks the column as NULL in a PostgreSQL `DataRow` message: -1 as an
/// unsigned integer.
const NULL_LENGTH: u32 = u32::MAX;
pub(super) const PROTOCOL_VERSION: u32 = 3 << 16;
pub(super) const CANCEL_REQUEST: u32 = 80_877_102;
pub(super) const SSL_REQUEST: u32 = 80_877_103;
pub(super) const GSS_REQUEST: u32 = 80_877_104;

/// An error that ends a database client's session, with the SQLSTATE and message that the client receives as a
/// PostgreSQL `FATAL` error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Fatal {
    pub(super) sqlstate: String,
    pub(super) message: String,
}

impl Fatal {
    pub(super) fn new(sqlstate: &str, message: impl Into<String>) -> Self {
        Self {
            sqlstate: sqlstate.to_owned(),
            message: message.into(),
        }
    }

    /// Extracts the SQLSTATE and the message from the body of a PostgreSQL `ErrorResponse` or `NoticeResponse`. A
    /// missing field is left empty.
    pub(super) fn decode(body: &[u8]) -> Self {
        let field = |code| {
            strings(body)
                .find_map(|field| field.strip_prefix(&[code]))
                .map(String::from_utf8_lossy)
        };
        Self::new(
            &field(error_field::CODE).unwrap_or_default(),
            field(error_field::MESSAGE).unwrap_or_default(),
        )
    }

    pub(super) fn encode(&self) -> BytesMut {
        self.encode_as("FATAL")
    }

    pub(super) fn encode_as(&self, severity: &str) -> BytesMut {
        let Self { sqlstate, message } = self;
        frame(
            Some(backend::ERROR_RESPONSE),
            format!("S{severity}\0V{severity}\0C{sqlstate}\0M{message}\0\0").as_bytes(),
        )
    }
}

impl From<io::Error> for Fatal {
    fn from(error: io::Error) -> Self {
        Self::new(
            if error.kind() == io::ErrorKind::InvalidData {
                sqlstate::PROTOCOL_VIOLATION
            } else {
                sqlstate::CONNECTION_FAILURE
            },
            error.to_string(),
        )
    }
}

/// The bytes of one complete PostgreSQL protocol message, including its type byte and length.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Message(pub(super) Bytes);

impl Message {
    pub(super) fn kind(&self) -> u8 {
        self.0[0]
    }

    pub(super) fn body(&self) -> &[u8] {
        &self.0[HEADER_BYTES..]
    }

    /// Removes the first PostgreSQL protocol message from `buffer`, and returns it, as [`first_message`] does.
    pub(super) fn take(buffer: &mut BytesMut) -> io::Result<Option<Self>> {
        let size = first_message(buffer)?.map(<[u8]>::len);
        Ok(size.map(|size| Self(buffer.split_to(size).freeze())))
    }

    /// Returns the next PostgreSQL protocol message from `buffer`, and first reads from `stream` until the message is
    /// complete. Cancel-safe.
    pub(super) async fn read(
        stream: &mut (impl AsyncRead + Unpin),
        buffer: &mut BytesMut,
    ) -> io::Result<Self> {
        loop {
            if let Some(message) = Self::take(buffer)? {
                return Ok(message);
            }
            fill(stream, buffer).await?;
        }
    }

    /// Splits this message, which must be a PostgreSQL `DataRow` in text format, into the values of its columns. NULL
    /// gives empty bytes.
    pub(super) fn columns(&self) -> Vec<Bytes> {
        let mut columns = Vec::new();
        let mut at = HEADER_BYTES + COLUMN_COUNT_BYTES;
        while let Some(length) = self.0.get(at..).and_then(integer) {
            let end = self.0.len().min(
                at + LENGTH_BYTES
                    + if length == NULL_LENGTH {
                        0
                    } else {
                        length as usize
                    },
            );
            columns.push(self.0.slice(at + LENGTH_BYTES..end));
            at = end;
        }

        columns
    }
}

/// The protocol message at the start of `bytes`; `None` if it has not arrived completely. Fails if its length is invalid
/// or exceeds 64 MiB.
pub(super) fn first_message(bytes: &[u8]) -> io::Result<Option<&[u8]>> {
    let Some(length) = bytes.get(1..).and_then(integer) else {
        return Ok(None);
    };

    if !(LENGTH_BYTES..=MESSAGE_BYTES_MAX).contains(&(length as usize)) {
        return Err(invalid(
            "a message has an invalid length, or exceeds 64 MiB",
        ));
    }

    Ok(bytes.get(..=length as usize))
}

pub(super) fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// The big-endian 32-bit integer at the start of `bytes`; `None` if there are fewer than four bytes.
pub(super) fn integer(bytes: &[u8]) -> Option<u32> {
    bytes.first_chunk().copied().map(u32::from_be_bytes)
}

/// Splits the body of a PostgreSQL protocol message into its NUL-terminated strings.
pub(super) fn strings(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes.split(|byte| *byte == 0)
}

/// Encodes a PostgreSQL protocol message: the type byte `kind`, the length, and `body`. Pass `None` for a startup
/// packet, which has no type byte.
pub(super) fn frame(kind: Option<u8>, body: &[u8]) -> BytesMut {
    let mut message = BytesMut::from_iter(kind);
    message.put_u32(u32::try_from(body.len() + LENGTH_BYTES).unwrap_or(u32::MAX));
    message.put_slice(body);
    message
}

/// Reads the bytes that are available from `stream`, at least one, and appends them to `buffer`. The end of the stream
/// is an error. Cancel-safe.
pub(super) async fn fill(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
) -> io::Result<()> {
    buffer.reserve(READ_BYTES);
    let closed = || io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed");
    match stream.read_buf(buffer).await {
        Ok(0) => Err(closed()),
        Ok(_) => Ok(()),
        // Clients see this text. TLS describes a killed server in terms of its own protocol.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(closed()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn framing_is_independent_of_read_boundaries(bodies: Vec<Vec<u8>>, chunk in 1..40_usize) {
            let stream: Vec<u8> = bodies.iter().flat_map(|body| frame(Some(b'D'), body)).collect();
            let mut buffer = BytesMut::new();
            let mut decoded = Vec::new();
            for bytes in stream.chunks(chunk) {
                buffer.extend_from_slice(bytes);
                while let Some(message) = Message::take(&mut buffer).unwrap() {
                    message.columns();
                    Fatal::decode(message.body());
                    decoded.push(message.body().to_vec());
                }
            }
            prop_assert_eq!(decoded, bodies);
        }
    }

    #[test]
    fn rejects_invalid_lengths() {
        for length in [0, 3, u32::MAX] {
            assert!(
                Message::take(&mut [&b"Q"[..], &length.to_be_bytes()].concat()[..].into()).is_err()
            );
        }
    }
}
