//! Downstream (client) connections: phase tracking, timeouts and the IO adapter for hyper.
//!
//! There is no timer per request. Each connection records its phase and start time, and a periodic sweep per
//! thread enforces the timeouts.

pub(crate) mod holder;
pub(crate) mod response_body;
pub(crate) mod websocket;

use std::cell::{Cell, OnceCell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use dujiang_pki::PublicAcceptor;
use dujiang_service::sm_tls::{self, Terminator};
use dujiang_types::{Code, HostId, Problem};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::task::AbortHandle;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use crate::downstream::holder::Holder;
use crate::options::Limits;
use crate::problem;
use crate::telemetry::calls::StreamGrant;
use crate::upstream::Connection;

/// How long the gateway keeps discarding a client's unread input before it closes the connection. This lingering close
/// lets the client read the response before a reset could destroy it.
const LINGER_MAX: Duration = Duration::from_secs(1);
/// The most bytes of a client's unread input that the gateway discards before it closes the connection anyway.
const LINGER_BYTES_MAX: usize = 1 << 20;

/// A worker thread's coarse clock for connection timeouts. It is updated once per tick, so that requests need not read
/// the system clock.
pub(crate) struct Clock(pub(crate) Cell<Instant>);

impl Clock {
    pub(crate) fn now(&self) -> Instant {
        self.0.get()
    }
}

/// What a client connection is doing, which determines the timeout that applies to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The client connection is waiting for its next request, so the idle timeout applies.
    Idle,
    /// The gateway is reading a request line and headers, or the connection is new, so the header timeout applies.
    Head,
    /// The gateway is proxying the connection's request, so only the request's own timeouts apply.
    Serving,
    /// The gateway is writing a response to the client, so the stall timeout applies. The value is true once hyper has
    /// the whole response.
    Responding(bool),
}

/// The state of one client connection or HTTP/2 stream, such as the peer's identity and the current timeout. It is
/// shared by the IO adapter, the request handler and the periodic sweep that closes connections that have timed out.
pub(crate) struct ClientState {
    /// The address of the connection's other end. After a PROXY protocol header, the address that the header names.
    pub(crate) peer: Cell<SocketAddr>,
    is_on_client_port: bool,
    /// The host named in the peer's certificate. Set after the mutual TLS handshake on the mesh port, and never for an
    /// external client.
    pub(crate) host: OnceCell<HostId>,
    /// The id of the calling application, from the peer's certificate. Set after the mutual TLS handshake on the mesh
    /// port, and only if the peer is not a gateway.
    pub(crate) application: OnceCell<String>,
    /// The UID in the calling application's certificate. It is compared with the routing table, so that a deleted
    /// application cannot act as a new one of the same name.
    pub(crate) application_uid: OnceCell<String>,
    /// The upstream connection to which the client's bytes are tunneled after a `101 Switching Protocols` response, as
    /// for WebSocket; `None` if there was no switch.
    pub(crate) tunnel: RefCell<Option<Connection>>,
    /// The size limit of the client's messages if the tunnel is a WebSocket; `None` for any other connection.
    pub(crate) websocket_bytes_max: Cell<Option<u64>>,
    /// How long the current response may make no progress before the connection is closed. `None` means that the
    /// gateway's default stall timeout applies.
    pub(crate) stall_max: Cell<Option<Duration>>,
    /// The access grant, such as an API subscription, that permits the current response, if it needs one. The gateway
    /// ends the response if the grant is revoked.
    pub(crate) grant: RefCell<Option<Box<StreamGrant>>>,
    pub(crate) holder: Cell<Holder>,
    gateway: Cell<bool>,
    dmz_gateway: Cell<bool>,
    phase: Cell<Phase>,
    since: Cell<Instant>,
    clock: Rc<Clock>,
    waker: RefCell<Option<Waker>>,
    expired: Cell<bool>,
    reset: Cell<bool>,
    linger: Cell<bool>,
    malformed: Cell<bool>,
    task: RefCell<Option<AbortHandle>>,
}

impl ClientState {
    pub(crate) fn new(peer: SocketAddr, is_on_client_port: bool, clock: &Rc<Clock>) -> Self {
        Self {
            peer: Cell::new(peer),
            is_on_client_port,
            host: OnceCell::new(),
            application: OnceCell::new(),
            application_uid: OnceCell::new(),
            tunnel: RefCell::default(),
            websocket_bytes_max: Cell::default(),
            stall_max: Cell::default(),
            grant: RefCell::default(),
            holder: Cell::new(Holder::Unrouted),
            gateway: Cell::new(false),
            dmz_gateway: Cell::new(false),
            // A new connection gets the header timeout, not the longer idle timeout.
            phase: Cell::new(Phase::Head),
            since: Cell::new(clock.now()),
            clock: clock.clone(),
            waker: RefCell::default(),
            expired: Cell::default(),
            reset: Cell::default(),
            linger: Cell::default(),
            malformed: Cell::default(),
            task: RefCell::default(),
        }
    }

