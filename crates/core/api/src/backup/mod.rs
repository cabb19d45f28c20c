//! The `BackupRepository` kind: where the backups and archived WAL of units are stored, and on what schedule.

pub mod archive;
pub mod file_backup;

use std::path::{Component, Path, PathBuf};

use dujiang_types::{AppId, FieldErrors, RegionId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::backup::archive::ArchiveSchedule;
use crate::net::s3_addressing::S3Addressing;
use crate::resource::Empty;
use crate::{AccessClass, Kind, Object, ResourceSet};

/// The repository of every unit that does not name another.
pub const DEFAULT_REPOSITORY: &str = "default";
/// The value of `spec.identity` that makes the platform accept the directory or prefix as it is now, even if it is empty.
pub const NEW_IDENTITY: &str = "new";

/// The error for a path that is relative or contains `..`. The meaning of such a path depends on the process that opens
/// it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PathError {
    #[error("must be an absolute path without `..`")]
    NotNormalized,
}

/// Storage for the encrypted backups and archived WAL of units. A unit uses the repository `default` unless it names
/// another repository. The control plane keeps its records and store backups in the repository `archive`, or in
/// `default` if `archive` does not exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupRepositorySpec {
    /// An existing directory that all database and control hosts share, or the key prefix in the bucket.
    #[schema(value_type = String)]
    pub path: PathBuf,
    /// Set by the platform, and stored as `_identity` below `path`. A directory or prefix without this identity is refused. Omit the field to keep it, or set `new` to accept the location as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<String>,
    /// S3-compatible object storage, instead of a directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3Storage>,
    /// The intervals and the retention of the units' backups.
    #[serde(default)]
    pub schedule: BackupSchedule,
    /// The intervals and the retention of the control plane's archived records and store backups.
    #[serde(default, skip_serializing_if = "ArchiveSchedule::is_default")]
    pub archive: ArchiveSchedule,
    /// Lets applications keep immutable files in this repository, such as the archive of old records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<ApplicationFiles>,
}

impl BackupRepositorySpec {
    /// The identity that the repository's directory or prefix must have. `None` until the platform has marked it.
    pub fn known_identity(&self) -> Option<&str> {
        let identity = self.identity.as_deref();
        identity.filter(|identity| *identity != NEW_IDENTITY)
    }

    /// The directory or the `s3://` URL of the repository, for display to an operator.
    pub fn location(&self) -> String {
        match &self.s3 {
            Some(s3) => format!("s3://{}{}", s3.bucket, self.path.display()),
            None => self.path.display().to_string(),
        }
    }

    /// Whether the application with this id may keep files in the repository.
    pub fn keeps_files_of(&self, application: &str) -> bool {
        let mut allowed = self.files.iter().flat_map(|files| &files.applications);
        allowed.any(|id| id.as_str() == application)
    }
}

/// The applications that may keep files in a backup repository. Each file is stored in every repository that lists its
/// application, and these repositories must be in at least two regions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplicationFiles {
    /// The region in which the repository stores its data. The platform cannot verify the region.
    #[schema(value_type = String)]
    pub region: RegionId,
    /// The ids of the applications.
    #[schema(value_type = Vec<String>)]
    pub applications: Vec<AppId>,
}

/// The location and credentials of the S3 bucket that holds a backup repository. The service is reached over HTTPS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct S3Storage {
    /// The address of the S3 service, as `HOST` or `HOST:PORT`.
    pub endpoint: String,
    /// The bucket's name.
    pub bucket: String,
    /// The bucket's region.
    pub region: String,
    /// Where requests name the bucket. Default: `virtual-host` for Aliyun OSS, Tencent COS and Huawei OBS, and otherwise
    /// `path`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addressing: Option<S3Addressing>,
    /// A JSON file with `access_key` and `secret_key` on every database and control host.
    #[schema(value_type = String)]
    pub credentials_file: PathBuf,
    /// The file with the endpoint's CA certificate, on every database and control host. Default: the system's trust
    /// store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub ca_file: Option<PathBuf>,
}

