//! Benchmark gateway with a static routing table: two local units, one instance, no control plane.
//!
//! Usage: `serve LISTEN INSTANCE THREADS DIR`. `DIR` holds the certificate written by the `upstream` example.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;

use dujiang_api::platform::{KeyForm, KeySource, RouteRule};
use dujiang_gateway::{Options, run};
use dujiang_pki::Identity;
use dujiang_routing::table::ApplicationRoute;
use dujiang_routing::{Mode, RoutingTable, UnitRoute};
use dujiang_types::{AppId, Epoch, HostId, Revision, UnitId};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [listen, instance, threads, dir] = &arguments[..] else {
        return Err("usage: serve LISTEN INSTANCE THREADS DIR".into());
    };

    let host = HostId::new("a")?;
    let application = AppId::new("shop")?;
    let key = KeySource::Header {
        name: "x-customer".to_owned(),
        form: KeyForm::Hash,
    };
    let route = ApplicationRoute {
        routes: vec![RouteRule {
            prefix: "/".to_owned(),
            key,
            limits: None,
            aliases: false,
            deduplicates: false,
        }],
        instances: BTreeMap::from([(host.clone(), vec![instance.parse()?])]),
        ..ApplicationRoute::default()
    };

    let unit = |name: &str, slots: &str| -> Result<UnitRoute, Box<dyn Error>> {
        Ok(UnitRoute {
            database: None,
            unit: UnitId::new(name)?,
            application: application.clone(),
            epoch: Epoch(1),
            home: host.clone(),
            mode: Mode::Forward,
            slots: vec![slots.parse()?],
        })
    };

    let table = RoutingTable {
        version: Revision(1),
        units: vec![unit("unit-1", "0-8191")?, unit("unit-2", "8192-16383")?],
        mesh: BTreeMap::new(),
        applications: BTreeMap::from([(application.clone(), route)]),
        data_centers: BTreeMap::new(),
        dns: None,
        is_incomplete: false,
        restarting: None,
        revoked: [].into(),
        backends: Vec::new(),
    };

    let cache = Path::new(dir).join("routing.json");
    std::fs::write(&cache, serde_json::to_vec(&table)?)?;

    let identity = Identity::from_file(&Path::new(dir).join("gateway.pem"))?;
    let mut options = Options::new(host, identity, cache);
    options.listen = listen.parse()?;
    options.threads = threads.parse()?;
    Ok(run(options)?)
}
