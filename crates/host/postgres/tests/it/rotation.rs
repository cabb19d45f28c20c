//! A rotation of the platform secret under a primary, its standby and its backups.

use std::path::Path;
use std::sync::Arc;

use dujiang_api::backup::BackupRepositorySpec;
use dujiang_database::series::{BackupType, RecoveryTarget};
use dujiang_pki::Keyring;
use dujiang_postgres::backup::{Archiver, Repository, restore};
use dujiang_postgres::{Replica, Settings};
use dujiang_service::files;
use dujiang_types::versioned_secret::{SecretVersion, VersionedSecret};
use dujiang_types::{AppId, Secret, UnitId};
use jiff::Timestamp;
use tokio_postgres::error::SqlState;

use crate::fixtures::{Renewal, TTL_LONG_MS, node_with, promote};
use crate::lineage::source_of;
use crate::support::{Node, SECRET, set, settings, temp_dir};

/// Replaces a host's keyring with one that has these versions, the active one first.
fn write_keyring(dir: &Path, host: &str, numbers: &[u32]) -> Keyring {
    let versions = numbers.iter().map(|&number| SecretVersion {
        number,
        is_retired: false,
        value: Secret(String::from_utf8_lossy(SECRET).repeat(number as usize)),
    });
    let unit = UnitId::new("unit-1").unwrap();
    let application = AppId::new("app").unwrap();
    let keys =
        Keyring::from(VersionedSecret(versions.collect())).export([(&unit, &application, 0)]);

    let path = dir.join(format!("{host}.json"));
    files::write_json(&path, &keys).unwrap();
    Keyring::read(&path).unwrap()
}

fn host(dir: &Path, name: &str, numbers: &[u32]) -> Settings {
    Settings {
        secret: write_keyring(dir, name, numbers),
        ..settings(dir, name)
    }
}

async fn start_primary(dir: &Path) -> (Node, Renewal) {
    let primary = node_with(host(dir, "a", &[1])).await;
    let renewal = promote(&primary, 1, &set(0, &[]), TTL_LONG_MS).await;
    primary.replica.open_admission().await.unwrap();
    (primary, renewal)
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn standby_follows_a_primary_with_other_passwords() {
    let dir = temp_dir();
    let (primary, _renewal) = start_primary(dir.path()).await;
    let standby = Node::with(host(dir.path(), "b", &[1, 2])).await;
    standby
        .replica
        .copy_from(&primary.upstream())
        .await
        .unwrap();

    write_keyring(dir.path(), "a", &[2, 1]);
    assert!(primary.replica.has_outdated_passwords());
    primary.replica.set_passwords(0).await.unwrap();

    // A keyring that lags does not bring the old passwords back.
    write_keyring(dir.path(), "a", &[1, 2]);
    primary.replica.set_passwords(0).await.unwrap();
    for role in ["app", "dujiang", "dujiang_readonly", "dujiang_replication"] {
        let refusal = primary.connect_as(role).await.unwrap_err();
        assert_eq!(refusal.code(), Some(&SqlState::INVALID_PASSWORD), "{role}");
    }

    standby.replica.start().await.unwrap();
    standby.follow(&primary).await;
}

#[tokio::test]
async fn every_time_stays_restorable_and_old_key_opens_nothing_new() {
    let dir = temp_dir();
    let (primary, _renewal) = start_primary(dir.path()).await;
    let spec = serde_json::json!({"path": dir.path(), "schedule": {"retention": 2}});
    let spec: BackupRepositorySpec = serde_json::from_value(spec).unwrap();
    let replica = Arc::new(
        Replica::open(primary.replica.settings().clone())
            .await
            .unwrap(),
    );
    let repository = Repository::new(Arc::clone(&replica), spec.clone());
    let archiver = Archiver::new(repository.clone());
    let old = Box::pin(archiver.back_up(BackupType::Full)).await.unwrap();
    let name = archiver.status().series.unwrap().name;

    write_keyring(dir.path(), "a", &[2, 1]);
    replica.set_passwords(0).await.unwrap();
    archiver.archive(false).await.unwrap();
    assert_eq!(archiver.status().secret_version, Some(1));
    let during = Timestamp::now();

    // The next primary finds the unfinished change in the repository.
    let archiver = Archiver::new(repository.clone());
    archiver.archive(true).await.unwrap();
    let new = Box::pin(archiver.back_up_if_due()).await.unwrap().unwrap();
    let status = archiver.status();
    assert_eq!((status.secret_version, status.windows.len()), (Some(2), 1));

    // A later one writes nothing under the old key.
    let successor = Archiver::new(repository.clone());
    successor.archive(true).await.unwrap();
    assert_eq!(successor.status().secret_version, Some(2));

    let source = source_of(&replica, &spec, &name).await;
    for (copy, target, base) in [
        ("during", RecoveryTarget::Time(during), &old),
        ("after", RecoveryTarget::Latest, &new),
    ] {
        let restored = Box::pin(restore(&replica, copy, "test", &source, &target))
            .await
            .unwrap();
        assert_eq!(restored.backup.as_ref(), Some(&base.label));
    }

    // A removed host tries its secret in place of the new one.
    let stolen = VersionedSecret(vec![SecretVersion {
        number: 2,
        is_retired: false,
        value: Secret(String::from_utf8_lossy(SECRET).into_owned()),
    }]);
    let thief = Replica::open(Settings {
        secret: stolen.into(),
        ..settings(dir.path(), "c")
    })
    .await
    .unwrap();
    let listed = Repository::new(Arc::new(thief), spec)
        .list_series()
        .await
        .unwrap();
    assert!(
        listed[0].error.as_ref().unwrap().contains("cannot decrypt"),
        "{listed:?}"
    );

    let old_stanza = dir.path().join("unit-1/backup").join(&name);
    assert!(old_stanza.exists());
    Box::pin(archiver.back_up(BackupType::Full)).await.unwrap();
    assert!(!old_stanza.exists(), "the retention covers earlier keys");
}
