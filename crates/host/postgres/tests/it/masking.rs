//! A masked copy works like its original, and none of its files has an original value.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::application::workload::Connector;
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::unit::Activation;
use dujiang_database::lineage::BackupSource;
use dujiang_database::masking::{Masking, MaskingRule, coverage};
use dujiang_database::series::{BackupType, RecoveryTarget};
use dujiang_postgres::backup::{
    Archiver, CopyServer, Repository, install_activated_copy, list_copies, remove_unmasked_data,
    restore_masked,
};
use dujiang_postgres::{Replica, Settings, maskable_tables};
use dujiang_types::{Epoch, SlotRange};
use jiff::Timestamp;
use serde_json::{from_value, json};

use crate::fixtures::{TTL_LONG_MS, primary, promote};
use crate::lineage::source_of;
use crate::support::{Node, dc, set, settings, temp_dir};

const POLL: Duration = Duration::from_millis(10);

fn masking() -> Masking {
    let tables = json!({
        "public.customers": {"id": "scramble", "name": "scramble", "email": "scramble", "phone": "scramble",
            "born": "year", "photo": "scramble", "profile": "nullify", "city": "keep"},
        "public.\"Orders\"": {"customer": "scramble", "day": "keep", "Note": "scramble"},
        "public.inherited": {"name": "constant:a\tb"},
    });
    let policy = json!({"tables": tables, "empty_tables": ["public.history"]});
    from_value(
        json!({"policy": policy, "environment": "emei/web/dev", "secret_version": 1, "key": "key"}),
    )
    .unwrap()
}

fn with_rule(table: &str, column: &str, rule: MaskingRule) -> Masking {
    let mut masking = masking();
    let rules = masking.policy.tables.get_mut(table).unwrap();
    rules.insert(column.to_owned(), rule);
    masking
}

fn files_with_canary(dir: &Path) -> String {
    let found = Command::new("grep")
        .args(["-rl", "CANARY"])
        .arg(dir)
        .output()
        .unwrap();
    String::from_utf8(found.stdout).unwrap()
}

/// Backs up the database of `masking.sql`. Returns the backups, and the replica that receives the copy.
async fn back_up(dir: &Path) -> (BackupSource, Arc<Replica>) {
    let (node, _renewal) = primary(dir, "a", &set(0, &[])).await;
    node.replica.open_admission().await.unwrap();
    let client = node.connect().await.unwrap();
    client.batch_execute(dujiang_outbox::SCHEMA).await.unwrap();
    client
        .batch_execute(include_str!("masking.sql"))
        .await
        .unwrap();
    let admin = node.connect_as("dujiang").await.unwrap();
    let defaults =
        "ALTER ROLE app SET app.key = 'CANARY'; ALTER ROLE app SET timezone = 'Asia/Shanghai'";
    admin.batch_execute(defaults).await.unwrap();

    let tables = maskable_tables(&node.replica).await.unwrap();
    for (column, rule, expected) in [
        ("day", MaskingRule::Year, "is a partition key"),
        (
            "customer",
            MaskingRule::Keep,
            "refers to public.customers.id",
        ),
    ] {
        let policy = with_rule("public.\"Orders\"", column, rule).policy;
        let problems = Vec::from_iter(coverage(&policy, &tables).problems);
        assert!(
            problems.len() == 1 && problems[0].contains(expected),
            "{problems:?}"
        );
    }

    let spec: BackupRepositorySpec = from_value(json!({"path": dir})).unwrap();
    let replica = Arc::new(
        Replica::open(node.replica.settings().clone())
            .await
            .unwrap(),
    );
    let archiver = Archiver::new(Repository::new(Arc::clone(&replica), spec.clone()));
    Box::pin(archiver.back_up(BackupType::Full)).await.unwrap();
    let source = source_of(&replica, &spec, &archiver.status().series.unwrap().name).await;
    assert_ne!(files_with_canary(&node.data()), "");

    let target = Settings {
        unit: "test".parse().unwrap(),
        connector: Connector::Sidecar,
        ..settings(dir, "b")
    };
    (source, Arc::new(Replica::open(target).await.unwrap()))
}

