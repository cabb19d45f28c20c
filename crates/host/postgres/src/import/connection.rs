//! A connection to an untrusted PostgreSQL server, the source of an import. The driver buffers whatever it receives, so
//! a relay between the driver and the server limits the size of each response (PostgreSQL manual, "Message Formats").

use std::io;
use std::time::Duration;

use dujiang_api::unit::import::ExternalDatabase;
use dujiang_pki::postgres::Tls;
use rustix::net::sockopt;
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, DuplexStream, copy,
    duplex, split,
};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::sleep;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect as _};
use tokio_postgres::{Config, NoTls};

use crate::sql::Session;

/// The size limit of one response during a check of an import's source. The limit is small, because a tenant can start
/// several checks at once.
const SMALL_RESPONSE_BYTES: usize = 8 << 20;
/// The size limit of one response during an import's steps, which is enough for the catalog entries of about 50,000
/// columns.
const LARGE_RESPONSE_BYTES: usize = 256 << 20;
/// The memory that the PostgreSQL driver allocates for each message besides its content. It counts toward the size
/// limit of a response from an import's source.
const MESSAGE_OVERHEAD_BYTES: usize = 128;
/// The size limit of any protocol message from the source except a data row. The limit is small, because errors end up
/// in logs and operations.
const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// The maximum number of columns in a result from the source. No query of an import needs more, and the driver
/// allocates 24 bytes even for a null.
const COLUMNS_MAX: u16 = 8;
const BUFFER_BYTES: usize = 64 << 10;
const KEEPALIVE: Duration = Duration::from_secs(10);
/// The time that a dropped session gets to close its connection gracefully.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
const SSL_ACCEPTED: u8 = b'S';
const DATA_ROW: u8 = b'D';
const ERROR_RESPONSE: u8 = b'E';
const PARAMETER_STATUS: u8 = b'S';
const READY_FOR_QUERY: u8 = b'Z';
const ROW_DESCRIPTION: u8 = b'T';
/// The size of a protocol message's length field. The length that the field holds includes these bytes.
const LENGTH_BYTES: usize = 4;
/// The fields of the error that replaces an excessive response.
const LIMIT_EXCEEDED: &[u8] =
    b"SFATAL\0C54000\0Mthe source's response is too large; import a dump instead\0\0";

/// The last bytes of a startup message that requests a logical WAL sender: the parameter `replication=database` and the
/// terminator. The driver has no option for this parameter.
const REPLICATION_PARAMETER: &[u8] = b"replication\0database\0\0";

/// The purpose of a session on an import's source, which selects its response size limit and its protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// An SQL session whose responses may have at most 8 MiB each, such as the session of an import's preflight check.
    Check,
    /// An SQL session for the steps of a running import, whose responses may have up to 256 MiB each.
    Import,
    /// A session that uses the streaming replication protocol, with which an import creates its replication slot on the
    /// source.
    Replication,
}

trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// Opens a session on the untrusted source of an import, through a relay that ends the session if a response exceeds
/// the size limit for `purpose`. The caller sets the timeout.
pub(super) async fn connect(
    database: &ExternalDatabase,
    config: &Config,
    purpose: Purpose,
) -> io::Result<Session> {
    let server = open_transport(database).await?;
    let (driver_end, relay_end) = duplex(BUFFER_BYTES);
    let (guard, dropped) = oneshot::channel();
    tokio::spawn(relay(server, relay_end, purpose, dropped));

    let (client, connection) = config
        .connect_raw(driver_end, NoTls)
        .await
        .map_err(io::Error::other)?;
    // Errors of the connection surface through the client.
    tokio::spawn(connection);
    Ok(Session::with_guard(client, guard))
}

async fn open_transport(database: &ExternalDatabase) -> io::Result<Box<dyn Transport>> {
    let mut stream = TcpStream::connect(database.address).await?;
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(&stream, true)?;
    sockopt::set_tcp_keepidle(&stream, KEEPALIVE)?;
    sockopt::set_tcp_keepintvl(&stream, KEEPALIVE)?;
    let Some(tls) = &database.tls else {
        return Ok(Box::new(stream));
    };

    stream.write_all(&SSL_REQUEST).await?;
    if stream.read_u8().await? != SSL_ACCEPTED {
        return Err(io::Error::other("the server does not support TLS"));
    }

    let mut connector = Tls::external(&tls.ca_certificate).map_err(io::Error::other)?;
    let handshake = MakeTlsConnect::<TcpStream>::make_tls_connect(&mut connector, &tls.hostname)?;
    let encrypted = handshake.connect(stream).await?;
    Ok(Box::new(encrypted))
}

