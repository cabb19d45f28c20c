//! Keeps the assignment of every watching host current, from one subscription to the cache.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use dujiang_api::Kind as _;
use dujiang_api::host::HostSpec;
use dujiang_assignment::{Assignment, AssignmentPatch};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::Change;
use dujiang_control_core::error::ApiResult;
use dujiang_service::lock;
use dujiang_types::HostId;
use tokio::sync::{Notify, mpsc};

use crate::catalog::{Catalog, Outdated};
use crate::interest::Interest;
use crate::keys::AssignmentKeys;
use crate::reports::WorkReports;

/// The maximum number of patches queued for one host. A host that lags further is disconnected, and starts over with a
/// snapshot.
const QUEUED_MAX: usize = 1_024;

/// Keeps the assignment of every connected host current, and sends the changes to the host's agent as patches.
#[derive(Debug, Clone, Default)]
pub(crate) struct AssignmentFeed {
    /// The hosts that have subscribed, and still wait for the first complete copy of their assignment.
    new: Arc<Mutex<Vec<(HostId, Watcher)>>>,
    subscribed: Arc<Notify>,
}

#[derive(Debug)]
struct Watcher {
    /// The assignment that results from all patches sent to this watcher so far.
    assignment: Assignment,
    patches: mpsc::Sender<Box<AssignmentPatch>>,
}

impl Watcher {
    /// Sends the host a patch with the changes of its assignment. An empty patch is sent only as the first snapshot.
    /// Returns `false` if the host has disconnected or its queue is full, in which case the caller drops the watcher.
    fn update(
        &mut self,
        catalog: &Catalog,
        host: &HostId,
        outdated: &Outdated,
        is_snapshot: bool,
    ) -> bool {
        let patch = catalog.update(host, &mut self.assignment, outdated);
        if patch.is_empty() && !is_snapshot {
            return !self.patches.is_closed();
        }

        self.patches.try_send(Box::new(patch)).is_ok()
    }
}

impl AssignmentFeed {
    /// Subscribes to a host's assignment. The channel yields a snapshot, followed by its changes.
    ///
    /// The snapshot is at least as new as this call. A host that changes servers thus never sees an acknowledged task
    /// again.
    pub(crate) async fn subscribe(
        &self,
        cluster: &Cluster,
        host: HostId,
    ) -> ApiResult<mpsc::Receiver<Box<AssignmentPatch>>> {
        cluster.cache.linearizable().await?;

        let (patches, receiver) = mpsc::channel(QUEUED_MAX);
        let watcher = Watcher {
            assignment: Assignment::default(),
            patches,
        };
        lock(&self.new).push((host, watcher));
        self.subscribed.notify_one();

        Ok(receiver)
    }

    /// Sends assignment changes to all subscribed hosts, and never returns. This loop runs on every server, and outside
    /// the controller runtime, because failovers wait for it.
    pub(crate) async fn run(&self, cluster: &Cluster) -> ! {
        let capability = AssignmentKeys::of(cluster);
        let mut subscription = cluster.cache.subscribe();
        let mut key_changes = capability.subscribe();
        let mut catalog = Catalog::new(&subscription.snapshot(), capability.current());
        let mut watchers = BTreeMap::<HostId, Vec<Watcher>>::new();

        loop {
            // One snapshot at a time, so that a reconnecting fleet delays no change. It follows all changes before its request.
            let new = lock(&self.new).pop();
            let changes = if new.is_some() {
                subscription.pending()
            } else {
                tokio::select! {
                    changes = subscription.next() => changes,
                    _ = key_changes.changed() => subscription.pending(),
                    () = self.subscribed.notified() => continue,
                }
            };

            let old = std::mem::replace(&mut catalog.cache, subscription.snapshot());
            let mut interest = Interest::of(&mut catalog, &old, &changes);

            let keys = capability.current();
            if !keys.is_same(&catalog.keys) {
                catalog.keys = keys;
                catalog.load_platform();
                interest.is_global = true;
            }

            publish(&catalog, interest, &mut watchers);
            forget_removed_hosts(cluster, &changes, &mut watchers);

            if let Some((host, mut watcher)) = new {
                let outdated = Outdated {
                    everything: true,
                    ..Outdated::default()
                };
                watcher.update(&catalog, &host, &outdated, true);

                let own = watchers.entry(host).or_default();
                own.push(watcher);
                own.retain(|watcher| !watcher.patches.is_closed());
            }

            tokio::task::yield_now().await;
        }
    }
}

fn publish(
    catalog: &Catalog,
    mut interest: Interest,
    watchers: &mut BTreeMap<HostId, Vec<Watcher>>,
) {
    if interest.is_global {
        for host in watchers.keys() {
            interest.hosts.entry(host.clone()).or_default();
        }
    }

    for (host, outdated) in &interest.hosts {
        if let Some(own) = watchers.get_mut(host) {
            own.retain_mut(|watcher| watcher.update(catalog, host, outdated, false));
        }
    }
}

/// Ends the watches of removed hosts. Each such host has learned of its removal from its last patch.
fn forget_removed_hosts(
    cluster: &Cluster,
    changes: &[Change],
    watchers: &mut BTreeMap<HostId, Vec<Watcher>>,
) {
    for change in changes {
        if change.plural() == HostSpec::PLURAL && change.new.is_none() {
            watchers.retain(|host, _| host.as_str() != change.id());
            cluster.extension::<WorkReports>().forget(change.id());
        }
    }
}