    /// Marks the peer as an authenticated gateway, whose forwarding headers are trusted.
    pub(crate) fn mark_gateway(&self) {
        self.gateway.set(true);
    }

    pub(crate) fn is_gateway(&self) -> bool {
        self.gateway.get()
    }

    /// Marks the peer as a DMZ gateway, which is trusted only to name the client's address and scheme.
    pub(crate) fn mark_dmz_gateway(&self) {
        self.dmz_gateway.set(true);
    }

    pub(crate) fn is_dmz_gateway(&self) -> bool {
        self.dmz_gateway.get()
    }

    /// Whether the connection has arrived on the port for clients, and not on the mesh port.
    pub(crate) fn is_on_client_port(&self) -> bool {
        self.is_on_client_port
    }

    /// Whether the connection's requests come from external clients, which have no platform identity.
    pub(crate) fn is_external(&self) -> bool {
        self.is_on_client_port || self.is_dmz_gateway()
    }

    fn enter(&self, phase: Phase) {
        self.phase.set(phase);
        self.since.set(self.clock.now());
    }

    /// Stores the handle of the task that serves this client connection, so that the gateway can later close the
    /// connection at once by aborting that task.
    pub(crate) fn set_task(&self, task: AbortHandle) {
        self.task.replace(Some(task));
    }

    pub(crate) fn on_request(&self) {
        self.stall_max.set(None);
        self.grant.replace(None);
        self.holder.set(Holder::Unrouted);
        self.enter(Phase::Serving);
    }

    /// Copies the authenticated host and application of an HTTP/2 connection to one of its streams.
    pub(crate) fn share_identity(&self, connection: &Self) {
        if let Some(host) = connection.host.get() {
            self.host.get_or_init(|| host.clone());
        }
        if let Some(application) = connection.application.get() {
            self.application.get_or_init(|| application.clone());
        }
        if let Some(uid) = connection.application_uid.get() {
            self.application_uid.get_or_init(|| uid.clone());
        }
    }

    /// Gives an HTTP/2 stream the task handle of its `connection`, so that a stream that cannot be closed gracefully
    /// aborts the whole connection.
    pub(crate) fn share_task(&self, connection: &Self) {
        self.task.replace(connection.task.borrow().clone());
    }

    /// Marks an HTTP/2 connection as idle when its last stream has ended, which starts the idle timeout.
    pub(crate) fn on_idle(&self) {
        self.enter(Phase::Idle);
    }

    /// Notes that the client connection has made progress, such as a write, which restarts the timeout of its current
    /// phase.
    pub(crate) fn on_progress(&self) {
        self.since.set(self.clock.now());
    }

    /// Polls whether the gateway has asked this connection or stream to close: ready once [`Self::close`] has been
    /// called, which also wakes the task.
    pub(crate) fn poll_closed(&self, cx: &Context<'_>) -> Poll<()> {
        self.register_waker(cx.waker());
        if self.expired.get() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Notes that a complete response was passed to hyper for writing, which starts the stall timeout. Has no effect if
    /// a streamed response has already started.
    pub(crate) fn on_response(&self) {
        if self.phase.get() == Phase::Serving {
            self.enter(Phase::Responding(true));
        }
    }

    pub(crate) fn on_stream_start(&self) {
        self.enter(Phase::Responding(false));
    }

    pub(crate) fn on_stream_end(&self) {
        if matches!(self.phase.get(), Phase::Responding(_)) {
            self.enter(Phase::Responding(true));
        }
    }

    /// Marks the connection to end with a TCP reset when it is closed, so that a truncated response cannot look
    /// complete.
    pub(crate) fn reset(&self) {
        self.reset.set(true);
    }

    /// Marks the connection for a lingering close, because the request body was not fully read. The gateway then
    /// briefly discards input before closing, so that the client does not lose the response to a reset.
    pub(crate) fn linger(&self) {
        self.linger.set(true);
    }

    /// Whether the client has sent a request on this connection that could not be parsed as HTTP.
    pub(crate) fn was_malformed(&self) -> bool {
        self.malformed.get()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.phase.get() == Phase::Idle
    }

    /// The time from which the connection's timeout is counted: the start of its current phase, or its latest progress.
    pub(crate) fn since(&self) -> Instant {
        self.since.get()
    }

    /// Closes the connection if its current phase, such as idling or reading headers, has exceeded its timeout. Returns
    /// true only for the call that starts the close; a later call aborts the connection's task.
    pub(crate) fn expire(&self, now: Instant, limits: &Limits) -> bool {
        let max = match self.phase.get() {
            Phase::Idle => limits.idle_max,
            Phase::Head => limits.header_read_max,
            Phase::Serving => return false,
            Phase::Responding(_) => self.stall_max.get().unwrap_or(limits.stall_max),
        };
        now.saturating_duration_since(self.since.get()) > max && self.close()
    }

    /// Asks the connection's task to close the connection gracefully, and returns true. If that was already requested,
    /// aborts the task instead and returns false. A response in progress ends with a TCP reset.
    pub(crate) fn close(&self) -> bool {
        if self.expired.replace(true) {
            self.abort();
            return false;
        }

        if matches!(self.phase.get(), Phase::Responding(_)) {
            self.reset.set(true);
        }
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }

        true
    }