/// Forwards messages between the driver and the source, and limits the size of responses. Runs until either side
/// closes, or the session is dropped; the driver alone would wait forever for an outstanding response.
async fn relay(
    server: Box<dyn Transport>,
    driver: DuplexStream,
    purpose: Purpose,
    dropped: oneshot::Receiver<()>,
) {
    let response_bytes_max = match purpose {
        Purpose::Check | Purpose::Replication => SMALL_RESPONSE_BYTES,
        Purpose::Import => LARGE_RESPONSE_BYTES,
    };
    let (from_server, to_server) = split(server);
    let (from_driver, to_driver) = split(driver);
    let abandoned = async {
        let _ = dropped.await;
        sleep(CLOSE_TIMEOUT).await;
    };

    tokio::select! {
        biased;
        () = abandoned => {}
        _ = forward_responses(BufReader::new(from_server), to_driver, response_bytes_max) => {}
        _ = forward_requests(from_driver, to_server, purpose) => {}
    }
}

async fn forward_requests(
    mut driver: impl AsyncRead + Unpin,
    mut server: impl AsyncWrite + Unpin,
    purpose: Purpose,
) -> io::Result<u64> {
    if purpose == Purpose::Replication {
        let mut startup = vec![0; (driver.read_u32().await? as usize).saturating_sub(LENGTH_BYTES)];
        driver.read_exact(&mut startup).await?;
        startup.pop();
        startup.extend_from_slice(REPLICATION_PARAMETER);

        // The startup message has no tag.
        server.write_all(&message(0, &startup)[1..]).await?;
        server.flush().await?;
    }

    copy(&mut driver, &mut server).await
}

async fn forward_responses(
    mut server: impl AsyncRead + Unpin,
    mut driver: impl AsyncWrite + Unpin,
    response_bytes_max: usize,
) -> io::Result<()> {
    // The driver keeps the server's parameters for the whole session.
    let mut retained = 0;
    let mut used = 0;
    loop {
        let tag = server.read_u8().await?;
        let length = (server.read_u32().await? as usize).saturating_sub(LENGTH_BYTES);
        let length_max = if tag == DATA_ROW {
            SMALL_RESPONSE_BYTES
        } else {
            MESSAGE_BYTES_MAX
        };
        let cost = length + MESSAGE_OVERHEAD_BYTES;
        used += cost;
        if length > length_max || used > response_bytes_max {
            break;
        }

        let mut body = vec![0; length];
        server.read_exact(&mut body).await?;
        match (tag, body.first_chunk::<2>().copied()) {
            (ROW_DESCRIPTION, Some(columns)) if u16::from_be_bytes(columns) > COLUMNS_MAX => break,
            (PARAMETER_STATUS, _) => retained += cost,
            (READY_FOR_QUERY, _) => used = retained,
            _ => {}
        }
        driver.write_all(&message(tag, &body)).await?;
    }

    driver
        .write_all(&message(ERROR_RESPONSE, LIMIT_EXCEEDED))
        .await
}

fn message(tag: u8, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len() + LENGTH_BYTES).unwrap_or(u32::MAX);
    let mut bytes = vec![tag];
    bytes.extend_from_slice(&length.to_be_bytes());
    bytes.extend_from_slice(body);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn limits_what_the_driver_would_keep() {
        let response = |tag: u8| [message(tag, &[0; 100]), message(READY_FOR_QUERY, b"I")].concat();
        for (input, is_accepted) in [
            (response(DATA_ROW).repeat(100), true),
            (response(PARAMETER_STATUS).repeat(100), false),
            (message(DATA_ROW, &[]).repeat(100), false),
            (message(ROW_DESCRIPTION, &[1, 0]), false),
            (vec![DATA_ROW, 0xff, 0xff, 0xff, 0xff], false),
        ] {
            let mut output: Vec<u8> = Vec::new();
            let _ = forward_responses(input.as_slice(), &mut output, 1000).await;
            assert_eq!(output == input, is_accepted);
            assert_eq!(output.ends_with(LIMIT_EXCEEDED), !is_accepted);
        }
    }

    #[tokio::test]
    async fn dropped_session_disconnects_from_a_silent_server() {
        let (mut server, transport) = duplex(1);
        let (_driver, relay_end) = duplex(1);
        let (guard, dropped) = oneshot::channel();
        drop(guard);

        relay(Box::new(transport), relay_end, Purpose::Check, dropped).await;
        assert!(server.read_u8().await.is_err());
    }
}
