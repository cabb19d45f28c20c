//! The records that go into a new store.

use std::collections::BTreeMap;

use bytes::Bytes;
use dujiang_api::Kind as _;
use dujiang_api::host::{Host, HostSpec};
use dujiang_failover::restore::{self, RestorePlan};
use dujiang_service::build;
use dujiang_store::backup::BackupEntry;
use dujiang_store::offline::OfflineRecords;
use dujiang_types::{Failure, HostId, Revision};
use serde::Serialize;

/// A summary of the new control store that a restore or a recovery has created.
#[derive(Debug, Serialize)]
pub struct Replacement {
    /// The name of the operation that records the restore or recovery in the new store.
    pub operation: String,
    /// The number of records in the new control store that the restore or recovery has created.
    pub entries: usize,
    /// The new store's generation, which is also its first revision. It tells the new store from the stores that
    /// existed before the restore or recovery.
    pub generation: Revision,
    /// Whether the new store contains the audit log of this host's old store.
    pub keeps_audit_log: bool,
    /// The accounts that the restore has disabled, because their access may have ended since the backup.
    pub locked_accounts: Vec<String>,
    /// The subscriptions, flow rules and secrets that the restore has left out, because they were deleted or changed since the backup.
    pub omitted_grants: Vec<String>,
    /// The records with secrets that have the values of the backup, because their later values are unknown.
    pub unchecked_secrets: Vec<String>,
}

/// Converts the records of a backup, or of a surviving etcd member, into the content of a new control store according
/// to `plan`. Returns the keys and values sorted by key, and a summary. Nothing is written yet.
pub(super) fn convert(
    records: &[BackupEntry],
    plan: &RestorePlan,
) -> Result<(Vec<(String, Bytes)>, Replacement), Failure> {
    let entries = restore::entries(records, plan).map_err(|error| {
        Failure::because("cannot restore the records", &error).hint("nothing was changed")
    })?;
    let replacement = Replacement {
        operation: plan.operation.name().to_owned(),
        entries: entries.len(),
        generation: plan.restored.generation(),
        keeps_audit_log: true,
        locked_accounts: Vec::new(),
        omitted_grants: Vec::new(),
        unchecked_secrets: Vec::new(),
    };

    Ok((entries, replacement))
}

/// Decodes the specs of all `Host` resources among a store's records, by host name.
pub(super) fn hosts(records: &[BackupEntry]) -> Result<BTreeMap<HostId, HostSpec>, Failure> {
    let offline = OfflineRecords::new(build::current(), records).map_err(Failure::failed)?;
    let mut hosts = BTreeMap::new();
    for entry in records {
        let key = &entry.key;
        if let Some((HostSpec::PLURAL, name)) = key.split_once('/') {
            let host: Host = offline
                .decode(entry)
                .map_err(|error| Failure::because(format!("cannot read {key}"), &error))?;
            hosts.insert(HostId::new(name).map_err(Failure::failed)?, host.spec);
        }
    }

    Ok(hosts)
}
