//! Tests of HTTP framing, keep-alive, disconnects, the access log and the response journal.

use std::sync::Arc;
use std::time::Duration;

use dujiang_pki::{Acceptor, AllowedPeers, Role};
use dujiang_types::Code;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;

use crate::support::{
    Action, Fixture, Instance, RawClient, TIMEOUT, authority, get, post, table, wait_until,
};

const HEAD: &str = "HTTP/1.1 200 OK\r\n";

#[tokio::test(flavor = "multi_thread")]
async fn forwards_all_response_framings() {
    let instance = Instance::start(|received, _| match received.line().split(' ').nth(1).unwrap() {
        "/length" => Action::bytes("HTTP/1.1 201 Made\r\ncontent-length: 5\r\netag: \"1\"\r\n\r\nhello"),
        "/chunked" => Action::bytes("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\ntrailer: x\r\n\r\n3;e=1\r\nabc\r\n4\r\ndefg\r\n0\r\nx: y\r\n\r\n"),
        "/none" => Action::bytes("HTTP/1.1 204 No Content\r\n\r\n"),
        "/same" => Action::bytes("HTTP/1.1 304 Not Modified\r\netag: \"1\"\r\ncontent-length: 9\r\n\r\n"),
        "/head" => Action::bytes("HTTP/1.1 200 OK\r\ncontent-length: 123\r\n\r\n"),
        "/early" => Action::bytes("HTTP/1.1 103 Early Hints\r\nlink: </x>\r\n\r\nHTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"),
        "/empty" => Action::bytes("HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: keep-alive, x-hop\r\nx-hop: 1\r\nkeep-alive: timeout=5\r\n\r\n"),
        other => panic!("{other}"),
    })
    .await;

    let fixture = Fixture::start(table(1, &[instance.address])).await;
    let mut client = RawClient::connect(fixture.clients()).await;
    let response = client.request(&get("/length", "c1")).await;
    assert_eq!(
        (response.status, response.text(), response.header("etag")),
        (201, "hello", Some("\"1\""))
    );

    let response = client.request(&get("/chunked", "c1")).await;
    assert_eq!(
        (
            response.text(),
            response.header("transfer-encoding"),
            response.header("trailer")
        ),
        ("abcdefg", Some("chunked"), None)
    );
    assert_eq!(client.request(&get("/none", "c1")).await.status, 204);

    let response = client.request(&get("/same", "c1")).await;
    assert_eq!(
        (response.status, response.header("etag")),
        (304, Some("\"1\""))
    );

    let response = client
        .request(&get("/head", "c1").replace("GET", "HEAD"))
        .await;
    assert_eq!(
        (response.status, response.header("content-length")),
        (200, Some("123"))
    );
    assert_eq!(client.request(&get("/early", "c1")).await.text(), "ok");

    let response = client.request(&get("/empty", "c1")).await;
    assert_eq!(
        (
            response.header("x-hop"),
            response.header("keep-alive"),
            response.text()
        ),
        (None, None, "")
    );

    // An error response to HEAD must have no body, or the connection would be out of sync.
    let rejected = client.request("HEAD /x HTTP/1.1\r\nhost: b\r\n\r\n").await;
    assert_eq!(
        (rejected.status, rejected.header("content-type")),
        (400, Some("application/problem+json"))
    );
    assert_eq!(client.request(&get("/none", "c1")).await.status, 204);
    assert_eq!(
        instance.connections(),
        1,
        "the upstream connection is reused"
    );
    assert_eq!(instance.requests().len(), 8);
}

