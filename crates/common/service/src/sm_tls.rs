//! Passes the clients that ask for the Chinese national algorithms (SM2, SM3 and SM4) to the program `dujiang-sm-tls`.
//!
//! rustls implements neither RFC 8998 nor TLCP. A listener therefore looks at the first bytes of each connection, without
//! consuming them. If the client asks for a national protocol, the listener gives the socket to a helper process that is
//! built on Tongsuo, and gets the plaintext back on a Unix socket. All clients thus use the same port, and the listener
//! still knows each client's address. `deploy/sm-tls/src/main.rs` describes the messages.
//!
//! A thread keeps the helper running. It starts a new helper when the certificate file changes, and the old helper
//! finishes its connections. If the new helper cannot start, the old helper stays.

use std::io::{self, Read as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use std::{env, thread};

use rustix::net::{AddressFamily, SocketFlags, SocketType};
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpStream, UnixStream};

use crate::descriptors;
use crate::files::{self, FileVersion};
use crate::sync::lock;

const PROGRAM: &str = "dujiang-sm-tls";
/// How often the helper and its certificate file are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the helper may take to start, or to acknowledge a connection. A slower helper counts as hung.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How many bytes of a `ClientHello` are examined. They hold more than 200 cipher suites.
const HELLO_BYTES: usize = 512;

/// The path of the helper: beside the running executable, or else in `/usr/bin`, where its package installs it.
pub fn program() -> PathBuf {
    let beside = env::current_exe().map(|own| files::parent(&own).join(PROGRAM));
    let beside = beside.ok().filter(|path| path.is_file());

    beside.unwrap_or_else(|| Path::new("/usr/bin").join(PROGRAM))
}

/// Waits for a client's first bytes, and returns whether the client asks for TLCP, or prefers a cipher suite of RFC 8998.
/// Consumes nothing.
pub async fn is_requested(client: &TcpStream) -> io::Result<bool> {
    let mut hello = [0; HELLO_BYTES];
    let length = client.peek(&mut hello).await?;

    Ok(prefers_national_algorithms(&hello[..length]).unwrap_or(false))
}

/// Examines the beginning of a connection; `None` if the bytes end before they decide the question.
fn prefers_national_algorithms(hello: &[u8]) -> Option<bool> {
    /// The record type "handshake" and the protocol version 1.1 (GB/T 38636-2020, section 6.3.3).
    const TLCP_RECORD: &[u8] = &[0x16, 0x01, 0x01];
    const TLS_RECORD: &[u8] = &[0x16, 0x03];
    /// The record header, the message header, the version and the random value precede the session ID (RFC 8446, 4.1.2).
    const SESSION_ID_OFFSET: usize = 5 + 4 + 2 + 32;

    if !hello.starts_with(TLS_RECORD) {
        return Some(hello.starts_with(TLCP_RECORD));
    }

    let session_id_bytes = usize::from(*hello.get(SESSION_ID_OFFSET)?);
    let rest = hello.get(SESSION_ID_OFFSET + 1 + session_id_bytes..)?;
    let (length, suites) = rest.split_first_chunk()?;
    let count = usize::from(u16::from_be_bytes(*length)) / 2;

    // The client lists its suites by preference, so its first suite of TLS 1.3 decides.
    suites
        .as_chunks::<2>()
        .0
        .iter()
        .take(count)
        .find_map(|suite| match suite {
            [0x00, 0xc6 | 0xc7] => Some(true),
            [0x13, _] => Some(false),
            _ => None,
        })
}

/// A running helper process.
#[derive(Debug)]
struct Helper {
    /// The socket on which connections are passed. Closing it tells the helper to exit after its last connection.
    channel: net::UnixStream,
    process: Arc<Mutex<Child>>,
    /// The version of the certificate file that the helper has loaded.
    version: Option<FileVersion>,
}

impl Helper {
    fn start(program: &Path, certificate: &Path) -> io::Result<Self> {
        let version = FileVersion::of(certificate);
        // The helper reads the file itself, and does not check who else can.
        files::read_credential(certificate)?;

        let (ours, theirs) = rustix::net::socketpair(
            AddressFamily::UNIX,
            SocketType::SEQPACKET,
            SocketFlags::CLOEXEC,
            None,
        )?;
        let mut process = Command::new(program)
            .arg(certificate)
            .stdin(Stdio::from(theirs))
            .spawn()?;

        let mut channel = net::UnixStream::from(ours);
        let ready = channel
            .set_read_timeout(Some(RESPONSE_TIMEOUT))
            .and_then(|()| channel.read_exact(&mut [0]));
        if ready.is_err() {
            process.kill()?;
            process.wait()?;
            return Err(io::Error::other(
                "the program did not load the certificates",
            ));
        }

        Ok(Self {
            channel,
            process: Arc::new(Mutex::new(process)),
            version,
        })
    }

