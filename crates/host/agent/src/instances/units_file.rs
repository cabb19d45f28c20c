//! Builds the host's `units.json` from the resource cache.

use std::collections::BTreeMap;

use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::host::HostSpec;
use dujiang_api::unit::Placement;
use dujiang_types::units_file::{FILES_PORT, LocalUnit, RemoteUnit, TrustedIssuer, UnitsFile};
use dujiang_types::{HostId, UnitId};

use crate::assignment::ResourceCache;

/// Builds `units.json`, which tells application instances where their units are.
///
/// A unit is listed as local if it has a replica on this host and `password_generation` returns a value for it; other
/// units are listed as remote. Units without slots are omitted.
pub(crate) fn build(
    (local, host): (&HostId, &HostSpec),
    dc: &DataCenterSpec,
    resources: &ResourceCache,
    password_generation: impl Fn(&UnitId, &str) -> Option<u32>,
    issuers: BTreeMap<String, TrustedIssuer>,
) -> UnitsFile {
    let mut units = Vec::new();
    let mut remote_units = Vec::new();
    for (name, unit) in resources
        .application_units
        .iter()
        .filter(|(_, unit)| !unit.slots.is_empty())
    {
        let application = unit.application.to_string();
        if let Some(record) = resources.units.get(name)
            && let Some(Placement { port, .. }) = record.status.placement_on(local)
            && let Some(password_generation) = password_generation(name, &application)
        {
            let address = host.socket(*port);
            units.push(LocalUnit {
                unit: name.clone(),
                host: address.ip().to_string(),
                port: address.port(),
                database: application.clone(),
                role: application.clone(),
                password_generation,
                application,
                slots: unit.slots.clone(),
                home: record.status.is_home(local),
                incoming: resources.is_incoming(name, &host.dc),
            });
        } else if let Some(slot) = unit.slots.iter().map(|range| range.first).min() {
            remote_units.push(RemoteUnit {
                unit: name.clone(),
                application,
                slot,
            });
        }
    }

    let mesh = format!("https://{}", host.mesh_address());
    UnitsFile {
        dc: host.dc.clone(),
        gateway: host.gateway_url(&dc.gateway),
        mesh,
        files_port: FILES_PORT,
        is_version_final: resources.platform.is_version_final,
        is_production: resources.platform.is_production,
        units,
        remote_units,
        issuers,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::fixtures::{data_center, host, unit};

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
        let resources = ResourceCache::from_resources(Vec::new(), Vec::new(), Vec::new(), units);

        let file = build(
            (&"a".parse().unwrap(), &host("a").spec),
            &dc.spec,
            &resources,
            |_, _| Some(0),
            BTreeMap::new(),
        );
        let file: Value = serde_json::to_value(&file).unwrap();
        let local = [("unit-1", "0-99", true), ("unit-2", "100-199", false)].map(|(name, slots, home)| {
            json!({"unit": name, "application": "shop", "host": "127.0.11.1", "port": 5401,
                "database": "shop", "role": "shop", "password_generation": 0, "slots": [slots], "home": home})
        });

        assert_eq!(file["units"], json!(local));
        // A unit without slots is unreachable and omitted.
        let remote_units = json!([{"unit": "unit-3", "application": "shop", "slot": 200},
            {"unit": "unit-4", "application": "lists", "slot": 0}]);
        assert_eq!(file["remote_units"], remote_units);
    }
}
