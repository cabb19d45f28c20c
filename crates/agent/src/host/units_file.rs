//! What applications need to know of their units: `units.json`.

use std::collections::BTreeMap;

use dujiang_types::platform::DataCenterSpec;
use dujiang_types::{AppId, DcId, Slot};
use serde::Serialize;

use super::jwks::TrustedIssuer;
use super::known::Known;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct UnitsFile {
    dc: DcId,
    /// For customers.
    gateway: String,
    /// For the applications themselves.
    mesh: String,
    /// Units with a replica here.
    units: Vec<UnitEntry>,
    /// All others.
    elsewhere: Vec<UnitElsewhere>,
    /// The token issuer of each application.
    issuers: BTreeMap<AppId, TrustedIssuer>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct UnitEntry {
    unit: String,
    application: String,
    host: String,
    port: u16,
    database: String,
    role: String,
    slots: Vec<String>,
    /// Whether the unit is at home here.
    home: bool,
}

/// A unit that only messages can reach from here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct UnitElsewhere {
    unit: String,
    application: String,
    /// One of its slots, by which gateways find it.
    slot: Slot,
}

impl UnitsFile {
    /// As the records have it, for the applications of a data center.
    pub(super) fn of(
        here: &DcId,
        dc: &DataCenterSpec,
        known: &Known,
        issuers: BTreeMap<AppId, TrustedIssuer>,
    ) -> Self {
        let (mut units, mut elsewhere) = (Vec::new(), Vec::new());
        for (name, unit) in &known.units {
            let (unit_name, application) = (name.to_string(), unit.spec.application.to_string());
            if unit.spec.replicas.contains(here) {
                let address = dc.database_address(unit.spec.port);
                units.push(UnitEntry {
                    unit: unit_name,
                    host: address.ip().to_string(),
                    port: address.port(),
                    database: application.clone(),
                    role: application.clone(),
                    application,
                    slots: unit.spec.slots.iter().map(ToString::to_string).collect(),
                    home: unit.status.home == *here,
                });
            } else if let Some(slot) = unit.spec.slots.iter().map(|range| range.first).min() {
                elsewhere.push(UnitElsewhere { unit: unit_name, application, slot });
            }
        }
        Self {
            dc: here.clone(),
            gateway: dc.gateway_url(),
            mesh: format!("https://{}", dc.mesh_address()),
            units,
            elsewhere,
            issuers,
        }
    }
}

#[cfg(test)]
mod tests {
    use dujiang_types::platform::DataCenter;
    use dujiang_types::unit::Unit;
    use serde_json::{Value, json};

    use super::*;

    fn unit(name: &str, application: &str, home: &str, replicas: &[&str], slots: &[&str]) -> Unit {
        let spec = json!({"application": application, "home": home, "replicas": replicas, "slots": slots,
            "durability": "zero", "port": 5401});
        let status = json!({"epoch": 1, "home": home, "phase": {"name": "serving"}, "claims": [],
            "reason": "", "since": "2026-01-01T00:00:00Z"});
        let record = json!({"kind": "units", "name": name, "revision": 1, "spec": spec, "status": status});
        serde_json::from_value(record).unwrap()
    }

    #[test]
    fn every_unit_is_named_whether_it_has_a_replica_here_or_not() {
        let dc = json!({"kind": "datacenters", "name": "a", "revision": 1, "status": {}, "spec":
            {"region": "r", "network": "127.0.11.0/24", "gateway": {"port": 8080, "threads": 1}}});
        let dc: DataCenter = serde_json::from_value(dc).unwrap();
        let units = vec![
            unit("unit-1", "bank", "a", &["a", "b"], &["0-99"]),
            unit("unit-2", "bank", "b", &["a", "b"], &["100-199"]),
            unit("unit-3", "bank", "b", &["b", "c"], &["300-399", "200-299"]),
            unit("unit-4", "lists", "c", &["b", "c"], &["0-16383"]),
            unit("unit-5", "bank", "c", &["b", "c"], &[]),
        ];
        let known = Known::remembered(Vec::new(), Vec::new(), units);
        let file = UnitsFile::of(&DcId::new("a").unwrap(), &dc.spec, &known, BTreeMap::new());
        let file: Value = serde_json::to_value(&file).unwrap();
        let here = [("unit-1", "0-99", true), ("unit-2", "100-199", false)].map(|(name, slots, home)| {
            json!({"unit": name, "application": "bank", "host": "127.0.11.1", "port": 5401,
                "database": "bank", "role": "bank", "slots": [slots], "home": home})
        });
        assert_eq!(file["units"], json!(here));
        // One without slots has no customers, and nobody could reach it.
        let elsewhere = json!([{"unit": "unit-3", "application": "bank", "slot": 200},
            {"unit": "unit-4", "application": "lists", "slot": 0}]);
        assert_eq!(file["elsewhere"], elsewhere);
    }
}
