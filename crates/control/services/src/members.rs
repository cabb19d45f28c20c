//! The controller of clustered applications: creates their secret, lists their callers, records their first start, and
//! closes them during a restore and for their final backup. It also closes a durable cache during its restore.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::application::member_set::CLUSTER_SECRET;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::config::ConfigSpec;
use dujiang_api::operation::{Operation, OperationSpec, Params};
use dujiang_api::service::RestoreService;
use dujiang_api::storage::cache::{DurableCacheSpec, RestoreCache};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::ApiResult;
use uuid::Uuid;

use crate::final_backup::{advance_own, has_stopping_caller};
use crate::keys::{add_secret, read_secret};
use crate::observation::{ObservedMember, observe};

/// How often the reports of a new cluster are examined, until all its members have been ready, and those of a deleted
/// application until its final backup.
const START_INTERVAL: Duration = Duration::from_millis(500);

/// The steps of a restore during which no application may write: the backup of the current data, and the replacement.
pub(crate) const CLOSED_STEPS: [&str; 2] = ["backup", "restore"];

/// The controller of applications with members. Its queue keys are application ids.
pub(crate) struct Members;

impl Controller for Members {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        let has_members = |application: &&Application| application.spec.members.is_some();
        if event.is_resync() {
            let cache = cluster.unguarded_snapshot();
            let clustered = cache.applications.values().filter(has_members);
            queue.add_all(clustered.map(Application::id));
            queue.add_all(cache.caches.keys());
        }

        for application in event.versions::<ApplicationSpec>() {
            let used = application.declared_uses().into_keys();
            queue.add_all(used.map(|name| application.scope().id_of(name)));
        }
        let restores = event.versions::<OperationSpec>().filter(|operation| {
            is_closing::<RestoreService>(operation) || is_closing::<RestoreCache>(operation)
        });
        queue.add_all(restores.map(|operation| operation.spec.target.name.as_str()));

        let written = event.written::<ApplicationSpec>().filter(has_members);
        queue.add_all(written.map(Application::id));
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();
        let is_restored =
            || is_closed::<RestoreCache>(&cache, id) || is_closed::<RestoreService>(&cache, id);
        if let Some(stored) = cache.get::<DurableCacheSpec>(id)
            && stored.status.is_closed != is_restored()
        {
            let mut durable = stored.clone();
            durable.status.is_closed = !stored.status.is_closed;
            cluster.save(durable).await?;
        }

        let Some(stored) = cache
            .get::<ApplicationSpec>(id)
            .filter(|application| application.is_active())
        else {
            return Ok(Action::Done);
        };
        let Some(set) = &stored.status.members else {
            return Ok(Action::Done);
        };

        // Members start once they have the secret, so a service gets the secret only after its parameters.
        let lacks_parameters =
            stored.spec.service_generation.is_some() && cache.get::<ConfigSpec>(id).is_none();
        if !lacks_parameters && read_secret(cluster, stored, CLUSTER_SECRET)?.is_none() {
            let secret = format!("{}{}", Uuid::new_v4().simple(), Uuid::new_v4().simple());
            add_secret(cluster, stored, CLUSTER_SECRET, &secret).await?;
        }

        let mut next = set.clone();
        next.callers = callers(
            cache.list_in::<ApplicationSpec>(stored.scope()),
            stored.name(),
        );
        let awaits_backup = stored.awaits_member_backup();
        next.is_closed = is_closed::<RestoreService>(&cache, id)
            || (awaits_backup && !has_stopping_caller(cluster, stored));
        if awaits_backup && Box::pin(advance_own(cluster, stored)).await? {
            next.final_backup_generation = Some(stored.metadata.generation);
        }
        next.is_initialized = set.is_initialized
            || observe(cluster, stored)
                .iter()
                .all(ObservedMember::is_synced);

        let action = if next.is_initialized && !awaits_backup {
            Action::Done
        } else {
            Action::RequeueAfter(START_INTERVAL)
        };
        if next != *set {
            let mut application = stored.clone();
            application.status.members = Some(next);
            cluster.save(application).await?;
        }
        Ok(action)
    }
}

/// Whether a restore of the type `P` keeps applications out of `id`. The operation is the only record of the closure, so
/// the closure ends however the operation ends.
fn is_closed<P: Params>(cache: &ResourceCache, id: &str) -> bool {
    let mut operations = cache.list::<OperationSpec>();
    operations.any(|operation| operation.spec.target.name == id && is_closing::<P>(operation))
}

fn is_closing<P: Params>(operation: &Operation) -> bool {
    let status = &operation.status;
    operation.spec.is::<P>()
        && !status.state.is_finished()
        && status
            .step
            .as_ref()
            .is_some_and(|step| CLOSED_STEPS.contains(&step.name.as_str()))
}

/// The UID of each application among `neighbors` that uses the service `name`, by the application's name.
pub(crate) fn callers<'a>(
    neighbors: impl Iterator<Item = &'a Application>,
    name: &str,
) -> BTreeMap<String, String> {
    neighbors
        .filter(|neighbor| neighbor.metadata.deleted_at.is_none())
        .filter(|neighbor| {
            neighbor
                .declared_uses()
                .into_keys()
                .any(|used| used == name)
        })
        .map(|caller| (caller.name().to_owned(), caller.metadata.uid.clone()))
        .collect()
}
