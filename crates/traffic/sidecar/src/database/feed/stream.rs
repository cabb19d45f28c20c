//! Answers `START_REPLICATION`: sends a feed's changes, and passes the consumer's confirmations on to the database.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout};

use super::connection::{Connection, QUERY_TIMEOUT, is_refusal, value};
use super::pgoutput::{Change, Encoder, confirmed_position};
use crate::database::protocol::{STATUS_IDLE, backend, frontend};
use crate::database::server::parse;
use crate::database::wire::{Fatal, Message, frame};

/// The pause after a read that has found no changes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A frozen consumer must make way for its replacement. This is the default of `wal_sender_timeout`.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);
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
    let mut output = BytesMut::new();
    let mut heard_at = Instant::now();
    let mut read_at = Instant::now();
    let (mut reader, mut writer) = client.split();

    loop {
        tokio::select! {
            biased;
            message = Message::read(&mut reader, received) => match message {
                Ok(message) if message.kind() == frontend::COPY_DATA => {
                    // A consumer cannot confirm what this stream has not read.
                    let position = confirmed_position(message.body()).unwrap_or_default();
                    confirmed = confirmed.max(position.min(encoder.cursor().0));
                    heard_at = Instant::now();
                }
                Ok(message) if message.kind() == frontend::COPY_DONE => break,
                _ => return Ok(false),
            },
            () = sleep_until(heard_at + SILENCE_TIMEOUT) => {
                tracing::warn!("closing the change feed of a consumer that sends no status updates");
                return Ok(false);
            }
            written = writer.write_buf(&mut output), if !output.is_empty() => {
                written?;
            }
            () = sleep_until(read_at), if output.is_empty() => {
                if !read_changes(connection, &mut encoder, confirmed).await? {
                    encoder.keepalive();
                    read_at = Instant::now() + POLL_INTERVAL;
                }
                output = encoder.take();
            }
        }
    }

    let close = "RESET application_name; SELECT pg_dujiang_feed.close_stream()";
    value(&mut connection.server, close).await?;

    output.unsplit(frame(Some(backend::COPY_DONE), b""));
    output.unsplit(frame(Some(backend::COMMAND_COMPLETE), b"COPY 0\0"));
    output.unsplit(frame(Some(backend::READY_FOR_QUERY), STATUS_IDLE));
    writer.write_all(&output).await?;
    Ok(true)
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
