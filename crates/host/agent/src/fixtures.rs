//! Resources and agent state for unit tests.

use std::collections::BTreeMap;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use dujiang_api::application::Application;
use dujiang_api::datacenter::DataCenter;
use dujiang_api::host::Host;
use dujiang_api::postgres::options::DatabaseOptions;
use dujiang_api::unit::Unit;
use dujiang_api::{Kind, Object};
use dujiang_assignment::{Assignment, Section, UnitSummary};
use dujiang_pki::Keyring;
use dujiang_pki::testing::TestCa;
use dujiang_postgres::{Installation, ListenMode, Settings, Tuning};
use dujiang_types::DcId;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::assignment::ResourceCache;
use crate::options::Options;
use crate::shared::Shared;

pub(crate) fn resource<K: Kind>(name: &str, spec: Value) -> Object<K> {
    let spec: K = serde_json::from_value(spec).unwrap();
    let status = spec.initial_status(Timestamp::UNIX_EPOCH);
    Object::<K>::new(name, spec, status)
}

pub(crate) fn data_center(name: &str) -> DataCenter {
    resource(
        name,
        json!({"region": "r", "network": "127.0.11.0/24", "gateway": {"port": 8080, "threads": 1}}),
    )
}

pub(crate) fn unit(
    name: &str,
    application: &str,
    home: &str,
    replicas: &[&str],
    slots: &[&str],
) -> Unit {
    let spec = json!({"application": application, "home": home, "replicas": replicas, "slots": slots,
        "durability": "synchronous", "port": 5401});
    let mut unit: Unit = resource(name, spec);
    let placement =
        |dc| serde_json::from_value(json!({"host": dc, "port": 5401, "region": "r"})).unwrap();
    unit.status.placement = replicas
        .iter()
        .map(|dc| (dc.parse().unwrap(), placement(dc)))
        .collect();

    unit
}

/// The settings of a replica in the unit's home.
pub(crate) fn replica_settings(dir: &Path, unit: &Unit) -> Settings {
    Settings {
        connector: dujiang_api::application::workload::Connector::Sdk,
        unit: unit.id().parse().unwrap(),
        dc: unit.spec.home.clone(),
        member: unit.spec.home.clone(),
        application: unit.spec.application.clone(),
        address: ([127, 0, 0, 1], 1).into(),
        listen: ListenMode::Network,
        dir: dir.join("replica"),
        run: dir.join("run"),
        log: dir.join("log"),
        identity: TestCa::default().identity("dc/a/agent"),
        database_identity: dir.join("postgres.pem"),
        secret: Keyring::new(b"secret".as_slice()),
        installation: Installation::find().unwrap(),
        guard: dir.join("guard"),
        env: BTreeMap::new(),
        budget: None,
        tuning: Tuning::of(&unit.spec),
        parameters: BTreeMap::new(),
        options: DatabaseOptions::default(),
    }
}

/// Builds a test host in the data center `dc`, with the same name as that data center.
pub(crate) fn host(dc: &str) -> Host {
    resource(dc, json!({"dc": dc, "address": "127.0.11.1"}))
}

/// Builds the shared state of a test agent in `dc` that has no replicas.
pub(crate) fn shared(ca: &TestCa, dc: &str, data: &Path, control: Vec<String>) -> Arc<Shared> {
    let identity = ca.identity(&format!("dc/{dc}/agent"));
    let options = Options::new(DcId::new(dc).unwrap(), control, data.to_owned(), identity).unwrap();
    Arc::new(Shared::new(options).unwrap())
}

impl ResourceCache {
    /// Builds an assignment cache for tests from these resources. The cache counts as not yet synced with the control
    /// plane.
    pub(crate) fn from_resources(
        data_centers: Vec<DataCenter>,
        hosts: Vec<Host>,
        applications: Vec<Application>,
        units: Vec<Unit>,
    ) -> Self {
        let summaries = units.iter().map(|unit| {
            (
                unit.id().parse().unwrap(),
                Arc::new(UnitSummary::from(unit)),
            )
        });

        Self::from(Assignment {
            application_units: summaries.collect(),
            data_centers: section(data_centers),
            hosts: section(hosts),
            applications: section(applications),
            units: section(units),
            ..Assignment::default()
        })
    }
}

fn section<I: FromStr + Ord, K: Kind>(resources: Vec<Object<K>>) -> Section<I, Object<K>> {
    resources
        .into_iter()
        .filter_map(|resource| Some((resource.id().parse().ok()?, Arc::new(resource))))
        .collect()
}
