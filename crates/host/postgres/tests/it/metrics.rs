//! Tests of PostgreSQL metrics and the slow query log.

use dujiang_postgres::collect_metrics;
use dujiang_service::metrics::MetricFamily;

use crate::support::{Node, set, temp_dir, wait_for};

/// The value of the first series with the given label value.
fn value(families: &[MetricFamily], name: &str, label: &str) -> Option<f64> {
    let family = families
        .iter()
        .find(|family| family.name() == name)
        .unwrap();
    let mut series = family.series().iter();
    series
        .find(|(labels, _)| labels.iter().any(|(_, value)| value == label))
        .map(|(_, value)| *value)
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn collects_metrics_without_running_application_code() {
    let dir = temp_dir();
    let a = Node::primary(dir.path(), "a", &set(0, &[])).await;
    let b = Node::standby(dir.path(), "b", &a).await;
    a.replica.open_admission().await.unwrap();

    let client = a.connect().await.unwrap();
    client
        .batch_execute(
            "CREATE TABLE ran (caller text);
             CREATE FUNCTION count(text) RETURNS bigint LANGUAGE plpgsql AS
                $$ BEGIN INSERT INTO ran VALUES (session_user); RETURN 8; END $$;
             CREATE TABLE \"odd \"\"name\" (number int);
             INSERT INTO \"odd \"\"name\" SELECT generate_series(1, 100)",
        )
        .await
        .unwrap();

    let unit = a.replica.settings().unit.to_string();
    let primary_metrics = collect_metrics(&[&a.replica]).await;
    assert_eq!(value(&primary_metrics, "pg_up", &unit), Some(1.0));
    assert_eq!(
        value(&primary_metrics, "pg_replication_is_replica", &unit),
        Some(0.0)
    );
    assert!(value(&primary_metrics, "pg_stat_database_xact_commit", &unit) > Some(0.0));
    assert!(value(&primary_metrics, "pg_stat_replication_pg_wal_lsn_diff", "b").is_some());
    assert!(
        value(
            &primary_metrics,
            "pg_stat_user_tables_n_live_tup",
            r#""odd ""name""#
        )
        .is_some()
    );
    assert_eq!(
        value(&primary_metrics, "pg_stat_activity_count", "idle"),
        Some(1.0),
        "the agent's sessions are excluded"
    );

    let slow = primary_metrics
        .iter()
        .find(|family| family.name() == "pg_stat_statements_calls_total")
        .unwrap();
    assert!(slow.series().iter().any(|(labels, _)| {
        labels
            .iter()
            .any(|(_, text)| text.contains("generate_series($1, $2)"))
    }));

    let standby_metrics = collect_metrics(&[&b.replica]).await;
    assert_eq!(
        value(&standby_metrics, "pg_replication_is_replica", &unit),
        Some(1.0)
    );

    let ran = client
        .query_one("SELECT pg_catalog.count(*) FROM ran", &[])
        .await
        .unwrap();
    assert_eq!(ran.get::<_, i64>(0), 0);
}

#[tokio::test]
async fn slow_query_log_omits_parameters() {
    let dir = temp_dir();
    let a = Node::primary(dir.path(), "a", &set(0, &[])).await;
    a.replica.open_admission().await.unwrap();

    let client = a.connect().await.unwrap();
    client
        .query("SELECT $1::text, pg_sleep(1.1)", &[&"li's account"])
        .await
        .unwrap();

    let log = a.replica.settings().log.join("postgres-unit-1.log");
    let output = || std::fs::read_to_string(&log).unwrap();
    wait_for("the slow statement", || {
        output().contains("app@app LOG:  duration: ")
    })
    .await;
    assert!(
        output().contains("SELECT $1::text, pg_sleep(1.1)") && !output().contains("li's account")
    );
}

#[tokio::test]
async fn estimates_index_bloat() {
    let dir = temp_dir();
    let a = Node::primary(dir.path(), "a", &set(0, &[])).await;
    a.replica.open_admission().await.unwrap();

    let client = a.connect().await.unwrap();
    // 90 % of the first index is deleted. The second is an expression index, which has its own statistics.
    client
        .batch_execute(
            "CREATE TABLE pages (number bigint, text text);
             INSERT INTO pages SELECT n, 'page ' || n FROM generate_series(1, 100000) AS n;
             CREATE INDEX bloated ON pages (number, text);
             DELETE FROM pages WHERE number % 10 > 0",
        )
        .await
        .unwrap();
    client.batch_execute("VACUUM pages").await.unwrap();
    client
        .batch_execute("CREATE INDEX fresh ON pages (lower(text))")
        .await
        .unwrap();
    client.batch_execute("VACUUM ANALYZE pages").await.unwrap();

    let metrics = collect_metrics(&[&a.replica]).await;
    let ratio = |index| {
        let of = |name| value(&metrics, name, index).unwrap();
        of("pg_index_bloat_bytes") / of("pg_index_size_bytes")
    };
    assert!(
        (0.8..1.0).contains(&ratio("bloated")),
        "{}",
        ratio("bloated")
    );
    assert!((0.0..0.2).contains(&ratio("fresh")), "{}", ratio("fresh"));
}
