//! Strict decoder for the chunked transfer coding (RFC 9112, section 7.1). Ambiguous input is an error.

use bytes::{Buf, Bytes, BytesMut};

/// The maximum number of hexadecimal digits in a chunk size. It limits a chunk to 2^60 bytes, so the size cannot
/// overflow.
const SIZE_DIGITS_MAX: u32 = 15;
/// The most bytes of chunk extensions and trailers, together, that a chunked body may have. The decoder discards them,
/// and fails beyond this limit.
const IGNORED_BYTES_MAX: usize = 8 << 10;

/// Decodes an HTTP/1.1 body in the chunked transfer coding, piece by piece as its bytes arrive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ChunkedDecoder {
    state: State,
    ignored: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Size { value: u64, digits: u32 },
    Padding { value: u64 },
    Extension { value: u64 },
    SizeLf { value: u64 },
    Data { remaining: u64 },
    DataCr,
    DataLf,
    TrailerStart,
    Trailer,
    TrailerLf,
    EndLf,
    End,
}

/// The result of one step of decoding a chunked body: a piece of body data, a need for more input, or the body's end.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DecodeStep {
    Data(Bytes),
    /// The input is used up before the body's end, so the caller must read more bytes and call the decoder again.
    More,
    /// The chunked body has ended. Any remaining input belongs to the next HTTP message.
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid chunked encoding: {0}")]
pub(crate) struct ChunkError(&'static str);

impl ChunkedDecoder {
    pub(crate) fn new() -> Self {
        Self {
            state: State::Size {
                value: 0,
                digits: 0,
            },
            ignored: 0,
        }
    }

    /// Consumes `input` up to the next piece of body data, and returns that piece. Otherwise reports that more input is
    /// needed, or that the body has ended. Fails if the chunk framing is invalid.
    pub(crate) fn step(&mut self, input: &mut BytesMut) -> Result<DecodeStep, ChunkError> {
        loop {
            match self.state {
                State::End => return Ok(DecodeStep::End),
                State::Data { remaining } => {
                    if input.is_empty() {
                        return Ok(DecodeStep::More);
                    }

                    let take = usize::try_from(remaining)
                        .unwrap_or(usize::MAX)
                        .min(input.len());
                    let data = input.split_to(take).freeze();
                    let remaining = remaining - data.len() as u64;
                    self.state = if remaining == 0 {
                        State::DataCr
                    } else {
                        State::Data { remaining }
                    };
                    return Ok(DecodeStep::Data(data));
                }
                _ => {
                    let Some(&byte) = input.first() else {
                        return Ok(DecodeStep::More);
                    };
                    input.advance(1);
                    self.state = self.framing(byte)?;
                }
            }
        }
    }

    /// Returns the decoder's next state after one byte of chunk framing, which is any byte that is not body data. Fails
    /// if the byte is not allowed at this point.
    fn framing(&mut self, byte: u8) -> Result<State, ChunkError> {
        Ok(match (self.state, byte) {
            (State::Size { value, digits }, b'0'..=b'9' | b'a'..=b'f' | b'A'..=b'F') => {
                if digits == SIZE_DIGITS_MAX {
                    return Err(ChunkError("chunk size too large"));
                }

                let digit = char::from(byte).to_digit(16).unwrap_or_default();
                State::Size {
                    value: value * 16 + u64::from(digit),
                    digits: digits + 1,
                }
            }
            (State::Size { digits: 0, .. }, _) => return Err(ChunkError("chunk size missing")),
            // Some servers pad the size to a fixed width.
            (State::Size { value, .. } | State::Padding { value }, b' ' | b'\t') => {
                self.ignore()?;
                State::Padding { value }
            }
            (
                State::Size { value, .. } | State::Padding { value } | State::Extension { value },
                b'\r',
            ) => State::SizeLf { value },
            (State::Size { value, .. } | State::Padding { value }, b';') => {
                State::Extension { value }
            }
            (State::Extension { value }, byte)
                if byte == b'\t' || (b' '..=b'~').contains(&byte) =>
            {
                self.ignore()?;
                State::Extension { value }
            }
            (State::SizeLf { value: 0 } | State::TrailerLf, b'\n') => State::TrailerStart,
            (State::SizeLf { value }, b'\n') => State::Data { remaining: value },
            (State::DataCr, b'\r') => State::DataLf,
            (State::DataLf, b'\n') => State::Size {
                value: 0,
                digits: 0,
            },
            (State::TrailerStart, b'\r') => State::EndLf,
            (State::EndLf, b'\n') => State::End,
            (State::Trailer, b'\r') => State::TrailerLf,
            (State::TrailerStart | State::Trailer, byte)
                if byte == b'\t' || (byte >= b' ' && byte != 0x7f) =>
            {
                self.ignore()?;
                State::Trailer
            }
            _ => return Err(ChunkError("unexpected byte between chunks")),
        })
    }

    fn ignore(&mut self) -> Result<(), ChunkError> {
        self.ignored += 1;
        if self.ignored > IGNORED_BYTES_MAX {
            return Err(ChunkError("extensions or trailers too large"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn decode(pieces: &[&[u8]]) -> Result<(Vec<u8>, bool, usize), ChunkError> {
        let mut decoder = ChunkedDecoder::new();
        let mut input = BytesMut::new();
        let mut out = Vec::new();
        let mut ended = false;
        for piece in pieces {
            input.extend_from_slice(piece);
            loop {
                match decoder.step(&mut input)? {
                    DecodeStep::Data(data) => out.extend_from_slice(&data),
                    DecodeStep::More => break,
                    DecodeStep::End => {
                        ended = true;
                        break;
                    }
                }
            }
        }

        Ok((out, ended, input.len()))
    }

    #[test]
    fn decodes_extensions_and_trailers() {
        let text = b"5;name=\"v\"\r\nhello\r\n1  \r\n!\r\n0\r\nX: y\r\nZ: \xe4\r\n\r\nNEXT";
        assert_eq!(decode(&[text]), Ok((b"hello!".to_vec(), true, 4)));
        assert_eq!(decode(&[b"0\r\n\r\n"]), Ok((vec![], true, 0)));
        assert_eq!(decode(&[b"5\r\nhel"]), Ok((b"hel".to_vec(), false, 0)));
    }

    #[test]
    fn rejects_ambiguous_input() {
        for bad in [
            &b"\r\n"[..],
            b" 5\r\nhello",
            b"5 5\r\nhello",
            b"-1\r\n",
            b"+5\r\nhello\r\n",
            b"0x5\r\nhello",
            b"5\nhello\n",
            b"5\r\nhello0\r\n",
            b"5\r\nhello\n0\r\n",
            b"5;\nx\r\n",
            b"5;a\0\r\n",
            b"1000000000000000\r\n",
            b"0\r\nA: b\n\r\n",
            b"0\r\n\n",
            b"g\r\n",
        ] {
            assert!(
                decode(&[bad]).is_err(),
                "{:?}",
                String::from_utf8_lossy(bad)
            );
        }

        let long = [b"1;".as_slice(), &vec![b'a'; IGNORED_BYTES_MAX + 1]].concat();
        assert!(decode(&[&long]).is_err());
    }

    proptest! {
        #[test]
        fn round_trips_at_any_split(chunks in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..40), 0..6), cut in 1_usize..20) {
            let mut text = Vec::new();
            for chunk in &chunks {
                text.extend_from_slice(format!("{:x}\r\n", chunk.len()).as_bytes());
                text.extend_from_slice(chunk);
                text.extend_from_slice(b"\r\n");
            }
            text.extend_from_slice(b"0\r\n\r\n");
            let pieces: Vec<&[u8]> = text.chunks(cut).collect();
            prop_assert_eq!(decode(&pieces), Ok((chunks.concat(), true, 0)));
            // A truncated body never decodes as complete.
            prop_assert!(!decode(&[&text[..text.len() - 1]]).unwrap().1);
        }

        #[test]
        fn arbitrary_input_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode(&[&bytes]);
        }
    }
}
