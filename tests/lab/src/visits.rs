//! The application `visits`, an ordinary Python program with a sidecar, a database and a cache, and its clients.

use std::path::PathBuf;

use dujiang_bank_tools::load::{ClientRequest, Generator, HttpRequest, Load, Options};
use dujiang_client::Method;
use dujiang_hooks::environment::Environment;
use dujiang_platform::cluster::{Cluster, DATA_CENTERS};
use dujiang_types::{Failure, Slot};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const NAME: &str = "visits";
/// The program's file, which identifies its process.
pub(crate) const PROGRAM: &str = "visits.py";
/// The number of the application's unit.
pub(crate) const UNIT: usize = 5;
/// Writes per second.
const RATE: u32 = 3;

/// Adds the application, with one unit at home in the first data center, to the manifest.
pub(crate) fn add_to_manifest(cluster: &Cluster) -> Result<(), Failure> {
    let application = json!({
        "command": "/usr/bin/python3",
        "args": [PROGRAM],
        "files": {PROGRAM: include_str!("../programs/visits.py")},
        "probe": "/health",
        "cache": {"memory_mib": 16},
        "hostnames": ["*"],
        "routes": [{"prefix": "/v1/visits/", "deduplicates": true}],
        "data_centers": DATA_CENTERS,
        "singleton": false,
        "instances": 1,
    });
    cluster.edit_manifest("Application", NAME, application)?;

    let unit = json!({
        "application": NAME,
        "home": DATA_CENTERS[0],
        "replicas": DATA_CENTERS,
        "slots": ["0-16383"],
        "durability": "synchronous",
        "port": 5405,
    });
    cluster.edit_manifest("Unit", &format!("unit-{UNIT}"), unit)
}

/// The journal of the application's clients.
pub(crate) fn journal(cluster: &Cluster) -> PathBuf {
    cluster.data().with_file_name("visits.jsonl")
}

/// Starts clients that use all gateways in turn.
pub(crate) fn load(cluster: &Cluster) -> Result<Load<Visit>, Failure> {
    let environment = Environment::open(cluster.data(), NAME)?;
    let options = Options::new(environment, journal(cluster), RATE, 0);
    Ok(Load::spawn(
        &options,
        options.client()?,
        Visitors::default(),
    ))
}

/// A request that commits one row.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Visit;

impl HttpRequest for Visit {
    type Receipt = Value;

    fn method(&self) -> Method {
        Method::POST
    }

    fn path(&self) -> String {
        "/v1/visits/".to_owned()
    }

    fn body(&self) -> Option<Value> {
        None
    }

    fn slot(&self) -> Option<Slot> {
        Slot::new(0)
    }

    fn is_measured_write(&self) -> bool {
        true
    }

    fn receipt(&self, _status: u16, response: &Value) -> Option<Value> {
        Some(response.clone())
    }
}

#[derive(Debug, Default)]
struct Visitors {
    count: usize,
}

impl Generator<Visit> for Visitors {
    fn generate(&mut self) -> ClientRequest<Visit> {
        self.count += 1;
        ClientRequest {
            request: Visit,
            gateway_index: self.count,
        }
    }
}
