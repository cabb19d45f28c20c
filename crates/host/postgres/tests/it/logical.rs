//! Logical replication of every kind of object: what it carries over, what its checks find, and what its state shows.

use dujiang_database::command::Publisher;
use dujiang_database::replication::ReplicationState;
use dujiang_pki::MAINTENANCE_DATABASE_ROLE;
use dujiang_postgres::{DivergenceMonitor, LogicalReplication, ROLE_REPLICATION, Replica};
use dujiang_types::Secret;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::drift::{run, sqlstate, wait_until};
use crate::fixtures::primary;
use crate::support::{set, temp_dir};

const EVERY_OBJECT: &str = include_str!("every_object.sql");
/// Expressions whose meaning depends on parentheses, a cast and a qualifier.
const EXPRESSIONS: &str =
    "CREATE TABLE terms (a numeric DEFAULT (1 + 2) * 3, b numeric DEFAULT 1::numeric / 2);
    CREATE VIEW pairs AS SELECT x.a FROM terms AS x, terms AS y";
const DDL_TRIGGER: &str = "CREATE TABLE ddl (statement text PRIMARY KEY);
    CREATE FUNCTION run_ddl() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN EXECUTE NEW.statement; RETURN NULL; END';
    CREATE TRIGGER run AFTER INSERT ON ddl FOR EACH ROW EXECUTE FUNCTION run_ddl()";

/// A statement of the application, and what the preflight says about its result.
const OBSTACLES: &[(&str, &str)] = &[
    (
        "CREATE TABLE a (body json); ALTER TABLE a REPLICA IDENTITY FULL",
        "public.a has no primary key, and type json",
    ),
    (
        "CREATE TYPE spot AS (at point); CREATE TABLE b (spots spot[])",
        "public.b has no primary key, and type point",
    ),
    (
        "CREATE TABLE c (id int PRIMARY KEY DEFERRABLE, body json)",
        "public.c has no primary key",
    ),
    (
        "CREATE TABLE d (n int GENERATED ALWAYS AS (1) STORED)",
        "public.d includes the generated column n",
    ),
    (
        "CREATE UNLOGGED TABLE e (n int) PARTITION BY LIST (n)",
        "public.e is partitioned and unlogged",
    ),
    (
        "CREATE DOMAIN code AS int; ALTER DOMAIN code ADD CONSTRAINT f CHECK (false) NOT VALID",
        "constraint f on public.code is not valid",
    ),
    ("REVOKE INSERT ON e FROM app", "the owner of public.e lacks"),
    ("CREATE PUBLICATION g", "publication g cannot be copied"),
    (
        "CREATE SCHEMA dujiang_altered_h",
        "schema dujiang_altered_h has a name",
    ),
    ("SELECT lo_creat(-1)", "large objects"),
];

/// A change of the copy, and what the comparison says about it.
const DIFFERENCES: &[(&str, &str)] = &[
    (
        "ALTER ROLE app RESET timezone",
        "TimeZone of role app is missing",
    ),
    (
        "DROP CAST (place AS numeric)",
        "cast (public.place AS numeric) is missing",
    ),
    (
        "ALTER TABLE writes ALTER state SET DEFAULT 'n ew'",
        "writes.state has another adbin",
    ),
    (
        "ALTER TABLE remarks ALTER id SET NOT NULL",
        "remarks (id) has another attnotnull",
    ),
    (
        "ALTER TABLE private_notes NO FORCE ROW LEVEL SECURITY",
        "another relforcerowsecurity",
    ),
    (
        "ALTER POLICY own ON private_notes USING (true)",
        "another polqual",
    ),
    (
        "ALTER SEQUENCE countdown INCREMENT -4",
        "another seqincrement",
    ),
    (
        "ALTER TYPE level ADD VALUE 'flood'",
        "level (flood) is unexpected",
    ),
    (
        "ALTER FUNCTION append_history SECURITY INVOKER",
        "another prosecdef",
    ),
    (
        "ALTER TABLE writes DISABLE TRIGGER finished",
        "another tgenabled",
    ),
    (
        "ALTER TEXT SEARCH CONFIGURATION reports ALTER MAPPING FOR word WITH simple",
        "another mapdict",
    ),
    (
        "GRANT UPDATE ON history TO app",
        "history has another relacl",
    ),
    (
        "COMMENT ON COLUMN writes.id IS NULL",
        "writes.id is missing",
    ),
    (
        "CREATE OR REPLACE VIEW new_writes AS SELECT id, state FROM writes WHERE state <> 'new'",
        "new_writes has another ev_action",
    ),
    (
        "ALTER TABLE terms ALTER a SET DEFAULT 1 + 2 * 3",
        "terms.a has another adbin",
    ),
    (
        "ALTER TABLE terms ALTER b SET DEFAULT 1 / 2",
        "terms.b has another adbin",
    ),
    (
        "CREATE OR REPLACE VIEW pairs AS SELECT y.a FROM terms AS x, terms AS y",
        "pairs has another ev_action",
    ),
    // No query of the comparison mentions this kind.
    (
        "CREATE OPERATOR FAMILY other USING btree",
        "operator family public.other USING btree is unexpected",
    ),
];

