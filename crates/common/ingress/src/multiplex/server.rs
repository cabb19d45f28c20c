//! The instance's side of multiplexed connections, which passes each call to an ordinary router.
//!
//! All calls of a connection run within the connection's task. A commit that completes many calls thus wakes one task,
//! which writes all their responses at once.

use std::collections::HashMap;
use std::future::poll_fn;
use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::future::{AbortHandle, Abortable, BoxFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tower::Service as _;

use super::frame::{CALLS_MAX, Frame, Kind, PROTOCOL, Violation, Wire};
use super::message::{Reply, parse_request};

/// The most multiplexed connections of an instance. Each thread of a gateway opens one.
const CONNECTIONS_MAX: usize = 256;

type Upgrade = (OnUpgrade, OwnedSemaphorePermit);

/// Hands connections from an HTTP server to a [`Server`]. Cheap to clone.
#[derive(Clone)]
pub struct Upgrader {
    upgrades: mpsc::UnboundedSender<Upgrade>,
    permits: Arc<Semaphore>,
}

impl Upgrader {
    /// Returns the response that switches the request's connection to frames. Returns `None` if the request does not ask
    /// for that, or if the server is full or stopping.
    pub fn accept(&self, request: &mut Request) -> Option<Response> {
        if request.headers().get(header::UPGRADE)? != PROTOCOL {
            return None;
        }

        let upgrade = request.extensions_mut().remove::<OnUpgrade>()?;
        let permit = self.permits.clone().try_acquire_owned().ok()?;
        self.upgrades.send((upgrade, permit)).ok()?;

        let headers = [(header::CONNECTION, "upgrade"), (header::UPGRADE, PROTOCOL)];
        Some((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
    }
}

/// Serves the multiplexed connections of an instance.
pub struct Server(mpsc::UnboundedReceiver<Upgrade>);

impl Server {
    /// Creates a server, with the handle through which the server gets its connections.
    pub fn new() -> (Self, Upgrader) {
        let (upgrades, receiver) = mpsc::unbounded_channel();
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        (Self(receiver), Upgrader { upgrades, permits })
    }

    /// Serves until `shutdown`. Then refuses further calls, and waits up to `drain_timeout` for the running calls.
    pub async fn serve(
        mut self,
        router: Router,
        drain_timeout: Duration,
        shutdown: impl Future<Output = ()>,
    ) {
        let drain = watch::Sender::new(());
        let mut shutdown = pin!(shutdown);
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                () = &mut shutdown => break,
                Some(upgrade) = self.0.recv() => {
                    connections.spawn(serve_upgraded(upgrade, router.clone(), drain.subscribe()));
                }
                Some(result) = connections.join_next() => if let Ok(Err(error)) = result {
                    tracing::debug!(%error, "connection closed with an error");
                },
            }
        }

        // A gateway that has got its 101 may already have sent requests, which must be refused and not cut off.
        self.0.close();
        while let Some(upgrade) = self.0.recv().await {
            connections.spawn(serve_upgraded(upgrade, router.clone(), drain.subscribe()));
        }

        drop(drain);
        let drained = async { while connections.join_next().await.is_some() {} };
        let _ = timeout(drain_timeout, drained).await;
    }
}

/// Serves one connection until the gateway closes it. Only the gateway knows that no further request is on its way.
async fn serve_upgraded(
    (upgrade, _permit): Upgrade,
    router: Router,
    mut drain: watch::Receiver<()>,
) -> io::Result<()> {
    let stream = TokioIo::new(upgrade.await.map_err(io::Error::other)?);
    let mut connection = Connection {
        wire: Wire::new(stream),
        router,
        calls: HashMap::new(),
        running: FuturesUnordered::new(),
        is_closing: false,
    };

    tokio::select! {
        biased;
        _ = drain.changed() => {}
        result = poll_fn(|cx| connection.poll(cx)) => return result,
    }
    connection.is_closing = true;
    connection.wire.push(&Frame::signal(Kind::Closing, 0));
    poll_fn(|cx| connection.poll(cx)).await
}

struct Connection<S> {
    wire: Wire<S>,
    router: Router,
    calls: HashMap<u64, Call>,
    running: FuturesUnordered<Abortable<BoxFuture<'static, Step>>>,
    is_closing: bool,
}

enum Call {
    Running(AbortHandle),
    /// The gateway has not asked for the next piece yet.
    Paused(Reply),
}

/// The next frame of a call, and the rest of the response if there is one.
type Step = (Frame, Option<Reply>);

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while !self.wire.is_backlogged()
                && let Poll::Ready(frame) = self.wire.poll_frame(cx)?
            {
                match frame {
                    Some(frame) => self.receive(&frame)?,
                    None => return Poll::Ready(Ok(())),
                }
            }
            let has_skipped_reading = self.wire.is_backlogged();

            // Calls run even while the gateway reads nothing, because a handler may hold locks.
            while let Poll::Ready(Some(step)) = self.running.poll_next_unpin(cx) {
                let Ok((frame, rest)) = step else { continue };
                self.wire.push(&frame);
                match rest {
                    Some(reply) => self.calls.insert(frame.call, Call::Paused(reply)),
                    None => self.calls.remove(&frame.call),
                };
            }

            if self.wire.poll_flush(cx)?.is_pending() || !has_skipped_reading {
                return Poll::Pending;
            }
        }
    }

    fn receive(&mut self, frame: &Frame) -> Result<(), Violation> {
        match (frame.kind, self.calls.remove(&frame.call)) {
            (Kind::Request, None) => self.start(frame.call, &frame.payload),
            (Kind::More, Some(Call::Paused(reply))) => self.run(frame.call, async { reply }),
            (Kind::Cancel, Some(Call::Running(handle))) => handle.abort(),
            (Kind::Cancel, _) => {}
            (kind, _) => return Err(Violation::OutOfTurn(kind)),
        }
        Ok(())
    }

    /// The gateway repeats a refused request on an ordinary connection, where an invalid request gets its error.
    fn start(&mut self, call: u64, request: &Bytes) {
        if !self.is_closing
            && self.calls.len() < CALLS_MAX
            && let Some(request) = parse_request(request)
        {
            let response = self.router.call(request);
            self.run(call, response.map(|Ok(response)| Reply::new(response)));
        } else {
            self.wire.push(&Frame::signal(Kind::Refused, call));
        }
    }

    /// Produces the next piece of a call. A panic fails only that call.
    fn run(&mut self, call: u64, reply: impl Future<Output = Reply> + Send + 'static) {
        let piece = async move {
            let mut reply = reply.await;
            let payload = reply.next_piece().await.ok()?;
            Some(if reply.is_complete() {
                (
                    Frame {
                        kind: Kind::Last,
                        call,
                        payload,
                    },
                    None,
                )
            } else {
                (
                    Frame {
                        kind: Kind::Piece,
                        call,
                        payload,
                    },
                    Some(reply),
                )
            })
        };
        let step = AssertUnwindSafe(piece).catch_unwind().map(move |step| {
            step.ok()
                .flatten()
                .unwrap_or((Frame::signal(Kind::Failed, call), None))
        });

        let (handle, registration) = AbortHandle::new_pair();
        self.calls.insert(call, Call::Running(handle));
        self.running
            .push(Abortable::new(step.boxed(), registration));
    }
}
