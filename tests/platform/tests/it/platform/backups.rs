//! Backups, point-in-time recovery, and the restore of a whole platform from S3.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Instant;

use dujiang_bank_tools::gaps;
use dujiang_bank_tools::workload::Mix;
use dujiang_drill::health::ClientExt as _;
use dujiang_platform::cluster::{Cluster, TIMEOUT};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use tokio::io::AsyncBufReadExt as _;
use tokio::process::{Child, Command};

use super::support::{
    RATE, approved, assert_clean, cluster, dc, failure, json_of, query, superuser, unit,
    until_acknowledged,
};

const ACCOUNTS: &str = "SELECT count(*) FROM accounts";

/// Runs `dujiang db ARGS`.
async fn db(cluster: &Cluster, args: &str) -> String {
    cluster
        .dujiang(&[vec!["db"], args.split(' ').collect()].concat())
        .await
        .unwrap()
}

/// The files below a directory whose names start with `prefix`, in order.
fn find_files(dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let entries = dir.read_dir().unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = entries
        .flat_map(|path| {
            if path.is_dir() {
                find_files(&path, prefix)
            } else {
                vec![path]
            }
        })
        .collect();
    files.retain(|file| {
        file.file_name()
            .unwrap()
            .to_string_lossy()
            .starts_with(prefix)
    });
    files.sort();

    files
}

