//! Measures how much of their size limits the two Prometheus servers use.
//!
//! The limit also covers the write-ahead log and the head chunks, whose sizes Prometheus 2.42 does not export.

use std::fs;
use std::path::Path;

use dujiang_api::telemetry::TelemetryRetention;
use dujiang_service::metrics::MetricFamily;

/// Collects the usage of the servers of the collector whose data directory is `dc_dir`. Blocks on the disk.
#[expect(clippy::cast_precision_loss, reason = "these sizes fit in 53 bits")]
pub(crate) fn collect(dc_dir: &Path, retention: TelemetryRetention) -> MetricFamily {
    let mut usage = MetricFamily::gauge(
        "dujiang_telemetry_storage_usage_ratio",
        "Disk usage of a Prometheus server, divided by its size limit",
    );
    for (process, dir, limit_gib) in [
        ("prometheus", "telemetry/metrics", retention.metrics_gib),
        ("history", "telemetry/history", retention.history_gib),
    ] {
        let ratio = bytes_in(&dc_dir.join(dir)) as f64 / (u64::from(limit_gib) << 30) as f64;
        usage.add(vec![("process", process.to_owned())], ratio);
    }

    usage
}

/// The total size of the files below `dir`. A file that a compaction deletes meanwhile is skipped.
fn bytes_in(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => bytes_in(&entry.path()),
            Ok(metadata) => metadata.len(),
            Err(_) => 0,
        })
        .sum()
}
