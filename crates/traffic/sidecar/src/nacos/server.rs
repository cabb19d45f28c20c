//! The two ports of a Nacos server: HTTP for the sign-in, and gRPC for everything else.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use axum::Json;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use dujiang_service::lock;
use dujiang_service::sandbox::Network;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use serde_json::json;
use tokio::task::JoinSet;

use super::directory::Endpoints;
use super::payload::Message;
use super::session::Session;
use super::state::State;
use crate::context::{Context, accept};
use crate::direct::grpc;
use crate::egress::serve_http1;

const HTTP_PORT: u16 = 8_848;
/// A client adds 1000 to the port that the client is configured with.
const GRPC_PORT: u16 = HTTP_PORT + 1_000;
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// The paths at which clients of version 2 and version 3 sign in.
const LOGIN_PATHS: [&str; 3] = [
    "/v1/auth/users/login",
    "/v1/auth/login",
    "/v3/auth/user/login",
];

const GRPC_OK: &str = "0";
const GRPC_INVALID_ARGUMENT: &str = "3";
const GRPC_UNIMPLEMENTED: &str = "12";

/// Listens on Nacos's ports in `network`, which must belong to the program alone. `settings` is the directory with the
/// application's documents, and `endpoints` has the sidecar's ports for each application that the program calls.
pub(crate) fn listen(
    context: &Arc<Context>,
    settings: &Path,
    endpoints: BTreeMap<String, Endpoints>,
    network: &Network,
    tasks: &mut JoinSet<()>,
) -> io::Result<()> {
    let state = Arc::new(State::new(context.clone(), settings.to_owned(), endpoints));

    // Most programs never connect, so the state is followed only from the first connection on.
    let follower = OnceLock::new();
    tasks.spawn(accept(network.listen(GRPC_PORT)?, move |stream| {
        follower.get_or_init(|| JoinSet::from_iter([state.clone().follow()]));
        lock(&state.context.registrations).has_client = true;
        let _ = stream.set_nodelay(true);

        let session = Arc::new(Session::new(state.clone()));
        grpc::serve(
            Box::new(stream),
            Box::new(move |request| respond_to_grpc(session.clone(), request).boxed()),
        )
    }));

    let context = context.clone();
    tasks.spawn(accept(network.listen(HTTP_PORT)?, move |stream| {
        let context = context.clone();
        serve_http1(
            stream,
            Box::new(move |request| respond_to_http(context.clone(), request).boxed()),
        )
    }));
    Ok(())
}

/// Accepts every sign-in. The network namespace has already identified the application, so the token means nothing.
async fn respond_to_http(context: Arc<Context>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let path = head.uri.path();
    drop(to_bytes(body, REQUEST_BYTES_MAX).await);

    if LOGIN_PATHS.iter().any(|login| path.ends_with(login)) {
        return Json(json!({"accessToken": "unused", "tokenTtl": 18_000, "globalAdmin": false}))
            .into_response();
    }

    let cause = "Dujiang does not support Nacos's HTTP API; use a client of version 2 or 3, with ephemeral instances";
    tracing::warn!(request = path, cause, "refused a Nacos request");
    context.nacos_errors.inc();
    (StatusCode::NOT_IMPLEMENTED, cause).into_response()
}

async fn respond_to_grpc(session: Arc<Session>, request: Request) -> Response {
    let (head, body) = request.into_parts();

    match head.uri.path() {
        "/Request/request" => {
            let body = to_bytes(body, REQUEST_BYTES_MAX).await.unwrap_or_default();
            match Message::decode(&body) {
                Some(request) => grpc_response(
                    stream::iter([session.respond(&request).await]).boxed(),
                    GRPC_OK,
                ),
                None => grpc_response(stream::empty().boxed(), GRPC_INVALID_ARGUMENT),
            }
        }
        "/BiRequestStream/requestBiStream" => grpc_response(pushes(session, body), GRPC_OK),
        _ => grpc_response(stream::empty().boxed(), GRPC_UNIMPLEMENTED),
    }
}

/// The session's pushes, until the client closes its side of the stream. The client sends only its setup and its
/// acknowledgements on that stream, and neither needs an answer.
fn pushes(session: Arc<Session>, mut from_client: Body) -> stream::BoxStream<'static, Message> {
    let mut changes = session.state.changes.subscribe();
    changes.mark_changed();

    let changes = stream::unfold(changes, |mut changes| async move {
        Some((changes.changed().await.ok()?, changes))
    });
    let closed = async move { while let Some(Ok(_)) = from_client.frame().await {} };
    changes
        .flat_map(move |()| stream::iter(session.pushes()))
        .take_until(closed)
        .boxed()
}

fn grpc_response(messages: stream::BoxStream<'static, Message>, status: &'static str) -> Response {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static(status));

    let frames = messages
        .map(|message| Frame::data(message.encode()))
        .chain(stream::iter([Frame::trailers(trailers)]));
    let body = Body::new(StreamBody::new(frames.map(Ok::<_, !>)));
    ([(header::CONTENT_TYPE, "application/grpc")], body).into_response()
}