/// Checks that the restore of `unit-1` is reported as incomplete, and that its replaced data can be queried.
async fn assert_discarded_data_is_shown(cluster: &Cluster) {
    let losses = cluster
        .dujiang(&["unit", "losses", "unit-1"])
        .await
        .unwrap();
    let status = cluster.dujiang(&["status"]).await.unwrap();
    assert!(
        losses.contains("restored unit-1 to") && losses.contains("incomplete"),
        "{losses}"
    );
    assert!(status.contains("unit-1: discrepancies"), "{status}");

    let epoch = &json_of(cluster, "get unit unit-1").await["status"]["activation"]["epoch"];
    let replaced = format!("unit-1 --copy replaced-{epoch}");
    let message = "SELECT count(*) FROM dujiang_inbox WHERE key = 'lost-message'";
    assert_eq!(query(cluster, &replaced, message).await, "1");
    assert_eq!(query(cluster, "unit-1", message).await, "0");
    assert_eq!(
        query(cluster, &replaced, "SELECT to_regclass('entries') IS NULL").await,
        "t"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn restores_dropped_table_across_move_and_failover() {
    let cluster = cluster().await;
    let load = cluster.load(RATE, Mix::default(), 3).await.unwrap();
    db(&cluster, "backup --all").await;
    // Neither primary has archived its last segment when it stops.
    cluster
        .dujiang(&["move", "unit-1", "--to", "chengdu-2"])
        .await
        .unwrap();
    cluster.wait_healthy().await.unwrap();
    cluster
        .postmaster(&dc(1), &unit(1))
        .unwrap()
        .unwrap()
        .kill()
        .unwrap();
    let is_electing = |status: &dujiang_api::status::Status| {
        (status.units[&unit(1)].unit.status.epoch.0 < 3).then(String::new)
    };
    cluster
        .control()
        .unwrap()
        .wait_for(TIMEOUT, is_electing)
        .await
        .unwrap();
    let home = cluster.wait_healthy().await.unwrap().units[&unit(1)]
        .unit
        .status
        .home
        .clone();
    load.stop().await.unwrap();
    assert_clean(&cluster.verify().await.unwrap(), 20);

    let entries = query(&cluster, "unit-1", "SELECT count(*) FROM entries").await;
    let before = Timestamp::now();
    let dba = superuser(&cluster, (0..3).find(|number| dc(*number) == home).unwrap()).await;
    let lost = "INSERT INTO dujiang_inbox VALUES ('lost-message', '', 200, ''); DROP TABLE entry_rows CASCADE";
    dba.batch_execute(lost).await.unwrap();

    for unreachable in [
        before + SignedDuration::from_hours(1),
        before - SignedDuration::from_hours(1),
    ] {
        assert!(
            failure(&cluster, &format!("db restore unit-1 --to {unreachable}"))
                .await
                .contains("restorable")
        );
    }
    // The view `ledger_end` was dropped with the table, and the bank's apply hook reads that view.
    let error = failure(&cluster, "db verify unit-1").await;
    assert!(
        error.contains("ledger_end") && error.contains("does not exist"),
        "{error}"
    );
    db(
        &cluster,
        &format!("restore unit-1 --to {before} --name before"),
    )
    .await;
    assert_eq!(
        query(
            &cluster,
            "unit-1 --copy before",
            "SELECT count(*) FROM entries"
        )
        .await,
        entries
    );

    let restore = format!("app restore bank --to {before} --unit unit-1 --without-replaced");
    let result = &approved(&cluster, &restore).await["status"]["result"];
    assert_eq!(result["live"], json!(["unit-2", "unit-3"]));
    assert_eq!(result["units"]["unit-1"]["report"]["is_complete"], false);
    assert_eq!(
        query(&cluster, "unit-1", "SELECT count(*) FROM entries").await,
        entries
    );

    assert_discarded_data_is_shown(&cluster).await;
    cluster.wait_healthy().await.unwrap();
    assert_eq!(
        gaps::rehearse(&cluster.environment().unwrap())
            .await
            .unwrap(),
        1
    );
    let load = cluster.load(RATE, Mix::default(), 4).await.unwrap();
    until_acknowledged(&load, 20).await;
    load.stop().await.unwrap();
    assert_clean(&cluster.verify().await.unwrap(), 40);
    assert!(
        cluster
            .dujiang(&["audit", "list"])
            .await
            .unwrap()
            .contains("databases.transfer")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: several backups and restores"]
async fn reports_damage_outage_and_gap() {
    let cluster = cluster().await;
    let repository = cluster.data().join("backups");
    let away = cluster.data().join("unmounted");
    db(&cluster, "backup --all").await;
    db(&cluster, "verify unit-1").await;
    for (prefix, expected) in [("1", "pgbackrest"), ("0000", "damaged or missing")] {
        // The backup's first bundle, or the segment before the last.
        let mut files = find_files(&repository.join("unit-1"), prefix);
        files.retain(|file| file.extension().is_none_or(|extension| extension == "zst"));

        let file = &files[files.len().saturating_sub(2)];
        let intact = fs::read(file).unwrap();
        fs::write(file, vec![0; intact.len()]).unwrap();

        let error = failure(&cluster, "db restore unit-1").await;
        assert!(error.contains(expected), "{}: {error}", file.display());

        // The failed restore has recorded the damage. A verification after the repair removes that record.
        let listing = db(&cluster, "backups unit-1").await;
        assert!(listing.contains("damaged or missing"), "{listing}");
        fs::write(file, intact).unwrap();
        db(&cluster, "backup unit-1 --full").await;
        db(&cluster, "verify unit-1").await;
    }
    assert!(find_files(&cluster.data().join("dc"), "copy.json").is_empty());

    fs::rename(&repository, &away).unwrap();
    assert!(
        failure(&cluster, "db backup unit-1")
            .await
            .contains("cannot open the repository")
    );
    assert!(
        db(&cluster, "list")
            .await
            .contains("unit-1: cannot archive WAL")
    );

    // The mount point of a share that is not mounted is an empty directory.
    fs::create_dir(&repository).unwrap();
    let error = failure(&cluster, "db backup unit-1").await;
    assert!(error.contains("not the known backup repository"), "{error}");
    let error = failure(&cluster, "db backup --all").await;
    assert!(error.contains("wave 1 of 2 failed for unit-1"), "{error}");
    cluster
        .dujiang(&["move", "unit-1", "--to", "chengdu-2"])
        .await
        .unwrap();
    cluster.wait_healthy().await.unwrap();

    let primary = superuser(&cluster, 1).await;
    let mut segments = Vec::<String>::new();
    for _ in 0..4 {
        primary
            .batch_execute("UPDATE dujiang.probe SET written_at = now(); CHECKPOINT")
            .await
            .unwrap();
        segments.push(
            primary
                .query_one("SELECT pg_walfile_name(pg_switch_wal())", &[])
                .await
                .unwrap()
                .get(0),
        );
    }
    let in_gap = Timestamp::now();
    fs::remove_file(
        cluster
            .data()
            .join("dc/chengdu-2/units/unit-1/pgdata/pg_wal")
            .join(&segments[1]),
    )
    .unwrap();
    assert_eq!(fs::read_dir(&repository).unwrap().count(), 0);
    fs::rename(&away, &repository).unwrap();
    assert!(
        failure(&cluster, &format!("db restore unit-1 --to {in_gap}"))
            .await
            .contains("cannot be reached")
    );
    assert_eq!(
        json_of(&cluster, "db backup unit-1").await["status"]["result"]["type"],
        "full"
    );
    let error = failure(&cluster, "db verify unit-1").await;
    assert!(error.contains(&segments[1]), "{error}");
}

/// Starts `seaweedfs` or `minio`, and returns its process and the spec of a backup repository that it stores.
pub(super) async fn start_s3(dir: &Path, engine: &str) -> (Child, Value) {
    let mut server = Command::new(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../scripts/s3-server"
    ))
    .arg(dir)
    .arg(dujiang_service::ports::free_port().to_string())
    .arg(engine)
    .stdout(Stdio::piped())
    .kill_on_drop(true)
    .spawn()
    .unwrap();

    let spec = tokio::io::BufReader::new(server.stdout.take().unwrap())
        .lines()
        .next_line()
        .await;
    (
        server,
        serde_json::from_str(&spec.unwrap().unwrap()).unwrap(),
    )
}

/// Sends a request to S3 with curl, which has its own implementation of the request signature.
pub(super) async fn curl(spec: &Value, path: &str, args: &[&str]) -> Vec<u8> {
    let field = |name: &str| spec["s3"][name].as_str().unwrap().to_owned();
    let keys: Value =
        dujiang_service::files::read_s3_keys(Path::new(&field("credentials_file"))).unwrap();
    let output = Command::new("curl")
        .args("-fsS --noproxy * --aws-sigv4 aws:amz:local:s3 --user".split(' '))
        .arg(format!("key:{}", keys["secret_key"].as_str().unwrap()))
        .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--cacert"])
        .arg(field("ca_file"))
        .args(args)
        .arg(format!("https://{}/{path}", field("endpoint")))
        .output()
        .await
        .unwrap();

    assert!(output.status.success(), "{path}: {output:?}");
    output.stdout
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: two platforms and SeaweedFS"]
async fn restores_platform_from_s3_and_secret() {
    let cluster = Cluster::prepare().unwrap();
    let manifest = cluster.manifest();
    let secret = cluster.manifest().with_file_name("kept-secret");
    let (_s3, repository) = start_s3(manifest.parent().unwrap(), "seaweedfs").await;
    cluster
        .edit_manifest("BackupRepository", "default", repository.clone())
        .unwrap();
    cluster.up().await.unwrap();

    let marker = "backups/dujiang/_identity";
    let identity = String::from_utf8(curl(&repository, marker, &[]).await).unwrap();
    curl(&repository, marker, &["-X", "DELETE"]).await;
    let error = failure(&cluster, "db backup unit-1").await;
    assert!(error.contains("not the known backup repository"), "{error}");
    let put = [
        "-X",
        "PUT",
        "-H",
        "content-type: text/plain",
        "-d",
        &identity,
    ];
    curl(&repository, marker, &put).await;

    let load = cluster.load(RATE, Mix::default(), 5).await.unwrap();
    until_acknowledged(&load, 60).await;
    load.stop().await.unwrap();
    assert_clean(&cluster.verify().await.unwrap(), 60);
    db(&cluster, "backup --all").await;
    let before_split = Timestamp::now();
    let accounts = query(&cluster, "unit-1", ACCOUNTS).await;
    json_of(&cluster, "unit split unit-1").await;

    // The idle databases are destroyed as soon as their backups have succeeded.
    db(&cluster, "backup --all").await;
    let old = json_of(&cluster, "db list").await;
    fs::copy(cluster.data().join("keys/root.json"), &secret).unwrap();
    cluster
        .dujiang(&["down", "--purge", "--yes"])
        .await
        .unwrap();

    let manifest = manifest.to_str().unwrap();
    let secret = secret.to_str().unwrap();
    cluster
        .dujiang(&["up", "--detach", "-f", manifest, "--secret", secret])
        .await
        .unwrap();

    // The manifest does not know the split.
    let deadline = Instant::now() + TIMEOUT;
    for (unit, view) in old.as_object().unwrap() {
        loop {
            let found = json_of(&cluster, "db list").await[unit].take();
            assert_eq!(found["slots"], view["slots"], "{unit}");
            if found["replicas"][found["home"].as_str().unwrap()].is_object() {
                break;
            }
            assert!(Instant::now() < deadline, "{unit} is not reported: {found}");
        }
    }
    assert!(
        !cluster
            .data()
            .join("dc/chengdu-1/units/unit-1/pgdata")
            .exists()
    );

    db(
        &cluster,
        &format!("restore unit-4 --to {before_split} --name parent"),
    )
    .await;
    assert_eq!(
        query(&cluster, "unit-4 --copy parent", ACCOUNTS).await,
        accounts
    );

    approved(&cluster, "app restore bank --fenced former-hosts").await;
    cluster.wait_healthy().await.unwrap();
    // The new store's generations are lower than the generations in the backups.
    json_of(&cluster, "unit split unit-1").await;
    cluster.wait_healthy().await.unwrap();
    // Both units that result from the split inherit the gap.
    assert_eq!(
        gaps::rehearse(&cluster.environment().unwrap())
            .await
            .unwrap(),
        5
    );
    let load = cluster.load(RATE, Mix::default(), 6).await.unwrap();
    until_acknowledged(&load, 20).await;
    load.stop().await.unwrap();
    assert_clean(&cluster.verify().await.unwrap(), 80);
    db(&cluster, "backup unit-1").await;
    db(&cluster, "verify unit-1").await;
}
