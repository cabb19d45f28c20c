//! Accepts and authenticates the program's connections, and keeps each attached to its unit's primary.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::BytesMut;
use dujiang_api::bindings::STANDBY_USER_SUFFIX;
use dujiang_api::unit::change_feed::USER_PREFIX as FEED_USER_PREFIX;
use dujiang_service::lock;
use dujiang_types::validation::join;
use dujiang_types::{Epoch, UnitId};
use futures_util::FutureExt as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};

use super::barrier::Barrier;
use super::cancellation::{Backend, CancelTargets, Registration};
use super::feed;
use super::protocol::{
    ENCRYPTION_REFUSED, STATUS_IDLE, authentication, backend, frontend, sqlstate,
};
use super::relay::{ClientSession, End, relay};
use super::server::{Primary, ServerSession};
use super::session_state::{ObservedState, not_restored};
use super::snapshot::ProvenSnapshot;
use super::standby::StandbySession;
use super::wire::{
    CANCEL_REQUEST, Fatal, GSS_REQUEST, PROTOCOL_VERSION, SSL_REQUEST, frame, integer, invalid,
    strings,
};
use crate::context::{Context, RETRY_DELAY, Routes, accept};

/// The most bytes that the sidecar accepts in a database client's startup packet or password message. It is
/// PostgreSQL's limit for startup packets.
const STARTUP_BYTES_MAX: usize = 10_000;
/// The timeout for a client's startup and authentication, and for the last messages of a connection.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a database client waits for its unit to have a reachable primary, before it gets an error. It is longer
/// than a failover.
const HOLD_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a new database client waits for the unit that it names to appear in the sidecar's routes, because the unit
/// may just have been created.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The SQLSTATE prefixes of the connection errors that a new client receives immediately, without retries: invalid
/// startup parameters, and the connection limit.
const REFUSALS: [&str; 5] = [
    sqlstate::DATA_EXCEPTION_CLASS,
    sqlstate::SYNTAX_OR_ACCESS_CLASS,
    sqlstate::FEATURE_NOT_SUPPORTED,
    sqlstate::CANT_CHANGE_RUNTIME_PARAM,
    sqlstate::TOO_MANY_CONNECTIONS,
];

struct Endpoint {
    context: Arc<Context>,
    /// For each unit and epoch, the barrier: the sidecar's own session that renews the read lease on behalf
    /// of all clients. The references are weak, so a barrier and its server session end with the last client session
    /// that uses them.
    barriers: Mutex<HashMap<(UnitId, Epoch), Weak<Barrier>>>,
    /// For each unit's latest primary, the read lease and the last proven snapshot.
    /// Both outlive barriers, because some programs open a new connection for every request.
    snapshots: Mutex<HashMap<UnitId, (Primary, ProvenSnapshot)>>,
    cancel_targets: CancelTargets,
    feed_provers: feed::Provers,
}

pub(crate) async fn serve(context: Arc<Context>, listener: TcpListener) {
    let endpoint = Arc::new(Endpoint {
        context,
        barriers: Mutex::default(),
        snapshots: Mutex::default(),
        cancel_targets: CancelTargets::default(),
        feed_provers: feed::Provers::default(),
    });
    accept(listener, |stream| endpoint.clone().serve_client(stream)).await;
}

/// What a PostgreSQL client has asked for in its startup packet: the user, the database, whether it wants replication,
/// and its other parameters.
#[derive(Debug, Default)]
struct Startup {
    user: String,
    database: String,
    is_replication: bool,
    /// The startup parameters that are passed on to the server, each as `NAME\0VALUE\0`.
    options: Vec<u8>,
}

