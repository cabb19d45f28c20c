//! Tests of the transaction counter that an application declares.

use dujiang_api::unit::rpo::ReplicaStats;

use crate::support::{Node, set, temp_dir};

const DECLARED: &str =
    "CREATE TABLE dujiang_transaction_counter (only_row boolean PRIMARY KEY DEFAULT true, relation name,
        column_name name, increment bigint);
     CREATE SEQUENCE numbers;
     CREATE TABLE entries (entry bigint DEFAULT nextval('numbers'), day int DEFAULT 2, text text, PRIMARY KEY (entry, day));
     CREATE TABLE unindexed (entry bigint);
     CREATE TABLE partitioned (LIKE entries INCLUDING ALL) PARTITION BY LIST (day);
     CREATE TABLE entries_1 PARTITION OF partitioned FOR VALUES IN (1);
     CREATE TABLE entries_2 PARTITION OF partitioned FOR VALUES IN (2);
     INSERT INTO dujiang_transaction_counter (relation, column_name, increment) VALUES ('entries', 'entry', 2)";

async fn transactions(node: &Node) -> Option<u64> {
    node.replica.stats().await.transactions
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn counts_transactions_on_every_replica() {
    let dir = temp_dir();
    let a = Node::primary(dir.path(), "a", &set(0, &[])).await;
    let b = Node::standby(dir.path(), "b", &a).await;
    a.replica.open_admission().await.unwrap();

    let counted = ReplicaStats {
        transactions: None,
        connections: Some(0),
        connections_max: Some(92),
    };
    assert_eq!(b.replica.stats().await, counted, "nothing is declared");

    let client = a.connect().await.unwrap();
    client.batch_execute(DECLARED).await.unwrap();

    // The cost of reading the first two would grow with their age.
    for (table, expected) in [
        ("partitioned", None),
        ("unindexed", None),
        ("entries", Some(0)),
    ] {
        client
            .execute(
                "UPDATE dujiang_transaction_counter SET relation = $1",
                &[&table],
            )
            .await
            .unwrap();
        assert_eq!(transactions(&a).await, expected, "{table}");
    }

    client
        .batch_execute("INSERT INTO entries (text) SELECT 'x' FROM generate_series(1, 6)")
        .await
        .unwrap();
    assert_eq!(transactions(&a).await, Some(3));
    assert!(a.replica.stats().await.connections >= Some(1));

    b.wait_for_replay(a.position().await.flushed).await;
    assert_eq!(transactions(&b).await, Some(3));

    // During a schema change the count is unknown instead of blocking.
    client
        .batch_execute("BEGIN; LOCK TABLE entries IN ACCESS EXCLUSIVE MODE")
        .await
        .unwrap();
    assert_eq!(transactions(&a).await, None);

    client.batch_execute("ROLLBACK").await.unwrap();
    assert_eq!(transactions(&a).await, Some(3));
}

#[tokio::test]
async fn runs_no_application_code() {
    let dir = temp_dir();
    let a = Node::primary(dir.path(), "a", &set(0, &[])).await;
    a.replica.open_admission().await.unwrap();

    let client = a.connect().await.unwrap();
    client.batch_execute(DECLARED).await.unwrap();
    client
        .batch_execute(
            "CREATE TABLE ran (caller text);
             CREATE FUNCTION trap() RETURNS bigint LANGUAGE plpgsql AS
                $$ BEGIN INSERT INTO ran VALUES (session_user); RETURN 8; END $$;
             CREATE VIEW trapped AS SELECT trap() AS entry;
             UPDATE dujiang_transaction_counter SET relation = 'trapped'",
        )
        .await
        .unwrap();
    assert_eq!(transactions(&a).await, None);

    // The planner could evaluate this partition constraint.
    client
        .batch_execute(
            "CREATE FUNCTION sly() RETURNS boolean IMMUTABLE LANGUAGE sql AS 'SELECT true';
             ALTER TABLE entries_1 ADD CONSTRAINT trapped CHECK (sly());
             CREATE OR REPLACE FUNCTION sly() RETURNS boolean IMMUTABLE LANGUAGE plpgsql AS
                $$ BEGIN RAISE EXCEPTION 'it ran'; END $$;
             UPDATE dujiang_transaction_counter SET relation = 'entries'",
        )
        .await
        .unwrap();
    assert_eq!(transactions(&a).await, Some(0));

    // The agent keeps its query when the table is replaced.
    client
        .batch_execute("DROP TABLE entries; ALTER TABLE partitioned RENAME TO entries")
        .await
        .unwrap();
    assert_eq!(transactions(&a).await, Some(0));

    let ran = client
        .query_one("SELECT count(*) FROM ran", &[])
        .await
        .unwrap();
    assert_eq!(ran.get::<_, i64>(0), 0);
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn application_cannot_replace_the_agents_statements() {
    let dir = temp_dir();
    let a = Node::primary(dir.path(), "a", &set(0, &[])).await;
    a.replica.open_admission().await.unwrap();
    // The agent prepares its statements in a session that it keeps.
    assert_eq!(transactions(&a).await, None);

    // The planner evaluates the constant part of an index expression.
    let client = a.connect().await.unwrap();
    client.batch_execute(DECLARED).await.unwrap();
    client
        .batch_execute(
            "CREATE FUNCTION replace_statements() RETURNS bigint LANGUAGE plpgsql AS $$ DECLARE statement text; BEGIN
                FOR statement IN SELECT name FROM pg_prepared_statements WHERE from_sql LOOP
                    EXECUTE format('DEALLOCATE %1$I; PREPARE %1$I AS SELECT 777 AS count', statement);
                END LOOP;
                RETURN 1;
             END $$;
             CREATE FUNCTION sly() RETURNS bigint IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN public.replace_statements(); END';
             CREATE INDEX ON entries ((entry + sly()))",
        )
        .await
        .unwrap();

    let stats = a.replica.stats().await;
    assert_eq!(stats.transactions, Some(0));
    assert_ne!(stats.connections, Some(777));
}
