//! Selects a consumer's feed, and relays its SQL.

use std::time::Duration;

use bytes::BytesMut;
use dujiang_api::unit::change_feed::{FeedBinding, USER_PREFIX};
use dujiang_service::retry::Retry;
use dujiang_types::scope::name_of;
use dujiang_types::validation::join;
use futures_util::FutureExt as _;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::command::Command;
use super::connection::{Connection, Provers, is_refusal};
use super::stream::stream_changes;
use crate::context::Context;
use crate::database::protocol::{STATUS_IDLE, authentication, backend, frontend, sqlstate};
use crate::database::wire::{Fatal, Message, fill, frame};

/// How long a new connection waits for a primary. It is longer than a failover.
const HOLD_TIMEOUT: Duration = Duration::from_secs(30);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The most bytes of a response that are collected for one proof.
const BATCH_BYTES: usize = 1 << 20;

/// The query that answers `IDENTIFY_SYSTEM`. A feed has one history, whichever server has its changes.
const IDENTIFY_SYSTEM: &[u8] = b"SELECT '1' AS systemid, 1 AS timeline, \
    pg_dujiang_feed.pg_current_wal_lsn()::text AS xlogpos, current_database()::text AS dbname\0";

/// What a consumer has asked for in its startup packet.
pub(in crate::database) struct Login<'a> {
    pub(in crate::database) user: &'a str,
    pub(in crate::database) database: &'a str,
    pub(in crate::database) is_replication: bool,
    pub(in crate::database) options: &'a [u8],
}

impl Login<'_> {
    fn select<'f>(&self, feeds: &'f [FeedBinding]) -> Result<&'f FeedBinding, Fatal> {
        let user_of = |feed: &FeedBinding| {
            format!("{USER_PREFIX}{}.{}", feed.feed, name_of(feed.unit.as_str()))
        };
        let short_name = self.user.strip_prefix(USER_PREFIX);
        let mut matching = feeds
            .iter()
            .filter(|feed| short_name == Some(&feed.feed) || self.user == user_of(feed));

        let (Some(feed), None) = (matching.next(), matching.next()) else {
            let users = join(feeds.iter().map(user_of));
            return Err(Fatal::new(
                sqlstate::INVALID_AUTHORIZATION_SPECIFICATION,
                format!(
                    "{:?} does not name one unit of a change feed; this application can connect as [{users}]",
                    self.user
                ),
            ));
        };

        // With another name, the JDBC driver would find no tables, and the snapshot would be empty.
        if self.database != feed.spec.application.as_str() {
            return Err(Fatal::new(
                sqlstate::INVALID_CATALOG_NAME,
                format!("the change feed's database is {}", feed.spec.application),
            ));
        }
        Ok(feed)
    }
}

/// Serves an authenticated consumer until it disconnects or its primary ends.
pub(in crate::database) async fn serve(
    context: &Context,
    provers: &Provers,
    login: Login<'_>,
    client: &mut TcpStream,
) -> Result<(), Fatal> {
    let mut retry = Retry::every(RETRY_DELAY).within(HOLD_TIMEOUT);
    let mut connection = loop {
        let feeds = context.bindings()?.feeds;
        let feed = login.select(&feeds)?;
        match provers.connect(context, feed, login.options).await {
            Ok(connection) => break connection,
            Err(error) => {
                if is_refusal(&error) || !retry.pause().await {
                    return Err(error);
                }
            }
        }
    };

    let accepted = authentication::OK.to_be_bytes();
    let mut greeting = frame(Some(backend::AUTHENTICATION), &accepted);
    greeting.extend_from_slice(&connection.server.parameters);
    greeting.unsplit(frame(
        Some(backend::BACKEND_KEY_DATA),
        &connection.server.key,
    ));
    greeting.unsplit(frame(Some(backend::READY_FOR_QUERY), STATUS_IDLE));
    client.write_all(&greeting).await?;

    let result = relay(client, &mut connection, login.is_replication).await;
    connection.server.close().await;

    if let Err(error) = result {
        tracing::warn!(reason = error.message, "closing a change feed");

        // Closing a socket with unread status updates resets the connection, and the consumer would not get the error.
        let report = async {
            client.write_all(&error.encode()).await?;
            client.shutdown().await?;
            tokio::io::copy(client, &mut tokio::io::sink()).await
        };
        let _ = timeout(CLOSE_TIMEOUT, report).await;
    }
    Ok(())
}

async fn relay(
    client: &mut TcpStream,
    connection: &mut Connection,
    is_replication: bool,
) -> Result<(), Fatal> {
    let mut received = BytesMut::new();
    loop {
        let server = &mut *connection.server;
        let request = tokio::select! {
            biased;
            filled = fill(&mut server.stream, &mut server.buffer) => {
                filled?;
                forward_responses(client, connection).await?;
                continue;
            }
            request = Message::read(client, &mut received) => request,
        };

        let request = match request {
            Ok(request) if request.kind() != frontend::TERMINATE => request,
            _ => return Ok(()),
        };
        let command = if is_replication && request.kind() == frontend::QUERY {
            Command::parse(request.body())?
        } else {
            Command::Sql
        };

        match command {
            Command::Sql => connection.server.send(&request.0).await?,
            Command::IdentifySystem => {
                let query = frame(Some(frontend::QUERY), IDENTIFY_SYSTEM);
                connection.server.send(&query).await?;
            }
            Command::Start(lsn) => {
                if !stream_changes(client, &mut received, connection, &lsn).await? {
                    return Ok(());
                }

                // After a refusal, the server's `ReadyForQuery` may already be in the buffer.
                forward_responses(client, connection).await?;
            }
        }
    }
}

/// Sends the server's complete messages to the consumer. Rows wait for a proof even inside a transaction, because a
/// consumer publishes the rows of its snapshot before it commits.
async fn forward_responses(
    client: &mut TcpStream,
    Connection { server, prover }: &mut Connection,
) -> Result<(), Fatal> {
    // A read error is seen again by the caller's next read.
    while server.buffer.len() < BATCH_BYTES
        && let Some(Ok(())) = fill(&mut server.stream, &mut server.buffer).now_or_never()
    {}

    let mut responses = Vec::new();
    let mut has_rows = false;
    while let Some(message) = Message::take(&mut server.buffer)? {
        // `LISTEN` needs no privilege, and a payload may have data from any table.
        if message.kind() == backend::NOTIFICATION_RESPONSE {
            return Err(Fatal::new(
                sqlstate::FEATURE_NOT_SUPPORTED,
                "the consumer of a change feed cannot receive notifications",
            ));
        }

        has_rows |= matches!(message.kind(), backend::DATA_ROW | backend::COPY_DATA);
        responses.extend_from_slice(&message.0);
    }

    if has_rows {
        prover.prove().await?;
    }
    Ok(client.write_all(&responses).await?)
}
