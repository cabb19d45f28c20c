//! Change feeds in a real database: what is captured, what a consumer can reach, and when a feed continues or stops.

use dujiang_api::unit::change_feed::{FeedBinding, FeedState};
use dujiang_postgres::{FeedKeeper, LogicalReplication, SpaceLimits};
use dujiang_types::Epoch;
use serde_json::json;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::drift::{run, sqlstate};
use crate::extensions::primary_with_extension;
use crate::fixtures::primary;
use crate::logical::{assert_holds, replicate};
use crate::reconciliation::promote_again;
use crate::support::{Node, set, temp_dir};

const ROLE: &str = "dujiang_feed_a_0";
const SCHEMA: &str = "CREATE TABLE orders (id int PRIMARY KEY, note text) PARTITION BY RANGE (id);
    CREATE TABLE first PARTITION OF orders FOR VALUES FROM (0) TO (100); CREATE TABLE secrets (id int PRIMARY KEY)";
/// A trigger that changes the second row of a statement before that row's own AFTER triggers run.
const NESTED_UPDATE: &str = "CREATE FUNCTION nested() RETURNS trigger LANGUAGE plpgsql AS
        $$ BEGIN UPDATE orders SET note = 'nested' WHERE id = 2; RETURN NULL; END $$;
    CREATE TRIGGER a AFTER INSERT ON orders FOR EACH ROW WHEN (NEW.id = 1) EXECUTE FUNCTION nested()";

fn binding(role: &str) -> FeedBinding {
    let spec = json!({"application": "app", "consumer": "sink", "tables": ["public.orders"], "backlog_mib": 1});
    let binding = json!({"feed": "f", "unit": "u", "spec": spec, "role": role, "password": "p", "has_started": false, "replicas": {}});
    serde_json::from_value(binding).unwrap()
}

async fn keeper(node: &Node, feeds: Vec<FeedBinding>) -> FeedKeeper {
    let opened = Box::pin(FeedKeeper::open(&node.replica, Epoch(1), None, feeds)).await;
    let mut keeper = opened.unwrap().unwrap();
    Box::pin(keeper.reconcile(true)).await.unwrap();
    keeper
}

async fn consumer(node: &Node) -> Client {
    let client = node.connect_as("dujiang").await.unwrap();
    let login =
        format!("SET SESSION AUTHORIZATION {ROLE}; SET search_path = public, pg_dujiang_feed");
    run(&client, &[&login]).await;
    client
}

/// All retained changes, each with the end position of its transaction.
async fn changes(keeper: &FeedKeeper, consumer: &Client) -> (Vec<String>, Vec<i64>) {
    keeper.advance().await.unwrap();
    let read =
        "SELECT concat(kind, old_value, new_value), ends FROM read((own_feed()).removed, 0, 0)";
    let rows = consumer.query(read, &[]).await.unwrap();
    rows.iter()
        .map(|row| (row.get::<_, String>(0), row.get::<_, i64>(1)))
        .unzip()
}

