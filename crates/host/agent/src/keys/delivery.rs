//! Tracks which versions of the root keys have reached the host's instances through their files.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_types::keys::KeyName;
use tokio::time::Instant;

/// The time after which every process has read updated key files. An instance reads its keyring for each use, and its
/// token keys every second.
const PROCESS_DELAY: Duration = Duration::from_secs(3);
/// The time after which every Pod is assumed to have updated key files. A kubelet updates a Pod's Secret volumes within
/// 90 seconds by default, and does not report when.
const POD_DELAY: Duration = Duration::from_secs(120);

/// For each root key, the stamp (a digest of the key's versions) that is in the instances' files, and the time by which
/// all instances will have read those files.
#[derive(Debug, Default)]
pub(crate) struct KeyDelivery(BTreeMap<KeyName, (String, Instant)>);

impl KeyDelivery {
    /// Records the stamp of key `name` that all instances' files have now. Pass `None` if some files may still lack the
    /// assigned versions.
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

    /// The keys, each with its stamp, whose files were written long enough ago that all instances have read them.
    pub(crate) fn delivered(&self) -> Vec<(KeyName, String)> {
        let due = self.0.iter().filter(|(_, (_, at))| *at <= Instant::now());
        due.map(|(name, (stamp, _))| (*name, stamp.clone()))
            .collect()
    }
}
