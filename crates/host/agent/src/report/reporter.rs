//! Sends status reports to the control plane and applies the leases that it grants. Without a leader, extends leases
//! through promises from peer agents.
//!
//! A primary may run only while it has a lease, but an outage of the control plane must not stop the databases:
//!
//! 1. Once per renewal interval, the agent reports to every control server. The leader's reply grants the leases.
//! 2. After two intervals without the leader, the agent asks the agents of all other replicas for a promise not to
//!    promote.
//! 3. If all of them promise, the agent extends the lease to the end of the promises. Otherwise the lease expires, and
//!    the guard stops the primary.
//!
//! For example, with the timing profile `fast`, the agent in chengdu-1 sends a report at 10:00:00.0 and gets a lease
//! for unit-1 until 10:00:02.5. The leader then fails. At about 10:00:01.0 the agent asks chengdu-2 and guiyang-1 for
//! promises of 2.5 s. Both agree, so the lease now ends at about 10:00:03.5. The agent repeats this until a leader
//! answers.
//!
//! A report never waits for the previous response, so a lost packet or a slow server costs only one of several chances
//! to renew a lease. All of this runs on the lease thread.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dujiang_api::application::singleton::{Inquiry, SingletonPromiseRequest};
use dujiang_api::protocol::{AgentReply, AgentReport, PromiseReply, PromiseRequest};
use dujiang_service::clock::boottime_ms;
use dujiang_service::lock;
use dujiang_types::error::chain;
use dujiang_types::{DcId, Epoch, HostId, UnitId};
use dujiang_unit::Timing;
use dujiang_unit::lease::{HeldLease, PROMISE_MS};
use futures_util::future::join_all;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::assignment::ResourceCache;
use crate::control_plane::endpoint::Endpoint;
use crate::replica::handle::ReplicaHandle;
use crate::shared::Shared;
use crate::singleton::promises;

/// The minimum time between two reports, per replica on the host. The spacing batches changes that occur together. A
/// move waits for several reports in a row, so hosts with few replicas, whose reports are small, use a shorter spacing.
const SPACING_PER_REPLICA: Duration = Duration::from_micros(500);
const SPACING_MAX: Duration = Duration::from_millis(10);
/// The most by which the spacing is multiplied while many units are in a transition. Each report carries all replicas,
/// and each reply causes a call to the guard of every primary.
const SLOWDOWN_MAX: u32 = 10;
/// The timeout of a request for a peer's promise. A slower promise would have almost expired on arrival.
const PROMISE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of concurrent rounds of promise requests: as many rounds as start before the first round times
/// out.
const ROUNDS_MAX: usize = 4;
/// The most responses from control servers that can wait for the reporter. The value exceeds the number of reports that
/// can be in flight to all servers.
const RESPONSES_MAX: usize = 64;

/// Why a peer gave no promise, so that the lease cannot be extended.
#[derive(Debug, thiserror::Error)]
enum PromiseError {
    #[error("the replica in {peer} has no host")]
    Unplaced { peer: DcId },
    #[error("{peer}: {}", chain(.error))]
    Unreachable { peer: DcId, error: reqwest::Error },
    #[error("{peer}: {reason}")]
    Refused { peer: DcId, reason: String },
}

/// The result of sending one of the agent's reports to one control server, with the time at which the report was sent.
#[derive(Debug)]
struct ReportResponse {
    server: Arc<Endpoint>,
    /// When the agent sent the report, in milliseconds of `CLOCK_BOOTTIME`. The leases in the response count from this
    /// time.
    sent_ms: u64,
    result: Result<AgentReply, dujiang_client::Error>,
}

