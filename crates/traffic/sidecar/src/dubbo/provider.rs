//! Passes the calls that arrive as HTTP requests to the Dubbo ports of the program.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use dujiang_routing::policy::HEADER_STRICT_PATH;
use dujiang_service::lock;
use dujiang_service::sandbox::Network;
use dujiang_types::headers::HEADER_CALLER;
use dujiang_types::{Code, Problem};
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{Mutex, mpsc, oneshot};

use super::frame::{self, Frame};
use crate::context::Context;
use crate::registrations::Protocol;

/// The port of a provider that uses no registry.
const DEFAULT_PORT: u16 = 20_880;
const QUEUED_FRAMES_MAX: usize = 64;

/// A frame to send to the program, and the channel for the program's response.
type Exchange = (Frame, oneshot::Sender<Frame>);

/// The sidecar's connections to the program. All callers share one connection to each port, as a consumer's threads do.
pub(crate) struct DubboClient {
    context: Arc<Context>,
    network: Network,
    /// Whether the program has its own network namespace. Otherwise the default port could belong to another program.
    owns_ports: bool,
    connections: Mutex<BTreeMap<u16, mpsc::Sender<Exchange>>>,
}

impl DubboClient {
    pub(crate) fn new(context: Arc<Context>, network: Network, is_in_pod: bool) -> Self {
        Self {
            context,
            owns_ports: is_in_pod || network.is_private(),
            network,
            connections: Mutex::default(),
        }
    }

    /// Sends the frame in the body of `request` to the program. The response contains the program's frame, and has the
    /// status 500 if that frame reports a failure. A one-way call gets the status 202.
    pub(crate) async fn call(&self, request: Request) -> Result<Response, Problem> {
        self.authorize(&request)?;

        let (head, body) = request.into_parts();
        let invalid = || {
            Problem::new(
                Code::RequestInvalid,
                "the body must be one Dubbo call of the method in the path",
            )
        };
        let body = to_bytes(body, frame::BYTES_MAX)
            .await
            .map_err(|_| invalid())?;
        let frame = Frame::decode(&body).ok_or_else(invalid)?;
        let invocation = frame.invocation()?;
        if invocation.path() != head.uri.path() {
            return Err(invalid());
        }

        let port = self.port(invocation.interface)?;
        if head.headers.contains_key(HEADER_STRICT_PATH) {
            self.check_target(&frame, invocation.interface)?;
        }

        let id = frame.id;
        let is_two_way = frame.is_two_way();
        let mut response = self.exchange(port, frame).await?;
        if !is_two_way {
            return Ok(StatusCode::ACCEPTED.into_response());
        }

        response.id = id;
        let status = if response.is_failure() {
            StatusCode::INTERNAL_SERVER_ERROR
        } else {
            StatusCode::OK
        };
        Ok((
            status,
            [(header::CONTENT_TYPE, frame::MEDIA_TYPE)],
            response.encode(),
        )
            .into_response())
    }

    /// Whether the program answers a heartbeat on `port`. Does not return while the program is hung.
    pub(crate) async fn ping(&self, port: u16) -> bool {
        self.exchange(port, Frame::heartbeat()).await.is_ok()
    }

    /// Refuses a caller that may use only some paths. A frame's attachments can name another interface than the path
    /// does, and a generic call can name another method.
    fn authorize(&self, request: &Request) -> Result<(), Problem> {
        let callers = self.context.callers.borrow();
        let mut unrestricted = callers.iter().chain([&self.context.name]);
        if request
            .headers()
            .get(HEADER_CALLER)
            .is_some_and(|caller| unrestricted.any(|name| caller == name))
        {
            return Ok(());
        }

        Err(Problem::new(
            Code::Forbidden,
            "a subscription cannot restrict the protocol dubbo; use the protocol tri, or request a flow rule",
        ))
    }

    /// Refuses a frame that could evade the prefix of a traffic policy, by reaching another interface than `interface`.
    fn check_target(&self, frame: &Frame, interface: &str) -> Result<(), Problem> {
        let paths = lock(&self.context.registrations).service_paths(interface);
        if frame.calls_only(&paths.iter().map(String::as_str).collect::<Vec<_>>()) {
            return Ok(());
        }

        Err(Problem::new(
            Code::Forbidden,
            format!(
                "a traffic policy with a prefix covers this caller, and the sidecar cannot verify that the call reaches {interface}; use the protocol tri, or see the limits in docs/applications/routes.md"
            ),
        ))
    }

    fn port(&self, interface: &str) -> Result<u16, Problem> {
        let registrations = lock(&self.context.registrations);
        if self.owns_ports && !registrations.has_client {
            return Ok(DEFAULT_PORT);
        }
        registrations.port(Protocol::Dubbo, interface)
    }

