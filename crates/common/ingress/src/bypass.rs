//! A sidecar lends connections to its program to the host's gateway, so that frequent reads skip the sidecar.
//!
//! The program's network is private, so only the sidecar can connect to the program. The sidecar must still count the
//! responses, notice a hung program, and let requests finish before it stops the program. Each lent connection, or
//! *bypass*, therefore has a *control connection*, on an abstract Unix socket named after the instance's address:
//!
//! 1. The gateway connects. Each side checks that the other side runs as the same user.
//! 2. The sidecar connects to the program, and sends that socket with its [`Terms`]. To refuse, the sidecar closes.
//! 3. The gateway sends reads over the socket, and a [`Report`] over the control connection a few times a second.
//! 4. To recall the bypass, the sidecar closes its direction of the control connection. The gateway then starts no further
//!    request on the socket.
//! 5. The gateway closes both connections. The kernel does the same for a gateway that has crashed.
//!
//! For example, a download starts on a bypass at 10:00:00, and the instance must stop at 10:00:01. The sidecar recalls the
//! bypass. The download ends at 10:00:04, the gateway closes, and only then does the program get SIGTERM.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::{Duration, Instant};

use dujiang_service::descriptors;
use dujiang_types::{Epoch, UnitId};
use rustix::net::{SendFlags, send};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Interest};
use tokio::net::{TcpStream, UnixListener, UnixStream};

/// How long after a program's last reply a request is sent without first checking that the program has a free worker.
/// Only the sidecar makes that check, so a later read takes the sidecar.
pub const REPLY_VALIDITY: Duration = Duration::from_millis(50);
/// How long an idle connection to a program is kept. The time is short because an idle connection can occupy one of
/// the program's workers.
pub const IDLE_TIMEOUT: Duration = Duration::from_millis(100);
/// The shortest time between two reports on one bypass. It is well below the second after which a sidecar takes a silent
/// program for busy.
const REPORT_GAP: Duration = Duration::from_millis(250);

/// Which requests a gateway may send over a lent connection.
#[derive(Debug, Serialize, Deserialize)]
pub struct Terms {
    /// The application of the program. Another application's instance can reuse an address.
    pub application: String,
    /// The epoch of each unit in the sidecar's routes. A request of a later epoch must wait in the sidecar, or the
    /// program would reach the unit's former primary.
    pub epochs: BTreeMap<UnitId, Epoch>,
}

/// What has happened on a lent connection since the previous report.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The number of responses with each status.
    pub responses: BTreeMap<u16, u64>,
    /// What the program has done at the time of this report. The last report of a bypass has no sign.
    pub sign: Option<SignOfLife>,
}

/// Something that a hung program would not do.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SignOfLife {
    /// The program has begun a response.
    Response,
    /// The program has sent a further part of a response.
    Progress,
}

/// The leading NUL selects the abstract namespace.
fn socket_name(instance: SocketAddr) -> String {
    format!("\0dujiang/{instance}/bypasses")
}

fn require_same_user(control: &UnixStream) -> io::Result<()> {
    if control.peer_cred()?.uid() == rustix::process::geteuid().as_raw() {
        Ok(())
    } else {
        Err(io::ErrorKind::PermissionDenied.into())
    }
}

fn json_line(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(line)
}

/// The socket at which a sidecar is asked for bypasses.
#[derive(Debug)]
pub struct Lender(UnixListener);

impl Lender {
    /// Listens for the gateway of the instance that has this address.
    pub fn bind(instance: SocketAddr) -> io::Result<Self> {
        UnixListener::bind(socket_name(instance)).map(Self)
    }

    /// Waits until a process of the same user asks for a bypass. Cancel-safe.
    pub async fn accept(&self) -> io::Result<Borrower> {
        loop {
            let (control, _) = self.0.accept().await?;
            if require_same_user(&control).is_ok() {
                return Ok(Borrower(control));
            }
        }
    }
}

/// A gateway that waits for a bypass. Dropping this value refuses the bypass.
#[derive(Debug)]
pub struct Borrower(UnixStream);

impl Borrower {
    /// Lends `program`, and recalls the bypass once `recall` resolves. Returns when the gateway has ended the bypass.
    pub async fn lend(
        mut self,
        program: TcpStream,
        terms: &Terms,
        recall: impl Future<Output = ()>,
        on_report: impl Fn(Report),
    ) -> io::Result<()> {
        let line = json_line(terms)?;
        let socket = OwnedFd::from(program.into_std()?);
        let send = || descriptors::send(&self.0, &line, &[socket.as_fd()]);
        let sent = self.0.async_io(Interest::WRITABLE, send).await?;
        // With a copy of the socket here, the program would not see the gateway close.
        drop(socket);
        self.0.write_all(&line[sent..]).await?;

        let (reader, mut writer) = self.0.split();
        let recalled = async {
            recall.await;
            // It fails only if the gateway has closed, which also ends the reports.
            let _ = writer.shutdown().await;
            std::future::pending().await
        };
        let reports = async {
            let mut lines = BufReader::new(reader).lines();
            while let Some(line) = lines.next_line().await? {
                on_report(serde_json::from_str(&line)?);
            }
            Ok(())
        };

        tokio::select! {
            result = reports => result,
            result = recalled => result,
        }
    }
}