impl Startup {
    fn parse(body: &[u8]) -> Self {
        let mut startup = Self::default();
        let mut fields = strings(body);
        while let (Some(name @ [_, ..]), Some(value)) = (fields.next(), fields.next()) {
            match name {
                b"database" => startup.database = String::from_utf8_lossy(value).into_owned(),
                b"user" => startup.user = String::from_utf8_lossy(value).into_owned(),
                b"replication" => {
                    startup.is_replication = !matches!(value, b"false" | b"off" | b"no" | b"0");
                }
                _ if name.starts_with(b"_pq_.") => {}
                _ => startup.options.extend([name, b"\0", value, b"\0"].concat()),
            }
        }

        if startup.database.is_empty() {
            startup.database.clone_from(&startup.user);
        }
        startup
    }

    fn wants_standby(&self, role: &str) -> bool {
        self.user.strip_suffix(STANDBY_USER_SUFFIX) == Some(role)
    }

    /// Rejects a client that asks for another role or for a replication connection, rather than silently giving it an
    /// ordinary session of `role`.
    fn check(&self, role: &str) -> Result<(), Fatal> {
        if self.user.starts_with(FEED_USER_PREFIX) {
            return Ok(());
        }
        if self.user != role && !self.wants_standby(role) {
            return Err(Fatal::new(
                sqlstate::INVALID_AUTHORIZATION_SPECIFICATION,
                format!(
                    "role {:?} does not exist or cannot log in; connect as {role:?}",
                    self.user
                ),
            ));
        }
        if self.is_replication {
            return Err(Fatal::new(
                sqlstate::FEATURE_NOT_SUPPORTED,
                "replication connections are not supported",
            ));
        }

        Ok(())
    }
}

/// Reads a packet with a four-byte length prefix that counts itself, and returns the body. Only for the small messages
/// before authentication: the limit is 10,000 bytes.
pub(super) async fn read_packet(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = (stream.read_u32().await? as usize)
        .checked_sub(4)
        .filter(|length| *length <= STARTUP_BYTES_MAX);
    let mut packet =
        vec![0; length.ok_or_else(|| invalid("a startup packet has an invalid length"))?];
    stream.read_exact(&mut packet).await?;
    Ok(packet)
}

fn backend(primary: &Primary, session: &ServerSession) -> Backend {
    Backend {
        server: primary.location.address,
        key: session.key.clone(),
    }
}

/// Queues `AuthenticationOk`, `ParameterStatus`, `BackendKeyData` and `ReadyForQuery` for a new client.
fn complete_login(
    client: &mut ClientSession,
    server: &ServerSession,
    registration: &Registration<'_>,
) {
    client.sendable.unsplit(frame(
        Some(backend::AUTHENTICATION),
        &authentication::OK.to_be_bytes(),
    ));
    client.sendable.extend_from_slice(&server.parameters);
    client
        .sendable
        .unsplit(frame(Some(backend::BACKEND_KEY_DATA), &registration.key()));
    client
        .sendable
        .unsplit(frame(Some(backend::READY_FOR_QUERY), STATUS_IDLE));
}

/// Resolves when a client cancels a statement that a move is holding, which must then not run on the next primary.
async fn cancelled_while_held(client: &ClientSession, registration: &Registration<'_>) -> Fatal {
    loop {
        registration.cancelled().await;

        // Cancelling an idle session has no effect.
        if !client.received.is_empty() || client.stream.peek(&mut [0]).now_or_never().is_some() {
            return Fatal::new(
                sqlstate::QUERY_CANCELED,
                "the statement was cancelled during a move, and has not run; reconnect",
            );
        }
    }
}

impl Endpoint {
    async fn serve_client(self: Arc<Self>, stream: TcpStream) {
        let mut client = ClientSession {
            stream,
            received: BytesMut::new(),
            sendable: BytesMut::new(),
            state: ObservedState::default(),
        };
        let result = self.run_session(&mut client).await;

        if let Err(error) = result {
            tracing::warn!(
                sqlstate = error.sqlstate,
                reason = error.message,
                "closing a database connection"
            );
            client.sendable.unsplit(error.encode());
            let _ = timeout(EXCHANGE_TIMEOUT, client.stream.write_all(&client.sendable)).await;
        }
    }

