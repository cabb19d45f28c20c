//! The repository holds what the platform says: all commits after a clean stop, and no period with a damaged or missing file.
//! Real restores are the oracle.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dujiang_api::backup::BackupRepositorySpec;
use dujiang_database::series::{BackupSet, BackupType, RecoveryTarget};
use dujiang_pki::postgres::Tls;
use dujiang_postgres::backup::{Archiver, CopyServer, Repository, delete_copy, restore};
use dujiang_postgres::{PostgresError, ROLE_AGENT, Replica};
use jiff::Timestamp;
use serde_json::{from_value, json};
use tempfile::TempDir;

use crate::drift::run;
use crate::fixtures::{Renewal, TTL_LONG_MS, primary, promote};
use crate::lineage::source_of;
use crate::support::{Node, TIMEOUT, set, temp_dir};

const READER: &str = "dujiang_readonly";

/// A primary with a table of deposits, and its repository.
struct Unit {
    node: Node,
    renewal: Option<Renewal>,
    replica: Arc<Replica>,
    spec: BackupRepositorySpec,
    archiver: Archiver,
    _dir: TempDir,
}

/// The files and directories below `dir` whose names start with `prefix`.
fn find(dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(prefix) {
            found.push(entry.path());
        } else if entry.file_type().unwrap().is_dir() {
            found.extend(find(&entry.path(), prefix));
        }
    }
    found
}

/// Overwrites half of a file, and returns its earlier content.
fn damage(file: &Path) -> Vec<u8> {
    let intact = fs::read(file).unwrap();
    let mut damaged = intact.clone();
    damaged[..intact.len() / 2].fill(7);
    fs::write(file, damaged).unwrap();
    intact
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, PostgresError>, expected: &str) {
    let error = result.unwrap_err().chain();
    assert!(error.contains(expected), "{error}");
}

impl Unit {
    async fn start() -> Self {
        let dir = temp_dir();
        let (node, renewal) = Box::pin(primary(dir.path(), "a", &set(0, &[]))).await;
        node.replica.open_admission().await.unwrap();
        let app = node.connect().await.unwrap();
        run(&app, &["CREATE TABLE deposits (fen int)"]).await;

        let path = dir.path().join("repository");
        node.replica
            .settings()
            .installation
            .create_dir(&path)
            .unwrap();
        let spec: BackupRepositorySpec = from_value(json!({"path": path})).unwrap();
        let replica = Box::pin(Replica::open(node.replica.settings().clone()));
        let replica = Arc::new(replica.await.unwrap());
        Self {
            archiver: Archiver::new(Repository::new(Arc::clone(&replica), spec.clone())),
            node,
            renewal: Some(renewal),
            replica,
            spec,
            _dir: dir,
        }
    }

    /// Starts the stopped primary under the next epoch, with a new archiver.
    async fn restart(&mut self, epoch: u64) {
        self.renewal = None;
        self.renewal = Some(Box::pin(promote(&self.node, epoch, &set(0, &[]), TTL_LONG_MS)).await);
        self.node.replica.open_admission().await.unwrap();

        let replica = Box::pin(Replica::open(self.node.replica.settings().clone()));
        self.replica = Arc::new(replica.await.unwrap());
        self.archiver = Archiver::new(Repository::new(
            Arc::clone(&self.replica),
            self.spec.clone(),
        ));
    }

    async fn deposit(&self, fen: u32) {
        let app = self.node.connect().await.unwrap();
        run(&app, &[&format!("INSERT INTO deposits VALUES ({fen})")]).await;
    }

    /// Commits a deposit, and archives it. Returns the name of its segment, and the segment's file in the repository.
    async fn archived_deposit(&self, fen: u32) -> (String, PathBuf) {
        self.deposit(fen).await;
        let admin = self.node.connect_as(ROLE_AGENT).await.unwrap();
        let current = "SELECT pg_walfile_name(pg_current_wal_lsn())";
        let segment: String = admin.query_one(current, &[]).await.unwrap().get(0);

        Box::pin(self.archiver.archive(true)).await.unwrap();
        let file = find(&self.spec.path, &format!("{segment}-")).remove(0);
        (segment, file)
    }

