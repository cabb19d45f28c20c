//! Calls between two real sidecars, directly and through the gateway. The test itself acts as their programs.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use axum::body::Body;
use dujiang_api::application::route::RouteLimits;
use dujiang_api::application::workload::Connector;
use dujiang_pki::{AllowedPeers, Role, http_client, plain_http_client};
use dujiang_routing::policy::HEADER_STRICT_PATH;
use dujiang_routing::table::{ApplicationRoute, Grant};
use dujiang_routing::{Mode, RoutingTable};
use dujiang_service::ports::free_port;
use dujiang_types::{AppId, Epoch, Revision};
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Barrier;
use tokio::task::{LocalSet, spawn_local};

use crate::support::sidecar::start_sidecar;
use crate::support::{Fixture, TIMEOUT, authority, shop, sidecar_table, unit, wait_until};

/// A gRPC message of five bytes, with its prefix.
const MESSAGE: &str = "\0\0\0\0\x05order";

/// `front` may call `shop`.
fn table(version: u64, instance: SocketAddr) -> RoutingTable {
    let mut table = sidecar_table(version, &[instance]);
    shop(&mut table).grants = vec![Grant {
        caller: "front".to_owned(),
        prefixes: vec!["/".to_owned()],
        ..Grant::default()
    }];

    for name in ["front", "intruder"] {
        let route = ApplicationRoute {
            connector: Connector::Sidecar,
            ..ApplicationRoute::default()
        };
        table.applications.insert(AppId::new(name).unwrap(), route);
    }
    table
}

/// Responds with each request's headers and body. `/slow` first meets the test twice at `gate`. `/upload` meets it
/// before and after it reads the body, and never responds. `/links/COUNT/BYTES` adds `Link` fields of that size.
/// `/trailers/STATUS` ends with that gRPC status.
async fn echo(stream: TcpStream, gate: Arc<Barrier>) -> hyper::Result<()> {
    let service = service_fn(move |request: Request<Incoming>| {
        let gate = gate.clone();
        async move {
            let (head, body) = request.into_parts();
            if head.uri.path() == "/slow" {
                gate.wait().await;
                gate.wait().await;
            }

            if head.uri.path() == "/upload" {
                // A reset of the stream drops this future.
                tokio::spawn(async move {
                    gate.wait().await;
                    drop(body.collect().await);
                    gate.wait().await;
                });
                return std::future::pending().await;
            }

            if let Some(status) = head.uri.path().strip_prefix("/trailers/") {
                let mut trailers = HeaderMap::new();
                trailers.insert("grpc-status", status.parse().unwrap());
                let body = Body::from("reply").with_trailers(async { Some(Ok(trailers)) });
                return Ok(Response::new(Body::new(body)));
            }

            let mut response = Response::new(Body::new(body));
            *response.headers_mut() = head.headers;
            let links = head.uri.path().strip_prefix("/links/");
            if let Some((count, bytes)) = links.and_then(|sizes| sizes.split_once('/')) {
                let value = HeaderValue::try_from("a".repeat(bytes.parse().unwrap())).unwrap();
                for _ in 0..count.parse::<usize>().unwrap() {
                    response.headers_mut().append("link", value.clone());
                }
            }
            Ok::<_, !>(response)
        }
    });

    let mut start = [0; 3];
    if stream.peek(&mut start).await.is_ok() && start == *b"PRI" {
        http2::Builder::new(TokioExecutor::new())
            .serve_connection(TokioIo::new(stream), service)
            .await
    } else {
        http1::Builder::new()
            .serve_connection(TokioIo::new(stream), service)
            .await
    }
}

/// Only a gateway starts a trace.
fn is_direct(echoed: &HeaderMap) -> bool {
    echoed.contains_key("dujiang-caller") && !echoed.contains_key("traceparent")
}

struct Services {
    fixture: Fixture,
    instance: SocketAddr,
    gate: Arc<Barrier>,
    client: reqwest::Client,
    url: String,
    address: String,
    authority: String,
}

