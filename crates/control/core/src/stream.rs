//! Server-sent event streams, with limits on their number, buffer size and stall time.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use dujiang_service::http::Disconnect;
use dujiang_types::{Code, Revision};
use futures_util::stream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};

use crate::Cluster;
use crate::caller::Caller;
use crate::error::{ApiError, ApiResult, store_unreachable};

/// The maximum number of event streams that all users together may have open on one server. Platform processes have a
/// separate limit.
const STREAMS_MAX: usize = 256;
/// The maximum number of event streams that platform processes may have open on one server: two for each of 2,000
/// hosts.
const MACHINE_STREAMS_MAX: usize = 4_096;
/// Interval of keep-alive comments, by which clients detect a dead connection.
const KEEP_ALIVE: Duration = Duration::from_secs(3);
/// The maximum number of events that one event stream buffers for its client. When the buffer is full, the sender
/// waits.
const EVENTS_MAX: usize = 64;
/// A client that reads nothing for this long is disconnected. It can resume.
const STALL_MAX: Duration = Duration::from_secs(10);
/// How often a stream checks the server's connection to the store.
const STORE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The limits on a server's open event streams, separately for users and platform processes, and the signal that ends
/// all streams at shutdown. Every server has this value as an extension.
#[derive(Debug, Clone)]
pub struct Streams {
    users: Arc<Semaphore>,
    machines: Arc<Semaphore>,
    closing: watch::Sender<bool>,
}

impl Streams {
    /// Creates the limits on a server's event streams. All streams end when `closing` becomes `true`.
    pub fn new(closing: watch::Sender<bool>) -> Self {
        Self {
            users: Arc::new(Semaphore::new(STREAMS_MAX)),
            machines: Arc::new(Semaphore::new(MACHINE_STREAMS_MAX)),
            closing,
        }
    }
}

/// The handle through which a handler sends server-sent events to one client. The stream counts against the server's
/// limit until this handle is dropped.
pub struct Sender {
    events: mpsc::Sender<Bytes>,
    disconnect: Disconnect,
    cluster: Arc<Cluster>,
    _permit: OwnedSemaphorePermit,
}

/// The error that tells the producer of an event stream to stop, for example because the client has disconnected or
/// stalled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Closed;

/// Formats a server-sent event with this `name` and an optional revision as its ID. The bytes can be sent on any number
/// of streams. `json` must be a single line.
pub fn encode(name: &str, id: Option<Revision>, json: &str) -> Bytes {
    let id = id.map_or_default(|id| format!("id: {id}\n"));
    format!("{id}event: {name}\ndata: {json}\n\n").into()
}

impl Sender {
    /// Serializes `data` as JSON, and sends it to the client as the server-sent event `name`. `id` is the store
    /// revision to use as the event's ID, if any.
    pub async fn send_json(
        &self,
        name: &str,
        id: Option<Revision>,
        data: &impl serde::Serialize,
    ) -> Result<(), Closed> {
        self.send(encode(
            name,
            id,
            &serde_json::to_string(data).map_err(|_| Closed)?,
        ))
        .await
    }

    /// Sends an [encoded](encode) event, and waits if the client's buffer is full. Returns [`Closed`] if the client has
    /// gone, or has read nothing for ten seconds, in which case it is disconnected.
    pub async fn send(&self, event: Bytes) -> Result<(), Closed> {
        match self.events.send_timeout(event, STALL_MAX).await {
            Ok(()) => Ok(()),
            Err(mpsc::error::SendTimeoutError::Closed(_)) => Err(Closed),
            Err(mpsc::error::SendTimeoutError::Timeout(_)) => {
                tracing::info!(
                    stall_s = STALL_MAX.as_secs(),
                    "disconnecting a stalled watch client"
                );
                // A graceful end would block on the same stalled connection.
                self.disconnect.now();
                Err(Closed)
            }
        }
    }

    /// Resolves when the client disconnects, the server shuts down or the store becomes unreachable.
    pub async fn closed(&self) {
        let mut closing = self.cluster.extension::<Streams>().closing.subscribe();
        tokio::select! {
            () = self.events.closed() => {}
            _ = closing.wait_for(|closing| *closing) => {}
            () = store_disconnected(&self.cluster) => {}
        }
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.cluster.metrics.streams.dec();
    }
}

/// Resolves when this server's data may be stale, so that the client switches to another server.
async fn store_disconnected(cluster: &Cluster) {
    while cluster.leader.is_store_reachable() {
        tokio::time::sleep(STORE_CHECK_INTERVAL).await;
    }
}

/// Responds with a stream of server-sent events, and spawns the future from `produce` to send them. Fails if too many
/// streams are open, or if this server cannot reach its store.
pub fn respond<P, F>(
    cluster: &Cluster,
    caller: &Caller,
    disconnect: Disconnect,
    produce: P,
) -> ApiResult<Response>
where
    P: FnOnce(Sender) -> F,
    F: Future<Output = Result<(), Closed>> + Send + 'static,
{
    if !cluster.leader.is_store_reachable() {
        return Err(store_unreachable());
    }

    let streams = cluster.extension::<Streams>();
    let permit = Arc::clone(if caller.machine.is_some() {
        &streams.machines
    } else {
        &streams.users
    })
    .try_acquire_owned()
    .map_err(|_| {
        ApiError::retry_after(
            1,
            Code::Overloaded,
            "too many open watches; try again later",
        )
    })?;

    cluster.metrics.streams.inc();
    let (events, received) = mpsc::channel(EVENTS_MAX);
    tokio::spawn(produce(Sender {
        events,
        disconnect,
        cluster: cluster.handle(),
        _permit: permit,
    }));

    let events = stream::unfold(received, async |mut received: mpsc::Receiver<Bytes>| {
        let event = tokio::time::timeout(KEEP_ALIVE, received.recv()).await;
        Some((
            Ok::<_, !>(event.unwrap_or(Some(Bytes::from_static(b":\n\n")))?),
            received,
        ))
    });
    let headers = [
        (header::CONTENT_TYPE, "text/event-stream"),
        (header::CACHE_CONTROL, "no-store"),
    ];

    Ok((headers, Body::from_stream(events)).into_response())
}