/// A table, its rows, and a change of the copy that a weak hash would miss.
const ROW_CHANGES: &[(&str, &str, &str)] = &[
    ("high_bits", "(1::int8)", "a = 4294967296"),
    ("nulls", "(''::text)", "a = NULL"),
    ("padding", "('x'::bpchar)", "a = 'x '"),
    ("scale", "(1.0)", "a = 1.00"),
    ("swapped_columns", "(1, 2)", "a = 2, column2 = 1"),
    ("swapped_rows", "(1, 1), (2, 2)", "a = 3 - a"),
];

pub(crate) async fn assert_holds(client: &Client, condition: &str) {
    let row = client
        .query_one(&format!("SELECT {condition}"), &[])
        .await
        .unwrap();
    assert!(row.get::<_, bool>(0), "{condition}");
}

/// Publishes a primary, and closes the primary on which `admin` is a superuser's session, so that it can subscribe.
pub(crate) async fn publish(source: &Replica, admin: &Client) -> Publisher {
    LogicalReplication::new(source).publish().await.unwrap();
    run(
        admin,
        &["INSERT INTO dujiang.slots VALUES (true, 1, '{}', '{}')"],
    )
    .await;

    let from = source.settings();
    Publisher {
        unit: from.unit.clone(),
        dc: from.dc.clone(),
        address: from.address,
        replication_password: Secret(from.secret.password(&from.unit, ROLE_REPLICATION)),
        maintenance_password: Secret(from.secret.password(&from.unit, MAINTENANCE_DATABASE_ROLE)),
    }
}

/// Copies one primary into another, on which `admin` is a superuser's session.
pub(crate) async fn replicate(source: &Replica, target: &Replica, admin: &Client) -> Publisher {
    let publisher = Box::pin(publish(source, admin)).await;
    let subscriber = LogicalReplication::new(target);
    Box::pin(subscriber.copy_from(&publisher)).await.unwrap();

    wait_until(admin, COPIED).await;
    Box::pin(subscriber.copy_progress()).await.unwrap();
    publisher
}

const COPIED: &str = "NOT EXISTS (SELECT FROM pg_subscription_rel WHERE srsubstate <> 'r')";

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn secondary_indexes_are_built_after_the_copy_also_after_an_interruption() {
    let dir = temp_dir();
    let (source, _source_lease) = Box::pin(primary(dir.path(), "a", &set(0, &[]))).await;
    let (target, _target_lease) = Box::pin(primary(dir.path(), "b", &set(0, &[]))).await;
    source.replica.open_admission().await.unwrap();
    let app = source.connect().await.unwrap();
    let admin = target.connect_as("dujiang").await.unwrap();
    let schema = r#"
        CREATE TABLE cards (id int CONSTRAINT kept_key PRIMARY KEY, number int, holder text, branch int);
        CREATE UNIQUE INDEX "by INDEX holder" ON cards (lower(holder)) WHERE holder <> ' INDEX ';
        COMMENT ON INDEX "by INDEX holder" IS 'the holder''s card';
        CREATE INDEX by_branch ON cards (branch);
        CREATE UNIQUE INDEX kept_referenced ON cards (number);
        CREATE INDEX kept_sampled ON cards ((branch + 1)); ALTER INDEX kept_sampled ALTER 1 SET STATISTICS 500;
        CREATE TABLE uses (card int REFERENCES cards (number)); CREATE INDEX kept_without_key ON uses (card);
        INSERT INTO cards SELECT n, n, n, 1 FROM generate_series(1, 100) AS n"#;
    run(&app, &[schema]).await;

    let publisher = Box::pin(publish(&source.replica, &admin)).await;
    let subscriber = LogicalReplication::new(&target.replica);
    Box::pin(subscriber.copy_from(&publisher)).await.unwrap();
    wait_until(&admin, COPIED).await;
    let indexes = "FROM pg_indexes WHERE tablename IN ('cards', 'uses')";
    assert_holds(
        &admin,
        &format!("count(*) = 4 AND bool_and(indexname ~ '^kept') {indexes}"),
    )
    .await;

    // A failed build leaves an invalid index, as an interrupted build does.
    let failing = "CREATE UNIQUE INDEX CONCURRENTLY by_branch ON public.cards (branch)";
    assert_eq!(
        sqlstate(&admin, failing).await,
        Err(SqlState::UNIQUE_VIOLATION)
    );
    run(&app, &["UPDATE cards SET holder = 'Li Bing' WHERE id = 1"]).await;

    Box::pin(subscriber.copy_progress()).await.unwrap();
    assert_holds(&admin, &format!("count(*) = 6 {indexes}")).await;
    assert_eq!(
        Box::pin(subscriber.compare_with(&publisher)).await.unwrap(),
        100
    );
}

