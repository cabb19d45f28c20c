//! What a rollout knows about one host.

use std::collections::BTreeMap;

use dujiang_api::protocol::report::InstanceReport;
use dujiang_types::HostId;

/// What one host last reported about an application's instances, and whether the host's gateway has the current routing
/// table.
#[derive(Debug)]
pub(crate) struct HostState {
    pub(crate) name: HostId,
    /// The host's reports of the application's instances, by instance number.
    pub(crate) instances: BTreeMap<u16, InstanceReport>,
    /// Whether the host's gateway has the current routing table, or is down.
    pub(crate) has_current_routes: bool,
}