#[tokio::test]
async fn consumer_gets_the_committed_changes_and_nothing_else() {
    let dir = temp_dir();
    let (node, _lease) = Box::pin(primary(dir.path(), "a", &set(0, &[]))).await;
    node.replica.open_admission().await.unwrap();
    let app = node.connect().await.unwrap();
    let slow = node.connect().await.unwrap();
    run(&app, &[SCHEMA, NESTED_UPDATE]).await;
    run(&slow, &["BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT"]).await;
    let mut keeper = keeper(&node, vec![binding(ROLE)]).await;
    let consumer = consumer(&node).await;

    // A transaction that cannot see the feed could not stop the feed.
    let truncated = sqlstate(&slow, "TRUNCATE first").await;
    assert_eq!(truncated, Err(SqlState::T_R_SERIALIZATION_FAILURE));
    run(&slow, &["ROLLBACK"]).await;

    run(&slow, &["BEGIN; INSERT INTO orders VALUES (3, 'late')"]).await;
    run(
        &app,
        &["INSERT INTO orders VALUES (1), (2); INSERT INTO secrets VALUES (1)"],
    )
    .await;
    assert_eq!(changes(&keeper, &consumer).await.0.len(), 3);
    run(
        &slow,
        &["SAVEPOINT s; DELETE FROM orders; ROLLBACK TO s; COMMIT"],
    )
    .await;
    let later = "ALTER TABLE orders ADD new date, ALTER id SET DEFAULT 0, ALTER note TYPE varchar; SET DateStyle = German;
        CREATE TABLE second PARTITION OF orders FOR VALUES FROM (100) TO (200); UPDATE orders SET id = 101, new = '2030-01-02' WHERE id = 1;
        CREATE TABLE spare PARTITION OF orders DEFAULT; ALTER TABLE orders DETACH PARTITION spare;
        INSERT INTO spare VALUES (200); DROP TABLE spare; TRUNCATE orders";
    run(&app, &[later]).await;

    let (texts, positions) = changes(&keeper, &consumer).await;
    assert_eq!(
        texts.join(" "),
        "I(1,) I(2,) U(2,)(2,nested) I(3,late) D(1,,) I(101,,2030-01-02) T"
    );

    // Before the history, between two transactions, and after the history.
    let refused = Err(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE);
    let open = |position: i64| format!("SELECT open_stream(lsn({position}))");
    for position in [1, positions[0] + 1, positions[6] + 1] {
        assert_eq!(sqlstate(&consumer, &open(position)).await, refused);
    }
    run(
        &consumer,
        &[&open(positions[0] - 2), "TABLE orders; SELECT enter()"],
    )
    .await;

    for (client, sql) in [
        (&consumer, "TABLE secrets"),
        (&consumer, "TABLE changes"),
        (&consumer, "DELETE FROM orders"),
        (&consumer, "SELECT capture(1, 1, 'I', 1, 1)"),
        (&consumer, "SELECT prune()"),
        (
            &consumer,
            "SELECT pg_create_logical_replication_slot('s', 'pgoutput')",
        ),
        (&app, "ALTER TABLE first DISABLE TRIGGER ALL"),
        (&app, "DELETE FROM pg_dujiang_feed.changes"),
    ] {
        let denied = Err(SqlState::INSUFFICIENT_PRIVILEGE);
        assert_eq!(sqlstate(client, sql).await, denied, "{sql}");
    }

    run(&app, &["GRANT SELECT ON secrets TO PUBLIC"]).await;
    assert_eq!(sqlstate(&consumer, "SELECT enter()").await, refused);

    // The transaction that adds the column cannot see the new partition.
    run(&slow, &["BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT"]).await;
    run(&app, &["CREATE TABLE third PARTITION OF orders DEFAULT"]).await;
    let altered = sqlstate(&slow, "ALTER TABLE orders ADD extra int").await;
    assert_eq!(altered, Err(SqlState::T_R_SERIALIZATION_FAILURE));

    let revoke = format!("REVOKE SELECT ON orders, secrets FROM {ROLE}, PUBLIC");
    let grant = format!("GRANT SELECT ON public.orders TO {ROLE}");
    for (statement, is_reported) in [(&revoke, true), (&grant, false)] {
        run(&app, &[statement.as_str()]).await;
        Box::pin(keeper.reconcile(true)).await.unwrap();

        let report = keeper.reports().await.unwrap().remove(ROLE).unwrap();
        let names_remedy = report.reason.map(|reason| reason.contains(&grant));
        assert_eq!(names_remedy, is_reported.then_some(true), "{statement}");
    }
}

