//! The routing table, which the control plane derives from units, hosts and applications.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use dujiang_api::dns::DnsTable;
use dujiang_api::platform::RouteRule;
use dujiang_api::{AppId, Epoch, HostId, Revision, Slot, SlotRange, UnitId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A gateway's routing configuration. Cached on disk to survive control plane outages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RoutingTable {
    /// Revision of the store the table was derived from.
    pub version: Revision,
    /// Units, each with its own slots.
    pub units: Vec<UnitRoute>,
    /// Mesh address of each host's gateway.
    #[schema(value_type = BTreeMap<String, String>)]
    pub mesh: BTreeMap<HostId, SocketAddr>,
    /// Applications.
    pub applications: BTreeMap<AppId, ApplicationRoute>,
    /// Removed hosts, whose gateways and applications are rejected.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub revoked: BTreeSet<HostId>,
    /// External systems that serve requests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backends: Vec<BackendRoute>,
    /// The DNS zone, if configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<DnsTable>,
}

/// How to route to one unit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnitRoute {
    /// The unit.
    pub unit: UnitId,
    /// The application that serves it.
    pub application: AppId,
    /// Its epoch; sent along with every request.
    pub epoch: Epoch,
    /// The host of the unit's primary.
    pub home: HostId,
    /// Forward or hold.
    pub mode: Mode,
    /// Slots it owns.
    pub slots: Vec<SlotRange>,
}

/// What to do with a unit's requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Send them to the home.
    Forward,
    /// Hold them until the route changes.
    Hold,
}

/// How to route to one application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ApplicationRoute {
    /// Routing rules; the first match wins.
    pub routes: Vec<RouteRule>,
    /// Its instances by host.
    #[schema(value_type = BTreeMap<String, Vec<String>>)]
    pub instances: BTreeMap<HostId, Vec<SocketAddr>>,
}

/// How to route to one external system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackendRoute {
    /// Its HTTP address.
    #[schema(value_type = String)]
    pub address: SocketAddr,
    /// The path prefixes that it serves.
    pub prefixes: Vec<String>,
}

/// The difference between two tables that have the same units, hosts and applications.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutingPatch {
    /// Version of the older table.
    pub base: Revision,
    /// Version of the newer table.
    pub version: Revision,
    /// The changed routes, by index into [`RoutingTable::units`].
    pub units: BTreeMap<usize, UnitRoute>,
}

impl RoutingTable {
    /// The patch that turns this table into `next`; `None` unless only the routes of units differ.
    pub fn diff(&self, next: &Self) -> Option<RoutingPatch> {
        let Self { version, units, mesh, applications, revoked, backends, dns } = next;
        let has_same_shape = (units.len(), mesh, applications, revoked, backends, dns)
            == (self.units.len(), &self.mesh, &self.applications, &self.revoked, &self.backends, &self.dns);
        let changed = units.iter().enumerate().filter(|(index, unit)| self.units.get(*index) != Some(unit));
        let units = changed.map(|(index, unit)| (index, unit.clone()));
        has_same_shape.then(|| RoutingPatch { base: self.version, version: *version, units: units.collect() })
    }

    /// Applies a patch; `None` if it was made for another table.
    pub fn patched(mut self, patch: RoutingPatch) -> Option<Self> {
        for (index, unit) in patch.units {
            *self.units.get_mut(index)? = unit;
        }
        (self.version == patch.base).then_some(Self { version: patch.version, ..self })
    }

    /// The route of the unit that owns the slot.
    pub fn unit_of(&self, slot: Slot) -> Option<&UnitRoute> {
        self.units.iter().find(|unit| unit.slots.iter().any(|range| range.contains(slot)))
    }
}
