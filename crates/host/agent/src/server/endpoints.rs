//! The agent's HTTPS endpoints: promises for peer agents, files that control servers download, health and metrics.
//!
//! No endpoint runs a command. Commands arrive as tasks in the host's assignment, and a connection only carries the
//! streams of a session that such a task describes.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, Extension, FromRequest as _, Path, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use dujiang_api::application::singleton::SingletonPromiseRequest;
use dujiang_api::operation::session;
use dujiang_api::protocol::PromiseRequest;
use dujiang_pki::{Acceptor, AllowedPeers, Peer, Role, TlsListener};
use dujiang_service::clock::boottime_ms;
use dujiang_service::http::{Limits, Server, problem_response};
use dujiang_service::{lock, metrics};
use dujiang_types::{Code, Problem, UnitId};
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

use super::listener::bind;
use super::response_journal;
use crate::assignment::ResourceCache;
use crate::diagnosis;
use crate::etcd_member::MEMBER_PATH;
use crate::keys::jwks;
use crate::shared::Shared;
use crate::singleton::promises::PROMISE_PATH;
use crate::tasks::builds;

/// The size limit of a request body to the agent. A promise request has less than 200 bytes.
const BODY_BYTES_MAX: usize = 4096;
/// The time in which the body of a promise request must arrive, which equals the requesting agent's timeout.
const BODY_TIMEOUT: Duration = Duration::from_secs(2);
/// The connection limits of the agent's HTTPS server. Each host that shares a unit with this host sends a request every
/// 500 ms, and slow clients must free their connection slots well within a lease.
const LIMITS: Limits = Limits {
    connections: 256,
    header_timeout: Duration::from_secs(2),
    header_bytes: 8 << 10,
    max_age: Some(Duration::from_secs(60)),
    drain_timeout: Duration::from_secs(5),
};

#[derive(Debug, Clone)]
struct App {
    shared: Arc<Shared>,
    resources: watch::Receiver<ResourceCache>,
}

/// Serves the agent's HTTPS endpoints at `address` forever.
pub(crate) async fn serve(
    shared: Arc<Shared>,
    resources: watch::Receiver<ResourceCache>,
    address: SocketAddr,
) {
    // Any platform identity may read metrics; the promise handler checks the role itself.
    let acceptor = match Acceptor::new(&shared.options.identity, AllowedPeers::platform()) {
        Ok(acceptor) => acceptor,
        Err(error) => return tracing::error!(%error, "cannot configure TLS for the agent"),
    };
    let router = router(App { shared, resources });

    let listener = TlsListener::mutual(bind(address).await, acceptor);
    tracing::info!(%address, "serving");
    Server::new(router, LIMITS).serve(listener, pending()).await;
}

fn router(app: App) -> Router {
    let control_routes = Router::new()
        .route("/v1/diagnosis", get(diagnose))
        .route("/v1/sessions/{task}", get(join_session))
        .route("/v1/responses", get(response_journal))
        .route("/v1/units/{unit}/losses", get(loss_manifests))
        .merge(builds::router(Arc::clone(&app.shared.builds)))
        .route_layer(from_fn(require_control));
    Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/metrics", get(metrics))
        .merge(control_routes)
        .route_layer(from_fn_with_state(app.clone(), leave_lease_thread))
        .route(MEMBER_PATH, get(member))
        .route("/v1/promises", post(promise))
        .route(PROMISE_PATH, post(singleton_promise))
        .fallback(|| async {
            problem_response(&Problem::new(
                Code::RouteUnknown,
                "the routes are /v1/promises, /healthz and /metrics",
            ))
        })
        .method_not_allowed_fallback(|| async {
            problem_response(&Problem::new(Code::MethodNotAllowed, ""))
        })
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .with_state(app)
}

/// Middleware that runs a request's handler on the worker runtime. Connections are served on the lease thread, which
/// must handle only promises and etcd member reports itself.
async fn leave_lease_thread(State(app): State<App>, request: Request, next: Next) -> Response {
    // Dropping the set cancels the handler of a client that has disconnected.
    let mut handler = JoinSet::new();
    handler.spawn_on(next.run(request), &app.shared.workers);
    match handler.join_next().await {
        Some(Ok(response)) => response,
        _ => problem_response(&Problem::new(Code::Internal, "the agent is shutting down")),
    }
}