    async fn run_session(&self, client: &mut ClientSession) -> Result<(), Fatal> {
        client.stream.set_nodelay(true)?;
        let startup = timeout(EXCHANGE_TIMEOUT, self.authenticate(&mut client.stream))
            .await
            .map_err(io::Error::from)?;
        let Some(startup) = startup? else {
            return Ok(());
        };
        if startup.user.starts_with(FEED_USER_PREFIX) {
            let login = feed::Login {
                user: &startup.user,
                database: &startup.database,
                is_replication: startup.is_replication,
                options: &startup.options,
            };
            let session = feed::serve(&self.context, &self.feed_provers, login, &mut client.stream);
            return Box::pin(session).await;
        }
        if startup.wants_standby(&self.context.name) {
            return Box::pin(self.run_standby_session(client, &startup)).await;
        }
        let mut routes = self.context.routes.subscribe();

        let (mut barrier, mut server, registration) = loop {
            let (barrier, server) = Box::pin(self.connect(&startup, &REFUSALS)).await?;
            match self
                .cancel_targets
                .register(backend(&barrier.primary, &server))
            {
                Some(registration) => break (barrier, server, registration),
                None => server.close().await,
            }
        };

        complete_login(client, &server, &registration);

        loop {
            let end = relay(client, &mut server, &barrier, &registration, &mut routes).await?;
            if end == End::Disconnected {
                let _ = timeout(EXCHANGE_TIMEOUT, server.close()).await;
                return Ok(());
            }

            // The old primary stops only once the barrier's session has ended too.
            drop(barrier);
            registration.set_backend(None);

            let mut state = std::mem::take(&mut client.state);
            (barrier, server) = tokio::select! {
                biased;
                error = cancelled_while_held(client, &registration) => return Err(error),
                moved = Box::pin(self.follow_move(&mut state, server, &startup)) => moved?,
            };
            client.state = state;
            registration.set_backend(Some(backend(&barrier.primary, &server)));
        }
    }

    /// Serves a read-only client, and keeps the client attached to a fresh standby.
    async fn run_standby_session(
        &self,
        client: &mut ClientSession,
        startup: &Startup,
    ) -> Result<(), Fatal> {
        let unit = self.unit(&startup.database).await?;
        let open = || Box::pin(StandbySession::open(&self.context, &unit, &startup.options));
        let (mut session, registration) = loop {
            let session = open().await?;
            match self.cancel_targets.register(session.backend()) {
                Some(registration) => break (session, registration),
                None => session.server.close().await,
            }
        };
        complete_login(client, &session.server, &registration);

        while Box::pin(session.relay(&self.context, client, &self.cancel_targets)).await?
            == End::Released
        {
            registration.set_backend(None);
            let mut state = std::mem::take(&mut client.state);
            let mut old = session.server;
            let moved = async {
                let saved = timeout(EXCHANGE_TIMEOUT, state.save(&mut old))
                    .await
                    .map_err(|_| not_restored("the old standby did not respond"))??;
                old.close().await;

                let mut new = open().await?;
                timeout(HOLD_TIMEOUT, state.restore(&saved, &mut new.server))
                    .await
                    .map_err(|_| not_restored("the new standby did not respond"))?
                    .map_err(|error| not_restored(&error.message))?;
                Ok::<_, Fatal>(new)
            };

            session = tokio::select! {
                biased;
                error = cancelled_while_held(client, &registration) => return Err(error),
                moved = Box::pin(moved) => moved?,
            };
            client.state = state;
            registration.set_backend(Some(session.backend()));
        }

        let _ = timeout(EXCHANGE_TIMEOUT, session.server.close()).await;
        Ok(())
    }

