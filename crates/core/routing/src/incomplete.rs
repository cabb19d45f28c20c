//! Keeps a gateway's routes while the control plane cannot read one of the records that they come from.

use crate::table::RoutingTable;

impl RoutingTable {
    /// Replaces the table in use by a later one from the control plane.
    ///
    /// In an incomplete table, a missing route, instance or grant is unknown rather than absent. Only what must not wait is
    /// then taken from it: failovers, and removed hosts.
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
    }
}
