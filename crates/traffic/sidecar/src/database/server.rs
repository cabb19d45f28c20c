//! Opens fenced sessions on a primary, with the application's certificate and password.

use std::io;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dujiang_api::bindings::{DRAIN_SESSION_NAME, DatabaseRoute};
use dujiang_pki::{AGENT_DATABASE_ROLE, Connector};
use dujiang_types::ids::multirange;
use dujiang_types::{DcId, Epoch, UnitId};
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::frontend::{sasl_initial_response, sasl_response};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use super::protocol::{ENCRYPTION_ACCEPTED, authentication, backend, frontend, sqlstate};
use super::wire::{Fatal, Message, PROTOCOL_VERSION, SSL_REQUEST, frame, integer, invalid};
use crate::context::{Context, Routes};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// SQL expression: whether the commit module is loaded and in force. Any session can invent a parameter with that name,
/// which then has the flag `NO_SHOW_ALL`.
const HIDES_COMMITS: &str = "(pg_catalog.current_setting('dujiang.pin_sync_set', true) OPERATOR(pg_catalog.=) 'on'
    AND 'NO_SHOW_ALL' OPERATOR(pg_catalog.<>) ALL (pg_catalog.pg_settings_get_flags('dujiang.pin_sync_set'))) IS TRUE";

/// A unit's primary in one epoch. An epoch's primary starts only once, so this identifies a server process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Primary {
    pub(super) unit: UnitId,
    pub(super) epoch: Epoch,
    pub(super) location: DatabaseRoute,
    /// Whether the primary runs on this host.
    pub(super) is_local: bool,
}

impl Primary {
    /// Looks up the unit's current primary in the sidecar's routes. Returns `None` if the unit is unknown, or has no
    /// primary at the moment, as during a move.
    pub(super) fn of(routes: &Routes, unit: &UnitId) -> Option<Self> {
        let route = routes.get(unit)?;
        Some(Self {
            unit: unit.clone(),
            epoch: route.epoch,
            // A change of the standbys does not make this another primary.
            location: DatabaseRoute {
                standbys: Vec::new(),
                ..route.database.clone()?
            },
            is_local: route.is_local,
        })
    }
}

/// The sidecar's authenticated TLS session on a unit's primary, which has passed the database's fence.
pub(super) struct ServerSession {
    pub(super) stream: TlsStream<TcpStream>,
    /// The bytes received from the server that have not been processed yet.
    pub(super) buffer: BytesMut,
    /// The `ParameterStatus` messages that the server sent at login, kept so that the sidecar can pass them on to its
    /// client.
    pub(super) parameters: Vec<u8>,
    /// The process ID and secret of this session's PostgreSQL backend, with which its running statement can be
    /// cancelled.
    pub(super) key: Bytes,
    /// Whether the session was opened after the agent began to drain the primary. The agent may not wait for such a
    /// session, so the session must not be used.
    pub(super) is_late: bool,
    /// Whether the primary has the commit module, and so shows only replicated commits of the application.
    pub(super) hides_commits: bool,
}

impl ServerSession {
    /// Opens a session on a unit's primary as the application's role, and passes the database's fence, which fails
    /// unless the epoch and the slots are current. `options` holds further startup parameters, each as `NAME\0VALUE\0`.
    pub(super) async fn open(
        context: &Context,
        primary: &Primary,
        options: &[u8],
    ) -> Result<Self, Fatal> {
        let open = async {
            let server = (&primary.location.dc, primary.location.address);
            let mut session = Self::log_in(context, &primary.unit, server, options).await?;
            session.enter(primary).await?;

            Ok(session)
        };
        tokio::time::timeout(CONNECT_TIMEOUT, open)
            .await
            .map_err(io::Error::from)?
    }

    /// Connects and authenticates as the application's role. Tries each trusted password version in turn, because
    /// during a rotation of the platform secret the database may have any of them.
    pub(super) async fn log_in(
        context: &Context,
        unit: &UnitId,
        server: (&DcId, SocketAddr),
        options: &[u8],
    ) -> Result<Self, Fatal> {
        let name = &context.name;
        let login = format!("user\0{name}\0database\0{name}\0");
        let startup = frame(
            None,
            &[
                &PROTOCOL_VERSION.to_be_bytes(),
                login.as_bytes(),
                options,
                b"\0",
            ]
            .concat(),
        );

        let passwords = context
            .bindings()?
            .passwords
            .remove(unit)
            .unwrap_or_default();
        let mut password = passwords.active();
        let mut fallbacks = passwords.fallbacks().into_iter();

        loop {
            let mut session = Self::connect(context, server).await?;
            session.send(&startup).await?;

            let result = session.authenticate(&password.value.0).await;
            match (result, fallbacks.next()) {
                (Err(error), Some(next)) if error.sqlstate == sqlstate::INVALID_PASSWORD => {
                    password = next;
                }
                (result, _) => return result.map(|()| session),
            }
        }
    }

    async fn enter(&mut self, primary: &Primary) -> Result<(), Fatal> {
        // The fence insists on `synchronous_commit`, although the client may choose any value. Without the commit module,
        // the barrier must be able to find the session's commits.
        let sql = format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL synchronous_commit = on; SELECT dujiang.enter({}, '{}');
             SELECT dujiang.track_commits() WHERE NOT {HIDES_COMMITS};
             SELECT {HIDES_COMMITS}, EXISTS (SELECT FROM pg_catalog.pg_stat_get_activity(NULL)
                WHERE application_name = '{DRAIN_SESSION_NAME}' AND usesysid = pg_catalog.to_regrole('{AGENT_DATABASE_ROLE}')); COMMIT",
            primary.epoch,
            multirange(&primary.location.slots)
        );

