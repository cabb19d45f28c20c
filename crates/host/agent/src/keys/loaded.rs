//! Collects what the agent reports about its host's keys.

use std::sync::Mutex;

use dujiang_api::host::Host;
use dujiang_service::lock;
use dujiang_types::keys::{HostPublicKey, KeyName, KeyReport};

/// The part of the agent's report that says which key versions the host has loaded. The lease thread reads this state,
/// so its lock is never held during I/O.
#[derive(Debug, Default)]
pub(crate) struct LoadedKeys(Mutex<KeyReport>);

impl LoadedKeys {
    /// Records that all processes of the host have loaded the versions of key `name` that `stamp` identifies.
    pub(crate) fn set(&self, name: KeyName, stamp: impl Into<String>) {
        lock(&self.0).loaded.insert(name, stamp.into());
    }

    pub(crate) fn has(&self, name: KeyName, stamp: &str) -> bool {
        lock(&self.0)
            .loaded
            .get(&name)
            .is_some_and(|loaded| loaded == stamp)
    }

    pub(crate) fn set_host_key(&self, key: HostPublicKey) {
        lock(&self.0).host_key = Some(key);
    }

    /// Records the host's progress in a key rotation for the next report. See [`KeyReport::root_keys`] and
    /// [`KeyReport::obstacle`].
    pub(crate) fn set_progress(&self, root_keys: Option<String>, obstacle: Option<String>) {
        let mut report = lock(&self.0);
        report.root_keys = root_keys;
        report.obstacle = obstacle;
    }

    /// The key report for the control plane. The public host key is left out if `host`, the host's record in the
    /// assignment, already has that key.
    pub(crate) fn report(&self, host: Option<&Host>) -> KeyReport {
        let mut report = lock(&self.0).clone();
        if host.is_some_and(|host| host.status.host_key == report.host_key) {
            report.host_key = None;
        }
        report
    }
}
