//! Proxying of telemetry queries to a reachable collector.

use std::net::SocketAddr;

use axum::http::{Method, Request, Response};
use dujiang_access::api::AccessTokenResponse;
use dujiang_control_core::shares::Activity;
use dujiang_harness::browser::signed_in;
use dujiang_harness::server::{TestServer, host, problem};
use dujiang_harness::tenants::{id, make_cloud, send};
use dujiang_pki::{Acceptor, AllowedPeers, Identity};
use dujiang_types::Code;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::apiserver::deletion::{WEB, web};

/// Media type of queries that are too long for a URL.
const FORM: &str = "application/x-www-form-urlencoded";

/// A fake collector that echoes the request, or hangs. The collector of `fragile` fails at some queries.
async fn collector(server: &TestServer, dc: &str, address: SocketAddr, hangs: bool) {
    let name = server.ca.name(&format!("dc/{dc}/telemetry"));
    let identity = server.ca.ca().issue(&name, &[address.ip()]).unwrap();
    let acceptor = Acceptor::new(
        &Identity::from_bundle(&identity).unwrap(),
        AllowedPeers::any(),
    )
    .unwrap();
    let listener = TcpListener::bind(address).await.unwrap();
    let is_fragile = dc == "fragile";
    let echo = move |request: Request<Incoming>| async move {
        if hangs {
            std::future::pending::<()>().await;
        }

        // These queries make Prometheus time out, and the collector fail.
        match request.uri().query() {
            Some("query=slow") if is_fragile => {
                let timed_out = Response::builder()
                    .status(503)
                    .header("content-type", "application/json");
                return Ok(timed_out.body(String::new()).unwrap());
            }
            Some("query=fatal") if is_fragile => {
                return Err(std::io::Error::other("out of memory"));
            }
            Some(query @ ("query=starting" | "query=all_starting")) => {
                let mut response = Response::builder();
                if is_fragile || query == "query=all_starting" {
                    response = response.header(dujiang_api::telemetry::INCOMPLETE_HEADER, "1");
                }
                if is_fragile {
                    response = response.header("warning", "299 - \"just started\"");
                }
                return Ok(response
                    .body(json!({"is_fragile": is_fragile}).to_string())
                    .unwrap());
            }
            _ => {}
        }

        if request.uri().path() == "/api/v2/alerts" {
            let alerts = [
                json!({"unit": id("emei/web/dev/web")}),
                json!({"unit": id("emeishan/web/dev/web")}),
                json!({"unit": id("emei/web/dev/web"), "dujiang_owner": "other"}),
                json!({"dc": "a"}),
            ]
            .map(|labels| json!({"labels": labels}));
            return Ok(Response::new(json!(alerts).to_string()));
        }

        let requested = format!("{} {}", request.method(), request.uri());
        let form = request
            .headers()
            .get("content-type")
            .is_some_and(|kind| kind == FORM);
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let echoed =
            json!({"request": requested, "is_form": form, "body": String::from_utf8_lossy(&body)});

        Ok(Response::new(echoed.to_string()))
    };

    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let Ok((stream, _)) = acceptor.accept(stream).await else {
                continue;
            };
            tokio::spawn(
                http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(echo)),
            );
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
#[ignore = "extended: starts a control plane"]
async fn proxies_authorized_queries() {
    let mut server = TestServer::start().await;
    // Addresses unique to this process.
    let pid = std::process::id();
    let network = |index: u32| format!("127.{}.{}", 60 + pid / 128 % 32, pid % 128 * 2 + index);
    for (dc, index) in [("a", 0), ("b", 1)] {
        let spec = json!({"region": "r", "network": format!("{}.0/24", network(index)), "gateway": {"port": 8080, "threads": 1}});
        server
            .put(&format!("/v1/datacenters/{dc}"), &json!({"spec": spec}))
            .await;
        server
            .put(
                &format!("/v1/hosts/{dc}"),
                &host(dc, &format!("{}.1", network(index)), false),
            )
            .await;
    }

    server.wait_for_cache().await;

    let unavailable = server
        .request(Method::GET, "/api/v1/labels")
        .send()
        .await
        .unwrap();
    assert_eq!(problem(unavailable).await.code, Code::MetricsUnavailable);

    collector(
        &server,
        "b",
        format!("{}.1:7300", network(1)).parse().unwrap(),
        false,
    )
    .await;

    let response = server.get("/api/v1/query?query=up%7Bdc%3D%22a%22%7D").await;
    assert_eq!(
        response["request"],
        "GET /api/v1/query?query=up%7Bdc%3D%22a%22%7D"
    );

    // Sessions work too, and a silence is attributed to the caller.
    let console = server.open_console().await;
    let operator = signed_in(&server, console, "li", &["operator"]).await;
    let silence = |label: &str, is_regex: bool, days: i64| {
        let ends = Timestamp::now() + SignedDuration::from_hours(24 * days);
        let matcher = json!({"name": label, "value": "DiskAlmostFull", "isRegex": is_regex});
        json!({"matchers": [matcher], "startsAt": "2026-01-01T00:00:00Z", "endsAt": ends, "comment": "known",
            "createdBy": "mallory"})
    };

    let send = async |silence: &Value| {
        operator
            .request(Method::POST, "/api/v2/silences")
            .json(silence)
            .send()
            .await
            .unwrap()
    };
    let week = silence("alertname", false, 7);
    let created: Value = send(&week).await.json().await.unwrap();
    let sent: Value = serde_json::from_str(created["body"].as_str().unwrap()).unwrap();
    assert_eq!(
        (&sent["createdBy"], &sent["matchers"]),
        (&json!("li"), &week["matchers"])
    );

    for all in [
        silence("alertname", false, 8),
        silence("alertname", true, 1),
        silence("dc", false, 1),
    ] {
        assert_eq!(
            problem(send(&all).await).await.code,
            Code::RequestInvalid,
            "{all}"
        );
    }

    assert_eq!(
        server.get("/api/v2/silences").await["request"],
        "GET /api/v2/silences"
    );

    // A dashboard uses a token and form-encoded queries.
    server
        .put(
            "/v1/users/grafana",
            &json!({"roles": ["auditor"], "service": true}),
        )
        .await;

    let request = server
        .request(Method::POST, "/v1/users/grafana/tokens")
        .json(&json!({"ttl_s": 600}));
    let token: AccessTokenResponse = request.send().await.unwrap().json().await.unwrap();
    for call in [
        "query",
        "query_range",
        "series",
        "labels",
        "query_exemplars",
    ] {
        let path = format!("/api/v1/{call}");
        let requested = operator
            .with_token(&token.secret, Method::POST, &path)
            .header("content-type", FORM);
        let body: Value = requested
            .body("query=up&start=0")
            .send()
            .await
            .unwrap()
            .json()
            .await
            .unwrap();

        assert_eq!(
            body,
            json!({"request": format!("POST {path}"), "is_form": true, "body": "query=up&start=0"})
        );
    }

    for call in [
        "query?query=up",
        "label/dc/values",
        "metadata",
        "rules",
        "status/buildinfo",
    ] {
        let path = format!("/api/v1/{call}");
        let requested = operator
            .with_token(&token.secret, Method::GET, &path)
            .send()
            .await
            .unwrap();
        assert_eq!(
            requested.json::<Value>().await.unwrap()["request"],
            format!("GET {path}")
        );
    }

    // A hung collector fails one request, and is then skipped.
    collector(
        &server,
        "a",
        format!("{}.1:7300", network(0)).parse().unwrap(),
        true,
    )
    .await;
    let first = server.request(Method::GET, "/api/v1/labels").send().await;
    let first = problem(first.unwrap()).await;
    assert_eq!(first.code, Code::EngineFailed);
    assert!(first.detail.contains("did not answer"), "{first}");
    assert_eq!(
        server.get("/api/v1/labels").await["request"],
        "GET /api/v1/labels"
    );

    let member = signed_in(&server, console, "zhang", &["member"]).await;
    assert_eq!(member.get("/api/v1/labels").await, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn restricts_queries_to_the_tenant() {
    let mut server = TestServer::paused().await;
    make_cloud(&server).await;
    let application = server.put(WEB, &web("a.localhost")).await;
    server
        .put(
            "/v1/applications/web?scope=emeishan/web/dev",
            &web("b.localhost"),
        )
        .await;

    // An address unique to this process.
    let pid = std::process::id();
    let network = format!("127.{}.{}", 92 + pid / 256 % 8, pid % 256);
    let mut dc = dujiang_harness::server::data_center(0);
    dc["spec"]["network"] = format!("{network}.0/24").into();
    server.put("/v1/datacenters/d", &dc).await;
    server
        .put("/v1/hosts/d", &host("d", &format!("{network}.1"), true))
        .await;
    collector(
        &server,
        "d",
        format!("{network}.1:7300").parse().unwrap(),
        false,
    )
    .await;
    server.settle().await;

    let console = server.open_console().await;
    let li = signed_in(&server, console, "li", &["member@emei/web"]).await;
    let own = id("emei/web/dev/web");
    let foreign = id("emeishan/web/dev/web");
    let uid = application["metadata"]["uid"].as_str().unwrap();

    for (path, expected) in [
        (format!("/v1/logs?sources={foreign}"), own.as_str()),
        (format!("/v1/logs/tail?%73ources={foreign}"), &own),
        (
            format!("/api/v1/query?query=up&extra_filters={foreign}"),
            uid,
        ),
        (
            "/api/v1/query_range?query=unit:requests:rate2m".to_owned(),
            &own,
        ),
        ("/api/v1/labels".to_owned(), uid),
        ("/api/v1/label/unit/values".to_owned(), uid),
    ] {
        let (status, forwarded) = send(&li, Method::GET, &path, &Value::Null).await;
        assert_eq!(status, 200, "{path}: {forwarded}");
        assert!(
            forwarded.contains(expected)
                && !forwarded.contains(&foreign)
                && !forwarded.contains("shop"),
            "{path}: {forwarded}"
        );
    }

    let environment = "emei/web/dev".parse().unwrap();

    let bomb = "count_over_time(vector(time())[200d:1ms])";
    let path = format!("/api/v1/query?query={bomb}");
    let (status, refusal) = send(&li, Method::GET, &path, &Value::Null).await;
    assert!(status == 400 && refusal.contains("steps"), "{refusal}");
    assert!(
        dujiang_control_core::telemetry_filter::restrict_query(server.app(), &environment, bomb)
            .is_err()
    );

    // The tenant has used up its share, which affects neither another tenant nor an operator.
    let start = || Activity::LogTail.try_start(server.app(), &environment).ok();
    let tails: Vec<_> = std::iter::from_fn(start).collect();
    let query = Activity::TelemetryQuery.start(server.app(), &environment);
    let query = query.await.unwrap();
    let zhao = signed_in(&server, console, "zhao", &["member@emeishan"]).await;
    assert_eq!(li.get("/v1/logs/tail").await, 429);
    for path in ["/v1/logs/tail", "/v1/logs", "/api/v1/query?query=up"] {
        assert_eq!(zhao.get(path).await, 200, "{path}");
    }
    server.get("/api/v1/query?query=up&scope=emei").await;
    drop((tails, query));

    let check = dujiang_control_core::telemetry_filter::restrict_query(
        server.app(),
        &environment,
        "sum(up)",
    )
    .unwrap();
    assert!(check.contains(uid) && !check.contains(&foreign), "{check}");

    let (_, alerts) = send(&li, Method::GET, "/api/v2/alerts", &Value::Null).await;
    assert_eq!(alerts, json!([{"labels": {"unit": own}}]).to_string());

    for path in [
        "/api/v1/rules",
        "/api/v1/alerts",
        "/api/v1/metadata",
        "/api/v1/%71uery?query=up",
        "/v1/logs?scope=emeishan",
        "/metrics",
    ] {
        assert_eq!(li.get(path).await, 403, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_query_is_not_sent_to_another_prometheus() {
    let pid = std::process::id();

    for (index, query) in [(0, "slow"), (2, "fatal")] {
        let server = TestServer::paused().await;
        for (offset, name) in [(0, "fragile"), (1, "sound")] {
            // An address unique to this process.
            let network = format!("127.{}.{}", 104 + index + offset, pid % 256);
            let mut dc = dujiang_harness::server::data_center(0);
            dc["spec"]["network"] = format!("{network}.0/24").into();
            server.put(&format!("/v1/datacenters/{name}"), &dc).await;

            let address = format!("{network}.1");
            let path = format!("/v1/hosts/{name}");
            server.put(&path, &host(name, &address, true)).await;
            let port = format!("{address}:7300").parse().unwrap();
            collector(&server, name, port, false).await;
        }
        server.settle().await;

        // The first collector has just started, so the second one's response is better.
        for starting in ["starting", "all_starting"] {
            let response = server.get(&format!("/api/v1/query?query={starting}")).await;
            assert_eq!(response["is_fragile"], false, "{starting}");
        }

        let path = format!("/api/v1/query?query={query}");
        let response = server.request(Method::GET, &path).send().await.unwrap();
        let failed = problem(response).await;
        assert_eq!(failed.code, Code::EngineFailed, "{query}");
        // Only an answer of the collector can blame the query.
        assert_eq!(
            failed.detail.contains("narrow"),
            query == "slow",
            "{failed}"
        );

        // The next request avoids the collector that has failed.
        server.get(&path).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn asks_only_collectors_on_control_hosts() {
    let server = TestServer::paused().await;
    let pid = std::process::id();

    // Addresses unique to this process.
    let network = |index: u32| format!("127.{}.{}", 108 + index, pid % 256);
    for (index, name, is_control) in [(0, "ordinary", false), (1, "trusted", true)] {
        let mut dc = dujiang_harness::server::data_center(0);
        dc["spec"]["network"] = format!("{}.0/24", network(index)).into();
        server.put(&format!("/v1/datacenters/{name}"), &dc).await;

        let host = host(name, &format!("{}.1", network(index)), is_control);
        server.put(&format!("/v1/hosts/{name}"), &host).await;
    }
    server.settle().await;

    let address = |index| format!("{}.1:7300", network(index)).parse().unwrap();
    let paths = ["/api/v1/labels", "/api/v2/alerts", "/v1/logs"];

    collector(&server, "ordinary", address(0), false).await;
    for path in paths {
        let response = server.request(Method::GET, path).send().await.unwrap();
        let refusal = problem(response).await;
        assert_eq!(refusal.code, Code::MetricsUnavailable, "{path}");
    }

    collector(&server, "trusted", address(1), false).await;
    for path in paths {
        server.get(path).await;
    }
}
