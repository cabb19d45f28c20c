//! The commit module: no session sees a commit of the application that the sync set lacks.

use std::fs;
use std::path::Path;

use dujiang_postgres::{Installation, Replica, Settings};
use dujiang_service::proc;
use nix::sys::signal::Signal;
use tokio::task::JoinHandle;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::drift::{run, wait_until};
use crate::fixtures::{GuardHandle, Renewal, TTL_LONG_MS, node, promote, send};
use crate::support::{Node, release, set, settings, temp_dir, wait_for};

const SCHEMA: &str = "CREATE TABLE t (n int);
    CREATE FUNCTION hurry() RETURNS text LANGUAGE sql
        AS $$ INSERT INTO t VALUES (1) RETURNING set_config('synchronous_commit', 'off', true) $$;
    CREATE TABLE deferred (n int);
    CREATE FUNCTION hurry_later() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM hurry(); RETURN NULL; END $$;
    CREATE CONSTRAINT TRIGGER later AFTER INSERT ON deferred INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION hurry_later()";
const INSERT: &str = "INSERT INTO t VALUES (1)";

/// An open primary, and a standby that streams but is not in the sync set, so that every commit waits.
struct Unit {
    a: Node,
    b: Node,
    admin: Client,
    _lease: Renewal,
}

/// A session's request whose commit waits.
struct Commit {
    pid: i32,
    result: JoinHandle<Result<(), tokio_postgres::Error>>,
}

impl Unit {
    async fn start(dir: &Path, installation: Option<&Installation>) -> Self {
        let on_release = async |name, installation: &Installation| {
            let installation = installation.clone();
            Node::with(Settings {
                installation,
                ..settings(dir, name)
            })
            .await
        };
        let (a, b) = if let Some(installation) = installation {
            let a = on_release("a", installation).await;
            a.replica.init().await.unwrap();
            (a, on_release("b", installation).await)
        } else {
            (node(dir, "a").await, Node::new(dir, "b").await)
        };

        let lease = promote(&a, 1, &set(0, &[]), TTL_LONG_MS).await;
        a.replica.open_admission().await.unwrap();
        run(&a.connect().await.unwrap(), &[SCHEMA]).await;
        b.replica.copy_from(&a.upstream()).await.unwrap();
        b.replica.start().await.unwrap();
        b.follow(&a).await;

        let admin = a.connect_as("dujiang").await.unwrap();
        run(&admin, &["SET synchronous_commit = local"]).await;
        let unit = Self {
            a,
            b,
            admin,
            _lease: lease,
        };
        unit.block().await;
        unit
    }

    async fn block(&self) {
        assert!(!self.a.replica.set_sync(&set(1, &[])).await.unwrap());
    }

    async fn unblock(&self) {
        assert!(self.a.replica.set_sync(&set(1, &["b"])).await.unwrap());
    }

    async fn commit(&self, sql: &'static str) -> Commit {
        let (client, pid) = self.connect().await;
        let result = tokio::spawn(async move { client.batch_execute(sql).await });
        let waits = format!(
            "EXISTS (SELECT FROM pg_stat_activity WHERE pid = {pid} AND wait_event = 'SyncRep')"
        );
        wait_until(&self.admin, &waits).await;
        Commit { pid, result }
    }

    async fn connect(&self) -> (Client, i32) {
        let client = self.a.connect().await.unwrap();
        let row = client.query_one("SELECT pg_backend_pid()", &[]).await;
        (client, row.unwrap().get(0))
    }

    async fn rows(&self) -> i64 {
        let row = self
            .admin
            .query_one("SELECT count(*) FROM public.t", &[])
            .await;
        row.unwrap().get(0)
    }

