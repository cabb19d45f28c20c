//! Serves the program's service calls. A call goes directly to the callee's sidecar if possible, and otherwise to the
//! host's gateway.

mod socket_owner;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{self, HeaderValue, Method, Uri, header};
use axum::response::Response;
use dujiang_pki::{AllowedPeers, Connector, Role};
use dujiang_routing::discovery::{HEADER_PORT, HEADER_PROTOCOL};
use dujiang_service::http::{Limits, problem_response};
use dujiang_service::sandbox::Network;
use dujiang_types::error::chain;
use dujiang_types::headers::HEADER_SERVICE;
use dujiang_types::{AppId, Code, Problem};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use reqwest::{RequestBuilder, Url};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::context::{Context, accept_up_to};
use crate::direct::caller::{Attempt, Caller};
use crate::direct::grpc::{self, Handler};
use crate::direct::message::remove_headers;
use crate::dubbo;
use crate::egress::socket_owner::peer_uid;
use crate::registrations::Protocol;

const LIMITS: Limits = Limits::DEFAULT;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The first bytes that an HTTP/2 client sends (RFC 9113, section 3.4). By them, the sidecar tells a program's gRPC
/// connection from HTTP/1.1.
const HTTP2_PREFACE: [u8; 4] = *b"PRI ";

pub(crate) struct Egress {
    context: Arc<Context>,
    /// The only user whose connections are served. `None` if the program has its own network namespace, which then
    /// identifies the caller.
    program_uid: Option<u32>,
    caller: Caller,
    /// The TLS connector for gRPC calls to the gateway, which negotiates HTTP/2.
    connector: Connector,
}

impl Egress {
    pub(crate) fn new(
        context: Arc<Context>,
        is_in_pod: bool,
        program_uid: Option<u32>,
    ) -> io::Result<Arc<Self>> {
        let gateways = AllowedPeers::roles(&[Role::Gateway]);
        let connector = Connector::with_protocol(&context.identity, gateways, b"h2");

        Ok(Arc::new(Self {
            program_uid,
            caller: Caller::new(context.clone(), is_in_pod)?,
            connector: connector.map_err(io::Error::other)?,
            context,
        }))
    }

    fn is_from_program(&self, stream: &TcpStream) -> bool {
        let Some(program_uid) = self.program_uid else {
            return true;
        };

        let owner = peer_uid(stream);
        let is_own = owner.as_ref().is_ok_and(|uid| *uid == program_uid);
        if !is_own {
            tracing::warn!(
                ?owner,
                "refused a service call that is not from the program's user"
            );
        }
        is_own
    }

    /// Makes one call to the application named `service`. `head` must have no hop-by-hop headers.
    async fn call(&self, service: &str, mut head: Parts, body: Body) -> Result<Response, Problem> {
        let path = head
            .uri
            .path_and_query()
            .filter(|path| path.as_str().starts_with('/'))
            .cloned();
        let path = path.ok_or_else(|| {
            Problem::new(Code::RequestInvalid, "the request target must be a path")
        })?;
        let target = path.as_str();

        head.uri = Uri::from(path.clone());
        head.headers
            .insert(header::HOST, self.context.authority.clone());

        let attempt = self.caller.attempt(service, &head, body).await?;
        match attempt {
            Attempt::Response(response) => Ok(response),
            Attempt::Declined(body) if grpc::is_grpc(&head) => {
                self.grpc_via_gateway(service, head, body).boxed().await
            }
            Attempt::Declined(body) => {
                via_gateway(&self.context, service, target, head, body)
                    .boxed()
                    .await
            }
        }
    }

    async fn grpc_via_gateway(
        &self,
        service: &str,
        mut head: Parts,
        body: Body,
    ) -> Result<Response, Problem> {
        let service = HeaderValue::from_str(service)
            .map_err(|_| Problem::new(Code::RequestInvalid, "the service name is invalid"))?;
        head.headers.insert(HEADER_SERVICE, service);

        let mesh = self.context.mesh;
        let connect = async {
            let stream = TcpStream::connect(mesh).await?;
            stream.set_nodelay(true)?;
            self.connector.connect(mesh.ip(), stream).await
        };
        let Ok(Ok(stream)) = timeout(CONNECT_TIMEOUT, connect).await else {
            return Err(Problem::new(
                Code::UnitUnavailable,
                "the gateway cannot be reached",
            ));
        };

        let channel = grpc::connect(Box::new(stream)).await?;
        Ok(grpc::send(channel, head, body).await?.map(Body::new))
    }
}

/// One port of the sidecar, on which every call goes to the same application.
pub(crate) struct Endpoint {
    egress: Arc<Egress>,
    service: AppId,
    /// Whether the calls are meant for the callee's Triple port, and not for the callee's HTTP port.
    is_triple: bool,
}

