//! Follows the grants of a routing table, to find the applications whose requests can lead to another application.

use std::collections::BTreeSet;

use dujiang_types::AppId;

use crate::table::RoutingTable;

impl RoutingTable {
    /// Returns `callee` and every application that may call `callee`, directly or through other applications.
    pub(crate) fn transitive_callers(&self, callee: &AppId) -> BTreeSet<AppId> {
        let mut found = BTreeSet::new();
        let mut pending = vec![callee.clone()];

        while let Some(id) = pending.pop() {
            if let Some(route) = self.applications.get(&id)
                && found.insert(id)
            {
                let grants = route
                    .grants
                    .iter()
                    .filter(|grant| grant.key_sha256.is_none());
                pending.extend(grants.filter_map(|grant| AppId::new(grant.caller.as_str()).ok()));
            }
        }

        found
    }
}
