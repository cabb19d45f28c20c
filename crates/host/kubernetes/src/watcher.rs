//! Follows the host's Pods with a list and a watch, as in the Kubernetes API concepts, "Efficient detection of changes".

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use kube::api::{Api, ListParams, WatchEvent, WatchParams};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::cluster::{Cluster, ClusterError, REQUEST_TIMEOUT, failed};
use crate::pods::Pod;

/// The server-side timeout of a watch request, in seconds. A watch that lasts much longer has lost its connection.
const WATCH_SECONDS: u32 = 30;
/// The HTTP status with which Kubernetes ends a watch whose resource version is too old. The Pods must then be listed
/// again.
const GONE: u16 = 410;

/// The Pods that a watch currently knows, keyed by their Kubernetes UID.
type Pods = BTreeMap<Option<String>, Pod>;

/// A background watch that keeps a current list of the host's Pods. The watch ends with its first error, after which
/// the Pods are unknown.
pub(crate) struct PodWatcher {
    pods: watch::Receiver<Result<Pods, ClusterError>>,
    task: JoinHandle<()>,
}

impl Drop for PodWatcher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl PodWatcher {
    /// Lists the Pods that match a label selector, and follows them in the background.
    pub(crate) async fn start(cluster: &Cluster, selector: String) -> Result<Self, ClusterError> {
        let (sender, pods) = watch::channel(Ok(Pods::new()));
        let mut reflector = Reflector {
            api: cluster.pods(),
            selector,
            version: String::new(),
            pods: sender,
        };
        reflector.list().await?;

        Ok(Self {
            pods,
            task: tokio::spawn(reflector.run()),
        })
    }

    /// The current Pods, or the error that has ended the watch.
    pub(crate) fn pods(&mut self) -> Result<Vec<Pod>, ClusterError> {
        let pods = self.pods.borrow_and_update().clone()?;
        Ok(pods.into_values().collect())
    }

    /// Waits until the list of Pods that [`Self::pods`] returns has been updated.
    pub(crate) async fn changed(&mut self) {
        if self.pods.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

struct Reflector {
    api: Api<Pod>,
    selector: String,
    /// The resource version from which the next watch continues.
    version: String,
    pods: watch::Sender<Result<Pods, ClusterError>>,
}

impl Reflector {
    async fn run(mut self) {
        let limit = Duration::from_secs(WATCH_SECONDS.into()) + REQUEST_TIMEOUT;
        loop {
            if let Err(error) = timeout(limit, self.watch()).await.map_err(failed).flatten() {
                return self.pods.send_modify(|pods| *pods = Err(error));
            }
        }
    }

    async fn list(&mut self) -> Result<(), ClusterError> {
        let params = ListParams::default().labels(&self.selector);
        let list = timeout(REQUEST_TIMEOUT, self.api.list(&params))
            .await
            .map_err(failed)?
            .map_err(failed)?;
        let listed = list
            .items
            .into_iter()
            .map(|pod| (pod.metadata.uid.clone(), pod))
            .collect();

        self.version = list.metadata.resource_version.unwrap_or_default();
        self.pods.send_modify(|pods| *pods = Ok(listed));
        Ok(())
    }

    async fn watch(&mut self) -> Result<(), ClusterError> {
        let params = WatchParams::default()
            .labels(&self.selector)
            .timeout(WATCH_SECONDS);
        let events = self
            .api
            .watch(&params, &self.version)
            .await
            .map_err(failed)?;
        let mut events = pin!(events);

        while let Some(event) = events.try_next().await.map_err(failed)? {
            match event {
                WatchEvent::Added(pod) | WatchEvent::Modified(pod) => self.record(pod, true),
                WatchEvent::Deleted(pod) => self.record(pod, false),
                WatchEvent::Bookmark(bookmark) => self.version = bookmark.metadata.resource_version,
                WatchEvent::Error(status) if status.code == GONE => return self.list().await,
                WatchEvent::Error(status) => return Err(failed(kube::Error::Api(status))),
            }
        }

        Ok(())
    }

    fn record(&mut self, pod: Pod, exists: bool) {
        self.version = pod.metadata.resource_version.clone().unwrap_or_default();
        self.pods.send_modify(|pods| match pods {
            Ok(pods) if exists => drop(pods.insert(pod.metadata.uid.clone(), pod)),
            Ok(pods) => drop(pods.remove(&pod.metadata.uid)),
            Err(_) => {}
        });
    }
}
