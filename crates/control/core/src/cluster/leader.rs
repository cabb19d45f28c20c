//! Leader election among control servers: runs `dujiang_unit::leadership` against the store.
//!
//! Only one server at a time may grant leases and change units.
//!
//! 1. The leader writes a heartbeat record at a fixed interval, and leads only while its heartbeats commit in time.
//! 2. Followers poll the records. When the heartbeats have timed out, a follower writes its own name with a
//!    compare-and-set. The revision of that write is the new term.
//! 3. The leader's writes check the term, so the store rejects a deposed leader's writes.
//!
//! For example, the server in chengdu-1 leads in term 4100, and loses its network at 10:00. The followers in chengdu-2
//! and guiyang-1 both campaign, and only the write from chengdu-2 commits, at revision 5230. A late write from
//! chengdu-1 checks term 4100 and fails.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use dujiang_service::lock;
use dujiang_store::fenced::FencingToken;
use dujiang_store::{Check, Listing, Store, Txn, TxnOutcome};
use dujiang_types::{DcId, Revision};
use dujiang_unit::leadership::{HEARTBEAT_MS, LeaderRecord, Leadership, PreviousLeader, VALID_MS};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use nix::time::{ClockId, clock_gettime};
use tokio::sync::Notify;
use tokio::time::{MissedTickBehavior, timeout};

use crate::error::chain;

/// The prefix of the store keys that hold the leader election's records: the leader's name and its heartbeat.
const PREFIX: &str = "control/";
const LEADER_KEY: &str = "control/leader";
const HEARTBEAT_KEY: &str = "control/heartbeat";
/// How often a follower polls; short relative to the election timeout.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(HEARTBEAT_MS);
/// The timeout of one leader heartbeat. A slower heartbeat could no longer extend the term.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(VALID_MS);
/// The maximum number of heartbeat writes that the leader may have sent to the store without an answer.
const HEARTBEATS_MAX: usize = 4;
/// Time without a store response after which this server's data counts as stale: two etcd elections.
const STALE_AFTER: Duration = Duration::from_secs(2);

/// This control server's part in the leader election: it tracks who leads, campaigns when the leader times out, and
/// sends heartbeats while this server leads.
#[derive(Debug)]
pub struct Leader {
    /// Access to the control store that does not require leadership, because followers must read the election records
    /// and campaign too.
    store: Arc<dyn Store>,
    /// This server's name, which it writes to the leader's record when it wins the election.
    name: String,
    started: Instant,
    state: Mutex<State>,
    term_changed: Notify,
}

#[derive(Debug)]
struct State {
    leadership: Leadership,
    /// The name of the server that this server last saw in the leader's record. Empty if unknown.
    leader: String,
    /// When the control store last responded to this server.
    last_contact: Instant,
}

