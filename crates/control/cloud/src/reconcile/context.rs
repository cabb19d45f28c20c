//! What all reconcilers share: access to engines, ownership checks, and status updates.

use std::sync::Arc;

use dujiang_api::{ConditionStatus, Kind, Object};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::ApiResult;
use dujiang_iaas::kinds::{PoolSpec, ProvisionState, ProvisionStatus, set_ready};
use dujiang_iaas::{Allocation, Inventory};
use dujiang_store::Txn;
use dujiang_types::{Code, ObjectMeta};
use jiff::Timestamp;
use serde_json::Value;

use crate::incus::{self, Error, Incus};

/// The configuration key under which an object in Incus or OVN holds the UID of the platform resource that it belongs
/// to.
pub(super) const UID_KEY: &str = "user.dujiang.uid";

/// The result of a reconciliation, which decides when the object is reconciled next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Settled,
    Waiting,
    Failed,
}

/// The outcome of one successful attempt to make Incus match a cloud resource. The outcome determines the state and the
/// ready condition in the resource's status.
pub(super) enum Progress {
    /// The object in Incus matches the resource's spec. Holds the state to show in the resource's status, such as
    /// running or stopped.
    Ready(ProvisionState),
    /// The resource is not ready until something else changes, such as its network. Holds the state to show meanwhile,
    /// and the reason for waiting.
    Waiting(ProvisionState, String),
    /// The machine counts as stopped, because an operator has confirmed that its host is powered off.
    Fenced,
    /// The backup has ended, but Object Lock keeps its objects until this time.
    Locked(Timestamp),
    /// The deleted resource's object no longer exists in Incus, so its record can be removed from the control store.
    Purged,
}

/// What one reconciliation of a cloud resource works with: access to the control plane, and a snapshot of all cloud
/// resources.
pub(super) struct Context {
    pub(super) cluster: Arc<Cluster>,
    pub(super) inventory: Arc<Inventory>,
}

impl Context {
    pub(super) fn pool(&self, pool: &str) -> incus::Result<&Object<PoolSpec>> {
        let found = self.inventory.pools.get(pool).map(AsRef::as_ref);
        found.ok_or_else(|| Error::failed(format!("pool {pool} does not exist")))
    }

    pub(super) fn engine(&self, pool: &str) -> incus::Result<Incus> {
        Incus::connect(&self.cluster, &self.pool(pool)?.spec.incus)
    }

    /// Fails at once if the cluster member that hosts a resource is down. A request to Incus would take ten seconds to
    /// fail.
    pub(super) fn require_host(&self, status: &ProvisionStatus) -> incus::Result<()> {
        match &status.member {
            Some(member) if self.inventory.is_host_down(status) => Err(Error::Unknown(format!(
                "its host {member} does not respond"
            ))),
            _ => Ok(()),
        }
    }

    pub(super) fn is_clustered(&self, pool: &str) -> bool {
        self.inventory
            .pools
            .get(pool)
            .is_some_and(|pool| pool.status.clustered)
    }

    /// Returns the name of the pool member (host) that holds an Incus instance or volume. In a pool that is not a
    /// cluster, this is the only server. `None` if the member is unknown.
    pub(super) fn location(&self, pool: &str, object: &Value) -> Option<String> {
        if self.is_clustered(pool) {
            return object["location"].as_str().map(str::to_owned);
        }
        self.inventory
            .pools
            .get(pool)?
            .status
            .members
            .keys()
            .next()
            .cloned()
    }

    /// Whether a deleted resource's retention period has ended.
    pub(super) fn is_expired(&self, metadata: &ObjectMeta) -> bool {
        self.inventory
            .purge_at(metadata)
            .is_some_and(|at| at <= self.cluster.now())
    }

    /// Whether a resource must be purged now: its retention has ended, or it was deleted before being provisioned and
    /// so has no data to retain.
    pub(super) fn is_purgeable(&self, metadata: &ObjectMeta, status: &ProvisionStatus) -> bool {
        self.is_expired(metadata) || metadata.deleted_at.is_some() && status.provisioned.is_none()
    }

    /// Applies `change` to `object` and stores the result, unless nothing changed. After a conflict, the change is
    /// applied again to the newly stored version. Does nothing if the resource has been removed or replaced.
    pub(super) async fn update<K: Kind + Clone + PartialEq>(
        &self,
        object: &Object<K>,
        change: impl Fn(&mut Object<K>),
    ) -> ApiResult<()>
    where
        K::Status: Clone + PartialEq,
    {
        let mut current = object.clone();
        loop {
            let mut new = current.clone();
            change(&mut new);
            if new == current {
                return Ok(());
            }

            match self.cluster.save(new).await {
                Err(error) if error.0.code == Code::RevisionConflict => {}
                result => return result.map(drop),
            }

            match self.cluster.resources.get::<K>(object.id()).await? {
                Some(stored) if stored.metadata.uid == object.metadata.uid => current = stored,
                _ => return Ok(()),
            }
        }
    }

