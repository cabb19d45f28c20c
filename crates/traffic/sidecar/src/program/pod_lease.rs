//! Obtains the singleton lease for a Pod from the agent of the Pod's host.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use dujiang_api::bindings::POD_MEMBER_PORT;
use dujiang_members::{LeaseClaim, LeaseGrant, read_message, write_message};
use dujiang_pki::{Acceptor, AllowedPeers, Identity, Role};
use dujiang_service::clock::boottime_ms;
use dujiang_types::HostId;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::context::accept;

const CLAIM_INTERVAL: Duration = Duration::from_millis(250);
/// How long the agent may take for its TLS handshake, and for each answer.
const AGENT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an exiting sidecar waits for the agent to take the lease back. Otherwise the lease has to expire.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);
/// The program starts only with at least this much of the lease left, in milliseconds.
const START_MARGIN_MS: u64 = 1_500;

/// The singleton process that a Pod runs.
#[derive(Debug, Clone)]
pub struct Singleton {
    /// The name of the process, such as `web`.
    pub process: String,
    /// The application's revision.
    pub revision: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    /// The program has not started, or its exit is confirmed.
    #[default]
    Idle,
    /// The program may be running.
    Running,
    /// The sidecar will not start the program again, and is telling the agent so.
    Finishing,
    Finished,
}

#[derive(Debug, Clone, Copy, Default)]
struct State {
    /// When the lease expires, in milliseconds of `CLOCK_BOOTTIME`; 0 before the first grant.
    deadline_ms: u64,
    must_stop: bool,
    phase: Phase,
}

/// A handle to the Pod's lease. Cheap to clone.
#[derive(Clone)]
pub(crate) struct PodLease(watch::Sender<State>);

impl PodLease {
    /// Begins to claim the lease from the agent. The task that serves the agent's connections is added to `tasks`.
    pub(crate) async fn claim(
        identity: &Identity,
        singleton: Singleton,
        tasks: &mut JoinSet<()>,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, POD_MEMBER_PORT)).await?;
        let agents = AllowedPeers::roles(&[Role::Agent]);

        let lease = Self(watch::Sender::default());
        let claimant = Claimant {
            acceptor: Acceptor::new(identity, agents).map_err(io::Error::other)?,
            host: identity.name().host().cloned(),
            singleton,
            holder: rand::random(),
            state: lease.0.clone(),
        };
        tasks.spawn(accept(listener, move |stream| {
            let claimant = claimant.clone();
            // The agent connects again after a failure.
            async move { drop(Box::pin(claimant.serve(stream)).await) }
        }));

        Ok(lease)
    }

    /// The time at which the lease expires, in milliseconds of `CLOCK_BOOTTIME`.
    pub(crate) fn deadline_ms(&self) -> u64 {
        self.0.borrow().deadline_ms
    }

    /// Waits until the program may start.
    pub(crate) async fn acquired(&self) {
        self.until(|state| !state.must_stop && boottime_ms() + START_MARGIN_MS < state.deadline_ms)
            .await;
    }

    /// Waits until the agent asks for the program to stop.
    pub(crate) async fn revoked(&self) {
        self.until(|state| state.must_stop).await;
    }

    /// Records whether the program may be running.
    pub(crate) fn set_running(&self, is_running: bool) {
        let phase = if is_running {
            Phase::Running
        } else {
            Phase::Idle
        };
        self.0.send_modify(|state| state.phase = phase);
    }

    /// Returns the lease to the agent, so that a successor can start at once. Does nothing if the program may be running.
    pub(crate) async fn finish(&self) {
        if self.0.borrow().phase == Phase::Running {
            return;
        }

        self.0.send_modify(|state| state.phase = Phase::Finishing);
        let finished = self.until(|state| state.phase == Phase::Finished);
        let _ = timeout(FINISH_TIMEOUT, finished).await;
    }

    async fn until(&self, condition: impl FnMut(&State) -> bool) {
        // It cannot fail, because `self` is a sender.
        let _ = self.0.subscribe().wait_for(condition).await;
    }
}

#[derive(Clone)]
struct Claimant {
    acceptor: Acceptor,
    /// The host whose agent may grant the lease.
    host: Option<HostId>,
    singleton: Singleton,
    holder: u64,
    state: watch::Sender<State>,
}

impl Claimant {
    async fn serve(&self, stream: TcpStream) -> io::Result<()> {
        let (mut tunnel, agent) = timeout(AGENT_TIMEOUT, self.acceptor.accept(stream)).await??;
        if agent.name.host() != self.host.as_ref() {
            return Err(io::ErrorKind::PermissionDenied.into());
        }

        loop {
            let claim = LeaseClaim {
                process: self.singleton.process.clone(),
                revision: self.singleton.revision,
                holder: self.holder,
                is_finished: matches!(
                    self.state.borrow().phase,
                    Phase::Finishing | Phase::Finished
                ),
            };

            let claimed_ms = boottime_ms();
            write_message(&mut tunnel, &claim).await?;
            let grant: LeaseGrant = timeout(AGENT_TIMEOUT, read_message(&mut tunnel)).await??;

            self.state.send_modify(|state| {
                state.deadline_ms = state.deadline_ms.max(claimed_ms + grant.duration_ms);
                state.must_stop = grant.must_stop;
                if claim.is_finished {
                    state.phase = Phase::Finished;
                }
            });
            sleep(CLAIM_INTERVAL).await;
        }
    }
}