/// Asserts that a copy has the definitions of its original, and that each change of an expression makes them differ.
async fn assert_drift_is_found(original: &Replica, copy: &Replica, admin: &Client) {
    let mut before = copy.schema_state().await.unwrap();
    assert_eq!(before, original.schema_state().await.unwrap());

    for change in [
        "CREATE TABLE public.fees (n int CONSTRAINT positive CHECK (n > 0) DEFAULT 1, m int); CREATE INDEX by_n ON public.fees (n)",
        "ALTER TABLE public.fees DROP CONSTRAINT positive, ADD CONSTRAINT positive CHECK (true)",
        "ALTER TABLE public.fees ALTER n SET DEFAULT 2",
        "DROP INDEX public.by_n; CREATE INDEX by_n ON public.fees (m)",
        "ALTER TABLE public.fees ENABLE ROW LEVEL SECURITY",
        "ALTER POLICY own ON public.private_notes WITH CHECK (false)",
        "ALTER FUNCTION public.append_history SECURITY INVOKER",
        "ALTER TYPE public.level ADD VALUE 'flood'",
        "CREATE OR REPLACE VIEW public.new_writes AS SELECT id, state FROM public.writes WHERE state <> 'new'",
    ] {
        run(admin, &[change]).await;
        let after = copy.schema_state().await.unwrap();
        assert_ne!(after.definitions, before.definitions, "{change}");
        before = after;
    }
}

