//! Decodes and encodes a `WriteRequest` of [Remote-Write 1.0](https://prometheus.io/docs/specs/prw/remote_write_spec/), a
//! protobuf message that is compressed in Snappy's block format.
//!
//! A general protobuf decoder would skip unknown fields and merge repeated ones. This decoder refuses both, so that
//! Prometheus cannot read other labels or times from a request than the collector's checks do.

/// The largest size, in bytes after decompression, of a request that the collector accepts.
const DECODED_BYTES_MAX: usize = 32 << 20;
/// The protobuf wire type of strings and messages.
const LENGTH_DELIMITED: usize = 2;
/// The protobuf keys of a sample's two fields: the value, which takes eight bytes, and the timestamp, which is a varint.
const VALUE_KEY: u8 = 0x09;
const TIMESTAMP_KEY: u8 = 0x10;

/// A label's name and value. Either may be any bytes.
pub(crate) type Label<'a> = (&'a [u8], &'a [u8]);

/// One time series of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Series<'a> {
    /// In the order of the request. A name can be repeated.
    pub(crate) labels: Vec<Label<'a>>,
    pub(crate) samples: Vec<Sample>,
}

impl<'a> Series<'a> {
    /// The values of all labels with this name.
    pub(crate) fn values(&self, name: &str) -> impl Iterator<Item = &'a [u8]> {
        let named = self
            .labels
            .iter()
            .filter(|label| label.0 == name.as_bytes());
        named.map(|(_, value)| *value)
    }
}

/// One value of a time series.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sample {
    /// The bits of an `f64`. A staleness marker is a NaN with particular bits.
    pub(crate) bits: u64,
    /// Unix time in milliseconds.
    pub(crate) time_ms: usize,
}

/// Decompresses the body of a request. Returns `None` if the body is invalid, or if the result would exceed 32 MiB.
pub(crate) fn decompress(body: &[u8]) -> Option<Vec<u8>> {
    if snap::raw::decompress_len(body).ok()? > DECODED_BYTES_MAX {
        return None;
    }

    snap::raw::Decoder::new().decompress_vec(body).ok()
}

/// Decodes the series of a decompressed request, one at a time. An item is `None` if the request is malformed.
pub(crate) fn decode(mut request: &[u8]) -> impl Iterator<Item = Option<Series<'_>>> {
    std::iter::from_fn(move || {
        (!request.is_empty()).then(|| match take_field(&mut request)? {
            (1, series) => decode_series(series),
            _ => None,
        })
    })
}

fn decode_series(mut encoded: &[u8]) -> Option<Series<'_>> {
    let mut labels = Vec::new();
    let mut samples = Vec::new();
    while !encoded.is_empty() {
        match take_field(&mut encoded)? {
            (1, label) => labels.push(decode_label(label)?),
            (2, sample) => samples.push(decode_sample(sample)?),
            // Collectors send neither exemplars nor native histograms.
            _ => return None,
        }
    }

    Some(Series { labels, samples })
}

fn decode_label(mut encoded: &[u8]) -> Option<Label<'_>> {
    match (take_field(&mut encoded)?, take_field(&mut encoded)?) {
        ((1, name), (2, value)) if encoded.is_empty() => Some((name, value)),
        _ => None,
    }
}

fn decode_sample(encoded: &[u8]) -> Option<Sample> {
    // Protobuf omits a field whose value is zero.
    let (value, rest) = match encoded {
        [VALUE_KEY, rest @ ..] => rest.split_first_chunk()?,
        _ => (&[0; 8], encoded),
    };

    let mut timestamp = rest.strip_prefix(&[TIMESTAMP_KEY])?;
    let time_ms = take_varint(&mut timestamp)?;
    timestamp.is_empty().then_some(Sample {
        bits: u64::from_le_bytes(*value),
        time_ms,
    })
}

/// Takes a length-delimited field from `input`, and returns its number and content.
fn take_field<'a>(input: &mut &'a [u8]) -> Option<(usize, &'a [u8])> {
    let key = take_varint(input)?;
    if key & 7 != LENGTH_DELIMITED {
        return None;
    }

    let length = take_varint(input)?;
    Some((key >> 3, input.split_off(..length)?))
}

