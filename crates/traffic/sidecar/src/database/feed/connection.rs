//! Finds the primary of a feed's unit, and proves that what a consumer reads there is replicated.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use dujiang_api::unit::change_feed::FeedBinding;
use dujiang_service::lock;
use dujiang_types::DcId;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use socket2::{SockRef, TcpKeepalive};
use tokio::time::timeout;

use crate::context::Context;
use crate::database::protocol::sqlstate;
use crate::database::server::ServerSession;
use crate::database::snapshot::ProvenSnapshot;
use crate::database::wire::{Fatal, PROTOCOL_VERSION, frame, invalid};

/// The time limit of a login or of one of the sidecar's queries. A primary that is cut off closes no connection.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
const KEEPALIVE: Duration = Duration::from_secs(5);

/// The settings that override a consumer's own. The search path lets the feed's schema hide `pg_replication_slots` and
/// similar objects. A snapshot may pause, so the agent's limits apply instead of the two timeouts.
const SETTINGS: [[&str; 2]; 6] = [
    ["client_encoding", "UTF8"],
    ["search_path", "public, pg_dujiang_feed, pg_catalog"],
    ["default_transaction_read_only", "on"],
    ["default_transaction_isolation", "read committed"],
    ["idle_in_transaction_session_timeout", "0"],
    ["tcp_user_timeout", "0"],
];

/// The sidecar's own session on a primary, which proves that all visible commits have reached the sync set.
///
/// It is opened before the sessions for which it proves, and never reconnects. A successful proof therefore comes from
/// the same run of the same server as their rows.
pub(super) struct Prover {
    session: tokio::sync::Mutex<Option<Box<ServerSession>>>,
    snapshot: ProvenSnapshot,
}

impl Prover {
    fn new(session: Box<ServerSession>) -> Self {
        Self {
            session: Some(session).into(),
            snapshot: ProvenSnapshot::default(),
        }
    }

    /// Returns once every commit that was visible before this call is replicated. After a failure, all calls fail.
    pub(super) async fn prove(&self) -> Result<(), Fatal> {
        let mut slot = self.session.lock().await;
        let mut session = slot
            .take()
            .ok_or_else(|| io::Error::other("the connection was closed"))?;

        let advanced = timeout(QUERY_TIMEOUT, self.snapshot.advance(&mut session)).await;
        advanced.map_err(io::Error::from)??;

        *slot = Some(session);
        Ok(())
    }
}

/// The provers that are in use, by role and server. The connections of one connector share a prover.
#[derive(Default)]
pub(in crate::database) struct Provers(Mutex<HashMap<(String, SocketAddr), Weak<Prover>>>);

/// A consumer's session on a primary.
pub(super) struct Connection {
    pub(super) server: Box<ServerSession>,
    pub(super) prover: Arc<Prover>,
}

/// Runs a query, and returns the first column of its first row.
pub(super) async fn value(session: &mut ServerSession, sql: &str) -> Result<bytes::Bytes, Fatal> {
    let rows = timeout(QUERY_TIMEOUT, session.query(sql)).await;
    let mut values = rows.map_err(io::Error::from)??.into_iter().flatten();
    Ok(values
        .next()
        .ok_or_else(|| invalid("the server sent an unexpected message"))?)
}

/// Whether an error says that the feed cannot be read, so that another attempt would not help.
pub(super) fn is_refusal(error: &Fatal) -> bool {
    error.sqlstate.starts_with(sqlstate::OBJECT_STATE_CLASS)
}

impl Provers {
    /// Tries all replicas of the feed's unit at once. Only an open primary admits the feed's role.
    pub(super) async fn connect(
        &self,
        context: &Context,
        feed: &FeedBinding,
        options: &[u8],
    ) -> Result<Connection, Fatal> {
        let mut attempts = FuturesUnordered::new();
        for (dc, address) in &feed.replicas {
            let attempt = self.connect_to(context, feed, (dc, *address), options);
            attempts.push(Box::pin(attempt));
        }

        let mut cause = Fatal::new(
            sqlstate::CANNOT_CONNECT_NOW,
            "no primary serves the change feed; see `dujiang db feed status`",
        );
        while let Ok(Some(result)) = timeout(QUERY_TIMEOUT, attempts.next()).await {
            match result {
                Ok(connection) => return Ok(connection),
                Err(error) if is_refusal(&error) => return Err(error),
                Err(error) if error.sqlstate == sqlstate::TOO_MANY_CONNECTIONS => cause = error,
                Err(error) => tracing::debug!(error.message, "a replica has refused a change feed"),
            }
        }

        Err(cause)
    }

    async fn connect_to(
        &self,
        context: &Context,
        feed: &FeedBinding,
        replica: (&DcId, SocketAddr),
        options: &[u8],
    ) -> Result<Connection, Fatal> {
        let key = (feed.role.clone(), replica.1);
        let shared = lock(&self.0).get(&key).and_then(Weak::upgrade);

        let prover = if let Some(prover) = shared
            && prover.prove().await.is_ok()
        {
            prover
        } else {
            let prover = Arc::new(Prover::new(log_in(context, feed, replica, b"").await?));
            let mut provers = lock(&self.0);
            provers.retain(|_, prover| prover.strong_count() > 0);
            provers.insert(key, Arc::downgrade(&prover));
            prover
        };

        let server = log_in(context, feed, replica, options).await?;
        Ok(Connection { server, prover })
    }
}

async fn log_in(
    context: &Context,
    feed: &FeedBinding,
    replica: (&DcId, SocketAddr),
    options: &[u8],
) -> Result<Box<ServerSession>, Fatal> {
    let settings = SETTINGS.as_flattened().join("\0");
    let login = format!(
        "{settings}\0user\0{}\0database\0{}\0\0",
        feed.role, feed.spec.application
    );
    let startup = [&PROTOCOL_VERSION.to_be_bytes(), options, login.as_bytes()].concat();

    let mut session = Box::new(Box::pin(ServerSession::connect(context, replica)).await?);
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE)
        .with_interval(KEEPALIVE);
    let socket = SockRef::from(session.stream.get_ref().0);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(Some(QUERY_TIMEOUT))?;

    session.send(&frame(None, &startup)).await?;
    session.authenticate(&feed.password.0).await?;
    session.query("SELECT pg_dujiang_feed.enter()").await?;
    Ok(session)
}
