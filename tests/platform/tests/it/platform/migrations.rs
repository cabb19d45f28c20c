//! Schema migrations of a fleet, write access and the rotation of passwords.

use std::fs;

use dujiang_bank_tools::workload::Mix;

use super::support::{
    RATE, approved, assert_clean, cluster, failure, json_of, query, stop_without_failure,
    superuser, until_acknowledged, write,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn migrates_in_waves_and_rotates_passwords() {
    let cluster = cluster().await;
    let load = cluster.load(RATE, Mix::default(), 6).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let migrate = format!(
        "db migrate --all --application bank --lock-timeout-ms 50 --dir {}",
        dir.path().display()
    );
    let add = |name: &str, sql: &str| fs::write(dir.path().join(name), sql).unwrap();
    let has_column = "SELECT count(*) FROM pg_attribute WHERE attrelid = 'members'::regclass AND attname = 'note'";

    add(
        "101_note.sql",
        "ALTER TABLE members ADD note text; COMMIT; SELECT 1",
    );
    assert!(
        failure(&cluster, &migrate)
            .await
            .contains("wave 1 of 2 failed for unit-1")
    );
    add("101_note.sql", "ALTER TABLE members ADD note text");
    let reader = superuser(&cluster, 0).await;
    reader
        .batch_execute("SET idle_in_transaction_session_timeout = 0; BEGIN; SELECT FROM members")
        .await
        .unwrap();
    assert!(
        failure(&cluster, &migrate)
            .await
            .contains("waited 50 ms for a lock 5 times")
    );
    reader.batch_execute("COMMIT").await.unwrap();
    assert_eq!(query(&cluster, "unit-1", has_column).await, "0");
    assert!(failure(&cluster, "db drift bank").await.contains("101"));
    json_of(&cluster, &migrate).await;
    assert_eq!(query(&cluster, "unit-3", has_column).await, "1");
    assert_eq!(
        json_of(&cluster, "db drift bank").await["unit-2"]["version"],
        101
    );
    add("101_note.sql", "ALTER TABLE members ADD remark text");
    assert!(
        failure(&cluster, &migrate)
            .await
            .contains("migration 101 was edited")
    );

    assert!(
        write(&cluster, "unit-2", "SELECT 1")
            .await
            .unwrap_err()
            .contains("needs an approval")
    );
    approved(&cluster, "db request-write unit-2 --reason test").await;
    write(&cluster, "unit-2", "CREATE INDEX by_note ON members (note)")
        .await
        .unwrap();
    assert!(
        write(&cluster, "unit-1", "SELECT 1").await.is_err(),
        "the approval is for one unit"
    );
    assert!(
        write(&cluster, "unit-2", "DELETE FROM entry_rows")
            .await
            .unwrap_err()
            .contains("is rejected")
    );
    assert!(
        failure(&cluster, "db drift bank")
            .await
            .contains("unit-2: index public.by_note is unexpected")
    );

    let verifier = async || {
        reader
            .query_one(
                "SELECT rolpassword FROM pg_authid WHERE rolname = 'bank'",
                &[],
            )
            .await
            .unwrap()
            .get(0)
    };
    let before: String = verifier().await;
    json_of(&cluster, "db rotate --all").await;
    assert_ne!(verifier().await, before);
    // A move makes every session reconnect.
    json_of(&cluster, "move unit-2 --to chengdu-1").await;
    assert_eq!(
        write(&cluster, "unit-2", "SELECT session_user, current_user")
            .await
            .unwrap(),
        "dujiang_dba|bank"
    );
    until_acknowledged(&load, load.progress().acknowledged + 40).await;
    stop_without_failure(load).await;
    assert_clean(&cluster.verify().await.unwrap(), 40);
}
