//! A database at its size limit can be read and emptied, but not grown.

use std::path::Path;
use std::pin::pin;

use dujiang_postgres::{ROLE_AGENT, SpaceLimits, SpaceStatus};
use tokio::time::Instant;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::fixtures::{Renewal, primary};
use crate::support::{Node, TIMEOUT, set, temp_dir};

const SCHEMA: &str = "
    CREATE TABLE big (filler text); ALTER TABLE big ALTER filler SET STORAGE EXTERNAL;
    CREATE TABLE small (n int) PARTITION BY RANGE (n); CREATE TABLE part PARTITION OF small DEFAULT;
    CREATE TABLE unused (); INSERT INTO small VALUES (1), (2)";
/// SQL that writes 4 MB into the table `big`.
const FILL: &str = "INSERT INTO big SELECT repeat('x', 1000000) FROM generate_series(1, 4)";

struct Database {
    node: Node,
    /// The application's session.
    client: Client,
    /// A size limit that is 1 to 2 MiB above the initial size.
    limits: SpaceLimits,
    _lease: Renewal,
}

fn limit(size_mib: u32) -> SpaceLimits {
    SpaceLimits {
        size_mib: Some(size_mib),
        is_disk_full: false,
    }
}

impl Database {
    async fn new(dir: &Path) -> Self {
        let (node, lease) = primary(dir, "a", &set(0, &[])).await;
        node.replica.set_sync(&set(0, &[])).await.unwrap();
        node.replica.open_admission().await.unwrap();
        let client = node.connect().await.unwrap();
        client.batch_execute(SCHEMA).await.unwrap();

        let status = node.replica.enforce_space(limit(1000)).await.unwrap();
        let used_mib = u32::try_from(status.used_bytes.unwrap() >> 20).unwrap();
        Self {
            node,
            client,
            limits: limit(used_mib + 2),
            _lease: lease,
        }
    }

    async fn check(&self) -> SpaceStatus {
        self.node.replica.enforce_space(self.limits).await.unwrap()
    }

    /// Repeats the check, as the agent does, until `is_done`.
    async fn check_until(&self, what: &str, is_done: impl AsyncFn(SpaceStatus) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !is_done(self.check().await).await {
            assert!(Instant::now() < deadline, "timed out waiting for {what}");
        }
    }

    /// Repeats the size check until all test tables have their triggers. One check adds triggers only for a limited
    /// time, which may not suffice on a busy machine.
    async fn check_until_tables_are_restricted(&self) {
        let unrestricted = "pg_class WHERE relname IN ('big', 'small', 'part')
            AND oid NOT IN (SELECT tgrelid FROM pg_trigger WHERE tgname = 'dujiang_refuse_growth')";
        self.check_until("the triggers", async |_| {
            self.count(unrestricted).await == 0
        })
        .await;
    }

    async fn check_until_autovacuum_is(&self, value: &str) {
        let setting = format!("pg_settings WHERE name = 'autovacuum' AND setting = '{value}'");
        Box::pin(self.check_until("the reload", async |_| self.count(&setting).await == 1)).await;
    }

    async fn run(&self, sql: &str) {
        self.client.batch_execute(sql).await.unwrap();
    }

    async fn assert_refuses(&self, sql: &str, expected: &str) {
        let error = self.client.batch_execute(sql).await.expect_err(sql);
        let error = error.as_db_error().unwrap();
        assert_eq!(error.code(), &SqlState::DISK_FULL, "{sql}: {error}");
        assert!(error.message().contains(expected), "{sql}: {error}");
    }

    async fn count(&self, rows: &str) -> i64 {
        let admin = self.node.connect_as(ROLE_AGENT).await.unwrap();
        let sql = format!("SELECT count(*) FROM {rows}");
        admin.query_one(&sql, &[]).await.unwrap().get(0)
    }
}

