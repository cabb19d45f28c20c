//! The routing table, which the control plane derives from units, data centers and applications.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dujiang_api::dns::DnsTable;
use dujiang_api::platform::RouteRule;
use dujiang_api::{AppId, DcId, Epoch, Revision, Slot, SlotRange, UnitId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A gateway's routing configuration. Cached on disk to survive control plane outages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RoutingTable {
    /// Revision of the store the table was derived from.
    pub version: Revision,
    /// Units, each with its own slots.
    pub units: Vec<UnitRoute>,
    /// Mesh address of each data center's gateway.
    #[schema(value_type = BTreeMap<String, String>)]
    pub mesh: BTreeMap<DcId, SocketAddr>,
    /// Applications.
    pub applications: BTreeMap<AppId, ApplicationRoute>,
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
    /// The unit's home data center.
    pub home: DcId,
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
    /// Its instances by data center.
    #[schema(value_type = BTreeMap<String, Vec<String>>)]
    pub instances: BTreeMap<DcId, Vec<SocketAddr>>,
}

impl RoutingTable {
    /// The route of the unit that owns the slot.
    pub fn unit_of(&self, slot: Slot) -> Option<&UnitRoute> {
        self.units.iter().find(|unit| unit.slots.iter().any(|range| range.contains(slot)))
    }
}
