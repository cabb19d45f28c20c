//! Reading, writing and deleting resources.

use dujiang_harness::server::{TestServer, application, data_center, problem, unit};
use dujiang_types::{Code, Problem};
use reqwest::header::{IF_MATCH, IF_NONE_MATCH};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

fn etag(response: &reqwest::Response) -> String {
    response.headers()["etag"].to_str().unwrap().to_owned()
}

#[tokio::test]
async fn creates_reads_updates_and_deletes() {
    let server = TestServer::start().await;
    let created = server.try_put("/v1/datacenters/a", &data_center(11)).await;
    assert_eq!(created.status(), StatusCode::CREATED);
    let first = etag(&created);
    let body: Value = created.json().await.unwrap();
    assert_eq!(
        (body["kind"].as_str(), body["metadata"]["name"].as_str()),
        (Some("DataCenter"), Some("a"))
    );
    assert_eq!(format!("\"{}\"", body["metadata"]["revision"]), first);

    let read = server
        .request(Method::GET, "/v1/datacenters/a")
        .send()
        .await
        .unwrap();
    assert_eq!(etag(&read), first);
    assert_eq!(read.json::<Value>().await.unwrap(), body);

    let same = server.try_put("/v1/datacenters/a", &data_center(11)).await;
    assert_eq!(
        (same.status(), etag(&same)),
        (StatusCode::OK, first.clone()),
        "nothing to change, nothing written"
    );

    let mut changed = data_center(11);
    changed["metadata"]["labels"] = json!({"tier": "gold"});
    let changed = server.try_put("/v1/datacenters/a", &changed).await;
    assert_eq!(changed.status(), StatusCode::OK);
    assert_ne!(etag(&changed), first);
    let mut again = data_center(11);
    again["spec"]["gateway"]["threads"] = json!(2);
    let updated = server.put("/v1/datacenters/a", &again).await;
    assert_eq!(
        updated["metadata"]["labels"],
        json!({"tier": "gold"}),
        "omitted labels are kept"
    );

    let deleted = server
        .request(Method::DELETE, "/v1/datacenters/a")
        .send()
        .await
        .unwrap();
    assert_eq!(deleted.status(), StatusCode::NO_CONTENT);
    let gone = server
        .request(Method::GET, "/v1/datacenters/a")
        .send()
        .await
        .unwrap();
    assert_eq!(problem(gone).await.code, Code::NotFound);
    server.shutdown().await;
}

