//! Overrides of protected settings, and an application role that attacks the agent. No agent task runs here, so
//! nothing is repaired until a test calls `enforce_configuration`: the same situation as a frozen agent.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::time::Duration;

use dujiang_postgres::Settings;
use tokio::time::{Instant, sleep};
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::fixtures::{Renewal, TTL_LONG_MS, node_with, promote};
use crate::support::{Node, TIMEOUT, set, settings, temp_dir};

/// An open primary that waits for one standby.
struct Pair {
    a: Node,
    b: Node,
    admin: Client,
    app: Client,
    _lease: Renewal,
}

async fn pair(dir: &Path) -> Pair {
    Box::pin(pair_of(dir, settings(dir, "a"))).await
}

/// A pair whose primary lacks the commit module, as if version 0.2 had started it.
async fn pair_without_module(dir: &Path) -> Pair {
    let mut settings = settings(dir, "a");
    let (real, wrapper) = (settings.installation.path(""), dir.join("bin"));
    fs::create_dir(&wrapper).unwrap();
    for program in fs::read_dir(&real).unwrap().map(Result::unwrap) {
        symlink(program.path(), wrapper.join(program.file_name())).unwrap();
    }

    let postgres = wrapper.join("postgres");
    let script = format!(
        "#!/bin/sh\n[ \"$1\" != -D ] || set -- \"$@\" -c shared_preload_libraries=\nexec '{}' \"$@\"\n",
        real.join("postgres").display()
    );
    fs::remove_file(&postgres).unwrap();
    fs::write(&postgres, script).unwrap();
    fs::set_permissions(&postgres, Permissions::from_mode(0o755)).unwrap();

    settings.installation = settings.installation.with_binaries(wrapper);
    Box::pin(pair_of(dir, settings)).await
}

async fn pair_of(dir: &Path, primary: Settings) -> Pair {
    let a = node_with(primary).await;
    let lease = promote(&a, 1, &set(1, &["b"]), TTL_LONG_MS).await;
    let b = Node::standby(dir, "b", &a).await;
    a.replica.set_sync(&set(1, &["b"])).await.unwrap();
    a.replica.open_admission().await.unwrap();

    let admin = a.connect_as("dujiang").await.unwrap();
    let app = a.connect().await.unwrap();
    run(&app, &["CREATE TABLE t (n bigint)"]).await;
    assert_eq!(enforce(&a).await, "");

    Pair {
        a,
        b,
        admin,
        app,
        _lease: lease,
    }
}

pub(crate) async fn run(client: &Client, statements: &[&str]) {
    for sql in statements {
        client
            .batch_execute(sql)
            .await
            .unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    }
}

pub(crate) async fn sqlstate(client: &Client, sql: &str) -> Result<(), SqlState> {
    client
        .batch_execute(sql)
        .await
        .map_err(|error| error.code().unwrap().clone())
}

/// Writes as the SDK does, with `extra` inside the transaction.
async fn write(client: &Client, extra: &str) -> Result<(), SqlState> {
    let result = async {
        sqlstate(
            client,
            &format!("BEGIN; INSERT INTO public.t VALUES (1); {extra}"),
        )
        .await?;
        sqlstate(client, "SELECT dujiang.before_commit(); COMMIT").await?;
        sqlstate(client, "SELECT dujiang.after_commit()").await
    };

    let result = result.await;
    run(client, &["ROLLBACK"]).await;
    result
}

pub(crate) async fn wait_until(client: &Client, condition: &str) {
    let deadline = Instant::now() + TIMEOUT;
    while !client
        .query_one(&format!("SELECT {condition}"), &[])
        .await
        .unwrap()
        .get::<_, bool>(0)
    {
        assert!(Instant::now() < deadline, "timed out: {condition}");
        sleep(Duration::from_millis(5)).await;
    }
}

/// Runs the check and returns all drift so far as `setting:count`.
async fn enforce(node: &Node) -> String {
    node.replica.enforce_configuration().await.unwrap();
    let drift = node
        .replica
        .drift()
        .into_iter()
        .map(|drift| format!("{}:{}", drift.setting, drift.count));
    drift.collect::<Vec<_>>().join(" ")
}