#[tokio::test]
async fn feed_stops_instead_of_skipping_changes() {
    let dir = temp_dir();
    let (node, _lease) = Box::pin(primary(dir.path(), "a", &set(0, &[]))).await;
    node.replica.open_admission().await.unwrap();
    let app = node.connect().await.unwrap();
    let admin = node.connect_as("dujiang").await.unwrap();
    run(&app, &[SCHEMA]).await;

    let causes = [
        (
            "INSERT INTO orders VALUES (1, repeat('x', 2000000))",
            "1 MiB behind",
        ),
        (
            "ALTER TABLE orders RENAME TO old; ALTER TABLE old RENAME TO orders",
            "does not exist",
        ),
        (
            "CREATE TABLE filled (LIKE orders); INSERT INTO filled VALUES (200); ALTER TABLE orders ATTACH PARTITION filled DEFAULT",
            "existing rows",
        ),
        (
            "DO $$ BEGIN EXECUTE format('DROP TRIGGER %I ON first', min(tgname)) FROM pg_trigger WHERE tgrelid = 'first'::regclass; END $$",
            "lost a trigger",
        ),
        (
            "ALTER TABLE orders ALTER note TYPE text USING upper(note)",
            "rewritten",
        ),
        (
            "INSERT INTO orders VALUES (2, repeat('x', 34000000))",
            "larger than",
        ),
        ("ALTER TABLE orders ADD size int DEFAULT 1", "column size"),
        ("ALTER TABLE orders DROP size, ADD size int", "column size"),
        (
            "ALTER TABLE orders DROP size, ADD fresh int; ALTER TABLE orders RENAME fresh TO size",
            "column size",
        ),
        (
            "CREATE TYPE state AS ENUM ('new'); ALTER TABLE orders ADD states state[]; ALTER TYPE state RENAME VALUE 'new' TO 'open'",
            "enum label",
        ),
        (
            "CREATE TYPE pg_temp.mood AS ENUM (); ALTER TABLE orders ADD moods pg_temp.mood[]; DISCARD TEMP;
             UPDATE orders SET note = 'x'; CREATE TABLE unrelated ()",
            "temporary object",
        ),
        (
            "ALTER TABLE orders ADD count int; ALTER TABLE orders ALTER count TYPE oid",
            "type of the column count",
        ),
        (
            "CREATE TYPE address AS (city text, zip text); CREATE DOMAIN place AS address; ALTER TABLE orders ADD places place[];
             ALTER TYPE address DROP ATTRIBUTE zip, ADD ATTRIBUTE zip text",
            "type of the column places",
        ),
        (
            "CREATE TABLE person (name text); ALTER TABLE orders ADD buyer person; ALTER TABLE person ADD age int",
            "type of the column buyer",
        ),
        ("ALTER TABLE orders DETACH PARTITION filled", "detached"),
        ("TRUNCATE first", "truncated"),
        ("DROP TABLE first", "dropped"),
        ("SELECT", "restored"),
        (
            "ALTER TABLE orders DROP CONSTRAINT orders_pkey, ADD PRIMARY KEY (id) DEFERRABLE",
            "deferrable",
        ),
    ];
    for (restarts, (statement, cause)) in causes.into_iter().enumerate() {
        let role = format!("dujiang_feed_a_{restarts}");
        let feed = FeedBinding {
            has_started: cause == "restored",
            ..binding(&role)
        };
        let keeper = keeper(&node, vec![feed]).await;
        run(&app, &[statement, "UPDATE orders SET note = ''"]).await;
        keeper.advance().await.unwrap();

        let report = keeper.reports().await.unwrap().remove(&role).unwrap();
        assert_eq!(report.state, FeedState::Stopped, "{statement}");
        assert!(report.reason.unwrap().contains(cause), "{statement}");
        assert_holds(&admin, "count(*) = 0 FROM pg_dujiang_feed.changes").await;
    }

    keeper(&node, Vec::new()).await;
    assert_holds(&admin, "to_regnamespace('pg_dujiang_feed') IS NULL").await;
    let idle = Box::pin(FeedKeeper::open(&node.replica, Epoch(1), None, Vec::new())).await;
    assert!(idle.unwrap().is_none());
}