    /// Asserts that a waiting commit stays hidden, even when the standby has reported a later commit.
    async fn assert_hidden(&self, commit: &Commit, rows: i64) {
        self.a.replica.write_probe().await.unwrap();
        let end = self.a.position().await.flushed;
        wait_until(
            &self.admin,
            &format!("EXISTS (SELECT FROM pg_stat_replication WHERE flush_lsn >= '{end}')"),
        )
        .await;

        let terminate = "SELECT pg_terminate_backend($1, 100)";
        let has_ended = self.admin.query_one(terminate, &[&commit.pid]).await;
        assert!(!has_ended.unwrap().get::<_, bool>(0));
        assert_eq!(self.rows().await, rows);
    }

    async fn sessions_reveal_nothing(&self) {
        let mut commits = Vec::new();
        for sql in [
            INSERT,
            "SET synchronous_commit = off; INSERT INTO t VALUES (1)",
            "SET synchronous_commit = remote_write; INSERT INTO t VALUES (1)",
            "DECLARE at_commit CURSOR WITH HOLD FOR SELECT hurry()",
            "INSERT INTO deferred VALUES (1)",
            "SELECT pg_current_xact_id()",
        ] {
            commits.push(self.commit(sql).await);
        }
        let procedure = self
            .commit("DO $$ BEGIN LOOP PERFORM hurry(); COMMIT; END LOOP; END $$")
            .await;
        let terminated = self.commit(INSERT).await;

        let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE usename = 'app'";
        run(&self.admin, &[cancel]).await;
        self.assert_hidden(&terminated, 0).await;

        // A cancellation must not make a commit look failed, but stops a procedure. A termination takes effect too.
        self.unblock().await;
        for commit in commits {
            commit.result.await.unwrap().unwrap();
        }
        let error = procedure.result.await.unwrap().unwrap_err();
        assert_eq!(error.code(), Some(&SqlState::QUERY_CANCELED));
        wait_for("the termination", || !proc::is_alive(terminated.pid)).await;
        assert_eq!(self.rows().await, 7);
    }

    async fn overrides_reveal_nothing(&self) {
        let rows = self.rows().await;
        let commit = self.commit(INSERT).await;
        for names in ["", "b"] {
            run(
                &self.admin,
                &[&format!(
                    "ALTER SYSTEM SET synchronous_standby_names = '{names}'"
                )],
            )
            .await;
            self.reload(&format!("'{names}'")).await;
            self.assert_hidden(&commit, rows).await;
        }

        let restart_senders = "SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_replication";
        run(&self.admin, &[restart_senders]).await;
        self.assert_hidden(&commit, rows).await;

        let file = self.a.replica.settings().dir.join("conf/postgresql.conf");
        let text = fs::read_to_string(&file).unwrap();
        let others: String = text
            .split_inclusive('\n')
            .filter(|line| !line.contains("sync"))
            .collect();
        fs::write(&file, &others).unwrap();
        run(&self.admin, &["ALTER SYSTEM RESET ALL"]).await;
        self.reload("''").await;
        self.assert_hidden(&commit, rows).await;

        // The agent of version 0.2 writes no pin, and changes the set with the parameter alone.
        self.a.replica.enforce_configuration().await.unwrap();
        self.reload("'ANY 1 (\"-none-\")'").await;
        fs::write(&file, others + "synchronous_standby_names = 'b'\n").unwrap();
        self.reload("'b'").await;
        self.a.replica.write_probe().await.unwrap();
        wait_for("the commit", || !proc::is_alive(commit.pid)).await;
        assert_eq!(self.rows().await, rows + 1);
    }

    async fn reload(&self, names: &str) {
        run(&self.admin, &["SELECT pg_reload_conf()"]).await;
        wait_until(
            &self.admin,
            &format!("current_setting('synchronous_standby_names') = {names}"),
        )
        .await;
        // The checkpointer reloads its settings before a checkpoint.
        run(&self.admin, &["CHECKPOINT"]).await;
    }