    async fn back_up(&self, kind: BackupType) -> BackupSet {
        Box::pin(self.archiver.back_up(kind)).await.unwrap()
    }

    async fn verify(&self) -> Vec<String> {
        Box::pin(self.archiver.verify()).await.unwrap()
    }

    fn is_restorable(&self, time: Timestamp) -> bool {
        let windows = self.archiver.status().windows;
        windows
            .iter()
            .any(|window| (window.from..=window.until).contains(&time))
    }

    /// Restores a copy, and returns the sum of its deposits.
    async fn restored_sum(&self, target: RecoveryTarget) -> Result<i64, PostgresError> {
        let series = self.archiver.status().series.unwrap().name;
        let source = source_of(&self.replica, &self.spec, &series).await;
        Box::pin(restore(&self.replica, "copy", "test", &source, &target)).await?;

        let settings = self.replica.settings();
        let copy = Box::pin(CopyServer::start(settings, "copy")).await.unwrap();
        let address = copy.endpoint().address;
        let mut config = tokio_postgres::Config::new();
        config
            .host(address.ip().to_string())
            .port(address.port())
            .user(READER)
            .password(settings.secret.password(&settings.unit, READER))
            .dbname("app");
        let tls = Tls::new(&self.node.ca().identity("readonly"), &settings.dc).unwrap();
        let (client, connection) = dujiang_pki::postgres::connect(&config, &tls).await.unwrap();
        tokio::spawn(connection);

        let sum = client
            .query_one("SELECT coalesce(sum(fen), 0) FROM deposits", &[])
            .await;
        Box::pin(delete_copy(settings, "copy")).await.unwrap();
        Ok(sum.unwrap().get(0))
    }
}

#[tokio::test]
async fn clean_stop_archives_every_commit_or_says_that_it_could_not() {
    let mut unit = Box::pin(Unit::start()).await;
    unit.back_up(BackupType::Full).await;
    unit.deposit(77).await;
    unit.deposit(33).await;
    unit.node.replica.stop_gracefully(TIMEOUT).await.unwrap();
    assert_eq!(unit.restored_sum(RecoveryTarget::Latest).await.unwrap(), 0);

    let away = unit.spec.path.with_file_name("unmounted");
    fs::rename(&unit.spec.path, &away).unwrap();
    let outcome = Box::pin(unit.archiver.archive_after_shutdown()).await;
    assert_fails(outcome, "cannot open the repository");
    fs::rename(&away, &unit.spec.path).unwrap();

    for _ in 0..2 {
        Box::pin(unit.archiver.archive_after_shutdown())
            .await
            .unwrap();
    }
    assert_eq!(
        unit.restored_sum(RecoveryTarget::Latest).await.unwrap(),
        110
    );

    // The next timeline continues within the incomplete segment.
    Box::pin(unit.restart(2)).await;
    unit.archived_deposit(1).await;
    assert_eq!(unit.verify().await, [""; 0]);
    assert_eq!(
        unit.restored_sum(RecoveryTarget::Latest).await.unwrap(),
        111
    );

    unit.node.replica.stop_now().await.unwrap();
    let outcome = Box::pin(unit.archiver.archive_after_shutdown()).await;
    assert_fails(outcome, "did not shut down cleanly");
}

