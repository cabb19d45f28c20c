//! Lends the host's singleton leases to the Pods that run singletons.
//!
//! A Pod never gets more time than the host's lease has left. The turn file of each process keeps a second Pod waiting,
//! whether a rollout or Kubernetes has created that Pod.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use dujiang_api::application::singleton::LEASE_MS_MAX;
use dujiang_api::bindings::POD_MEMBER_PORT;
use dujiang_kubernetes::{SingletonPod, SingletonProcess};
use dujiang_members::{LeaseClaim, LeaseGrant, Server, read_message, write_message};
use dujiang_pki::{AllowedPeers, Connector, Identity, Role};
use dujiang_service::clock::boottime_ms;
use dujiang_service::lease_file::LeaseFile;
use dujiang_service::turn_file::{GRANT_MS_MAX, TurnFile};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use crate::singleton::state_dir::StateDir;

const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long a sidecar may take for its TLS handshake, and for its next claim.
const SIDECAR_TIMEOUT: Duration = Duration::from_secs(3);

const _: () = assert!(LEASE_MS_MAX <= GRANT_MS_MAX);

/// Answers the claims of the host's singleton Pods.
#[derive(Debug, Clone)]
pub(super) struct Lender {
    pub(super) identity: Identity,
    /// The host's data directory.
    pub(super) data: PathBuf,
    /// The singletons that should run now. The Pods of other singletons must stop.
    pub(super) wanted: watch::Receiver<BTreeSet<SingletonProcess>>,
}

impl Lender {
    /// Keeps a connection to each Pod in `pods`. Never returns, so that stopping Pods are served after `pods` has closed.
    pub(super) async fn run(self, mut pods: watch::Receiver<BTreeSet<SingletonPod>>) {
        let mut tasks = JoinSet::new();
        let mut served: BTreeMap<SingletonPod, AbortHandle> = BTreeMap::new();

        loop {
            let current = pods.borrow_and_update().clone();
            for (_, task) in served.extract_if(.., |pod, _| !current.contains(pod)) {
                task.abort();
            }
            for pod in current {
                served
                    .entry(pod.clone())
                    .or_insert_with(|| tasks.spawn(self.clone().serve(pod)));
            }
            while tasks.try_join_next().is_some() {}

            if pods.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    async fn serve(self, pod: SingletonPod) {
        loop {
            if let Err(error) = Box::pin(self.answer_claims(&pod)).await {
                tracing::debug!(address = %pod.address, %error, "cannot lend a singleton lease");
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn answer_claims(&self, pod: &SingletonPod) -> io::Result<()> {
        let singleton = &pod.singleton;
        let sidecars = AllowedPeers::roles(&[Role::Application]);
        let connector = Connector::new(&self.identity, sidecars).map_err(io::Error::other)?;
        let server = Server {
            address: SocketAddr::new(pod.address, POD_MEMBER_PORT),
            uid: &singleton.application_uid,
            host: self.identity.name().host(),
        };
        let mut tunnel = timeout(SIDECAR_TIMEOUT, server.connect(&connector)).await??;

        loop {
            let claim: LeaseClaim = timeout(SIDECAR_TIMEOUT, read_message(&mut tunnel)).await??;
            if claim.process != singleton.process || claim.revision != singleton.revision {
                return Err(io::Error::other("another Pod has the address"));
            }

            let dir = StateDir::of(&self.data, &singleton.application_uid);
            let is_wanted = self.wanted.borrow().contains(singleton);
            let grant = spawn_blocking(move || answer(&dir, &claim, is_wanted)).await??;
            write_message(&mut tunnel, &grant).await?;
        }
    }
}

/// Decides on a claim, and records the decision before the Pod learns of it.
fn answer(dir: &StateDir, claim: &LeaseClaim, is_wanted: bool) -> io::Result<LeaseGrant> {
    let turn = TurnFile::open(&dir.process_lock(&claim.process))?;
    let mut grant = LeaseGrant {
        duration_ms: 0,
        must_stop: !is_wanted,
    };
    if claim.is_finished {
        return turn.finish(claim.holder).map(|()| grant);
    }

    LeaseFile::open(&dir.lease())?.while_held(|lease| {
        if turn.grant(claim.holder, lease.until_ms, is_wanted)? {
            grant.duration_ms = lease.until_ms.saturating_sub(boottime_ms());
        }
        Ok(())
    })?;
    Ok(grant)
}

#[cfg(test)]
mod tests {
    use dujiang_service::lease_file::LocalLease;

    use super::*;

    #[test]
    fn lease_goes_to_one_pod_and_is_released_after_that_pod() {
        let data = tempfile::tempdir().unwrap();
        let dir = StateDir(data.path().to_owned());
        let is_granted = |holder, is_finished, is_wanted| {
            let claim = LeaseClaim {
                process: "web".to_owned(),
                revision: 1,
                holder,
                is_finished,
            };
            answer(&dir, &claim, is_wanted).unwrap().duration_ms > 0
        };
        assert!(!is_granted(1, false, true), "the host has no lease");

        let file = LeaseFile::open(&dir.lease()).unwrap();
        let lease = LocalLease {
            until_ms: u64::MAX / 2,
            ..LocalLease::default()
        };
        let release = || file.try_release(lease, || dir.has_running_pod()).unwrap();
        file.write(lease).unwrap();

        assert!(is_granted(1, false, true));
        assert!(!is_granted(2, false, true));
        assert!(is_granted(1, false, false), "the Pod is stopping");
        assert!(!release());

        assert!(!is_granted(1, true, false));
        assert!(release());
        assert!(!is_granted(2, false, true));
    }
}
