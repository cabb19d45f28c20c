//! The fence follows the data and not a counter, and any unit can restore and expire the backups of another.

use std::sync::Arc;

use dujiang_api::Kind as _;
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::unit::migration::Migration;
use dujiang_api::unit::ownership::Ownership;
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_database::fence::FenceMismatch;
use dujiang_database::lineage::{BackupSource, SourceAccess};
use dujiang_database::series::{BackupType, RecoveryTarget};
use dujiang_postgres::backup::{Archiver, CopyServer, Repository, restore};
use dujiang_postgres::{Replica, Settings};
use dujiang_types::SlotRange;
use dujiang_types::hooks::SplitHooks;
use jiff::Timestamp;
use serde_json::{from_value, json};

use crate::fixtures::primary;
use crate::support::{set, settings, temp_dir};

const HOOKS: &str = "CREATE TABLE calls (id serial, hook text);
    CREATE FUNCTION prepare_split(kept int4multirange, lost int4multirange, is_new boolean) RETURNS void LANGUAGE sql
        AS $$ INSERT INTO calls (hook) VALUES (concat_ws(' ', kept, lost, is_new)) $$;
    CREATE FUNCTION clean_up_split() RETURNS boolean LANGUAGE sql
        AS $$ INSERT INTO calls (hook) VALUES ('cleanup') RETURNING false $$;
    CREATE MATERIALIZED VIEW cleanups AS SELECT id FROM calls WHERE hook = 'cleanup'; CREATE UNIQUE INDEX ON cleanups (id);
    CREATE MATERIALIZED VIEW totals AS SELECT count(*) FROM cleanups;
    CREATE MATERIALIZED VIEW unused AS SELECT 1 / (id - id) FROM calls WITH NO DATA";

fn hooks() -> SplitHooks {
    from_value(json!({"prepare": "prepare_split", "cleanup": "clean_up_split"})).unwrap()
}

fn record(generation: u64, slots: &str) -> Unit {
    let spec = json!({"application": "app", "home": "a", "replicas": ["a"], "slots": [slots], "durability": "asynchronous"});
    let spec: UnitSpec = from_value(spec).unwrap();
    let mut status = spec.initial_status(Timestamp::UNIX_EPOCH);
    status.ownership = Some(Ownership {
        generation,
        sender_epochs: [("unit-2".parse().unwrap(), dujiang_types::Epoch(generation))].into(),
        ..Ownership::default()
    });

    Unit::new("unit-1", spec, status)
}

/// A series of a replica with all slots, as the control plane sends it.
pub(crate) async fn source_of(
    replica: &Replica,
    repository: &BackupRepositorySpec,
    series: &str,
) -> BackupSource {
    let settings = replica.settings();

    BackupSource {
        database: "first".to_owned(),
        application: settings.application.clone(),
        unit: settings.unit.clone(),
        slots: vec![SlotRange::ALL],
        repository: "default".to_owned(),
        series: series.to_owned(),
        version: settings.installation.version().await.unwrap(),
        access: Some(SourceAccess {
            repository: repository.clone(),
            passphrases: settings.keyring().backup_passphrases(&settings.unit),
        }),
    }
}

