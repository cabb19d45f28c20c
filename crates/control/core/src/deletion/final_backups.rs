//! Keeps the last backup of a bucket, a volume or a service restorable, after the purge has removed its list of backups.

use dujiang_api::backup::file_backup::FileBackup;
use dujiang_api::deletion::FinalBackupSpec;
use dujiang_api::resource::Empty;
use dujiang_api::{Document, Object};
use dujiang_store::Txn;
use dujiang_types::scope::{name_of, sibling_id};
use dujiang_types::{Code, Scope};
use uuid::Uuid;

use crate::Cluster;
use crate::cache::ResourceCache;
use crate::caller::Caller;
use crate::error::{ApiError, ApiResult};

fn environment_uid(cluster: &Cluster, scope: &Scope) -> Option<String> {
    let cache = cluster.unguarded_snapshot();
    let environment = cache.record(&scope.key()?)?.document()?;
    Some(environment.metadata.uid.clone())
}

/// Adds the `FinalBackup` of the resource `purged` to `txn`, the transaction that removes the resource.
/// `uid` names the restic repositories of `backups`. A resource without a backup gets no record.
pub fn keep(
    cluster: &Cluster,
    purged: &Document,
    uid: &str,
    backups: &[FileBackup],
    txn: &mut Txn,
) -> ApiResult<()> {
    let Some(backup) = backups.last() else {
        return Ok(());
    };

    let spec = FinalBackupSpec {
        source_kind: purged.kind.to_string(),
        source_name: purged.name().to_owned(),
        class: purged.spec["class"].as_str().map(str::to_owned),
        uid: uid.to_owned(),
        environment_uid: environment_uid(cluster, purged.scope()),
        backup: backup.clone(),
    };
    let prefix = format!("{:.40}", purged.name());
    let name = format!("{}-{uid:.8}", prefix.trim_end_matches('-'));

    let mut record = Object::<FinalBackupSpec>::new(name, spec, Empty {}).in_scope(purged.scope());
    record.metadata.uid = Uuid::new_v4().to_string();
    record.metadata.created_at = Some(cluster.now());
    Ok(txn.save(&record)?)
}

/// The `FinalBackup` with this name in the environment of `target`, the id of an application or a service.
pub fn find<'a>(
    cache: &'a ResourceCache,
    target: &str,
    name: &str,
) -> Option<&'a Object<FinalBackupSpec>> {
    cache.get::<FinalBackupSpec>(&sibling_id(target, name_of(name)))
}

/// Fails with 403 if the backup is from an earlier environment with the same name, unless the caller is an administrator.
pub fn authorize(
    cluster: &Cluster,
    caller: &Caller,
    record: &Object<FinalBackupSpec>,
) -> ApiResult<()> {
    if record.spec.environment_uid == environment_uid(cluster, record.scope())
        || caller.is_administrator()
    {
        return Ok(());
    }

    let detail = "the backup is from an earlier environment with this name, so only an administrator can restore it";
    Err(ApiError::new(Code::Forbidden, detail))
}
