//! The types of elementary items, and the conversion of one value.

use serde_json::Value;

use crate::code_page::{CodePage, SPACE, has_shifted_pairs, looks_like_ascii};
use crate::error::ValueError;
use crate::float;
use crate::number::{Number, Representation};
use crate::options::FloatFormat;

/// The type of an elementary item: text, a number or a floating-point number.
#[derive(Debug, Clone)]
pub(crate) enum FieldType {
    Text {
        encoding: TextEncoding,
        is_justified: bool,
    },
    Number(Number),
    Float(FloatFormat),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TextEncoding {
    /// EBCDIC text (`PIC X`). In a mixed code page, runs of double-byte characters stand between a shift-out and a
    /// shift-in byte.
    Alphanumeric,
    /// Double-byte EBCDIC text without shift bytes (`PIC G`).
    Graphic,
    /// Unicode text in UTF-16BE, as declared by COBOL's `PIC N`.
    National,
}

/// Facts about a value that the decoder has just appended to the output.
pub(crate) struct Decoded {
    /// The value of a numeric field without its decimal point, such as 1250 for 12.50, which may serve as a table's
    /// counter. It is 0 for text and floating-point fields, and -1 for a null.
    pub(crate) number: i128,
    /// Whether encoding the decoded value would give the field's original bytes again. If not, the decoder keeps those
    /// bytes under `_bytes`.
    pub(crate) is_canonical: bool,
}

fn append(value: &Value, out: &mut Vec<u8>) {
    out.extend_from_slice(value.to_string().as_bytes());
}

/// The fast path for text: appends the bytes as a JSON string if the text needs no escapes and encodes back to the same
/// bytes, as nearly all fields do. Otherwise appends nothing and returns false.
fn append_plain(mut bytes: &[u8], code_page: &CodePage, out: &mut Vec<u8>) -> bool {
    while let Some(rest) = bytes.strip_suffix(&[SPACE; 8]) {
        bytes = rest;
    }
    while let [rest @ .., SPACE] = bytes {
        bytes = rest;
    }

    let start = out.len();
    out.push(b'"');
    out.extend(bytes.iter().map(|byte| code_page.plain[usize::from(*byte)]));
    out.push(b'"');
    if !out[start..].contains(&0) {
        return true;
    }

    out.truncate(start + 1);
    let is_plain = code_page.append_plain_mixed(bytes, out).is_some();
    out.push(b'"');
    out.truncate(if is_plain { out.len() } else { start });
    is_plain
}

/// Fails if the bytes look like another encoding than the item's, such as double-byte EBCDIC or ASCII. Such text would
/// decode without an error, but to garbage.
fn check_encoding(
    encoding: TextEncoding,
    bytes: &[u8],
    code_page: &CodePage,
) -> Result<(), ValueError> {
    if code_page.allows_dbcs_bytes {
        return Ok(());
    }

    match encoding {
        TextEncoding::Alphanumeric if !code_page.is_mixed() && has_shifted_pairs(bytes) => {
            Err(ValueError::UnexpectedShifts)
        }
        TextEncoding::Alphanumeric if looks_like_ascii(bytes) => Err(ValueError::UnexpectedAscii),
        TextEncoding::National if bytes.ends_with(&[SPACE; 2]) => {
            Err(ValueError::UnexpectedPadding)
        }
        _ => Ok(()),
    }
}

impl FieldType {
    pub(crate) fn describe(&self) -> &'static str {
        match self {
            Self::Text {
                encoding: TextEncoding::Alphanumeric,
                ..
            } => "text",
            Self::Text {
                encoding: TextEncoding::Graphic,
                ..
            } => "graphic",
            Self::Text {
                encoding: TextEncoding::National,
                ..
            } => "national",
            Self::Float(_) => "float",
            Self::Number(number) => match number.representation {
                Representation::Zoned { .. } => "zoned",
                Representation::Packed => "packed",
                Representation::Binary { .. } => "binary",
                Representation::Edited(_) => "edited",
            },
        }
    }

