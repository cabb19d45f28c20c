//! Measures how writes scale with the number of resources, and what one tenant's flood costs the others.

use std::sync::Arc;
use std::time::Duration;

use dujiang_api::operation::{Operation, OperationState};
use dujiang_api::unit::Unit;
use dujiang_client::{Client, Method};
use dujiang_harness::host_model::World;
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::control_plane::{ControlPlane, Result};
use crate::setup::{
    create_hosts, create_unit, put, start_hosts, wait_until, wait_until_replicated,
};

/// With their configurations and secrets, two environments, a project and the tenant, these make 100 resources.
const APPLICATIONS_PER_TENANT: u32 = 32;
const RESOURCES_PER_TENANT: u32 = 100;
/// Two series of this many writes stay within one user's audit quota.
const SAMPLES: u32 = 200;
/// Half of the request rate that one user is allowed.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const UNITS: u32 = 1_000;
const UNITS_PER_BATCH: u32 = 100;
/// Enough for the replicas of [`UNITS`] at the default capacity.
const HOSTS: u32 = 60;
const FLOODING_USERS: u32 = 8;
const CONNECTIONS_PER_USER: u32 = 16;
/// The targets of successive moves of a unit whose home is `a`.
const MOVES: [&str; 6] = ["b", "c", "a", "b", "c", "a"];

fn percentile_ms(mut latencies: Vec<Duration>, percent: usize) -> f64 {
    latencies.sort_unstable();
    latencies[latencies.len() * percent / 100].as_secs_f64() * 1e3
}

async fn timed(request: impl Future<Output = Result<()>>) -> Result<Duration> {
    let sent_at = Instant::now();
    request.await.map(|()| sent_at.elapsed())
}

/// Writes version `version` of an application, or of its configuration or secret.
async fn write(
    client: &Client,
    plural: &str,
    tenant: u32,
    number: u32,
    version: u32,
) -> Result<()> {
    let values = json!({"VERSION": version.to_string()});
    let spec = match plural {
        "configs" => json!({"values": values}),
        "secrets" => json!({"secrets": {"TOKEN": "bench"}}),
        _ => {
            json!({"command": "web", "data_centers": ["a"], "instances": 1, "routes": [{"prefix": "/"}], "cpu_millis": 100,
            "memory_mib": 64, "hostnames": [format!("a{number}.t{tenant}.localhost")], "env": values})
        }
    };

    put(
        client,
        &format!("{plural}/a{number}?scope=t{tenant}/web/dev"),
        spec,
    )
    .await
}

async fn create_tenant(operator: &Client, tenant: u32) -> Result<()> {
    let zone = json!({"approval": false, "flavors": [], "images": [], "retention_hours": 0});
    put(operator, "zones/dev-test", zone).await?;
    put(
        operator,
        &format!("tenants/t{tenant}"),
        json!({"quota": {"cpu": 100}}),
    )
    .await?;
    put(
        operator,
        &format!("projects/web?scope=t{tenant}"),
        json!({}),
    )
    .await?;
    for environment in ["dev", "test"] {
        let path = format!("environments/{environment}?scope=t{tenant}/web");
        put(operator, &path, json!({"zone": "dev-test"})).await?;
    }

    for number in 0..APPLICATIONS_PER_TENANT {
        for plural in ["applications", "configs", "secrets"] {
            write(operator, plural, tenant, number, 0).await?;
        }
    }
    Ok(())
}

/// The median latency of one tenant's writes while further tenants grow the platform from 100 to 10,000 resources.
pub(crate) async fn writes(operator: &Client) -> Result<Value> {
    create_hosts(operator, 0).await?;
    let mut sizes = Vec::new();
    for tenants in [0..1, 1..10, 10..100] {
        let mut size = json!({"resources": tenants.end * RESOURCES_PER_TENANT});
        let newest = tenants.end - 1;
        for tenant in tenants {
            create_tenant(operator, tenant).await?;
        }

        for (name, plural) in [
            ("update_config_ms", "configs"),
            ("update_application_ms", "applications"),
        ] {
            let mut latencies = Vec::new();
            for version in 1..=SAMPLES {
                latencies.push(timed(write(operator, plural, newest, 0, version)).await?);
            }
            size[name] = json!(percentile_ms(latencies, 50));
        }

        let mut latencies = Vec::new();
        for number in (APPLICATIONS_PER_TENANT..).take(15) {
            latencies.push(timed(write(operator, "applications", newest, number, 0)).await?);
        }
        size["create_application_ms"] = json!(percentile_ms(latencies, 50));
        sizes.push(size);
    }

    Ok(sizes.into())
}

