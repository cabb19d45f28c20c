//! What the hosts currently report of an application's processes.

use dujiang_api::protocol::report::{Dependency, InstanceReport};
use dujiang_control_core::Cluster;
use dujiang_types::HostId;

/// A process of an application in a host's fresh report.
#[derive(Debug)]
pub struct ReportedInstance {
    /// The host that runs the process, or is stopping it.
    pub host: HostId,
    /// The revision that the process runs; 0 for a helper, such as the cache.
    pub revision: u64,
    /// Whether the process is the application's cache, which hosts report among the instances.
    pub is_cache: bool,
    /// Whether the process waits for the end of an earlier process. A member has the name of its predecessor, so its
    /// report hides the predecessor's report.
    pub has_predecessor: bool,
}

/// The processes of the application with this id.
pub fn reported(cluster: &Cluster, application: &str) -> Vec<ReportedInstance> {
    let fresh_ms = cluster.timing().fresh_ms;
    let observed = cluster.observed();

    let mut found = Vec::new();
    for (host, agent) in &observed.agents {
        if cluster.age_ms(agent.at) > fresh_ms {
            continue;
        }
        for (name, report) in &agent.report.instances {
            if let Some((owner, suffix)) = name.rsplit_once('-')
                && owner == application
            {
                let blocked = InstanceReport::waiting_for(
                    Dependency::Predecessor,
                    report.address,
                    report.revision,
                );
                found.push(ReportedInstance {
                    host: host.clone(),
                    revision: report.revision,
                    is_cache: suffix == "cache",
                    has_predecessor: report.note == blocked.note,
                });
            }
        }
    }
    found
}

/// Whether a host still reports an instance of the application with this id. The application's cache does not count.
pub fn has_instances(cluster: &Cluster, application: &str) -> bool {
    let instances = reported(cluster, application);
    instances.iter().any(|instance| !instance.is_cache)
}
