//! Limits the bytes that one application stores as files in backup repositories.

use std::net::IpAddr;
use std::sync::Arc;

use dujiang_api::Object;
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_backup::Repository;
use dujiang_backup::application_files::{self, FileError, FileRepository};
use dujiang_backup::file_usage::{FileUsage, quota_gib, records_dir};
use dujiang_types::error::chain;

/// A smaller file counts as this many bytes, which also limits the number of files.
const FILE_BYTES_MIN: u64 = 64 << 10;

/// Why an uploaded file was not stored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UploadError {
    #[error(
        "the application's files would exceed their quota of {gib} GiB; an operator can set the label files-quota-gib of the BackupRepository {repository} to a larger whole number"
    )]
    QuotaExceeded { gib: u64, repository: String },
    #[error(transparent)]
    File(#[from] FileError),
}

/// The quota of one application, as one host enforces it.
pub(crate) struct FileQuota {
    pub(crate) application: String,
    pub(crate) host: IpAddr,
    /// The repositories that list the application. Each has a copy of every file, so the smallest quota applies.
    pub(crate) repositories: Vec<Object<BackupRepositorySpec>>,
}

fn not_stored(repository: &str, error: &dujiang_backup::Error) -> FileError {
    FileError::NotStored(format!("{repository}: {}", chain(error)))
}

impl FileQuota {
    fn check(&self, bytes: u64) -> Result<(), UploadError> {
        for repository in &self.repositories {
            let gib = quota_gib(repository);
            if bytes > gib.saturating_mul(1 << 30) {
                let repository = repository.id().to_owned();
                return Err(UploadError::QuotaExceeded { gib, repository });
            }
        }

        Ok(())
    }

    /// Stores a new file in `targets` if the quota allows, and adds the file's size to the usage.
    ///
    /// On one host, the calls for an application must neither overlap nor be cancelled. Hosts do not wait for each
    /// other, so each host can exceed the quota by one file.
    pub(crate) async fn store(
        &self,
        targets: &[Arc<FileRepository>],
        name: &str,
        content: &[u8],
    ) -> Result<(), UploadError> {
        let dir = records_dir(&self.application);
        let mut usage = FileUsage::default();
        let mut listings = Vec::new();
        for resource in &self.repositories {
            let id = resource.id();
            let repository =
                Repository::open(&resource.spec).map_err(|error| not_stored(id, &error))?;
            let records = repository
                .list(&dir)
                .await
                .map_err(|error| not_stored(id, &error))?;
            usage.merge(&records);
            listings.push((id, repository, records));
        }

        let bytes = FILE_BYTES_MIN.max(content.len() as u64);
        self.check(usage.total().saturating_add(bytes))?;

        // A failed upload counts only if it has left a copy. Its retry is then a repair, which does not count.
        let mut result = application_files::put(targets, name, content).await;
        if result.is_err() && application_files::get(targets, name).await.is_err() {
            return result.map_err(UploadError::File);
        }

        let host = self.host.to_string().replace(['.', ':'], "-");
        let total = bytes.saturating_add(usage.of_host(&host));
        let prefix = format!("{host}_");
        let key = format!("{dir}/{prefix}{total}");
        for (id, repository, records) in &listings {
            if let Err(error) = repository.put(&key, Vec::new(), None).await {
                result = Err(not_stored(id, &error));
                continue;
            }

            for record in records {
                // An outdated record is harmless, and a bucket with a default retention refuses to delete it.
                let outdated = format!("{dir}/{record}");
                if record.starts_with(&prefix) && repository.delete(&outdated).await.is_err() {
                    break;
                }
            }
        }

        result.map_err(UploadError::File)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use dujiang_api::resource::Empty;
    use dujiang_backup::file_usage::{QUOTA_GIB_DEFAULT, QUOTA_LABEL};
    use serde_json::json;

    use super::*;

    /// Files, each with its SHA-256.
    const FIRST: (&str, &str) = (
        "a",
        "ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb",
    );
    const SECOND: (&str, &str) = (
        "b",
        "3e23e8160039594a33894f6564e1b1348bbd7a0088d42c4acb73eeaed59c009d",
    );

    async fn store(quota: &FileQuota, (content, name): (&str, &str)) -> Result<(), UploadError> {
        let mut targets = Vec::new();
        for repository in &quota.repositories {
            targets.push(FileRepository::new(repository.id(), &repository.spec));
        }
        quota.store(&targets, name, content.as_bytes()).await
    }

    #[tokio::test]
    async fn files_of_all_hosts_count_against_the_quota() {
        let dir = tempfile::tempdir().unwrap();
        let mut quota = FileQuota {
            application: "shop".to_owned(),
            host: IpAddr::from([10, 0, 0, 7]),
            repositories: Vec::new(),
        };
        for region in ["east", "west"] {
            let path = dir.path().join(region);
            fs::create_dir_all(path.join("file-usage/shop")).unwrap();
            let spec = json!({"path": path, "files": {"region": region, "applications": ["shop"]}});
            let spec: BackupRepositorySpec = serde_json::from_value(spec).unwrap();
            quota
                .repositories
                .push(Object::<BackupRepositorySpec>::new(region, spec, Empty {}));
        }

        // Another host has left room for one file, which a refused upload does not take.
        let used = (QUOTA_GIB_DEFAULT << 30) - FILE_BYTES_MIN;
        fs::write(
            dir.path()
                .join(format!("west/file-usage/shop/10-0-0-8_{used}")),
            "",
        )
        .unwrap();
        store(&quota, ("other", FIRST.1)).await.unwrap_err();
        store(&quota, FIRST).await.unwrap();

        let error = store(&quota, SECOND).await.unwrap_err();
        assert!(
            matches!(error, UploadError::QuotaExceeded { .. }),
            "{error}"
        );
        assert_eq!(
            fs::read_dir(dir.path().join("east/files")).unwrap().count(),
            1
        );

        for repository in &mut quota.repositories {
            let labels = &mut repository.metadata.labels;
            labels.insert(QUOTA_LABEL.to_owned(), "11".to_owned());
        }
        store(&quota, SECOND).await.unwrap();

        let east = Repository::open(&quota.repositories[0].spec).unwrap();
        assert_eq!(
            east.list("file-usage/shop").await.unwrap(),
            ["10-0-0-7_131072"]
        );
    }
}