/// When backups are taken, verified and deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BackupSchedule {
    /// Hours between full backups.
    pub full_hours: u16,
    /// Hours between backups of any type. A backup is differential unless a full backup is due.
    pub differential_hours: u16,
    /// Hours between test restores.
    pub verification_hours: u16,
    /// Full backups to keep, each with the differential backups and WAL that follow it.
    pub retention: u16,
    /// Seconds after which an incomplete WAL segment is archived. This time bounds the data loss if all replicas are
    /// destroyed. On a slow replication link, completing the segment takes additional time.
    pub archive_timeout_s: u16,
}

impl Default for BackupSchedule {
    fn default() -> Self {
        Self {
            full_hours: 168,
            differential_hours: 24,
            verification_hours: 168,
            retention: 4,
            archive_timeout_s: 60,
        }
    }
}

impl Kind for BackupRepositorySpec {
    type Status = Empty;

    const KIND: &'static str = "BackupRepository";
    const PLURAL: &'static str = "backuprepositories";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Bucket", "/spec/s3/bucket"),
        ("Path", "/spec/path"),
        ("Retention", "/spec/schedule/retention"),
    ];
    const ACCESS: AccessClass = AccessClass::Platform;
    // Agents write to the path and read the credentials file with their own privileges. A shorter retention erases audit entries.
    const PRIVILEGED_FIELDS: &'static [&'static str] = &["path", "s3", "archive", "files"];

    fn initial_status(&self, _now: Timestamp) -> Empty {
        Empty {}
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let Self {
            path,
            identity,
            s3,
            schedule,
            archive,
            files,
        } = &new.spec;
        if let Some(files) = files {
            errors.length("spec.files.applications", files.applications.len(), 1..=64);
        }

        errors.check("spec.path", check_path(path));
        if let Some(identity) = identity {
            errors.length("spec.identity", identity.len(), 1..=64);
        }
        if let Some(S3Storage {
            endpoint,
            bucket,
            region,
            addressing,
            credentials_file,
            ca_file,
        }) = s3
        {
            S3Addressing::validate(*addressing, endpoint, errors);
            errors.check("spec.s3.credentials_file", check_path(credentials_file));
            errors.check(
                "spec.s3.ca_file",
                ca_file.as_deref().map_or(Ok(()), check_path),
            );
            for (field, text) in [
                ("endpoint", endpoint),
                ("bucket", bucket),
                ("region", region),
            ] {
                let is_valid = text
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b".-:".contains(&byte));
                let message = "must consist of letters, digits, '.', '-' and ':'";
                errors.require(
                    is_valid && !text.is_empty(),
                    &format!("spec.s3.{field}"),
                    message,
                );
            }
        }

        // The upper bounds keep a working schedule within the thresholds of the backup alerts.
        errors.range("spec.schedule.full_hours", schedule.full_hours, 1..=31 * 24);
        errors.range(
            "spec.schedule.differential_hours",
            schedule.differential_hours,
            1..=168,
        );
        errors.range(
            "spec.schedule.verification_hours",
            schedule.verification_hours,
            1..=168,
        );
        errors.range("spec.schedule.retention", schedule.retention, 1..=1_000);
        errors.range(
            "spec.schedule.archive_timeout_s",
            schedule.archive_timeout_s,
            5..=600,
        );

        for (field, value, range) in [
            ("spec.archive.interval_s", archive.interval_s, 10..=1_800),
            (
                "spec.archive.retention_days",
                archive.retention_days,
                400..=36_600,
            ),
            (
                "spec.archive.store_backup_hours",
                archive.store_backup_hours,
                1..=4,
            ),
            (
                "spec.archive.store_backup_days",
                archive.store_backup_days,
                1..=366,
            ),
        ] {
            errors.range(field, value, range);
        }
    }
}

pub(crate) fn check_path(path: &Path) -> Result<(), PathError> {
    let is_normal =
        path.is_absolute() && !path.components().any(|part| part == Component::ParentDir);
    if is_normal {
        Ok(())
    } else {
        Err(PathError::NotNormalized)
    }
}