impl Services {
    async fn start(dir: &Path) -> Self {
        let instance = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let fixture = Fixture::start(table(1, instance)).await;
        let port = start_sidecar(&fixture, "shop", Some(instance), dir)
            .await
            .program_port;
        let program = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
            .await
            .unwrap();
        let gate = Arc::new(Barrier::new(2));
        let shared = gate.clone();
        spawn_local(async move {
            while let Ok((stream, _)) = program.accept().await {
                spawn_local(echo(stream, shared.clone()));
            }
        });

        start_sidecar(&fixture, "front", None, dir).await;
        let file = dir.join("front/variables");
        wait_until("the program has started", || file.exists()).await;
        let text = std::fs::read_to_string(file).unwrap();
        let mut variables = text.lines().map(str::to_owned);

        Self {
            fixture,
            instance,
            gate,
            client: plain_http_client()
                .http1_max_headers(1_000)
                .build()
                .unwrap(),
            url: variables.next().unwrap(),
            address: variables.next().unwrap(),
            authority: variables.next().unwrap(),
        }
    }

    async fn post(&self, path: &str) -> reqwest::Response {
        let request = self
            .client
            .post(format!("{}{path}", self.url))
            .body("order");
        request.send().await.unwrap()
    }

    /// Opens a stream that never ends.
    async fn open_stream(
        &self,
        path: &str,
        extra_header: &str,
    ) -> hyper::Result<Response<Incoming>> {
        let stream = TokioIo::new(TcpStream::connect(&self.address).await.unwrap());
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), stream)
                .await
                .unwrap();
        spawn_local(connection);

        let messages = stream::iter([Ok::<_, !>(MESSAGE)]).chain(stream::pending());
        let request = Request::post(format!("http://{}{path}", self.authority))
            .header("content-type", "application/grpc")
            .header(extra_header, "1")
            .body(Body::from_stream(messages));
        sender.send_request(request.unwrap()).await
    }

    /// Checks the first message of a stream. The response has the headers that the callee has seen.
    async fn grpc(&self, extra_header: &str) -> Response<Incoming> {
        let mut response = self
            .open_stream("/shop.Orders/Add", extra_header)
            .await
            .unwrap();
        let first = response.body_mut().frame().await.unwrap().unwrap();
        assert_eq!(first.into_data().unwrap(), MESSAGE);
        assert_eq!(response.headers()["dujiang-caller"], "front");

        response
    }

    /// Bypasses the caller's sidecar, and claims to be `front`.
    async fn forge(&self, application: &str, address: SocketAddr) -> reqwest::Response {
        let identity = authority().identity(&format!("dc/a/application/{application}"));
        let servers = AllowedPeers::roles(&[Role::Application, Role::Gateway]);
        let client = http_client(&identity, servers).unwrap().build().unwrap();

        let request = client
            .get(format!("https://{address}/"))
            .header("dujiang-service", "shop")
            .header("dujiang-caller", "front")
            .header("dujiang-direct", "")
            .header("dujiang-epoch", "9")
            .header("x-original-url", "/admin");
        request.send().await.unwrap()
    }

    async fn check_authorization(&self) {
        assert_eq!(self.forge("intruder", self.instance).await.status(), 503);

        let mesh = self.fixture.gateway().addresses().mesh;
        for (application, address) in [("front", self.instance), ("shop", mesh)] {
            let response = self.forge(application, address).await;
            assert_eq!(response.headers()["dujiang-caller"], application);
            assert_eq!(response.headers()["dujiang-epoch"], "1");
            assert_eq!(
                response.headers().contains_key("x-original-url"),
                application == "shop"
            );
        }
    }

    /// Asks `shop` for its Dubbo interfaces, as the sidecar of `application` does.
    async fn look_up(&self, application: &str) -> reqwest::Response {
        let identity = authority().identity(&format!("dc/a/application/{application}"));
        let client = http_client(&identity, AllowedPeers::any())
            .unwrap()
            .build()
            .unwrap();
        let mesh = self.fixture.gateway().addresses().mesh;

        let request = client
            .get(format!("https://{mesh}/.dujiang/providers"))
            .header("dujiang-service", "shop")
            .header("dujiang-protocol", "lookup");
        request.send().await.unwrap()
    }

    async fn wait_for_in_flight(&self, count: u64) {
        wait_until("the gateway reports the calls in flight", || {
            self.fixture.control.reports().last().is_some_and(|report| {
                report.table == Revision(2) && report.in_flight.get(&unit("unit-1")) == Some(&count)
            })
        })
        .await;
    }

    async fn check_cutover(&self) {
        let (drained, ()) = tokio::join!(self.post("/slow"), async {
            self.gate.wait().await;
            let mut moving = table(2, self.instance);
            moving.units[0].mode = Mode::Hold;
            self.fixture.publish(moving).await;
            self.wait_for_in_flight(1).await;

            let url = format!("https://{}/drain?unit=unit-1&version=2", self.instance);
            let gateway = http_client(&self.fixture.options.identity, AllowedPeers::any());
            let busy = gateway.unwrap().build().unwrap().get(url).send().await;
            assert_eq!(busy.unwrap().status(), 202);
            self.gate.wait().await;
        });
        assert!(is_direct(drained.headers()));
        self.wait_for_in_flight(0).await;
        assert_eq!(self.forge("front", self.instance).await.status(), 503);

        // A consumer must be able to start while its provider's unit is held.
        assert_eq!(self.look_up("front").await.text().await.unwrap(), "[]");
        assert_eq!(self.look_up("intruder").await.status(), 403);

        let (held, ()) = tokio::join!(self.post("/"), async {
            let is_held = || {
                self.fixture
                    .control
                    .reports()
                    .last()
                    .is_some_and(|report| !report.held.is_empty())
            };
            wait_until("the gateway holds the call", is_held).await;

            let mut moved = table(3, self.instance);
            moved.units[0].epoch = Epoch(2);
            self.fixture.publish(moved).await;
        });
        assert_eq!(held.headers()["dujiang-epoch"], "2");
        assert_eq!(held.text().await.unwrap(), "order");
    }
}

