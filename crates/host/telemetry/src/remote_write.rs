//! Checks that a remote write request contains only the series that its sender may write (ADR 0146).
//!
//! A request is a `WriteRequest` of [Remote-Write 1.0](https://prometheus.io/docs/specs/prw/remote_write_spec/), compressed
//! in Snappy's block format. A general protobuf decoder would skip unknown fields and merge repeated ones. This decoder
//! refuses both, so that Prometheus cannot read other labels from a request than this check does.

use std::collections::HashSet;

use dujiang_api::host::Host;
use jiff::{SignedDuration, Timestamp};

use crate::inventory::Inventory;

/// The label that every series from an untrusted collector must have, with the name of that collector's host. The label
/// stays with the stored samples, so that rules and readers can distinguish these samples from trusted samples.
pub(crate) const SOURCE_LABEL: &str = "dujiang_collector";
/// The scrape jobs that an untrusted collector may not write. The trusted collectors run these jobs themselves.
pub(crate) const TRUSTED_JOBS: [&str; 3] = ["control", "datacenters", "etcd"];
/// The prefixes of the metrics that describe the whole platform, and that an untrusted collector may not write.
pub(crate) const TRUSTED_METRICS: [&str; 3] = ["dujiang_control_", "dujiang_slo_", "etcd_"];
/// The largest size, in bytes after decompression, of a Prometheus remote write request that the collector accepts.
const DECODED_BYTES_MAX: usize = 32 << 20;
/// The protobuf wire type of strings and messages.
const LENGTH_DELIMITED: usize = 2;
/// The protobuf keys of a sample's two fields: the value, which takes eight bytes, and the timestamp, which is a varint.
const VALUE_KEY: u8 = 0x09;
const TIMESTAMP_KEY: u8 = 0x10;
/// How far in the future a sample may be. Prometheus refuses samples that are hours older than its newest sample, so
/// one sample from next year would stop all ingestion. The limit exceeds the ten minutes that Prometheus allows to a
/// scraped target, so that a target cannot make its collector's requests fail.
const AHEAD_MAX: SignedDuration = SignedDuration::from_mins(15);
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
    #[error("a sample is more than 15 minutes in the future; synchronize the hosts' clocks")]
    FutureSample,
    #[error(
        "outside control hosts, each series must have the label `dujiang_collector` with the sender's host"
    )]
    UnnamedSource,
    #[error("only a collector on a control host can write probes and the control plane's metrics")]
    TrustedSeries,
}

/// Checks that a Snappy-compressed Prometheus remote write request contains only series that were scraped in the
/// data center of `sender`, so that one collector cannot falsify the metrics of another. Alerts and the results of
/// recording rules are refused too, and so are samples from more than 15 minutes after `now`. An untrusted sender must
/// also name itself in each series, and may not write probes or the control plane's metrics.
pub(crate) fn check(
    body: &[u8],
    sender: &Host,
    inventory: &Inventory,
    now: Timestamp,
) -> Result<(), WriteError> {
    let request = decompress(body).ok_or(WriteError::Malformed)?;
    let foreign_hosts: HashSet<&[u8]> = inventory
        .hosts
        .iter()
        .filter(|host| host.spec.dc != sender.spec.dc)
        .map(|host| host.name().as_bytes())
        .collect();

    let is_trusted = inventory.is_trusted(sender);

    let mut rest = request.as_slice();
    while !rest.is_empty() {
        let Some((1, series)) = field(&mut rest) else {
            return Err(WriteError::Malformed);
        };
        check_series(series, sender, is_trusted, &foreign_hosts, now)?;
    }

    Ok(())
}

