//! Resource usage metrics of each supervised process, including its descendants.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use dujiang_service::metrics::{Labels, MetricFamily};
use dujiang_service::process::Record;
use dujiang_service::{files, lock};
use procfs::process::{Process, Stat, all_processes};

use crate::traffic::{ByteCounts, Traffic};

/// Prefix of a guard's process record; the unit's name follows.
const GUARD: &str = "guard-";

/// Collects metrics for the processes that have a process record.
#[derive(Debug, Clone)]
pub(crate) struct Processes {
    /// The directory of the process records, the JSON files that give the name and PID of each supervised process.
    records: PathBuf,
    /// The path of the agent's own process record. The file does not exist if the agent was started externally.
    agent: PathBuf,
    /// TCP traffic since the collector started.
    traffic: Arc<Mutex<Traffic>>,
}

/// A process that has a process record, such as the gateway or a database's guard. The CPU, memory and I/O of its
/// descendants are reported under its name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Owner {
    /// The `process` label: `gateway`, `postgres` or an application's name.
    process: String,
    /// The supervised process's name from its process record, such as `shop-0`. It becomes the label `name` of its
    /// metrics.
    name: String,
    unit: Option<String>,
}

impl Owner {
    fn parse(name: &str) -> Self {
        let unit = name.strip_prefix(GUARD).map(str::to_owned);
        let is_number =
            |rest: &str| !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_digit());
        let process = match name.rsplit_once('-') {
            _ if unit.is_some() => "postgres",
            _ if name.starts_with("agent-") => "agent",
            Some((application, number)) if is_number(number) => application,
            _ => name,
        };

        Self {
            process: process.to_owned(),
            name: name.to_owned(),
            unit,
        }
    }

    fn labels(&self) -> Labels {
        let mut labels = vec![
            ("process", self.process.clone()),
            ("name", self.name.clone()),
        ];
        labels.extend(self.unit.clone().map(|unit| ("unit", unit)));
        labels
    }
}

/// The CPU time, memory and IO that a process and its descendants use together.
#[derive(Debug, Default)]
struct Usage {
    pids: Vec<i32>,
    cpu_ticks: u64,
    own_pages: u64,
    /// The largest number of shared memory pages of any process in the tree. Taking the maximum counts shared memory
    /// only once.
    shared_pages: u64,
    read: u64,
    written: u64,
    descriptors: usize,
    threads: i64,
}

impl Processes {
    pub(crate) fn new(records: PathBuf, agent: PathBuf) -> Self {
        Self {
            records,
            agent,
            traffic: Arc::default(),
        }
    }

    /// Collects the CPU, memory, disk and network metrics of each supervised process, including its descendants.
    /// Processes that exit meanwhile are skipped.
    pub(crate) fn collect(&self) -> Vec<MetricFamily> {
        let owners = self.owners();
        let all: Vec<(Process, Stat)> = all_processes()
            .into_iter()
            .flatten()
            .filter_map(|process| {
                process
                    .ok()
                    .and_then(|process| process.stat().ok().map(|stat| (process, stat)))
            })
            .collect();

        let parents: BTreeMap<i32, i32> =
            all.iter().map(|(_, stat)| (stat.pid, stat.ppid)).collect();
        let mut usage = BTreeMap::<&Owner, Usage>::new();
        for (process, stat) in &all {
            if let Some(owner) = owner_of(stat.pid, &parents, &owners) {
                usage.entry(owner).or_default().add(process, stat, owner);
            }
        }

        let processes = usage
            .iter()
            .map(|(owner, usage)| (owner.name.as_str(), usage.pids.as_slice()));
        let traffic = lock(&self.traffic).sample(processes);
        let traffic = traffic.inspect_err(
            |error| tracing::debug!(%error, "cannot read per-process network traffic"),
        );

        to_metrics(&usage, &traffic.unwrap_or_default())
    }

    /// Reads the host's process records, and returns the supervised processes by process ID. Resource usage is reported
    /// under these processes' names.
    fn owners(&self) -> BTreeMap<i32, Owner> {
        let listed = std::fs::read_dir(&self.records)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path());
        let is_record = |path: &PathBuf| {
            path.extension()
                .is_some_and(|extension| extension == "json")
        };

        let read = |path: &Path| {
            // The directory also contains other files, such as a guard's exit status.
            let record = files::read_json::<Record>(path).ok().flatten()?;
            Some((record.pid, Owner::parse(&record.name)))
        };
        listed
            .filter(is_record)
            .chain([self.agent.clone()])
            .filter_map(|path| read(&path))
            .collect()
    }
}

/// The supervised process under whose name the resource usage of `pid` is reported: the process itself if it has a
/// process record, and otherwise its nearest such ancestor. `None` if there is none.
fn owner_of<'a>(
    pid: i32,
    parents: &BTreeMap<i32, i32>,
    owners: &'a BTreeMap<i32, Owner>,
) -> Option<&'a Owner> {
    let ancestors = std::iter::successors(Some(pid), |pid| parents.get(pid).copied());
    // Bounded, because PID reuse during the scan could produce a cycle.
    ancestors
        .take(parents.len())
        .find_map(|pid| owners.get(&pid))
}

