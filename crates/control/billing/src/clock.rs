//! The wall-clock time on which the platform's hosts agree.
//!
//! A new leader bills the time since the last stored billing time. If that leader trusted its own clock, a clock that is a
//! month ahead would bill a month, and issue invoices that cannot be changed.

use std::time::Duration;

use dujiang_control_core::Cluster;
use jiff::Timestamp;

/// How long after its start a server waits for the reports of a majority of hosts.
const STARTUP_MS: u64 = 10_000;
/// The age from which a host's report no longer counts, because the host's clock may have been corrected since.
const REPORT_AGE_MAX: Duration = Duration::from_secs(60);

/// Returns the median of the hosts' clocks, or the earlier of the two middle clocks. Without any host's clock, returns the
/// server's own.
pub(crate) fn agreed_time(cluster: &Cluster) -> Timestamp {
    let mut clocks = Vec::new();
    for seen in cluster.observed().agents.values() {
        let age = cluster.clock.since(seen.at);
        let clock = seen.report.clock.filter(|_| age < REPORT_AGE_MAX);
        clocks.extend(clock.and_then(|clock| clock.checked_add(age).ok()));
    }

    clocks.sort_unstable();
    let middle = clocks.get(clocks.len().saturating_sub(1) / 2);
    middle.copied().unwrap_or_else(|| cluster.now())
}

/// Whether this server has just started, and most hosts have not reported yet.
pub(crate) fn awaits_hosts(cluster: &Cluster) -> bool {
    let hosts = cluster.unguarded_snapshot().hosts.len();
    let reporting = cluster.observed().agents.len();
    cluster.now_ms() < STARTUP_MS && 2 * reporting <= hosts
}
