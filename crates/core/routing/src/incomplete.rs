//! Keeps a gateway's routes while the control plane cannot read one of the records that they come from.

use crate::table::RoutingTable;

impl RoutingTable {
    /// Replaces the routing table in use by a later table from the control plane.
    ///
    /// If the later table is incomplete, a missing route, instance or grant is unknown rather than absent. Only the
    /// changes that must not wait are then taken from that table, chiefly failovers and removed hosts.
    pub fn advance(&mut self, next: Self) {
        if !next.is_incomplete || self.applications.is_empty() {
            *self = next;
            return;
        }

        for mut route in next.units {
            let Some(old) = self.units.iter_mut().find(|old| old.unit == route.unit) else {
                self.units.push(route);
                continue;
            };

            let knows_database = next.applications.contains_key(&route.application)
                && next.mesh.contains_key(&route.home);
            if !knows_database && route.epoch == old.epoch {
                route.database = old.database.take();
            }
            *old = route;
        }

        self.version = next.version;
        self.mesh.extend(next.mesh);
        self.data_centers.extend(next.data_centers);
        self.revoked = next.revoked;
        self.restarting = next.restarting;
        self.drained = next.drained;
    }
}