impl Usage {
    fn add(&mut self, process: &Process, stat: &Stat, owner: &Owner) {
        self.pids.push(stat.pid);
        self.cpu_ticks += stat.utime + stat.stime;
        if owner.unit.is_some() {
            // Include exited PostgreSQL backends. Children of agents and collectors have their own records.
            self.cpu_ticks += u64::try_from(stat.cutime + stat.cstime).unwrap_or_default();
        }

        self.threads += stat.num_threads;
        if let Ok(memory) = process.statm() {
            self.own_pages += memory.resident.saturating_sub(memory.shared);
            self.shared_pages = self.shared_pages.max(memory.shared);
        }

        if let Ok(io) = process.io() {
            self.read += io.read_bytes;
            self.written += io.write_bytes;
        }

        self.descriptors += process.fd_count().unwrap_or_default();
    }
}

#[expect(clippy::cast_precision_loss, reason = "these counters fit in 53 bits")]
fn to_metrics(
    usage: &BTreeMap<&Owner, Usage>,
    traffic: &BTreeMap<&str, ByteCounts>,
) -> Vec<MetricFamily> {
    let ticks = procfs::ticks_per_second() as f64;
    let page = procfs::page_size();
    let mut cpu = MetricFamily::counter("process_cpu_seconds", "CPU time");
    let mut memory = MetricFamily::gauge(
        "process_resident_memory_bytes",
        "Resident memory, with shared pages counted once",
    );
    let mut read = MetricFamily::counter("process_disk_read_bytes", "Bytes fetched from disks");
    let mut written = MetricFamily::counter("process_disk_written_bytes", "Bytes sent to disks");

    let mut received = MetricFamily::counter(
        "process_network_received_bytes",
        "TCP bytes received, excluding connections that opened and closed between scrapes",
    );
    let mut sent = MetricFamily::counter(
        "process_network_sent_bytes",
        "TCP bytes sent, excluding connections that opened and closed between scrapes",
    );
    let mut descriptors = MetricFamily::gauge("process_open_fds", "Open file descriptors");
    let mut threads = MetricFamily::gauge("process_threads", "Threads");

    for (owner, usage) in usage {
        cpu.add(owner.labels(), usage.cpu_ticks as f64 / ticks);
        memory.add(
            owner.labels(),
            ((usage.own_pages + usage.shared_pages) * page) as f64,
        );
        read.add(owner.labels(), usage.read as f64);
        written.add(owner.labels(), usage.written as f64);
        if let Some(traffic) = traffic.get(owner.name.as_str()) {
            received.add(owner.labels(), traffic.received as f64);
            sent.add(owner.labels(), traffic.sent as f64);
        }

        descriptors.add(owner.labels(), usage.descriptors as f64);
        threads.add(owner.labels(), usage.threads as f64);
    }

    vec![
        cpu,
        memory,
        read,
        written,
        received,
        sent,
        descriptors,
        threads,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derives_labels_from_record_name() {
        let named = |name: &str| {
            let owner = Owner::parse(name);
            (owner.process, owner.unit)
        };
        assert_eq!(
            named("guard-unit-1"),
            ("postgres".to_owned(), Some("unit-1".to_owned()))
        );
        assert_eq!(named("shop-12"), ("shop".to_owned(), None));
        assert_eq!(named("credit-cards-0"), ("credit-cards".to_owned(), None));
        assert_eq!(named("gateway"), ("gateway".to_owned(), None));
        assert_eq!(named("agent-chengdu-1"), ("agent".to_owned(), None));
    }

    #[test]
    fn attributes_usage_to_nearest_ancestor() {
        let parents = BTreeMap::from([
            (1, 0),
            (10, 1),
            (11, 10),
            (12, 11),
            (20, 10),
            (21, 20),
            (30, 1),
        ]);

        let owners = BTreeMap::from([
            (10, Owner::parse("agent-a")),
            (20, Owner::parse("guard-unit-1")),
        ]);
        let of = |pid| owner_of(pid, &parents, &owners).map(|owner| owner.process.as_str());
        assert_eq!(
            [of(10), of(12), of(21), of(30)],
            [Some("agent"), Some("agent"), Some("postgres"), None]
        );
    }

    #[test]
    fn collects_recorded_process() {
        let dir = tempfile::tempdir().unwrap();
        let pid = i32::try_from(std::process::id()).unwrap();
        let record = Record {
            name: "shop-0".to_owned(),
            pid,
            start_ticks: 0,
            fingerprint: String::new(),
        };
        files::write_json(&dir.path().join("shop-0.json"), &record).unwrap();
        std::fs::write(dir.path().join("other.json"), "{}").unwrap();

        let processes = Processes::new(dir.path().to_owned(), dir.path().join("none"));
        let metrics = processes.collect();
        let memory = metrics
            .iter()
            .find(|family| family.name() == "process_resident_memory_bytes")
            .unwrap();
        let [(labels, bytes)] = memory.series() else {
            panic!("{memory:?}")
        };

        assert_eq!(labels[0], ("process", "shop".to_owned()));
        assert!(*bytes > 0.0);

        let received = metrics
            .iter()
            .find(|family| family.name() == "process_network_received_bytes")
            .unwrap();
        assert_eq!(
            received.series(),
            [(labels.clone(), 0.0)],
            "the first sample is the baseline"
        );
    }
}
