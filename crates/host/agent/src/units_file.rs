//! Builds the data center's `units.json` from the resource cache.

use std::collections::BTreeMap;

use dujiang_api::DcId;
use dujiang_api::platform::DataCenterSpec;
use dujiang_api::units_file::{LocalUnit, RemoteUnit, TrustedIssuer, UnitsFile};

use crate::cache::ResourceCache;

pub(crate) fn build(
    local: &DcId,
    dc: &DataCenterSpec,
    resources: &ResourceCache,
    issuers: BTreeMap<String, TrustedIssuer>,
) -> UnitsFile {
    let (mut units, mut remote_units) = (Vec::new(), Vec::new());
    for (name, unit) in &resources.units {
        let application = unit.spec.application.to_string();
        if unit.spec.replicas.contains(local) {
            let address = dc.database_address(unit.spec.port);
            units.push(LocalUnit {
                unit: name.clone(),
                host: address.ip().to_string(),
                port: address.port(),
                database: application.clone(),
                role: application.clone(),
                application,
                slots: unit.spec.slots.clone(),
                home: unit.status.home == *local,
            });
        } else if let Some(slot) = unit.spec.slots.iter().map(|range| range.first).min() {
            remote_units.push(RemoteUnit { unit: name.clone(), application, slot });
        }
    }
    let mesh = format!("https://{}", dc.mesh_address());
    UnitsFile { dc: local.clone(), gateway: dc.gateway_url(), mesh, units, remote_units, issuers }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::fixtures::{data_center, unit};

    #[test]
    fn lists_local_and_remote_units() {
        let dc = data_center("a");
        let units = vec![
            unit("unit-1", "shop", "a", &["a", "b"], &["0-99"]),
            unit("unit-2", "shop", "b", &["a", "b"], &["100-199"]),
            unit("unit-3", "shop", "b", &["b", "c"], &["300-399", "200-299"]),
            unit("unit-4", "lists", "c", &["b", "c"], &["0-16383"]),
            unit("unit-5", "shop", "c", &["b", "c"], &[]),
        ];
        let resources = ResourceCache::from_resources(Vec::new(), Vec::new(), units);
        let file = build(&DcId::new("a").unwrap(), &dc.spec, &resources, BTreeMap::new());
        let file: Value = serde_json::to_value(&file).unwrap();
        let local = [("unit-1", "0-99", true), ("unit-2", "100-199", false)].map(|(name, slots, home)| {
            json!({"unit": name, "application": "shop", "host": "127.0.11.1", "port": 5401,
                "database": "shop", "role": "shop", "slots": [slots], "home": home})
        });
        assert_eq!(file["units"], json!(local));
        // A unit without slots is unreachable and omitted.
        let remote_units = json!([{"unit": "unit-3", "application": "shop", "slot": 200},
            {"unit": "unit-4", "application": "lists", "slot": 0}]);
        assert_eq!(file["remote_units"], remote_units);
    }
}
