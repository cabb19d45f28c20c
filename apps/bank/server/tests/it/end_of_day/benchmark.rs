//! End-of-day benchmark: one million accounts at half of peak transfer load. Run by `make bench-end-of-day`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use jiff::civil::date;
use serde_json::json;

use super::teller::Teller;
use super::{count, cut_off};
use crate::support::gateway::Caller;
use crate::support::{World, amount, fresh_key};

/// Default account count; override with the `ACCOUNTS` environment variable.
const ACCOUNTS: usize = 1_000_000;
const CLIENTS: usize = 32;
/// Duration of the peak throughput measurement.
const PEAK: Duration = Duration::from_secs(10);
const TUNED: [&str; 5] = [
    "ALTER SYSTEM SET fsync = on",
    "ALTER SYSTEM SET shared_buffers = '1GB'",
    "ALTER SYSTEM SET max_wal_size = '8GB'",
    "ALTER SYSTEM SET checkpoint_timeout = '15min'",
    "ALTER SYSTEM SET wal_compression = on",
];

/// Transfer load generator.
struct Load {
    done: Arc<AtomicU64>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

impl Load {
    /// Starts the clients. `pause` is the interval between each client's transfers.
    fn begin(caller: &Caller, accounts: &[String], pause: Option<Duration>) -> Self {
        let done = Arc::new(AtomicU64::new(0));
        let client = |index: usize| {
            let caller = caller.clone();
            let done = Arc::clone(&done);
            let accounts: Vec<String> = accounts
                .iter()
                .skip(index)
                .step_by(CLIENTS)
                .take(500)
                .cloned()
                .collect();

            tokio::spawn(async move {
                let mut ticks = pause.map(tokio::time::interval);
                for at in 0_usize.. {
                    if let Some(ticks) = &mut ticks {
                        ticks.tick().await;
                    }

                    let from = &accounts[at % accounts.len()];
                    let to = &accounts[(at * 7 + 1) % accounts.len()];
                    let body = json!({"to": to, "amount": amount(1)}).to_string();
                    let path = format!("/v1/accounts/{from}/transfers");
                    let response = caller
                        .call("POST", &path, Some(&fresh_key()), Some(body))
                        .await;
                    done.fetch_add(u64::from(response.status == 201), Ordering::Relaxed);
                }
            })
        };

        Self {
            tasks: (0..CLIENTS).map(client).collect(),
            done,
        }
    }

    /// Stops the load and returns transfers per second.
    fn end(self, since: Instant) -> f64 {
        self.tasks.iter().for_each(tokio::task::JoinHandle::abort);
        f64::from(u32::try_from(self.done.load(Ordering::Relaxed)).unwrap())
            / since.elapsed().as_secs_f64()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "bench: make bench-end-of-day"]
async fn million_accounts() {
    let accounts = std::env::var("ACCOUNTS")
        .ok()
        .map_or(ACCOUNTS, |text| text.parse().unwrap());
    let mut world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    for setting in TUNED {
        admin.batch_execute(setting).await.unwrap();
    }
    drop(admin);
    world.units[0].postgres.crash();
    world.units[0].postgres.restart().await;
    let admin = world.units[0].postgres.admin().await;
    let teller = Teller::new(&admin, date(2026, 4, 1)).await;
    let numbers = teller.open_accounts(accounts).await;
    for some in numbers.chunks(20_000) {
        let cash: Vec<_> = some
            .iter()
            .map(|account| (account.as_str(), 1_000_000, 0))
            .collect();
        teller.pay(&cash).await;
    }
    admin.batch_execute("VACUUM ANALYZE").await.unwrap();

    let first = closed_after(&world, date(2026, 4, 1)).await;
    let idle = closed_after(&world, date(2026, 4, 2)).await;
    // Payers and payees are in one branch and product: every fifteenth.
    let same: Vec<String> = numbers.iter().step_by(15).cloned().collect();
    let since = Instant::now();
    let load = Load::begin(&world.gateway.caller(), &same, None);
    tokio::time::sleep(PEAK).await;
    let peak = load.end(since);
    let pause = Duration::from_secs_f64(2.0 * f64::from(u32::try_from(CLIENTS).unwrap()) / peak);
    let since = Instant::now();
    let load = Load::begin(&world.gateway.caller(), &same, Some(pause));
    let loaded = closed_after(&world, date(2026, 4, 3)).await;
    let throughput = load.end(since);
    let closed = "SELECT count(*) FROM deposit_state WHERE until = '2026-04-04'";
    assert_eq!(count(&admin, closed).await, accounts);
    let result = json!({
        "accounts": accounts, "first_day_s": first, "day_alone_s": idle, "transfers_per_s_peak": peak,
        "day_under_load_s": loaded, "transfers_per_s_meanwhile": throughput,
    });
    let mut out = std::io::stdout();
    std::io::Write::write_all(&mut out, format!("{result:#}\n").as_bytes()).unwrap();
}

/// Seconds from the cut-off until the day is closed.
async fn closed_after(world: &World, day: jiff::civil::Date) -> f64 {
    let since = Instant::now();
    cut_off(world, day).await;

    let path = format!(
        "/v1/accounts/{}/business-day",
        super::routing_account(world)
    );
    while world.get(&path).await.body["closed"] != json!(day) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    since.elapsed().as_secs_f64()
}
