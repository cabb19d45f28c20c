//! The garbage collector: purges a deleted application, pipeline or scope together with its parts. For a scope, the
//! collector also removes the roles that users hold in the scope.

use std::time::Duration;

use dujiang_access::member::tenant_of;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::deletion::TombstoneSpec;
use dujiang_api::resource::finalizers::RETENTION_FINALIZER;
use dujiang_api::service::ServiceSpec;
use dujiang_api::storage::bucket::BucketSpec;
use dujiang_api::storage::cache::DurableCacheSpec;
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_api::{Document, Kind as _};
use dujiang_control_core::accounts::users;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::deletion::{
    DependencyGraph, PURGE_FINALIZER, defined_scope, final_backups, has_member_volumes,
    reserve_name,
};
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::{Cluster, codec};
use dujiang_store::{Txn, resources};
use dujiang_types::Scope;

use crate::audit::{self, AuditContext};
use crate::authn::factors;

/// How soon the collector notices a shorter retention period, or that a resource is no longer in use.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The controller that purges deleted resources after their retention period. Its queue keys are the store keys of
/// those resources.
pub(crate) struct GarbageCollector;

impl Controller for GarbageCollector {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        let is_marked = |document: &Document| document.metadata.deleted_at.is_some();
        let kinds = cluster.kinds.iter().filter(|kind| kind.cascades);
        let queue_all = |queue: &mut Queue| {
            let cache = cluster.unguarded_snapshot();
            for kind in kinds.clone() {
                let marked = cache
                    .documents(&kind.info.plural)
                    .filter(|document| is_marked(document));
                queue.add_all(marked.map(|document| kind.key(document.id())));
            }
        };

        match event {
            Event::Resync => queue_all(queue),
            Event::Changed(change) if change.plural() == "zones" => queue_all(queue),
            Event::Changed(change) => match (&change.old, &change.new) {
                // The enclosing scope, or the application of a bucket or a volume, may have waited for this removal.
                (Some(old), None) => {
                    queue.add_all(old.document().and_then(|old| old.scope().key()));
                    if [BucketSpec::PLURAL, ReplicatedVolumeSpec::PLURAL].contains(&change.plural())
                    {
                        queue.add(ApplicationSpec::key(change.id()));
                    }
                }
                (_, Some(new))
                    if kinds
                        .clone()
                        .any(|kind| kind.info.plural == change.plural())
                        && new.document().is_some_and(is_marked) =>
                {
                    queue.add(&change.key);
                }
                _ => {}
            },
            _ => {}
        }
    }

    async fn reconcile(&self, cluster: &Cluster, key: &str) -> ApiResult<Action> {
        // One transaction per record keeps each within the store's limits.
        loop {
            if let Some(action) =
                dujiang_control_core::cache::transaction(|| purge_next(cluster, key)).await?
            {
                return Ok(action);
            }
        }
    }
}

/// Commits the next step of purging the resource at `key`, and returns `None` so that the caller continues. If no step
/// is possible now, returns the action that says when to check again.
async fn purge_next(cluster: &Cluster, key: &str) -> ApiResult<Option<Action>> {
    let graph = DependencyGraph::new(cluster);
    let Some(target) = graph
        .get(key)
        .filter(|target| graph.cascades(target) && target.metadata.deleted_at.is_some())
    else {
        return Ok(Some(Action::Done));
    };
    let Some(txn) = next_step(cluster, &graph, target)? else {
        return Ok(Some(Action::RequeueAfter(RECHECK_INTERVAL)));
    };

    let caller = Caller::requester("controller");
    let action = dujiang_access::Action::ResourcesDelete;
    let mut event = audit::event(&caller.name, caller.via, caller.from, action, key);
    // The purge of a scope changes users, whose other roles its tenant must not see.
    if defined_scope(target).is_none() {
        event.scope = target.scope().clone();
    }

    let (result, _) = AuditContext::scope(event, cluster.commit(txn)).await;

    result.map(|_| None)
}

/// Whether the resource has a finalizer that belongs to a controller other than the garbage collector.
fn has_other_finalizers(document: &Document) -> bool {
    let mut finalizers = document.metadata.finalizers.iter();
    finalizers
        .any(|finalizer| ![RETENTION_FINALIZER, PURGE_FINALIZER].contains(&finalizer.as_str()))
}

