//! The loop that makes the host a voting member of the latest generation of the store.
//!
//! A member joins as a learner, which does not count toward the quorum, so an interrupted join cannot stop the cluster.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::host::etcd_member::{EtcdMember, MemberReport, MemberState, Resumption};
use dujiang_pki::{Identity, Role};
use dujiang_service::clock::boottime_ms;
use dujiang_types::Revision;
use dujiang_types::error::chain;
use jiff::Timestamp;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::ca_restart::CaRestart;
use super::directory::{MemberDir, MemberRecord, Stage};
use super::fence::Confirmation;
use super::handle::MemberHandle;
use super::peers::Peers;
use super::processes::{Bootstrap, Processes, WITNESS_SUFFIX, client_url, peer_url};
use crate::assignment::ResourceCache;
use crate::error::AgentError;
use crate::etcd_admin::{ConnectEtcd, EtcdAdmin};
use crate::options::{MemberOptions, Options};

const VOTING_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout of a read from the local etcd member, which is long enough to outlast an etcd election.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often etcd's log is rotated, and the etcd members of deleted hosts are removed from the cluster.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(10);
/// How long another host may occupy etcd's only place for a learner before this host removes that learner. If the other
/// host is alive, it adds itself again later.
const LEARNER_TIMEOUT: Duration = Duration::from_secs(300);

