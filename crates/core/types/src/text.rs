//! Turns the bytes of a file, a secret or a request body from a person into text.
//!
//! Windows and spreadsheets save text as UTF-8 with a byte order mark, as UTF-16 or as GB 18030, which includes GBK.
//! Every reader calls [`decode`], so that all of them accept the same forms and refuse with the same message.
//! `chardetng` guesses the encoding, and `encoding_rs` decodes once. This module only accepts or refuses the result.

use std::borrow::Cow;

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Encoding, GBK, UTF_8, UTF_16BE, UTF_16LE};

/// How much of a text decides its encoding. The detector is far slower than the decoder.
const SAMPLE_BYTES: usize = 64 << 10;

/// Why bytes are not text. The caller adds the name of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not text in UTF-8, UTF-16 or GB 18030; save the file as UTF-8")]
pub struct TextError {
    /// The first line with a byte that could not be read, counted from 1.
    pub line: usize,
}

/// Decodes text from a person, and removes its byte order mark. Line ends stay as they are.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, TextError> {
    let (text, encoding, is_malformed) = guess(bytes).decode(bytes);
    check(&text, encoding, is_malformed, 1)?;
    Ok(text)
}

/// The library's guess for the text that begins with `bytes`. The decoder prefers a byte order mark to the guess.
fn guess(bytes: &[u8]) -> &'static Encoding {
    let rest = &bytes[Encoding::ascii_valid_up_to(bytes)..];
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(
        &rest[..rest.len().min(SAMPLE_BYTES)],
        rest.len() < SAMPLE_BYTES,
    );
    detector.guess(Some(b"cn"), Utf8Detection::Allow)
}

/// Fails if the decoded `text`, which begins in line `line`, is not what a person has written.
fn check(
    text: &str,
    encoding: &'static Encoding,
    is_malformed: bool,
    line: usize,
) -> Result<(), TextError> {
    // Any bytes are valid in a Western code page, so a damaged Chinese file would be read as Western letters.
    let is_supported = [UTF_8, UTF_16LE, UTF_16BE, GBK].contains(&encoding);
    let unreadable = text.find(|character: char| {
        character == '\0'
            || (is_malformed && character == char::REPLACEMENT_CHARACTER)
            || (!is_supported && !character.is_ascii())
    });
    match unreadable {
        None => Ok(()),
        Some(offset) => Err(TextError {
            line: line + text[..offset].matches('\n').count(),
        }),
    }
}

/// Does what [`decode`] does, for a text that is too large for memory and arrives in parts.
#[derive(Default)]
pub struct Parts {
    /// The bytes that are not decoded yet. They wait until they are a large enough sample.
    pending: Vec<u8>,
    decoder: Option<encoding_rs::Decoder>,
    /// The number of lines that have ended. `None` until any text is returned.
    lines: Option<usize>,
}

impl std::fmt::Debug for Parts {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Parts").finish_non_exhaustive()
    }
}

impl Parts {
    /// Whether the text so far has more than ASCII, and was read as UTF-8.
    pub fn is_utf_8(&self) -> bool {
        self.decoder.as_ref().map(encoding_rs::Decoder::encoding) == Some(UTF_8)
    }

    /// Takes the next `bytes`, and returns the text that is now certain. Empty `bytes` mean the end.
    pub fn decode(&mut self, bytes: &[u8]) -> Result<String, TextError> {
        let is_last = bytes.is_empty();
        self.pending.extend_from_slice(bytes);

        let ascii_bytes = Encoding::ascii_valid_up_to(&self.pending);
        let needed = if is_last { 1 } else { SAMPLE_BYTES };
        if self.decoder.is_none() && self.pending.len() - ascii_bytes >= needed {
            let encoding = guess(&self.pending);
            self.decoder = Some(match self.lines {
                None => encoding.new_decoder(),
                Some(_) => encoding.new_decoder_without_bom_handling(),
            });
        }

        let line = self.lines.unwrap_or_default() + 1;
        let mut text = String::new();
        if let Some(decoder) = &mut self.decoder {
            let capacity = decoder.max_utf8_buffer_length(self.pending.len());
            text.reserve(capacity.unwrap_or_default());
            let (.., is_malformed) = decoder.decode_to_string(&self.pending, &mut text, is_last);
            self.pending.clear();
            check(&text, decoder.encoding(), is_malformed, line)?;
        } else {
            text.push_str(&String::from_utf8_lossy(&self.pending[..ascii_bytes]));
            self.pending.drain(..ascii_bytes);
            check(&text, UTF_8, false, line)?;
        }

        if !text.is_empty() {
            self.lines = Some(line - 1 + text.matches('\n').count());
        }
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name: a\r\ndisplay: 王芳 刘䶮 𠮷\r\n";

    /// Decodes `bytes` at once, and asserts that decoding them in parts gives the same result.
    fn decode(bytes: &[u8]) -> Result<String, TextError> {
        let whole = super::decode(bytes).map(Cow::into_owned);
        for part_bytes in [7, 4096] {
            let mut parts = Parts::default();
            let all = bytes.chunks(part_bytes).chain([&[][..]]);
            let joined: Result<String, _> = all.map(|part| parts.decode(part)).collect();
            assert_eq!(joined, whole);
        }
        whole
    }

    #[test]
    fn reads_what_windows_saves() {
        let utf_16 = |to_bytes: fn(u16) -> [u8; 2]| {
            let marked = format!("\u{feff}{TEXT}");
            marked.encode_utf16().flat_map(to_bytes).collect()
        };
        let forms: [Vec<u8>; 5] = [
            TEXT.into(),
            format!("\u{feff}{TEXT}").into(),
            utf_16(u16::to_le_bytes),
            utf_16(u16::to_be_bytes),
            // From `iconv -t GB18030`.
            b"name: a\r\ndisplay: \xcd\xf5\xb7\xbc \xc1\xf5\xfe\x9f \x95\x34\xb2\x35\r\n".into(),
        ];
        for bytes in forms {
            assert_eq!(decode(&bytes).unwrap(), TEXT);
        }
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn names_the_line_that_is_not_text() {
        for bytes in [
            &b"a\n\0"[..],
            b"a\ncaf\xe9 au lait",
            b"\xef\xbb\xbfa\n\xcd\xf5",
        ] {
            assert_eq!(decode(bytes), Err(TextError { line: 2 }));
        }
    }

    #[test]
    fn reads_a_text_that_is_longer_than_the_sample() {
        let text = "a".repeat(SAMPLE_BYTES) + &"王芳,".repeat(SAMPLE_BYTES / 4);
        assert_eq!(decode(text.as_bytes()).unwrap(), text);
        assert_eq!(decode(&GBK.encode(&text).0).unwrap(), text);

        let damaged = [text.as_bytes(), b"\n\xff"].concat();
        assert_eq!(decode(&damaged), Err(TextError { line: 2 }));
    }
}
