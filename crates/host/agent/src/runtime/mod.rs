//! The runtimes of application instances, and what they are given.

mod cache_driver;
mod caches;
mod dependencies;
mod dmz_gateway;
mod kubernetes;
mod pod_leases;
mod processes;
mod releases;
pub(crate) mod sandboxed;
mod stateful;
mod workloads;

use std::collections::BTreeMap;

use dujiang_api::protocol::report::InstanceReport;
use dujiang_kubernetes::Workload;

pub(crate) use self::cache_driver::DriverContext;
pub(crate) use self::caches::Caches;
pub(crate) use self::dependencies::{LocalServices, cache_process};
pub(crate) use self::dmz_gateway::dmz_gateway;
pub(crate) use self::kubernetes::Pods;
pub(crate) use self::processes::Processes;
pub(crate) use self::releases::Releases;
pub(crate) use self::workloads::HostView;
use crate::commands::Preparations;

/// A way of running application instances: as local processes, or as Kubernetes Pods. `tests/platform/runtime` is the
/// conformance suite.
pub(crate) trait Runtime {
    /// Starts, replaces and stops instances, so that exactly these workloads run.
    async fn apply(&mut self, view: &HostView<'_>, workloads: Vec<Workload>);

    /// The status of each application instance that this runtime manages, such as its address and readiness, by
    /// instance name.
    fn report(&self) -> BTreeMap<String, InstanceReport>;

    /// The prepared process or Pod of each one-off command, by task ID. The runtime does not start these: each
    /// command's task does, because a command must run only once.
    fn commands(&self) -> Preparations;

    /// Stops all application instances that this runtime runs for the host.
    async fn stop(&mut self);
}
