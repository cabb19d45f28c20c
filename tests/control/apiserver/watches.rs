//! Watches: snapshots, resumption without gaps, and stream limits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dujiang_harness::server::{TestServer, data_center, problem, unit};
use dujiang_harness::sse::Reader;
use dujiang_types::Code;
use reqwest::{Method, RequestBuilder};
use serde_json::json;

#[tokio::test]
async fn streams_snapshot_then_changes() {
    let server = TestServer::start().await;
    server.put("/v1/datacenters/a", &data_center(11)).await;
    let mut watch = Reader::open(server.request(Method::GET, "/v1/watch?kinds=datacenters")).await;
    let snapshot = watch.next().await.unwrap();
    assert_eq!(snapshot.name, "snapshot");
    assert_eq!(snapshot.id, snapshot.data["revision"].as_u64());
    assert_eq!(
        snapshot.data["items"][0],
        server.get("/v1/datacenters/a").await
    );

    let created = server.put("/v1/datacenters/b", &data_center(12)).await;
    let put = watch.next().await.unwrap();
    assert_eq!(
        (put.name.as_str(), put.id, &put.data),
        ("put", created["metadata"]["revision"].as_u64(), &created)
    );

    server
        .request(Method::DELETE, "/v1/datacenters/b")
        .send()
        .await
        .unwrap();
    let delete = watch.next().await.unwrap();
    assert_eq!(delete.name, "delete");
    assert_eq!(
        delete.data,
        json!({"kind": "DataCenter", "name": "b", "revision": delete.id})
    );
    assert!(delete.id > put.id);
}

