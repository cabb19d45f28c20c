//! The admission rules for deleting a resource, for writing while it is deleted, and for restoring it.

use dujiang_api::operation::OperationSpec;
use dujiang_api::resource::finalizers::{FINAL_BACKUP_FINALIZER, RETENTION_FINALIZER};
use dujiang_api::service::ServiceSpec;
use dujiang_api::storage::bucket::BucketSpec;
use dujiang_api::storage::cache::DurableCacheSpec;
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_api::{Document, DynKind, Kind as _};
use dujiang_store::{Txn, resources};
use dujiang_types::ObjectMeta;
use dujiang_types::validation::join;

use super::graph::{DependencyGraph, defined_scope, has_member_volumes};
use super::tombstones;
use crate::Cluster;
use crate::error::{ApiError, ApiResult, rejected};

/// The finalizer that the garbage collector sets before removing a resource's first part. From then on the deletion is
/// final, regardless of the clock or the zone's retention.
pub const PURGE_FINALIZER: &str = "dujiang/purge";

/// The maximum number of dependent resources that are named in the error that refuses a deletion.
const LISTED_MAX: usize = 20;
/// The types of the operations that can target a deleted resource.
const LIFECYCLE_OPERATIONS: [&str; 3] = ["apply", "delete", "undelete"];

fn deleted(name: &str) -> ApiError {
    rejected(format!(
        "{name} is deleted; restore it with `dujiang undelete`, or wait until it is purged"
    ))
}

/// Fails with 409 if the resource is marked as deleted, although its record still exists.
pub fn require_live(metadata: &ObjectMeta) -> ApiResult<()> {
    metadata
        .deleted_at
        .map_or(Ok(()), |_| Err(deleted(&metadata.name)))
}

/// Returns the resource as marked for deletion. Fails with 409 if its kind forbids that, or if it is in use.
pub fn admit_deletion(
    cluster: &Cluster,
    kind: &DynKind,
    document: &Document,
) -> ApiResult<Document> {
    let mut marked = document.clone();
    let metadata = &mut marked.metadata;
    if metadata.deleted_at.is_some() && metadata.finalizers.contains(RETENTION_FINALIZER) {
        return Ok(marked);
    }

    (kind.check_deletion)(document).map_err(ApiError)?;
    let graph = DependencyGraph::new(cluster);
    let impact = graph.impact(document);
    if !impact.blockers.is_empty() {
        let blockers = graph.describe(&impact.blockers, document);
        return Err(rejected(format!(
            "{} is in use by {}; change or delete those first",
            document.name(),
            join(blockers.iter().take(LISTED_MAX))
        )));
    }

    let units = impact
        .parts
        .iter()
        .filter(|part| part.kind == UnitSpec::KIND);
    for unit in units.filter_map(|part| part.typed::<UnitSpec>().ok()) {
        unit.check_no_import().map_err(ApiError)?;
    }

    metadata.deleted_at.get_or_insert(cluster.now());
    // The garbage collector also revokes the roles in a scope.
    let is_retained = !impact.parts.is_empty()
        || !impact.retained.is_empty()
        || has_member_volumes(document)
        || defined_scope(document).is_some();
    if is_retained {
        metadata.finalizers.insert(RETENTION_FINALIZER.to_owned());
    }

    // The generation tells the final backups of two deletions apart.
    let is_backed_up = needs_final_backup(document, &impact.parts);
    if is_backed_up {
        metadata
            .finalizers
            .insert(FINAL_BACKUP_FINALIZER.to_owned());
    }
    metadata.generation += u64::from(is_retained || is_backed_up);

    Ok(marked)
}

/// Whether a resource or one of its parts has data that the platform can back up.
fn needs_final_backup(document: &Document, parts: &[&Document]) -> bool {
    let has_files = |resource: &Document| {
        resource.kind == BucketSpec::KIND || resource.kind == ReplicatedVolumeSpec::KIND
    };
    let has_script = |part: &Document| !part.spec["members"]["scripts"]["backup"][0].is_null();

    has_files(document)
        || has_member_volumes(document) && has_script(document)
        || parts.iter().any(|part| {
            has_files(part)
                || part.kind == UnitSpec::KIND
                || part.kind == DurableCacheSpec::KIND
                || document.kind == ServiceSpec::KIND && has_script(part)
        })
}

/// Whether a resource is deleted, and still needs its final backup.
pub fn awaits_final_backup(metadata: &ObjectMeta) -> bool {
    metadata.deleted_at.is_some() && metadata.finalizers.contains(FINAL_BACKUP_FINALIZER)
}

/// Fails with 409 if deleting the resource would delete others, which the caller has not confirmed.
pub(crate) fn require_no_parts(cluster: &Cluster, document: &Document) -> ApiResult<()> {
    let graph = DependencyGraph::new(cluster);
    let parts = graph.describe(&graph.impact(document).parts, document);
    if parts.is_empty() {
        return Ok(());
    }

    Err(rejected(format!(
        "{} is in use by {}; confirm with cascade=true that they are deleted too",
        document.name(),
        join(parts.iter().take(LISTED_MAX))
    )))
}

