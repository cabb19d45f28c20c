//! Keeps the name of a removed unit or tenant from passing to a new owner.
//!
//! A unit's passwords, files, backups and telemetry are found by the unit's id, so that they survive the loss of the
//! control store. A tenant's usage, invoices and audit entries are found by the tenant's name. A new owner of the name
//! would inherit all of them.

use dujiang_api::application::ApplicationSpec;
use dujiang_api::application::member_set;
use dujiang_api::deletion::TombstoneSpec;
use dujiang_api::resource::Empty;
use dujiang_api::storage::cache::DurableCacheSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_api::{Document, Kind as _, Object};
use dujiang_store::Txn;
use dujiang_types::Code;
use dujiang_types::scope::ScopeLevel;
use uuid::Uuid;

use super::graph::{DependencyGraph, defined_scope, has_member_volumes};
use crate::Cluster;
use crate::error::{ApiError, ApiResult};

/// Whether the name in the store key `key`, such as `units/unit-1`, is reserved by the tombstone of a removed resource.
pub fn is_reserved(cluster: &Cluster, key: &str) -> bool {
    cluster
        .cache
        .reader()
        .record(&TombstoneSpec::key(&TombstoneSpec::name_for(key)))
        .is_some()
}

fn needs_tombstone(document: &Document) -> bool {
    document.kind == UnitSpec::KIND
        || defined_scope(document).is_some_and(|scope| scope.level() == ScopeLevel::Tenant)
}

fn application_uid(graph: &DependencyGraph<'_>, unit: &Document) -> Option<String> {
    let application = graph.get(&ApplicationSpec::key(unit.spec["application"].as_str()?))?;
    Some(application.metadata.uid.clone())
}

/// Adds a tombstone to `txn`, the transaction that removes `document`. For a unit or tenant, the tombstone keeps a new
/// owner from taking the name and inheriting the old data. A durable cache and an application with members also get a
/// tombstone, under the application's UID; other kinds get none.
pub fn reserve_name(cluster: &Cluster, document: &Document, txn: &mut Txn) -> ApiResult<()> {
    let graph = DependencyGraph::new(cluster);
    let key = if needs_tombstone(document) {
        graph.key(document)
    } else if document.kind == DurableCacheSpec::KIND
        && let Ok(cache) = document.typed::<DurableCacheSpec>()
    {
        // Its files are named after the UID, so they are erased while the name becomes free.
        DurableCacheSpec::key(&cache.spec.application_uid)
    } else if has_member_volumes(document) {
        member_set::volumes_dir(&document.metadata.uid)
    } else {
        return Ok(());
    };

    let name = TombstoneSpec::name_for(&key);
    let spec = TombstoneSpec {
        key,
        path: document.path(),
        application_uid: application_uid(&graph, document),
    };

    let mut tombstone = Object::new(name, spec, Empty {});
    tombstone.metadata.uid = Uuid::new_v4().to_string();
    tombstone.metadata.created_at = Some(cluster.now());
    if let Some(earlier) = graph.resources.record(&tombstone.key()) {
        tombstone.metadata.revision = earlier.entry.revision;
    }

    Ok(txn.save(&tombstone)?)
}

/// Fails with 409 if a new unit or tenant has the name of a removed one, whose backups or invoices it would inherit. An
/// application may reuse the name of its own former unit.
pub(super) fn check_name(cluster: &Cluster, new: &Document) -> ApiResult<()> {
    let graph = DependencyGraph::new(cluster);
    let key = graph.key(new);
    if !needs_tombstone(new) || !is_reserved(cluster, &key) {
        return Ok(());
    }

    let name = TombstoneSpec::name_for(&key);
    let owner = graph
        .resources
        .get::<TombstoneSpec>(&name)
        .and_then(|tombstone| tombstone.spec.application_uid.clone());
    if owner.is_some() && owner == application_uid(&graph, new) {
        return Ok(());
    }

    let detail = format!(
        "backups or invoices of an earlier {} may remain; choose another name, or have an administrator delete tombstones/{name} to take them over",
        new.name()
    );
    Err(ApiError::new(Code::Rejected, detail))
}