impl Leader {
    /// Creates this server's view of the election. With an embedded store, this server is the leader from the start.
    pub(crate) fn new(store: Arc<dyn Store>, name: String, started: Instant) -> Arc<Self> {
        let standalone = !store.is_shared();
        let leadership = if standalone {
            Leadership::standalone()
        } else {
            Leadership::default()
        };
        let leader = if standalone {
            name.clone()
        } else {
            String::new()
        };

        let state = Mutex::new(State {
            leadership,
            leader,
            last_contact: Instant::now(),
        });
        Arc::new(Self {
            store,
            name,
            started,
            state,
            term_changed: Notify::new(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Milliseconds since the server started, on the controller's clock.
    fn now_ms(&self) -> u64 {
        ms_between(self.started, Instant::now())
    }

    /// The current term if this server is the leader, and otherwise `None`. A term is the store revision at which the
    /// server was elected, and is 0 with an embedded store.
    pub fn term(&self) -> Option<Revision> {
        self.state().leadership.leads(self.now_ms())
    }

    /// Waits for the next election, resignation or heartbeat, whether the heartbeat succeeded or timed out. Only one
    /// task may wait at a time.
    pub(crate) async fn term_may_have_changed(&self) {
        self.term_changed.notified().await;
    }

    /// Returns the name of the control server that was last seen as the leader, which may be another server. Empty if
    /// unknown.
    pub fn name(&self) -> String {
        self.state().leader.clone()
    }

    /// Returns the fencing token for this server's writes: a check of its current term, `Exclusive` with an embedded
    /// store, or `Lost` if the server does not lead.
    pub(crate) fn fencing_token(&self) -> FencingToken {
        match self.term() {
            None => FencingToken::Lost,
            Some(term) => {
                term_check(term).map_or(FencingToken::Exclusive, FencingToken::Conditional)
            }
        }
    }

    /// Whether the control store has answered an election request from this server within the last two seconds. Always
    /// true for an embedded store.
    pub fn is_store_reachable(&self) -> bool {
        !self.store.is_shared() || self.state().last_contact.elapsed() < STALE_AFTER
    }

    /// Updates this server's view of the election from a `listing` of the election records. Returns those records, and
    /// `true` if the leader has timed out, so that this server may campaign.
    fn observe(&self, listing: &Listing) -> (LeaderRecord, bool) {
        let entry = |key: &str| listing.entries.iter().find(|entry| entry.key == key);
        let revision = |key| entry(key).map_or(Revision(0), |entry| entry.revision);
        let record = LeaderRecord {
            leader: revision(LEADER_KEY),
            heartbeat: revision(HEARTBEAT_KEY),
            sent_ms: entry(HEARTBEAT_KEY)
                .and_then(|entry| std::str::from_utf8(&entry.value).ok()?.parse().ok()),
        };
        let mut state = self.state();
        state.last_contact = Instant::now();
        state.leader = entry(LEADER_KEY).map_or_else(String::new, |entry| {
            String::from_utf8_lossy(&entry.value).into_owned()
        });

        (record, state.leadership.read(record, self.now_ms()))
    }

    /// Polls the store until there is no live leader, because the leader's heartbeats have timed out. Returns the
    /// election records on which a campaign must be based.
    pub(crate) async fn vacancy(&self) -> LeaderRecord {
        loop {
            match self.store.list(PREFIX).await {
                Ok(listing) => {
                    if let (record, true) = self.observe(&listing) {
                        return record;
                    }
                }
                Err(error) => {
                    tracing::debug!(error = chain(&error), "cannot read the election state");
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Describes the previous leader's term for a new leader, which must assume that leases granted in that term are
    /// still valid and wait for them before promoting a replica.
    pub(crate) fn previous_term(&self) -> PreviousLeader {
        let state = self.state();
        state
            .leadership
            .previous_leader(state.leader.clone(), self.now_ms())
    }

    /// The duration, in milliseconds, of a lease that is granted now to a primary in `home`. This is `lease_ms`, but it
    /// can be shorter if `home` is this server's own data center.
    pub(crate) fn lease_ms(&self, home: &DcId, lease_ms: u64) -> u64 {
        if home.as_str() != self.name {
            return lease_ms;
        }
        self.state().leadership.lease_ms(lease_ms, self.now_ms())
    }

    /// Tries to become the leader and returns whether it succeeded.
    pub(crate) async fn campaign(&self, record: LeaderRecord) -> bool {
        let sent_ms = self.now_ms();
        let txn = Txn::new()
            .check(LEADER_KEY, record.leader)
            .check(HEARTBEAT_KEY, record.heartbeat)
            .put(LEADER_KEY, self.name.clone())
            .put(HEARTBEAT_KEY, stamp());

        match self.store.transact(txn).await {
            Ok(TxnOutcome::Committed(term)) => {
                let mut state = self.state();
                state.leader.clone_from(&self.name);
                tracing::info!(server = self.name, %term, "elected leader");
                state.leadership.took_over(term, sent_ms);
                self.term_changed.notify_one();
                true
            }
            Ok(TxnOutcome::Conflict { .. }) => false,
            // If the write did commit, that term times out like any other.
            Err(error) => {
                tracing::warn!(error = chain(&error), "election outcome unknown");
                false
            }
        }
    }

    /// Sends heartbeats until another server is elected. They are pipelined, so that the term survives a slow
    /// network.
    pub(crate) async fn send_heartbeats(&self) {
        let Some(term) = self.state().leadership.leads(0) else {
            return;
        };

        let mut in_flight = FuturesUnordered::new();
        let mut next = tokio::time::interval(HEARTBEAT_INTERVAL);
        next.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let committed = tokio::select! {
                _ = next.tick(), if in_flight.len() < HEARTBEATS_MAX => {
                    in_flight.push(self.heartbeat(term));
                    continue;
                }
                Some(committed) = in_flight.next() => committed,
            };
            if !committed {
                self.state().leadership.lost();
                self.term_changed.notify_one();
                tracing::warn!(server = self.name, %term, "leadership lost");
                return;
            }
        }
    }

    /// Ends this server's term. Another server takes over after the election timeout.
    pub(crate) fn resign(&self) {
        self.state().leadership.lost();
        self.term_changed.notify_one();
        tracing::warn!(
            server = self.name,
            "resigned as leader because the controllers are stalled"
        );
    }

    /// Sends one heartbeat. Returns `false` if another server was elected.
    async fn heartbeat(&self, term: Revision) -> bool {
        let sent_ms = self.now_ms();
        // Heartbeats may be reordered; the highest value wins.
        let txn = Txn::new()
            .check(LEADER_KEY, term)
            .raise(HEARTBEAT_KEY, stamp());
        match timeout(HEARTBEAT_TIMEOUT, self.store.transact(txn)).await {
            Ok(Ok(TxnOutcome::Committed(_))) => {
                let mut state = self.state();
                state.last_contact = Instant::now();
                state.leadership.heartbeat_committed(sent_ms);
            }
            Ok(Ok(TxnOutcome::Conflict { .. })) => return false,
            Ok(Err(error)) => tracing::warn!(error = chain(&error), "leader heartbeat failed"),
            Err(_) => tracing::warn!("leader heartbeat timed out"),
        }

        self.term_changed.notify_one();
        true
    }
}

/// The value that a leader writes as its heartbeat: the milliseconds of `CLOCK_BOOTTIME`, which include time in
/// suspend. The number is zero-padded, so that later values also sort higher as text.
fn stamp() -> String {
    let now =
        clock_gettime(ClockId::CLOCK_BOOTTIME).expect("CLOCK_BOOTTIME exists since Linux 2.6.39");
    format!("{:020}", Duration::from(now).as_millis())
}

/// Returns the store check that binds a write to the term in which the write was decided, in case the server was
/// deposed and re-elected meanwhile. `None` for term 0, which an embedded store uses.
pub fn term_check(term: Revision) -> Option<Check> {
    (term != Revision(0)).then(|| Check {
        key: LEADER_KEY.to_owned(),
        revision: term,
    })
}

/// Milliseconds from one instant to another; 0 if `to` is earlier.
pub(crate) fn ms_between(from: Instant, to: Instant) -> u64 {
    u64::try_from(to.saturating_duration_since(from).as_millis()).unwrap_or(u64::MAX)
}