    async fn exchange(&self, port: u16, frame: Frame) -> Result<Frame, Problem> {
        let not_sent = || {
            Problem::new(
                Code::UnitUnavailable,
                format!("the application accepts no Dubbo connection on port {port}"),
            )
        };
        let connection = self.connection(port).await.map_err(|_| not_sent())?;

        let (sender, response) = oneshot::channel();
        connection
            .send((frame, sender))
            .await
            .map_err(|_| not_sent())?;
        response.await.map_err(|_| {
            Problem::new(
                Code::OutcomeUnknown,
                "the application closed its Dubbo connection",
            )
        })
    }

    async fn connection(&self, port: u16) -> io::Result<mpsc::Sender<Exchange>> {
        let mut connections = self.connections.lock().await;
        connections.retain(|_, connection| !connection.is_closed());
        if let Some(connection) = connections.get(&port) {
            return Ok(connection.clone());
        }

        let stream = self.network.connect(port).await?;
        let (connection, queue) = mpsc::channel(QUEUED_FRAMES_MAX);
        tokio::spawn(multiplex(stream, connection.downgrade(), queue));
        connections.insert(port, connection.clone());
        Ok(connection)
    }
}

/// Sends the frames of `queue` over one connection, and returns each response to its sender, until the connection fails.
/// A frame that expects no response is returned itself, once the frame is written.
async fn multiplex(
    mut stream: TcpStream,
    own_queue: mpsc::WeakSender<Exchange>,
    mut queue: mpsc::Receiver<Exchange>,
) -> io::Result<()> {
    let (reader, mut writer) = stream.split();
    let waiting = std::sync::Mutex::new(BTreeMap::<u64, oneshot::Sender<Frame>>::new());

    let write = async {
        let mut last_id = 0;
        while let Some((mut frame, sender)) = queue.recv().await {
            if !frame.is_two_way() {
                writer.write_all(&frame.encode()).await?;
                drop(sender.send(frame));
                continue;
            }

            // The ids of different consumers collide, so each request gets a new id.
            last_id += 1;
            frame.id = last_id;
            lock(&waiting).retain(|_, other| !other.is_closed());
            lock(&waiting).insert(last_id, sender);
            writer.write_all(&frame.encode()).await?;
        }
        Ok(())
    };

    let read = async {
        let mut reader = BufReader::new(reader);
        loop {
            // One-way requests are dropped. A stopping provider sends the event "read-only" in this way, which would make
            // a consumer avoid its only endpoint, and with that endpoint all other instances.
            let frame = Frame::read(&mut reader).await?;
            if !frame.is_request() {
                if let Some(sender) = lock(&waiting).remove(&frame.id) {
                    drop(sender.send(frame));
                }
            } else if frame.is_two_way()
                && let Some(queue) = own_queue.upgrade()
            {
                drop(queue.try_send((answer(frame), oneshot::channel().0)));
            }
        }
    };

    tokio::select! {
        result = write => result,
        result = read => result,
    }
}

/// The response to a request of the provider: a heartbeat, or the call of a consumer's callback.
fn answer(request: Frame) -> Frame {
    if request.is_event() {
        return request.acknowledgement();
    }

    request.failure(&Problem::new(
        Code::RequestInvalid,
        "callback arguments are not supported; use a stream of the protocol tri",
    ))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn responses_reach_their_callers_despite_equal_ids_and_events() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (mut program, _) = listener.accept().await.unwrap();
        let (connection, queue) = mpsc::channel(QUEUED_FRAMES_MAX);
        tokio::spawn(multiplex(stream, connection.downgrade(), queue));

        let mut calls = Vec::new();
        for caller in ["first", "second", "third"] {
            let (sender, receiver) = oneshot::channel();
            connection.send((Frame::heartbeat(), sender)).await.unwrap();

            let request = Frame::read(&mut program).await.unwrap();
            calls.push((
                receiver,
                request.failure(&Problem::new(Code::Internal, caller)),
            ));
        }

        // This event has the id of the first call.
        let read_only = b"\xda\xbb\xa2\0\0\0\0\0\0\0\0\x01\0\0\0\x02\x01R";
        program.write_all(read_only).await.unwrap();

        let (unanswered, _) = calls.pop().unwrap();
        for (receiver, response) in calls.into_iter().rev() {
            program.write_all(&response.encode()).await.unwrap();
            assert_eq!(receiver.await.unwrap(), response);
        }

        drop(program);
        assert!(unanswered.await.is_err());
    }
}