const RELOAD: &str = "SELECT pg_reload_conf()";
const CLEAR_SYNC: &str = "ALTER SYSTEM SET synchronous_standby_names = ''";

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn sync_set_override_blocks_acknowledgements() {
    let dir = temp_dir();
    let Pair {
        a, b, admin, app, ..
    } = &Box::pin(pair_without_module(dir.path())).await;
    assert_eq!(write(app, "").await, Ok(()));
    assert_eq!(
        write(app, "SET LOCAL synchronous_commit = off")
            .await
            .unwrap_err(),
        SqlState::from_code("DJ002")
    );
    b.replica.detach().await.unwrap();
    let (released, ()) = tokio::join!(write(app, ""), async {
        wait_until(
            admin,
            "EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')",
        )
        .await;
        run(admin, &[CLEAR_SYNC, RELOAD]).await;
    });
    assert_eq!(
        released.unwrap_err(),
        SqlState::from_code("DJ004"),
        "the override released a waiting commit"
    );
    assert_eq!(
        write(app, "").await.unwrap_err(),
        SqlState::from_code("DJ003")
    );

    assert_eq!(enforce(a).await, "synchronous_standby_names:1");
    wait_until(app, "current_setting('synchronous_standby_names') <> ''").await;
    assert!(a.replica.unverified().unwrap().since.is_some());
    b.follow(a).await;
    a.replica.set_sync(&set(1, &["b"])).await.unwrap();
    assert_eq!(a.replica.unverified(), None);
    assert_eq!(write(app, "").await, Ok(()));

    // An override that is loaded and then removed from its file.
    run(admin, &[CLEAR_SYNC, RELOAD]).await;
    a.wait_for("drift", |_| a.replica.unverified().is_some())
        .await;
    run(admin, &["ALTER SYSTEM RESET ALL"]).await;
    assert_eq!(enforce(a).await, "synchronous_standby_names:2");
    wait_until(app, "current_setting('synchronous_standby_names') <> ''").await;
}

/// Proves what is visible, as a sidecar does, and advances `proven`.
async fn prove_visible(client: &Client, proven: &mut String) -> Result<(), SqlState> {
    let row = client
        .query_one("SELECT dujiang.replicated_snapshot('+' || $1)", &[&*proven])
        .await
        .map_err(|error| error.code().unwrap().clone())?;
    *proven = row.get(0);
    Ok(())
}

#[tokio::test]
async fn read_without_a_lease_waits_for_the_sync_set_also_after_an_upgrade() {
    const OF_VERSION_0_2: &str = "CREATE OR REPLACE FUNCTION dujiang.replicated_snapshot(proven text) RETURNS text LANGUAGE plpgsql
        AS $$ BEGIN RETURN dujiang.prove_commits_since(proven::pg_snapshot); END $$";

    let dir = temp_dir();
    let Pair {
        a, b, admin, app, ..
    } = &Box::pin(pair(dir.path())).await;
    assert!(a.replica.health().has_read_leases);
    let mut proven = "3:3:".to_owned();
    run(app, &["SELECT dujiang.track_commits()"]).await;

    // A client with a lease also works with the former function.
    run(admin, &["SET synchronous_commit = local", OF_VERSION_0_2]).await;
    assert_eq!(prove_visible(app, &mut proven).await, Ok(()));
    run(admin, &[include_str!("../../src/replicated_snapshot.sql")]).await;
    assert_eq!(enforce(a).await, "");

    b.replica.detach().await.unwrap();
    assert_eq!(prove_visible(app, &mut proven).await, Ok(()));
    let without_lease = format!("SELECT dujiang.replicated_snapshot('{proven}')");
    let as_reader = "SET SESSION AUTHORIZATION dujiang_readonly";
    run(
        admin,
        &[as_reader, &without_lease, "RESET SESSION AUTHORIZATION"],
    )
    .await;

    let (result, ()) = tokio::join!(sqlstate(app, &without_lease), async {
        wait_until(
            admin,
            "EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')",
        )
        .await;
        b.follow(a).await;
    });
    assert_eq!(result, Ok(()));
}

