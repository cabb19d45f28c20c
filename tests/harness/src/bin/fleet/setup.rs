//! Creates the platform that is measured, through the API.

use std::sync::Arc;
use std::time::Duration;

use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_client::{Client, Method};
use dujiang_harness::host_model::{FakeHost, HostOptions, World};
use dujiang_types::{DcId, HostId, UnitId};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::control_plane::{ControlPlane, POLL_INTERVAL, Result};

const DATA_CENTERS: [&str; 3] = ["a", "b", "c"];
const TIMEOUT: Duration = Duration::from_secs(120);
/// Hosts start evenly over this period, so that their reports are not synchronized.
const START_PERIOD: Duration = Duration::from_secs(5);

/// Creates or updates the resource at `/v1/PATH`.
pub(crate) async fn put(client: &Client, path: &str, spec: Value) -> Result<()> {
    let request = client.request(Method::PUT, &format!("/v1/{path}"));
    request.body(&json!({"spec": spec})).json::<Value>().await?;
    Ok(())
}

pub(crate) async fn wait_until(what: &str, condition: impl AsyncFn() -> bool) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while !condition().await {
        if Instant::now() > deadline {
            return Err(format!("timed out waiting until {what}").into());
        }
        sleep(POLL_INTERVAL).await;
    }

    Ok(())
}

pub(crate) async fn wait_until_replicated(world: &World) -> Result<()> {
    let is_replicated = |unit: &Unit| {
        let has_both_standbys = unit
            .status
            .desired_set()
            .is_some_and(|set| set.members.len() == 2);
        unit.status.phase == Phase::Serving && unit.status.claims.len() == 1 && has_both_standbys
    };

    wait_until("all units are replicated", async || {
        world.state().units.values().all(|unit| is_replicated(unit))
    })
    .await
}

/// Creates the data centers, an application and `count` hosts. Returns each host with its data center.
pub(crate) async fn create_hosts(client: &Client, count: u32) -> Result<Vec<(HostId, DcId)>> {
    for (index, dc) in DATA_CENTERS.iter().enumerate() {
        let gateway = json!({"port": 8443, "threads": 1});
        let spec =
            json!({"region": "r", "network": format!("10.{index}.0.0/16"), "gateway": gateway});
        put(client, &format!("datacenters/{dc}"), spec).await?;
    }

    let application =
        json!({"command": "shop", "data_centers": DATA_CENTERS, "instances": 1, "routes": []});
    put(client, "applications/shop", application).await?;

    let numbers = (0..count).zip(DATA_CENTERS.iter().enumerate().cycle());
    let mut hosts = Vec::new();
    for (number, (index, dc)) in numbers {
        let address = format!("10.{index}.{}.{}", number / 200, number % 200 + 1);
        put(
            client,
            &format!("hosts/h{number}"),
            json!({"dc": dc, "address": address}),
        )
        .await?;
        hosts.push((HostId::new(format!("h{number}"))?, DcId::new(*dc)?));
    }

    Ok(hosts)
}

/// Creates a unit with one slot. Homes rotate through the data centers.
pub(crate) async fn create_unit(client: &Client, number: u32) -> Result<()> {
    let home = DATA_CENTERS[usize::try_from(number)? % DATA_CENTERS.len()];
    let spec = json!({"application": "shop", "home": home, "replicas": DATA_CENTERS,
        "slots": [format!("{number}-{number}")], "durability": "synchronous"});
    put(client, &format!("units/u{number}"), spec).await
}

/// Runs the hosts until the result is dropped.
pub(crate) async fn start_hosts(
    control: &ControlPlane,
    operator: &Client,
    world: &World,
    names: &[(HostId, DcId)],
) -> Result<(Vec<FakeHost>, TempDir)> {
    for unit in operator.resources::<UnitSpec>().list(None).await? {
        world
            .state()
            .units
            .insert(UnitId::new(unit.id())?, Arc::new(unit));
    }

    let dir = tempfile::tempdir()?;
    let mut hosts = Vec::new();
    for (name, dc) in names {
        let client = |role| control.client(&format!("dc/{dc}/host/{name}/{role}"));
        hosts.push(FakeHost::start(HostOptions {
            name: name.clone(),
            dc: dc.clone(),
            agent: client("agent")?,
            gateway: client("gateway")?,
            dir: dir.path().join(name.as_str()),
            world: world.clone(),
        }));
        sleep(START_PERIOD / u32::try_from(names.len())?).await;
    }

    Ok((hosts, dir))
}
