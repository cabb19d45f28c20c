//! Answers `START_REPLICATION`: sends a feed's changes, and passes the consumer's confirmations on to the database.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::FutureExt as _;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::connection::{Connection, QUERY_TIMEOUT, is_refusal, value};
use super::pgoutput::{Change, Encoder, confirmed_position};
use crate::database::protocol::{STATUS_IDLE, backend, frontend};
use crate::database::server::parse;
use crate::database::wire::{Fatal, Message, frame};

/// The pause after a read that has found no changes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The body of `CopyBothResponse`: text format, and no columns.
const COPY_BOTH: [u8; 3] = [0; 3];

/// Streams from `lsn` until the consumer ends the stream. Returns whether the consumer is still connected.
pub(super) async fn stream_changes(
    client: &mut TcpStream,
    received: &mut BytesMut,
    connection: &mut Connection,
    lsn: &str,
) -> Result<bool, Fatal> {
    let open = format!("SELECT pg_dujiang_feed.open_stream('{lsn}')");
    let start: u64 = match value(&mut connection.server, &open).await {
        // Debezium tries again on the same connection, and reports only the last error.
        Err(error) if is_refusal(&error) => {
            client.write_all(&error.encode_as("ERROR")).await?;
            return Ok(true);
        }
        result => parse(&result?)?,
    };
    client
        .write_all(&frame(Some(backend::COPY_BOTH_RESPONSE), &COPY_BOTH))
        .await?;

    let mut encoder = Encoder::new(start);
    let mut confirmed = start;
    loop {
        while let Some(message) = Message::read(client, received).now_or_never() {
            match message {
                Ok(message) if message.kind() == frontend::COPY_DATA => {
                    // A consumer cannot confirm what this stream has not sent.
                    let position = confirmed_position(message.body()).unwrap_or_default();
                    confirmed = confirmed.max(position.min(encoder.cursor().0));
                }
                Ok(message) if message.kind() == frontend::COPY_DONE => {
                    return end_stream(client, connection).await.map(|()| true);
                }
                _ => return Ok(false),
            }
        }

        let has_changes = read_changes(connection, &mut encoder, confirmed).await?;
        if !has_changes {
            encoder.keepalive();
        }
        client.write_all(&encoder.take()).await?;

        if !has_changes {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Encodes the next batch of changes, once that batch is proven to be replicated. Returns whether there was any change.
async fn read_changes(
    Connection { server, prover }: &mut Connection,
    encoder: &mut Encoder,
    confirmed: u64,
) -> Result<bool, Fatal> {
    let (position, number) = encoder.cursor();
    let read = format!("SELECT * FROM pg_dujiang_feed.read({position}, {number}, {confirmed})");
    let rows = timeout(QUERY_TIMEOUT, server.query(read)).await;
    let rows = rows.map_err(io::Error::from)??;
    if rows.is_empty() {
        return Ok(false);
    }

    prover.prove().await?;
    for row in &rows {
        let change = Change::parse(row)?;
        if !encoder.knows(change.layout) {
            let describe = format!("SELECT pg_dujiang_feed.describe({})", change.layout);
            encoder.learn(change.layout, &value(server, &describe).await?)?;
        }
        encoder.push(&change)?;
    }

    Ok(true)
}

async fn end_stream(client: &mut TcpStream, connection: &mut Connection) -> Result<(), Fatal> {
    let close = "RESET application_name; SELECT pg_dujiang_feed.close_stream()";
    value(&mut connection.server, close).await?;

    let mut end = frame(Some(backend::COPY_DONE), b"");
    end.unsplit(frame(Some(backend::COMMAND_COMPLETE), b"COPY 0\0"));
    end.unsplit(frame(Some(backend::READY_FOR_QUERY), STATUS_IDLE));
    Ok(client.write_all(&end).await?)
}