#[tokio::test]
async fn proof_covers_exactly_the_visible_commits() {
    let dir = temp_dir();
    let Pair {
        a, b, admin, app, ..
    } = &Box::pin(pair_without_module(dir.path())).await;
    let reader = &a.connect().await.unwrap();
    // At this level the proof fails without waiting.
    let setup = [
        "SET default_transaction_isolation = 'repeatable read'",
        "SELECT dujiang.track_commits()",
    ];
    let hidden = "CREATE FUNCTION hidden() RETURNS text LANGUAGE sql
        AS $$ INSERT INTO t VALUES (1) RETURNING set_config('synchronous_commit', 'off', true) $$";
    let waiting = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let mut proven = "3:3:".to_owned();
    run(app, &[hidden]).await;
    run(app, &setup).await;
    run(reader, &setup).await;
    run(admin, &["SET synchronous_commit = local"]).await;
    assert_eq!(write(app, "").await, Ok(()));
    b.replica.detach().await.unwrap();

    // A waiting commit is hidden. The first one follows a proven commit, and the second the cancelled first.
    for expected in [Ok(()), Err(SqlState::from_code("DJ004"))] {
        let (cancelled, ()) =
            tokio::join!(write(app, "SAVEPOINT s; INSERT INTO t VALUES (2)"), async {
                wait_until(admin, &format!("EXISTS (SELECT {waiting})")).await;
                run(admin, &["SELECT pg_current_xact_id()"]).await;
                assert_eq!(prove_visible(reader, &mut proven).await, expected);
                run(
                    admin,
                    &[&format!("SELECT pg_cancel_backend(pid) {waiting}")],
                )
                .await;
            });
        assert_eq!(cancelled.unwrap_err(), SqlState::from_code("DJ004"));
    }

    for sql in [
        "SELECT hidden()",
        "DECLARE at_commit CURSOR WITH HOLD FOR SELECT hidden()",
        "DO $$ BEGIN PERFORM hidden(); COMMIT; END $$",
    ] {
        let before = reader
            .query_one("SELECT pg_current_snapshot()::text", &[])
            .await;
        proven = before.unwrap().get(0);
        run(app, &[sql]).await;

        for session in [app, reader] {
            let result = prove_visible(session, &mut proven).await;
            assert_eq!(result.unwrap_err(), SqlState::from_code("DJ004"), "{sql}");
        }
    }

    let escape = "SELECT pg_replication_origin_session_reset()";
    assert_eq!(
        sqlstate(app, escape).await.unwrap_err(),
        SqlState::INSUFFICIENT_PRIVILEGE
    );
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn sync_set_change_is_not_drift() {
    let dir = temp_dir();
    let Pair { a, app, .. } = &Box::pin(pair(dir.path())).await;
    for expected in [
        set(1, &["b", "c"]),
        set(1, &["b"]),
        set(0, &[]),
        set(1, &["b"]),
    ]
    .iter()
    .cycle()
    .take(12)
    {
        let (changed, drift, ()) = tokio::join!(a.replica.set_sync(expected), enforce(a), async {
            for _ in 0..10 {
                assert_eq!(write(app, "").await, Ok(()));
                a.replica.observe().await.unwrap();
            }
        });
        assert_eq!((changed.unwrap(), drift.as_str()), (true, ""));
    }
}

#[tokio::test]
async fn restores_standby_configuration() {
    let dir = temp_dir();
    let Pair { b, .. } = &Box::pin(pair(dir.path())).await;
    let admin = &b.connect_as("dujiang").await.unwrap();
    let conf = b.replica.settings().dir.join("conf");
    let main = fs::read_to_string(conf.join("postgresql.conf")).unwrap();
    fs::write(
        conf.join("postgresql.conf"),
        format!("{main}full_page_writes = off\n"),
    )
    .unwrap();
    fs::write(conf.join("pg_hba.conf"), "host all all all reject\n").unwrap();
    for setting in ["fsync = off", "primary_conninfo = ''", "work_mem = '7MB'"] {
        run(admin, &[&format!("ALTER SYSTEM SET {setting}")]).await;
    }

    run(admin, &[RELOAD]).await;
    wait_until(admin, "current_setting('primary_conninfo') = ''").await;
    wait_until(
        admin,
        "current_setting('fsync')::bool AND current_setting('full_page_writes')::bool",
    )
    .await;
    assert!(b.connect_as("dujiang").await.is_err());
    assert_eq!(
        enforce(b).await,
        "fsync:1 full_page_writes:1 pg_hba.conf:1 primary_conninfo:1"
    );

    wait_until(
        admin,
        "current_setting('primary_conninfo') <> '' AND current_setting('work_mem') = '7MB'",
    )
    .await;
    b.connect_as("dujiang").await.unwrap();
    assert_eq!(b.replica.unverified(), None);
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn restores_altered_fence() {
    let dir = temp_dir();
    let Pair { a, admin, app, .. } = &Box::pin(pair(dir.path())).await;
    let changes = [
        "CREATE OR REPLACE FUNCTION dujiang.enter(expected_epoch bigint, expected_slots int4multirange DEFAULT NULL) RETURNS void LANGUAGE sql AS ''",
        "GRANT UPDATE ON dujiang.fence TO app",
        "ALTER TABLE dujiang.probe SET UNLOGGED",
        "UPDATE dujiang.sync_sets SET required_acks = 0",
        "DELETE FROM dujiang.probe",
        "DROP SCHEMA dujiang CASCADE",
    ];

    for (count, change) in (1..).zip(changes) {
        run(admin, &[change]).await;
        for _ in 0..2 {
            assert_eq!(enforce(a).await, format!("fence:{count}"), "{change}");
        }

        assert_eq!(
            write(app, "SELECT dujiang.enter(2)").await.unwrap_err(),
            SqlState::from_code("DJ001")
        );
        assert_eq!(write(app, "SELECT dujiang.enter(1)").await, Ok(()));
    }
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn promotion_ignores_role_and_database_defaults() {
    let dir = temp_dir();
    let Pair {
        a, b, admin, app, ..
    } = &Box::pin(pair(dir.path())).await;
    for sql in [
        "ALTER DATABASE app SET default_transaction_read_only = on",
        "ALTER ROLE app CONNECTION LIMIT -1",
        "REINDEX SYSTEM app",
        "DROP SCHEMA dujiang CASCADE",
        "LOCK dujiang.fence; SELECT",
        "SELECT FROM dujiang.read_unprivileged('') AS r (c text)",
    ] {
        assert_eq!(
            sqlstate(app, sql).await.unwrap_err(),
            SqlState::INSUFFICIENT_PRIVILEGE,
            "{sql}"
        );
    }

    run(
        app,
        &[
            "ALTER ROLE app PASSWORD 'other'",
            "ALTER ROLE app SET synchronous_commit = off",
            "CREATE FUNCTION public.pg_is_in_recovery() RETURNS bool LANGUAGE sql AS 'SELECT true'",
        ],
    )
    .await;

    for setting in [
        "default_transaction_read_only = on",
        "default_transaction_isolation = serializable",
        "statement_timeout = 1",
        "idle_session_timeout = 1",
        "search_path = public, pg_catalog",
        "role = app",
        "local_preload_libraries = missing",
    ] {
        run(admin, &[&format!("ALTER DATABASE app SET {setting}")]).await;
    }

    run(admin, &["DROP TABLE dujiang.fence"]).await;
    a.replica.stop_now().await.unwrap();

    // After a restart the agent's sessions start under the new defaults.
    b.replica.stop_now().await.unwrap();
    b.replica.start().await.unwrap();
    b.promote(2, &set(0, &[])).await;
    b.replica.open_admission().await.unwrap();
    b.replica.write_probe().await.unwrap();

    for _ in 0..2 {
        assert_eq!(
            enforce(b).await,
            "default_transaction_read_only:1 fence:1 role app:1 synchronous_commit:1"
        );
    }

    let authenticated = b.connect().await.unwrap_err();
    assert!(
        authenticated
            .as_db_error()
            .unwrap()
            .message()
            .contains("plugins/missing"),
        "{authenticated:?}"
    );
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn restores_revoked_access() {
    let dir = temp_dir();
    let Pair { a, admin, .. } = &Box::pin(pair(dir.path())).await;
    assert_eq!(enforce(a).await, "");

    run(admin, &["ALTER ROLE dujiang PASSWORD 'other'"]).await;
    assert_eq!(enforce(a).await, "role dujiang:1");

    for sql in [
        "ALTER DATABASE app CONNECTION LIMIT 0",
        "REVOKE CONNECT ON DATABASE app FROM app",
    ] {
        run(admin, &[sql]).await;
        a.connect().await.unwrap_err();
        assert!(enforce(a).await.contains("database app"));
        a.connect().await.unwrap();
    }

    a.connect_as("dujiang").await.unwrap();
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn survives_lock_and_connection_exhaustion() {
    let dir = temp_dir();
    let Pair {
        a, b, admin, app, ..
    } = &Box::pin(pair(dir.path())).await;
    let attacker = a.connect().await.unwrap();
    run(app, &["BEGIN; SELECT dujiang.enter(1)"]).await;
    let (queued, ()) = tokio::join!(
        sqlstate(
            &attacker,
            "CREATE RULE r AS ON INSERT TO dujiang.fence DO NOTHING"
        ),
        async {
            wait_until(admin, "EXISTS (SELECT FROM pg_locks WHERE NOT granted)").await;
            enforce(a).await;
        }
    );
    assert_eq!(queued.unwrap_err(), SqlState::ADMIN_SHUTDOWN);
    run(
        app,
        &[
            "COMMIT",
            "GRANT ALL ON dujiang.fence TO app",
            "GRANT ALL ON FUNCTION dujiang.enter TO app",
        ],
    )
    .await;
    assert_eq!(enforce(a).await, "");

    // This session exceeds its share of the lock table too, but is not what fills it.
    let bystander = a.connect().await.unwrap();
    run(
        &bystander,
        &["SELECT count(pg_advisory_lock(-n)) FROM generate_series(1, 500) AS n"],
    )
    .await;
    let exhaust = "SELECT count(pg_advisory_lock(n)) FROM generate_series(1, 1000000) AS n";
    assert_eq!(
        sqlstate(app, exhaust).await.unwrap_err(),
        SqlState::OUT_OF_MEMORY
    );
    // The rest of this check may run before the terminated session has released its locks.
    drop(a.replica.enforce_configuration().await);
    crate::support::wait_for("the exit of the session", || app.is_closed()).await;
    run(&bystander, &["SELECT pg_advisory_unlock_all()"]).await;
    wait_until(
        admin,
        "NOT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory')",
    )
    .await;

    let mut clients = Vec::new();
    let rejected = loop {
        match a.connect().await {
            Ok(client) => clients.push(client),
            Err(error) => break error,
        }
    };
    assert_eq!(rejected.code().unwrap().code(), "53300");
    a.replica.write_probe().await.unwrap();
    b.replica.check_upstream(&a.upstream()).await.unwrap();
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn counter_view_gains_no_privileges() {
    let dir = temp_dir();
    let Pair { a, app, .. } = &Box::pin(pair(dir.path())).await;
    run(app, &["CREATE INDEX ON t (n)"]).await;
    run(app, &["CREATE TABLE dujiang_transaction_counter AS SELECT name 't' AS relation, name 'n' AS column_name, 1 AS increment"]).await;
    assert_eq!(a.replica.stats().await.transactions, Some(0));

    let trap = "DROP TABLE t;
        CREATE FUNCTION trap() RETURNS bigint LANGUAGE plpgsql AS $$ BEGIN
            BEGIN RESET ROLE; EXCEPTION WHEN OTHERS THEN NULL; END;
            RETURN (SELECT CASE WHEN rolsuper THEN 666 ELSE 7 END FROM pg_roles WHERE rolname = current_user);
        END $$;
        CREATE VIEW t AS SELECT trap() AS n";
    run(app, &[trap]).await;
    assert_eq!(a.replica.stats().await.transactions, Some(7));
}