    /// Closes the client connection at once, in any phase, by aborting its task. A response in progress ends with a TCP
    /// reset.
    pub(crate) fn abort(&self) {
        if matches!(self.phase.get(), Phase::Responding(_)) {
            self.reset.set(true);
        }
        if let Some(task) = &*self.task.borrow() {
            task.abort();
        }
    }

    fn register_waker(&self, waker: &Waker) {
        let mut stored = self.waker.borrow_mut();
        if !stored
            .as_ref()
            .is_some_and(|stored| stored.will_wake(waker))
        {
            *stored = Some(waker.clone());
        }
    }
}

/// A client's connection: plaintext, or with TLS.
pub(crate) type ClientStream = Either<Plaintext, Box<TlsStream<TcpStream>>>;
/// A client's connection without TLS, or the stream on which `dujiang-sm-tls` relays a connection that it terminates.
type Plaintext = Either<TcpStream, UnixStream>;

pub(crate) fn without_tls(stream: TcpStream) -> ClientStream {
    Either::Left(Either::Left(stream))
}

/// Performs the TLS handshake on the client port. A client that sends plain HTTP gets an error response that says so.
pub(crate) async fn accept_tls(
    acceptor: &PublicAcceptor,
    terminator: Option<&Terminator>,
    mut stream: TcpStream,
    state: &Rc<ClientState>,
) -> io::Result<ClientStream> {
    // The sweep closes a connection that sends nothing.
    let mut first = [0];
    stream.peek(&mut first).await?;

    // An HTTP method starts with a letter, a TLS record with a control character.
    if first[0].is_ascii_uppercase() {
        let problem = Problem::new(
            Code::RequestInvalid,
            "This port requires TLS. Use an https:// URL.",
        );
        stream.write_all(&problem::raw(&problem)).await?;
        drain(without_tls(stream), state.clone()).await;
        return Err(io::Error::other("the client sent plain HTTP"));
    }

    if let Some(terminator) = terminator
        && sm_tls::is_requested(&stream).await?
    {
        let plaintext = terminator.accept(stream).await?;
        return Ok(Either::Left(Either::Right(plaintext)));
    }

    Ok(Either::Right(Box::new(acceptor.accept(stream).await?)))
}

/// The client's socket; `None` if another process has the socket.
fn tcp(stream: &ClientStream) -> Option<&TcpStream> {
    match stream {
        Either::Left(Either::Left(stream)) => Some(stream),
        Either::Left(Either::Right(_)) => None,
        Either::Right(stream) => Some(stream.get_ref().0),
    }
}

/// Tries once to write and flush `bytes` to a client, without waiting, and ignores any failure. Used for the last error
/// response on a connection that has timed out.
fn write_now(mut stream: Pin<&mut ClientStream>, bytes: &[u8]) {
    let mut cx = Context::from_waker(Waker::noop());
    if stream.as_mut().poll_write(&mut cx, bytes).is_ready() {
        let _ = stream.poll_flush(&mut cx);
    }
}

/// The adapter through which hyper reads and writes a client's socket. It tracks progress for the timeouts, replaces
/// hyper's parse errors by problem details, and resets or lingers when the connection closes.
pub(crate) struct ClientIo {
    /// The client's socket. It is `None` only while the adapter is being dropped.
    stream: Option<ClientStream>,
    state: Rc<ClientState>,
    /// The problem response that is being written in place of hyper's bodiless parse error, with the number of its
    /// bytes written so far; `None` unless such a write is waiting for the socket.
    rejection: Option<(Vec<u8>, usize)>,
    pub(crate) is_tunnel: bool,
}

impl ClientIo {
    pub(crate) fn new(stream: ClientStream, state: Rc<ClientState>) -> Self {
        Self {
            stream: Some(stream),
            state,
            rejection: None,
            is_tunnel: false,
        }
    }

