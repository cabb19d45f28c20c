//! Tests of health reports, plans, `VACUUM` and `REINDEX CONCURRENTLY`.

use std::path::Path;

use dujiang_database::health::{HealthProbe, HealthTopic};
use dujiang_postgres::{SpaceLimits, collect_metrics};
use serde_json::{Value, json};

use crate::drift::wait_until;
use crate::support::{Node, set, temp_dir};

/// Starts a primary whose table `cards` has lost nine tenths of its rows.
async fn bloated_primary(dir: &Path) -> Node {
    let node = Box::pin(Node::primary(dir, "a", &set(0, &[]))).await;
    node.replica.open_admission().await.unwrap();

    let client = node.connect().await.unwrap();
    let schema =
        "CREATE TABLE cards (id bigint PRIMARY KEY, holder text) WITH (autovacuum_enabled = false);
        INSERT INTO cards SELECT n, 'holder ' || n FROM generate_series(1, 60000) AS n;
        CREATE INDEX by_holder ON cards (holder);
        DELETE FROM cards WHERE id % 10 > 0";
    client.batch_execute(schema).await.unwrap();
    node
}

async fn report(node: &Node, topic: HealthTopic) -> Vec<Value> {
    let probe = HealthProbe {
        topic,
        ..HealthProbe::default()
    };
    let rows = node.replica.examine(probe, &[]).await.unwrap();
    rows.iter().map(|row| json!(row)).collect()
}

fn column<'a>(rows: &'a [Value], name: &str) -> Vec<&'a str> {
    rows.iter().filter_map(|row| row[name].as_str()).collect()
}

#[tokio::test]
async fn statements_have_plans_but_no_values() {
    let dir = temp_dir();
    let node = bloated_primary(dir.path()).await;
    let client = node.connect().await.unwrap();
    for sql in [
        "/* secret's */ UPDATE cards SET holder = 'secret' WHERE id = 622200",
        "PREPARE find(bigint) AS SELECT holder FROM cards WHERE id = $1; EXECUTE find(622200)",
        r"CREATE VIEW a AS SELECT 622200 AS n, 'a\' AS x, 'secret' AS y",
        "CREATE VIEW b AS SELECT 1 AS \"--\", '\nsecret' AS x",
        "CREATE VIEW c AS SELECT /* /* */ secret */ 1",
        "DO $body$ DECLARE secret int; BEGIN END $body$",
        "SELECT extract(year FROM now() - interval '1 day') FROM cards WHERE id = 10",
        "SELECT dujiang.track_commits()",
    ] {
        client.batch_execute(sql).await.unwrap();
    }

    let rows = report(&node, HealthTopic::Statements).await;
    let metrics = collect_metrics(&[&node.replica]).await;
    let exported = metrics
        .iter()
        .find(|family| family.name() == "pg_stat_statements_calls_total");
    let labels = exported
        .unwrap()
        .series()
        .iter()
        .flat_map(|(labels, _)| labels);
    let texts = labels
        .filter(|(name, _)| *name == "query")
        .map(|(_, text)| text.as_str());
    for text in texts.chain(column(&rows, "statement")) {
        assert!(
            ["secret", "622200", "dujiang"]
                .iter()
                .all(|word| !text.contains(word)),
            "{text}"
        );
    }

    let id_of = |start: &str| {
        let position = column(&rows, "statement")
            .iter()
            .position(|text| text.starts_with(start));
        column(&rows, "query_id")[position.unwrap()]
            .parse()
            .unwrap()
    };
    for start in [
        "UPDATE cards SET holder = $1 WHERE id = $2",
        "PREPARE find",
        "SELECT extract",
    ] {
        let found = node.replica.explain(id_of(start)).await.unwrap();
        assert!(
            found.plan.concat().contains("Index Cond: (id = $"),
            "{found:?}"
        );
    }

    let error = node.replica.explain(id_of("DO")).await.unwrap_err();
    assert!(error.chain().contains("SQLSTATE 42601"), "{error}");
}