#[tokio::test]
async fn full_database_can_be_read_and_emptied() {
    let dir = temp_dir();
    let database = Box::pin(Database::new(dir.path())).await;
    assert!(!database.check().await.is_limit_reached());

    database.run(FILL).await;
    assert!(database.check().await.is_limit_reached());
    Box::pin(database.check_until_tables_are_restricted()).await;
    for sql in [
        FILL,
        "INSERT INTO small VALUES (3)",
        "UPDATE part SET n = 3",
        "SET default_transaction_read_only = off; INSERT INTO part VALUES (3)",
        "CREATE TABLE copy AS TABLE big",
        "CREATE TEMPORARY TABLE scratch (n int)",
        "CREATE INDEX ON small (n)",
        "ALTER TABLE big DISABLE TRIGGER ALL",
        "DROP TRIGGER dujiang_refuse_growth ON big",
    ] {
        database
            .assert_refuses(sql, "free space with TRUNCATE")
            .await;
    }

    // The driver closes its connection if a `COPY` fails before the server has read any data.
    let loader = database.node.connect().await.unwrap();
    let copy = loader.copy_in::<_, &[u8]>("COPY small FROM STDIN");
    let error = pin!(copy.await.unwrap()).finish().await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::DISK_FULL));

    // The platform neither fails its probe, nor takes the restriction for tampering.
    let replica = &database.node.replica;
    replica.write_probe().await.unwrap();
    replica.enforce_configuration().await.unwrap();
    assert_eq!(replica.drift(), []);

    for sql in [
        "TABLE big",
        "DELETE FROM small WHERE n = 1",
        "VACUUM small",
        "DROP TABLE unused",
        "TRUNCATE big",
    ] {
        database.run(sql).await;
    }
    assert_eq!(database.check().await.restriction(), None);
    database
        .run("INSERT INTO small VALUES (3); CREATE TABLE later ()")
        .await;

    let remains = "pg_proc WHERE proname IN ('refuse_growth', 'refuse_creation')";
    database
        .check_until("the cleanup", async |_| database.count(remains).await == 0)
        .await;
}

#[tokio::test]
async fn inherited_restriction_is_reported_until_a_check_lifts_it() {
    let dir = temp_dir();
    let database = Box::pin(Database::new(dir.path())).await;
    let replica = &database.node.replica;
    assert!(!replica.has_inherited_restriction());

    // The former primary crashed before it could store the state of its restriction.
    database.run(FILL).await;
    Box::pin(database.check_until_tables_are_restricted()).await;
    let admin = database.node.connect_as(ROLE_AGENT).await.unwrap();
    let remove_state = "COMMENT ON FUNCTION dujiang.refuse_growth() IS NULL";
    admin.batch_execute(remove_state).await.unwrap();

    replica.forget_space();
    replica.open_admission().await.unwrap();
    database.assert_refuses(FILL, "size limit").await;
    assert!(replica.has_inherited_restriction());

    replica.enforce_space(SpaceLimits::default()).await.unwrap();
    assert!(!replica.has_inherited_restriction());
    database.run(FILL).await;
}

#[tokio::test]
async fn full_disk_restricts_a_database_without_a_limit() {
    let dir = temp_dir();
    let mut database = Box::pin(Database::new(dir.path())).await;
    database.limits = SpaceLimits {
        size_mib: None,
        is_disk_full: true,
    };
    assert!(!database.check().await.is_limit_reached());
    Box::pin(database.check_until_tables_are_restricted()).await;
    database.assert_refuses(FILL, "disk").await;

    // A new primary knows of the restriction only from the database.
    database.node.replica.forget_space();
    database.limits = SpaceLimits::default();
    database.check().await;
    database.run(FILL).await;
}

#[tokio::test]
async fn notifications_count_only_if_the_application_retains_them() {
    let dir = temp_dir();
    let database = Box::pin(Database::new(dir.path())).await;
    let listen = async |client: &Client, end: &str| {
        let listen = "SET idle_in_transaction_session_timeout = 0; LISTEN news";
        client.batch_execute(listen).await.unwrap();
        client.batch_execute("BEGIN").await.unwrap();
        client.batch_execute(end).await.is_ok()
    };
    let notify =
        "SELECT pg_notify('news', n || repeat('x', 7000)) FROM generate_series(1, 1500) AS n";

    // A failed transaction retains the queue too.
    let open = database.node.connect_as("dujiang_readonly").await.unwrap();
    let failed = database.node.connect_as("dujiang_readonly").await.unwrap();
    let idle = database.node.connect_as("dujiang_readonly").await.unwrap();
    assert!(listen(&open, "SELECT").await && !listen(&failed, "SELECT 1 / 0").await);
    database.run(notify).await;

    assert!(!database.check().await.is_limit_reached());
    database.run("INSERT INTO small VALUES (3)").await;
    for (reader, survives) in [(open, false), (failed, false), (idle, true)] {
        assert_eq!(reader.batch_execute("ROLLBACK").await.is_ok(), survives);
    }

    let own = database.node.connect().await.unwrap();
    assert!(listen(&own, "SELECT").await);
    database.run(notify).await;
    assert!(database.check().await.is_limit_reached());
}

