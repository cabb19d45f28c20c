//! Splits a stream into RESP2 or RESP3 messages: <https://redis.io/docs/latest/develop/reference/protocol-spec/>.

use bytes::{Bytes, BytesMut};

use crate::error::Error;

/// Bounds a message, and each buffer of a connection.
pub(crate) const BYTES_MAX: usize = 64 << 20;
/// The server's own limit for a line.
const LINE_BYTES_MAX: usize = 64 << 10;
const READ_BYTES: usize = 16 << 10;

/// A scalar, or the header of an aggregate.
struct Element<'a> {
    /// `None` for an aggregate or a null.
    text: Option<&'a [u8]>,
    children: usize,
    encoded_len: usize,
}

/// The element at the start of `input`; `None` if it is incomplete.
fn element(input: &[u8]) -> Result<Option<Element<'_>>, Error> {
    let Some(end) = input
        .iter()
        .take(LINE_BYTES_MAX)
        .position(|byte| *byte == b'\n')
    else {
        return if input.len() < LINE_BYTES_MAX {
            Ok(None)
        } else {
            Err(Error::Protocol)
        };
    };

    let line = input.get(1..end).unwrap_or_default().trim_ascii_end();
    let length = || match number::<usize>(line) {
        Some(length) if length <= BYTES_MAX => Ok(length),
        Some(_) => Err(Error::TooLarge),
        None => Err(Error::Protocol),
    };

    let mut element = Element {
        text: None,
        children: 0,
        encoded_len: end + 1,
    };
    match input[0] {
        b'$' | b'*' if line == b"-1" => {}
        b'*' | b'~' | b'>' => element.children = length()?,
        b'%' => element.children = 2 * length()?,
        b'$' | b'=' | b'!' => {
            let start = element.encoded_len;
            let stop = start + length()?;
            element.text = input.get(start..stop);
            element.encoded_len = stop + "\r\n".len();
        }
        _ => element.text = Some(line),
    }

    Ok((element.encoded_len <= input.len()).then_some(element))
}

pub(crate) fn number<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// The scalars of a complete message, in order.
pub(crate) fn scalars(mut message: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let element = element(message).ok()??;
        message = &message[element.encoded_len..];
        Some(element.text)
    })
    .flatten()
}

pub(crate) fn is_error(message: &[u8]) -> bool {
    matches!(message.first(), Some(b'-' | b'!'))
}

/// A receive buffer. It neither recurses nor scans an element twice, so no input makes it slow.
#[derive(Debug, Default)]
pub(crate) struct Framer {
    buffer: BytesMut,
    scanned: usize,
    /// The elements that the current message has after the next one.
    remaining: usize,
}

impl Framer {
    /// The buffer to read into.
    pub(crate) fn buffer(&mut self) -> &mut BytesMut {
        self.buffer.reserve(READ_BYTES);
        &mut self.buffer
    }

    /// Removes the next message, if it is complete.
    pub(crate) fn pop(&mut self) -> Result<Option<Bytes>, Error> {
        while let Some(element) = element(&self.buffer[self.scanned..])? {
            self.scanned += element.encoded_len;
            self.remaining += element.children;
            if self.scanned > BYTES_MAX {
                return Err(Error::TooLarge);
            }

            if self.remaining == 0 {
                let length = std::mem::take(&mut self.scanned);
                return Ok(Some(self.buffer.split_to(length).freeze()));
            }
            self.remaining -= 1;
        }

        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_messages_that_arrive_byte_by_byte() {
        let messages = [
            "+OK\r\n",
            "$-1\r\n",
            "*0\r\n",
            "\n",
            "%1\r\n$2\r\n\r\n\r\n*2\r\n_\r\n:1\r\n",
        ];
        let mut framer = Framer::default();
        let mut received = Vec::new();

        for byte in messages.concat().bytes() {
            framer.buffer().extend_from_slice(&[byte]);
            received.extend(framer.pop().unwrap());
        }

        assert_eq!(received, messages.map(Bytes::from));
    }

    #[test]
    fn rejects_invalid_lengths() {
        for header in ["$x\r\n", "*-2\r\n", "%18446744073709551615\r\n"] {
            let mut framer = Framer::default();
            framer.buffer().extend_from_slice(header.as_bytes());
            assert!(framer.pop().is_err(), "{header}");
        }
    }
}