/// Sends the agent's periodic reports to all control servers, and keeps the leases of the host's primaries renewed.
#[derive(Debug)]
pub(crate) struct Reporter {
    shared: Arc<Shared>,
    resources: watch::Receiver<ResourceCache>,
    sequence: u64,
    responses: (mpsc::Sender<ReportResponse>, mpsc::Receiver<ReportResponse>),
    /// When the control plane's leader last accepted a report, moved back by the time by which the leader shortened the
    /// leases. `None` until the first such response.
    leader_seen_at: Option<Instant>,
    started: Instant,
    /// Why each control server has not accepted a report, by the server's URL. The entries are cleared when the leader
    /// responds.
    errors: BTreeMap<String, String>,
    /// Whether the control plane's leader currently accepts the agent's reports. Only changes of this state are logged.
    connected: bool,
    rounds: JoinSet<()>,
    singleton_rounds: JoinSet<()>,
    /// The answers to the leader's inquiries that the next report carries.
    answered_inquiries: Vec<u64>,
}

impl Reporter {
    pub(crate) fn new(shared: Arc<Shared>, resources: watch::Receiver<ResourceCache>) -> Self {
        Self {
            shared,
            resources,
            sequence: 0,
            responses: mpsc::channel(RESPONSES_MAX),
            leader_seen_at: None,
            started: Instant::now(),
            errors: BTreeMap::new(),
            connected: true,
            rounds: JoinSet::new(),
            singleton_rounds: JoinSet::new(),
            answered_inquiries: Vec::new(),
        }
    }

    /// Reports once per renewal interval and whenever `report_now` is notified, until `stopped` is notified.
    pub(crate) async fn run(mut self, report_now: Arc<Notify>, stopped: Arc<Notify>) {
        loop {
            let started = Instant::now();
            let mut early = false;
            self.report();

            // Promises are short in every profile.
            let timing = if self.connected {
                self.timing()
            } else {
                Timing::FAST
            };
            let interval = Duration::from_millis(timing.renew_ms);
            let replicas = u32::try_from(lock(&self.shared.handles).len()).unwrap_or(u32::MAX);
            let spacing = SPACING_MAX.min(SPACING_PER_REPLICA * replicas.max(1));

            // The factor is squared, because the number of reports and the cost of each both grow with the units.
            let slowdown = self.resources.borrow().slowdown(&self.shared.options.host);
            let spacing = spacing * slowdown.saturating_pow(2).min(SLOWDOWN_MAX);

            loop {
                tokio::select! {
                    () = sleep_until(started + if early { spacing } else { interval }) => break,
                    () = report_now.notified(), if !early => early = true,
                    Some(response) = self.next_response() => early |= self.handle_response(response),
                    () = stopped.notified() => return self.close().await,
                }
            }
        }
    }

    /// The timing profile with the shortest timeouts among the platform's profile and the profiles of the host's units.
    /// The agent must report often enough for that profile.
    fn timing(&self) -> Timing {
        let resources = self.resources.borrow();
        let platform = resources.platform.timing;
        let units = resources
            .units_on(&self.shared.options.host)
            .map(|(_, unit)| unit.status.timing);
        Timing::of(units.fold(platform, Ord::min))
    }

    /// Sends a report to every control server, so that followers are ready to take over.
    fn report(&mut self) {
        self.fall_back_to_peers();
        self.extend_singleton_leases();
        let Some((report, sent_ms)) = self.build_report() else {
            return;
        };

        let timing = self.timing();
        for server in self.shared.servers.all() {
            server.check_stalled(Instant::now(), &timing);
            if server.try_reserve() {
                let host = self.shared.options.host.clone();
                tokio::spawn(send_report(
                    server.clone(),
                    host,
                    report.clone(),
                    sent_ms,
                    timing,
                    self.responses.0.clone(),
                ));
            }
        }
    }

    /// Sends the agent's final report to all control servers at shutdown. The report shows that everything has stopped,
    /// so that the controller need not wait for leases to expire.
    async fn close(mut self) {
        let Some((report, sent_ms)) = self.build_report() else {
            return;
        };

        let shared = &self.shared;
        let responses = &self.responses.0;
        let sends = shared.servers.all().into_iter().map(|server| {
            // The final report ignores the in-flight limit.
            let _ = server.try_reserve();
            send_report(
                server.clone(),
                shared.options.host.clone(),
                report.clone(),
                sent_ms,
                // The control plane may have stopped too, which must not delay the shutdown.
                Timing::FAST,
                responses.clone(),
            )
        });

        join_all(sends).await;
    }

