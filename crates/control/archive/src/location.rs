//! Decides whether a repository can serve as the archive.
//!
//! Hosts share no files, so the same path can be another directory on each. Every control server therefore writes a
//! heartbeat into a directory, and the leader uses it only while it sees another server's.

use std::sync::Arc;
use std::time::Duration;

use dujiang_api::ConditionStatus;
use dujiang_backup::{Error, Repository};
use dujiang_control_core::Cluster;
use dujiang_control_core::archive::{Archive, ArchiveState, repository_of, unavailable};
use dujiang_control_core::controller::Periodic;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_types::Code;
use jiff::{SignedDuration, Timestamp};

use crate::status::has_passed;

const HEARTBEATS: &str = "heartbeats";
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);
const HEARTBEAT_AGE_MAX: SignedDuration = SignedDuration::from_mins(5);

fn is_one_machine(cluster: &Cluster) -> bool {
    !cluster.store().is_shared() || cluster.local_server().address.ip().is_loopback()
}

fn own_name(cluster: &Cluster) -> String {
    cluster
        .local_server()
        .address
        .ip()
        .to_string()
        .replace(':', "_")
}

pub(crate) fn heartbeat(cluster: &Cluster) -> Periodic {
    let cluster = cluster.handle();
    Periodic::new(HEARTBEAT_INTERVAL, move || {
        Box::pin(write_heartbeat(cluster.clone()))
    })
}

async fn write_heartbeat(cluster: Arc<Cluster>) -> ApiResult<()> {
    if is_one_machine(&cluster)
        || repository_of(&cluster)?.is_none_or(|repository| repository.spec.s3.is_some())
    {
        return Ok(());
    }
    let Some(state) = ArchiveState::read(&cluster).await? else {
        return Ok(());
    };

    let archive = Archive::open(&cluster, &state)?;
    let key = archive.key(&format!("{HEARTBEATS}/{}", own_name(&cluster)));
    archive
        .repository
        .put(&key, cluster.now().to_string().into_bytes(), None)
        .await
        .map_err(unavailable)
}

async fn sees_other_server(
    repository: &Repository,
    dir: &str,
    own: &str,
    now: Timestamp,
) -> Result<bool, Error> {
    for name in repository.list(dir).await? {
        let content = repository
            .get(&format!("{dir}/{name}"))
            .await?
            .unwrap_or_default();
        let written_at = String::from_utf8_lossy(&content).parse::<Timestamp>();
        if name != own && written_at.is_ok_and(|at| !has_passed(HEARTBEAT_AGE_MAX, at, now)) {
            return Ok(true);
        }
    }

    Ok(false)
}

/// Returns the status and reason of the condition `Durable`, which says whether the repository survives the loss of a
/// control host. On a platform with several machines, fails if the repository is a directory that no other control host
/// shares.
pub(crate) async fn durability(
    cluster: &Cluster,
    archive: &Archive,
) -> ApiResult<(ConditionStatus, &'static str)> {
    if archive.resource.spec.s3.is_some() {
        return Ok((ConditionStatus::True, "the repository is an S3 bucket"));
    }
    if is_one_machine(cluster) {
        return Ok((
            ConditionStatus::False,
            "the directory can be lost with this machine; set spec.s3 in the BackupRepository",
        ));
    }

    let is_shared = sees_other_server(
        &archive.repository,
        &archive.key(HEARTBEATS),
        &own_name(cluster),
        cluster.now(),
    )
    .await;
    if is_shared.map_err(unavailable)? {
        return Ok((
            ConditionStatus::Unknown,
            "control hosts share the directory; make sure that none of them stores it",
        ));
    }

    let detail = format!(
        "no other control host shares {}; mount it on all of them, or set spec.s3 in the BackupRepository",
        archive.resource.spec.path.display()
    );
    Err(ApiError::new(Code::ArchiveUnavailable, detail))
}

/// Returns the `s3://` URL or the file path of an archive object, for display to an operator.
pub(crate) fn describe(archive: &Archive, name: &str) -> String {
    let spec = &archive.resource.spec;
    let path = spec.path.join(archive.key(name));

    match &spec.s3 {
        Some(s3) => format!("s3://{}{}", s3.bucket, path.display()),
        None => path.display().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use dujiang_api::backup::archive::ArchiveSchedule;
    use dujiang_api::backup::{BackupRepositorySpec, BackupSchedule};

    use super::*;

    #[tokio::test]
    async fn directory_is_shared_only_while_another_server_writes_to_it() {
        let dir = tempfile::tempdir().unwrap();
        let spec = BackupRepositorySpec {
            path: dir.path().to_owned(),
            identity: None,
            s3: None,
            schedule: BackupSchedule::default(),
            archive: ArchiveSchedule::default(),
            files: None,
        };
        let repository = Repository::open(&spec).unwrap();
        let now = Timestamp::UNIX_EPOCH;
        repository
            .put("heartbeats/a", now.to_string().into_bytes(), None)
            .await
            .unwrap();

        for (own, at, expected) in [
            ("a", now, false),
            ("b", now, true),
            ("b", now + HEARTBEAT_AGE_MAX, false),
        ] {
            assert_eq!(
                sees_other_server(&repository, HEARTBEATS, own, at)
                    .await
                    .unwrap(),
                expected
            );
        }
    }
}
