//! Requests that share one connection to an instance.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use dujiang_ingress::multiplex::{self, Upgrader};
use dujiang_pki::{Acceptor, AllowedPeers, Peer, Role, TlsListener};
use dujiang_service::http::{Limits, Server};
use dujiang_types::Code;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use http::StatusCode;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinHandle;

use crate::support::{
    Fixture, RawClient, RawResponse, TIMEOUT, authority, get, post, table, wait_until,
};

const MULTIPLEXED: &str = "dujiang_gateway_upstream_requests_multiplexed_total";
const LARGE_BYTES: usize = 1_000_003;

struct Application {
    upgrader: Upgrader,
    gate: Semaphore,
    /// Each request that waits at the gate holds a reference.
    waiting: Arc<()>,
    /// The number of blocks that `/endless` has produced.
    blocks: AtomicUsize,
}

impl Application {
    fn waiting(&self) -> usize {
        Arc::strong_count(&self.waiting) - 1
    }
}

/// Serves the paths of the tests. The response header `x-shared` marks a request that came in a frame. Only such a
/// request waits at the gate.
async fn respond(State(application): State<Arc<Application>>, mut request: Request) -> Response {
    if let Some(response) = application.upgrader.accept(&mut request) {
        return response;
    }

    let (head, body) = request.into_parts();
    let is_shared = head.extensions.get::<Peer>().is_none();
    let body = match head.uri.path() {
        "/large" => Body::from(large()),
        "/empty" => return StatusCode::NO_CONTENT.into_response(),
        "/panic" => panic!("a fault of the application"),
        "/stream" => Body::from_stream(stream::iter([large(), large()].map(io::Result::Ok))),
        "/truncated" => {
            Body::from_stream(stream::iter([Ok(large()), Err(io::Error::other("cut"))]))
        }
        "/endless" => Body::from_stream(stream::repeat(Bytes::from(large())).map(move |block| {
            application.blocks.fetch_add(1, Ordering::Relaxed);
            io::Result::Ok(block)
        })),
        path => {
            if path == "/slow" && is_shared {
                let _waiting = application.waiting.clone();
                application.gate.acquire().await.unwrap().forget();
            }
            Body::from(axum::body::to_bytes(body, usize::MAX).await.unwrap())
        }
    };

    let mut response = Response::new(body);
    for name in ["idempotency-key", "authorization", "dujiang-epoch"] {
        if let Some(value) = head.headers.get(name) {
            response.headers_mut().insert(name, value.clone());
        }
    }
    if is_shared {
        response.headers_mut().insert("x-shared", 1.into());
    }
    response
}

fn large() -> Vec<u8> {
    (0..251).cycle().take(LARGE_BYTES).collect()
}

struct Shop {
    fixture: Fixture,
    application: Arc<Application>,
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<()>,
}

impl Shop {
    /// Returns when the gateway's only thread has its multiplexed connection.
    async fn start() -> Self {
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = tcp.local_addr().unwrap();
        let identity = authority().identity("dc/a/application/shop");
        let acceptor = Acceptor::new(&identity, AllowedPeers::roles(&[Role::Gateway])).unwrap();

        let (frames, upgrader) = multiplex::Server::new();
        let application = Arc::new(Application {
            upgrader,
            gate: Semaphore::new(0),
            waiting: Arc::default(),
            blocks: AtomicUsize::new(0),
        });
        let router: Router = Router::new()
            .fallback(respond)
            .with_state(application.clone());

        // Only the multiplexed connections stop, so that the gateway does not take the instance for down.
        let (stop, stopped) = oneshot::channel();
        let http = Server::new(router.clone(), Limits::DEFAULT);
        tokio::spawn(http.serve(TlsListener::mutual(tcp, acceptor), std::future::pending()));
        let task = tokio::spawn(frames.serve(router, 10 * TIMEOUT, stopped.map(drop)));

        let fixture = Fixture::start_with(table(1, &[address]), |options| {
            options.threads = 1;
            options.limits.first_byte_max = 10 * TIMEOUT;
        })
        .await;
        let shop = Self {
            fixture,
            application,
            stop: Some(stop),
            task,
        };
        shop.until_shared(true).await;
        shop
    }

    async fn until_shared(&self, is_expected: bool) {
        let deadline = Instant::now() + TIMEOUT;
        while is_shared(&self.request(&get("/", "c1")).await) != is_expected {
            assert!(Instant::now() < deadline);
        }
    }

    async fn send(&self, request: &str) -> RawClient {
        let mut client = RawClient::connect(self.fixture.clients()).await;
        client.send(request).await;
        client
    }

    async fn request(&self, request: &str) -> RawResponse {
        RawClient::connect(self.fixture.clients())
            .await
            .request(request)
            .await
    }

