//! Learns the control servers from the assignment, and persists them for the host's other processes and its next start.

use std::path::PathBuf;

use dujiang_api::host::control_urls;
use dujiang_client::Client;
use dujiang_service::control_servers::{self, RELOAD_INTERVAL};
use dujiang_types::DcId;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::assignment::ResourceCache;
use crate::options::Options;

/// Keeps the list of control servers up to date, both in the host's data directory and in the agent's API client.
pub(crate) struct Discovery {
    data: PathBuf,
    dc: DcId,
    control: Client,
    /// The control server URLs that were saved last. An unchanged list is not saved again, so that an address that
    /// `dujiang join` has written stays until it is used.
    saved: Vec<String>,
}

impl Discovery {
    pub(crate) fn new(options: &Options, control: Client) -> Self {
        Self {
            data: options.data.clone(),
            dc: options.dc.clone(),
            control,
            saved: Vec::new(),
        }
    }

    /// Periodically saves the assignment's control servers and reloads the client's endpoints, until the future is
    /// dropped.
    pub(crate) async fn run(mut self, resources: watch::Receiver<ResourceCache>) {
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;

            let current = resources.borrow().clone();
            self.update(&current).await;
        }
    }

    async fn update(&mut self, resources: &ResourceCache) {
        let hosts = resources.hosts.values().map(|host| &host.spec);
        let listed = control_urls(hosts, &self.dc);

        if resources.synced
            && listed != self.saved
            && control_servers::supersedes(&listed, &self.control.endpoints())
        {
            let data = self.data.clone();
            let save =
                spawn_blocking(move || control_servers::save(&data, &listed).map(|()| listed));
            match save.await.unwrap_or_else(|error| Err(error.into())) {
                Ok(saved) => self.saved = saved,
                Err(error) => tracing::error!(%error, "cannot save the list of control servers"),
            }
        }

        self.control.reload_endpoints(&self.data);
    }
}

#[cfg(test)]
mod tests {
    use dujiang_pki::testing::TestCa;

    use super::*;
    use crate::fixtures::{host, shared};

    fn urls(numbers: &[u8]) -> Vec<String> {
        let url = |number| format!("https://10.0.0.{number}:7000");
        numbers.iter().map(url).collect()
    }

    /// An assignment whose control hosts in the data centers a, b and c have these last octets.
    fn assignment(numbers: &[u8]) -> ResourceCache {
        let hosts = ["a", "b", "c"]
            .into_iter()
            .zip(numbers)
            .map(|(dc, number)| {
                let mut control = host(dc);
                control.spec.control = true;
                control.spec.address = [10, 0, 0, *number].into();
                control
            });

        ResourceCache {
            synced: true,
            ..ResourceCache::from_resources(vec![], hosts.collect(), vec![], vec![])
        }
    }

    #[tokio::test]
    async fn follows_replacement_of_every_control_host() {
        let dir = tempfile::tempdir().unwrap();
        let shared = shared(&TestCa::default(), "b", dir.path(), urls(&[1]));
        let mut discovery = Discovery::new(&shared.options, shared.control.clone());
        let reported_to = || -> Vec<String> {
            shared
                .servers
                .all()
                .iter()
                .map(|server| server.url())
                .collect()
        };

        for numbers in [[1, 2, 3], [4, 2, 3], [4, 5, 3], [4, 5, 6]] {
            discovery.update(&assignment(&numbers)).await;
        }
        assert_eq!(reported_to(), urls(&[5, 4, 6]));
        assert_eq!(control_servers::load(dir.path()).unwrap(), reported_to());

        let cached = ResourceCache {
            synced: false,
            ..assignment(&[4, 2, 3])
        };
        for stranding in [assignment(&[]), assignment(&[1, 2, 3]), cached] {
            discovery.update(&stranding).await;
            assert_eq!(reported_to(), urls(&[5, 4, 6]));
        }

        control_servers::save(dir.path(), &urls(&[7, 5])).unwrap();
        discovery.update(&assignment(&[4, 5, 6])).await;
        assert_eq!(
            reported_to(),
            urls(&[7, 5]),
            "an outdated assignment removes no address"
        );
    }
}
