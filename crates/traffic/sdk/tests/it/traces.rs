//! Tests that trace IDs appear in PostgreSQL's log.

use dujiang_sdk::testing::{Postgres, gateway_client};

use crate::shop::Instance;

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

async fn add(shop: &Instance, behavior: &str, epoch: u64, flags: &str) -> u16 {
    let url = format!("https://{}/v1/items/pen/{behavior}", shop.address);
    let request = gateway_client()
        .post(url)
        .header("dujiang-unit", "unit-1")
        .header("dujiang-epoch", epoch);
    let request = request.header(
        "traceparent",
        format!("00-{TRACE}-b7ad6b7169203331-{flags}"),
    );

    let key = format!("{behavior}-{flags}");
    request
        .header("idempotency-key", key)
        .send()
        .await
        .unwrap()
        .status()
        .as_u16()
}

#[tokio::test]
async fn database_log_includes_sampled_trace_id() {
    let postgres = Postgres::start(env!("CARGO_TARGET_TMPDIR"), "unit-1", false).await;
    let shop = Instance::start(1, &postgres).await;
    assert_eq!(shop.add("pen", "ok", "first").await.0, 201);
    assert_eq!(add(&shop, "swallowing", 1, "01").await, 500);

    // The trace ID must not leak to the session's next request.
    assert_eq!(add(&shop, "ok", 1, "01").await, 201);
    assert_eq!(add(&shop, "swallowing", 1, "00").await, 500);

    // Rejected by the fence.
    assert_eq!(add(&shop, "ok", 2, "01").await, 503);

    let log = postgres.log();
    let about = |state: &str| -> Vec<&str> {
        let entry = log
            .lines()
            .filter_map(|line| line.split_once("] ")?.1.strip_prefix(state));
        entry.filter(|entry| entry.contains("ERROR:  ")).collect()
    };
    let divided = "shop/sdk app@app ERROR:  division by zero";
    assert_eq!(about("22012 "), [&format!("{TRACE} {divided}"), divided]);

    let rejected = "shop/sdk app@app ERROR:  epoch 2 was requested, but the fence is at 1";
    assert_eq!(about("DJ001 "), [format!("{TRACE} {rejected}")]);
}
