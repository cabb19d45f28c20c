//! Connects a client to the current primary, and keeps its connection open when that changes.

use std::fmt;
use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dujiang_api::storage::cache::CacheRoute;
use dujiang_pki::{ApplicationKey, Identity};
use dujiang_types::Epoch;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::barrier::Barrier;
use crate::command::Command;
use crate::connection::Connection;
use crate::credentials::Login;
use crate::error::Error;
use crate::memory::MemoryBudget;
use crate::resp::{BYTES_MAX, CommandLimits, Framer};
use crate::session::{Flow, Session};

/// How long a client's commands wait for the cache to have a reachable primary, as during a failover, and how long a
/// reply waits for the replicas. Then the client's connection is closed.
const HOLD_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a replaced primary has to reply to the commands in flight, and a client to read its last replies.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

type Attempt = Pin<Box<dyn Future<Output = Result<Link, Error>> + Send>>;

/// The sidecar's local endpoint for a durable cache. It forwards each client's commands to the current primary, and
/// keeps the client's connection open when the primary changes.
#[derive(Clone)]
pub struct Relay {
    /// The application's TLS identity, which the relay presents when it connects to the cache's primary.
    pub identity: Identity,
    /// Whether a client may authenticate with this password.
    pub is_password: Arc<dyn Fn(&str) -> bool + Send + Sync>,
    /// Returns the active version of the application's platform-wide key, with which the relay logs in to the server.
    /// The key is read for each login, because a client's connection can outlast a key version.
    pub cache_key: Arc<dyn Fn() -> Option<ApplicationKey> + Send + Sync>,
    /// The address and epoch of the cache's current primary, updated when they change; `None` while there is no
    /// primary. The sender must outlive the relay.
    pub routes: watch::Receiver<Option<CacheRoute>>,
    /// The limit on buffered commands and replies that all client connections of this endpoint share.
    pub memory: MemoryBudget,
    /// The barrier for which the replies to writes wait, and which all client connections of this endpoint share.
    pub barrier: Barrier,
}

impl fmt::Debug for Relay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Relay")
    }
}

struct Link {
    connection: Connection,
    route: CacheRoute,
    /// The time at which the relay abandons this connection; `None` while the connection is in normal use. Once another
    /// primary is known, commands in flight get up to `DRAIN_TIMEOUT` for their replies. After sending has failed, only
    /// the replies that have already arrived are read.
    deadline: Option<Instant>,
}

enum Upstream {
    Absent,
    Connecting(Attempt),
    Connected(Link),
}

enum Event {
    Connected(Link),
    Message(Bytes),
    Lost,
}

impl Upstream {
    /// Waits until the connection is established, delivers a message, or is lost. Cancel-safe.
    async fn next_event(&mut self) -> Result<Event, Error> {
        match self {
            Self::Absent => pending().await,
            Self::Connecting(attempt) => attempt.await.map(Event::Connected),
            Self::Connected(link) => tokio::select! {
                biased;
                received = link.connection.receive() => match received {
                    Err(Error::Io(_)) => Ok(Event::Lost),
                    other => other.map(Event::Message),
                },
                () = expiry(link.deadline) => Ok(Event::Lost),
            },
        }
    }

    fn handle(&mut self, event: Event, session: &mut Session) -> Result<(), Error> {
        let mut next = match event {
            Event::Message(message) => Some(message),
            Event::Lost => return self.leave(session),
            Event::Connected(link) => {
                session.join_server(link.route.epoch);
                *self = Self::Connected(link);
                return Ok(());
            }
        };

        while let Some(message) = next.take() {
            if session.receive(message)? == Flow::LeaveServer {
                return self.leave(session);
            }
            if let Self::Connected(link) = self {
                next = link.connection.input.pop()?;
            }
        }
        Ok(())
    }

    fn leave(&mut self, session: &mut Session) -> Result<(), Error> {
        *self = Self::Absent;
        session.leave_server()
    }
}

/// Moves complete commands from `input` to the session. Returns whether `input` may hold more.
///
/// Before authentication it moves only one command, because the limits for the next command depend on the outcome.
fn enqueue_commands(input: &mut Framer, session: &mut Session) -> Result<bool, Error> {
    let limits = if session.is_authenticated() {
        CommandLimits::AUTHENTICATED
    } else {
        CommandLimits::UNAUTHENTICATED
    };

    while let Some(message) = input.pop_command(limits)? {
        if let Some(command) = Command::parse(&message)? {
            session.enqueue(command);
        }
        if !session.is_authenticated() {
            return Ok(true);
        }
    }

    Ok(false)
}

async fn expiry(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
}

