//! An authenticated connection to a server, over mutual TLS.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use dujiang_pki::{AllowedPeers, ApplicationKey, Connector, Identity, Role};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

use crate::command::Command;
use crate::credentials::Login;
use crate::error::Error;
use crate::resp::{Framer, is_error, scalars};

/// The timeout for the TCP connection, and again for the TLS handshake. It allows for one SYN retransmission.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for a reply. It is longer than a script can block the server before the server starts to reply `BUSY`.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(6);
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// The length limit of a server's error text, which bounds what a server can write into the agent's log.
const ERROR_CHARS_MAX: usize = 200;

#[derive(Debug)]
pub(crate) struct Connection {
    /// The TLS stream, boxed because it would make every future that holds a connection large.
    stream: Box<TlsStream<TcpStream>>,
    pub(crate) input: Framer,
}

impl Connection {
    pub(crate) async fn open(
        identity: &Identity,
        key: &ApplicationKey,
        address: SocketAddr,
        login: Login,
    ) -> Result<Self, Error> {
        let connector = Connector::new(identity, AllowedPeers::roles(&[Role::Application]))
            .map_err(io::Error::other)?;
        let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
        stream.set_nodelay(true)?;

        let handshake = Box::pin(connector.connect(address.ip(), stream));
        let stream = Box::new(timeout(CONNECT_TIMEOUT, handshake).await??);
        let mut connection = Self {
            stream,
            input: Framer::default(),
        };

        connection
            .run(&format!("AUTH {} {}", login.user(), login.password(key)))
            .await?;
        Ok(connection)
    }

    /// Returns the stream, for a reply that is not RESP. No earlier reply may be unread.
    pub(crate) fn into_stream(self) -> Box<TlsStream<TcpStream>> {
        self.stream
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) -> Result<(), Error> {
        timeout(SEND_TIMEOUT, self.stream.write_all(bytes)).await??;
        Ok(timeout(SEND_TIMEOUT, self.stream.flush()).await??)
    }

    /// Waits for the next complete RESP message from the cache server, without a timeout. Fails if the connection
    /// closes. Cancel-safe.
    pub(crate) async fn receive(&mut self) -> Result<Bytes, Error> {
        loop {
            if let Some(message) = self.input.pop()? {
                return Ok(message);
            }
            if self.stream.read_buf(self.input.buffer()).await? == 0 {
                return Err(Error::Io(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    /// Sends a command to the cache server, and returns the strings and numbers of its reply, one per line. An error
    /// reply, or six seconds without a reply, is an error.
    pub(crate) async fn call(&mut self, command: Command) -> Result<String, Error> {
        self.send_commands(&[command]).await?;
        self.reply().await
    }

    /// Sends commands in one pipeline. The caller must read each [reply](Self::reply), or drop the connection.
    pub(crate) async fn send_commands(&mut self, commands: &[Command]) -> Result<(), Error> {
        let mut request = Vec::new();
        for command in commands {
            command.encode(&mut request);
        }
        self.send(&request).await
    }

    /// Reads the next reply, as [`Self::call`] returns it.
    pub(crate) async fn reply(&mut self) -> Result<String, Error> {
        let reply = timeout(RESPONSE_TIMEOUT, self.receive()).await??;
        let mut text = String::new();
        for scalar in scalars(&reply) {
            text.push_str(&String::from_utf8_lossy(scalar));
            text.push('\n');
        }

        if is_error(&reply) {
            return Err(Error::Reply(
                text.trim_end().chars().take(ERROR_CHARS_MAX).collect(),
            ));
        }
        Ok(text)
    }

    /// Executes a command that is written as one line, such as `ACL LIST`, like [`Self::call`]. No argument may contain
    /// a space.
    pub(crate) async fn run(&mut self, line: &str) -> Result<String, Error> {
        self.call(Command::line(line)).await
    }
}