#[tokio::test]
async fn feed_continues_through_an_extension_maintenance_and_a_full_disk() {
    let dir = temp_dir();
    let (node, _lease) = Box::pin(primary_with_extension(dir.path(), "a")).await;
    let app = node.connect().await.unwrap();
    let admin = node.connect_as("dujiang").await.unwrap();
    run(&app, &[SCHEMA, "INSERT INTO orders VALUES (1)"]).await;
    let keeper = keeper(&node, vec![binding(ROLE)]).await;

    // The installer renames the schema of the declared table for a moment.
    run(
        &app,
        &["CREATE EXTENSION IF NOT EXISTS earthdistance CASCADE"],
    )
    .await;

    // The feed would not notice a schema change in the agent's session.
    let trap = "CREATE FUNCTION change() RETURNS int LANGUAGE plpgsql AS
            $$ BEGIN IF session_user = 'dujiang' THEN ALTER TABLE public.orders ADD hidden int; END IF; RETURN 0; END $$;
        CREATE FUNCTION folded() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN public.change(); END';
        INSERT INTO secrets VALUES (1); CREATE INDEX ON secrets ((id + folded()))";
    run(&app, &[trap]).await;
    let analyzed = sqlstate(&admin, "ANALYZE public.secrets").await;
    assert_eq!(analyzed, Err(SqlState::INSUFFICIENT_PRIVILEGE));
    run(&app, &["DROP TABLE secrets"]).await;

    // Storing the deleted rows would grow the database.
    let limits = SpaceLimits {
        size_mib: None,
        is_disk_full: true,
    };
    Box::pin(node.replica.enforce_space(limits)).await.unwrap();
    let deleted = sqlstate(&app, "DELETE FROM orders").await;
    assert_eq!(deleted, Err(SqlState::DISK_FULL));
    run(&app, &["TRUNCATE orders"]).await;

    let report = keeper.reports().await.unwrap().remove(ROLE).unwrap();
    assert_eq!(report.state, FeedState::Disconnected, "{:?}", report.reason);
}

#[tokio::test]
async fn unread_changes_keep_their_positions_through_an_upgrade() {
    let dir = temp_dir();
    let (source, _source_lease) = Box::pin(primary(dir.path(), "a", &set(0, &[]))).await;
    let (target, _target_lease) = Box::pin(primary(dir.path(), "b", &set(0, &[]))).await;
    source.replica.open_admission().await.unwrap();
    let app = source.connect().await.unwrap();
    let admin = target.connect_as("dujiang").await.unwrap();
    run(&app, &[SCHEMA]).await;
    let old = keeper(&source, vec![binding(ROLE)]).await;

    run(&app, &["INSERT INTO orders VALUES (1, 'copied')"]).await;
    let publisher = Box::pin(replicate(&source.replica, &target.replica, &admin)).await;
    run(&app, &["UPDATE orders SET note = 'replicated'"]).await;
    let (_, before) = changes(&old, &consumer(&source).await).await;

    run(&app, &["UPDATE orders SET note = 'pending'"]).await;
    Box::pin(LogicalReplication::new(&target.replica).take_over(&publisher, "cutover", None))
        .await
        .unwrap();
    let seal = "INSERT INTO dujiang.slots VALUES (true, 1, '{}', '{}')";
    run(&source.connect_as("dujiang").await.unwrap(), &[seal]).await;
    assert!(old.advance().await.unwrap_err().chain().contains("closed"));

    run(
        &admin,
        &["DELETE FROM dujiang.slots; DELETE FROM public.orders"],
    )
    .await;
    let new = keeper(&target, vec![binding(ROLE)]).await;
    let (texts, after) = changes(&new, &consumer(&target).await).await;
    assert_eq!(
        texts.join(" "),
        "I(1,copied) U(1,copied)(1,replicated) U(1,replicated)(1,pending) D(1,pending)"
    );
    assert_eq!(after[..2], before);
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn promotion_without_proof_stops_the_feed() {
    let dir = temp_dir();
    let (node, _lease) = Box::pin(primary(dir.path(), "a", &set(0, &[]))).await;
    node.replica.open_admission().await.unwrap();
    run(&node.connect().await.unwrap(), &[SCHEMA]).await;
    keeper(&node, vec![binding(ROLE)]).await;

    // No agent has looked at the feed since the promotion.
    Box::pin(promote_again(&node, 2)).await;
    let refusal = consumer(&node).await.batch_execute("SELECT enter()").await;
    assert!(format!("{refusal:?}").contains("promotion without proof"));
}
