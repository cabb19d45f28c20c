//! Sends requests to the program. It is on the path of every request, and does less than a general HTTP client.

use std::io;
use std::sync::{Arc, Mutex};

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::{HeaderValue, Method, Response, header};
use dujiang_ingress::bypass::IDLE_TIMEOUT;
use dujiang_service::lock;
use dujiang_service::sandbox::Network;
use dujiang_types::headers::PROGRAM_RESPONSE_FIELDS_MAX;
use futures_util::FutureExt as _;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::time::{Instant, sleep};

use crate::ingress::health::Unready;

pub(crate) enum SendError {
    /// The sidecar could not connect to the program, so nothing was sent, and the request was not executed.
    Connect(io::Error),
    /// The HTTP exchange with the program has failed after the connection was made, so the program may have received
    /// and executed the request.
    Exchange(hyper::Error),
}

pub(crate) struct ProgramClient {
    network: Network,
    port: u16,
    pool: Mutex<Pool>,
}

#[derive(Default)]
struct Pool {
    /// The pooled connections, each with the time at which its last response began. Dropping a connection still lets
    /// that response finish.
    connections: Vec<(SendRequest<Body>, Instant)>,
    /// Whether a task that closes idle connections is running.
    is_swept: bool,
}

impl ProgramClient {
    pub(crate) fn new(network: Network, port: u16) -> Arc<Self> {
        Arc::new(Self {
            network,
            port,
            pool: Mutex::default(),
        })
    }

    /// Sends `GET path` to the program on a new connection, as for a health check or metrics. Returns the response
    /// whatever its status, or an error if the program cannot be reached or does not respond validly.
    pub(crate) async fn get(&self, path: &str) -> Result<Response<Incoming>, Unready> {
        let invalid = || Unready::InvalidResponse(path.to_owned());
        let mut request = Request::get(path)
            .body(Body::empty())
            .map_err(|_| invalid())?;
        self.add_host(&mut request);

        let mut sender = self
            .connect()
            .await
            .map_err(|_| Unready::NotListening(self.port))?;
        sender.send_request(request).await.map_err(|_| invalid())
    }

    /// Sends a request to the program. Only a `GET` or `HEAD` without a body reuses an idle connection: the program may
    /// close such a connection at any moment, and gateways can resend these requests.
    pub(crate) async fn send(
        self: Arc<Self>,
        mut request: Request,
    ) -> Result<Response<Incoming>, SendError> {
        let is_pooled = matches!(*request.method(), Method::GET | Method::HEAD)
            && request.body().is_end_stream();
        self.add_host(&mut request);

        if !is_pooled {
            request
                .headers_mut()
                .insert(header::CONNECTION, HeaderValue::from_static("close"));
        } else if let Some(mut sender) = self.take_idle() {
            match sender.try_send_request(request).await {
                Ok(response) => {
                    self.release(sender);
                    return Ok(response);
                }
                Err(mut error) => match error.take_message() {
                    Some(unsent) => request = unsent,
                    None => return Err(SendError::Exchange(error.into_error())),
                },
            }
        }

        let mut sender = self.connect().boxed().await.map_err(SendError::Connect)?;
        let response = sender
            .send_request(request)
            .await
            .map_err(SendError::Exchange)?;
        if is_pooled {
            self.release(sender);
        }
        Ok(response)
    }

    /// Closes the pooled connections, each after its current response.
    pub(crate) fn close_idle(&self) {
        lock(&self.pool).connections.clear();
    }

    fn add_host(&self, request: &mut Request) {
        if !request.headers().contains_key(header::HOST)
            && let Ok(host) = HeaderValue::try_from(format!("127.0.0.1:{}", self.port))
        {
            request.headers_mut().insert(header::HOST, host);
        }
    }

    async fn connect(&self) -> io::Result<SendRequest<Body>> {
        let stream = TokioIo::new(self.network.connect(self.port).await?);
        let (sender, connection) = http1::Builder::new()
            .max_headers(PROGRAM_RESPONSE_FIELDS_MAX)
            .handshake(stream)
            .await
            .map_err(io::Error::other)?;
        tokio::spawn(connection.with_upgrades());
        Ok(sender)
    }

    fn take_idle(&self) -> Option<SendRequest<Body>> {
        let mut pool = lock(&self.pool);
        let index = pool
            .connections
            .iter()
            .rposition(|(sender, _)| sender.is_ready())?;
        Some(pool.connections.remove(index).0)
    }

    fn release(self: &Arc<Self>, sender: SendRequest<Body>) {
        if sender.is_closed() {
            return;
        }

        let mut pool = lock(&self.pool);
        pool.connections.push((sender, Instant::now()));
        if !std::mem::replace(&mut pool.is_swept, true) {
            tokio::spawn(self.clone().sweep());
        }
    }

    /// A background task that closes pooled connections to the program once they have been idle for `IDLE_TIMEOUT`. It
    /// ends when the pool is empty.
    async fn sweep(self: Arc<Self>) {
        loop {
            sleep(IDLE_TIMEOUT / 2).await;

            let mut pool = lock(&self.pool);
            pool.connections
                .retain(|(_, used_at)| used_at.elapsed() < IDLE_TIMEOUT);
            if pool.connections.is_empty() {
                pool.is_swept = false;
                return;
            }
        }
    }
}