    fn stream(&mut self) -> io::Result<Pin<&mut ClientStream>> {
        self.stream
            .as_mut()
            .map(Pin::new)
            .ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    /// Tries to send the error response 408 to a client whose connection has timed out while the gateway was reading
    /// the request headers. Does nothing in any other phase.
    fn send_timeout(&mut self) {
        if self.state.phase.get() == Phase::Head
            && let Some(stream) = &mut self.stream
        {
            let problem = Problem::new(
                Code::RequestIncomplete,
                "Timed out while reading the request headers.",
            );
            write_now(Pin::new(stream), &problem::raw(&problem));
            self.state.linger();
        }
    }

    /// Writes a response with problem details to the client, in place of `original`, hyper's bodiless response to a
    /// request that it cannot parse. Also marks the connection as malformed, and for a lingering close.
    fn poll_reject(&mut self, cx: &mut Context<'_>, original: &[u8]) -> Poll<io::Result<usize>> {
        let (replacement, mut written) = self
            .rejection
            .take()
            .unwrap_or_else(|| (parse_error_response(original), 0));
        self.state.malformed.set(true);
        self.state.linger();

        while written < replacement.len() {
            match self.stream()?.poll_write(cx, &replacement[written..]) {
                Poll::Ready(result) => written += result?,
                Poll::Pending => {
                    self.rejection = Some((replacement, written));
                    return Poll::Pending;
                }
            }
        }

        Poll::Ready(Ok(original.len()))
    }
}

/// Converts hyper's bodiless parse error response into problem details.
fn parse_error_response(original: &[u8]) -> Vec<u8> {
    let status = original
        .get(9..12)
        .and_then(|code| std::str::from_utf8(code).ok()?.parse().ok())
        .unwrap_or(400);
    let (code, detail) = match status {
        431 => (
            Code::RequestTooLarge,
            "The request's headers are too many or too large.",
        ),
        414 => (Code::RequestTooLarge, "The request's path is too long."),
        _ => (
            Code::RequestInvalid,
            "The request is not well-formed HTTP/1.1.",
        ),
    };

    let mut problem = Problem::new(code, detail);
    problem.status = status;
    problem::raw(&problem)
}

impl AsyncRead for ClientIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.state.expired.get() {
            self.send_timeout();
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }

        let before = buf.filled().len();
        let result = self.stream()?.poll_read(cx, buf);
        match result {
            Poll::Pending => self.state.register_waker(cx.waker()),
            Poll::Ready(_) if buf.filled().len() > before && self.state.is_idle() => {
                self.state.enter(Phase::Head);
            }
            // Input is progress only in a tunnel.
            Poll::Ready(_) if self.is_tunnel => self.state.on_progress(),
            Poll::Ready(_) => {}
        }

        result
    }
}

impl AsyncWrite for ClientIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.state.expired.get() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }

        // A write outside a request is hyper's response to a parse error.
        if matches!(self.state.phase.get(), Phase::Idle | Phase::Head) {
            return self.poll_reject(cx, buf);
        }

        let result = self.stream()?.poll_write(cx, buf);
        match result {
            Poll::Pending => self.state.register_waker(cx.waker()),
            Poll::Ready(_) => self.state.on_progress(),
        }

        result
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.stream()?.poll_flush(cx))?;
        // hyper flushes when it has written everything it has.
        if self.state.phase.get() == Phase::Responding(true) {
            self.state.enter(Phase::Idle);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.state.reset.get() {
            return Poll::Ready(Ok(())); // `drop` resets the connection
        }
        self.stream()?.poll_shutdown(cx)
    }
}

impl Drop for ClientIo {
    fn drop(&mut self) {
        let Some(stream) = self.stream.take() else {
            return;
        };
        if self.state.reset.get() {
            let _ = tcp(&stream).map(TcpStream::set_zero_linger);
        } else if self.state.linger.get() && tokio::runtime::Handle::try_current().is_ok() {
            tokio::task::spawn_local(drain(stream, self.state.clone()));
        }
    }
}

/// Lingering close: discards unread input, which would otherwise cause a reset that can lose the response.
async fn drain(mut stream: ClientStream, _counted: Rc<ClientState>) {
    let rest = async {
        stream.shutdown().await?;
        let mut sink = [0; 4096];
        let mut remaining = LINGER_BYTES_MAX;
        while remaining > 0 {
            match stream.read(&mut sink).await? {
                0 => break,
                read => remaining = remaining.saturating_sub(read),
            }
        }

        io::Result::Ok(())
    };
    let _ = tokio::time::timeout(LINGER_MAX, rest).await;
}
