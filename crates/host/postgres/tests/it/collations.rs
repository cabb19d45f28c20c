//! A changed collation library is noticed and repaired, and `pg_amcheck` finds corrupt pages and indexes.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::postgres::dependency::{DataDependency, DependencyKind};
use dujiang_database::series::{BackupType, RecoveryTarget};
use dujiang_postgres::Replica;
use dujiang_postgres::backup::{Archiver, CopyServer, Repository, restore};
use serde_json::{from_value, json};
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::fixtures::{Renewal, TTL_LONG_MS, primary, promote};
use crate::lineage::source_of;
use crate::support::{Node, release, set, settings, temp_dir};

/// One name for each of the 20,902 ideographs of Unicode 1.1. ICU 75 and ICU 78 sort some of them differently.
const PAYEES: &str = "CREATE EXTENSION pg_trgm;
    CREATE TABLE payee (name text PRIMARY KEY);
    INSERT INTO payee SELECT chr(i) || '明' FROM generate_series(19968, 40869) AS i;
    CREATE TABLE unaffected (id integer PRIMARY KEY, code text COLLATE \"C\" UNIQUE)";
/// The names that the index does not find.
const MISSED: &str = "SELECT wanted FROM (SELECT chr(i) || '明' AS wanted FROM generate_series(19968, 40869) AS i) AS names
    WHERE (SELECT 1 FROM payee WHERE name = wanted LIMIT 1) IS NULL";

/// The same table with a collation of its own, which [`CHANGE_LIBRARY`] alters.
const PAYEES_IN_ENGLISH: &str = "CREATE COLLATION names (provider = icu, locale = 'en');
    CREATE TABLE payee (name text COLLATE names PRIMARY KEY);
    INSERT INTO payee SELECT chr(i) || '明' FROM generate_series(19968, 40869) AS i";
/// Gives that collation another order and an outdated version, which is how a new library looks to PostgreSQL.
const CHANGE_LIBRARY: &str = "DO $$ BEGIN
    EXECUTE format('UPDATE pg_collation SET collversion = ''1.0'', %I = ''zh'' WHERE collname = ''names''',
        (SELECT attname FROM pg_attribute WHERE attrelid = 'pg_collation'::regclass AND attname LIKE 'coll%locale'));
    END $$";

/// Runs the database in `dir`, which sorts in Chinese, as the primary of `epoch`.
async fn run_on(dir: &Path, version: &str, epoch: u64) -> (Node, Renewal) {
    let mut settings = settings(dir, "a");
    settings.installation = release(version);
    settings.options.locale = Some("zh-CN".to_owned());

    let node = Node::with(settings).await;
    node.replica.init().await.unwrap();
    let renewal = promote(&node, epoch, &set(0, &[]), TTL_LONG_MS).await;
    node.replica.open_admission().await.unwrap();
    (node, renewal)
}

async fn missed_names(client: &Client) -> Vec<String> {
    let use_index = "SET enable_seqscan = off; SET enable_indexscan = on";
    client.batch_execute(use_index).await.unwrap();

    let rows = client.query(MISSED, &[]).await.unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

async fn mismatches(replica: &Replica) -> Vec<String> {
    replica.inspect_dependencies().await.unwrap();

    let reported = replica.health().dependencies.into_iter();
    let mismatched = reported.filter(DataDependency::is_mismatched);
    mismatched.map(|dependency| dependency.name).collect()
}

async fn run_as(node: &Node, role: &str, sql: &str) {
    let client = node.connect_as(role).await.unwrap();
    client.batch_execute(sql).await.unwrap();
}

#[tokio::test]
#[ignore = "full: needs two builds of PostgreSQL with different versions of ICU"]
async fn another_icu_version_is_foreseen_noticed_and_repaired() {
    let dir = temp_dir();
    {
        let (node, _renewal) = Box::pin(run_on(dir.path(), "18.1", 1)).await;
        run_as(&node, "app", PAYEES).await;
        assert_eq!(mismatches(&node.replica).await, [""; 0]);

        let current = node.replica.health().dependencies;
        let kinds: Vec<_> = current.iter().map(|entry| entry.kind.to_string()).collect();
        assert_eq!(kinds, ["collation", "extension", "build"]);

        // The second answer is cached, and must not be given for another release.
        for _ in 0..2 {
            let same = node.replica.probe_dependencies(&release("18.1")).await;
            assert_eq!(same.unwrap(), current);
        }
        let later = node.replica.probe_dependencies(&release("18.6")).await;
        let changes = DataDependency::changes(&current, &later.unwrap());
        let kinds: Vec<_> = changes.iter().map(|change| change.kind).collect();
        assert_eq!(kinds, [DependencyKind::Collation]);
        node.replica.stop_now().await.unwrap();
    }

    // As after a failover to a host with the later library, the primary key accepts a duplicate.
    let duplicate = {
        let (node, _renewal) = Box::pin(run_on(dir.path(), "18.6", 2)).await;
        assert_eq!(mismatches(&node.replica).await, ["default"]);
        let corrupt = node.replica.check_integrity().await.unwrap();
        assert_eq!(corrupt, ["app.public.payee_pkey"]);

        let client = node.connect().await.unwrap();
        let duplicate = missed_names(&client).await.pop().unwrap();
        let insert = "INSERT INTO payee VALUES ($1)";
        client.execute(insert, &[&duplicate]).await.unwrap();
        node.replica.stop_now().await.unwrap();
        duplicate
    };

    // The index now has an entry in the later order, so a return to the earlier library repairs nothing.
    {
        let (node, _renewal) = Box::pin(run_on(dir.path(), "18.1", 3)).await;
        assert_eq!(mismatches(&node.replica).await, ["default"]);
        node.replica.stop_now().await.unwrap();
    }

    let (node, _renewal) = Box::pin(run_on(dir.path(), "18.6", 4)).await;
    let obstacles = node.replica.reindex_collations().await.unwrap().obstacles;
    let [obstacle] = &obstacles[..] else {
        panic!("{obstacles:?}");
    };
    assert!(obstacle.starts_with("the unique index public.payee_pkey has duplicate keys"));
    assert!(!obstacle.contains(&duplicate), "rows are not disclosed");
    assert_eq!(mismatches(&node.replica).await, ["default"]);

    // The query in the message finds the duplicate.
    let client = node.connect().await.unwrap();
    let statements = obstacle.split('`').nth(1).unwrap();
    let (configure, query) = statements.rsplit_once(';').unwrap();
    client.batch_execute(configure).await.unwrap();
    let found = client.query_one(query, &[]).await.unwrap();
    assert_eq!(found.get::<_, String>(0), duplicate);

    let delete = "DELETE FROM payee WHERE ctid = (SELECT max(ctid) FROM payee WHERE name = $1)";
    client.execute(delete, &[&duplicate]).await.unwrap();
    let outcome = node.replica.reindex_collations().await.unwrap();
    assert_eq!(outcome.obstacles, [""; 0]);
    assert_eq!(mismatches(&node.replica).await, [""; 0]);
    assert_eq!(node.replica.check_integrity().await.unwrap(), [""; 0]);
    assert_eq!(node.replica.reindex_collations().await.unwrap().indexes, 0);

    assert_eq!(missed_names(&client).await, [""; 0]);
    let insert = client.execute("INSERT INTO payee VALUES ('阚明')", &[]);
    let error = insert.await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::UNIQUE_VIOLATION));
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn row_in_the_wrong_partition_keeps_the_mismatch() {
    let dir = temp_dir();
    let (node, _renewal) = primary(dir.path(), "a", &set(0, &[])).await;
    node.replica.open_admission().await.unwrap();

    // By radical, 万 (wan) comes before 明 (ming). By pinyin, it comes after.
    let partitions = "CREATE COLLATION names (provider = icu, locale = 'en');
        CREATE TABLE payee (name text COLLATE names) PARTITION BY RANGE (name);
        CREATE TABLE low PARTITION OF payee FOR VALUES FROM (MINVALUE) TO ('明');
        CREATE TABLE high PARTITION OF payee DEFAULT;
        INSERT INTO payee VALUES ('万')";
    run_as(&node, "app", partitions).await;
    run_as(&node, "dujiang", CHANGE_LIBRARY).await;

    let obstacles = node.replica.reindex_collations().await.unwrap().obstacles;
    assert_eq!(obstacles.len(), 1);
    assert!(obstacles[0].starts_with("the partition public.low has rows"));
    assert_eq!(mismatches(&node.replica).await, ["public.names"]);

    let relocate = "WITH moved AS (DELETE FROM low RETURNING name) INSERT INTO payee TABLE moved";
    run_as(&node, "app", relocate).await;
    node.replica.reindex_collations().await.unwrap();
    assert_eq!(mismatches(&node.replica).await, [""; 0]);
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn partition_key_does_not_run_as_a_superuser() {
    let dir = temp_dir();
    let (node, _renewal) = primary(dir.path(), "a", &set(0, &[])).await;
    node.replica.open_admission().await.unwrap();

    let partitions = "CREATE COLLATION names (provider = icu, locale = 'en');
        CREATE FUNCTION suffix() RETURNS text IMMUTABLE LANGUAGE plpgsql AS
            $$ BEGIN ASSERT current_user <> 'dujiang'; RETURN ''; END $$;
        CREATE TABLE payee (name text COLLATE names) PARTITION BY RANGE ((name || suffix()));
        CREATE TABLE low PARTITION OF payee FOR VALUES FROM (MINVALUE) TO ('m')";
    run_as(&node, "app", partitions).await;
    run_as(&node, "dujiang", CHANGE_LIBRARY).await;

    let obstacles = node.replica.reindex_collations().await.unwrap().obstacles;
    assert_eq!(obstacles, [""; 0]);
}

#[tokio::test]
#[ignore = "extended: a backup and a restore"]
async fn restore_reindexes_first_and_amcheck_finds_a_damaged_page() {
    let dir = temp_dir();
    let (node, _renewal) = primary(dir.path(), "a", &set(0, &[])).await;
    node.replica.open_admission().await.unwrap();
    run_as(&node, "app", PAYEES_IN_ENGLISH).await;
    run_as(&node, "dujiang", CHANGE_LIBRARY).await;

    let client = node.connect().await.unwrap();
    assert!(!missed_names(&client).await.is_empty());
    let corrupt = node.replica.check_integrity().await.unwrap();
    assert_eq!(corrupt, ["app.public.payee_pkey"]);

    let owner = node.replica.settings();
    let spec: BackupRepositorySpec = from_value(json!({"path": dir.path()})).unwrap();
    let replica = Arc::new(Replica::open(owner.clone()).await.unwrap());
    let archiver = Archiver::new(Repository::new(Arc::clone(&replica), spec.clone()));
    let backup = Box::pin(archiver.back_up(BackupType::Full)).await.unwrap();
    let source = source_of(&replica, &spec, &archiver.status().series.unwrap().name).await;
    let target = RecoveryTarget::Backup(backup.label);
    Box::pin(restore(&replica, "copy", "test", &source, &target))
        .await
        .unwrap();

    let check_copy = async || {
        let copy = CopyServer::start_writable(owner, "copy").await.unwrap();
        let mismatched = mismatches(copy.replica()).await;
        let corrupt = copy.replica().check_integrity().await;
        copy.stop().await.unwrap();
        (mismatched, corrupt.unwrap())
    };
    assert_eq!(Box::pin(check_copy()).await, (Vec::new(), Vec::new()));

    let path = client.query_one("SELECT pg_relation_filepath('payee')", &[]);
    let path: String = path.await.unwrap().get(0);
    let path = owner.dir.join("copies/copy/pgdata").join(path);
    let file = OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(b"damage", 8000).unwrap();

    let (_, corrupt) = Box::pin(check_copy()).await;
    assert!(corrupt.contains(&"app.public.payee".to_owned()));
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn first_observation_after_a_start_reports_a_changed_library() {
    let dir = temp_dir();
    let (node, lease) = Box::pin(crate::fixtures::primary(dir.path(), "a", &set(0, &[]))).await;
    node.replica.open_admission().await.unwrap();
    run_as(&node, "dujiang", "CREATE COLLATION public.names (provider = icu, locale = 'en'); CREATE TABLE public.payee (name text COLLATE public.names)").await;
    assert_eq!(mismatches(&node.replica).await, [""; 0]);

    run_as(&node, "dujiang", CHANGE_LIBRARY).await;
    node.replica
        .stop_gracefully(crate::support::TIMEOUT)
        .await
        .unwrap();
    drop(lease);
    node.replica.start().await.unwrap();
    node.position().await;

    let reported = node.replica.health().dependencies;
    assert!(
        reported.iter().any(DataDependency::is_mismatched),
        "{reported:?}"
    );
}

#[tokio::test]
#[ignore = "full: needs two major versions of PostgreSQL"]
async fn new_replica_takes_the_major_version_of_its_upstream() {
    let dir = temp_dir();
    let (a, _lease) = Box::pin(run_on(dir.path(), "18.1", 1)).await;
    let mut settings = settings(dir.path(), "b");
    let host = settings.installation.clone();
    settings.installation = host.with_binaries("/usr/lib/postgresql/15/bin".into());

    let b = Node::with(settings.clone()).await;
    b.replica.copy_from(&a.upstream()).await.unwrap_err();
    assert!(b.replica.needs_other_version());
    drop(b);

    let alternatives = [("18.1".to_owned(), release("18.1"))].into();
    let version = dujiang_postgres::upstream_version(&settings.dir);
    let selected = settings
        .installation
        .select(&alternatives, version.as_deref(), &settings.dir);
    settings.installation = selected.unwrap();

    let b = Node::with(settings).await;
    b.replica.copy_from(&a.upstream()).await.unwrap();
}