/// Fails with 409 if a write changes a deleted resource, starts to depend on one, or takes a reserved name.
///
/// With `may_skip_backup`, the caller can give up a final backup that cannot succeed.
pub fn admit_write(
    cluster: &Cluster,
    new: &Document,
    old: Option<&Document>,
    may_skip_backup: bool,
) -> ApiResult<()> {
    let graph = DependencyGraph::new(cluster);
    if new.kind == OperationSpec::KIND {
        return admit_operation(&graph, new);
    }

    match old {
        None => tombstones::check_name(cluster, new)?,
        Some(old)
            if graph.cascades(old) && graph.is_deleted(old)
                || awaits_final_backup(&old.metadata) =>
        {
            let before = &old.metadata.finalizers;
            let after = &new.metadata.finalizers;
            let is_removable = |finalizer: &String| match finalizer.as_str() {
                RETENTION_FINALIZER | PURGE_FINALIZER => false,
                FINAL_BACKUP_FINALIZER => may_skip_backup,
                _ => true,
            };

            let only_removes_finalizers = new.spec == old.spec
                && after != before
                && after.is_subset(before)
                && before.difference(after).all(is_removable);
            if !only_removes_finalizers {
                return Err(deleted(old.name()));
            }
        }
        Some(_) => {}
    }

    let had_finalizer = old.is_some_and(|old| old.metadata.finalizers.contains(PURGE_FINALIZER));
    if new.metadata.finalizers.contains(PURGE_FINALIZER) && !had_finalizer {
        return Err(ApiError::invalid(format!(
            "metadata.finalizers: {PURGE_FINALIZER} is reserved for the platform"
        )));
    }

    let existing = old.map_or_default(|old| graph.dependencies(old));
    let added = graph
        .dependencies(new)
        .into_iter()
        .find(|dependency| graph.is_deleted(dependency) && !existing.contains(dependency));

    added.map_or(Ok(()), |dependency| Err(deleted(dependency.name())))
}

/// Refuses a new operation on a deleted resource, other than apply, delete and undelete. Operations on parts stay
/// possible: the units of a deleted application are still backed up and moved.
fn admit_operation(graph: &DependencyGraph<'_>, operation: &Document) -> ApiResult<()> {
    let spec = operation
        .typed::<OperationSpec>()
        .map_err(ApiError::internal)?
        .spec;
    if LIFECYCLE_OPERATIONS.contains(&spec.kind.as_str()) {
        return Ok(());
    }

    match graph.get(&format!("{}/{}", spec.target.kind, spec.target.name)) {
        Some(target) if graph.cascades(target) && graph.is_deleted(target) => {
            Err(deleted(target.name()))
        }
        _ => Ok(()),
    }
}

/// Fails with 409 if a deleted resource cannot be undeleted: its purge has begun, or the resource or one of its parts
/// depends on another deleted resource.
pub fn check_restorable(cluster: &Cluster, document: &Document) -> ApiResult<()> {
    if document.metadata.finalizers.contains(PURGE_FINALIZER) {
        return Err(rejected(format!(
            "the retention period of {} has ended",
            document.name()
        )));
    }

    let graph = DependencyGraph::new(cluster);
    let mut restored = graph.impact(document).parts;
    restored.push(document);
    let keys: Vec<String> = restored.iter().map(|part| graph.key(part)).collect();

    let missing = restored
        .iter()
        .flat_map(|part| graph.dependencies(part))
        .find(|dependency| graph.is_deleted(dependency) && !keys.contains(&graph.key(dependency)));
    match missing {
        Some(missing) => Err(rejected(format!(
            "{} is deleted; undelete it first",
            missing.name()
        ))),
        None => Ok(()),
    }
}

/// Undeletes a resource: returns the document without its deletion time and without the finalizers for retention and
/// the final backup. The caller must store the result. Fails with 409 if the resource is not deleted.
pub fn restore(mut document: Document) -> ApiResult<Document> {
    let metadata = &mut document.metadata;
    if metadata.deleted_at.take().is_none() {
        return Err(rejected(format!("{} is not deleted", metadata.name)));
    }

    metadata.finalizers.remove(RETENTION_FINALIZER);
    metadata.finalizers.remove(FINAL_BACKUP_FINALIZER);
    metadata.generation += 1;

    Ok(document)
}

/// Whether the resource's deletion is complete, so that its record can be removed: the resource is marked as deleted,
/// and has no finalizers left.
pub fn is_complete(document: &Document) -> bool {
    document.metadata.deleted_at.is_some() && document.metadata.finalizers.is_empty()
}

/// The transaction that stores a resource, or removes it if its deletion is complete.
pub(crate) fn store_or_remove(kind: &DynKind, document: &Document) -> ApiResult<Txn> {
    let key = kind.key(document.id());
    let txn = Txn::new().check(&*key, document.metadata.revision);

    Ok(if is_complete(document) {
        txn.delete(key)
    } else {
        txn.put(key, resources::encode(document)?)
    })
}