#[tokio::test(flavor = "multi_thread")]
async fn supports_keep_alive_and_pipelining() {
    let instance = Instance::start(|received, _| {
        Action::Bytes(
            format!(
                "{HEAD}content-length: {}\r\n\r\n{}",
                received.line().len(),
                received.line()
            )
            .into_bytes(),
        )
    })
    .await;

    let fixture = Fixture::start(table(1, &[instance.address])).await;
    let mut client = RawClient::connect(fixture.clients()).await;
    let all: String = (0..50)
        .map(|index| {
            if index % 3 == 0 {
                post(&format!("/{index}"), "c1", None, "body")
            } else {
                get(&format!("/{index}"), "c1")
            }
        })
        .collect();
    client.send(all).await;

    for index in 0..50 {
        let response = client.response(false).await.unwrap();
        assert!(
            response.text().ends_with(&format!(" /{index} HTTP/1.1")),
            "{}",
            response.text()
        );
    }

    assert_eq!(instance.connections(), 1);
    // HTTP/1.0 and "connection: close" disable keep-alive.
    let response = client
        .request(&get("/x", "c1").replace("host", "connection: close\r\nhost"))
        .await;
    assert_eq!(response.status, 200);
    assert!(client.is_closed().await);

    let mut client = RawClient::connect(fixture.clients()).await;
    assert_eq!(
        client
            .request("GET /x HTTP/1.0\r\nx-customer: c1\r\n\r\n")
            .await
            .status,
        200
    );
    assert!(client.is_closed().await);
    assert_eq!(instance.last().line(), "GET /x HTTP/1.1");
    assert_eq!(instance.last().header("host"), Some(""));
}

