//! Filters and marks the series that an untrusted collector writes to this collector.
//!
//! For example, the standby collector chengdu-1b takes over, and sends `node_load1` and `dujiang_control_is_leader`. The
//! receiver drops the second series, adds `dujiang_collector="chengdu-1b"` to the first, and stores the times of the first
//! series' samples as [`UNVERIFIED_METRIC`].

use std::collections::BTreeSet;

use dujiang_api::host::Host;
use jiff::Timestamp;

use crate::inventory::{Inventory, Target};
use crate::write_request::{self, Label, Sample, Series};

/// The label that the receiver adds to every series from an untrusted collector, with the name of that collector's host.
/// The label stays with the stored samples, so that rules and readers can distinguish these samples from trusted samples.
pub(crate) const SOURCE_LABEL: &str = "dujiang_collector";
/// The metric that records for which times an untrusted collector has written samples. It has the labels `dc` and
/// [`SOURCE_LABEL`], and the value 1 at the start of each minute in which such a sample was taken or received. No sender
/// can write this metric, because its name has the form of a rule's result.
pub(crate) const UNVERIFIED_METRIC: &str = "platform:collector:unverified";
const MINUTE_MS: usize = 60_000;
/// The scrape jobs whose series are dropped. The trusted collectors run these jobs themselves.
const TRUSTED_JOBS: [&[u8]; 3] = [b"control", b"datacenters", b"etcd"];
/// The prefixes of the metrics that describe the whole platform, and that are dropped.
const TRUSTED_METRICS: [&[u8]; 3] = [b"dujiang_control_", b"dujiang_slo_", b"etcd_"];
/// The scrape jobs of the processes that every host runs.
const HOST_JOBS: [&[u8]; 3] = [b"agent", b"gateway", b"telemetry"];

/// Builds the request that the local Prometheus stores in place of an untrusted collector's request.
pub(crate) struct MarkedRequest<'a> {
    sender: &'a Host,
    /// The agents, gateways and collectors of the sender's data center.
    targets: Vec<Target>,
    encoded: Vec<u8>,
    /// The minutes to mark, counted from the Unix epoch.
    minutes: BTreeSet<usize>,
}

impl<'a> MarkedRequest<'a> {
    /// Starts an empty request for series that `sender` has delivered at `now`.
    pub(crate) fn new(sender: &'a Host, inventory: &Inventory, now: Timestamp) -> Self {
        let mut targets = inventory.targets(&sender.spec.dc, &[]);
        targets.retain(|target| target.host.is_some());

        // A backdated sample can change the present results of rules, so the time of arrival is marked too.
        let now_ms = usize::try_from(now.as_millisecond()).unwrap_or_default();
        Self {
            sender,
            targets,
            encoded: Vec::new(),
            minutes: BTreeSet::from([now_ms / MINUTE_MS]),
        }
    }

    /// Adds a series with the label [`SOURCE_LABEL`], or drops the series if only a trusted collector may write it.
    pub(crate) fn push<'s>(&mut self, mut series: Series<'s>)
    where
        'a: 's,
    {
        if !self.accepts(&series) {
            return;
        }

        let minutes = series
            .samples
            .iter()
            .map(|sample| sample.time_ms / MINUTE_MS);
        self.minutes.extend(minutes);

        series.labels.push(self.source());
        series.labels.sort_unstable();
        self.encoded.extend(write_request::encode(&series));
    }

    /// Returns the decompressed request. Prometheus stores a request completely or not at all, so no sample is stored
    /// without its mark.
    pub(crate) fn finish(self) -> Vec<u8> {
        let mark = |minute: &usize| Sample {
            bits: 1.0_f64.to_bits(),
            time_ms: minute * MINUTE_MS,
        };
        let marks = Series {
            labels: vec![
                (b"__name__", UNVERIFIED_METRIC.as_bytes()),
                (b"dc", self.sender.spec.dc.as_str().as_bytes()),
                self.source(),
            ],
            samples: self.minutes.iter().map(mark).collect(),
        };

        [write_request::encode(&marks), self.encoded].concat()
    }

    fn source(&self) -> Label<'a> {
        (SOURCE_LABEL.as_bytes(), self.sender.name().as_bytes())
    }

    /// Whether an untrusted collector may write the series.
    ///
    /// Prometheus compares label sets by a weak hash, so a freely chosen label can make two series collide. A rule then
    /// fails, or adds the values of different hosts. The rules about lost hosts, data centers and leaders read `up`, and
    /// the rules about requests group by `host`. These labels must therefore be the labels of a real scrape target.
    fn accepts(&self, series: &Series<'_>) -> bool {
        let Some(name) = series.values("__name__").next() else {
            return false;
        };
        if !series.labels.iter().all(is_allowed_label) {
            return false;
        }

        let mut targets = self.targets.iter();
        if name == b"up" && series.values("job").any(|job| HOST_JOBS.contains(&job)) {
            targets.any(|target| series.labels.iter().all(|label| describes(label, target)))
        } else if name.starts_with(b"dujiang_gateway_") {
            let is_host = |target: &Target, host| describes(&(b"host", host), target);
            targets.any(|target| series.values("host").all(|host| is_host(target, host)))
        } else {
            true
        }
    }
}