    /// Builds the agent's next report, and returns it with its send time in milliseconds of `CLOCK_BOOTTIME`. `None`
    /// until the assignment is synced and every local replica has been observed.
    fn build_report(&mut self) -> Option<(Arc<AgentReport>, u64)> {
        let resources = self.resources.borrow().clone();
        let handles = self.shared.handles();
        if self.sequence == 0 && !self.is_complete(&resources, &handles) {
            return None;
        }

        let mut units = BTreeMap::new();
        let mut renew = BTreeMap::new();
        let mut stats = BTreeMap::new();
        for handle in handles.values() {
            let (report, epoch) = handle.report(&resources);
            units.insert(handle.unit.clone(), report);
            stats.insert(handle.unit.clone(), handle.stats());
            renew.extend(epoch.map(|epoch| (handle.unit.clone(), epoch)));
        }

        let mut singletons = self.shared.singletons.requests();
        let drilled = self.drilled_applications();
        singletons.retain(|uid, _| !drilled.contains(uid));

        self.sequence += 1;
        let report = AgentReport {
            dc: self.shared.options.dc.clone(),
            member: self.shared.member.report(),
            session: self.shared.session.clone(),
            sequence: self.sequence,
            units,
            unassigned_units: lock(&self.shared.observed.unassigned_units).clone(),
            instances: self.shared.instances(),
            caches: lock(&self.shared.caches.reports).clone(),
            renew,
            singletons,
            answered_inquiries: std::mem::take(&mut self.answered_inquiries),
            replica_stats: stats,
            keys: self.shared.loaded_keys.report(
                resources
                    .hosts
                    .get(&self.shared.options.host)
                    .map(Arc::as_ref),
            ),
            host: *lock(&self.shared.observed.host_stats),
            clock: Some(jiff::Timestamp::now()),
            disk_weights_not_enforced: lock(&self.shared.observed.disk_weights_not_enforced)
                .clone(),
            versions: self.shared.versions.clone(),
        };

        // Leases count from the send time, so network delay shortens only the holder's view of them.
        Some((Arc::new(report), boottime_ms()))
    }

    /// The UIDs of the applications that a recovery drill keeps down. A lost host neither renews nor releases a lease, so
    /// their singleton leases must expire too.
    fn drilled_applications(&self) -> BTreeSet<String> {
        let outages = self.shared.outages.environments();
        let resources = self.resources.borrow();
        let applications = resources.applications.values();

        applications
            .filter(|application| outages.contains(application.scope()))
            .map(|application| application.metadata.uid.clone())
            .collect()
    }

    /// Asks for promises in the background, if the leader has not renewed a singleton lease in time.
    fn extend_singleton_leases(&mut self) {
        while self.singleton_rounds.try_join_next().is_some() {}

        let began_ms = boottime_ms();
        let mut expiring = self.shared.singletons.expiring(began_ms);
        let drilled = self.drilled_applications();
        expiring.retain(|held| !drilled.contains(&held.uid));

        if !expiring.is_empty() && self.singleton_rounds.len() <= ROUNDS_MAX {
            let store_generation = self.resources.borrow().platform.store_generation;
            self.singleton_rounds.spawn(promises::extend(
                Arc::clone(&self.shared.singletons),
                self.shared.promises.clone(),
                SingletonPromiseRequest { store_generation },
                expiring,
                began_ms,
            ));
        }
    }

    /// Notes, for the next report, each inquiry about a host to which no promise is in force.
    fn answer(&mut self, inquiries: &[Inquiry]) {
        let promises = lock(&self.shared.singletons.promises);
        let free = inquiries
            .iter()
            .filter(|inquiry| !promises.binds(&inquiry.holder, boottime_ms()));
        self.answered_inquiries
            .extend(free.map(|inquiry| inquiry.nonce));
    }

    /// Waits for the next response of any control server to one of the agent's reports. Cancelling the wait loses no
    /// response.
    async fn next_response(&mut self) -> Option<ReportResponse> {
        self.responses.1.recv().await
    }