#[tokio::test]
async fn each_loss_of_slots_runs_the_hooks_once() {
    let dir = temp_dir();
    let (node, _renewal) = primary(dir.path(), "a", &set(0, &[])).await;
    let replica = &node.replica;
    replica.open_admission().await.unwrap();
    let client = node.connect().await.unwrap();
    client.batch_execute(HOOKS).await.unwrap();
    let hooks = hooks();

    // The last record has forgotten the split.
    let outdated = record(9, "0-99");
    for unit in [&record(7, "0-99"), &record(8, "0-49"), &outdated] {
        replica.apply_slots(unit, Some(&hooks)).await.unwrap();
    }
    let fence = replica.fence_state().await.unwrap().unwrap();
    let senders = "SELECT FROM dujiang.slots WHERE sender_epochs ->> 'unit-2' = '9'";
    client.query_one(senders, &[]).await.unwrap();
    assert!(fence.needs_cleanup);
    assert!(matches!(
        fence.mismatch(&outdated),
        Some(FenceMismatch::Slots { .. })
    ));
    assert!(matches!(
        fence.mismatch(&record(1, "0-49")),
        Some(FenceMismatch::Generation { .. })
    ));
    let widened = Box::pin(replica.narrow_slots(&outdated.spec.slots, Some(&hooks), false)).await;
    assert!(widened.is_err());

    // A restore on a restored platform, whose generations start over, and then another split.
    let restored = record(1, "20-49");
    for _ in 0..2 {
        Box::pin(replica.narrow_slots(&restored.spec.slots, Some(&hooks), true))
            .await
            .unwrap();
    }
    replica
        .apply_slots(&record(2, "20-29"), Some(&hooks))
        .await
        .unwrap();

    let calls = client
        .query_one("SELECT array_agg(hook ORDER BY id) FROM calls", &[])
        .await
        .unwrap();
    assert_eq!(
        calls.get::<_, Vec<String>>(0),
        [
            "{[0,50)} {[50,100)} f",
            "cleanup",
            "{[20,50)} {[0,20)} t",
            "cleanup",
            "{[20,30)} {[30,50)} f"
        ]
    );

    // The materialized views show the tables as the last cleanup has left them.
    crate::logical::assert_holds(&client, "count = 2 FROM totals").await;
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn only_a_closure_for_a_version_mismatch_lets_the_dba_write() {
    let dir = temp_dir();
    let (node, _renewal) = primary(dir.path(), "a", &set(0, &[])).await;
    node.replica.open_admission().await.unwrap();
    let client = node.connect().await.unwrap();
    let duplicates = "CREATE TABLE payee AS SELECT 'a' AS name FROM generate_series(1, 2)";
    client.batch_execute(duplicates).await.unwrap();

    let close = async |generation: u64, reason: &str| {
        let mut unit = record(generation, "0-16383");
        let closure = json!({"reason": reason, "since": Timestamp::UNIX_EPOCH});
        unit.status.closed = from_value(closure).unwrap();
        node.replica.apply_slots(&unit, None).await.unwrap();
    };
    let is_shut_out = async |role: &str| {
        let refusal = node.connect_as(role).await.err();
        format!("{refusal:?}").contains("not permitted to log in")
    };

    close(1, "VersionMismatch: in a").await;
    assert!(is_shut_out("app").await);
    let dba = node.connect_as("dujiang_dba").await.unwrap();
    let delete = "DELETE FROM payee WHERE ctid = (SELECT max(ctid) FROM payee)";
    assert_eq!(dba.execute(delete, &[]).await.unwrap(), 1);

    // A restore takes the closure over within the same generation.
    close(1, "it is being restored").await;
    assert!(is_shut_out("dujiang_dba").await);
    crate::support::wait_for("the end of the DBA's session", || dba.is_closed()).await;

    close(1, "VersionMismatch: in a").await;
    node.connect_as("dujiang_dba").await.unwrap();
    assert!(is_shut_out("app").await);

    // An outdated record does not let the DBA into a later closure.
    close(3, "it is being imported").await;
    close(1, "VersionMismatch: in a").await;
    node.replica.set_passwords(0).await.unwrap();
    assert!(is_shut_out("dujiang_dba").await);
}

/// Checks that a copy can be migrated and narrowed, also after a crash, and then starts as a standby with those changes.
async fn check_writable(owner: &Settings, source: &BackupSource) {
    let slots = record(1, "0-99").spec.slots;
    let migrations = [Migration {
        version: 20_270_105_120_000,
        sql: "CREATE TABLE later ()".to_owned(),
    }];

    for applied in 0..2 {
        let copy = Box::pin(CopyServer::start_writable(owner, "copy"))
            .await
            .unwrap();
        let opened = Box::pin(copy.inspect(&source.application)).await.unwrap();
        assert_eq!(opened.applied.len(), applied);
        Box::pin(copy.prepare(&migrations, &slots, Some(&hooks()), false))
            .await
            .unwrap();
        copy.replica().stop_now().await.unwrap();
    }

    let copy = CopyServer::start(owner, "copy").await.unwrap();
    let fence = copy.replica().fence_state().await;
    copy.stop().await.unwrap();
    assert_eq!(fence.unwrap().unwrap().owned, slots);
}

#[tokio::test]
#[ignore = "full: a backup and three restores"]
async fn unit_of_another_application_restores_and_expires_a_series() {
    let dir = temp_dir();
    let (node, _renewal) = primary(dir.path(), "a", &set(0, &[])).await;
    node.replica.open_admission().await.unwrap();
    node.connect()
        .await
        .unwrap()
        .batch_execute(HOOKS)
        .await
        .unwrap();

    let spec: BackupRepositorySpec = from_value(json!({"path": dir.path()})).unwrap();
    let replica = Arc::new(
        Replica::open(node.replica.settings().clone())
            .await
            .unwrap(),
    );
    let archiver = Archiver::new(Repository::new(Arc::clone(&replica), spec.clone()));
    let backup = Box::pin(archiver.back_up(BackupType::Full)).await.unwrap();
    let source = source_of(&replica, &spec, &archiver.status().series.unwrap().name).await;

    // A closed fence alone is restorable, because that undoes a restore. With a publication, it is that of a cutover.
    let client = node.connect().await.unwrap();
    let mut closed = record(1, "0-16383");
    closed.status.closed =
        from_value(json!({"reason": "", "since": Timestamp::UNIX_EPOCH})).unwrap();
    replica.apply_slots(&closed, None).await.unwrap();
    let before_split = RecoveryTarget::Time(Timestamp::now());

    client
        .batch_execute("CREATE PUBLICATION _transfer")
        .await
        .unwrap();
    let sealed = RecoveryTarget::Time(Timestamp::now());
    replica
        .apply_slots(&record(2, "0-99"), Some(&hooks()))
        .await
        .unwrap();
    archiver.archive(true).await.unwrap();

    // The other unit has no database of its own, as on a restored platform.
    let other = Settings {
        unit: "web--test".parse().unwrap(),
        application: "web--test".parse().unwrap(),
        ..settings(dir.path(), "b")
    };
    let other = Arc::new(Replica::open(other).await.unwrap());
    for target in [sealed, RecoveryTarget::Latest] {
        let outcome = Box::pin(restore(&other, "copy", "test", &source, &target)).await;
        let refusal = outcome.unwrap_err().chain();
        assert!(refusal.contains("another database served"), "{refusal}");
        assert!(!refusal.contains("PASSWORD"));
    }

    Box::pin(restore(&other, "copy", "test", &source, &before_split))
        .await
        .unwrap();
    let copy = CopyServer::start(other.settings(), "copy").await.unwrap();
    let fence = copy.replica().fence_state().await;
    copy.stop().await.unwrap();
    assert_eq!(fence.unwrap().unwrap().owned, [SlotRange::ALL]);
    Box::pin(check_writable(other.settings(), &source)).await;

    let repository = Repository::of_source(other, &source).unwrap();
    for (before, is_gone) in [
        (backup.finished_at, false),
        (Timestamp::MAX, true),
        (Timestamp::MAX, true),
    ] {
        assert_eq!(
            repository
                .delete_series(&source.series, before)
                .await
                .unwrap(),
            is_gone
        );
        assert_eq!(repository.list_series().await.unwrap().is_empty(), is_gone);
    }
}

#[tokio::test]
#[ignore = "full: creates a stanza three times"]
async fn interrupted_creation_of_a_series_is_repeated() {
    let dir = temp_dir();
    let (node, _renewal) = primary(dir.path(), "a", &set(0, &[])).await;
    let replica = Arc::new(
        Replica::open(node.replica.settings().clone())
            .await
            .unwrap(),
    );
    let spec: BackupRepositorySpec = from_value(json!({"path": dir.path()})).unwrap();
    let archiver = || Archiver::new(Repository::new(Arc::clone(&replica), spec.clone()));

    let stanza = archiver().archive(false).await.unwrap();
    let unit_dir = dir.path().join(replica.settings().unit.as_str());
    let unfinish = |kind: &str| {
        let file = unit_dir.join(format!("{kind}/{stanza}/{kind}.info"));
        std::fs::remove_file(file.with_extension("info.copy")).unwrap();
        std::fs::rename(&file, file.with_extension("info.pgbackrest.tmp")).unwrap();
    };

    unfinish("backup");
    archiver().archive(false).await.unwrap();

    unfinish("archive");
    std::fs::remove_dir_all(unit_dir.join("backup").join(&stanza)).unwrap();
    archiver().archive(true).await.unwrap();

    // Now it has WAL, which only the key in this file decrypts.
    unfinish("backup");
    archiver().archive(false).await.unwrap_err();
    assert!(
        unit_dir
            .join(format!("archive/{stanza}/archive.info"))
            .exists()
    );
}