/// The reason why the host's etcd member does not vote.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error(
        "no answer from {0}, where the store may have been recovered; see docs/runbooks/control-plane.md#noleader"
    )]
    Unconfirmed(String),
    #[error("its data is missing; run `dujiang store repair {0}`")]
    NoData(String),
    #[error("no voting member is reachable")]
    NoSponsor,
    #[error("the store has no host {0}; add it with `dujiang host add`")]
    UnknownHost(String),
    #[error("the member at {0} joins first")]
    OtherLearner(IpAddr),
    #[error("it is catching up")]
    CatchingUp,
    #[error("it reaches no quorum")]
    NoQuorum,
    #[error("etcd has exited; see docs/runbooks/control-plane.md#storememberdown")]
    Exited,
    #[error("it has no certificate yet")]
    Identity(#[from] dujiang_pki::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A handle to the background task that runs the host's etcd member and control server.
#[derive(Debug)]
pub(crate) struct Member {
    task: JoinHandle<()>,
    stop: oneshot::Sender<()>,
}

impl Member {
    /// Starts the task that runs the host's etcd member. Returns `None` if the host has no member.
    pub(crate) fn start(
        options: &Options,
        handle: &Arc<MemberHandle>,
        resources: &watch::Receiver<ResourceCache>,
    ) -> Result<Option<Self>, AgentError> {
        let Some(MemberOptions { host, connect }) = &options.member else {
            return Ok(None);
        };

        let dir = MemberDir::of(&options.data);
        // Discard a pending resume request, which was meant for an earlier outage.
        dir.take_resume();

        // The previous agent would have stopped etcd, had its confirmation expired.
        let processes = Processes::new(options, host)?;
        let confirmation = if processes.is_etcd_running() {
            Confirmation::at(boottime_ms())
        } else {
            Confirmation::default()
        };

        let reconciler = Reconciler {
            record: dir.record().map_err(AgentError::Member)?,
            peers: Peers::new(&options.identity)?,
            options: options.clone(),
            address: host.address,
            connect: *connect,
            handle: Arc::clone(handle),
            resources: resources.clone(),
            local: None,
            ca_restart: CaRestart::default(),
            other_learner: None,
            dir,
            processes,
            confirmation,
        };

        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(Box::pin(reconciler.run(stopped)));
        Ok(Some(Self { task, stop }))
    }

    /// Ends the task that runs the host's etcd member, and waits until it has stopped the control server and then etcd.
    /// A host that was removed from the platform first tries to remove its member from the etcd cluster.
    pub(crate) async fn stop(self) {
        // Fails only if the task has already ended.
        let _ = self.stop.send(());
        let _ = self.task.await;
    }
}

struct Reconciler {
    options: Options,
    address: IpAddr,
    connect: ConnectEtcd,
    dir: MemberDir,
    record: MemberRecord,
    confirmation: Confirmation,
    processes: Processes,
    ca_restart: CaRestart,
    peers: Peers,
    handle: Arc<MemberHandle>,
    resources: watch::Receiver<ResourceCache>,
    /// The connection to this host's etcd member. `None` unless the member has answered the last probe for a quorum.
    local: Option<Box<dyn EtcdAdmin>>,
    /// The member id of another host's learner that keeps this host from joining, and when that learner was first seen.
    other_learner: Option<(u64, Instant)>,
}

impl Reconciler {
    async fn run(mut self, stopped: oneshot::Receiver<()>) {
        let is_stopped = tokio::select! {
            () = Box::pin(self.reconcile_forever()) => false,
            stop = stopped => stop.is_ok(),
        };
        if !is_stopped {
            return;
        }

        // A removed host removes its own member first: once etcd has stopped here, a single remaining member would have
        // no quorum to do so.
        let is_removed = self.resources.borrow().is_removed;
        if is_removed {
            self.clean_up().await;
        }

        if let Err(error) = self.processes.stop().await {
            tracing::error!(error = chain(&error), "cannot stop the control plane");
        }
    }

    async fn reconcile_forever(&mut self) {
        let mut cleaned_at = Instant::now();
        loop {
            let obstacle = Box::pin(self.reconcile()).await.err();
            let state = match (&obstacle, self.record.stage) {
                (None, _) => MemberState::Voting,
                (Some(Obstacle::Unconfirmed(_)), _) => MemberState::Fenced,
                (Some(Obstacle::NoData(_)), _) => MemberState::NoData,
                (Some(_), Stage::Voter) => MemberState::Unavailable,
                (Some(_), _) => MemberState::Joining,
            };
            self.publish(state, obstacle.map_or_default(|obstacle| chain(&obstacle)));

            if cleaned_at.elapsed() > CLEANUP_INTERVAL {
                cleaned_at = Instant::now();
                self.clean_up().await;
            }

            let is_voting = state == MemberState::Voting;
            sleep(if is_voting {
                VOTING_INTERVAL
            } else {
                RETRY_INTERVAL
            })
            .await;
        }
    }

    fn publish(&self, state: MemberState, message: String) {
        let generation = self.record.generation;
        let previous = self.handle.report().unwrap_or_default();
        if previous.state != state || previous.message != message {
            tracing::info!(%state, %generation, reason = message, "etcd member");
        }

        let report = MemberReport {
            state,
            generation,
            message,
            confirmed_age_ms: None,
            resumed: self.record.resumed.clone(),
        };
        self.handle.publish(report, self.confirmation);
    }

    async fn reconcile(&mut self) -> Result<(), Obstacle> {
        if self.dir.has_replacement() {
            self.abort().await?;
            self.record = self.dir.install_replacement()?;
            self.publish(MemberState::Unknown, "the store was replaced".to_owned());
        } else if self.handle.report().is_none() {
            self.publish(MemberState::Unknown, String::new());
        }

        let asked_ms = boottime_ms();
        let (answers, latest) = self.ask_peers().await;
        let needs_repair = self.handle.take_repair() && self.record.stage != Stage::Enrolled;
        if latest > self.record.generation || needs_repair {
            self.abort().await?;
            self.save(MemberRecord {
                generation: latest,
                stage: Stage::Enrolled,
                ..self.record.clone()
            })?;
            self.publish(MemberState::Joining, "its data is obsolete".to_owned());
        }

        let sponsor = answers
            .iter()
            .find(|(_, peer)| peer.is_voting() && peer.generation == latest)
            .map(|(address, _)| *address);
        let resumed_by = self.dir.take_resume();

        // A host outside the cluster may not know all members, so it confirms nothing.
        if self.record.stage == Stage::Enrolled {
            return Box::pin(self.add_learner(sponsor)).await;
        }

        self.confirmation
            .observe_peers(&self.record, &answers, asked_ms);
        if let Some(operator) = resumed_by {
            tracing::warn!(operator, "resuming the store without all control hosts");
            let at = Timestamp::now();
            self.save(MemberRecord {
                resumed: Some(Resumption { operator, at }),
                ..self.record.clone()
            })?;
            self.confirmation = Confirmation::at(boottime_ms());
        }

        if self.confirmation.age_ms(boottime_ms()).is_none() {
            self.local = None;
            self.processes.stop_etcd().await?;

            let mut silent = self.record.control_hosts.clone();
            silent.retain(|address| !answers.contains_key(address));
            return Err(Obstacle::Unconfirmed(dujiang_types::validation::join(
                &silent,
            )));
        }

        Box::pin(self.reload_cas()).await?;
        if self.record.stage == Stage::Learner {
            Box::pin(self.catch_up(sponsor)).await?;
        }
        Box::pin(self.vote()).await
    }

    /// Returns the reports of the other etcd members that answer, and the latest store generation that this host or any
    /// of those members knows.
    async fn ask_peers(&self) -> (BTreeMap<IpAddr, MemberReport>, Revision) {
        let resources = self.resources.borrow().clone();
        let mut addresses = self.record.control_hosts.clone();
        for host in resources.hosts.values() {
            if host.spec.is_store_member() && host.spec.address != self.address {
                addresses.insert(host.spec.address);
            }
        }

        let answers = self.peers.members(&addresses).await;
        let known = self
            .record
            .generation
            .max(resources.platform.store_generation);
        let latest = answers
            .values()
            .map(|peer| peer.generation)
            .fold(known, Ord::max);
        (answers, latest)
    }

    /// Stops etcd if it must load other CAs or close a removed host's connections, and no other member is restarting. The
    /// rest of the reconciliation starts etcd again.
    async fn reload_cas(&mut self) -> io::Result<()> {
        if !self.processes.is_etcd_running() {
            return Ok(());
        }

        // If the store fails here, the probe that follows reports it.
        let bundle = self.options.role_identity_file(Role::Store);
        let is_due = timeout(
            PROBE_TIMEOUT,
            self.ca_restart.is_due(&bundle, self.local.as_deref()),
        )
        .await;
        if let Ok(Ok(true)) = is_due {
            self.publish(
                MemberState::Unavailable,
                "etcd restarts to load its CAs".to_owned(),
            );
            self.local = None;
            self.processes.stop_etcd().await?;
        }
        Ok(())
    }

    async fn abort(&mut self) -> io::Result<()> {
        self.local = None;
        self.confirmation = Confirmation::default();
        self.processes.abort().await
    }

    /// Adds this host to the etcd cluster as a learner, a member without a vote, through the voting member at
    /// `sponsor`. Removes any former member at this address, and sets the local etcd data aside. Even success returns
    /// an obstacle, `CatchingUp`, because the member does not vote yet.
    async fn add_learner(&mut self, sponsor: Option<IpAddr>) -> Result<(), Obstacle> {
        self.processes.stop_etcd().await?;
        let store = self.connect(sponsor.ok_or(Obstacle::NoSponsor)?).await?;
        if !store.has_host(self.options.host.as_str()).await? {
            return Err(Obstacle::UnknownHost(self.options.host.to_string()));
        }

        let members = store.members().await?;
        for member in &members {
            if member.address == self.address || member.is_learner && self.has_stalled(member) {
                store.remove_member(member.id).await?;
            } else if member.is_learner {
                return Err(Obstacle::OtherLearner(member.address));
            }
        }

        store.add_learner(peer_url(self.address)).await?;
        self.dir.set_data_aside()?;
        self.enter(Stage::Learner, &members)?;
        Err(Obstacle::CatchingUp)
    }

    fn has_stalled(&mut self, learner: &EtcdMember) -> bool {
        self.other_learner.take_if(|(id, _)| *id != learner.id);
        let (_, since) = self
            .other_learner
            .get_or_insert((learner.id, Instant::now()));

        since.elapsed() > LEARNER_TIMEOUT
    }

    /// Runs the local etcd member as a learner, and tries to promote it through the voting member at `sponsor`.
    /// Succeeds once the member votes.
    async fn catch_up(&mut self, sponsor: Option<IpAddr>) -> Result<(), Obstacle> {
        // If this member was promoted just before a crash, the sponsor may have no quorum without it.
        if self.dir.has_data() {
            self.processes.run_etcd(Bootstrap::Never)?;
        }

        let store = self.connect(sponsor.ok_or(Obstacle::NoSponsor)?).await?;
        let members = store.members().await?;
        let Some(own) = members.iter().find(|member| member.address == self.address) else {
            self.enter(Stage::Enrolled, &members)?;
            return Err(Obstacle::CatchingUp);
        };

        if own.is_learner {
            self.processes.run_etcd(Bootstrap::Join(&members))?;
            if own.name.is_empty() {
                return Err(Obstacle::CatchingUp);
            }
            store.promote_learner(own.id).await?;
        }

        Ok(self.enter(Stage::Voter, &members)?)
    }

    /// Runs etcd as a voting member, and starts the control server once etcd has a quorum.
    async fn vote(&mut self) -> Result<(), Obstacle> {
        if self.record.stage == Stage::Founding {
            self.processes.run_etcd(Bootstrap::Found)?;
        } else if !self.processes.is_etcd_running() {
            self.local = None;
            if !self.dir.has_data() {
                return Err(Obstacle::NoData(self.options.host.to_string()));
            }

            // Other members may be waiting for the confirmation.
            self.publish(MemberState::Unavailable, "etcd is starting".to_owned());
            self.processes.run_etcd(Bootstrap::Never)?;
        }

        let probed = timeout(PROBE_TIMEOUT, Box::pin(self.probe())).await;
        if !self.processes.is_etcd_running() {
            return Err(Obstacle::Exited);
        }
        let members = probed.map_err(|_| Obstacle::NoQuorum)??;

        self.confirmation.observe_quorum(boottime_ms());
        self.enter(Stage::Voter, &members)?;
        let bundle = self.options.role_identity_file(Role::Store);
        self.ca_restart.observe(&bundle, &members);
        self.processes.run_control();
        Ok(())
    }

    /// Lists etcd's members after a linearizable read from the local member, which proves that the local member has a
    /// quorum.
    async fn probe(&mut self) -> Result<Vec<EtcdMember>, Obstacle> {
        let store = match self.local.take() {
            Some(store) => store,
            None => self.connect(self.address).await?,
        };
        let members = store.members().await?;

        self.local = Some(store);
        Ok(members)
    }

    async fn clean_up(&self) {
        self.processes.rotate_log();

        if let Some(store) = self.local.as_deref()
            && let Ok(Err(error)) = timeout(PROBE_TIMEOUT, Box::pin(remove_orphans(store))).await
        {
            tracing::warn!(
                error = chain(&error),
                "cannot remove the members of removed hosts"
            );
        }
    }

    async fn connect(&self, address: IpAddr) -> Result<Box<dyn EtcdAdmin>, Obstacle> {
        let identity = Identity::from_file(&self.options.role_identity_file(Role::Store))?;
        Ok((self.connect)(client_url(address), identity).await?)
    }

    /// Saves the member's `stage` in its record, together with the addresses of the other `members` on which an
    /// operator could recover the store: the started members that are not witnesses.
    fn enter(&mut self, stage: Stage, members: &[EtcdMember]) -> io::Result<()> {
        let control_hosts = members
            .iter()
            .filter(|member| !member.name.is_empty() && !member.name.ends_with(WITNESS_SUFFIX))
            .map(|member| member.address)
            .filter(|address| *address != self.address)
            .collect();

        self.save(MemberRecord {
            stage,
            control_hosts,
            ..self.record.clone()
        })
    }

    fn save(&mut self, record: MemberRecord) -> io::Result<()> {
        if record != self.record {
            self.dir.save(&record)?;
            self.record = record;
        }
        Ok(())
    }
}

/// Removes the etcd members whose hosts no longer exist in the store. A sole member is kept, because the first member
/// starts before its host is stored.
async fn remove_orphans(store: &dyn EtcdAdmin) -> io::Result<()> {
    let members = store.members().await?;

    for member in &members {
        let host = member.name.trim_end_matches(WITNESS_SUFFIX);
        if members.len() > 1 && !host.is_empty() && !store.has_host(host).await? {
            tracing::warn!(host, "removing the etcd member of a removed host");
            store.remove_member(member.id).await?;
        }
    }

    Ok(())
}