    /// Handles a control server's response to a report, and applies the leases that the leader has granted. Returns
    /// true if the next report should be sent early: this server was too busy for the last report, or awaits an answer.
    ///
    /// Only the server that has missed a report may bring the next report forward. An unreachable server misses every
    /// report, so the responses of the other servers would cause reports without a pause.
    fn handle_response(&mut self, response: ReportResponse) -> bool {
        if response
            .result
            .as_ref()
            .is_ok_and(|reply| reply.needs_work_report)
        {
            response.server.needs_work_report.notify_one();
        }

        // The leader of a replaced store grants no lease.
        let generation = self.resources.borrow().platform.store_generation;
        match response.result {
            Ok(reply) if reply.is_leader && reply.revision >= generation => {
                self.handle_leader_reply(reply, response.sent_ms);
            }
            Ok(_) => drop(
                self.errors
                    .insert(response.server.url(), "not the leader".to_owned()),
            ),
            Err(error) => drop(self.errors.insert(response.server.url(), chain(&error))),
        }

        response.server.has_missed_report() || !self.answered_inquiries.is_empty()
    }

    fn handle_leader_reply(&mut self, reply: AgentReply, sent_ms: u64) {
        // The leader shortens leases by the time since it last reached its store. That time counts as
        // leaderless, so that peers are contacted early enough.
        let lease_ms = self.timing().lease_ms;
        let shortfall_ms = reply
            .leases
            .values()
            .map(|lease| lease_ms.saturating_sub(lease.ttl_ms))
            .max();
        let leader_seen_at =
            Instant::now().checked_sub(Duration::from_millis(shortfall_ms.unwrap_or(0)));
        self.leader_seen_at = self.leader_seen_at.max(leader_seen_at);
        self.shared.leader_seen_ms.fetch_max(
            sent_ms.saturating_sub(shortfall_ms.unwrap_or(0)),
            Ordering::Relaxed,
        );
        self.errors.clear();
        self.shared.metrics.reports_sent.inc();
        if !std::mem::replace(&mut self.connected, true) {
            tracing::info!("the control plane accepts reports again");
        }

        self.shared.singletons.grant(reply.singletons, sent_ms);
        self.answer(&reply.inquiries);

        let handles = self.shared.handles();
        for (unit, lease) in reply.leases {
            if let Some(handle) = handles.get(&unit) {
                // A frozen guard must not delay other units.
                let handle = Arc::clone(handle);
                tokio::spawn(
                    async move { handle.grant(HeldLease::from_grant(lease, sent_ms)).await },
                );
            }
        }
    }

    /// If the control plane's leader is unreachable, or cannot read a unit's record, asks the other replicas' agents in
    /// the background for promises not to promote. The promises extend the leases of this host's primaries. A new agent
    /// asks immediately, because the leases that it has taken over may be about to expire.
    fn fall_back_to_peers(&mut self) {
        while self.rounds.try_join_next().is_some() {}
        // Two renewal intervals tolerate one lost packet and leave several attempts within a lease.
        let leaderless_max = Duration::from_millis(2 * self.timing().renew_ms);
        let leaderless = self.leader_seen_at.unwrap_or(self.started).elapsed() >= leaderless_max;
        if leaderless {
            self.shared.metrics.reports_failed.inc();
            if std::mem::replace(&mut self.connected, false) {
                let reason: Vec<String> = self
                    .errors
                    .iter()
                    .map(|(url, reason)| format!("{url}: {reason}"))
                    .collect();
                tracing::warn!(
                    reason = reason.join("; "),
                    "the control plane does not accept reports"
                );
            }
        }

        // The leader grants no lease for a unit whose record it cannot read.
        let has_leader = !leaderless && self.leader_seen_at.is_some();
        if has_leader && !self.resources.borrow().platform.is_incomplete {
            return;
        }

        if self.rounds.len() < ROUNDS_MAX {
            let shared = self.shared.clone();
            let resources = self.resources.borrow().clone();
            self.rounds.spawn(async move {
                let handles = shared.handles();
                join_all(
                    handles
                        .values()
                        .filter(|handle| !has_leader || resources.receiver.retains(&handle.unit))
                        .map(|handle| extend_lease(&shared, handle, &resources)),
                )
                .await;
            });
        }
    }

