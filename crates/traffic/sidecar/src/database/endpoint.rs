//! Accepts and authenticates the program's connections, and keeps each attached to its unit's primary.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::BytesMut;
use dujiang_api::validation::join;
use dujiang_api::{Epoch, UnitId};
use dujiang_service::lock;
use futures_util::FutureExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};

use super::barrier::Barrier;
use super::cancellation::{Backend, CancelTargets, Registration};
use super::protocol::{
    ENCRYPTION_REFUSED, STATUS_IDLE, authentication, backend, frontend, sqlstate,
};
use super::relay::{ClientSession, End, relay};
use super::server::{Primary, ServerSession};
use super::session_state::ObservedState;
use super::wire::{
    CANCEL_REQUEST, Fatal, GSS_REQUEST, PROTOCOL_VERSION, SSL_REQUEST, frame, integer, invalid,
    strings,
};
use crate::context::{Context, RETRY_DELAY, Routes, accept};

/// PostgreSQL's limit for startup packets.
const STARTUP_BYTES_MAX: usize = 10_000;
/// Time for a client's startup, for saving a session, and for a last error message.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for a primary; longer than a failover.
const HOLD_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait for an unknown unit, which may just have been created.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);

struct Endpoint {
    context: Arc<Context>,
    /// A barrier, and its server session, end with the last client session of their epoch.
    barriers: Mutex<HashMap<(UnitId, Epoch), Weak<Barrier>>>,
    cancel_targets: CancelTargets,
}

pub(crate) async fn serve(context: Arc<Context>, listener: TcpListener) {
    let endpoint = Arc::new(Endpoint {
        context,
        barriers: Mutex::default(),
        cancel_targets: CancelTargets::default(),
    });
    accept(listener, |stream| endpoint.clone().serve_client(stream)).await;
}

/// A client's startup parameters.
#[derive(Debug, Default)]
struct Startup {
    database: String,
    /// Those for the server, each as `NAME\0VALUE\0`.
    options: Vec<u8>,
}

impl Startup {
    fn parse(body: &[u8]) -> Self {
        let mut startup = Self::default();
        let mut fields = strings(body);
        while let (Some(name @ [_, ..]), Some(value)) = (fields.next(), fields.next()) {
            match name {
                b"database" => startup.database = String::from_utf8_lossy(value).into_owned(),
                b"user" | b"replication" => {}
                _ if name.starts_with(b"_pq_.") => {}
                _ => startup.options.extend([name, b"\0", value, b"\0"].concat()),
            }
        }

        startup
    }
}

/// Reads a length and that many bytes, less the four of the length. For the small messages before authentication.
async fn read_packet(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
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
        let mut routes = self.context.routes.subscribe();

        let (mut primary, mut server, registration) = loop {
            let (primary, server) = self.connect(&startup).await?;
            match self.cancel_targets.register(backend(&primary, &server)) {
                Some(registration) => break (primary, server, registration),
                None => server.close().await,
            }
        };

        // AuthenticationOk, ParameterStatus, BackendKeyData and ReadyForQuery.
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

        loop {
            let end = relay(
                client,
                &mut server,
                &self.barrier(primary),
                &self.cancel_targets,
                &mut routes,
            )
            .await?;
            if end == End::Disconnected {
                let _ = timeout(EXCHANGE_TIMEOUT, server.close()).await;
                return Ok(());
            }

            registration.set_backend(None);
            (primary, server) = tokio::select! {
                biased;
                error = cancelled_while_held(client, &registration) => return Err(error),
                moved = Box::pin(self.follow_move(&client.state, server, &startup)) => moved?,
            };
            registration.set_backend(Some(backend(&primary, &server)));
        }
    }

    /// Replaces an idle session by one with the same state on the unit's next primary.
    async fn follow_move(
        &self,
        state: &ObservedState,
        mut old: ServerSession,
        startup: &Startup,
    ) -> Result<(Primary, ServerSession), Fatal> {
        let saved = timeout(EXCHANGE_TIMEOUT, state.save(&mut old))
            .await
            .map_err(io::Error::from)??;
        old.close().await;

        let (primary, mut new) = self.connect(startup).await?;
        timeout(EXCHANGE_TIMEOUT, saved.restore(&mut new))
            .await
            .map_err(io::Error::from)??;

        Ok((primary, new))
    }

    /// Reads the startup packet and checks the password. Returns `None` after a cancel request.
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

        Ok(Some(Startup::parse(&packet[4..])))
    }

    /// The unit with this name, or the only unit if the name is the application's.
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

    /// Opens a session on the unit's primary, waiting while it moves. An upgrade can replace the only unit meanwhile.
    async fn connect(
        &self,
        Startup { database, options }: &Startup,
    ) -> Result<(Primary, ServerSession), Fatal> {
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
                    session = ServerSession::open(&self.context, &primary, options) => match session {
                        Ok(session) => return Ok((primary, session)),
                        // Invalid startup parameters, or too many connections.
                        Err(error) if ["22", "42", "53", "DJ002"].iter().any(|class| error.sqlstate.starts_with(class)) => return Err(error),
                        Err(error) => cause = error,
                    },
                    _ = routes.changed() => continue,
                }
            }

            let _ = timeout(RETRY_DELAY, routes.changed()).await;
        }

        Err(cause)
    }

    fn barrier(&self, primary: Primary) -> Arc<Barrier> {
        let mut barriers = lock(&self.barriers);
        let key = (primary.unit.clone(), primary.epoch);
        barriers.retain(|_, barrier| barrier.strong_count() > 0);

        let barrier = barriers.get(&key).and_then(Weak::upgrade);
        let barrier =
            barrier.unwrap_or_else(|| Arc::new(Barrier::new(self.context.clone(), primary)));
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
