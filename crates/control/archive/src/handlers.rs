//! HTTP handlers that back up the control store, and report on the archive.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use dujiang_access::Action;
use dujiang_api::ConditionStatus;
use dujiang_api::backup::archive::{ArchiveStatus, StoreBackupInfo};
use dujiang_control_core::Cluster;
use dujiang_control_core::archive::{Archive, ArchiveState, repository_of};
use dujiang_control_core::caller::Operator;
use dujiang_control_core::conditions::is_met;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::router::Routes;
use dujiang_service::routes;
use dujiang_types::Code;
use jiff::SignedDuration;

use crate::backups::{self, BackupState};
use crate::controller::load_state;
use crate::status::{self, ARCHIVING, BACKED_UP, COMPLETE, DURABLE, LOCKED};

/// How long after the last successful archive pass the status reports archiving as overdue. `LAG_MAX` is the threshold
/// of the alert `ArchiveLagging`, and `BACKUP_AGE_MAX` is the threshold of `StoreBackupStale`.
const LAG_MAX: SignedDuration = SignedDuration::from_hours(1);
const BACKUP_AGE_MAX: SignedDuration = SignedDuration::from_hours(6);

pub(crate) fn routes(routes: &mut Routes) {
    routes.add(
        Action::StoreBackup,
        routes!(download_store_backup, create_store_backup),
    );
    routes.add(Action::ControllersRead, routes!(get_archive_status));
}

/// Takes and returns an encrypted backup of the store and the root keys. The recovery key and each control host can open it.
#[utoipa::path(get, path = "/v1/store/backup", tag = "platform",
    responses((status = 200, body = String, content_type = "application/octet-stream")))]
async fn download_store_backup(
    State(cluster): State<Arc<Cluster>>,
    _: Operator,
) -> ApiResult<impl IntoResponse> {
    load_state(&cluster).await?;
    let (_, sealed) = backups::take(&cluster).await?;

    Ok(([(header::CONTENT_TYPE, "application/octet-stream")], sealed))
}

/// Backs up the control store to the repository now, and test-restores the backup. Then deletes the store backups whose
/// retention has ended.
#[utoipa::path(post, path = "/v1/store/backup", tag = "platform",
    responses((status = 201, body = StoreBackupInfo), (status = 409, description = "There is no repository")))]
async fn create_store_backup(
    State(cluster): State<Arc<Cluster>>,
    _: Operator,
) -> ApiResult<(StatusCode, Json<StoreBackupInfo>)> {
    if repository_of(&cluster)?.is_none() {
        let detail =
            "there is no repository; apply a BackupRepository, or run `dujiang store backup FILE`";
        return Err(ApiError::new(Code::Rejected, detail));
    }

    let state = load_state(&cluster).await?;
    Ok((
        StatusCode::CREATED,
        Json(backups::run(&cluster, &state).await?),
    ))
}

/// Returns the state of the archive and of the store's backups.
#[utoipa::path(get, path = "/v1/store/archive", tag = "platform", responses((status = 200, body = ArchiveStatus)))]
async fn get_archive_status(State(cluster): State<Arc<Cluster>>) -> ApiResult<Json<ArchiveStatus>> {
    let records = ArchiveState::read(&cluster).await?.unwrap_or_default();
    let backups = BackupState::read(&cluster).await?;
    let mut conditions = Vec::new();

    if let Err(error) = Archive::open(&cluster, &records) {
        for kind in [ARCHIVING, BACKED_UP] {
            status::set(
                &mut conditions,
                kind,
                (ConditionStatus::False, error.0.detail.as_str()),
                cluster.now(),
            );
        }
    } else {
        conditions.extend(records.conditions);
        conditions.extend(backups.conditions);
    }

    // An attempt that hangs, as on a dead mount, records no failure.
    let backed_up_at = backups.last.as_ref().map(|backup| backup.taken_at);
    for (kind, at, age_max) in [
        (ARCHIVING, records.archived_at, LAG_MAX),
        (BACKED_UP, backed_up_at, BACKUP_AGE_MAX),
    ] {
        if is_met(&conditions, kind)
            && at.is_some_and(|at| status::has_passed(age_max, at, cluster.now()))
        {
            let reason = "the next attempt is overdue; check that the repository responds";
            status::set(
                &mut conditions,
                kind,
                (ConditionStatus::False, reason),
                cluster.now(),
            );
        }
    }

    for kind in [ARCHIVING, BACKED_UP, COMPLETE, DURABLE, LOCKED] {
        if conditions.iter().all(|condition| condition.kind != kind) {
            status::set(
                &mut conditions,
                kind,
                (ConditionStatus::Unknown, "not observed yet"),
                cluster.now(),
            );
        }
    }
    conditions.sort_by(|left, right| left.kind.cmp(&right.kind));

    Ok(Json(ArchiveStatus {
        repository: repository_of(&cluster)?.map(|repository| repository.metadata.name),
        archived_at: records.archived_at,
        backup: backups.last,
        conditions,
    }))
}