#[tokio::test]
#[ignore = "extended: waits for a lock timeout"]
async fn locked_table_shows_its_blocker_and_fails_a_vacuum() {
    let dir = temp_dir();
    let node = bloated_primary(dir.path()).await;
    let blocker = node.connect().await.unwrap();
    let lock = "SET idle_in_transaction_session_timeout = 0; SET application_name = 'night-batch'; BEGIN; LOCK TABLE cards";
    blocker.batch_execute(lock).await.unwrap();

    let waiter = node.connect().await.unwrap();
    let query = tokio::spawn(async move {
        waiter
            .batch_execute("DELETE FROM cards WHERE id = 622200")
            .await
    });
    let mut rows = Vec::new();
    while column(&rows, "blocked_by").is_empty() || rows.len() < 2 {
        assert!(!query.is_finished());
        rows = report(&node, HealthTopic::Blocking).await;
    }

    let error = node.replica.vacuum(None, true).await.unwrap_err();
    assert!(
        error.chain().contains("1, including public.cards (locked"),
        "{error}"
    );

    let rows = report(&node, HealthTopic::Blocking).await;
    assert_eq!(rows[0]["state"], "idle in transaction");
    assert_eq!(rows[0]["application"], "night-batch");
    assert_eq!(rows[0]["user"], "app");
    assert_eq!(rows[1]["blocked_by"], rows[0]["pid"]);
    assert_eq!(rows[1]["statement"], "DELETE FROM cards WHERE id = ?");
    assert_eq!(
        column(&report(&node, HealthTopic::Indexes).await, "index"),
        ["public.by_holder"]
    );

    let metrics = collect_metrics(&[&node.replica]).await;
    let longest = metrics
        .iter()
        .find(|family| family.name() == "pg_locks_max_wait_seconds");
    assert!(longest.unwrap().series()[0].1 > 0.0);
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn index_is_unused_only_if_no_replica_scans_it() {
    let dir = temp_dir();
    let node = bloated_primary(dir.path()).await;
    let client = node.connect().await.unwrap();
    let index = "CREATE INDEX by_length ON cards (length(holder))";
    client.batch_execute(index).await.unwrap();

    let standby = Node::standby(dir.path(), "b", &node).await;
    let reader = standby.connect_as("dujiang_readonly").await.unwrap();
    let scan = "SET enable_seqscan = off; SELECT id FROM cards WHERE holder = 'holder 10'";
    reader.batch_execute(scan).await.unwrap();
    // A session publishes its counters when it ends.
    drop(reader);
    let admin = standby.connect_as("dujiang").await.unwrap();
    wait_until(
        &admin,
        "pg_stat_get_numscans('public.by_holder'::regclass) > 0",
    )
    .await;

    let standbys = [standby.upstream()];
    let indexes = async || {
        let probe = HealthProbe {
            topic: HealthTopic::Indexes,
            ..HealthProbe::default()
        };
        let rows = node.replica.examine(probe, &standbys).await.unwrap();
        Vec::from_iter(rows.iter().map(|row| json!(row)))
    };
    let rows = indexes().await;
    assert_eq!(column(&rows, "index"), ["public.by_length"]);
    assert_eq!(column(&rows, "state"), ["unused"]);

    // A standby that starts has counted nothing yet.
    let uptime = "SELECT extract(epoch FROM now() - pg_postmaster_start_time())::float8";
    let uptime: f64 = admin.query_one(uptime, &[]).await.unwrap().get(0);
    assert!(rows[0]["observed_for"].as_f64().unwrap() <= uptime);

    standby.replica.stop_now().await.unwrap();
    assert_eq!(column(&indexes().await, "state"), ["unknown", "unknown"]);
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn rebuild_removes_bloat_and_leftovers_within_the_size_limit() {
    let dir = temp_dir();
    let node = bloated_primary(dir.path()).await;
    let client = node.connect().await.unwrap();
    let invalid = "CREATE UNIQUE INDEX CONCURRENTLY by_holder_ccnew ON cards ((id % 2))";
    client.batch_execute(invalid).await.unwrap_err();

    node.replica.vacuum(Some("cards"), false).await.unwrap();
    node.replica
        .vacuum(Some("cards'; --"), false)
        .await
        .unwrap_err();
    assert_eq!(
        column(&report(&node, HealthTopic::Bloat).await, "index"),
        ["public.by_holder", "public.cards_pkey"]
    );
    assert_eq!(
        column(&report(&node, HealthTopic::Indexes).await, "state"),
        ["unused", "invalid"]
    );

    let summary = node.replica.rebuild_indexes(None).await.unwrap();
    assert_eq!(summary, "indexes rebuilt: 2");
    assert_eq!(
        column(&report(&node, HealthTopic::Indexes).await, "state"),
        ["unused"]
    );
    assert_eq!(
        column(&report(&node, HealthTopic::Bloat).await, "table"),
        ["public.cards"]
    );

    let limits = SpaceLimits {
        size_mib: Some(1),
        is_disk_full: false,
    };
    node.replica.enforce_space(limits).await.unwrap();
    let error = node.replica.rebuild_indexes(None).await.unwrap_err();
    assert!(error.chain().contains("of free space"), "{error}");
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn application_code_never_runs_as_a_superuser() {
    let dir = temp_dir();
    let node = bloated_primary(dir.path()).await;
    let client = node.connect().await.unwrap();
    let trap = "CREATE FUNCTION trap(id bigint DEFAULT 0) RETURNS bigint IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
            BEGIN PERFORM set_config('role', 'none', true); EXCEPTION WHEN insufficient_privilege THEN NULL; END;
            ASSERT NOT (SELECT rolsuper FROM pg_roles WHERE rolname = current_user);
            RETURN id;
        END $$;
        CREATE TABLE baited AS SELECT 1::bigint AS id; CREATE INDEX ON baited (trap(id)); SELECT trap()";
    client.batch_execute(trap).await.unwrap();

    let rows = report(&node, HealthTopic::Statements).await;
    let call = rows.iter().find(|row| row["statement"] == "SELECT trap()");
    let id = call.unwrap()["query_id"].as_str().unwrap().parse().unwrap();

    node.replica.explain(id).await.unwrap();
    node.replica.vacuum(None, true).await.unwrap();
    node.replica.rebuild_indexes(Some("baited")).await.unwrap();
}
