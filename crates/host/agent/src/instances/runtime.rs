//! The interface that the runtimes of application instances share.

use std::collections::BTreeMap;

use dujiang_api::protocol::report::InstanceReport;
use dujiang_kubernetes::Workload;

use super::commands::Preparations;
use super::workloads::HostView;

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