#[tokio::test]
#[ignore = "extended: several backups and restores"]
async fn unmounted_repository_is_refused_and_missing_history_is_archived_again() {
    let mut unit = Box::pin(Unit::start()).await;
    let root = unit.spec.path.clone();
    unit.spec.identity = Some("ours".to_owned());
    fs::write(root.join("_identity"), "ours").unwrap();
    unit.node.replica.stop_gracefully(TIMEOUT).await.unwrap();
    Box::pin(unit.restart(2)).await;
    unit.back_up(BackupType::Full).await;
    unit.archived_deposit(77).await;

    // The unit moves while the share is not mounted.
    let share = root.with_file_name("share");
    let installation = unit.replica.settings().installation.clone();
    fs::rename(&root, &share).unwrap();
    installation.create_dir(&root).unwrap();
    unit.node.replica.stop_gracefully(TIMEOUT).await.unwrap();
    Box::pin(unit.restart(3)).await;
    unit.deposit(33).await;
    let outcome = Box::pin(unit.archiver.archive(true)).await;
    assert_fails(outcome, "is not the known backup repository");

    // This fails if anything was written.
    fs::remove_dir(&root).unwrap();
    fs::rename(&share, &root).unwrap();
    unit.archived_deposit(1).await;
    let latest = RecoveryTarget::Latest;
    assert_eq!(unit.restored_sum(latest.clone()).await.unwrap(), 111);

    fs::remove_file(find(&root, "00000004.history").remove(0)).unwrap();
    unit.node.replica.stop_gracefully(TIMEOUT).await.unwrap();
    Box::pin(unit.restart(4)).await;
    unit.archived_deposit(1000).await;
    assert_eq!(unit.verify().await, [""; 0]);
    assert_eq!(unit.restored_sum(latest).await.unwrap(), 1111);
}

#[tokio::test]
#[ignore = "extended: several backups and restores"]
async fn missing_or_damaged_segment_splits_the_window_until_it_is_repaired() {
    let unit = Box::pin(Unit::start()).await;
    unit.back_up(BackupType::Full).await;
    let (segment, file) = unit.archived_deposit(77).await;
    unit.archived_deposit(33).await;
    let time = Timestamp::now();
    unit.archived_deposit(1).await;
    let expected = format!("the WAL segment {segment} is damaged or missing");

    let intact = fs::read(&file).unwrap();
    let away = unit.spec.path.join("deleted");
    fs::rename(&file, &away).unwrap();
    for target in [RecoveryTarget::Time(time), RecoveryTarget::Latest] {
        let error = format!("recovery cannot reach its target: {expected}");
        assert_fails(unit.restored_sum(target).await, &error);
    }

    // The newest backup does not need the segment, so no test restore would find the gap.
    unit.back_up(BackupType::Full).await;
    assert!(unit.is_restorable(time));
    assert_eq!(unit.verify().await, [expected.as_str()]);
    assert!(!unit.is_restorable(time));
    let refusal = format!("no backup can be restored to {time}; {expected}");
    assert_fails(
        unit.restored_sum(RecoveryTarget::Time(time)).await,
        &refusal,
    );
    assert_eq!(
        unit.restored_sum(RecoveryTarget::Latest).await.unwrap(),
        111
    );

    fs::rename(&away, &file).unwrap();
    assert_eq!(unit.verify().await, [""; 0]);
    assert!(unit.is_restorable(time));

    damage(&file);
    let outcome = unit.restored_sum(RecoveryTarget::Time(time)).await;
    assert_fails(outcome, &expected);
    assert_eq!(unit.verify().await, [expected.as_str()]);
    assert!(!unit.is_restorable(time));

    fs::write(&file, intact).unwrap();
    assert_eq!(unit.verify().await, [""; 0]);
    assert_eq!(
        unit.restored_sum(RecoveryTarget::Time(time)).await.unwrap(),
        110
    );
}