#[tokio::test]
async fn response_with_many_header_fields_passes_or_names_the_limit() {
    let dir = tempfile::tempdir().unwrap();
    let scenario = Box::pin(async {
        let services = Services::start(dir.path()).await;
        while !is_direct(services.post("/").await.headers()) {}

        // A write with an idempotency key passes the gateway.
        let post = |path: &str, header: &str| {
            let request = services.client.post(format!("{}{path}", services.url));
            request.header(header, "1").send()
        };
        for header in ["x-other", "idempotency-key"] {
            let response = post("/links/380/8", header).await.unwrap();
            assert_eq!(response.status(), 200);
            assert_eq!(response.headers().get_all("link").iter().count(), 380);
            assert_eq!(is_direct(response.headers()), header == "x-other");
        }

        for (path, header, limit) in [
            ("/links/401/8", "x-other", "400 header fields"),
            ("/links/401/8", "idempotency-key", "400 header fields"),
            ("/links/70/1000", "idempotency-key", "64 KiB"),
        ] {
            let response = post(path, header).await.unwrap();
            assert_eq!(response.status(), 502, "{path} {header}");
            let problem: dujiang_types::Problem = response.json().await.unwrap();
            assert_eq!(problem.code, "response.too_large");
            assert!(problem.detail.contains(limit), "{}", problem.detail);
        }
    });

    let bounded = tokio::time::timeout(3 * TIMEOUT, scenario);
    LocalSet::new().run_until(bounded).await.unwrap();
}

