//! Tests with hostile clients: request smuggling, invalid input, slowloris and oversized requests.

use std::sync::Arc;
use std::time::Duration;

use dujiang_routing::table::ApplicationRoute;
use dujiang_types::{AppId, Code, Scope};
use tokio::io::AsyncWriteExt;
use tokio::sync::Semaphore;

use crate::support::{
    Action, Fixture, Instance, RawClient, get, host, plain_rule, post, table, wait_until,
};

/// Requests that must get a 400 problem and never reach an instance.
const AMBIGUOUS: &[(&str, &str)] = &[
    (
        "two lengths that differ",
        "POST /x HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\nContent-Length: 3\r\nContent-Length: 4\r\n\r\nabcd",
    ),
    (
        "length list",
        "POST /x HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\nContent-Length: 3, 3\r\n\r\nabc",
    ),
    (
        "signed length",
        "POST /x HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\nContent-Length: +3\r\n\r\nabc",
    ),
    (
        "negative length",
        "POST /x HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\nContent-Length: -3\r\n\r\nabc",
    ),
    (
        "hexadecimal length",
        "POST /x HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\nContent-Length: 0x3\r\n\r\nabc",
    ),
    (
        "endless length",
        "POST /x HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\nContent-Length: 99999999999999999999999\r\n\r\nabc",
    ),
    (
        "empty length",
        "POST /x HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\nContent-Length: \r\n\r\nabc",
    ),
    (
        "unknown coding",
        "POST /x HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\nTransfer-Encoding: xchunked\r\n\r\n0\r\n\r\n",
    ),
    (
        "two codings",
        "POST /x HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n",
    ),
    (
        "coding twice",
        "POST /x HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    ),
    (
        "coding, then identity",
        "POST /x HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: identity\r\n\r\n0\r\n\r\n",
    ),
    (
        "coding with a tab",
        "POST /x HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\nTransfer-Encoding: \x0bchunked\r\n\r\n0\r\n\r\n",
    ),
    (
        "coding in HTTP/1.0",
        "POST /x HTTP/1.0\r\nHost: b\r\nx-customer: c1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    ),
    (
        "space before a colon",
        "POST /x HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\nContent-Length : 3\r\n\r\nabc",
    ),
    (
        "space before a name",
        "GET /x HTTP/1.1\r\nHost: b\r\n x-customer: c1\r\n\r\n",
    ),
    (
        "folded line",
        "GET /x HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\n c2\r\n\r\n",
    ),
    (
        "folded coding",
        "POST /x HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\nTransfer-Encoding:\r\n chunked\r\n\r\n0\r\n\r\n",
    ),
    (
        "bare carriage return",
        "GET /x HTTP/1.1\r\nHost: b\r\nx-customer: c1\rX: y\r\n\r\n",
    ),
    (
        "zero byte",
        "GET /x HTTP/1.1\r\nHost: b\r\nx-customer: c\x001\r\n\r\n",
    ),
    (
        "zero byte in a name",
        "GET /x HTTP/1.1\r\nHost: b\r\nx-cust\x00omer: c1\r\n\r\n",
    ),
    (
        "empty name",
        "GET /x HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\n: x\r\n\r\n",
    ),
    (
        "line without a colon",
        "GET /x HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\nnonsense\r\n\r\n",
    ),
    ("no host", "GET /x HTTP/1.1\r\nx-customer: c1\r\n\r\n"),
    (
        "two hosts",
        "GET /x HTTP/1.1\r\nHost: b\r\nHost: evil\r\nx-customer: c1\r\n\r\n",
    ),
    (
        "host with a path",
        "GET /x HTTP/1.1\r\nHost: b/../evil\r\nx-customer: c1\r\n\r\n",
    ),
    (
        "another host in the target",
        "GET http://evil/x HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\n\r\n",
    ),
    (
        "spaces in the target",
        "GET /x y HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\n\r\n",
    ),
    (
        "asterisk",
        "OPTIONS * HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\n\r\n",
    ),
    (
        "authority as target",
        "GET evil:80 HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\n\r\n",
    ),
    (
        "two customers",
        "GET /x HTTP/1.1\r\nHost: b\r\nx-customer: c1\r\nX-Customer: c2\r\n\r\n",
    ),
    (
        "unknown version",
        "GET /x HTTP/3.0\r\nHost: b\r\nx-customer: c1\r\n\r\n",
    ),
    ("HTTP/0.9", "GET /x\r\n\r\n"),
    ("TLS", "\x16\x03\x01\x02\x00\x01\x00\x01\x7f\x03\x03"),
    ("garbage", "\u{fffd}\u{fffd}\u{1}\u{2}\r\n\r\n"),
];

#[tokio::test(flavor = "multi_thread")]
async fn rejects_ambiguous_requests() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;
    for (name, bytes) in AMBIGUOUS {
        let mut client = RawClient::connect(fixture.clients()).await;
        client.send(bytes).await;

        let response = client
            .response(false)
            .await
            .unwrap_or_else(|| panic!("{name}: no response"));
        let code = response.code();
        assert!(
            matches!(
                (response.status, code),
                (400, Some(Code::RequestInvalid | Code::RoutingKeyMissing))
            ),
            "{name}: {response:?}"
        );
        assert_eq!(instance.requests().len(), 0, "{name}");
    }

    // hyper closes the connection on an HTTP/2 preface without responding.
    let mut client = RawClient::connect(fixture.clients()).await;
    client.send("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
    assert!(client.is_closed().await);

    let mut client = RawClient::connect(fixture.clients()).await;
    assert_eq!(client.request(&get("/x", "c1")).await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_invalid_chunks() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;
    for body in [
        "x\r\n",
        "-1\r\nabc\r\n",
        "3\r\nabcd\r\n0\r\n\r\n",
        "3\nabc\n0\n\n",
        "FFFFFFFFFFFFFFFFF\r\nabc",
        "3 \rx\nabc",
        "0\r\nbad trailer\0\r\n\r\n",
    ] {
        let mut client = RawClient::connect(fixture.clients()).await;
        client
            .send("POST /x HTTP/1.1\r\nhost: b\r\nx-customer: c1\r\ntransfer-encoding: chunked\r\n\r\n")
            .await;
        client.send(body).await;

        // hyper closes some of these connections without responding.
        if let Some(response) = client.response(false).await {
            assert_eq!(
                response.code(),
                Some(Code::RequestInvalid),
                "{body:?}: {response:?}"
            );
        }

        assert_eq!(instance.requests().len(), 0, "{body:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn prevents_cl_te_smuggling() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;
    let smuggled = get("/smuggled", "c1");
    for order in [
        "content-length: 6\r\ntransfer-encoding: chunked",
        "transfer-encoding: chunked\r\ncontent-length: 6",
    ] {
        let mut client = RawClient::connect(fixture.clients()).await;
        client
            .send(format!(
                "POST /x HTTP/1.1\r\nhost: b\r\nx-customer: c1\r\n{order}\r\n\r\n0\r\n\r\n{smuggled}"
            ))
            .await;

        let response = client.response(false).await;
        // RFC 9112, section 6.1: Transfer-Encoding takes precedence and the connection must be closed.
        assert!(response.is_none_or(
            |response| response.status == 200 || response.code() == Some(Code::RequestInvalid)
        ));
        assert!(client.is_closed().await);
    }

    assert!(
        instance
            .requests()
            .iter()
            .all(|received| received.line() == "POST /x HTTP/1.1" && received.body.is_empty())
    );
    assert!(
        instance
            .requests()
            .iter()
            .all(|received| received.header("transfer-encoding").is_none())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_only_malformed_pipelined_request() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;
    let mut client = RawClient::connect(fixture.clients()).await;
    client
        .send(format!("{}GARBAGE\r\n\r\n", get("/x", "c1")))
        .await;
    assert_eq!(client.response(false).await.unwrap().status, 200);

    let response = client.response(false).await.unwrap();
    assert_eq!(
        (response.code(), response.header("connection")),
        (Some(Code::RequestInvalid), Some("close"))
    );
    assert!(client.is_closed().await);

    fixture
        .metric_reaches("dujiang_gateway_malformed_requests_total", 1.0)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_oversized_heads_and_bodies() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;
    let long = "a".repeat(100 << 10);
    let many = "x: y\r\n".repeat(1000);
    for (request, statuses) in [
        (
            get("/x", "c1").replace("host", &format!("x-long: {long}\r\nhost")),
            &[431][..],
        ),
        (
            get("/x", "c1").replace("host", &format!("{many}host")),
            &[431],
        ),
        (get(&format!("/{long}"), "c1"), &[431, 414]),
        (long.clone(), &[431, 400]),
    ] {
        let mut client = RawClient::connect(fixture.clients()).await;
        client.send(&request).await;
        let response = client.response(false).await.expect("an error response");
        assert!(statuses.contains(&response.status), "{response:?}");
        assert!(response.code().is_some());
    }

    let mut client = RawClient::connect(fixture.clients()).await;
    client
        .send(post("/x", "c1", None, "").replace("content-length: 0", "content-length: 9000000"))
        .await;
    client.send(vec![b'x'; 300_000]).await;
    assert_eq!(
        client.response(false).await.unwrap().code(),
        Some(Code::RequestTooLarge)
    );

    // Without Content-Length, the limit is enforced while streaming.
    let mut client = RawClient::connect(fixture.clients()).await;
    client
        .send("POST /x HTTP/1.1\r\nhost: b\r\nx-customer: c1\r\ntransfer-encoding: chunked\r\n\r\n")
        .await;

    let (mut reader, mut writer) = tokio::io::split(client.stream);
    let endless = tokio::spawn(async move {
        let chunk = [b"10000\r\n".as_slice(), &vec![b'x'; 0x10000], b"\r\n"].concat();
        while writer.write_all(&chunk).await.is_ok() {}
    });
    let mut text = String::new();
    let _ = tokio::time::timeout(
        crate::support::TIMEOUT,
        tokio::io::AsyncReadExt::read_to_string(&mut reader, &mut text),
    )
    .await
    .unwrap();

    assert!(text.contains("request.too_large"), "{text}");
    endless.await.unwrap();
    assert!(instance.requests().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: waits for timeouts"]
async fn times_out_slow_clients() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start_with(table(1, &[instance.address]), |options| {
        options.limits.header_read_max = Duration::from_millis(500);
        options.limits.body_read_max = Duration::from_millis(500);
        options.limits.idle_max = Duration::from_secs(2);
        options.limits.stall_max = Duration::from_millis(700);
        options.limits.connections_max = 400;
    })
    .await;

    // Incomplete head.
    let mut slow = Vec::new();
    for _ in 0..100 {
        let mut client = RawClient::connect(fixture.clients()).await;
        client.send("GET /x HTTP/1.1\r\nhost: b\r\nx-cust").await;
        slow.push(client);
    }

    // Incomplete buffered body.
    let mut half = RawClient::connect(fixture.clients()).await;
    half.send(post("/x", "c1", None, "").replace("content-length: 0", "content-length: 5"))
        .await;
    half.send("12").await;

    // Incomplete streamed body.
    let mut large = RawClient::connect(fixture.clients()).await;
    large
        .send(post("/x", "c1", None, "").replace("content-length: 0", "content-length: 100000"))
        .await;
    large.send("12").await;

    // No data.
    let mut silent = RawClient::connect(fixture.clients()).await;
    let mut good = RawClient::connect(fixture.clients()).await;
    for _ in 0..20 {
        assert_eq!(good.request(&get("/x", "c1")).await.status, 200);
    }

    for client in &mut slow {
        let response = client.response(false).await.expect("a 408 response");
        assert_eq!(
            (response.status, response.code()),
            (408, Some(Code::RequestIncomplete))
        );
        assert!(client.is_closed().await);
    }

    let response = half.response(false).await.unwrap();
    assert_eq!(
        (response.status, response.code()),
        (408, Some(Code::RequestIncomplete))
    );

    if let Some(response) = large.response(false).await {
        assert!(response.code().is_some(), "{response:?}");
    }

    assert!(
        silent
            .response(false)
            .await
            .is_none_or(|response| response.status == 408)
    );
    assert_eq!(
        good.request(&get("/x", "c1")).await.status,
        200,
        "the idle timeout is longer"
    );
    assert!(good.is_closed().await, "the idle timeout applies");
    assert!(
        instance
            .requests()
            .iter()
            .all(|received| received.line().starts_with("GET"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn evicts_idle_connections_at_limit() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start_with(table(1, &[instance.address]), |options| {
        options.threads = 1;
        options.limits.connections_max = 10;
    })
    .await;
    let mut idle_clients = Vec::new();

    for _ in 0..10 {
        let mut client = RawClient::connect(fixture.clients()).await;
        assert_eq!(client.request(&get("/x", "c1")).await.status, 200);
        idle_clients.push(client);
    }

    for _ in 0..10 {
        let mut client = RawClient::connect(fixture.clients()).await;
        assert_eq!(client.request(&get("/x", "c1")).await.status, 200);
        idle_clients.push(client);
    }

    fixture
        .metric_reaches("dujiang_gateway_client_connections_accepted_total", 20.0)
        .await;
    assert!(fixture.metric("dujiang_gateway_client_connections").await <= 10.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_and_slow_connections_displace_only_their_own() {
    const LIMIT: usize = 12;

    let instance = Instance::ok().await;
    let hanging = Instance::start(|_, _| Action::Wait(Arc::new(Semaphore::new(0)))).await;
    let environment: Scope = "emei/web/dev".parse().unwrap();
    let mut routes = table(1, &[instance.address]);
    routes.applications.insert(
        AppId::new(environment.id_of("hang").as_str()).unwrap(),
        ApplicationRoute {
            routes: vec![plain_rule("/hang/")],
            instances: [(host("a"), vec![hanging.address])].into(),
            ..ApplicationRoute::default()
        },
    );
    let fixture = Fixture::start_with(routes, |options| {
        options.threads = 1;
        options.limits.connections_max = LIMIT;
        options.limits.header_read_max = Duration::from_secs(600);
        options.limits.first_byte_max = Duration::from_secs(600);
    })
    .await;

    // An idle connection of the built-in environment, which is older than all others.
    let mut established = RawClient::connect(fixture.clients()).await;
    assert_eq!(established.request(&get("/x", "c1")).await.status, 200);

    let mut flood = Vec::new();
    for count in 1..=2 * LIMIT {
        let mut client = RawClient::connect(fixture.clients()).await;
        client.send(get("/hang/x", "c1")).await;
        wait_until("the request", || hanging.requests().len() >= count).await;
        flood.push(client);
    }
    for _ in 0..2 * LIMIT {
        let mut client = RawClient::connect(fixture.clients()).await;
        client.send("GET /x HTTP/1.1\r\nhost").await;
        flood.push(client);
    }

    let mut newcomer = RawClient::connect(fixture.clients()).await;
    assert_eq!(newcomer.request(&get("/x", "c1")).await.status, 200);
    assert_eq!(established.request(&get("/x", "c1")).await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn bounds_memory_with_slow_clients() {
    let instance = Instance::ok().await;
    // The first clients must not time out while a busy machine is still connecting the last ones.
    let fixture = Fixture::start_with(table(1, &[instance.address]), |options| {
        options.limits.header_read_max = Duration::from_secs(600);
        options.limits.body_read_max = Duration::from_secs(600);
    })
    .await;
    let before = resident_bytes();
    let mut slow = Vec::new();
    let padding = "x".repeat(15 << 10);
    for index in 0..1000 {
        let mut client = RawClient::connect(fixture.clients()).await;
        if index % 2 == 0 {
            client
                .send(format!(
                    "GET /x HTTP/1.1\r\nhost: b\r\nx-padding: {padding}"
                ))
                .await;
        } else {
            client
                .send(
                    post("/x", "c1", None, "")
                        .replace("content-length: 0", "content-length: 60000"),
                )
                .await;
            client.send(vec![b'x'; 50_000]).await;
        }

        slow.push(client);
    }

    fixture
        .metric_reaches("dujiang_gateway_client_connections", 1000.0)
        .await;

    let grown = resident_bytes().saturating_sub(before);
    assert!(
        grown < 200 << 20,
        "{} MiB for 1000 slow clients",
        grown >> 20
    );

    let mut good = RawClient::connect(fixture.clients()).await;
    assert_eq!(good.request(&get("/x", "c1")).await.status, 200);

    drop(slow);
    wait_until("they are gone", || instance.requests().len() == 1).await;
}

fn resident_bytes() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap();
    statm.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * 4096
}

#[tokio::test(flavor = "multi_thread")]
async fn admin_listener_survives_invalid_input() {
    let fixture = Fixture::start(table(1, &[])).await;
    let admin = fixture.gateway().addresses().admin;
    for bytes in [
        "GARBAGE\r\n\r\n",
        "\x16\x03\x01",
        "GET /nothing HTTP/1.1\r\nhost: a\r\n\r\n",
        "POST /metrics HTTP/1.1\r\nhost: a\r\n\r\n",
    ] {
        let mut client = RawClient::connect(admin).await;
        client.send(bytes).await;
        client.stream.shutdown().await.unwrap();
        if let Some(response) = client.response(false).await {
            assert!(response.status >= 400);
        }
    }

    let ready = crate::support::admin_client()
        .get(format!("https://{admin}/readyz"))
        .send()
        .await
        .unwrap();
    assert_eq!(ready.status(), 200);
}
