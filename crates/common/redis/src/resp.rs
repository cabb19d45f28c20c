//! Splits a stream into RESP2 or RESP3 messages: <https://redis.io/docs/latest/develop/reference/protocol-spec/>.

use bytes::{Bytes, BytesMut};

use crate::error::Error;
use crate::memory::{Charge, SMALL_BYTES};

/// The size limit, 64 MiB, of one Redis command or reply, and of each buffer of a connection.
pub(crate) const BYTES_MAX: usize = 64 << 20;
/// The size limit of one line of the Redis protocol, in bytes. The server has the same limit.
const LINE_BYTES_MAX: usize = 64 << 10;
const READ_BYTES: usize = 16 << 10;

/// The size limits of one command. They are checked against the declared sizes, before the content has arrived.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CommandLimits {
    bytes: usize,
    /// The maximum number of RESP elements. It is limited separately, because a parsed argument takes about 40 bytes
    /// however short it is.
    elements: usize,
}

impl CommandLimits {
    /// The limits before a client has authenticated, which suffice for `AUTH` and `HELLO`. Redis has similar limits.
    pub(crate) const UNAUTHENTICATED: Self = Self {
        bytes: 16 << 10,
        elements: 16,
    };
    pub(crate) const AUTHENTICATED: Self = Self {
        bytes: BYTES_MAX,
        elements: 1 << 20,
    };
}

/// One parsed piece of a RESP message: a single value such as a string or number, or the header of an array or map.
struct Element<'a> {
    /// The content of a scalar; `None` for an aggregate or a null.
    text: Option<&'a [u8]>,
    children: usize,
    encoded_len: usize,
}

/// Parses the RESP value or array header at the start of `input`; `None` if its first line is incomplete. The content
/// of a string may not have arrived yet.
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

    Ok(Some(element))
}

pub(crate) fn number<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Iterates over the strings, numbers and other single values in a complete RESP message, in order. Arrays and maps are
/// flattened, and null strings and arrays are skipped.
pub(crate) fn scalars(mut message: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let element = element(message).ok()??;
        message = message.get(element.encoded_len..)?;
        Some(element.text)
    })
    .flatten()
}

/// Splits `input` after its first value, which includes any nested values; `None` if that value is incomplete.
pub(crate) fn split_value(input: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut end = 0;
    let mut remaining = 1;
    while remaining > 0 {
        let element = element(input.get(end..)?).ok()??;
        end += element.encoded_len;
        remaining = remaining + element.children - 1;
    }
    input.split_at_checked(end)
}

pub(crate) fn is_error(message: &[u8]) -> bool {
    matches!(message.first(), Some(b'-' | b'!'))
}

/// A receive buffer that splits a stream into RESP messages. It neither recurses nor scans an element twice, so no
/// input can make it slow.
#[derive(Debug, Default)]
pub(crate) struct Framer {
    buffer: BytesMut,
    scanned: usize,
    /// The elements that the current message has after the next one.
    remaining: usize,
    /// The elements that the current message has declared so far.
    declared: usize,
    pub(crate) charge: Charge,
}

impl Framer {
    /// Returns the buffer to which the caller appends received bytes, after reserving room for at least 16 KiB more.
    pub(crate) fn buffer(&mut self) -> &mut BytesMut {
        self.buffer.reserve(READ_BYTES);
        &mut self.buffer
    }

    /// Removes and returns the next complete reply of a cache server from the buffer; `None` if more bytes must arrive
    /// first. Fails for a malformed or oversized reply.
    pub(crate) fn pop(&mut self) -> Result<Option<Bytes>, Error> {
        self.pop_within(None)
    }

    /// Removes and returns a client's next complete command from the buffer; `None` if more bytes must arrive first.
    /// Fails if the command is malformed or exceeds `limits`.
    pub(crate) fn pop_command(&mut self, limits: CommandLimits) -> Result<Option<Bytes>, Error> {
        self.pop_within(Some(limits))
    }

    fn pop_within(&mut self, limits: Option<CommandLimits>) -> Result<Option<Bytes>, Error> {
        let check = |bytes: usize, elements: usize| {
            if bytes > BYTES_MAX {
                Err(Error::TooLarge)
            } else if limits.is_some_and(|max| bytes > max.bytes || elements > max.elements) {
                Err(Error::CommandTooLarge)
            } else {
                Ok(())
            }
        };

        while let Some(element) = element(&self.buffer[self.scanned..])? {
            let end = self.scanned + element.encoded_len;
            check(end, self.declared + element.children)?;
            if end > self.buffer.len() {
                break;
            }

            self.scanned = end;
            self.declared += element.children;
            self.remaining += element.children;
            if self.remaining == 0 {
                return self.take_scanned().map(Some);
            }
            self.remaining -= 1;
        }

        // The whole buffer belongs to the incomplete message.
        check(self.buffer.len(), self.declared)?;
        self.charge.set(self.buffer.len())?;
        Ok(None)
    }

    fn take_scanned(&mut self) -> Result<Bytes, Error> {
        let message = self.buffer.split_to(std::mem::take(&mut self.scanned));
        self.declared = 0;

        // The rest of the buffer would keep the allocation of a large message alive for as long as the connection.
        if message.len() > SMALL_BYTES {
            self.buffer = BytesMut::from(&self.buffer[..]);
        }

        self.charge.set(self.buffer.len())?;
        Ok(message.freeze())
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

    #[test]
    fn refuses_a_large_command_by_its_header() {
        let endless_line = "a".repeat(17 << 10);
        for (start, limits) in [
            ("*1\r\n$66000000\r\n", CommandLimits::UNAUTHENTICATED),
            ("*9\r\n*9\r\n", CommandLimits::UNAUTHENTICATED),
            (endless_line.as_str(), CommandLimits::UNAUTHENTICATED),
            ("*30000000\r\n", CommandLimits::AUTHENTICATED),
        ] {
            let mut framer = Framer::default();
            framer.buffer().extend_from_slice(start.as_bytes());
            let result = framer.pop_command(limits);
            assert!(matches!(result, Err(Error::CommandTooLarge)), "{start:.20}");
        }
    }
}