impl Relay {
    /// Serves one client until it disconnects. If the outcome of a command is unknown, the connection is closed without a
    /// reply, as it would be by a crashed server.
    pub fn serve(mut self, mut client: TcpStream) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async move {
            let mut session = Session::default();
            match self.relay(&mut client, &mut session).await {
                Ok(()) | Err(Error::Io(_)) => {}
                Err(error) => tracing::warn!(%error, "closing a connection to the cache"),
            }

            let _ = timeout(DRAIN_TIMEOUT, client.write_all(&session.output.ready)).await;
        })
    }

    async fn relay(&mut self, client: &mut TcpStream, session: &mut Session) -> Result<(), Error> {
        client.set_nodelay(true)?;
        let (mut reader, mut writer) = client.split();
        let mut input = Framer::default();
        input.charge = self.memory.charge();
        let mut session_charge = self.memory.charge();
        let mut upstream = Upstream::Absent;
        // The epoch of the primary that has sent the held replies.
        let mut epoch = Epoch::default();
        // The barrier runs as a task, because other clients wait for it even while this loop is blocked in a send.
        let mut barrier = JoinSet::new();

        loop {
            if let Upstream::Connected(link) = &upstream {
                epoch = link.route.epoch;
            }
            if session.output.begin_barrier() {
                barrier.spawn(self.clone().await_replicas(epoch));
            }

            let has_more = enqueue_commands(&mut input, session)?;
            session.shrink();
            session_charge.set(session.size())?;

            match session.reply_locally(&*self.is_password) {
                Flow::Continue => self.forward(&mut upstream, session).await,
                Flow::Close => return Ok(()),
                Flow::LeaveServer => {
                    upstream.leave(session)?;
                    continue;
                }
            }

            if has_more {
                continue;
            }

            // Clients send a whole pipeline before they read, so neither direction may wait for the other.
            let unwritten = session.output.size();
            let is_writable = !session.output.ready.is_empty();
            let has_capacity = session.has_capacity();
            tokio::select! {
                event = upstream.next_event(), if unwritten < BYTES_MAX => upstream.handle(event?, session)?,
                written = writer.write_buf(&mut session.output.ready), if is_writable => {
                    written?;
                }
                Some(passed) = barrier.join_next() => {
                    passed.map_err(|_| Error::NotReplicated)??;
                    session.output.end_barrier();
                }
                read = reader.read_buf(input.buffer()), if has_capacity => {
                    if read? == 0 {
                        return Ok(());
                    }
                }
                changed = self.routes.changed() => changed.map_err(|_| Error::NoPrimary)?,
            }
        }
    }

    /// Sends the waiting commands to the current primary, or begins to connect to it.
    async fn forward(&mut self, upstream: &mut Upstream, session: &mut Session) {
        let route = *self.routes.borrow_and_update();

        match upstream {
            Upstream::Connected(link) if Some(link.route) == route => {
                let commands = session.take_commands(Instant::now().into_std());
                if !commands.is_empty() && link.connection.send(&commands).await.is_err() {
                    // The replies that have already arrived are still read.
                    link.deadline = Some(Instant::now());
                }
            }
            Upstream::Connected(link) => {
                let grace = if session.is_idle() {
                    Duration::ZERO
                } else {
                    DRAIN_TIMEOUT
                };
                let latest = Instant::now() + grace;
                link.deadline = Some(
                    link.deadline
                        .map_or(latest, |deadline| deadline.min(latest)),
                );
            }
            Upstream::Absent if session.needs_server() => {
                let attempt = self.clone().connect(session.is_subscribed());
                *upstream = Upstream::Connecting(Box::pin(attempt));
            }
            Upstream::Absent | Upstream::Connecting(_) => {}
        }
    }

    /// Waits until the replicas have the writes that the primary of `epoch` has answered so far.
    async fn await_replicas(self, epoch: Epoch) -> Result<(), Error> {
        let connect = |route: CacheRoute| self.open(route, Login::Client(route.epoch));
        let passed = self.barrier.pass(epoch, self.routes.clone(), connect);

        timeout(HOLD_TIMEOUT, Box::pin(passed))
            .await
            .map_err(|_| Error::NotReplicated)?
    }

    async fn open(&self, route: CacheRoute, login: Login) -> Result<Connection, Error> {
        let key = (self.cache_key)().ok_or(Error::NoKey)?;
        Connection::open(&self.identity, &key, route.address, login).await
    }

    async fn connect(self, is_subscribed: bool) -> Result<Link, Error> {
        let deadline = Instant::now() + HOLD_TIMEOUT;

        while Instant::now() < deadline {
            let route = *self.routes.borrow();
            if let Some(route) = route {
                let login = if is_subscribed {
                    Login::Subscriber(route.epoch)
                } else {
                    Login::Client(route.epoch)
                };

                match self.open(route, login).await {
                    Ok(mut connection) => {
                        connection.input.charge = self.memory.charge();
                        return Ok(Link {
                            connection,
                            route,
                            deadline: None,
                        });
                    }
                    Err(error) => tracing::debug!(%error, "the primary of the cache is not ready"),
                }
            }

            sleep(RETRY_DELAY).await;
        }

        Err(Error::NoPrimary)
    }
}