async fn require_control(
    Extension(peer): Extension<Peer>,
    request: Request,
    next: Next,
) -> Response {
    if peer.name.role() == Role::Control {
        return next.run(request).await;
    }
    problem_response(&Problem::new(
        Code::Forbidden,
        format!("{} is not a control server", peer.name),
    ))
}

fn respond(result: io::Result<impl IntoResponse>) -> Response {
    result.map_or_else(
        |error| problem_response(&Problem::new(Code::Internal, error.to_string())),
        IntoResponse::into_response,
    )
}

async fn loss_manifests(State(app): State<App>, Path(unit): Path<UnitId>) -> Response {
    let result =
        spawn_blocking(move || dujiang_local::loss_manifests(&app.shared.options.dir(), &unit))
            .await;
    respond(result.map_err(io::Error::from).flatten().map(Json))
}

async fn join_session(
    State(app): State<App>,
    Path(task): Path<String>,
    mut request: Request,
) -> Response {
    let session = lock(&app.shared.sessions).get(&task).cloned();
    if let Some(session) = session
        && session.send(hyper::upgrade::on(&mut request)).await.is_ok()
    {
        let headers = [
            (header::CONNECTION, "upgrade"),
            (header::UPGRADE, session::PROTOCOL),
        ];
        return (StatusCode::SWITCHING_PROTOCOLS, headers).into_response();
    }
    problem_response(&Problem::new(Code::NotFound, "the session has ended"))
}

async fn diagnose(State(app): State<App>) -> Response {
    let resources = app.resources.borrow().clone();
    Json(Box::pin(diagnosis::examine_host(&app.shared, &resources)).await).into_response()
}

async fn response_journal(State(app): State<App>) -> Response {
    respond(response_journal::response_journal(&app.shared.options.dir()).await)
}

async fn member(State(app): State<App>) -> Response {
    match app.shared.member.report() {
        Some(report) => Json(report).into_response(),
        None => problem_response(&Problem::new(
            Code::NotFound,
            "this agent runs no etcd member",
        )),
    }
}

/// Reads the body of a request that only an agent may send.
async fn agent_request<T: DeserializeOwned>(peer: &Peer, request: Request) -> Result<T, Problem> {
    if peer.name.role() != Role::Agent {
        let detail = format!("{} is not an agent", peer.name);
        return Err(Problem::new(Code::Forbidden, detail));
    }

    match timeout(BODY_TIMEOUT, Json::<T>::from_request(request, &())).await {
        Ok(Ok(Json(body))) => Ok(body),
        Ok(Err(invalid)) if invalid.status() == StatusCode::PAYLOAD_TOO_LARGE => {
            Err(Problem::new(Code::RequestTooLarge, invalid.body_text()))
        }
        Ok(Err(invalid)) => Err(Problem::new(Code::RequestInvalid, invalid.body_text())),
        Err(_) => Err(Problem::new(
            Code::RequestIncomplete,
            "the body took too long to arrive",
        )),
    }
}

/// Promises to tell the leader that the caller's singletons may still run. The promise concerns only the caller's own
/// host, so any agent of the platform may ask.
async fn singleton_promise(
    State(app): State<App>,
    Extension(peer): Extension<Peer>,
    request: Request,
) -> Response {
    let body: SingletonPromiseRequest = match agent_request(&peer, request).await {
        Ok(body) => body,
        Err(problem) => return problem_response(&problem),
    };

    let own = app.resources.borrow().platform.store_generation;
    let mut promises = lock(&app.shared.singletons.promises);
    let give = |host| promises.give(host, body.store_generation, own, boottime_ms());
    if peer.name.host().is_some_and(give) {
        StatusCode::NO_CONTENT.into_response()
    } else {
        let detail = format!("{} follows a control store that was replaced", peer.name);
        problem_response(&Problem::new(Code::Rejected, detail))
    }
}