    /// Appends the JSON value of the bytes. Text loses its padding.
    pub(crate) fn decode(
        &self,
        bytes: &[u8],
        code_page: &CodePage,
        out: &mut Vec<u8>,
    ) -> Result<Decoded, ValueError> {
        let value = match self {
            Self::Text {
                encoding: TextEncoding::Alphanumeric,
                is_justified: false,
            } if append_plain(bytes, code_page, out) => {
                return Ok(Decoded {
                    number: 0,
                    is_canonical: true,
                });
            }
            Self::Text {
                encoding,
                is_justified,
            } => {
                check_encoding(*encoding, bytes, code_page)?;
                let text = if *encoding == TextEncoding::National {
                    let units: Vec<u16> = bytes
                        .as_chunks::<2>()
                        .0
                        .iter()
                        .map(|pair| u16::from_be_bytes([pair[0], pair[1]]))
                        .collect();
                    String::from_utf16(&units).map_err(|_| ValueError::InvalidUtf16)?
                } else {
                    code_page.decode(bytes, *encoding == TextEncoding::Graphic)?
                };

                let space = if *encoding == TextEncoding::Graphic {
                    '\u{3000}'
                } else {
                    ' '
                };
                Value::from(if *is_justified {
                    text.trim_start_matches(space)
                } else {
                    text.trim_end_matches(space)
                })
            }
            Self::Float(format) => {
                Value::from(float::read(*format, bytes).ok_or(ValueError::NotFinite)?)
            }
            Self::Number(number) => {
                let (value, is_canonical) = match &number.representation {
                    Representation::Edited(picture) => (
                        picture
                            .parse(&code_page.decode(bytes, false)?)
                            .ok_or(ValueError::PictureMismatch)?,
                        true,
                    ),
                    _ => number.read(bytes)?,
                };

                let quote = (!number.is_small_integer()).then_some(b'"');
                out.extend(quote);
                number.format(value, out);
                out.extend(quote);
                return Ok(Decoded {
                    number: value,
                    is_canonical,
                });
            }
        };

        append(&value, out);
        let mut again = vec![0; bytes.len()];
        Ok(Decoded {
            number: 0,
            is_canonical: self.encode(&value, code_page, &mut again).is_ok() && again == bytes,
        })
    }

    /// Encodes a JSON value into `bytes`, the field's part of a record, and pads text with spaces. Returns a number's
    /// value without its decimal point, or 0 for text and floating-point fields.
    pub(crate) fn encode(
        &self,
        value: &Value,
        code_page: &CodePage,
        bytes: &mut [u8],
    ) -> Result<i128, ValueError> {
        match (self, value) {
            (
                Self::Text {
                    encoding,
                    is_justified,
                },
                Value::String(text),
            ) => {
                let (encoded, space) = match encoding {
                    TextEncoding::National => (
                        text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                        [0, b' '],
                    ),
                    TextEncoding::Graphic => (code_page.encode(text, true)?, [SPACE; 2]),
                    TextEncoding::Alphanumeric => {
                        let mut encoded = code_page.encode(text, false)?;
                        code_page.cut_shift_in(&mut encoded, bytes.len());
                        (encoded, [SPACE; 2])
                    }
                };

                let padding =
                    bytes
                        .len()
                        .checked_sub(encoded.len())
                        .ok_or(ValueError::TextTooLong {
                            needed: encoded.len(),
                            available: bytes.len(),
                        })?;
                for (index, byte) in bytes.iter_mut().enumerate() {
                    *byte = space[index % 2];
                }

                bytes[if *is_justified { padding } else { 0 }..][..encoded.len()]
                    .copy_from_slice(&encoded);
                Ok(0)
            }
            (Self::Text { .. }, _) => Err(ValueError::ExpectedString),
            (Self::Float(format), _)
                if value
                    .as_f64()
                    .is_some_and(|value| float::write(*format, value, bytes)) =>
            {
                Ok(0)
            }
            (Self::Float(_), _) => Err(ValueError::ExpectedFloat),
            (Self::Number(number), _) => {
                let value = match value {
                    Value::String(text) => number.parse(text)?,
                    Value::Number(integer) if !integer.is_f64() => {
                        number.parse(&integer.to_string())?
                    }
                    _ => {
                        return Err(ValueError::ExpectedNumber);
                    }
                };

                match &number.representation {
                    Representation::Edited(picture) => {
                        bytes.copy_from_slice(&code_page.encode(&picture.edit(value), false)?);
                    }
                    _ => number.write(value, bytes),
                }

                Ok(value)
            }
        }
    }
}
