//! The quota of an application's files, and the records of their usage.
//!
//! The usage is recorded in the repositories, so that the record lasts as long as the files. Each host keeps its own
//! total in the name of an empty object, and hosts therefore need no lock. For example, `file-usage/shop/10-0-0-7_65536`
//! says that the host 10.0.0.7 has stored 65,536 bytes for the application `shop`. The usage is the sum over all hosts.

use std::collections::BTreeMap;

use dujiang_api::Object;
use dujiang_api::backup::BackupRepositorySpec;

/// The label of a `BackupRepository` that sets the quota of each listed application, in GiB.
pub const QUOTA_LABEL: &str = "files-quota-gib";
/// The quota in a repository without that label, in GiB.
pub const QUOTA_GIB_DEFAULT: u64 = 10;

/// The GiB that each listed application may store in a repository.
pub fn quota_gib(repository: &Object<BackupRepositorySpec>) -> u64 {
    match repository.metadata.labels.get(QUOTA_LABEL) {
        Some(text) => text.parse().unwrap_or(0),
        None => QUOTA_GIB_DEFAULT,
    }
}

/// The directory of an application's usage records in a repository.
pub fn records_dir(application: &str) -> String {
    format!("file-usage/{application}")
}

/// The bytes that each host has stored for one application.
#[derive(Debug, Default)]
pub struct FileUsage(BTreeMap<String, u64>);

impl FileUsage {
    /// Adds the names of one repository's records. A host's total only grows, so its largest record is current.
    pub fn merge(&mut self, records: &[String]) {
        for (host, bytes) in records.iter().filter_map(|name| name.split_once('_')) {
            let total = self.0.entry(host.to_owned()).or_default();
            *total = bytes.parse().unwrap_or(0).max(*total);
        }
    }

    /// The bytes that one host has stored.
    pub fn of_host(&self, host: &str) -> u64 {
        self.0.get(host).copied().unwrap_or(0)
    }

    /// The bytes that all hosts have stored.
    pub fn total(&self) -> u64 {
        self.0.values().copied().fold(0, u64::saturating_add)
    }
}