    /// True once every local replica was observed. Omitting a running primary would report it as absent.
    fn is_complete(
        &self,
        resources: &ResourceCache,
        handles: &BTreeMap<UnitId, Arc<ReplicaHandle>>,
    ) -> bool {
        let mut local = resources
            .units_on(&self.shared.options.host)
            .map(|(name, _)| name);
        resources.synced
            && local.all(|name| handles.get(name).is_some_and(|handle| handle.is_observed()))
    }
}

/// Sends the agent's report to one control server, and puts the response or the error into the queue `responses`.
async fn send_report(
    server: Arc<Endpoint>,
    host: HostId,
    report: Arc<AgentReport>,
    sent_ms: u64,
    timing: Timing,
    responses: mpsc::Sender<ReportResponse>,
) {
    let result = server.send_report(&host, &report, &timing).await;
    // Fails only after the reporter has stopped.
    let _ = responses
        .send(ReportResponse {
            server,
            sent_ms,
            result,
        })
        .await;
}

/// Extends a primary's lease without the control plane, if the agent of every replica that could replace the primary
/// promises not to promote its replica.
async fn extend_lease(shared: &Shared, handle: &ReplicaHandle, resources: &ResourceCache) {
    let Some((epoch, peers)) = handle.promise_peers(resources) else {
        return;
    };

    let peers = &peers;
    let request = |ttl_ms| async move {
        let requests = peers
            .iter()
            .map(|peer| request_promise(shared, &handle.unit, epoch, peer, ttl_ms, resources));
        join_all(requests)
            .await
            .into_iter()
            .collect::<Result<(), PromiseError>>()
    };

    match collect_promises(PROMISE_MS, request).await {
        Ok(until_ms) => handle.grant(HeldLease { epoch, until_ms }).await,
        Err(reason) => {
            tracing::warn!(unit = %handle.unit, %reason, "the lease cannot be extended without the control plane");
        }
    }
}

/// Obtains from all peer agents a promise not to promote their replicas for `ttl_ms`. Returns the time until which the
/// promises hold, in milliseconds of `CLOCK_BOOTTIME`.
///
/// A first round with a TTL of zero checks that all peers are reachable. A partial set of promises would not extend the
/// lease, but would delay the election.
async fn collect_promises<F: Future<Output = Result<(), PromiseError>>>(
    ttl_ms: u64,
    request: impl Fn(u64) -> F,
) -> Result<u64, PromiseError> {
    request(0).await?;
    let sent_ms = boottime_ms();
    request(ttl_ms).await?;
    Ok(sent_ms + ttl_ms)
}

