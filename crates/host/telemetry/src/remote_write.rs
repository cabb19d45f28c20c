//! Checks that a remote write request contains only series of the sender's data center.
//!
//! A request is a `WriteRequest` of [Remote-Write 1.0](https://prometheus.io/docs/specs/prw/remote_write_spec/), compressed
//! in [Snappy's block format](https://github.com/google/snappy/blob/main/format_description.txt). The decoder accepts only
//! what a collector sends, so that Prometheus cannot read other labels from a request than this check does.

use dujiang_types::DcId;

/// The largest request after decompression.
const DECODED_BYTES_MAX: usize = 32 << 20;
/// The protobuf wire type of strings and messages.
const LENGTH_DELIMITED: usize = 2;

/// Why a request is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WriteError {
    #[error("the body is not a Remote-Write 1.0 request of at most 32 MiB")]
    Malformed,
    #[error("each series must have exactly one label `dc`, with the sender's data center")]
    ForeignSeries,
    #[error("alerts and the results of recording rules cannot be written")]
    RuleResult,
}

/// Accepts a compressed request if all of its series were scraped in `dc`.
pub(crate) fn check(body: &[u8], dc: &DcId) -> Result<(), WriteError> {
    let request = decompress(body).ok_or(WriteError::Malformed)?;

    let mut rest = request.as_slice();
    while !rest.is_empty() {
        let Some((1, series)) = field(&mut rest) else {
            return Err(WriteError::Malformed);
        };
        check_series(series, dc)?;
    }

    Ok(())
}

fn check_series(mut series: &[u8], dc: &DcId) -> Result<(), WriteError> {
    let mut has_origin = false;
    while !series.is_empty() {
        let (name, value) = match field(&mut series) {
            Some((1, bytes)) => label(bytes).ok_or(WriteError::Malformed)?,
            // Samples, exemplars and histograms.
            Some((2..=4, _)) => continue,
            _ => return Err(WriteError::Malformed),
        };

        if name == b"dc" {
            if has_origin || value != dc.as_str().as_bytes() {
                return Err(WriteError::ForeignSeries);
            }
            has_origin = true;
        }
        if name == b"__name__" && (value.starts_with(b"ALERTS") || value.contains(&b':')) {
            return Err(WriteError::RuleResult);
        }
    }

    has_origin.then_some(()).ok_or(WriteError::ForeignSeries)
}

/// A label's name and value. A repeated field is refused, because it would replace the first one.
fn label(mut bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    match (field(&mut bytes)?, field(&mut bytes)?) {
        ((1, name), (2, value)) if bytes.is_empty() => Some((name, value)),
        _ => None,
    }
}

/// Takes a length-delimited field from `input`, and returns its number and content.
fn field<'a>(input: &mut &'a [u8]) -> Option<(usize, &'a [u8])> {
    let key = varint(input)?;
    if key & 7 != LENGTH_DELIMITED {
        return None;
    }

    let length = varint(input)?;
    Some((key >> 3, input.split_off(..length)?))
}

/// Takes a number below 2^28 from `input`. No valid key or length is larger.
fn varint(input: &mut &[u8]) -> Option<usize> {
    let mut value = 0;
    for shift in [0, 7, 14, 21] {
        let byte = little_endian(input, 1)?;
        value |= (byte & 0x7F) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }

    None
}

/// Takes a number of `width` bytes from `input`.
fn little_endian(input: &mut &[u8], width: usize) -> Option<usize> {
    let bytes = input.split_off(..width)?.iter().rev();
    Some(bytes.fold(0, |value, byte| (value << 8) | usize::from(*byte)))
}

/// Decodes a Snappy block: its length, and then literals and copies of earlier output.
fn decompress(mut input: &[u8]) -> Option<Vec<u8>> {
    let total = varint(&mut input).filter(|total| *total <= DECODED_BYTES_MAX)?;

    let mut output = Vec::new();
    while !input.is_empty() && output.len() < total {
        let tag = little_endian(&mut input, 1)?;
        let upper = tag >> 2;
        let (length, offset) = match tag & 3 {
            0 => {
                let last = match upper {
                    ..60 => upper,
                    _ => little_endian(&mut input, upper - 59)?,
                };
                output.extend_from_slice(input.split_off(..last.checked_add(1)?)?);
                continue;
            }
            1 => (
                (upper & 7) + 4,
                ((upper >> 3) << 8) | little_endian(&mut input, 1)?,
            ),
            2 => (upper + 1, little_endian(&mut input, 2)?),
            _ => (upper + 1, little_endian(&mut input, 4)?),
        };

        // A copy may overlap its own output, so it proceeds byte by byte.
        let start = output.len().checked_sub(offset)?;
        for index in start..start + length {
            output.push(*output.get(index)?);
        }
    }

    (input.is_empty() && output.len() == total).then_some(output)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inventory::tests::dc;

    fn message(number: u8, content: &[u8]) -> Vec<u8> {
        let length = u8::try_from(content.len()).unwrap();
        [&[(number << 3) | 2, length], content].concat()
    }

    fn series(labels: &[(&str, &str)]) -> Vec<u8> {
        let encode = |(name, value): &(&str, &str)| {
            let label = [message(1, name.as_bytes()), message(2, value.as_bytes())];
            message(1, &label.concat())
        };
        message(1, &labels.iter().flat_map(encode).collect::<Vec<_>>())
    }

    /// A Snappy block of one literal.
    fn block(request: &[u8]) -> Vec<u8> {
        let length = u8::try_from(request.len()).unwrap();
        [&[length, 60 << 2, length - 1], request].concat()
    }

    #[test]
    fn accepts_only_series_of_the_sender() {
        use WriteError::{ForeignSeries, Malformed, RuleResult};

        let own = series(&[("__name__", "up"), ("dc", "a")]);
        let two_values = [message(1, b"dc"), message(2, b"a"), message(2, b"b")].concat();
        assert_eq!(check(&block(&own), &dc("a")), Ok(()));

        for (other, expected) in [
            (series(&[("dc", "b")]), ForeignSeries),
            (series(&[("__name__", "up")]), ForeignSeries),
            (series(&[("dc", "a"), ("dc", "b")]), ForeignSeries),
            (series(&[("__name__", "ALERTS"), ("dc", "a")]), RuleResult),
            (series(&[("__name__", "a:b"), ("dc", "a")]), RuleResult),
            (message(1, &message(1, &two_values)), Malformed),
            // A series of Remote-Write 2.0.
            (message(5, b""), Malformed),
        ] {
            let body = block(&[own.clone(), other].concat());
            assert_eq!(check(&body, &dc("a")), Err(expected));
        }

        let body = block(&own);
        for length in 0..body.len() {
            assert_eq!(check(&body[..length], &dc("a")), Err(Malformed));
        }
    }

    #[test]
    fn decodes_each_kind_of_copy() {
        for copy in [&[1, 2][..], &[14, 2, 0], &[15, 2, 0, 0, 0]] {
            let block = [b"\x07\x08xab", copy].concat();
            assert_eq!(decompress(&block).unwrap(), b"xababab");
        }

        for offset in [0, 4] {
            assert_eq!(decompress(&[7, 8, 1, 2, 3, 1, offset]), None);
        }
    }
}