#[tokio::test]
async fn direct_calls_keep_the_rules_of_the_gateway() {
    let dir = tempfile::tempdir().unwrap();
    let scenario = Box::pin(async {
        let services = Services::start(dir.path()).await;
        let mut calls = 1.0;
        while !is_direct(services.post("/").await.headers()) {
            calls += 1.0;
        }
        services
            .fixture
            .metric_reaches("dujiang_gateway_calls_total", calls)
            .await;

        let mut direct = services.grpc("x-other").await;
        while !is_direct(direct.headers()) {
            direct = services.grpc("x-other").await;
        }
        let indirect = services.grpc("idempotency-key").await;
        assert!(!is_direct(indirect.headers()));

        // HTTP/2 has the same limit for headers as HTTP/1.1.
        let oversized = services
            .open_stream("/shop.Orders/Add", &"x".repeat(20_000))
            .await;
        assert!(!oversized.is_ok_and(|response| response.status() != 431));

        services.check_authorization().await;
        while !is_direct(services.post("/").await.headers()) {}
        services.check_cutover().await;

        let mut revoked = table(4, services.instance);
        shop(&mut revoked).grants.clear();
        let (unanswered, ()) =
            tokio::join!(services.open_stream("/upload", "idempotency-key"), async {
                services.gate.wait().await;
                services.fixture.publish(revoked).await;
                services.gate.wait().await;
            });
        assert!(!unanswered.is_ok_and(|response| response.status() == 200));
        for open in [direct, indirect] {
            assert!(open.into_body().collect().await.is_err());
        }
        while services.post("/").await.status() != 403 {}
        while services.forge("front", services.instance).await.status() != 503 {}
    });

    let bounded = tokio::time::timeout(3 * TIMEOUT, scenario);
    LocalSet::new().run_until(bounded).await.unwrap();
}

#[tokio::test]
async fn policy_takes_over_direct_calls_and_reads_grpc_trailers() {
    let dir = tempfile::tempdir().unwrap();
    let scenario = Box::pin(async {
        let services = Services::start(dir.path()).await;
        while !is_direct(services.post("/").await.headers()) {}

        let mut governed = table(2, services.instance);
        let breaker = json!({"minimum_requests": 2, "open_s": 3_600});
        let policies = json!({
            "breaker": {"application": "shop", "caller": "front", "prefix": "/trailers", "circuit_breaker": breaker},
            "streams": {"application": "shop", "prefix": "/shop.Orders", "concurrent_requests": 1},
            "timeout": {"application": "shop", "prefix": "/slow", "timeout_ms": 20},
        });
        shop(&mut governed).policies = serde_json::from_value(policies).unwrap();
        services.fixture.publish(governed).await;
        while services.forge("front", services.instance).await.status() != 503 {}

        // A path that matches no prefix must be checked too, because a Dubbo frame could name another path.
        let echoed = services.post("/").await;
        assert!(echoed.headers().contains_key(HEADER_STRICT_PATH));

        // NOT_FOUND (5) is no failure, and INTERNAL (13) is one. The breaker opens at the last call.
        for status in ["5", "5", "13", "13"] {
            let response = services
                .open_stream(&format!("/trailers/{status}"), "x-other")
                .await;
            let body = response.unwrap().into_body().collect().await.unwrap();
            assert_eq!(body.trailers().unwrap()["grpc-status"], status);
        }

        let _open_stream = services.grpc("x-other").await;
        for (path, status, code) in [
            ("/trailers/0", "14", "policy.circuit_open"),
            ("/shop.Orders/Add", "8", "policy.concurrency_limited"),
            ("/slow", "4", "policy.timeout"),
        ] {
            let response = services.open_stream(path, "x-other").await.unwrap();
            assert_eq!(response.status(), 200);
            assert_eq!(response.headers()["grpc-status"], status);
            assert!(
                response.headers()["grpc-message"]
                    .to_str()
                    .unwrap()
                    .starts_with(code)
            );
            assert!(hyper::body::Body::is_end_stream(response.body()));
        }
    });

    let bounded = tokio::time::timeout(3 * TIMEOUT, scenario);
    LocalSet::new().run_until(bounded).await.unwrap();
}