#[tokio::test]
#[ignore = "extended: a backup and a restore"]
async fn masked_copy_keeps_keys_and_has_no_original_value_in_any_file() {
    let dir = temp_dir();
    let (source, target) = Box::pin(back_up(dir.path())).await;
    let owner = target.settings();
    restore_masked(
        &target,
        "copy",
        "test",
        &source,
        &RecoveryTarget::Latest,
        &masking(),
    )
    .await
    .unwrap();
    assert_eq!(files_with_canary(&dir.path().join("b")), "");

    let copy = Box::pin(CopyServer::start_writable(owner, "copy"))
        .await
        .unwrap();
    Box::pin(copy.prepare(&[], &[SlotRange::ALL], None, false))
        .await
        .unwrap();
    copy.stop().await.unwrap();
    let activation = Activation {
        epoch: Epoch(2),
        copy: "copy".to_owned(),
        dc: dc("b"),
        at: Timestamp::now(),
    };
    Box::pin(install_activated_copy(owner, &activation, true))
        .await
        .unwrap();
    let node = Node::with(owner.clone()).await;
    let _renewal = promote(&node, 2, &set(0, &[]), TTL_LONG_MS).await;
    node.replica.open_admission().await.unwrap();

    let client = node.connect().await.unwrap();
    for condition in [
        r#"count(*) = 100 FROM customers JOIN "Orders" ON (customer, "Note") = (id, name) JOIN names USING (name)"#,
        r"bool_and(name ~ '^[A-Z]{6}\t.\\\n[0-9]+$' AND loud = upper(name) AND length(photo) = 6) FROM customers",
        "bool_and(born = '1987-01-01' AND profile IS NULL AND city = 'Emei' AND phone !~ '^13800138') FROM customers",
        "nextval('customers_id_seq') > max(id) AND max(id) > 20000 FROM customers",
        r"array_agg(name) = ARRAY[E'a\tb', NULL] FROM history",
        "count(*) = 1 FROM pg_trigger WHERE tgname = 'record'",
        "count(*) > 0 FROM pg_stats WHERE tablename = 'names'",
        "count(*) = 0 FROM outbox.messages",
        "current_setting('timezone') = 'Asia/Shanghai'",
        "has_table_privilege('dujiang_readonly', 'customers', 'SELECT')",
    ] {
        let row = client
            .query_one(&format!("SELECT {condition}"), &[])
            .await
            .unwrap();
        assert!(row.get::<_, bool>(0), "{condition}");
    }
}

#[tokio::test]
#[ignore = "full: a backup and three restores"]
async fn failed_or_interrupted_masking_leaves_nothing() {
    let dir = temp_dir();
    let (source, target) = Box::pin(back_up(dir.path())).await;
    let owner = target.settings();
    let copy_dir = owner.dir.join("copies/copy");
    let restore = async |masking| {
        restore_masked(
            &target,
            "copy",
            "test",
            &source,
            &RecoveryTarget::Latest,
            &masking,
        )
        .await
    };

    for (rule, expected) in [
        (
            MaskingRule::Undecided,
            "public.customers.email has no masking rule",
        ),
        (
            MaskingRule::Constant("same".to_owned()),
            "customers_email_key",
        ),
    ] {
        let error = restore(with_rule("public.customers", "email", rule))
            .await
            .unwrap_err()
            .chain();
        assert!(
            error.contains(expected) && !error.contains("CANARY"),
            "{error}"
        );
        assert!(!copy_dir.exists());
    }

    // The restore makes no progress while the condition is checked, and the directory exists for many checks.
    let unmasked = copy_dir.join("copies/unmasked/pgdata");
    let restored = async {
        while !unmasked.exists() {
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::select! {
        biased;
        () = restored => {}
        outcome = restore(masking()) => panic!("{outcome:?}"),
    }
    assert!(list_copies(owner).unwrap().is_empty());
    for name in ["copy", "unmasked", "copy/copies/unmasked"] {
        assert!(CopyServer::start(owner, name).await.is_err());
    }

    // The removal yields to the restore of another test in this process.
    let removal = async {
        while unmasked.exists() {
            Box::pin(remove_unmasked_data(owner)).await.unwrap();
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(4 * crate::support::TIMEOUT, removal)
        .await
        .unwrap();
    assert_eq!(files_with_canary(&owner.dir), "");
    dujiang_postgres::backup::delete_copy(owner, "copy")
        .await
        .unwrap();
}