#[tokio::test]
#[ignore = "extended: writes 50 MB"]
async fn index_expression_cannot_grow_a_full_database() {
    let dir = temp_dir();
    let database = Box::pin(Database::new(dir.path())).await;
    let schema = "
        CREATE FUNCTION grow(n int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN n; END';
        CREATE FUNCTION indexed(n int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN public.grow(n); END';
        CREATE INDEX ON part (indexed(n));
        CREATE OR REPLACE FUNCTION grow(n int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO public.big VALUES ('');
            RETURN n;
        EXCEPTION WHEN disk_full THEN
            LOOP PERFORM lo_from_bytea(0, string_agg(sha512(i::text::bytea), '')) FROM generate_series(1, 10000) AS i; END LOOP;
        END $$";
    database.run(schema).await;
    database.run(FILL).await;
    Box::pin(database.check_until_tables_are_restricted()).await;

    // The expression's `INSERT` is refused, so the expression writes large objects until its session is terminated.
    let (vacuumed, ()) = tokio::join!(
        Box::pin(database.node.replica.vacuum(Some("part"), false)),
        Box::pin(
            database.check_until("the end of the vacuum", async |status| {
                status.is_over_margin && database.count("pg_stat_progress_analyze").await == 0
            })
        )
    );
    assert!(vacuumed.is_err());
}

#[tokio::test]
#[ignore = "extended: writes 100 MB"]
async fn endless_statements_are_terminated() {
    let dir = temp_dir();
    let database = Box::pin(Database::new(dir.path())).await;

    for sql in [
        "CREATE TABLE copy AS SELECT generate_series(1, 1e9::int), repeat('x', 1000)",
        "SET work_mem = '64kB'; SELECT generate_series(1, 1e9::int), repeat('x', 1000) ORDER BY 1 DESC",
        "DO $$ BEGIN LOOP BEGIN INSERT INTO big SELECT repeat('x', 1000) FROM generate_series(1, 1e5::int);
            EXCEPTION WHEN query_canceled THEN NULL; END; END LOOP; END $$",
    ] {
        let deadline = Instant::now() + TIMEOUT;
        let client = loop {
            database.check().await;
            match database.node.connect().await {
                Ok(client) if database.node.replica.space().restriction().is_none() => break client,
                _ => assert!(Instant::now() < deadline, "the database does not resume"),
            }
        };

        let statement = tokio::spawn(async move { client.batch_execute(sql).await });
        database.check_until(sql, async |_| statement.is_finished()).await;
        let error = statement.await.unwrap().unwrap_err();
        assert_eq!(error.code(), Some(&SqlState::ADMIN_SHUTDOWN), "{sql}: {error:?}");
    }

    // The rows of the last statement were never committed, but occupy the table until it is vacuumed.
    assert!(!database.check().await.is_closed);
    let client = database.node.connect().await.unwrap();
    database
        .check_until("the vacuum", async |status| {
            client.batch_execute("VACUUM big").await.unwrap();
            !status.is_limit_reached()
        })
        .await;
}

#[tokio::test]
#[ignore = "extended: writes 50 MB"]
async fn owner_who_evades_the_triggers_is_locked_out() {
    let dir = temp_dir();
    let mut database = Box::pin(Database::new(dir.path())).await;
    database.run(FILL).await;
    database.check().await;

    // Each of these commits between two checks. Random bytes defeat compression.
    let large_object = "SELECT lo_from_bytea(0, (SELECT string_agg(sha512(n::text::bytea), '') FROM generate_series(1, 100000) AS n))";
    database
        .check_until("the lockout", async |status| {
            if !status.is_over_margin {
                database.run(large_object).await;
            }
            status.is_closed
        })
        .await;

    assert!(database.client.batch_execute(large_object).await.is_err());
    database.node.replica.enforce_configuration().await.unwrap();
    database.node.replica.forget_space();
    assert!(database.check().await.is_closed, "also for the next agent");
    assert!(database.node.connect().await.is_err());
    database.node.replica.write_probe().await.unwrap();

    // Nothing runs the application's index expressions any more.
    database.check_until_autovacuum_is("off").await;
    let replica = &database.node.replica;
    for error in [
        Box::pin(replica.vacuum(None, false)).await.unwrap_err(),
        Box::pin(replica.rebuild_indexes(None)).await.unwrap_err(),
        Box::pin(replica.reindex_collations()).await.unwrap_err(),
    ] {
        assert!(error.to_string().contains("size_mib"), "{error}");
    }

    database.limits = limit(1000);
    database.check_until_autovacuum_is("on").await;
    let client = database.node.connect().await.unwrap();
    client.batch_execute(FILL).await.unwrap();
    assert_eq!(database.node.replica.drift(), []);
}
