//! Compares the verdicts of the standards for migrations with what PostgreSQL does.

use dujiang_standards::{Files, Rulebook, SourceOptions, built_in, subjects_of_files};
use jiff::Timestamp;
use tokio_postgres::Client;

use crate::drift::run;
use crate::fixtures::primary;
use crate::support::{set, temp_dir};

const SCHEMA: &str = "CREATE TABLE live (id int NOT NULL, n int, note text, code int DEFAULT 0 CONSTRAINT has_code CHECK (code IS NOT NULL));
    INSERT INTO live VALUES (1, 1, '');
    CREATE UNIQUE INDEX by_id ON live (id); ALTER TABLE live ADD CONSTRAINT positive CHECK (n > 0) NOT VALID";
const STATE: &str = "SELECT relfilenode, pg_stat_get_xact_numscans(oid), EXISTS (SELECT FROM pg_locks WHERE relation = oid
        AND pid = pg_backend_pid() AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock'))
    FROM pg_class WHERE relname = 'live'";
const SCAN_STANDARDS: [&str; 4] = [
    "sql-concurrent-index",
    "sql-constraint-not-valid",
    "sql-no-table-rewrite",
    "sql-transactions",
];

#[derive(Debug, PartialEq)]
struct Effects {
    blocks_writes: bool,
    scans_while_blocking: bool,
    rewrites: bool,
}

async fn observe(client: &Client, migration: &str) -> Effects {
    run(client, &["BEGIN"]).await;
    let before = client.query_one(STATE, &[]).await.unwrap();
    run(client, &[migration]).await;
    let after = client.query_one(STATE, &[]).await.unwrap();
    run(client, &["ROLLBACK"]).await;

    let blocks_writes: bool = after.get(2);
    Effects {
        blocks_writes,
        scans_while_blocking: blocks_writes && after.get::<_, i64>(1) > before.get::<_, i64>(1),
        rewrites: after.get::<_, u32>(0) != before.get::<_, u32>(0),
    }
}

fn predict(rulebook: &Rulebook, migration: &str) -> Effects {
    let files = Files::from([
        ("migrations/1.sql".to_owned(), SCHEMA.to_owned()),
        ("migrations/2.sql".to_owned(), migration.to_owned()),
    ]);
    let subjects = subjects_of_files(&files, &SourceOptions::default());
    let report = rulebook.check(&subjects[1..], Timestamp::UNIX_EPOCH);
    assert_eq!(report.score.not_examined, 0, "{migration}: {report:?}");

    let violates = |id: &str| report.findings.iter().any(|finding| finding.standard == id);
    Effects {
        blocks_writes: violates("sql-lock-timeout"),
        scans_while_blocking: SCAN_STANDARDS.into_iter().any(violates),
        rewrites: violates("sql-no-table-rewrite"),
    }
}

#[tokio::test]
async fn standards_predict_locks_scans_and_rewrites() {
    let dir = temp_dir();
    let (node, _lease) = Box::pin(primary(dir.path(), "a", &set(0, &[]))).await;
    node.replica.open_admission().await.unwrap();
    let client = node.connect().await.unwrap();
    run(&client, &[SCHEMA]).await;

    let rulebook = Rulebook {
        standards: built_in(),
        ..Rulebook::default()
    };
    for migration in include_str!("migration_standards.sql").lines().skip(1) {
        let observed = observe(&client, migration).await;
        assert_eq!(predict(&rulebook, migration), observed, "{migration}");
    }
}