    /// Closes an idle server session, and opens a session with the same settings and prepared statements on the unit's
    /// next primary.
    async fn follow_move(
        &self,
        state: &mut ObservedState,
        mut old: ServerSession,
        startup: &Startup,
    ) -> Result<(Arc<Barrier>, ServerSession), Fatal> {
        let saved = timeout(HOLD_TIMEOUT, state.save(&mut old))
            .await
            .map_err(|_| not_restored("the old primary did not respond"))??;
        old.close().await;

        // The client was already admitted, so even the connection limit is a reason to wait rather than to fail.
        let (barrier, mut new) = self.connect(startup, &[]).await?;
        timeout(HOLD_TIMEOUT, state.restore(&saved, &mut new))
            .await
            .map_err(|_| not_restored("the new primary did not respond"))?
            .map_err(|error| not_restored(&error.message))?;

        Ok((barrier, new))
    }

    /// Reads a database client's startup packet, checks its password and role, and returns its startup parameters. If
    /// the client sent a cancel request instead, delivers that request and returns `None`.
    async fn authenticate(&self, stream: &mut TcpStream) -> Result<Option<Startup>, Fatal> {
        let packet = loop {
            let packet = read_packet(stream).await?;
            match integer(&packet) {
                Some(SSL_REQUEST | GSS_REQUEST) => stream.write_all(&[ENCRYPTION_REFUSED]).await?,
                Some(CANCEL_REQUEST) => {
                    return Ok(self
                        .cancel_targets
                        .cancel(&packet[4..])
                        .await
                        .map(|()| None)?);
                }
                Some(version) if version >> 16 == 3 => break packet,
                _ => {
                    return Err(Fatal::new(
                        sqlstate::FEATURE_NOT_SUPPORTED,
                        "only protocol version 3 is supported",
                    ));
                }
            }
        };

        if packet[2..4] != [0, 0] {
            // The client asked for a later minor version. Offer 3.0, and list no unknown options.
            let offer = [PROTOCOL_VERSION, 0].map(u32::to_be_bytes).concat();
            stream
                .write_all(&frame(Some(backend::NEGOTIATE_PROTOCOL_VERSION), &offer))
                .await?;
        }

        // Cleartext is safe, because the connection does not leave the host.
        stream
            .write_all(&frame(
                Some(backend::AUTHENTICATION),
                &authentication::CLEARTEXT_PASSWORD.to_be_bytes(),
            ))
            .await?;

        let kind = stream.read_u8().await?;
        let password = read_packet(stream).await?;
        if kind != frontend::PASSWORD_MESSAGE
            || !self.context.key.is_token(&String::from_utf8_lossy(
                strings(&password).next().unwrap_or_default(),
            ))
        {
            return Err(Fatal::new(
                sqlstate::INVALID_PASSWORD,
                "password authentication failed; use DATABASE_URL",
            ));
        }

        let startup = Startup::parse(&packet[4..]);
        startup.check(&self.context.name)?;
        Ok(Some(startup))
    }

    /// Resolves the database name that a client asked for to a unit. The name is either a unit's, or the application's
    /// if the application has only one unit.
    async fn unit(&self, database: &str) -> Result<UnitId, Fatal> {
        let name = &self.context.name;
        let mut routes = self.context.routes.subscribe();
        let find = |routes: &Routes| {
            routes
                .keys()
                .find(|unit| unit.as_str() == database || database == name && routes.len() == 1)
                .cloned()
        };
        drop(
            timeout(
                DISCOVERY_TIMEOUT,
                routes.wait_for(|routes| find(routes).is_some()),
            )
            .await,
        );

        let routes = routes.borrow();
        find(&routes).ok_or_else(|| {
            Fatal::new(
                sqlstate::INVALID_CATALOG_NAME,
                format!(
                    "database {database:?} does not exist; the units of {name} are [{}]",
                    join(routes.keys())
                ),
            )
        })
    }

