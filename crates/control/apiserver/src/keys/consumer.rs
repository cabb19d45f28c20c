//! What a rotation waits for: the hosts, and the services that depend on a key.

use std::sync::Arc;

use async_trait::async_trait;
use dujiang_pki::KeyMaterial;
use dujiang_types::HostId;
use dujiang_types::keys::{KeyName, KeyReport, RotateKeys};

use crate::error::ApiResult;
use crate::operations::Context;
use crate::state::App;

/// A state that everything must reach before a rotation continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The pending version is accepted.
    Trust,
    /// Nothing depends on a previous version any more.
    Use,
    /// The retired versions are rejected.
    Distrust,
}

/// Something that depends on a root key. Add it to `Extensions::key_consumers`.
#[async_trait]
pub trait KeyConsumer: Send + Sync + 'static {
    /// The key.
    fn key(&self) -> KeyName;

    /// The next version, if it is not of the key's default type.
    fn generate(&self, _app: &App) -> ApiResult<Option<KeyMaterial>> {
        Ok(None)
    }

    /// Makes one short, idempotent attempt to reach a stage, and describes what has not reached it yet.
    ///
    /// It is called once all control servers have the stage's keys, and repeated until no consumer has anything left.
    async fn converge(
        &self,
        ctx: &mut Context,
        stage: Stage,
        rotation: &RotateKeys,
    ) -> ApiResult<Vec<String>>;
}

/// The consumers of a server.
#[derive(Clone)]
pub(crate) struct KeyConsumers(pub(crate) Vec<Arc<dyn KeyConsumer>>);

/// The hosts for which a rotation waits. One that is only declared has no keys yet.
pub(super) fn participants(app: &App, rotation: &RotateKeys) -> Vec<HostId> {
    let cache = app.cache();
    let mut participants = Vec::new();
    for (id, host) in &cache.hosts {
        let is_installed = host.status.host_key.is_some()
            || host.status.joined_at.is_some()
            || app.observed().agents.contains_key(id);
        if is_installed && !rotation.without.contains(id) {
            participants.push(id.clone());
        }
    }

    participants
}

/// Describes the hosts that have not reported the current stamp of a key.
pub fn pending_hosts(app: &App, name: KeyName, rotation: &RotateKeys) -> Vec<String> {
    let stamp = app.trust.keys.current().stamp(name);
    pending(app, &participants(app, rotation), &|report| {
        report.loaded.get(&name) == Some(&stamp)
    })
}

/// Describes the control hosts whose copy of the root keys is outdated or unusable.
pub(super) fn pending_control_hosts(app: &App, rotation: &RotateKeys) -> Vec<String> {
    if !app.store().is_shared() {
        return Vec::new();
    }

    let cache = app.cache();
    let mut hosts = participants(app, rotation);
    hosts.retain(|id| cache.hosts.get(id).is_some_and(|host| host.spec.control));

    let keys = app.trust.keys.current();
    pending(app, &hosts, &|report| {
        report.root_keys.as_deref() == Some(keys.id())
    })
}

fn pending(app: &App, hosts: &[HostId], is_current: &dyn Fn(&KeyReport) -> bool) -> Vec<String> {
    let describe = |id: &HostId| {
        if !app.is_reporting(id) {
            return Some(format!("{id} (not reporting)"));
        }

        let observed = app.observed();
        let report = &observed.agents.get(id)?.report.keys;
        match &report.obstacle {
            _ if is_current(report) => None,
            Some(obstacle) => Some(format!("{id} ({obstacle})")),
            None => Some(id.to_string()),
        }
    };

    hosts.iter().filter_map(describe).collect()
}
