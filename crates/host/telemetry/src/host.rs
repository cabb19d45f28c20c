//! Host metrics from `/proc`, named as in `node_exporter` so that its dashboards and rules work.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_service::metrics::MetricFamily;
use nix::sys::statvfs::statvfs;
use procfs::{Current, CurrentSI, ProcResult};

/// The number of bytes in a sector as `/proc/diskstats` counts it, which is the same for every device.
const SECTOR: f64 = 512.0;
const MILLISECONDS: f64 = 1_000.0;

/// Collects host metrics, omitting any that cannot be read.
pub(crate) fn collect() -> Vec<MetricFamily> {
    let collectors: [fn() -> ProcResult<Vec<MetricFamily>>; 7] =
        [cpus, load, memory, disks, file_systems, network, tcp];
    let read = |collector: &fn() -> ProcResult<Vec<MetricFamily>>| {
        collector()
            .inspect_err(|error| tracing::debug!(%error, "cannot read host metrics"))
            .ok()
    };

    collectors.iter().filter_map(read).flatten().collect()
}

#[expect(clippy::cast_precision_loss, reason = "these counters fit in 53 bits")]
fn float(count: u64) -> f64 {
    count as f64
}

fn cpus() -> ProcResult<Vec<MetricFamily>> {
    let stat = procfs::KernelStats::current()?;
    let mut seconds = MetricFamily::counter("node_cpu_seconds", "CPU time by mode");
    for (cpu, time) in stat.cpu_time.iter().enumerate() {
        let modes = [
            ("user", Some(time.user_ms())),
            ("nice", Some(time.nice_ms())),
            ("system", Some(time.system_ms())),
            ("idle", Some(time.idle_ms())),
            ("iowait", time.iowait_ms()),
            ("irq", time.irq_ms()),
            ("softirq", time.softirq_ms()),
            ("steal", time.steal_ms()),
        ];
        for (mode, ms) in modes {
            let Some(ms) = ms else { continue };
            seconds.add(
                vec![("cpu", cpu.to_string()), ("mode", mode.to_owned())],
                float(ms) / MILLISECONDS,
            );
        }
    }

    let boot = MetricFamily::gauge("node_boot_time_seconds", "Boot time in Unix seconds")
        .with_value(float(stat.btime));
    Ok(vec![seconds, boot])
}

fn load() -> ProcResult<Vec<MetricFamily>> {
    let load = procfs::LoadAverage::current()?;
    Ok(vec![
        MetricFamily::gauge("node_load1", "1-minute load average").with_value(load.one.into()),
        MetricFamily::gauge("node_load5", "5-minute load average").with_value(load.five.into()),
        MetricFamily::gauge("node_load15", "15-minute load average")
            .with_value(load.fifteen.into()),
    ])
}

fn memory() -> ProcResult<Vec<MetricFamily>> {
    let memory = procfs::Meminfo::current()?;
    let gauge = |name, help, bytes| MetricFamily::gauge(name, help).with_value(float(bytes));
    let mut metrics = vec![
        gauge(
            "node_memory_MemTotal_bytes",
            "Total memory",
            memory.mem_total,
        ),
        gauge("node_memory_MemFree_bytes", "Free memory", memory.mem_free),
        gauge("node_memory_Cached_bytes", "Page cache", memory.cached),
        gauge("node_memory_Dirty_bytes", "Dirty pages", memory.dirty),
        gauge("node_memory_SwapTotal_bytes", "Swap", memory.swap_total),
        gauge("node_memory_SwapFree_bytes", "Free swap", memory.swap_free),
    ];

    let available = memory.mem_available;
    metrics.extend(
        available.map(|bytes| gauge("node_memory_MemAvailable_bytes", "Available memory", bytes)),
    );
    Ok(metrics)
}