        let rows = self.query(sql).await?;
        let Some([hides_commits, is_late]) = rows.last().map(Vec::as_slice) else {
            return Err(invalid("the fence returned no row").into());
        };

        self.is_late = is_late == "t";
        self.hides_commits = hides_commits == "t";
        Ok(())
    }

    pub(super) async fn connect(
        context: &Context,
        (dc, address): (&DcId, SocketAddr),
    ) -> io::Result<Self> {
        let connector = Connector::to_database(&context.identity, dc).map_err(io::Error::other)?;
        let mut stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        stream
            .write_all(&frame(None, &SSL_REQUEST.to_be_bytes()))
            .await?;
        if stream.read_u8().await? != ENCRYPTION_ACCEPTED {
            return Err(io::Error::other("the server does not accept TLS"));
        }

        let stream = connector.connect(address.ip(), stream).await?;
        Ok(Self {
            stream,
            buffer: BytesMut::new(),
            parameters: Vec::new(),
            key: Bytes::new(),
            is_late: false,
            hides_commits: false,
        })
    }

    pub(super) async fn authenticate(&mut self, password: &str) -> Result<(), Fatal> {
        // The certificate already proves that the server is a database.
        let mut scram = ScramSha256::new(password.as_bytes(), ChannelBinding::unsupported());
        loop {
            let message = Message::read(&mut self.stream, &mut self.buffer).await?;
            let mut reply = BytesMut::new();
            match (message.kind(), integer(message.body())) {
                (backend::AUTHENTICATION, Some(authentication::SASL)) => {
                    sasl_initial_response(SCRAM_SHA_256, scram.message(), &mut reply)?;
                }
                (backend::AUTHENTICATION, Some(authentication::SASL_CONTINUE)) => {
                    scram.update(&message.body()[4..])?;
                    sasl_response(scram.message(), &mut reply)?;
                }
                (backend::AUTHENTICATION, Some(authentication::SASL_FINAL)) => {
                    scram.finish(&message.body()[4..])?;
                }
                (backend::AUTHENTICATION, Some(authentication::OK))
                | (backend::NOTICE_RESPONSE, _) => {}
                (backend::PARAMETER_STATUS, _) => self.parameters.extend_from_slice(&message.0),
                (backend::BACKEND_KEY_DATA, _) => self.key = Bytes::copy_from_slice(message.body()),
                (backend::READY_FOR_QUERY, _) => return Ok(()),
                (backend::ERROR_RESPONSE, _) => return Err(Fatal::decode(message.body())),
                _ => return Err(invalid("the server sent an unexpected message").into()),
            }

            self.send(&reply).await?;
        }
    }

    pub(super) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await?;
        self.stream.flush().await
    }

    /// Runs a simple query, and returns the rows of all its statements.
    pub(super) async fn query(&mut self, sql: impl AsRef<[u8]>) -> Result<Vec<Vec<Bytes>>, Fatal> {
        self.exchange(&frame(
            Some(frontend::QUERY),
            &[sql.as_ref(), b"\0"].concat(),
        ))
        .await
    }

    /// Runs the statements in `sql` in one transaction, and returns their rows once the commit is proven to be
    /// replicated.
    pub(super) async fn commit(&mut self, sql: &str) -> Result<Vec<Vec<Bytes>>, Fatal> {
        const ROWS_OF_CHECKS: usize = 2;

        let sql = format!(
            "BEGIN; {sql}; SELECT dujiang.before_commit(); COMMIT; SELECT dujiang.after_commit()"
        );
        let mut rows = self.query(sql).await?;
        rows.truncate(rows.len().saturating_sub(ROWS_OF_CHECKS));
        Ok(rows)
    }

    /// Sends messages that end with one `Query` or `Sync`, and returns the resulting rows. A warning
    /// counts as an error, because PostgreSQL reports a commit that was not replicated with a warning.
    pub(super) async fn exchange(&mut self, messages: &[u8]) -> Result<Vec<Vec<Bytes>>, Fatal> {
        self.send(messages).await?;
        let mut rows = Vec::new();
        loop {
            let message = Message::read(&mut self.stream, &mut self.buffer).await?;
            match message.kind() {
                backend::DATA_ROW => rows.push(message.columns()),
                backend::ERROR_RESPONSE => return Err(Fatal::decode(message.body())),
                backend::NOTICE_RESPONSE
                    if Fatal::decode(message.body())
                        .sqlstate
                        .starts_with(sqlstate::WARNING_CLASS) =>
                {
                    return Err(Fatal::decode(message.body()));
                }
                backend::READY_FOR_QUERY => return Ok(rows),
                _ => {}
            }
        }
    }

    /// Closes the database session by sending `Terminate`, without waiting for the server's response. Errors are
    /// ignored.
    pub(super) async fn close(mut self) {
        let _ = self.send(&frame(Some(frontend::TERMINATE), b"")).await;
    }
}

pub(super) fn parse<T: FromStr>(column: &[u8]) -> io::Result<T> {
    let value = String::from_utf8_lossy(column).parse();
    value.map_err(|_| invalid("the server returned an invalid value"))
}
