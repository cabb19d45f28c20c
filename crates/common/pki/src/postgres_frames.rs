//! Checks the declared length of each message from a PostgreSQL server (PostgreSQL manual, "Message Formats").
//!
//! The driver buffers a whole message, which can have 1 GiB. A tenant's SQL decides the size of errors, notices and rows, for
//! example with `RAISE NOTICE '%', repeat('x', 1000000000)` in a migration.

use std::io;

/// The size limit of a server message other than a row. An error can quote a statement of a dump, which has up to 16
/// MiB, several times.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The size limit of a row message. It fits a row of 64 MiB, which is the sidecar's limit, even in hexadecimal and with
/// escapes.
const ROW_BYTES_MAX: usize = 256 << 20;
/// The type bytes of the PostgreSQL messages that carry rows, `DataRow` and `CopyData`. These messages have a higher
/// size limit.
const ROW_TYPES: [u8; 2] = *b"Dd";
/// The size of a message's length field. The length counts this field, but not the type byte.
const LENGTH_BYTES: usize = 4;

/// Tracks the message boundaries in the stream from a PostgreSQL server, in order to check each message's declared
/// length.
#[derive(Debug, Default)]
pub(crate) struct FrameCheck {
    /// The part of the current message's type and length that has arrived.
    header: Vec<u8>,
    /// The bytes of the current message's body that have not arrived.
    remaining: usize,
}

impl FrameCheck {
    /// Examines the next bytes received from a PostgreSQL server, keeping track of where each message starts. Fails as
    /// soon as a message's header declares a size above the limit, before the driver buffers that message.
    pub(crate) fn advance(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        loop {
            let skipped = self.remaining.min(bytes.len());
            self.remaining -= skipped;
            let Some((byte, rest)) = bytes[skipped..].split_first() else {
                return Ok(());
            };
            self.header.push(*byte);
            bytes = rest;

            if let Some((kind, length)) = self.header.split_first()
                && let Ok(length) = <[u8; LENGTH_BYTES]>::try_from(length)
            {
                let length = u32::from_be_bytes(length) as usize;
                let length_max = if ROW_TYPES.contains(kind) {
                    ROW_BYTES_MAX
                } else {
                    MESSAGE_BYTES_MAX
                };
                if length > length_max {
                    tracing::warn!(
                        length,
                        "closing a database session because of an oversized row, error or notice"
                    );
                    return Err(io::ErrorKind::InvalidData.into());
                }

                self.remaining = length.saturating_sub(LENGTH_BYTES);
                self.header.clear();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_an_oversized_message_by_its_header() {
        // The body of the first message looks like an oversized header.
        let accepted = b"N\0\0\0\x09N\x7f\0\0\0I\0\0\0\x04D\x08\0\0\0";
        let refused = b"I\0\0\0\x04N\x08\0\0\0";

        for size in 1..=accepted.len() {
            let scan = |stream: &[u8]| {
                let mut check = FrameCheck::default();
                stream.chunks(size).try_for_each(|part| check.advance(part))
            };
            assert!(scan(accepted).is_ok() && scan(refused).is_err(), "{size}");
        }
    }
}