    fn send(&self, sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
        descriptors::send(&self.channel, &[0], sockets).map(drop)
    }
}

fn is_running(process: &Mutex<Child>) -> bool {
    matches!(lock(process).try_wait(), Ok(None))
}

/// Terminates the connections that use the national algorithms. The helper runs until the last clone is dropped.
#[derive(Debug, Clone)]
pub struct Terminator(Arc<Mutex<Option<Arc<Helper>>>>);

impl Terminator {
    /// Starts the thread that keeps `program` running with the PEM file `certificate`. A helper that cannot start is
    /// logged and tried again, so that the other clients are served meanwhile.
    pub fn start(program: PathBuf, certificate: PathBuf) -> io::Result<Self> {
        let current = Arc::default();
        let slot = Arc::downgrade(&current);
        thread::Builder::new()
            .name("sm-tls".to_owned())
            .spawn(move || supervise(&slot, &program, &certificate))?;

        Ok(Self(current))
    }

    /// Whether a helper is running.
    pub fn is_running(&self) -> bool {
        let helper = lock(&self.0).clone();
        helper.is_some_and(|helper| is_running(&helper.process))
    }

    /// Gives a client's connection to the helper, and returns the stream of its plaintext. If the handshake fails, that
    /// stream ends.
    ///
    /// # Errors
    /// If no helper runs, or the helper does not acknowledge the connection. A hung helper is killed, and then replaced.
    pub async fn accept(&self, client: TcpStream) -> io::Result<UnixStream> {
        let helper = lock(&self.0).clone();
        let helper = helper.ok_or_else(|| io::Error::other("dujiang-sm-tls is not running"))?;
        let (mut ours, theirs) = UnixStream::pair()?;

        // The sockets leave this process's reactor first, which would otherwise keep getting their events.
        helper.send(&[client.into_std()?.as_fd(), theirs.into_std()?.as_fd()])?;

        let Ok(acknowledged) = tokio::time::timeout(RESPONSE_TIMEOUT, ours.read_u8()).await else {
            tracing::error!("dujiang-sm-tls does not respond; killing it");
            lock(&helper.process).kill()?;
            return Err(io::ErrorKind::TimedOut.into());
        };
        acknowledged.map(|_| ours)
    }
}

/// Starts a helper whenever none runs or the certificate file has changed. Returns when the terminator has been dropped
/// and all helpers have exited.
fn supervise(slot: &Weak<Mutex<Option<Arc<Helper>>>>, program: &Path, certificate: &Path) {
    let mut processes = Vec::new();
    let mut is_failing = false;

    while slot.strong_count() > 0 || !processes.is_empty() {
        if let Some(slot) = slot.upgrade() {
            let current = lock(&slot).clone();
            let is_current = current.is_some_and(|helper| {
                is_running(&helper.process) && helper.version == FileVersion::of(certificate)
            });

            if !is_current {
                match Helper::start(program, certificate) {
                    Ok(helper) => {
                        tracing::info!(certificate = %certificate.display(), "started dujiang-sm-tls");
                        processes.push(Arc::clone(&helper.process));
                        *lock(&slot) = Some(Arc::new(helper));
                        is_failing = false;
                    }
                    Err(error) if !is_failing => {
                        tracing::error!(program = %program.display(), %error, "cannot start dujiang-sm-tls");
                        is_failing = true;
                    }
                    Err(_) => {}
                }
            }
        }

        thread::sleep(CHECK_INTERVAL);
        processes.retain(|process| is_running(process));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(suites: &[u16]) -> Vec<u8> {
        let mut bytes = vec![0x16, 0x03, 0x01, 0, 0, 1, 0, 0, 0, 0x03, 0x03];
        bytes.extend([0xc6; 32]);
        bytes.extend([2, 0x00, 0xc6]);
        bytes.extend(u16::try_from(2 * suites.len()).unwrap().to_be_bytes());
        bytes.extend(suites.iter().flat_map(|suite| suite.to_be_bytes()));
        // These bytes follow the list, and must not be taken for a suite.
        bytes.extend([0x00, 0xc6]);
        bytes
    }

    #[test]
    fn first_suite_of_tls_1_3_decides() {
        for (bytes, expected) in [
            (hello(&[0x00c6]), true),
            (hello(&[0x0a0a, 0x00c7, 0x1301]), true),
            (hello(&[0x1301, 0x00c6]), false),
            (hello(&[0xc02f]), false),
            (vec![0x16, 0x01, 0x01, 0x00], true),
            (b"GET / HTTP/1.1\r\n".to_vec(), false),
        ] {
            let decided = prefers_national_algorithms(&bytes).unwrap_or(false);
            assert_eq!(decided, expected, "{bytes:02x?}");
        }

        let ordinary = hello(&[0x1301]);
        for length in 0..ordinary.len() {
            assert_ne!(prefers_national_algorithms(&ordinary[..length]), Some(true));
        }
    }
}
