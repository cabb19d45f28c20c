//! What wakes controllers, and the mailbox through which events other than store changes reach their runtime.

use std::collections::BTreeSet;
use std::sync::Mutex;

use dujiang_api::{Kind, Object};
use dujiang_service::lock;
use dujiang_types::HostId;
use tokio::sync::{Notify, oneshot};

use crate::cache::Change;

/// A reason to reconcile. Events coalesce, so a controller acts on the current state and never counts them.
#[derive(Debug)]
pub enum Event {
    /// The controller has just started, and must queue all its objects.
    Resync,
    /// A record was written or deleted. The cache already contains the change.
    Changed(Change),
    /// The agent of this host has sent a status report to the control plane.
    AgentReport(HostId),
    /// The gateway of this host has sent a status report to the control plane.
    GatewayReport(HostId),
}

impl Event {
    /// Whether this is the event [`Self::Resync`], on which a controller that has just started must queue all its
    /// objects.
    pub fn is_resync(&self) -> bool {
        matches!(self, Self::Resync)
    }

    /// Whether this is a resync, or a change of one of these kinds.
    pub fn affects(&self, plurals: &[&str]) -> bool {
        match self {
            Self::Resync => true,
            Self::Changed(change) => plurals.contains(&change.plural()),
            Self::AgentReport(_) | Self::GatewayReport(_) => false,
        }
    }

    /// Returns the id of the resource that this event has written or deleted, if the resource is of kind `K`.
    pub fn changed<K: Kind>(&self) -> Option<&str> {
        self.change_of(K::PLURAL).map(Change::id)
    }

    /// Returns the new version of the resource that this event has written, if the resource is of kind `K`.
    pub fn written<K: Kind>(&self) -> Option<&Object<K>> {
        self.change_of(K::PLURAL)?.new.as_ref()?.object::<K>()
    }

    /// Returns the version of the resource before this event's change, if the resource is of kind `K` and existed.
    pub fn previous<K: Kind>(&self) -> Option<&Object<K>> {
        self.change_of(K::PLURAL)?.old.as_ref()?.object::<K>()
    }

    /// Returns the versions of a resource of kind `K` before and after this event's change: [`Self::previous`] and
    /// [`Self::written`], where they exist.
    pub fn versions<K: Kind>(&self) -> impl Iterator<Item = &Object<K>> {
        self.previous::<K>().into_iter().chain(self.written::<K>())
    }

    fn change_of(&self, plural: &str) -> Option<&Change> {
        match self {
            Self::Changed(change) if change.plural() == plural => Some(change),
            _ => None,
        }
    }
}

/// The mailbox through which reports from hosts, and requests to reconcile a key, reach the controllers. Sending only
/// inserts into a set, so it is safe on the lease thread, which must never do slow work.
#[derive(Debug, Default)]
pub struct Events {
    pending: Mutex<Pending>,
    arrived: Notify,
}

/// What has arrived in the controllers' mailbox since it was last emptied: the hosts that have reported, the keys to
/// queue or exclude, and the tasks that wait for idleness. Each pair is a controller's name and a key.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    pub(crate) agents: BTreeSet<HostId>,
    pub(crate) gateways: BTreeSet<HostId>,
    pub(crate) triggered: BTreeSet<(&'static str, String)>,
    pub(crate) excluded: Vec<(&'static str, String)>,
    pub(crate) idle_waiters: Vec<oneshot::Sender<()>>,
}

impl Events {
    /// Tells the controllers that the agent of `host` has sent a report, by raising [`Event::AgentReport`].
    pub fn agent_reported(&self, host: &HostId) {
        lock(&self.pending).agents.insert(host.clone());
        self.arrived.notify_one();
    }

    /// Tells the controllers that the gateway of `host` has sent a report, by raising [`Event::GatewayReport`].
    pub fn gateway_reported(&self, host: &HostId) {
        lock(&self.pending).gateways.insert(host.clone());
        self.arrived.notify_one();
    }

    /// Queues a key for the named controller, if that controller runs on this server.
    pub fn trigger(&self, controller: &'static str, key: impl AsRef<str>) {
        let entry = (controller, key.as_ref().to_owned());
        lock(&self.pending).triggered.insert(entry);
        self.arrived.notify_one();
    }

    /// For tests: makes the named controller ignore `key` for the rest of this leader's term, so that a test can act on
    /// that object in the controller's place.
    pub fn exclude(&self, controller: &'static str, key: &str) {
        let entry = (controller, key.to_owned());
        lock(&self.pending).excluded.push(entry);
        self.arrived.notify_one();
    }

    /// Waits until no event is pending, and no reconciliation is running or due.
    pub(crate) async fn idle(&self) {
        let (sender, receiver) = oneshot::channel();
        lock(&self.pending).idle_waiters.push(sender);
        self.arrived.notify_one();

        // A runtime that has stopped is idle too.
        let _ = receiver.await;
    }

    pub(crate) async fn arrived(&self) {
        self.arrived.notified().await;
    }

    pub(crate) fn take(&self) -> Pending {
        std::mem::take(&mut lock(&self.pending))
    }
}