#[tokio::test]
async fn oversized_grpc_message_ends_a_call_on_either_path() {
    let dir = tempfile::tempdir().unwrap();
    let scenario = Box::pin(async {
        let services = Services::start(dir.path()).await;
        let mut limited = table(2, services.instance);
        for rule in &mut shop(&mut limited).routes {
            rule.limits = Some(RouteLimits {
                body_bytes: Some(4),
                ..RouteLimits::default()
            });
        }
        services.fixture.publish(limited).await;

        // The callee's sidecar has the new limit once it leaves a body of five bytes to the gateway.
        while services.post("/").await.status() != 413 {}
        let get = || services.client.get(&services.url).send();
        while !is_direct(get().await.unwrap().headers()) {}

        // A call with the second header passes the gateway.
        for extra_header in ["x-other", "idempotency-key"] {
            let response = services.open_stream("/shop.Orders/Add", extra_header).await;
            let (head, body) = response.unwrap().into_parts();
            let trailers = body.collect().await.unwrap().trailers().cloned();
            let status = trailers.unwrap_or(head.headers);
            assert_eq!(status["grpc-status"], "8", "{extra_header}");
            assert!(
                status["grpc-message"]
                    .to_str()
                    .unwrap()
                    .contains("larger than 4 bytes")
            );
        }
    });

    let bounded = tokio::time::timeout(3 * TIMEOUT, scenario);
    LocalSet::new().run_until(bounded).await.unwrap();
}

#[tokio::test]
async fn callee_learns_the_client_only_from_a_caller_in_its_environment() {
    const OUTSIDER: &str = "front--abcdefghijkl";

    let dir = tempfile::tempdir().unwrap();
    let scenario = Box::pin(async {
        let services = Services::start(dir.path()).await;
        let mut wider = table(2, services.instance);
        let grant = Grant {
            caller: OUTSIDER.to_owned(),
            ..shop(&mut wider).grants[0].clone()
        };
        shop(&mut wider).grants.push(grant);
        let front = wider.applications[&AppId::new("front").unwrap()].clone();
        wider
            .applications
            .insert(AppId::new(OUTSIDER).unwrap(), front);
        services.fixture.publish(wider).await;

        // A write with an idempotency key passes the gateway.
        for (header, is_meant_direct) in [("x-other", true), ("idempotency-key", false)] {
            for (sent, expected) in [
                ("198.51.100.9", "198.51.100.9"),
                ("2001:db8::9, 127.0.0.1", "2001:db8::9"),
                ("unknown", "127.0.0.1"),
            ] {
                let seen = loop {
                    let request = services.client.post(&services.url).header(header, "1");
                    let response = request
                        .header("x-forwarded-for", sent)
                        .send()
                        .await
                        .unwrap();
                    if is_direct(response.headers()) == is_meant_direct {
                        break response;
                    }
                };
                assert_eq!(seen.headers()["x-forwarded-for"], expected, "{header}");
            }
        }

        let identity = authority().identity(&format!("dc/a/application/{OUTSIDER}"));
        let client = http_client(&identity, AllowedPeers::any())
            .unwrap()
            .build()
            .unwrap();
        for address in [
            services.instance,
            services.fixture.gateway().addresses().mesh,
        ] {
            let seen = loop {
                let request = client
                    .get(format!("https://{address}/"))
                    .header("dujiang-service", "shop")
                    .header("dujiang-caller", OUTSIDER)
                    .header("dujiang-direct", "")
                    .header("x-forwarded-for", "198.51.100.9");
                // The callee's sidecar refuses the caller until it has the new table.
                match request.send().await {
                    Ok(response) if response.status() == 200 => break response,
                    _ => {}
                }
            };
            assert_eq!(seen.headers()["x-forwarded-for"], "127.0.0.1", "{address}");
        }
    });

    let bounded = tokio::time::timeout(3 * TIMEOUT, scenario);
    LocalSet::new().run_until(bounded).await.unwrap();
}