fn disks() -> ProcResult<Vec<MetricFamily>> {
    let mut read = MetricFamily::counter("node_disk_read_bytes", "Bytes read");
    let mut written = MetricFamily::counter("node_disk_written_bytes", "Bytes written");
    let mut reads = MetricFamily::counter("node_disk_reads_completed", "Completed reads");
    let mut writes = MetricFamily::counter("node_disk_writes_completed", "Completed writes");
    let mut reading = MetricFamily::counter("node_disk_read_time_seconds", "Time spent reading");
    let mut writing = MetricFamily::counter("node_disk_write_time_seconds", "Time spent writing");
    let mut busy = MetricFamily::counter("node_disk_io_time_seconds", "Time spent doing IO");

    for disk in procfs::diskstats()?
        .iter()
        .filter(|disk| disk.reads + disk.writes > 0)
    {
        let device = || vec![("device", disk.name.clone())];
        read.add(device(), float(disk.sectors_read) * SECTOR);
        written.add(device(), float(disk.sectors_written) * SECTOR);
        reads.add(device(), float(disk.reads));
        writes.add(device(), float(disk.writes));
        reading.add(device(), float(disk.time_reading) / MILLISECONDS);
        writing.add(device(), float(disk.time_writing) / MILLISECONDS);
        busy.add(device(), float(disk.time_in_progress) / MILLISECONDS);
    }

    Ok(vec![read, written, reads, writes, reading, writing, busy])
}

/// Collects the size and the available space of each file system that is mounted from a block device, once per device.
fn file_systems() -> ProcResult<Vec<MetricFamily>> {
    let mut size = MetricFamily::gauge("node_filesystem_size_bytes", "Size of a file system");
    let mut free = MetricFamily::gauge("node_filesystem_avail_bytes", "Available space");
    let mut seen = BTreeSet::new();
    for mount in procfs::mounts()? {
        if !mount.fs_spec.starts_with("/dev/") || !seen.insert(mount.fs_spec.clone()) {
            continue;
        }

        let Ok(disk) = statvfs(mount.fs_file.as_str()) else {
            continue;
        };

        let labels = || {
            vec![
                ("device", mount.fs_spec.clone()),
                ("fstype", mount.fs_vfstype.clone()),
                ("mountpoint", mount.fs_file.clone()),
            ]
        };
        size.add(
            labels(),
            float(disk.blocks().saturating_mul(disk.fragment_size())),
        );
        free.add(
            labels(),
            float(disk.blocks_available().saturating_mul(disk.fragment_size())),
        );
    }

    Ok(vec![size, free])
}

fn network() -> ProcResult<Vec<MetricFamily>> {
    let mut received = MetricFamily::counter("node_network_receive_bytes", "Bytes received");
    let mut sent = MetricFamily::counter("node_network_transmit_bytes", "Bytes sent");
    let mut receive_errors = MetricFamily::counter("node_network_receive_errs", "Receive errors");
    let mut dropped =
        MetricFamily::counter("node_network_receive_drop", "Packets received and dropped");
    let mut devices: Vec<_> = procfs::net::dev_status()?.into_values().collect();
    devices.sort_by(|one, other| one.name.cmp(&other.name));

    for device in devices {
        let name = || vec![("device", device.name.clone())];
        received.add(name(), float(device.recv_bytes));
        sent.add(name(), float(device.sent_bytes));
        receive_errors.add(name(), float(device.recv_errs));
        dropped.add(name(), float(device.recv_drop));
    }

    Ok(vec![received, sent, receive_errors, dropped])
}

/// Collects the host's numbers of open TCP connections and retransmitted segments. Parses `/proc/net/snmp` directly,
/// because `procfs` requires a section that newer kernels omit.
fn tcp() -> ProcResult<Vec<MetricFamily>> {
    let table = std::fs::read_to_string("/proc/net/snmp")?;
    let mut lines = table.lines().filter_map(|line| line.strip_prefix("Tcp: "));
    let mut columns = || lines.next().unwrap_or_default().split(' ');
    let counts: BTreeMap<&str, &str> = columns().zip(columns()).collect();
    let count = |name: &str| counts.get(name)?.parse::<u64>().ok().map(float);
    let open = MetricFamily::gauge("node_netstat_Tcp_CurrEstab", "Connections open");
    let retransmitted =
        MetricFamily::counter("node_netstat_Tcp_RetransSegs", "Retransmitted segments");
    let result = [
        (open, count("CurrEstab")),
        (retransmitted, count("RetransSegs")),
    ];

    Ok(result
        .into_iter()
        .filter_map(|(family, count)| Some(family.with_value(count?)))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collects_cpu_memory_and_network() {
        let metrics = collect();
        for name in [
            "node_cpu_seconds",
            "node_load1",
            "node_memory_MemTotal_bytes",
            "node_network_receive_bytes",
            "node_netstat_Tcp_CurrEstab",
        ] {
            let result = metrics.iter().find(|family| family.name() == name);
            assert!(
                result.is_some_and(|family| !family.series().is_empty()),
                "{name}"
            );
        }
    }
}