#[tokio::test]
#[ignore = "extended: several backups and restores"]
async fn damaged_or_deleted_backup_is_never_chosen() {
    let unit = Box::pin(Unit::start()).await;
    let oldest = unit.back_up(BackupType::Full).await;
    unit.deposit(77).await;
    let full = unit.back_up(BackupType::Full).await;
    let differential = unit.back_up(BackupType::Differential).await;
    unit.deposit(33).await;
    let describe =
        |backup: &BackupSet| format!("backup {} has damaged or missing files", backup.label);
    let directory = |backup: &BackupSet| {
        let mut found = find(&unit.spec.path, &backup.label).into_iter();
        found.find(|path| path.ends_with(&backup.label)).unwrap()
    };

    // The differential backup shares the damaged files.
    let bundle = directory(&full).join("bundle/1");
    let intact = damage(&bundle);
    assert_eq!(
        unit.verify().await,
        [describe(&full), describe(&differential)]
    );
    assert_eq!(
        unit.restored_sum(RecoveryTarget::Latest).await.unwrap(),
        110
    );

    fs::write(&bundle, intact).unwrap();
    fs::remove_dir_all(directory(&oldest)).unwrap();
    let deleted = "these backups have been deleted from the repository";
    let expected = format!("{deleted}: {}", oldest.label);
    assert_eq!(unit.verify().await, [expected.as_str()]);
    assert_eq!(unit.archiver.status().error, Some(expected));
    assert_eq!(unit.archiver.status().windows[0].from, full.finished_at);

    // pgBackRest gives up at a damaged first segment.
    let mut segments = find(&unit.spec.path, "0000000200000000");
    segments = find(&segments.remove(0), "0");
    let first = segments.into_iter().min().unwrap();
    let intact = damage(&first);
    let name = first.file_name().unwrap().to_str().unwrap();
    let expected = format!("its first WAL segment {} is damaged", &name[..24]);
    assert_fails(Box::pin(unit.archiver.verify()).await, &expected);
    fs::write(&first, intact).unwrap();

    // The differential backup is lost with its full backup, so the verification takes a new backup.
    fs::remove_dir_all(directory(&full)).unwrap();
    let expected = format!("{deleted}: {}, {}", full.label, differential.label);
    assert_eq!(unit.verify().await, [expected]);
    assert!(!unit.is_restorable(differential.finished_at));
    assert_eq!(unit.verify().await, [""; 0]);
}

#[tokio::test]
#[ignore = "extended: several backups and restores"]
async fn time_before_a_missing_segment_stays_restorable() {
    let unit = Box::pin(Unit::start()).await;
    unit.back_up(BackupType::Full).await;
    unit.deposit(77).await;
    let time = Timestamp::now();
    unit.archived_deposit(33).await;
    let (_, file) = unit.archived_deposit(1).await;
    unit.archived_deposit(2).await;

    fs::remove_file(file).unwrap();
    assert_eq!(unit.verify().await.len(), 1);
    assert!(unit.is_restorable(time));
    assert_eq!(
        unit.restored_sum(RecoveryTarget::Time(time)).await.unwrap(),
        77
    );
}

#[tokio::test]
#[ignore = "extended: several backups and restores"]
async fn verification_reads_the_series_of_a_replaced_database() {
    let unit = Box::pin(Unit::start()).await;
    unit.back_up(BackupType::Full).await;
    let (segment, file) = unit.archived_deposit(77).await;
    unit.archived_deposit(33).await;

    // A copy of the series stands for the series of a replaced database.
    let current = unit.archiver.status().series.unwrap().name;
    let archive = file
        .ancestors()
        .find(|dir| dir.ends_with(&current))
        .unwrap();
    let root = archive.ancestors().nth(2).unwrap();
    for kind in ["archive", "backup"] {
        let mut copy = std::process::Command::new("cp");
        copy.args(["-a", &current, "7-0"])
            .current_dir(root.join(kind));
        assert!(copy.status().unwrap().success());
    }
    assert_eq!(unit.verify().await, [""; 0]);

    damage(
        &archive
            .with_file_name("7-0")
            .join(file.strip_prefix(archive).unwrap()),
    );
    let expected = format!(
        "in the series 7-0 of a replaced database, the WAL segment {segment} is damaged or missing"
    );
    assert_eq!(unit.verify().await, [expected]);
}