/// The seconds for each hundred of 1,000 units.
pub(crate) async fn units(operator: &Client) -> Result<Value> {
    create_hosts(operator, HOSTS).await?;
    let mut batches = Vec::new();
    for batch in 0..UNITS / UNITS_PER_BATCH {
        let started_at = Instant::now();
        for number in batch * UNITS_PER_BATCH..(batch + 1) * UNITS_PER_BATCH {
            create_unit(operator, number).await?;
        }
        batches.push(started_at.elapsed().as_secs_f64());
    }

    Ok(batches.into())
}

async fn tenant_user(
    control: &ControlPlane,
    operator: &Client,
    tenant: u32,
    number: u32,
) -> Result<Client> {
    let path = format!("/v1/users/t{tenant}-{number}");
    let user = json!({"roles": [format!("tenant-admin@t{tenant}")], "service": true});
    operator
        .request(Method::PUT, &path)
        .body(&user)
        .send()
        .await?;

    let token: Value = operator
        .post(&format!("{path}/tokens"), &json!({"ttl_s": 3_600}))
        .await?;
    control.token_client(token["secret"].as_str().ok_or("the token has no secret")?)
}

/// Sends writes, lists, and standards whose rule takes exponential time to parse. It ignores `Retry-After`.
async fn misbehave(client: Client, connection: u32, standard: Arc<Value>) {
    for version in 0..u32::MAX {
        match connection {
            0 => drop(
                put(
                    &client,
                    "tenantstandards/slow?scope=t1&dry_run=true",
                    Value::clone(&standard),
                )
                .await,
            ),
            1..8 => drop(client.get::<Value>("/v1/applications").await),
            _ => drop(write(&client, "configs", 1, connection, version).await),
        }
    }
}

/// The p99 of a tenant's writes, and the median duration of a move.
async fn observe(operator: &Client, tenant: &Client, world: &World) -> Result<Value> {
    // Requests are sent on schedule, so that a stall counts for all that it delays.
    let started_at = Instant::now();
    let writes = (1..=SAMPLES).map(async |version| {
        sleep_until(started_at + SAMPLE_INTERVAL * version).await;
        timed(write(
            tenant,
            "configs",
            0,
            version % APPLICATIONS_PER_TENANT,
            version,
        ))
        .await
    });
    let latencies = try_join_all(writes).await?;

    let mut moves = Vec::new();
    for target in MOVES {
        wait_until_replicated(world).await?;
        moves.push(timed(move_unit(operator, target)).await?);
    }

    Ok(json!({"write_p99_ms": percentile_ms(latencies, 99), "move_ms": percentile_ms(moves, 50)}))
}

async fn move_unit(operator: &Client, target: &str) -> Result<()> {
    let request = json!({"type": "move", "params": {"unit": "u0", "to": target}});
    let operation: Operation = operator.post("/v1/operations", &request).await?;
    let path = format!("/v1/operations/{}", operation.id());

    wait_until("the move has succeeded", async || {
        let current = operator.get::<Operation>(&path).await;
        current.is_ok_and(|operation| operation.status.state == OperationState::Succeeded)
    })
    .await
}

/// The same observations before and during another tenant's flood, and the failovers of a unit that is never moved.
pub(crate) async fn flood(control: &ControlPlane, operator: &Client) -> Result<Value> {
    let names = create_hosts(operator, 3).await?;
    for number in 0..2 {
        create_unit(operator, number).await?;
        create_tenant(operator, number).await?;
    }

    let world = World::default();
    let _hosts = start_hosts(control, operator, &world, &names).await?;
    wait_until_replicated(&world).await?;
    let bystander = tenant_user(control, operator, 0, 0).await?;
    let quiet = observe(operator, &bystander, &world).await?;

    let mut standard = operator.get::<Value>("/v1/standards/app-owner").await?["spec"].take();
    standard["enforcement"] = json!("audit");
    standard["rule"] = json!(format!(
        "package standard\nviolations := {}1{}",
        "[".repeat(40),
        "]".repeat(40)
    ));
    let standard = Arc::new(standard);

    let before: Unit = operator.get("/v1/units/u1").await?;
    let mut flooders = JoinSet::new();
    for user in 0..FLOODING_USERS {
        let client = tenant_user(control, operator, 1, user).await?;
        for connection in 0..CONNECTIONS_PER_USER {
            flooders.spawn(misbehave(client.clone(), connection, Arc::clone(&standard)));
        }
    }

    let flooded = observe(operator, &bystander, &world).await?;
    let after: Unit = operator.get("/v1/units/u1").await?;
    Ok(
        json!({"quiet": quiet, "flooded": flooded, "failovers": after.status.epoch.0 - before.status.epoch.0}),
    )
}