#[tokio::test]
async fn filters_by_kind() {
    let server = TestServer::with_platform().await;
    let mut watch =
        Reader::open(server.request(Method::GET, "/v1/watch?kinds=units,applications")).await;
    let snapshot = watch.next().await.unwrap();
    let kinds: BTreeSet<&str> = snapshot.data["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|item| item["kind"].as_str().unwrap())
        .collect();
    assert_eq!(kinds, BTreeSet::from(["Application"]));

    server.put("/v1/datacenters/d", &data_center(14)).await;
    server
        .put("/v1/units/unit-1", &unit("0-9", 5401, "synchronous"))
        .await;
    assert_eq!(watch.next().await.unwrap().data["kind"], "Unit");

    let unknown = server
        .request(Method::GET, "/v1/watch?kinds=units,things")
        .send()
        .await
        .unwrap();
    assert_eq!(problem(unknown).await.code, Code::RequestInvalid);
}

#[tokio::test]
async fn rejects_unavailable_revision() {
    let server = TestServer::start().await;
    let future = server
        .request(Method::GET, "/v1/watch?from=999999")
        .send()
        .await
        .unwrap();
    assert_eq!(problem(future).await.code, Code::Compacted);

    for query in ["from=x", "from=-1", "from=99999999999999999999"] {
        let invalid = server
            .request(Method::GET, &format!("/v1/watch?{query}"))
            .send()
            .await
            .unwrap();
        assert_eq!(problem(invalid).await.code, Code::RequestInvalid, "{query}");
    }

    let header = server
        .request(Method::GET, "/v1/watch")
        .header("last-event-id", "x")
        .send()
        .await
        .unwrap();
    assert_eq!(problem(header).await.code, Code::RequestInvalid);
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn sends_keep_alives() {
    let server = TestServer::start().await;
    let mut watch = server
        .request(Method::GET, "/v1/watch")
        .send()
        .await
        .unwrap();
    let comment = async { while watch.chunk().await.unwrap().unwrap() != ":\n\n" {} };
    tokio::time::timeout(Duration::from_secs(30), comment)
        .await
        .unwrap();
}

#[tokio::test]
async fn shutdown_closes_watches() {
    let server = TestServer::start().await;
    let mut watch = Reader::open(server.request(Method::GET, "/v1/watch")).await;
    watch.next().await.unwrap();
    server.shutdown().await;
    assert_eq!(watch.next().await, None);
}

/// Collects the revisions of a watch, reconnecting every `break_after` events.
async fn follow(
    request: impl Fn() -> RequestBuilder,
    stop: Arc<AtomicBool>,
    break_after: usize,
) -> (u64, BTreeSet<u64>) {
    let mut seen = BTreeSet::new();
    let mut watch = Reader::open(request()).await;
    let start = watch.next().await.unwrap().id.unwrap();
    let mut last = start;
    let mut count = 0;
    loop {
        // All writes are acknowledged before `stop` is set, so a timeout after that is the end.
        let stopped = stop.load(Ordering::Acquire);
        match watch
            .soon(Duration::from_millis(if stopped { 2_000 } else { 200 }))
            .await
        {
            None if stopped => return (start, seen),
            None => {}
            Some(event) => {
                let id = event.id.unwrap();
                assert!(id >= last, "revisions never fall: {id} after {last}");
                last = id;
                seen.insert(id);
                count += 1;
            }
        }

        if count == break_after {
            count = 0;
            watch = Reader::open(request().header("last-event-id", last.to_string())).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: hundreds of streams or events"]
async fn resumes_without_gaps() {
    let server = TestServer::start().await;
    for index in 0..4_u8 {
        server
            .put(
                &format!("/v1/datacenters/dc-{index}"),
                &data_center(20 + index),
            )
            .await;
    }
    let stop = Arc::new(AtomicBool::new(false));
    let client = server.client.clone();
    let url = server.url("/v1/watch");
    let mut watchers = Vec::new();
    for break_after in [1000, 7, 2] {
        let client = client.clone();
        let url = url.clone();
        watchers.push(tokio::spawn(follow(
            move || client.get(&url),
            Arc::clone(&stop),
            break_after,
        )));
    }
    let writers: Vec<_> = (0..4_u8)
        .map(|index| {
            let client = client.clone();
            let url = server.url(&format!("/v1/datacenters/dc-{index}"));
            tokio::spawn(async move {
                let mut written = BTreeMap::new();
                for round in 0..40 {
                    let mut body = data_center(20 + index);
                    body["metadata"]["labels"] = json!({"round": round.to_string()});
                    let response = client.put(&url).json(&body).send().await.unwrap();
                    let body: serde_json::Value = response.json().await.unwrap();
                    written.insert(body["metadata"]["revision"].as_u64().unwrap(), round);
                }

                written
            })
        })
        .collect();
    // One more watcher starts during the writes.
    tokio::time::sleep(Duration::from_millis(50)).await;
    let late = (client.clone(), url.clone());
    watchers.push(tokio::spawn(follow(
        move || late.0.get(&late.1),
        Arc::clone(&stop),
        5,
    )));

    let mut written = BTreeSet::new();
    for writer in writers {
        written.extend(writer.await.unwrap().into_keys());
    }
    assert_eq!(written.len(), 160);
    stop.store(true, Ordering::Release);
    for watcher in watchers {
        let (start, seen) = watcher.await.unwrap();
        let missed: Vec<&u64> = written
            .iter()
            .filter(|revision| **revision > start && !seen.contains(revision))
            .collect();
        assert_eq!(missed, Vec::<&u64>::new());
    }
}

#[tokio::test]
async fn streams_routing_table() {
    let server = TestServer::with_platform().await;
    let mut watch = Reader::open(server.request(Method::GET, "/v1/routing/watch")).await;
    let first = watch.next().await.unwrap();
    assert_eq!(first.name, "table");
    assert_eq!(first.data["units"], json!([]));
    assert_eq!(first.data["mesh"]["c"], "127.0.13.1:7200");

    server
        .put("/v1/units/unit-1", &unit("0-9", 5401, "synchronous"))
        .await;
    let second = watch.next().await.unwrap();
    assert!(second.id > first.id);
    assert_eq!(second.data["units"][0]["mode"], "hold");
    assert_eq!(second.data, server.get("/v1/routing").await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: hundreds of streams or events"]
async fn limits_concurrent_watches() {
    let server = TestServer::start().await;
    let mut watches = Vec::new();
    let rejected = loop {
        let response = server
            .request(Method::GET, "/v1/watch")
            .send()
            .await
            .unwrap();
        if response.status() != 200 {
            break response;
        }

        watches.push(response);
        assert!(watches.len() < 1000);
    };

    let rejected = problem(rejected).await;
    assert_eq!(
        (rejected.platform_code().unwrap(), rejected.retry_after),
        (Code::Overloaded, Some(1))
    );

    drop(watches);
    let again = async {
        while server
            .request(Method::GET, "/v1/watch")
            .send()
            .await
            .unwrap()
            .status()
            != 200
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };

    tokio::time::timeout(dujiang_harness::server::DEADLINE, again)
        .await
        .unwrap();
}