async fn promise(
    State(app): State<App>,
    Extension(peer): Extension<Peer>,
    request: Request,
) -> Response {
    let promise: PromiseRequest = match agent_request(&peer, request).await {
        Ok(promise) => promise,
        Err(problem) => return problem_response(&problem),
    };

    if peer.name.dc() != Some(&promise.dc) {
        return problem_response(&Problem::new(
            Code::Forbidden,
            format!("{} cannot request promises for {}", peer.name, promise.dc),
        ));
    }

    let resources = app.resources.borrow().clone();
    if resources.synced
        && peer
            .name
            .host()
            .is_none_or(|host| !resources.hosts.contains_key(host))
    {
        return problem_response(&Problem::new(
            Code::Forbidden,
            format!("{} shares no unit with this host", peer.name),
        ));
    }

    match app.shared.handles().get(&promise.unit) {
        Some(handle) => Json(handle.promise(&resources, &promise)).into_response(),
        None => problem_response(&Problem::new(
            Code::NotFound,
            format!("this agent has no replica of {}", promise.unit),
        )),
    }
}

/// `GET /metrics`: agent, certificate and PostgreSQL metrics.
async fn metrics(State(app): State<App>) -> Response {
    let handles = app.shared.handles();
    let resources = app.resources.borrow().clone();
    let mut families = app.shared.metrics.collect(&handles, &resources);

    // Files are read on blocking threads, so that a stalled disk cannot delay other replicas.
    let certificates = Arc::clone(&app.shared.certificates);
    let certificate_metrics = spawn_blocking(move || certificates.metrics(&resources));
    let jwks_file = jwks::cache_file(&app.shared.options);
    let jwks_metric = spawn_blocking(move || jwks::JwksCache::load(&jwks_file).metric());
    let replicas: Vec<_> = handles
        .values()
        .filter_map(|handle| handle.replica())
        .collect();

    let replicas: Vec<_> = replicas.iter().map(AsRef::as_ref).collect();
    families.extend(dujiang_postgres::collect_metrics(&replicas).await);
    families.extend(jwks_metric.await);
    families.extend(certificate_metrics.await.into_iter().flatten());
    match metrics::encode_text(families) {
        Ok(text) => ([(header::CONTENT_TYPE, metrics::MEDIA_TYPE)], text).into_response(),
        Err(error) => problem_response(&Problem::new(Code::Internal, error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use dujiang_pki::Connector;
    use dujiang_pki::testing::TestCa;
    use dujiang_types::error::PROBLEM_MEDIA_TYPE;
    use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio_rustls::client::TlsStream;

    use super::*;
    use crate::fixtures::shared;

    const TIMEOUT: Duration = Duration::from_secs(30);
    const CONNECTIONS: usize = 8;
    const BODY: &str = r#"{"unit":"unit-1","epoch":1,"dc":"chengdu-2","ttl_ms":2500}"#;

    /// An agent without replicas, with short timeouts and two connection slots.
    async fn server() -> TestServer {
        let ca = TestCa::default();
        let shared = shared(&ca, "chengdu-1", Path::new(""), vec![]);
        let acceptor = Acceptor::new(&shared.options.identity, AllowedPeers::any()).unwrap();
        let router = router(App {
            shared,
            resources: watch::channel(ResourceCache::default()).1,
        });
        let limits = Limits {
            connections: CONNECTIONS,
            header_timeout: Duration::from_millis(200),
            max_age: Some(Duration::from_secs(1)),
            ..LIMITS
        };

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(
            Server::new(router, limits).serve(TlsListener::mutual(listener, acceptor), pending()),
        );
        TestServer { address, ca }
    }

    struct TestServer {
        address: SocketAddr,
        ca: TestCa,
    }

    impl TestServer {
        async fn connect(&self, path: &str) -> TlsStream<TcpStream> {
            let to_agents = AllowedPeers::roles(&[Role::Agent]);
            let connector = Connector::new(&self.ca.identity(path), to_agents).unwrap();
            let stream = TcpStream::connect(self.address).await.unwrap();
            connector.connect(self.address.ip(), stream).await.unwrap()
        }

        async fn send_as(&self, path: &str, text: &str) -> TlsStream<TcpStream> {
            let mut stream = self.connect(path).await;
            stream.write_all(text.as_bytes()).await.unwrap();
            stream.flush().await.unwrap();
            stream
        }
    }

    async fn send(server: &TestServer, text: &str) -> TlsStream<TcpStream> {
        server.send_as("dc/chengdu-2/agent", text).await
    }

    #[tokio::test]
    async fn promise_requires_the_requesting_agent() {
        let server = server().await;
        for path in [
            "dc/chengdu-2/gateway",
            "operator/zhang",
            "control",
            "dc/chengdu-3/agent",
        ] {
            assert_problem(
                &read_all(
                    server
                        .send_as(path, &promise_request(BODY, BODY.len()))
                        .await,
                )
                .await,
                Code::Forbidden,
            );
        }

        let metrics = "GET /metrics HTTP/1.1\r\nhost: x\r\n\r\n";
        assert!(
            read_all(server.send_as("operator/zhang", metrics).await)
                .await
                .starts_with("HTTP/1.1 200 ")
        );

        // The handshake fails without a certificate of this platform.
        let mut plain = TcpStream::connect(server.address).await.unwrap();
        plain
            .write_all(promise_request(BODY, BODY.len()).as_bytes())
            .await
            .unwrap();
        assert!(!read_all(plain).await.contains("HTTP"));

        let foreign = TestServer {
            ca: TestCa::default(),
            ..server
        };
        let connector = Connector::new(
            &foreign.ca.identity("dc/chengdu-2/agent"),
            AllowedPeers::any(),
        );
        let stream = TcpStream::connect(foreign.address).await.unwrap();
        assert!(
            connector
                .unwrap()
                .connect(foreign.address.ip(), stream)
                .await
                .is_err()
        );
    }

    /// Reads until the server closes the connection.
    async fn read_all(mut stream: impl AsyncRead + Unpin) -> String {
        let mut bytes = Vec::new();
        let result = timeout(TIMEOUT, stream.read_to_end(&mut bytes)).await;
        // A connection reset is acceptable.
        drop(result.expect("the server neither responded nor closed"));
        String::from_utf8_lossy(&bytes).into_owned()
    }

    fn promise_request(body: &str, length: usize) -> String {
        let head = "POST /v1/promises HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\n";
        format!("{head}content-length: {length}\r\n\r\n{body}")
    }

    #[track_caller]
    fn assert_problem(text: &str, code: Code) {
        let status = code.status();
        assert!(text.starts_with(&format!("HTTP/1.1 {status} ")), "{text}");
        assert!(
            text.contains(PROBLEM_MEDIA_TYPE) && text.contains(code.as_str()),
            "{text}"
        );
    }

    #[tokio::test]
    async fn rejects_invalid_requests() {
        let at = server().await;
        for invalid in [
            "",
            "{",
            "[]",
            r#"{"unit":"unit-1"}"#,
            r#"{"unit":"UNIT 1","epoch":-1}"#,
        ] {
            assert_problem(
                &read_all(send(&at, &promise_request(invalid, invalid.len())).await).await,
                Code::RequestInvalid,
            );
        }

        let large = " ".repeat(BODY_BYTES_MAX + 1);
        assert_problem(
            &read_all(send(&at, &promise_request(&large, large.len())).await).await,
            Code::RequestTooLarge,
        );
        assert_problem(
            &read_all(send(&at, &promise_request(BODY, BODY.len())).await).await,
            Code::NotFound,
        );
    }

    #[tokio::test]
    async fn times_out_incomplete_requests() {
        let at = server().await;
        assert_eq!(read_all(send(&at, "").await).await, "");
        assert_eq!(
            read_all(send(&at, "POST /v1/promises HTTP/1.1\r\nhost:").await).await,
            ""
        );

        let late = read_all(send(&at, &promise_request(&BODY[1..], BODY.len())).await).await;
        assert_problem(&late, Code::RequestIncomplete);
        assert!(late.contains("too long"), "{late}");
    }

    #[tokio::test]
    async fn disconnects_client_that_never_reads() {
        let mut stream = server().await.connect("dc/chengdu-2/agent").await;
        let requests = "GET /metrics HTTP/1.1\r\nhost: x\r\n\r\n".repeat(100);
        let writing = async { while stream.write_all(requests.as_bytes()).await.is_ok() {} };
        timeout(TIMEOUT, writing)
            .await
            .expect("the server kept the connection open");
    }

    #[tokio::test]
    async fn stalled_clients_do_not_block_promises() {
        let at = server().await;
        let mut stalled = Vec::new();
        for _ in 0..5 * CONNECTIONS {
            stalled.push(send(&at, "POST").await);
        }

        assert_problem(
            &read_all(send(&at, &promise_request(BODY, BODY.len())).await).await,
            Code::NotFound,
        );
    }
}