    /// Opens a session on the primary of the client's unit, waiting up to `HOLD_TIMEOUT` while the unit moves. The unit
    /// is resolved again for each attempt, because an upgrade can replace an application's only unit.
    ///
    /// An error whose SQLSTATE starts with one of the `refusals` is returned immediately. All other errors are retried.
    async fn connect(
        &self,
        Startup {
            database, options, ..
        }: &Startup,
        refusals: &[&str],
    ) -> Result<(Arc<Barrier>, ServerSession), Fatal> {
        let deadline = Instant::now() + HOLD_TIMEOUT;
        let mut routes = self.context.routes.subscribe();
        let mut cause = Fatal::new(
            sqlstate::CANNOT_CONNECT_NOW,
            format!("{database} has no primary; see `dujiang status`"),
        );

        while Instant::now() < deadline {
            routes.mark_unchanged();
            let unit = self.unit(database).await?;
            let primary = Primary::of(&routes.borrow(), &unit);
            if let Some(primary) = primary {
                tokio::select! {
                    result = self.open(primary, options) => match result {
                        Ok((_, session)) if session.is_late => session.close().await,
                        Ok(opened) => return Ok(opened),
                        Err(error) if refusals.iter().any(|code| error.sqlstate.starts_with(*code)) => return Err(error),
                        Err(error) => cause = error,
                    },
                    _ = routes.changed() => continue,
                }
            }

            let _ = timeout(RETRY_DELAY, routes.changed()).await;
        }

        Err(cause)
    }

    async fn open(
        &self,
        primary: Primary,
        options: &[u8],
    ) -> Result<(Arc<Barrier>, ServerSession), Fatal> {
        let barrier = self.barrier(primary);
        let (session, ()) = tokio::try_join!(
            Box::pin(ServerSession::open(
                &self.context,
                &barrier.primary,
                options
            )),
            barrier.connect()
        )?;

        Ok((barrier, session))
    }

    fn snapshot(&self, primary: &Primary) -> ProvenSnapshot {
        let mut snapshots = lock(&self.snapshots);
        let snapshot = snapshots
            .remove(&primary.unit)
            .filter(|(known, _)| known == primary)
            .map_or_default(|(_, snapshot)| snapshot);

        snapshots.insert(primary.unit.clone(), (primary.clone(), snapshot.clone()));
        snapshot
    }

    fn barrier(&self, primary: Primary) -> Arc<Barrier> {
        let mut barriers = lock(&self.barriers);
        let key = (primary.unit.clone(), primary.epoch);
        barriers.retain(|_, barrier| barrier.strong_count() > 0);

        // A split changes the slots within an epoch.
        let barrier = barriers
            .get(&key)
            .and_then(Weak::upgrade)
            .filter(|barrier| barrier.primary == primary);
        let barrier = barrier.unwrap_or_else(|| {
            let snapshot = self.snapshot(&primary);
            Arc::new(Barrier::new(self.context.clone(), primary, snapshot))
        });
        barriers.insert(key, Arc::downgrade(&barrier));
        barrier
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::tracker::Tracker;
    use super::super::wire::Message;
    use super::*;

    proptest! {
        #[test]
        fn startup_forwards_neither_user_nor_database(body in "(user|database|replication|_pq_.x|options|é|\\x00){0,12}") {
            let options = Startup::parse(body.as_bytes()).options;
            let names: Vec<_> = strings(&options).step_by(2).collect();
            prop_assert!(names.iter().all(|name| !matches!(*name, b"user" | b"database" | b"replication")));
        }

        #[test]
        fn arbitrary_messages_do_not_panic(messages in prop::collection::vec(("[QPBESHFdcfCZGVs]", any::<Vec<u8>>()), 0..20)) {
            let mut tracker = Tracker::default();
            let mut state = ObservedState::default();
            for (kind, body) in messages {
                let message = Message::take(&mut frame(kind.bytes().next(), &body)).unwrap().unwrap();
                Startup::parse(&body);
                state.on_request(&message);
                tracker.on_request(message.kind());
                tracker.on_response(message.kind(), message.body());
            }
        }
    }
}
