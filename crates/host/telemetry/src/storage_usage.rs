//! Measures how much of their size limits the two Prometheus servers use.
//!
//! The limit also covers the write-ahead log and the head chunks, whose sizes Prometheus 2.42 does not export.

use std::fs;
use std::path::Path;

use dujiang_api::telemetry::TelemetryRetention;
use dujiang_service::disk_space::DiskSpace;
use dujiang_service::metrics::MetricFamily;

/// Collects the usage of the servers of the collector whose data directory is `dc_dir`. Blocks on the disk.
#[expect(clippy::cast_precision_loss, reason = "these sizes fit in 53 bits")]
pub(crate) fn collect(dc_dir: &Path, retention: TelemetryRetention) -> MetricFamily {
    let mut usage = MetricFamily::gauge(
        "dujiang_telemetry_storage_usage_ratio",
        "Disk usage of a Prometheus server, divided by its size limit",
    );
    let sizes = retention.sizes(disk_bytes(&dc_dir.join("telemetry")));
    for (process, dir, limit_gib) in [
        ("prometheus", "telemetry/metrics", sizes.metrics),
        ("history", "telemetry/history", sizes.history),
    ] {
        let ratio = bytes_in(&dc_dir.join(dir)) as f64 / (limit_gib << 30) as f64;
        usage.add(vec![("process", process.to_owned())], ratio);
    }

    usage
}

/// The size of the file system that holds `dir`, or that will hold `dir` once it exists.
pub(crate) fn disk_bytes(dir: &Path) -> u64 {
    let disk = dir.ancestors().find_map(|dir| DiskSpace::of(dir).ok());
    disk.map_or(0, |disk| disk.total_bytes)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_size_limits_grow_with_the_disk() {
        let gib = |logs_gib, disk_gib: u64| {
            let retention = TelemetryRetention {
                logs_gib,
                ..TelemetryRetention::default()
            };
            let sizes = retention.sizes(disk_gib << 30);
            [sizes.metrics, sizes.history, sizes.logs]
        };

        assert_eq!(gib(None, 20), [2, 2, 4]);
        assert_eq!(gib(None, 2_000), [50, 50, 100]);
        assert_eq!(gib(Some(4), 2_000), [50, 50, 4]);
        assert!(disk_bytes(&std::env::temp_dir().join("not/created")) > 0);
    }
}