    async fn death_of_the_postmaster_reveals_nothing(&self) {
        const READ_WHEN_CANCELLED: &str =
            "DO $$ BEGIN SET application_name = reading; LOOP END LOOP;
            EXCEPTION WHEN query_canceled THEN RAISE '%', (SELECT count(*) FROM t); END $$";

        let rows = self.rows().await;
        let commit = self.commit(INSERT).await;
        let (reader, pid) = self.connect().await;
        let read = tokio::spawn(async move { reader.batch_execute(READ_WHEN_CANCELLED).await });
        wait_until(
            &self.admin,
            "EXISTS (SELECT FROM pg_stat_activity WHERE application_name = 'reading')",
        )
        .await;

        // The guard would kill the reader a moment later.
        GuardHandle::of(&self.a).signal(Signal::SIGSTOP);
        let lock_file = fs::read_to_string(self.a.data().join("postmaster.pid")).unwrap();
        send(
            lock_file.lines().next().unwrap().parse().unwrap(),
            Signal::SIGKILL,
        );
        wait_for("the writer's end", || !proc::is_alive(commit.pid)).await;
        assert!(commit.result.await.unwrap().is_err());

        send(pid, Signal::SIGINT);
        let error = read.await.unwrap().unwrap_err();
        assert_eq!(error.as_db_error().unwrap().message(), rows.to_string());
    }
}

#[tokio::test]
async fn no_session_reveals_an_unreplicated_commit() {
    let dir = temp_dir();
    let unit = Box::pin(Unit::start(dir.path(), None)).await;
    unit.sessions_reveal_nothing().await;

    unit.b.replica.stop_now().await.unwrap();
    let commit = unit.commit("SELECT hurry()").await;
    Box::pin(unit.b.replica.start()).await.unwrap();
    assert_eq!(unit.rows().await, 7);
    unit.b.follow(&unit.a).await;
    commit.result.await.unwrap().unwrap();
}

#[tokio::test]
async fn no_override_or_crash_reveals_an_unreplicated_commit() {
    let dir = temp_dir();
    let unit = Box::pin(Unit::start(dir.path(), None)).await;
    unit.overrides_reveal_nothing().await;
    unit.block().await;
    unit.death_of_the_postmaster_reveals_nothing().await;
}

#[tokio::test]
#[ignore = "full: needs scripts/install-deps databases"]
async fn commit_module_works_on_later_major_versions() {
    // conda-forge builds PostgreSQL 16 without LZ4, which a replica needs.
    for version in ["17", "18.6"] {
        let dir = temp_dir();
        let unit = Box::pin(Unit::start(dir.path(), Some(&release(version)))).await;
        unit.sessions_reveal_nothing().await;
        unit.block().await;
        unit.overrides_reveal_nothing().await;
        unit.block().await;
        unit.death_of_the_postmaster_reveals_nothing().await;
    }
}

/// An upgrade restarts a standby only if nothing but its guard awaits a restart.
#[tokio::test]
async fn new_agent_changes_the_module_only_at_a_start() {
    let dir = temp_dir();
    let a = node(dir.path(), "a").await;
    a.replica.start().await.unwrap();
    let file = a.replica.settings().dir.join("conf/postgresql.conf");
    let adopt = async || {
        let replica = Replica::open(a.replica.settings().clone()).await.unwrap();
        (fs::read_to_string(&file).unwrap(), replica)
    };

    let with_module = fs::read_to_string(&file).unwrap();
    assert!(with_module.contains("dujiang_commit.so"));
    assert_eq!(adopt().await.0, with_module);

    let lines = with_module.split_inclusive('\n');
    let of_version_0_2: String = lines
        .filter(|line| !line.contains("dujiang_commit") && !line.contains("pin_sync_set"))
        .collect();
    fs::write(&file, of_version_0_2).unwrap();
    let (text, replica) = adopt().await;
    assert!(!text.contains("dujiang_commit") && !text.contains("pin_sync_set"));

    replica.stop_now().await.unwrap();
    replica.start().await.unwrap();
    assert_eq!(fs::read_to_string(&file).unwrap(), with_module);
}