/// Whether Prometheus gives the label to the series `up` of `target`. The caller has checked the name and `dc`.
fn describes((name, value): &Label<'_>, target: &Target) -> bool {
    match *name {
        b"__name__" | b"dc" => true,
        b"job" | b"process" => *value == target.process.as_bytes(),
        b"host" => target.host.as_deref().map(str::as_bytes) == Some(*value),
        b"instance" => *value == target.address.to_string().as_bytes(),
        _ => false,
    }
}

/// False for the label of a probe or of the control plane's metrics, and for a label that Prometheus would not accept
/// from a scraped target. Prometheus 2 stores any bytes that remote write delivers, and a line break in a name would
/// inject series into the long-term Prometheus.
fn is_allowed_label((name, value): &Label<'_>) -> bool {
    match *name {
        b"job" if TRUSTED_JOBS.contains(value) => false,
        b"__name__" => {
            is_valid_name(value)
                && !TRUSTED_METRICS
                    .iter()
                    .any(|prefix| value.starts_with(prefix))
        }
        _ => {
            *name != SOURCE_LABEL.as_bytes() && is_valid_name(name) && str::from_utf8(value).is_ok()
        }
    }
}

/// Whether a label name or metric name matches `[a-zA-Z_][a-zA-Z0-9_]*`, as Prometheus' data model recommends.
fn is_valid_name(name: &[u8]) -> bool {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    name.first().is_some_and(|first| !first.is_ascii_digit()) && name.iter().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inventory::tests::inventory_with_control_host;
    use crate::write_request::tests::series;

    #[test]
    fn labels_the_series_and_marks_their_times() {
        let inventory = inventory_with_control_host();
        let standby = inventory.hosts.last().unwrap();
        let source = (SOURCE_LABEL, "a2");

        let mut request = MarkedRequest::new(standby, &inventory, Timestamp::UNIX_EPOCH);
        request.push(series(
            &[("__name__", "x"), ("job", "shop")],
            &[60_001, 600_000],
        ));
        request.push(series(&[("__name__", "etcd_x")], &[300_000]));
        let request = request.finish();

        let marks = series(
            &[("__name__", UNVERIFIED_METRIC), ("dc", "a"), source],
            &[0, 60_000, 600_000],
        );
        let kept = series(
            &[("__name__", "x"), source, ("job", "shop")],
            &[60_001, 600_000],
        );
        let decoded: Vec<_> = write_request::decode(&request).collect();
        assert_eq!(decoded, [Some(marks), Some(kept)]);
    }

    #[test]
    fn accepts_only_series_about_hosts_and_applications() {
        let inventory = inventory_with_control_host();
        let standby = inventory.hosts.last().unwrap();
        let request = MarkedRequest::new(standby, &inventory, Timestamp::UNIX_EPOCH);
        let agent = format!(
            "__name__=up job=agent process=agent host=a2 instance={}",
            standby.spec.agent_address()
        );

        for (labels, is_accepted) in [
            (agent.as_str(), true),
            // A series may lack labels of its target.
            ("__name__=up job=gateway", true),
            ("__name__=up job=shop revision=3", true),
            ("__name__=dujiang_gateway_x host=a unit=u", true),
            ("__name__=up job=telemetry chosen=freely", false),
            ("__name__=up job=telemetry instance=chosen", false),
            ("__name__=up job=agent host=invented", false),
            ("__name__=dujiang_gateway_x host=invented", false),
            ("__name__=up job=datacenters", false),
            ("__name__=up job=etcd", false),
            ("__name__=dujiang_control_is_leader job=agent", false),
            ("__name__=dujiang_slo_target_ratio job=telemetry", false),
            ("__name__=x dujiang_collector=a", false),
            ("__name__=x a}\nb{c=1", false),
            ("__name__=x =1", false),
            ("__name__=x{", false),
            ("job=shop", false),
        ] {
            let pairs: Vec<_> = labels
                .split(' ')
                .map(|pair| pair.split_once('=').unwrap())
                .collect();
            assert_eq!(
                request.accepts(&series(&pairs, &[])),
                is_accepted,
                "{labels}"
            );
        }

        assert!(!is_allowed_label(&(b"a", b"1\xFFb\xFF2")));
    }
}
