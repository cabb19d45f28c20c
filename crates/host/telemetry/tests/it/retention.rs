//! Tests that a running collector applies its data center's retention, and exports what the retention alerts read.

use serde_json::json;

use crate::fixture::Fixture;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: waits for several scrapes"]
async fn changed_size_limits_take_effect() {
    let fixture = Fixture::new().await;
    let collector = fixture.start(0);
    fixture.wait_for_series(0, "node_load1").await;

    let retention = json!({"metrics_gib": 3, "history_gib": 5, "logs_gib": 8});
    fixture.set_telemetry(0, "retention", &retention);
    for expression in [
        r#"prometheus_tsdb_retention_limit_bytes{job="prometheus"} == 3 * 2^30"#,
        r#"prometheus_tsdb_retention_limit_bytes{job="history"} == 5 * 2^30"#,
        "dujiang_logs_storage_bytes / dujiang_logs_storage_usage_ratio == 8 * 2^30",
        r#"dujiang_telemetry_storage_usage_ratio{process="prometheus"} > 0"#,
        "prometheus_tsdb_size_retentions_total == 0",
    ] {
        fixture.wait_for_series(0, expression).await;
    }

    collector.stop().await;
}