fn check_series(
    mut series: &[u8],
    sender: &Host,
    is_trusted: bool,
    foreign_hosts: &HashSet<&[u8]>,
    now: Timestamp,
) -> Result<(), WriteError> {
    let mut has_origin = false;
    let mut has_source = false;
    let mut has_foreign_host = false;
    let mut is_host_metric = false;
    let mut is_up = false;
    // `None` without the label `job`. If the label is repeated, every value counts.
    let mut is_probe = None;

    while !series.is_empty() {
        let (name, value) = match field(&mut series) {
            Some((1, bytes)) => label(bytes).ok_or(WriteError::Malformed)?,
            Some((2, sample)) => {
                check_sample(sample, now)?;
                continue;
            }
            // Collectors send neither exemplars nor native histograms.
            _ => return Err(WriteError::Malformed),
        };

        if name == b"dc" {
            if has_origin || value != sender.spec.dc.as_str().as_bytes() {
                return Err(WriteError::ForeignSeries);
            }
            has_origin = true;
        }
        if name == b"__name__" && (value.starts_with(b"ALERTS") || value.contains(&b':')) {
            return Err(WriteError::RuleResult);
        }

        if !is_trusted {
            check_untrusted_label(name, value, sender)?;
            has_source |= name == SOURCE_LABEL.as_bytes();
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

    if !is_trusted && !has_source {
        return Err(WriteError::UnnamedSource);
    }

    has_origin.then_some(()).ok_or(WriteError::ForeignSeries)
}

/// Checks one label of a series from the untrusted collector `sender`.
fn check_untrusted_label(name: &[u8], value: &[u8], sender: &Host) -> Result<(), WriteError> {
    if name == SOURCE_LABEL.as_bytes() && value != sender.name().as_bytes() {
        return Err(WriteError::UnnamedSource);
    }

    let is_reserved = match name {
        b"job" => TRUSTED_JOBS.iter().any(|job| value == job.as_bytes()),
        b"__name__" => TRUSTED_METRICS
            .iter()
            .any(|prefix| value.starts_with(prefix.as_bytes())),
        _ => false,
    };
    if is_reserved {
        return Err(WriteError::TrustedSeries);
    }

    Ok(())
}

/// Checks the timestamp of a protobuf sample. Protobuf omits a field whose value is zero.
fn check_sample(sample: &[u8], now: Timestamp) -> Result<(), WriteError> {
    let rest = match sample {
        [VALUE_KEY, rest @ ..] => rest.get(size_of::<f64>()..),
        _ => Some(sample),
    };
    let Some([TIMESTAMP_KEY, encoded @ ..]) = rest else {
        return Err(WriteError::Malformed);
    };

    let mut encoded = encoded;
    let timestamp_ms = varint(&mut encoded).ok_or(WriteError::Malformed)?;
    if !encoded.is_empty() {
        return Err(WriteError::Malformed);
    }

    let latest_ms = (now + AHEAD_MAX).as_millisecond();
    if i64::try_from(timestamp_ms).is_ok_and(|timestamp_ms| timestamp_ms <= latest_ms) {
        Ok(())
    } else {
        Err(WriteError::FutureSample)
    }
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

/// Takes a number below 2^56 from `input`. No valid key, length or timestamp in milliseconds is larger.
fn varint(input: &mut &[u8]) -> Option<usize> {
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
    use crate::inventory::tests::{inventory, inventory_with_control_host};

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

    /// Checks a request from the data center `a` at one second after the Unix epoch.
    fn check_from_a(body: &[u8]) -> Result<(), WriteError> {
        let now = Timestamp::from_second(1).unwrap();
        let inventory = inventory();
        check(body, &inventory.hosts[0], &inventory, now)
    }

    #[test]
    fn limits_the_series_of_an_untrusted_collector() {
        use WriteError::{TrustedSeries, UnnamedSource};

        let inventory = inventory_with_control_host();
        let standby = inventory.hosts.last().unwrap();

        for (name, job, source, expected) in [
            ("up", "agent", Some("a2"), Ok(())),
            ("up", "agent", None, Err(UnnamedSource)),
            ("up", "agent", Some("a"), Err(UnnamedSource)),
            ("up", "datacenters", Some("a2"), Err(TrustedSeries)),
            ("up", "etcd", Some("a2"), Err(TrustedSeries)),
            (
                "dujiang_control_is_leader",
                "agent",
                Some("a2"),
                Err(TrustedSeries),
            ),
            (
                "dujiang_slo_target_ratio",
                "telemetry",
                Some("a2"),
                Err(TrustedSeries),
            ),
        ] {
            let mut labels = vec![("__name__", name), ("dc", "a"), ("job", job)];
            labels.extend(source.map(|source| (SOURCE_LABEL, source)));

            let body = block(&series(&labels));
            let result = check(&body, standby, &inventory, Timestamp::UNIX_EPOCH);
            assert_eq!(result, expected, "{labels:?}");
        }
    }

    #[test]
    fn refuses_samples_from_the_future() {
        use WriteError::{FutureSample, Malformed};

        let value = [VALUE_KEY, 0, 0, 0, 0, 0, 0, 0xF0, 0x3F];
        // The varints of 901,000 and 901,001 milliseconds.
        let latest = [TIMESTAMP_KEY, 0x88, 0xFF, 0x36];
        let too_late = [TIMESTAMP_KEY, 0x89, 0xFF, 0x36];

        for (number, content, expected) in [
            (2, [&value[..], &latest].concat(), Ok(())),
            (2, latest.to_vec(), Ok(())),
            (2, [&value[..], &too_late].concat(), Err(FutureSample)),
            // Prometheus would use the later of two timestamps.
            (2, [latest, too_late].concat(), Err(Malformed)),
            (2, [&too_late[..], &value].concat(), Err(Malformed)),
            (2, value[..5].to_vec(), Err(Malformed)),
            // A native histogram has a timestamp too.
            (4, Vec::new(), Err(Malformed)),
        ] {
            let label = [message(1, b"dc"), message(2, b"a")].concat();
            let series = [message(1, &label), message(number, &content)].concat();
            let result = check_from_a(&block(&message(1, &series)));
            assert_eq!(result, expected, "{content:?}");
        }
    }

    #[test]
    fn accepts_only_series_of_the_sender() {
        use WriteError::{ForeignSeries, Malformed, RuleResult};

        let own = series(&[("__name__", "up"), ("dc", "a")]);
        let two_values = [message(1, b"dc"), message(2, b"a"), message(2, b"b")].concat();
        assert_eq!(check_from_a(&block(&own)), Ok(()));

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
            assert_eq!(check_from_a(&body), Err(expected));
        }

        let body = block(&own);
        for length in 0..body.len() {
            assert_eq!(check_from_a(&body[..length]), Err(Malformed));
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
            let result = check_from_a(&block(&series(&labels)));

            let expected = is_accepted.then_some(()).ok_or(WriteError::ForeignHost);
            assert_eq!(result, expected, "{labels:?}");
        }
    }
}