impl Endpoint {
    pub(crate) fn new(egress: &Arc<Egress>, service: &AppId) -> Self {
        Self {
            egress: egress.clone(),
            service: service.clone(),
            is_triple: false,
        }
    }

    pub(crate) fn for_triple(self) -> Self {
        Self {
            is_triple: true,
            ..self
        }
    }

    /// Accepts the program's connections forever. A connection can speak HTTP/1.1, HTTP/2 or Dubbo's own protocol.
    pub(crate) async fn serve(self, listener: TcpListener) {
        let endpoint = Arc::new(self);
        accept_up_to(LIMITS.connections, listener, |stream| {
            endpoint.clone().serve_connection(stream)
        })
        .await;
    }

    async fn serve_connection(self: Arc<Self>, stream: TcpStream) {
        // There is no timeout, because a Dubbo consumer connects at its start, and stays silent until its first call.
        let mut start = [0; HTTP2_PREFACE.len()];
        if !self.egress.is_from_program(&stream)
            || stream.set_nodelay(true).is_err()
            || stream.peek(&mut start).await.is_err()
        {
            return;
        }

        let is_dubbo = start[0] == dubbo::frame::MAGIC[0];
        let port = Network::redirected_port(&stream);
        let handler: Handler =
            Box::new(move |request| self.clone().respond(request, is_dubbo, port).boxed());
        let connection = match start {
            _ if is_dubbo => dubbo::consumer::serve(stream, handler).boxed(),
            HTTP2_PREFACE => grpc::serve(Box::new(stream), handler),
            _ => serve_http1(stream, handler),
        };
        connection.await;
    }

    async fn respond(
        self: Arc<Self>,
        request: Request,
        is_dubbo: bool,
        port: Option<u16>,
    ) -> Response {
        let (mut head, body) = request.into_parts();
        remove_headers(&mut head.headers, |name| {
            matches!(
                name,
                "expect" | HEADER_SERVICE | HEADER_PROTOCOL | HEADER_PORT
            )
        });
        if let Some(port) = port {
            head.headers.insert(HEADER_PORT, port.into());
        }

        let protocol = if is_dubbo {
            Some(Protocol::Dubbo)
        } else {
            self.is_triple.then_some(Protocol::Triple)
        };
        if let Some(protocol) = protocol {
            head.headers
                .insert(HEADER_PROTOCOL, HeaderValue::from_static(protocol.as_str()));
        }

        let result = self.egress.call(self.service.as_str(), head, body).await;
        result.unwrap_or_else(|problem| problem_response(&problem))
    }
}

/// Serves an HTTP/1.1 connection of the program. An idle connection stays open, because a close would race with the next
/// request from the program's connection pool.
pub(crate) fn serve_http1(stream: TcpStream, handler: Handler) -> BoxFuture<'static, ()> {
    let service = service_fn(move |request: Request<Incoming>| {
        handler(request.map(Body::new)).map(Ok::<Response, !>)
    });

    http1::Builder::new()
        .header_read_timeout(None)
        .max_buf_size(LIMITS.header_bytes)
        .serve_connection(TokioIo::new(stream), service)
        .map(drop)
        .boxed()
}

/// Prepares a request to `service` through the host's gateway, with the path and query in `target`. Fails if URL
/// parsing would change the path, as for `..`, so that the gateway sees exactly the path that was asked for.
pub(crate) fn request(
    context: &Context,
    method: Method,
    service: &str,
    target: &str,
) -> Result<RequestBuilder, Problem> {
    let path = target.split('?').next().unwrap_or_default();
    let url = Url::parse(&format!(
        "https://{}/{}",
        context.mesh,
        target.strip_prefix('/').unwrap_or(target)
    ))
    .ok();
    // Clients send `^` as it is, and the parser encodes it.
    let url = url.filter(|url| path.is_empty() || url.path() == path.replace('^', "%5E"));
    let url = url.ok_or_else(|| {
        Problem::new(
            Code::RequestInvalid,
            "the path must be normalized and percent-encoded",
        )
    })?;

    Ok(context
        .client
        .request(method, url)
        .header(HEADER_SERVICE, service))
}

async fn via_gateway(
    context: &Context,
    service: &str,
    target: &str,
    head: Parts,
    body: Body,
) -> Result<Response, Problem> {
    let mut outgoing = request(context, head.method, service, target)?.headers(head.headers);
    if !body.is_end_stream() {
        outgoing = outgoing.body(reqwest::Body::wrap_stream(body.into_data_stream()));
    }

    let response = outgoing.send().await.map_err(|error| {
        let code = if error.is_connect() {
            Code::UnitUnavailable
        } else {
            Code::OutcomeUnknown
        };
        Problem::new(
            code,
            format!("the gateway did not respond: {}", chain(&error)),
        )
    })?;

    Ok(http::Response::from(response).map(Body::new))
}
