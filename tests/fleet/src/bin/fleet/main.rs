//! Measures the real control plane on etcd with simulated hosts, and as many units with three replicas each.
//!
//! Usage: `fleet DUJIANG HOSTS`. Prints one JSON object.

mod control_plane;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::status::Status;
use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_api::{DcId, HostId, UnitId};
use dujiang_client::{Client, Method};
use dujiang_fleet::{FakeHost, HostOptions, World};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until};

use crate::control_plane::{ControlPlane, POLL_INTERVAL, Result};

const DATA_CENTERS: [&str; 3] = ["a", "b", "c"];
/// The data center that is lost.
const VICTIM: &str = "a";
const TIMEOUT: Duration = Duration::from_secs(120);
/// Hosts start evenly over this period, so that their reports are not synchronized.
const START_PERIOD: Duration = Duration::from_secs(5);
/// API requests in the steady state, one every [`POLL_INTERVAL`].
const SAMPLES: u32 = 1_000;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let [_, dujiang, count] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: fleet DUJIANG HOSTS".into());
    };

    let control = ControlPlane::start(dujiang.as_ref())?;
    let count = count.parse::<u32>()?;
    let operator = control.client("operator/bench")?;
    let has_leader = async || {
        operator
            .get::<Status>("/v1/status")
            .await
            .is_ok_and(|status| !status.leader.is_empty())
    };
    wait_until("the control server leads", has_leader).await?;

    let names = create_resources(&operator, count).await?;
    let world = World::default();
    for unit in operator.resources::<UnitSpec>().list(None).await? {
        world
            .state()
            .units
            .insert(UnitId::new(unit.id())?, Arc::new(unit));
    }

    let dir = tempfile::tempdir()?;
    let mut hosts = Vec::new();
    for (name, dc) in &names {
        let client = |role| control.client(&format!("dc/{dc}/host/{name}/{role}"));
        hosts.push(FakeHost::start(HostOptions {
            name: name.clone(),
            dc: dc.clone(),
            agent: client("agent")?,
            gateway: client("gateway")?,
            dir: dir.path().join(name.as_str()),
            world: world.clone(),
        }));
        sleep(START_PERIOD / count).await;
    }

    let victims = names
        .into_iter()
        .filter(|(_, dc)| dc.as_str() == VICTIM)
        .map(|(name, _)| name);
    let result = measure(&control, &operator, &world, victims.collect()).await?;
    Ok(serde_json::to_writer(std::io::stdout(), &result)?)
}

async fn wait_until(what: &str, condition: impl AsyncFn() -> bool) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while !condition().await {
        if Instant::now() > deadline {
            return Err(format!("timed out waiting until {what}").into());
        }
        sleep(POLL_INTERVAL).await;
    }

    Ok(())
}

/// Creates everything through the API, and returns each host with its data center.
async fn create_resources(client: &Client, count: u32) -> Result<Vec<(HostId, DcId)>> {
    let put = async |key: String, spec: Value| {
        client
            .request(Method::PUT, &format!("/v1/{key}"))
            .body(&json!({"spec": spec}))
            .send()
            .await
    };

    for (index, dc) in DATA_CENTERS.iter().enumerate() {
        let gateway = json!({"port": 8443, "threads": 1});
        let spec =
            json!({"region": "r", "network": format!("10.{index}.0.0/16"), "gateway": gateway});
        put(format!("datacenters/{dc}"), spec).await?;
    }

    let application =
        json!({"command": "shop", "data_centers": DATA_CENTERS, "instances": 1, "routes": []});
    put("applications/shop".to_owned(), application).await?;

    let numbers = || (0..count).zip(DATA_CENTERS.iter().enumerate().cycle());
    let mut hosts = Vec::new();
    for (number, (index, dc)) in numbers() {
        let address = format!("10.{index}.{}.{}", number / 200, number % 200 + 1);
        put(
            format!("hosts/h{number}"),
            json!({"dc": dc, "address": address}),
        )
        .await?;
        hosts.push((HostId::new(format!("h{number}"))?, DcId::new(*dc)?));
    }

    for (number, (_, home)) in numbers() {
        let spec = json!({"application": "shop", "home": home, "replicas": DATA_CENTERS,
            "slots": [format!("{number}-{number}")], "durability": "synchronous"});
        put(format!("units/u{number}"), spec).await?;
    }

    Ok(hosts)
}

async fn measure(
    control: &ControlPlane,
    operator: &Client,
    world: &World,
    victims: BTreeSet<HostId>,
) -> Result<Value> {
    let all = |condition: fn(&Unit) -> bool| {
        async move || world.state().units.values().all(|unit| condition(unit))
    };
    let is_replicated = |unit: &Unit| {
        let has_both_standbys = unit
            .status
            .desired_set()
            .is_some_and(|set| set.members.len() == 2);
        unit.status.phase == Phase::Serving && unit.status.claims.len() == 1 && has_both_standbys
    };
    wait_until("all units are replicated", all(is_replicated)).await?;
    let before: BTreeMap<_, _> = world
        .state()
        .units
        .iter()
        .map(|(id, unit)| (id.clone(), unit.status.clone()))
        .collect();

    let cpu_ms = || Result::Ok([control.server.cpu_ms()?, control.etcd.cpu_ms()?]);
    let started = Instant::now();
    let cpu_before = cpu_ms()?;
    // Requests are sent on schedule, so that a stall counts for all that it delays.
    let requests = (0..SAMPLES)
        .zip(before.keys().cycle())
        .map(async |(number, unit)| {
            sleep_until(started + POLL_INTERVAL * number).await;
            let sent_at = Instant::now();
            operator
                .get::<Unit>(&format!("/v1/units/{unit}"))
                .await
                .map(|_| sent_at.elapsed())
        });
    let mut latencies = try_join_all(requests).await?;
    let cpu_after = cpu_ms()?;
    let elapsed_ms = u64::try_from(started.elapsed().as_millis())?;
    let [server_cpu, etcd_cpu] =
        [0, 1].map(|index| (cpu_after[index] - cpu_before[index]) * 1_000 / elapsed_ms);
    latencies.sort_unstable();

    let lost_at = Instant::now();
    world.state().down = victims;
    wait_until(
        "all failovers are decided",
        all(|unit| unit.status.home.as_str() != VICTIM),
    )
    .await?;
    let decided = lost_at.elapsed();
    wait_until(
        "all units serve",
        all(|unit| unit.status.phase == Phase::Serving),
    )
    .await?;
    let units = &world.state().units;
    let (affected, others): (Vec<_>, Vec<_>) = before
        .iter()
        .partition(|(_, old)| old.home.as_str() == VICTIM);
    Ok(json!({
        "server_millicores": server_cpu,
        "etcd_millicores": etcd_cpu,
        "server_peak_mib": control.server.peak_mib()?,
        "etcd_peak_mib": control.etcd.peak_mib()?,
        "api_p99_ms": latencies[latencies.len() * 99 / 100].as_secs_f64() * 1e3,
        "failovers": affected.len(),
        "decided_s": decided.as_secs_f64(),
        "serving_s": lost_at.elapsed().as_secs_f64(),
        "spurious_failovers": others.iter().filter(|(id, old)| units[*id].status.epoch != old.epoch).count(),
    }))
}