    /// Starts a request in a frame, and returns when the request waits at the gate.
    async fn start_slow(&self, request: &str) -> RawClient {
        let waiting = self.application.waiting();
        loop {
            self.until_shared(true).await;
            let mut client = self.send(request).await;
            let runs = wait_until("the request runs", || self.application.waiting() > waiting);
            tokio::select! {
                () = runs => return client,
                // After a second of silence, the gateway has given the request a connection of its own.
                response = client.response(false) => assert!(!is_shared(&response.unwrap())),
            }
        }
    }
}

fn is_shared(response: &RawResponse) -> bool {
    response.header("x-shared").is_some()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_request_keeps_its_token_key_epoch_and_body() {
    let shop = Shop::start().await;
    let mut clients = Vec::new();
    for number in 0..200 {
        let request = post(
            "/",
            "c1",
            Some(&format!("key-{number}")),
            &"x".repeat(300 * number),
        );
        let request = request.replace("host:", &format!("authorization: Bearer {number}\r\nhost:"));
        clients.push(shop.send(&request).await);
    }

    let mut shared = 0;
    for (number, client) in clients.iter_mut().enumerate() {
        let response = client.response(false).await.unwrap();
        assert_eq!(
            response.header("idempotency-key"),
            Some(&*format!("key-{number}"))
        );
        assert_eq!(
            response.header("authorization"),
            Some(&*format!("Bearer {number}"))
        );
        assert_eq!(response.header("dujiang-epoch"), Some("1"));
        assert_eq!(response.body.len(), 300 * number);
        shared += usize::from(is_shared(&response));
    }
    assert!(shared > 0 && shop.fixture.metric(MULTIPLEXED).await > 0.0);

    let large = shop
        .request(&post("/", "c1", Some("k"), &"x".repeat(100_000)))
        .await;
    assert_eq!((large.body.len(), is_shared(&large)), (100_000, false));
}

#[tokio::test(flavor = "multi_thread")]
async fn carries_responses_of_any_size_and_shows_a_truncation() {
    let shop = Shop::start().await;
    let response = shop.request(&get("/large", "c1")).await;
    assert!(is_shared(&response) && response.body == large());
    let response = shop.request(&get("/stream", "c1")).await;
    assert!(is_shared(&response) && response.body == [large(), large()].concat());

    let response = shop
        .request(&get("/large", "c1").replace("GET", "HEAD"))
        .await;
    assert_eq!(
        response.header("content-length"),
        Some(&*LARGE_BYTES.to_string())
    );
    assert_eq!(shop.request(&get("/empty", "c1")).await.status, 204);

    let mut client = shop.send(&get("/truncated", "c1")).await;
    assert_eq!(client.response(false).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_handler_a_slow_client_and_a_panic_delay_no_other_request() {
    let shop = Shop::start().await;
    let mut stalled = shop.send(&get("/endless", "c1")).await;
    assert!(is_shared(&stalled.response(true).await.unwrap()));
    let mut slow = shop.start_slow(&post("/slow", "c1", None, "order")).await;

    let response = shop.request(&post("/panic", "c1", None, "")).await;
    assert_eq!(response.code(), Some(Code::OutcomeUnknown));
    for _ in 0..20 {
        shop.until_shared(true).await;
    }
    assert_eq!(
        shop.request(&get("/large", "c1")).await.body.len(),
        LARGE_BYTES
    );
    // The stalled client's socket holds a few megabytes.
    assert!(shop.application.blocks.load(Ordering::Relaxed) < 20);

    shop.application.gate.add_permits(1);
    assert_eq!(slow.response(false).await.unwrap().text(), "order");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_leaves_cancels_its_request() {
    let shop = Shop::start().await;
    drop(shop.start_slow(&get("/slow", "c1")).await);
    wait_until("the handler is dropped", || shop.application.waiting() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_broken_connection_only_a_write_with_a_key_is_repeated() {
    let shop = Shop::start().await;
    let mut without_key = shop.start_slow(&post("/slow", "c1", None, "a")).await;
    let mut with_key = shop.start_slow(&post("/slow", "c1", Some("k"), "b")).await;

    shop.task.abort();
    let response = without_key.response(false).await.unwrap();
    assert_eq!(response.code(), Some(Code::OutcomeUnknown));

    let response = with_key.response(false).await.unwrap();
    assert_eq!((response.text(), is_shared(&response)), ("b", false));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_instance_finishes_its_calls_and_loses_no_request() {
    let mut shop = Shop::start().await;
    let mut slow = shop.start_slow(&post("/slow", "c1", None, "order")).await;

    let mut writes = Vec::new();
    for number in 0..12 {
        writes.push(shop.send(&post("/", "c1", None, "x")).await);
        if number == 6 {
            shop.stop.take().unwrap().send(()).unwrap();
        }
    }
    for write in &mut writes {
        let response = write.response(false).await.unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
    }

    shop.until_shared(false).await;
    assert!(!shop.task.is_finished());
    shop.application.gate.add_permits(1);
    assert_eq!(slow.response(false).await.unwrap().text(), "order");
    shop.task.await.unwrap();
}
