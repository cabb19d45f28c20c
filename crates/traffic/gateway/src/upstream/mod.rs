//! Pooled HTTP/1.1 client for instances and other gateways.
//!
//! Safe retries require knowing whether any byte was sent, which HTTP client libraries do not expose.
//! Responses are parsed with httparse.

mod connection;
pub(crate) mod direct;
pub(crate) mod health;
mod program;
mod shared;

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dujiang_pki::{Connector, connect_uds};
use tokio::net::TcpStream;
use tokio_util::either::Either;

use self::connection::Transport;
pub(crate) use self::connection::{Connection, Exchange, ExchangeError};
use self::health::Health;
use self::program::Program;
use self::shared::SharedConnection;
use crate::limits::{POOL_FRESH_MAX, POOL_IDLE_MAX, POOL_IDLE_PER_TARGET_MAX};

/// An instance, remote gateway or external system, with this thread's connection pool.
pub(crate) struct Upstream {
    pub(crate) address: SocketAddr,
    /// The health state of an application instance, from probes and failed requests. It is `None` for remote gateways
    /// and external systems, which are selected by the routing table alone.
    pub(crate) health: Option<Arc<Health>>,
    /// The way past the sidecar, if the upstream is an instance that has a sidecar.
    pub(crate) program: Rc<Program>,
    /// The TLS connector for this upstream; `None` for an external system without TLS.
    connector: Option<Connector>,
    idle: RefCell<Vec<Idle>>,
    shared: SharedConnection,
}

struct Idle {
    connection: Connection,
    since: Instant,
}

impl Upstream {
    pub(crate) fn new(
        address: SocketAddr,
        health: Option<Arc<Health>>,
        connector: Option<Connector>,
    ) -> Self {
        Self {
            address,
            health,
            program: Rc::default(),
            connector,
            idle: RefCell::default(),
            shared: SharedConnection::default(),
        }
    }

    /// Opens a new connection to this upstream, and fails if that takes longer than `within`. After an error, no
    /// request data has been sent.
    pub(crate) async fn connect(&self, within: Duration) -> io::Result<Connection> {
        let transport = tokio::time::timeout(within, self.open_transport()).await??;
        Ok(Connection::new(transport))
    }

    async fn open_transport(&self) -> io::Result<Transport> {
        // Only instances have a Unix domain socket.
        if self.health.is_some()
            && let Ok(stream) = connect_uds(self.address).await
        {
            return Ok(Either::Left(Either::Left(stream)));
        }

        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        Ok(Either::Right(match &self.connector {
            Some(connector) => Either::Left(Box::new(
                connector.connect(self.address.ip(), stream).await?,
            )),
            None => Either::Right(stream),
        }))
    }

    /// Opens a call on this thread's multiplexed connection to an instance on the SDK. With `None`, the request needs a
    /// connection of its own.
    pub(crate) fn call(
        self: &Rc<Self>,
        may_resend: bool,
        connect_max: Duration,
    ) -> Option<Connection> {
        let now = Instant::now();
        if self.shared.claim_opening(now) {
            tokio::task::spawn_local(self.clone().multiplex(connect_max));
        }
        self.shared.call(may_resend, now)
    }

    async fn multiplex(self: Rc<Self>, connect_max: Duration) {
        let address = self.address;
        let run = async move {
            let driver = self.shared.open(self.connect(connect_max).await?).await?;
            // The connection must not keep the pool of a removed instance alive.
            drop(self);
            driver.await
        };
        if let Err(error) = run.await {
            tracing::debug!(upstream = %address, %error, "cannot multiplex requests");
        }
    }

    /// Takes an idle connection that appears to be open from the pool, discarding unusable ones; `None` if there is
    /// none. With `fresh`, accepts only a recently used connection. That is for requests that cannot be resent, because
    /// the peer may be about to close an older connection.
    pub(crate) fn take_idle(&self, fresh: bool) -> Option<Connection> {
        let mut idle = self.idle.borrow_mut();
        while let Some(Idle { connection, since }) = idle.pop() {
            if connection.is_quiet() && !(fresh && since.elapsed() > POOL_FRESH_MAX) {
                return Some(connection);
            }
        }
        None
    }

    /// Returns a connection to the upstream's pool for reuse. Closes it instead if the pool is full, or if the
    /// connection has unread bytes and is thus out of sync.
    pub(crate) fn release(&self, mut connection: Connection) {
        if !connection.buffer.is_empty() || connection.call().is_some() {
            return;
        }

        connection.reused = true;
        let mut idle = self.idle.borrow_mut();
        if connection.bypass.is_some() {
            self.program.release(connection);
        } else if idle.len() < POOL_IDLE_PER_TARGET_MAX {
            idle.push(Idle {
                connection,
                since: Instant::now(),
            });
        }
    }

    /// Closes the pooled connections to this upstream that have been idle for `POOL_IDLE_MAX`, and returns how many
    /// idle connections remain.
    pub(crate) fn expire_idle(&self, now: Instant) -> usize {
        self.shared.expire_idle(now);
        let mut idle = self.idle.borrow_mut();
        idle.retain(|idle| now.saturating_duration_since(idle.since) < POOL_IDLE_MAX);
        idle.len()
    }

    pub(crate) fn record_failure(&self) {
        if let Some(health) = &self.health {
            health.record_failure();
        }
    }

    pub(crate) fn record_success(&self) {
        if let Some(health) = &self.health {
            health.record_success();
        }
    }
}