/// A gateway's side of one bypass. Drop the bypass together with the lent connection.
#[derive(Debug)]
pub struct Bypass {
    control: UnixStream,
    terms: Terms,
    report: Report,
    reported_at: Option<Instant>,
}

impl Bypass {
    /// Borrows a connection to the program of the instance that has this address. The caller sets the timeout.
    pub async fn open(instance: SocketAddr) -> io::Result<(TcpStream, Self)> {
        let mut control = UnixStream::connect(socket_name(instance)).await?;
        require_same_user(&control)?;

        let mut first = [0];
        let receive = || descriptors::receive(&control, &mut first);
        let socket = control.async_io(Interest::READABLE, receive).await?;
        let socket = socket.ok_or(io::ErrorKind::ConnectionRefused)?;

        let mut line = first.to_vec();
        let mut rest = BufReader::new(&mut control);
        rest.read_until(b'\n', &mut line).await?;

        let bypass = Self {
            terms: serde_json::from_slice(&line)?,
            control,
            report: Report::default(),
            reported_at: None,
        };
        Ok((TcpStream::from_std(socket.into())?, bypass))
    }

    /// Whether a request for `application`, which was routed to `unit` under that epoch, may start now.
    pub fn permits(&self, application: &str, unit: Option<(&UnitId, Epoch)>) -> bool {
        let Terms { epochs, .. } = &self.terms;
        let is_known = |(unit, epoch)| epochs.get(unit).is_some_and(|known| *known >= epoch);

        self.terms.application == application && unit.is_none_or(is_known) && !self.is_recalled()
    }

    /// Whether the sidecar has recalled the bypass, or has exited. This takes no system call while the sidecar is silent.
    fn is_recalled(&self) -> bool {
        let read = self.control.try_read(&mut [0]);
        !read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    /// Records that the program has begun a response.
    pub fn record_response(&mut self, status: u16, now: Instant) {
        *self.report.responses.entry(status).or_default() += 1;
        self.report_if_due(SignOfLife::Response, now);
    }

    /// Records that the program has sent a further part of a response.
    pub fn record_progress(&mut self, now: Instant) {
        self.report_if_due(SignOfLife::Progress, now);
    }

    fn report_if_due(&mut self, sign: SignOfLife, now: Instant) {
        if self.reported_at.is_none_or(|at| now >= at + REPORT_GAP) {
            self.reported_at = Some(now);
            self.send_report(Some(sign));
        }
    }

    /// Never waits. A Unix socket takes a short line either whole or not at all, and counts that were not sent go into
    /// the next report.
    fn send_report(&mut self, sign: Option<SignOfLife>) {
        self.report.sign = sign;
        if let Ok(line) = json_line(&self.report)
            && send(&self.control, &line, SendFlags::NOSIGNAL).is_ok()
        {
            self.report.responses.clear();
        }
    }
}

impl Drop for Bypass {
    fn drop(&mut self) {
        if !self.report.responses.is_empty() {
            self.send_report(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn reports_every_response_and_only_fresh_signs_of_life() {
        let program = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = program.local_addr().unwrap();
        let lender = Lender::bind(address).unwrap();
        let reports = RefCell::new(Vec::new());

        let sidecar = async {
            let terms = Terms {
                application: "shop".to_owned(),
                epochs: BTreeMap::new(),
            };
            let borrower = lender.accept().await.unwrap();
            let socket = TcpStream::connect(address).await.unwrap();
            let record = |report| {
                reports
                    .borrow_mut()
                    .push(serde_json::to_string(&report).unwrap());
            };
            borrower
                .lend(socket, &terms, std::future::pending(), record)
                .await
                .unwrap();
        };
        let gateway = async {
            let (mut socket, mut bypass) = Bypass::open(address).await.unwrap();
            socket.write_all(b"request").await.unwrap();
            drop(socket);
            let mut received = String::new();
            let (mut peer, _) = program.accept().await.unwrap();
            peer.read_to_string(&mut received).await.unwrap();
            assert_eq!(received, "request");

            let start = Instant::now();
            bypass.record_response(200, start);
            bypass.record_response(200, start);
            bypass.record_progress(start + REPORT_GAP);
            bypass.record_response(404, start + REPORT_GAP);
        };
        tokio::join!(sidecar, gateway);

        assert_eq!(
            reports.into_inner(),
            [
                r#"{"responses":{"200":1},"sign":"response"}"#,
                r#"{"responses":{"200":1},"sign":"progress"}"#,
                r#"{"responses":{"404":1},"sign":null}"#,
            ]
        );
    }
}
