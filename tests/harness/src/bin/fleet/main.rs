//! Measures the real control plane on etcd with simulated hosts, and as many units with three replicas each.
//!
//! Usage: `fleet DUJIANG HOSTS`, or `fleet DUJIANG writes|units|flood` for admission. Prints JSON.

mod admission;
mod control_plane;
mod setup;

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::status::Status;
use dujiang_api::unit::{Phase, Unit};
use dujiang_client::Client;
use dujiang_harness::host_model::World;
use dujiang_types::HostId;
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};

use crate::control_plane::{ControlPlane, POLL_INTERVAL, Result};
use crate::setup::{create_hosts, create_unit, start_hosts, wait_until, wait_until_replicated};

/// The data center that is lost.
const VICTIM: &str = "a";
/// API requests in the steady state, one every [`POLL_INTERVAL`].
const SAMPLES: u32 = 1_000;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let [_, dujiang, scenario] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: fleet DUJIANG HOSTS|writes|units|flood".into());
    };

    let control = ControlPlane::start(dujiang.as_ref())?;
    let operator = control.client("operator/bench")?;
    let has_leader = async || {
        operator
            .get::<Status>("/v1/status")
            .await
            .is_ok_and(|status| !status.leader.is_empty())
    };
    wait_until("the control server leads", has_leader).await?;

    let result = match scenario.as_str() {
        "writes" => admission::writes(&operator).await?,
        "units" => admission::units(&operator).await?,
        "flood" => admission::flood(&control, &operator).await?,
        hosts => lose_data_center(&control, &operator, hosts.parse()?).await?,
    };
    Ok(serde_json::to_writer(std::io::stdout(), &result)?)
}

async fn lose_data_center(control: &ControlPlane, operator: &Client, count: u32) -> Result<Value> {
    let names = create_hosts(operator, count).await?;
    for number in 0..count {
        create_unit(operator, number).await?;
    }

    let world = World::default();
    let _hosts = start_hosts(control, operator, &world, &names).await?;

    let victims = names
        .into_iter()
        .filter(|(_, dc)| dc.as_str() == VICTIM)
        .map(|(name, _)| name);
    measure(control, operator, &world, victims.collect()).await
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
    wait_until_replicated(world).await?;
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