async fn request_promise(
    shared: &Shared,
    unit: &UnitId,
    epoch: Epoch,
    peer: &DcId,
    ttl_ms: u64,
    resources: &ResourceCache,
) -> Result<(), PromiseError> {
    let (host, _) = resources
        .replica(unit, peer)
        .ok_or_else(|| PromiseError::Unplaced { peer: peer.clone() })?;
    let url = format!("https://{}/v1/promises", host.agent_address());
    let request = PromiseRequest {
        unit: unit.clone(),
        epoch,
        dc: shared.options.dc.clone(),
        ttl_ms,
    };

    let response = shared
        .promises
        .post(url)
        .timeout(PROMISE_TIMEOUT)
        .json(&request)
        .send()
        .await;
    let response = response.and_then(reqwest::Response::error_for_status);
    let response = response.map_err(|error| PromiseError::Unreachable {
        peer: peer.clone(),
        error,
    })?;

    let reply: PromiseReply = response
        .json()
        .await
        .map_err(|error| PromiseError::Unreachable {
            peer: peer.clone(),
            error,
        })?;
    if reply.granted {
        Ok(())
    } else {
        Err(PromiseError::Refused {
            peer: peer.clone(),
            reason: reply.reason,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Mutex;
    use std::sync::atomic::AtomicU64;

    use axum::Json;
    use axum::Router;
    use axum::extract::State;
    use axum::routing::post;
    use dujiang_pki::testing::TestCa;
    use dujiang_pki::{Acceptor, AllowedPeers, Identity, TlsListener};
    use dujiang_service::http::{Limits, Server};
    use dujiang_types::Revision;
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;
    use crate::fixtures::shared;

    #[tokio::test]
    async fn no_promise_unless_all_peers_are_reachable() {
        for reachable in [true, false] {
            let requested = Mutex::new(Vec::new());
            let until = collect_promises(2_500, |ttl_ms| {
                requested.lock().unwrap().push(ttl_ms);
                std::future::ready(if reachable {
                    Ok(())
                } else {
                    Err(PromiseError::Unplaced {
                        peer: DcId::new("b").unwrap(),
                    })
                })
            });
            assert_eq!(until.await.is_ok(), reachable);

            let all: &[u64] = if reachable { &[0, 2_500] } else { &[0] };
            assert_eq!(*requested.lock().unwrap(), all);
        }
    }

    /// A leader that counts reports and never responds to the first.
    async fn stall_first_report(State(reports): State<Arc<AtomicU64>>) -> Json<AgentReply> {
        if reports.fetch_add(1, Ordering::SeqCst) == 0 {
            std::future::pending::<()>().await;
        }
        Json(AgentReply {
            singletons: BTreeMap::new(),
            inquiries: Vec::new(),
            is_leader: true,
            leases: BTreeMap::new(),
            revision: Revision(1),
            needs_work_report: false,
        })
    }

    /// A reporter, and the number of reports received by its only server, which presents `control`.
    async fn reporter(ca: &TestCa, control: &Identity) -> (Reporter, Arc<AtomicU64>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let acceptor = Acceptor::new(control, AllowedPeers::any()).unwrap();
        let reports = Arc::new(AtomicU64::new(0));
        let router = Router::new()
            .route("/v1/agents/{dc}/report", post(stall_first_report))
            .with_state(reports.clone());
        let listener = TlsListener::mutual(listener, acceptor);
        tokio::spawn(Server::new(router, Limits::DEFAULT).serve(listener, std::future::pending()));

        let shared = shared(ca, "chengdu-1", Path::new("/"), vec![url]);
        let resources = ResourceCache {
            synced: true,
            ..ResourceCache::default()
        };
        (Reporter::new(shared, watch::channel(resources).1), reports)
    }

    /// Sends two reports and returns the first response.
    async fn report_twice(reporter: &mut Reporter) -> ReportResponse {
        reporter.report();
        reporter.report();
        timeout(Duration::from_secs(30), reporter.next_response())
            .await
            .unwrap()
            .unwrap()
    }

    #[tokio::test]
    async fn stalled_report_does_not_block_next() {
        let ca = TestCa::default();
        let (mut reporter, _) = reporter(&ca, &ca.identity("control")).await;
        let started = boottime_ms();
        let response = report_twice(&mut reporter).await;
        assert!(
            response.result.as_ref().is_ok_and(|reply| reply.is_leader),
            "{response:?}"
        );
        assert!(response.sent_ms >= started);
        assert!(!reporter.handle_response(response), "no report was skipped");
    }

    #[tokio::test]
    async fn trusts_only_own_control_servers() {
        let ca = TestCa::default();
        let other = TestCa::default();
        let servers = [
            (ca.identity("control"), true),
            (ca.identity("dc/chengdu-1/gateway"), false),
            (other.identity("control"), false),
        ];

        for (control, trusted) in servers {
            let (mut reporter, reports) = reporter(&ca, &control).await;
            let response = report_twice(&mut reporter).await;

            // Checks the client's verification: a foreign server would also reject the agent.
            let rejected = response
                .result
                .as_ref()
                .is_err_and(|error| chain(error).contains("invalid peer certificate"));
            assert_eq!(rejected, !trusted, "{}: {response:?}", control.name());

            reporter.handle_response(response);
            assert_eq!(
                reporter.leader_seen_at.is_some(),
                trusted,
                "{} leads",
                control.name()
            );
            assert_eq!(
                reports.load(Ordering::SeqCst) > 0,
                trusted,
                "{} gets reports",
                control.name()
            );
        }
    }
}