#[tokio::test]
async fn honors_preconditions() {
    let server = TestServer::start().await;
    let put = async |header: reqwest::header::HeaderName, value: &str, threads: u16| {
        let mut body = data_center(11);
        body["spec"]["gateway"]["threads"] = json!(threads);
        server
            .request(Method::PUT, "/v1/datacenters/a")
            .header(header, value)
            .json(&body)
            .send()
            .await
            .unwrap()
    };
    assert_eq!(
        problem(put(IF_MATCH, "\"5\"", 1).await).await.code,
        Code::RevisionConflict,
        "there is nothing yet"
    );
    let created = put(IF_NONE_MATCH, "*", 1).await;
    assert_eq!(created.status(), StatusCode::CREATED);
    assert_eq!(
        problem(put(IF_NONE_MATCH, "*", 2).await).await.code,
        Code::AlreadyExists
    );
    let tag = etag(&created);
    let changed = put(IF_MATCH, &tag, 2).await;
    assert_eq!(changed.status(), StatusCode::OK);
    assert_eq!(
        problem(put(IF_MATCH, &tag, 3).await).await.code,
        Code::RevisionConflict
    );
    assert_eq!(
        problem(put(IF_MATCH, "yesterday", 3).await).await.code,
        Code::RequestInvalid
    );

    let delete = async |value: &str| {
        server
            .request(Method::DELETE, "/v1/datacenters/a")
            .header(IF_MATCH, value)
            .send()
            .await
            .unwrap()
    };
    assert_eq!(
        problem(delete(&tag).await).await.code,
        Code::RevisionConflict
    );
    assert_eq!(
        delete(&etag(&changed)).await.status(),
        StatusCode::NO_CONTENT
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn one_concurrent_update_wins() {
    let server = TestServer::start().await;
    let tag = etag(&server.try_put("/v1/datacenters/a", &data_center(11)).await);
    let writes = (2..18).map(|threads| {
        let mut body = data_center(11);
        body["spec"]["gateway"]["threads"] = json!(threads);
        let request = server
            .request(Method::PUT, "/v1/datacenters/a")
            .header(IF_MATCH, &tag)
            .json(&body);
        tokio::spawn(async move { request.send().await.unwrap().status() })
    });

    let mut statuses = Vec::new();
    for write in writes.collect::<Vec<_>>() {
        statuses.push(write.await.unwrap());
    }

    assert_eq!(
        statuses
            .iter()
            .filter(|status| **status == StatusCode::OK)
            .count(),
        1,
        "{statuses:?}"
    );
    assert_eq!(
        statuses
            .iter()
            .filter(|status| **status == StatusCode::PRECONDITION_FAILED)
            .count(),
        15,
        "{statuses:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn one_concurrent_slot_claim_wins() {
    let server = TestServer::with_platform().await;
    let puts = (0..12_u16).map(|index| {
        let path = format!("/v1/units/unit-{index}");
        let request =
            server
                .request(Method::PUT, &path)
                .json(&unit("100-200", 5400 + index, "synchronous"));
        tokio::spawn(async move { request.send().await.unwrap().status() })
    });

    let mut created = 0;
    for put in puts.collect::<Vec<_>>() {
        created += u32::from(put.await.unwrap() == StatusCode::CREATED);
    }

    assert_eq!(created, 1);
    assert_eq!(
        server.get("/v1/units").await["items"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
}

#[tokio::test]
async fn new_unit_has_initial_status() {
    let server = TestServer::with_platform().await;
    for (name, slots, port, durability, required_acks) in [
        ("unit-1", "0-9", 5401, "synchronous", 1),
        ("unit-2", "10-19", 5402, "asynchronous", 0),
    ] {
        let created = server
            .put(&format!("/v1/units/{name}"), &unit(slots, port, durability))
            .await;
        let status = &created["status"];
        assert_eq!(
            (&status["epoch"], &status["home"]),
            (&json!(1), &json!("a"))
        );
        assert_eq!(status["phase"], json!({"name": "initializing"}));

        let claims = json!([{"epoch": 1, "primary": "a", "set": {"members": [], "required_acks": required_acks}}]);
        assert_eq!(status["claims"], claims);
    }

    // A client cannot overwrite the status.
    let mut body = unit("0-9", 5401, "synchronous");
    body["metadata"]["labels"] = json!({"a": "b"});
    body["status"] = json!({"epoch": 99});
    assert_eq!(
        server.put("/v1/units/unit-1", &body).await["status"]["epoch"],
        1
    );
}

async fn rejected(server: &TestServer, path: &str, body: &Value) -> Problem {
    let problem = problem(server.try_put(path, body).await).await;
    assert_eq!(problem.code, Code::RequestInvalid, "{problem}");
    problem
}

#[tokio::test]
async fn reports_all_errors_with_field_paths() {
    let server = TestServer::with_platform().await;
    let mut malformed = unit("0-9", 5401, "synchronous");
    malformed["spec"]["slots"] = json!(["0-9", "9-1"]);
    let detail = rejected(&server, "/v1/units/unit-1", &malformed)
        .await
        .detail;
    assert!(
        detail.starts_with("spec.slots[1]:") && detail.contains("slot range"),
        "{detail}"
    );

    let mut inconsistent = unit("0-9", 8080, "synchronous");
    inconsistent["spec"]["home"] = json!("x");
    inconsistent["spec"]["replicas"] = json!(["a", "y"]);
    let detail = rejected(&server, "/v1/units/unit-1", &inconsistent)
        .await
        .detail;
    for error in [
        "spec.home: x",
        "DataCenter y does not exist",
        "gateway of a",
        "does not run in y",
    ] {
        assert!(detail.contains(error), "{error}: {detail}");
    }
    let overlapping = rejected(&server, "/v1/datacenters/d", &data_center(12))
        .await
        .detail;
    assert!(overlapping.contains("127.0.12.0/24 of b"), "{overlapping}");
    assert!(
        rejected(&server, "/v1/datacenters/UP", &data_center(14))
            .await
            .detail
            .contains("is not a valid name")
    );
    let operation = server.try_put("/v1/operations/move-1", &json!({})).await;
    assert_eq!(problem(operation).await.code, Code::MethodNotAllowed);
}

#[tokio::test]
async fn protects_referenced_resources() {
    let server = TestServer::with_platform().await;
    server
        .put("/v1/units/unit-1", &unit("0-9", 5401, "synchronous"))
        .await;

    let delete = async |path: &str| server.request(Method::DELETE, path).send().await.unwrap();
    for path in ["/v1/datacenters/a", "/v1/applications/shop"] {
        let problem = problem(delete(path).await).await;
        assert!(
            problem.code == Code::Rejected && problem.detail.contains("unit-1"),
            "{path}: {problem}"
        );
    }

    for path in [
        "/v1/units/unit-1",
        "/v1/applications/shop",
        "/v1/hosts/a",
        "/v1/datacenters/a",
    ] {
        assert_eq!(
            delete(path).await.status(),
            StatusCode::NO_CONTENT,
            "{path}"
        );
    }

    assert_eq!(
        problem(delete("/v1/datacenters/a").await).await.code,
        Code::NotFound
    );
}

#[tokio::test]
async fn pages_lists() {
    let server = TestServer::start().await;
    for number in 20..27 {
        server
            .put(
                &format!("/v1/datacenters/dc-{number}"),
                &data_center(number),
            )
            .await;
    }

    let mut names = Vec::new();
    let mut path = "/v1/datacenters?limit=3".to_owned();
    let mut pages = 0;
    loop {
        let page = server.get(&path).await;
        pages += 1;

        let items = page["items"].as_array().unwrap().iter();
        names.extend(items.map(|item| item["metadata"]["name"].as_str().unwrap().to_owned()));

        let Some(next) = page["next"].as_str() else {
            break;
        };

        path = format!("/v1/datacenters?limit=3&after={next}");
    }

    let expected: Vec<String> = (20..27).map(|number| format!("dc-{number}")).collect();
    assert_eq!((names, pages), (expected, 3));

    for limit in ["0", "501", "-1", "x"] {
        let response = server
            .request(Method::GET, &format!("/v1/units?limit={limit}"))
            .send()
            .await
            .unwrap();
        assert_eq!(
            problem(response).await.code,
            Code::RequestInvalid,
            "{limit}"
        );
    }

    let unknown = server
        .request(Method::GET, "/v1/things")
        .send()
        .await
        .unwrap();
    assert_eq!(problem(unknown).await.code, Code::RouteUnknown);
}

#[tokio::test]
async fn resources_survive_crash() {
    let mut server = TestServer::with_platform().await;
    server
        .put("/v1/units/unit-1", &unit("0-9", 5401, "synchronous"))
        .await;

    let before = (
        server.get("/v1/units/unit-1").await["spec"].clone(),
        server.get("/v1/datacenters").await,
    );
    server.kill();
    server.restart().await;

    let after = (
        server.get("/v1/units/unit-1").await["spec"].clone(),
        server.get("/v1/datacenters").await,
    );
    assert_eq!(before.0, after.0);
    assert_eq!(before.1["items"], after.1["items"]);

    server.put("/v1/applications/shop", &application()).await;
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn isolates_corrupt_records() {
    let mut server = TestServer::with_platform().await;
    server
        .put("/v1/units/unit-1", &unit("0-9", 5401, "synchronous"))
        .await;
    server
        .put("/v1/units/unit-2", &unit("10-19", 5402, "synchronous"))
        .await;
    server.kill();

    let store = server.open_store().await;
    for (key, value) in [
        (
            "units/unit-1",
            r#"{"apiVersion":"dujiang/v1","kind":"Unit","metadata":{"name":"unit-1"},"spec":{},"status":{}}"#,
        ),
        ("units/x", "not JSON"),
    ] {
        let txn = dujiang_store::Txn::new().put(key, value);
        assert!(store.transact(txn).await.unwrap().committed().is_some());
    }

    drop(store);
    server.restart().await;

    let status = server.get("/v1/status").await;
    let unreadable: Vec<&String> = status["unreadable"].as_object().unwrap().keys().collect();
    assert_eq!(unreadable, ["units/unit-1", "units/x"]);
    assert!(status["units"]["unit-2"].is_object() && status["units"].get("unit-1").is_none());

    let mut watch =
        dujiang_harness::sse::Reader::open(server.request(Method::GET, "/v1/watch?kinds=units"))
            .await;
    assert_eq!(
        watch.next().await.unwrap().data["items"]
            .as_array()
            .unwrap()
            .len(),
        2,
        "invalid JSON is skipped"
    );

    let read = server
        .request(Method::GET, "/v1/units/x")
        .send()
        .await
        .unwrap();
    assert_eq!(problem(read).await.code, Code::Internal);

    let delete = async |path: &str| {
        server
            .request(Method::DELETE, path)
            .send()
            .await
            .unwrap()
            .status()
    };
    assert_eq!(
        delete("/v1/units/unit-1").await,
        409,
        "a corrupt unit may hold data"
    );
    assert_eq!(
        server
            .try_put("/v1/units/x", &unit("20-29", 5403, "synchronous"))
            .await
            .status(),
        400
    );
}
