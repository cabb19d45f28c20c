//! Tracks which versions of the root keys have reached the host's instances through their files.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_types::keys::KeyName;
use tokio::time::Instant;

/// An instance reads its keyring for each use, and its token keys every second.
const PROCESS_DELAY: Duration = Duration::from_secs(3);
/// A kubelet updates the Secret volumes of a Pod within 90 seconds by default, and does not report when.
const POD_DELAY: Duration = Duration::from_secs(120);

/// For each key, the stamp that is in the files, and when all instances will have read it.
#[derive(Debug, Default)]
pub(crate) struct KeyDelivery(BTreeMap<KeyName, (String, Instant)>);

impl KeyDelivery {
    /// Notes the stamp that all files have now; `None` if some may lack the assigned one.
    pub(crate) fn record(&mut self, name: KeyName, stamp: Option<&String>, has_pods: bool) {
        let Some(stamp) = stamp else {
            self.0.remove(&name);
            return;
        };

        if self.0.get(&name).is_none_or(|(known, _)| known != stamp) {
            let delay = if has_pods { POD_DELAY } else { PROCESS_DELAY };
            self.0.insert(name, (stamp.clone(), Instant::now() + delay));
        }
    }

    /// The stamps that all instances have.
    pub(crate) fn delivered(&self) -> Vec<(KeyName, String)> {
        let due = self.0.iter().filter(|(_, (_, at))| *at <= Instant::now());
        due.map(|(name, (stamp, _))| (*name, stamp.clone()))
            .collect()
    }
}