#[tokio::test]
async fn copy_has_every_kind_of_object() {
    let dir = temp_dir();
    let (source, _source_lease) = Box::pin(primary(dir.path(), "a", &set(0, &[]))).await;
    let (target, _target_lease) = Box::pin(primary(dir.path(), "b", &set(0, &[]))).await;
    source.replica.open_admission().await.unwrap();
    let app = source.connect().await.unwrap();
    let admin = target.connect_as("dujiang").await.unwrap();
    run(&app, &[EVERY_OBJECT, "SELECT record_write(1)"]).await;

    let notes = LogicalReplication::new(&source.replica)
        .check()
        .await
        .unwrap()
        .concat();
    assert!(notes.contains("public.remarks has no key"), "{notes}");
    assert!(notes.contains("public.atlas is refreshed"), "{notes}");

    let publisher = Box::pin(replicate(&source.replica, &target.replica, &admin)).await;
    let refresh = "REFRESH MATERIALIZED VIEW daily_writes";
    run(&app, &["SELECT record_write(2)", refresh]).await;
    Box::pin(LogicalReplication::new(&target.replica).compare_with(&publisher))
        .await
        .unwrap();

    // The application's code can obtain this role.
    run(&admin, &["SET SESSION AUTHORIZATION dujiang_maintenance"]).await;
    for sql in [
        "ALTER SUBSCRIPTION _transfer CONNECTION 'host=elsewhere'",
        "CREATE TRIGGER spy AFTER DELETE ON dujiang.markers EXECUTE FUNCTION public.violations()",
    ] {
        assert_eq!(
            sqlstate(&admin, sql).await,
            Err(SqlState::INSUFFICIENT_PRIVILEGE),
            "{sql}"
        );
    }
    run(&admin, &["RESET SESSION AUTHORIZATION"]).await;

    // In the application's time zone, that is the next day.
    let backdate = "UPDATE writes SET written_at = '2030-01-01 20:00Z'";
    run(&app, &["SELECT record_write(3)", backdate, refresh]).await;
    Box::pin(LogicalReplication::new(&target.replica).take_over(&publisher, "cutover", None))
        .await
        .unwrap();
    assert_holds(&admin, "NOT EXISTS (SELECT public.violations())").await;
    assert_holds(
        &admin,
        "day = '2030-01-02' AND count = 3 FROM public.daily_writes",
    )
    .await;

    Box::pin(assert_drift_is_found(
        &source.replica,
        &target.replica,
        &admin,
    ))
    .await;

    run(&admin, &["SET ROLE dujiang_readonly"]).await;
    assert_holds(&admin, "count(*) = 3 FROM public.private_notes").await;

    LogicalReplication::new(&source.replica)
        .end()
        .await
        .unwrap();
    for (statement, _) in OBSTACLES {
        run(&app, &[*statement]).await;
    }
    let error = LogicalReplication::new(&source.replica)
        .check()
        .await
        .unwrap_err()
        .chain();
    for (_, finding) in OBSTACLES {
        assert!(error.contains(finding), "{finding}: {error}");
    }
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn changed_copy_and_stopped_replication_are_reported() {
    let dir = temp_dir();
    let (source, _source_lease) = Box::pin(primary(dir.path(), "a", &set(0, &[]))).await;
    let (target, _target_lease) = Box::pin(primary(dir.path(), "b", &set(0, &[]))).await;
    source.replica.open_admission().await.unwrap();
    let app = source.connect().await.unwrap();
    let admin = target.connect_as("dujiang").await.unwrap();
    run(&app, &[EVERY_OBJECT, EXPRESSIONS, DDL_TRIGGER]).await;
    for (table, rows, _) in ROW_CHANGES {
        run(
            &app,
            &[&format!("CREATE TABLE {table} (a) AS VALUES {rows}")],
        )
        .await;
    }

    let publisher = Box::pin(replicate(&source.replica, &target.replica, &admin)).await;
    let catch_up = || Box::pin(LogicalReplication::new(&target.replica).catch_up_with(&publisher));
    catch_up().await.unwrap();

    let slot = LogicalReplication::new(&source.replica)
        .report()
        .await
        .unwrap()
        .slot
        .unwrap();
    assert_eq!(slot.state, ReplicationState::Streaming);
    assert!(slot.lag_bytes.is_some());

    for (statement, expected) in [
        ("SELECT lo_create(7)", ReplicationState::Diverged),
        ("SELECT lo_unlink(7)", ReplicationState::Streaming),
        (
            "INSERT INTO ddl VALUES ('CREATE INDEX late ON terms (a)')",
            ReplicationState::Diverged,
        ),
        (
            "INSERT INTO ddl VALUES ('DROP INDEX late')",
            ReplicationState::Streaming,
        ),
    ] {
        run(&app, &[statement]).await;
        let report = Box::pin(DivergenceMonitor::default().report(&target.replica))
            .await
            .unwrap();
        assert_eq!(report.subscription, Some(expected), "{statement}");
    }

    for (table, _, change) in ROW_CHANGES {
        run(&admin, &[&format!("UPDATE public.{table} SET {change}")]).await;
    }
    let error = Box::pin(LogicalReplication::new(&target.replica).compare_with(&publisher))
        .await
        .unwrap_err()
        .chain();
    assert!(
        ROW_CHANGES.iter().all(|(table, ..)| error.contains(table)),
        "{error}"
    );

    run(&app, &["TRUNCATE open_alarms"]).await;
    let error = catch_up().await.unwrap_err().chain();
    assert!(error.contains("open_alarms was truncated"), "{error}");
    let report = LogicalReplication::new(&source.replica)
        .report()
        .await
        .unwrap();
    assert_eq!(report.slot.unwrap().state, ReplicationState::Failed);

    run(&admin, &["SET search_path = public"]).await;
    for (statement, _) in DIFFERENCES {
        run(&admin, &[*statement]).await;
    }
    let error = catch_up().await.unwrap_err().chain();
    for (_, finding) in DIFFERENCES {
        assert!(error.contains(finding), "{finding}: {error}");
    }

    run(&app, &["INSERT INTO remarks VALUES (NULL)"]).await;
    let error = catch_up().await.unwrap_err().chain();
    assert!(error.contains("logical replication has stopped"), "{error}");
    let report = LogicalReplication::new(&target.replica)
        .report()
        .await
        .unwrap();
    assert_eq!(report.subscription, Some(ReplicationState::Failed));
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn role_that_copies_tables_cannot_load_a_library() {
    let dir = temp_dir();
    let (source, _lease) = Box::pin(primary(dir.path(), "a", &set(0, &[]))).await;
    LogicalReplication::new(&source.replica)
        .publish()
        .await
        .unwrap();

    let admin = source.connect_as("dujiang").await.unwrap();
    run(&admin, &["SET ROLE dujiang_replication"]).await;
    for sql in [
        "SELECT pg_create_logical_replication_slot('s', 'missing')",
        "SELECT pg_copy_logical_replication_slot('s', 't', false, 'missing')",
    ] {
        let denied = Err(SqlState::INSUFFICIENT_PRIVILEGE);
        assert_eq!(sqlstate(&admin, sql).await, denied, "{sql}");
    }
}