    /// Removes a purged resource's record from the control store. If the record has changed since it was read, removes
    /// nothing and returns `Outcome::Waiting`, so that it is reconciled again.
    pub(super) async fn remove<K: Kind>(&self, object: &Object<K>) -> ApiResult<Outcome> {
        let txn = Txn::new()
            .check(object.key(), object.metadata.revision)
            .delete(object.key());
        match self.cluster.commit(txn).await {
            Ok(_) => tracing::info!(kind = K::PLURAL, name = object.id(), "purged"),
            Err(error) if error.0.code == Code::RevisionConflict => return Ok(Outcome::Waiting),
            Err(error) => return Err(error),
        }

        Ok(Outcome::Settled)
    }

    /// Writes a reconciler's result and the `observed` status to the resource, or removes the resource if it was
    /// purged. After an error, `observed` is stored too, because it is still the latest observation.
    pub(super) async fn record<K>(
        &self,
        object: &Object<K>,
        observed: ProvisionStatus,
        result: incus::Result<Progress>,
    ) -> ApiResult<Outcome>
    where
        K: Kind<Status = ProvisionStatus> + Clone + PartialEq,
    {
        let purge_at = self.inventory.purge_at(&object.metadata);
        let (state, ready, reason, outcome) = match (result, purge_at) {
            (Ok(Progress::Purged), _) => return self.remove(object).await,
            (Ok(Progress::Locked(until)), _) => (
                ProvisionState::Deleted,
                ConditionStatus::False,
                format!("Object Lock keeps the backup until {until:.0}"),
                Outcome::Settled,
            ),
            (Ok(Progress::Ready(_) | Progress::Fenced), Some(at)) => (
                ProvisionState::Deleted,
                ConditionStatus::False,
                format!("restorable until {at:.0}"),
                Outcome::Settled,
            ),
            (Ok(Progress::Ready(state)), None) => (
                state,
                ConditionStatus::True,
                "the engine matches the spec".to_owned(),
                Outcome::Settled,
            ),
            (Ok(Progress::Fenced), None) => (
                ProvisionState::Stopped,
                ConditionStatus::True,
                "an operator has confirmed that its host is powered off".to_owned(),
                Outcome::Settled,
            ),
            (Ok(Progress::Waiting(state, reason)), _) => {
                (state, ConditionStatus::False, reason, Outcome::Waiting)
            }
            (Err(error @ (Error::Unreachable(_) | Error::Unknown(_))), _) => (
                ProvisionState::Unknown,
                ConditionStatus::Unknown,
                error.to_string(),
                Outcome::Failed,
            ),
            (Err(error), _) => (
                ProvisionState::Failed,
                ConditionStatus::False,
                error.to_string(),
                Outcome::Failed,
            ),
        };

        let change = |stored: &mut Object<K>| {
            let status = &mut stored.status;
            let now = self.cluster.now();
            if status.provisioned != observed.provisioned {
                status.provisioned = observed.provisioned;
                status.provisioned_at = Some(now);
            }

            // A restore may have found damage in the meantime.
            if observed.content != object.status.content {
                status.content.clone_from(&observed.content);
            }

            status.state = state;
            status.backed_up_at = observed.backed_up_at;
            status.member.clone_from(&observed.member);
            status.acl.clone_from(&observed.acl);
            status.targets.clone_from(&observed.targets);
            status.healthy_targets.clone_from(&observed.healthy_targets);

            // A newer spec has not been applied yet.
            if stored.metadata.generation == object.metadata.generation {
                status.confirmed_stopped = observed.confirmed_stopped;
                set_ready(&mut status.conditions, ready, &reason, now);
            }
        };

        self.update(object, change).await.map(|()| outcome)
    }
}

/// Reads a resource's object from Incus, or returns `None` if there is no such object. Fails if the object at `path`
/// has another UID, so that an unrelated object of the same name is never modified.
pub(super) async fn find_owned(
    incus: &Incus,
    path: &str,
    metadata: &ObjectMeta,
) -> incus::Result<Option<Value>> {
    match incus.find(path).await? {
        Some(object) if object["config"][UID_KEY] != *metadata.uid => Err(Error::failed(format!(
            "the engine has another object named {}, which may hold data; ask an operator to adopt or remove it",
            metadata.id()
        ))),
        found => Ok(found),
    }
}

/// Call this when a resource's object is missing in Incus. Fails if the resource was already provisioned, because an
/// empty replacement would hide the loss of its data. In that case the billed allocation is also set to zero.
pub(super) fn require_new(status: &mut ProvisionStatus) -> incus::Result<()> {
    if status.provisioned.is_none() {
        return Ok(());
    }
    status.provisioned = Some(Allocation::default());
    Err(Error::failed(
        "it was removed from the engine and is not billed any more; recover it there, or delete it",
    ))
}

/// Parses a number with the suffix `unit` from an Incus configuration value that this controller wrote: `2GiB` with the
/// unit `GiB` gives 2. Returns 0 if the value is missing or has another form.
pub(super) fn size(value: &Value, unit: &str) -> u64 {
    incus::text(value)
        .trim_end_matches(unit)
        .parse()
        .unwrap_or_default()
}