/// Returns the next transaction in the purge of the deleted resource `target`. Returns `None` while the purge must
/// wait, for example for the retention period, for another controller's finalizer, or for a resource that still uses
/// `target`.
fn next_step(
    cluster: &Cluster,
    graph: &DependencyGraph<'_>,
    target: &Document,
) -> ApiResult<Option<Txn>> {
    let finalizers = &target.metadata.finalizers;
    let impact = graph.impact(target);
    if has_other_finalizers(target) || !impact.blockers.is_empty() || !impact.retained.is_empty() {
        return Ok(None);
    }

    if !finalizers.contains(PURGE_FINALIZER) {
        let is_expired = graph.purge_at(target).is_some_and(|at| at <= cluster.now());
        if !is_expired && (!impact.parts.is_empty() || has_member_volumes(target)) {
            return Ok(None);
        }

        let key = graph.key(target);
        let mut purging = target.clone();
        purging
            .metadata
            .finalizers
            .insert(PURGE_FINALIZER.to_owned());
        let txn = Txn::new().check(&*key, target.metadata.revision);

        return Ok(Some(txn.put(key, resources::encode(&purging)?)));
    }

    if !impact.parts.is_empty() {
        // A part with a finalizer has engine objects, and its own controller removes it. Only on a kind that cascades
        // is the retention finalizer this collector's.
        let part = impact.parts.iter().rfind(|part| {
            part.metadata.finalizers.is_empty()
                || graph.cascades(part) && !has_other_finalizers(part)
        });
        return part.map(|part| removal(cluster, graph, part)).transpose();
    }

    let cleanup = match defined_scope(target) {
        Some(scope) => revoke_next_user(graph, &scope)?,
        None => erase_next_unit(graph, target)?,
    };

    cleanup
        .map_or_else(|| removal(cluster, graph, target), Ok)
        .map(Some)
}

fn removal(cluster: &Cluster, graph: &DependencyGraph<'_>, document: &Document) -> ApiResult<Txn> {
    let key = graph.key(document);
    let mut txn = Txn::new()
        .check(&*key, document.metadata.revision)
        .delete(key);
    reserve_name(cluster, document, &mut txn)?;

    // A service's backups are named after its application, which is removed first.
    if document.kind == ApplicationSpec::KIND
        && let Some(service) = graph.resources.get::<ServiceSpec>(document.id())
    {
        let uid = &document.metadata.uid;
        let backups = &service.status.backups;
        final_backups::keep(cluster, &service.to_document(), uid, backups, &mut txn)?;
    }
    if document.kind == ApplicationSpec::KIND
        && let Some(application) = graph.resources.get::<ApplicationSpec>(document.id())
    {
        let backups = application.status.member_backup_list();
        final_backups::keep(cluster, document, &document.metadata.uid, backups, &mut txn)?;
    }
    if document.kind == DurableCacheSpec::KIND
        && let Some(cache) = graph.resources.get::<DurableCacheSpec>(document.id())
    {
        let uid = &cache.spec.application_uid;
        final_backups::keep(cluster, document, uid, &cache.status.backups, &mut txn)?;
    }

    Ok(txn)
}

/// Returns the transaction that makes hosts erase the files of one former unit of a purged application, by detaching
/// the unit's tombstone from the application. Returns `None` if no such unit remains.
fn erase_next_unit(graph: &DependencyGraph<'_>, application: &Document) -> ApiResult<Option<Txn>> {
    let uid = Some(&application.metadata.uid);
    let mut tombstones = graph.resources.list::<TombstoneSpec>();
    let Some(mut tombstone) = tombstones
        .find(|tombstone| tombstone.spec.application_uid.as_ref() == uid)
        .cloned()
    else {
        return Ok(None);
    };

    tombstone.spec.application_uid = None;
    let mut txn = Txn::new();
    txn.save(&tombstone)?;

    Ok(Some(txn))
}

/// Returns the transaction that removes the next user's roles within a purged scope, or `None` if no user has any. The
/// roles would otherwise apply to a later scope with the same name. The member accounts of a purged tenant are deleted.
fn revoke_next_user(graph: &DependencyGraph<'_>, scope: &Scope) -> ApiResult<Option<Txn>> {
    for record in graph.resources.records(users::PREFIX) {
        let key = record.entry.key.as_str();
        let name = &key[users::PREFIX.len()..];
        let txn = Txn::new().check(key, record.entry.revision);
        if tenant_of(name) == Some(scope.as_str()) {
            return Ok(Some(txn.delete(key).delete(factors::key(name))));
        }

        let mut user = codec::decode::<users::User>(&record.entry)?.value;
        let granted = user.roles.len();
        user.roles.retain(|grant| !scope.contains(&grant.scope));
        if user.roles.len() < granted {
            return Ok(Some(txn.put(key, codec::encode(&user)?)));
        }
    }

    Ok(None)
}