/// Takes a number below 2^56 from `input`. No valid key, length or timestamp in milliseconds is larger.
fn take_varint(input: &mut &[u8]) -> Option<usize> {
    let mut value = 0;
    for shift in (0..56).step_by(7) {
        let byte = usize::from(*input.split_off_first()?);
        value |= (byte & 0x7F) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }

    None
}

/// Encodes one series. A decompressed request is the concatenation of such encodings.
pub(crate) fn encode(series: &Series<'_>) -> Vec<u8> {
    let mut content = Vec::new();
    for (name, value) in &series.labels {
        let label = [encode_field(1, name), encode_field(2, value)].concat();
        content.extend(encode_field(1, &label));
    }

    for sample in &series.samples {
        let mut encoded = vec![VALUE_KEY];
        encoded.extend(sample.bits.to_le_bytes());
        encoded.push(TIMESTAMP_KEY);
        encoded.extend(encode_varint(sample.time_ms));
        content.extend(encode_field(2, &encoded));
    }

    encode_field(1, &content)
}

/// Compresses a request. Returns `None` for more than 4 GiB.
pub(crate) fn compress(request: &[u8]) -> Option<Vec<u8>> {
    snap::raw::Encoder::new().compress_vec(request).ok()
}

fn encode_field(number: usize, content: &[u8]) -> Vec<u8> {
    let mut encoded = encode_varint((number << 3) | LENGTH_DELIMITED);
    encoded.extend(encode_varint(content.len()));
    encoded.extend(content);
    encoded
}

fn encode_varint(mut value: usize) -> Vec<u8> {
    let mut encoded = Vec::new();
    while value >= 0x80 {
        encoded.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }

    encoded.push(value.to_le_bytes()[0]);
    encoded
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A series with the value 1 at each of the times.
    pub(crate) fn series<'a>(labels: &[(&'a str, &'a str)], times_ms: &[usize]) -> Series<'a> {
        let labels = labels
            .iter()
            .map(|(name, value)| (name.as_bytes(), value.as_bytes()));
        let samples = times_ms.iter().map(|time_ms| Sample {
            bits: 1.0_f64.to_bits(),
            time_ms: *time_ms,
        });

        Series {
            labels: labels.collect(),
            samples: samples.collect(),
        }
    }

    #[test]
    fn decodes_a_whole_request_and_no_prefix() {
        let original = series(&[("dc", "a"), ("long", "x")], &[1, 1_800_000_000_000]);
        let request = encode(&original);
        assert_eq!(decode(&request).collect::<Vec<_>>(), [Some(original)]);

        for length in 1..request.len() {
            assert_eq!(decode(&request[..length]).next(), Some(None), "{length}");
        }
    }

    #[test]
    fn refuses_what_prometheus_would_read_differently() {
        let value = [VALUE_KEY, 0, 0, 0, 0, 0, 0, 0xF0, 0x3F];
        let time = [TIMESTAMP_KEY, 0x88, 0xFF, 0x36];
        let label = [encode_field(1, b"dc"), encode_field(2, b"a")].concat();

        for (number, content, is_valid) in [
            (1, label.clone(), true),
            (2, [&value[..], &time].concat(), true),
            (2, time.to_vec(), true),
            // Prometheus would use the later of two values or timestamps.
            (1, [label, encode_field(2, b"b")].concat(), false),
            (2, [time, time].concat(), false),
            (2, [&time[..], &value].concat(), false),
            (2, value[..5].to_vec(), false),
            // A native histogram has a timestamp too.
            (4, Vec::new(), false),
        ] {
            let request = encode_field(1, &encode_field(number, &content));
            let decoded = decode(&request).next().unwrap();
            assert_eq!(decoded.is_some(), is_valid, "{content:?}");
        }

        // A series of Remote-Write 2.0.
        assert_eq!(decode(&encode_field(5, b"")).next(), Some(None));
    }
}
