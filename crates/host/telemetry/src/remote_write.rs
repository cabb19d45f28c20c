//! Checks that a remote write request contains only series of the sender's data center.
//!
//! A request is a `WriteRequest` of [Remote-Write 1.0](https://prometheus.io/docs/specs/prw/remote_write_spec/), compressed
//! in Snappy's block format. A general protobuf decoder would skip unknown fields and merge repeated ones. This decoder
//! refuses both, so that Prometheus cannot read other labels from a request than this check does.

use std::collections::HashSet;

use dujiang_types::DcId;

use crate::inventory::Inventory;

/// The largest size, in bytes after decompression, of a Prometheus remote write request that the collector accepts.
const DECODED_BYTES_MAX: usize = 32 << 20;
/// The protobuf wire type of strings and messages.
const LENGTH_DELIMITED: usize = 2;
/// The prefixes of the metrics whose label `host` is always the scraped host. Control servers and applications may use that
/// label for any host, but cannot have metrics with these names.
const HOST_METRICS: [&[u8]; 4] = [
    b"node_",
    b"dujiang_agent_",
    b"dujiang_gateway_",
    b"dujiang_logs_",
];
/// The scrape job whose series `up` describe the collectors of other data centers.
const PROBE_JOB: &[u8] = b"datacenters";

/// Why the collector refuses a Prometheus remote write request: it is malformed, or contains series that the sender may
/// not write.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WriteError {
    #[error("the body is not a Remote-Write 1.0 request of at most 32 MiB")]
    Malformed,
    #[error("each series must have exactly one label `dc`, with the sender's data center")]
    ForeignSeries,
    #[error("the metrics of a host in another data center cannot be written")]
    ForeignHost,
    #[error("alerts and the results of recording rules cannot be written")]
    RuleResult,
}

/// Checks that a Snappy-compressed Prometheus remote write request contains only series that were scraped in the
/// sender's data center `dc`, so that one collector cannot falsify the metrics of another. Alerts and the results of
/// recording rules are refused too.
pub(crate) fn check(body: &[u8], dc: &DcId, inventory: &Inventory) -> Result<(), WriteError> {
    let request = decompress(body).ok_or(WriteError::Malformed)?;
    let foreign_hosts: HashSet<&[u8]> = inventory
        .hosts
        .iter()
        .filter(|host| host.spec.dc != *dc)
        .map(|host| host.name().as_bytes())
        .collect();

    let mut rest = request.as_slice();
    while !rest.is_empty() {
        let Some((1, series)) = field(&mut rest) else {
            return Err(WriteError::Malformed);
        };
        check_series(series, dc, &foreign_hosts)?;
    }

    Ok(())
}

fn check_series(
    mut series: &[u8],
    dc: &DcId,
    foreign_hosts: &HashSet<&[u8]>,
) -> Result<(), WriteError> {
    let mut has_origin = false;
    let mut has_foreign_host = false;
    let mut is_host_metric = false;
    let mut is_up = false;
    // `None` without the label `job`. If the label is repeated, every value counts.
    let mut is_probe = None;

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

        match name {
            b"__name__" => {
                is_host_metric |= HOST_METRICS.iter().any(|prefix| value.starts_with(prefix));
                is_up |= value == b"up";
            }
            b"host" => has_foreign_host |= foreign_hosts.contains(value),
            b"job" => *is_probe.get_or_insert(true) &= value == PROBE_JOB,
            _ => {}
        }
    }

    if has_foreign_host && (is_host_metric || (is_up && is_probe != Some(true))) {
        return Err(WriteError::ForeignHost);
    }

    has_origin.then_some(()).ok_or(WriteError::ForeignSeries)
}

/// Decodes a protobuf label into its name and value. Returns `None` for a repeated field, because Prometheus would use
/// the later value.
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
        let byte = usize::from(*input.split_off_first()?);
        value |= (byte & 0x7F) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }

    None
}

/// Decompresses a Snappy block, unless the result would be too large.
fn decompress(block: &[u8]) -> Option<Vec<u8>> {
    if snap::raw::decompress_len(block).ok()? > DECODED_BYTES_MAX {
        return None;
    }

    snap::raw::Decoder::new().decompress_vec(block).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inventory::tests::{dc, inventory};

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

    fn block(request: &[u8]) -> Vec<u8> {
        snap::raw::Encoder::new().compress_vec(request).unwrap()
    }

    #[test]
    fn accepts_only_series_of_the_sender() {
        use WriteError::{ForeignSeries, Malformed, RuleResult};

        let own = series(&[("__name__", "up"), ("dc", "a")]);
        let two_values = [message(1, b"dc"), message(2, b"a"), message(2, b"b")].concat();
        assert_eq!(check(&block(&own), &dc("a"), &inventory()), Ok(()));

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
            assert_eq!(check(&body, &dc("a"), &inventory()), Err(expected));
        }

        let body = block(&own);
        for length in 0..body.len() {
            assert_eq!(
                check(&body[..length], &dc("a"), &inventory()),
                Err(Malformed)
            );
        }
    }

    #[test]
    fn refuses_host_metrics_of_another_data_center() {
        for (name, job, host, is_accepted) in [
            ("node_load1", "telemetry", "a", true),
            ("node_load1", "telemetry", "just-joined", true),
            ("node_load1", "telemetry", "b", false),
            ("node_load1", "datacenters", "b", false),
            ("dujiang_agent_x", "control", "b", false),
            ("up", "agent", "a", true),
            ("up", "agent", "b", false),
            ("up", "datacenters", "b", true),
            ("scrape_duration_seconds", "datacenters", "b", true),
            ("dujiang_control_unit_fault", "control", "b", true),
            ("orders_total", "shop", "b", true),
        ] {
            let labels = [
                ("__name__", name),
                ("dc", "a"),
                ("host", host),
                ("job", job),
            ];
            let result = check(&block(&series(&labels)), &dc("a"), &inventory());

            let expected = is_accepted.then_some(()).ok_or(WriteError::ForeignHost);
            assert_eq!(result, expected, "{labels:?}");
        }
    }
}