#[tokio::test(flavor = "multi_thread")]
async fn forwards_request_bodies() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;
    for size in [
        0,
        1,
        100,
        16 << 10,
        (64 << 10) - 1,
        64 << 10,
        (64 << 10) + 1,
        1 << 20,
        8 << 20,
    ] {
        let body: String = (0..size)
            .map(|index| char::from(b'a' + u8::try_from(index % 23).unwrap()))
            .collect();
        let mut client = RawClient::connect(fixture.clients()).await;
        assert_eq!(
            client
                .request(&post("/sized", "c1", None, &body))
                .await
                .status,
            200,
            "{size}"
        );

        let received = instance.last();
        assert!(
            received.body == body.as_bytes()
                && received.header("content-length") == Some(&size.to_string()),
            "{size}"
        );

        // The same in chunks of odd sizes.
        client
            .send("POST /chunked HTTP/1.1\r\nhost: b\r\nx-customer: c1\r\ntransfer-encoding: chunked\r\n\r\n")
            .await;
        for chunk in body.as_bytes().chunks(70_001) {
            client
                .send([format!("{:X}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat())
                .await;
        }

        client.send("0\r\ntrailer: dropped\r\n\r\n").await;
        assert_eq!(client.response(false).await.unwrap().status, 200, "{size}");

        let received = instance.last();
        assert!(
            received.line().contains("/chunked") && received.body == body.as_bytes(),
            "{size}"
        );

        let streamed = size > 64 << 10;
        assert_eq!(
            received.header("transfer-encoding"),
            streamed.then_some("chunked"),
            "{size}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: waits for timeouts"]
async fn streams_large_responses_to_slow_readers() {
    let body: Arc<Vec<u8>> = Arc::new(
        (0..20 << 20)
            .map(|index: u32| index.to_le_bytes()[1])
            .collect(),
    );
    let sent = body.clone();
    let instance = Instance::start(move |received, _| {
        let mut bytes = HEAD.as_bytes().to_vec();
        if received.line().contains("chunked") {
            bytes.extend_from_slice(b"transfer-encoding: chunked\r\n\r\n");
            for chunk in sent.chunks(100_003) {
                bytes.extend_from_slice(format!("{:x}\r\n", chunk.len()).as_bytes());
                bytes.extend_from_slice(chunk);
                bytes.extend_from_slice(b"\r\n");
            }
            bytes.extend_from_slice(b"0\r\n\r\n");
        } else {
            bytes.extend_from_slice(format!("content-length: {}\r\n\r\n", sent.len()).as_bytes());
            bytes.extend_from_slice(&sent);
        }

        Action::Bytes(bytes)
    })
    .await;

    let fixture = Fixture::start(table(1, &[instance.address])).await;
    for path in ["/sized", "/chunked"] {
        let mut client = RawClient::connect(fixture.clients()).await;
        client.send(get(path, "c1")).await;
        tokio::time::sleep(Duration::from_millis(100)).await; // a slow reader, which causes backpressure
        let response = client.response(false).await.unwrap();
        assert!(response.body == *body, "{path}");
        assert_eq!(
            client.request(&get(path, "c1")).await.body.len(),
            body.len(),
            "the connection is reusable"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn truncated_response_is_detectable() {
    let cut = [
        format!("{HEAD}content-length: 100\r\n\r\nonly a part"),
        format!("{HEAD}transfer-encoding: chunked\r\n\r\n5\r\nhello\r\n"),
        format!("{HEAD}transfer-encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n"),
        format!("{HEAD}transfer-encoding: chunked\r\n\r\n5\r\nhello\r\nnonsense\r\n"),
    ];
    for bytes in cut {
        let action = Action::BytesThenClose(bytes.clone().into_bytes());
        let instance = Instance::start(move |_, _| action.clone()).await;
        let fixture = Fixture::start(table(1, &[instance.address])).await;
        let mut client = RawClient::connect(fixture.clients()).await;
        client.send(get("/x", "c1")).await;
        assert_eq!(client.response(false).await, None, "{bytes}");

        // HTTP/1.0 treats a clean close as the end of the body, so the connection must be reset.
        let mut client = RawClient::connect(fixture.clients()).await;
        client
            .send("GET /x HTTP/1.0\r\nx-customer: c1\r\n\r\n")
            .await;

        let mut all = Vec::new();
        let read = tokio::time::timeout(TIMEOUT, client.stream.read_to_end(&mut all))
            .await
            .unwrap();
        let claims_length = String::from_utf8_lossy(&all).contains("content-length: 100");
        assert!(
            read.is_err() || claims_length,
            "{bytes}: {:?}",
            String::from_utf8_lossy(&all)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sends_continue_only_for_accepted_requests() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start_with(table(1, &[instance.address]), |options| {
        options.limits.body_bytes_max = 1000;
    })
    .await;
    let head = |length: usize| {
        post("/x", "c1", None, "").replace(
            "content-length: 0",
            &format!("content-length: {length}\r\nexpect: 100-continue"),
        )
    };

    let mut client = RawClient::connect(fixture.clients()).await;
    client.send(head(4)).await;
    assert_eq!(client.response(true).await.unwrap().status, 100);

    client.send("body").await;
    assert_eq!(client.response(false).await.unwrap().status, 200);
    assert_eq!(
        (instance.last().header("expect"), &instance.last().body[..]),
        (None, &b"body"[..])
    );

    let response = client.request(&head(1001)).await;
    assert_eq!(
        (response.status, response.code()),
        (413, Some(Code::RequestTooLarge))
    );

    let mut client = RawClient::connect(fixture.clients()).await;
    assert_eq!(
        client
            .request(&head(4).replace("x-customer", "x-nobody"))
            .await
            .code(),
        Some(Code::RoutingKeyMissing)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn forwards_early_response() {
    // The instance responds without reading the body.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let identity = authority().identity("dc/a/application/shop");
    let acceptor = Acceptor::new(&identity, AllowedPeers::roles(&[Role::Gateway])).unwrap();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let (mut stream, _) = acceptor.accept(stream).await.unwrap();
                let mut buffer = vec![0; 1024];
                let _ = stream.read(&mut buffer).await;
                let ready = buffer.starts_with(b"GET /readyz");
                let response: &[u8] = if ready {
                    b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"
                } else {
                    b"HTTP/1.1 403 No\r\ncontent-length: 2\r\n\r\nno"
                };

                let _ = stream.write_all(response).await;
                let _ = stream.flush().await;
                tokio::time::sleep(TIMEOUT).await;
            });
        }
    });

    let fixture = Fixture::start(table(1, &[address])).await;
    let mut client = RawClient::connect(fixture.clients()).await;
    client
        .send(post("/x", "c1", None, "").replace("content-length: 0", "content-length: 8000000"))
        .await;
    client.send(vec![b'x'; 100_000]).await;

    let response = client.response(false).await.unwrap();
    assert_eq!((response.status, response.text()), (403, "no"));
    assert!(client.is_closed().await, "the connection is not reusable");
}

#[tokio::test(flavor = "multi_thread")]
async fn disconnect_cancels_request() {
    let gate = Arc::new(Semaphore::new(0));
    let instance = Instance::start(move |_, _| Action::Wait(gate.clone())).await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;

    // During a buffered body: nothing reaches the instance.
    let mut client = RawClient::connect(fixture.clients()).await;
    client
        .send(post("/half", "c1", None, "").replace("content-length: 0", "content-length: 10"))
        .await;
    client.send("12345").await;
    drop(client);

    // During a streamed body: the instance sees a truncated request.
    let mut client = RawClient::connect(fixture.clients()).await;
    client
        .send(
            post("/large", "c1", None, "").replace("content-length: 0", "content-length: 1000000"),
        )
        .await;
    client.send(vec![b'x'; 500_000]).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    drop(client);
    wait_until("the request is aborted", || instance.aborted() == 1).await;
    assert!(instance.requests().is_empty());

    // While waiting for the response.
    let mut client = RawClient::connect(fixture.clients()).await;
    client.send(get("/x", "c1")).await;
    wait_until("the request is in flight", || {
        instance.requests().len() == 1
    })
    .await;
    drop(client);

    let deadline = std::time::Instant::now() + TIMEOUT;
    while fixture.metric("dujiang_gateway_in_flight_requests").await > 0.0 {
        assert!(std::time::Instant::now() < deadline);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ignores_upgrade() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;
    let mut client = RawClient::connect(fixture.clients()).await;
    let request = get("/x", "c1").replace(
        "host",
        "connection: upgrade\r\nupgrade: h2c\r\nhttp2-settings: AAA\r\nhost",
    );
    assert_eq!(client.request(&request).await.status, 200);
    assert_eq!(
        (
            instance.last().header("upgrade"),
            instance.last().header("connection")
        ),
        (None, None)
    );
    assert_eq!(client.request(&get("/y", "c1")).await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_each_request() {
    let instance = Instance::ok().await;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log/access.log");
    let mut fixture = Fixture::start_with(table(1, &[instance.address]), |options| {
        options.access_log = dujiang_gateway::AccessLog::File(path.clone());
    })
    .await;
    let mut client = RawClient::connect(fixture.clients()).await;
    client.request(&get("/x?secret=1", "c1")).await;
    client.request("GET /x HTTP/1.1\r\nhost: b\r\n\r\n").await;
    fixture.gateway.take().unwrap().stop();

    let text = std::fs::read_to_string(&path).unwrap();
    let lines: Vec<serde_json::Value> = text
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(lines.len(), 2);
    assert_eq!(
        (
            &lines[0]["status"],
            &lines[0]["path"],
            &lines[0]["attempts"]
        ),
        (&200.into(), &"/x".into(), &1.into())
    );

    let sent = instance.last();
    assert_eq!(
        lines[0]["trace"],
        sent.header("traceparent").unwrap()[3..35],
        "the instance receives the logged trace ID"
    );
    assert_eq!(
        (&lines[1]["status"], &lines[1]["unit"]),
        (&400.into(), &serde_json::Value::Null)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn journals_and_strips_written_header() {
    let dir = tempfile::tempdir().unwrap();
    let journal = dir.path().join("responses.jsonl");
    let instance = Instance::start(|_, _| {
        Action::bytes("HTTP/1.1 204 No Content\r\ndujiang-written: 0190a1b2,0190a1b3\r\n\r\n")
    })
    .await;
    let fixture = Fixture::start_with(table(1, &[instance.address]), |options| {
        options.response_journal = Some(journal.clone());
    })
    .await;

    let mut client = RawClient::connect(fixture.clients()).await;
    let response = client
        .request(&post("/bulk", "c1", Some("salaries"), "{}"))
        .await;
    assert_eq!(
        (response.status, response.header("dujiang-written")),
        (204, None)
    );

    wait_until("the response is journaled", || {
        let text = std::fs::read_to_string(&journal).unwrap_or_default();
        text.contains(r#""key":"salaries","status":204,"written":"0190a1b2,0190a1b3"}"#)
    })
    .await;
}
