//! Four-eyes approval of user changes and deletions.

use std::time::Instant;

use dujiang_access::api::{AuditPage, User};
use dujiang_api::operation::{Operation, OperationResponse, OperationState};
use dujiang_harness::approvals::{approval, approve_as_another, expect_awaiting};
use dujiang_harness::browser::{Browser, PASSWORD, signed_in};
use dujiang_harness::fleet::operation;
use dujiang_harness::server::{DEADLINE, TestServer, data_center, problem};
use dujiang_harness::tenants::make_cloud;
use dujiang_store::Txn;
use dujiang_types::Code;
use reqwest::Method;
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn approval_starts_with_first_active_approver() {
    let mut server = TestServer::start().await;
    let console = server.open_console().await;
    let admin = signed_in(&server, console, "admin", &["administrator"]).await;
    let put = async |name: &str, body: Value| {
        admin
            .request(Method::PUT, &format!("/v1/users/{name}"))
            .json(&body)
            .send()
            .await
            .unwrap()
    };
    let li = put("li", json!({"roles": ["approver"]})).await;
    assert_eq!(li.status(), 201, "there is no approver");
    let li: User = li.json().await.unwrap();
    assert_eq!(
        put("zhao", json!({"roles": ["member"]})).await.status(),
        201,
        "the approver is not activated yet"
    );
    let mut approver = Browser::at(console);
    let first = li.one_time_password.unwrap();
    approver.sign_in("li", &first).await;
    assert_eq!(approver.set_password(&first, PASSWORD).await.status(), 200);

    let requested = expect_awaiting(put("wang", json!({"roles": ["operator"]})).await).await;
    assert_eq!(
        server
            .request(Method::GET, "/v1/users/wang")
            .send()
            .await
            .unwrap()
            .status(),
        404
    );
    let again = problem(put("wang", json!({"roles": ["operator"]})).await).await;
    assert_eq!(again.code, Code::AwaitingApproval, "{again}");
    let path = approval(&requested);
    let own = admin
        .request(Method::POST, &path)
        .json(&json!({}))
        .send()
        .await
        .unwrap();
    assert_eq!(problem(own).await.code, Code::Forbidden);
    let response = approver
        .request(Method::POST, &path)
        .json(&json!({}))
        .send()
        .await
        .unwrap();
    assert_eq!(response.status(), 200, "{}", response.text().await.unwrap());
    let done: OperationResponse = response.json().await.unwrap();
    assert_eq!(done.operation.status.state, OperationState::Succeeded);
    let twice = approver
        .request(Method::POST, &path)
        .json(&json!({}))
        .send()
        .await
        .unwrap();
    assert_eq!(problem(twice).await.code, Code::Rejected);

    // Neither password share works alone.
    let shares = [
        requested.password_share.unwrap(),
        done.password_share.unwrap(),
    ];
    let mut wang = Browser::at(console);
    for share in &shares {
        assert_eq!(wang.sign_in("wang", share).await.status(), 401);
    }
    assert_eq!(wang.sign_in("wang", &shares.join("-")).await.status(), 200);

    let entries: AuditPage =
        serde_json::from_value(server.get("/v1/audit?limit=20").await).unwrap();
    let actual = |action: &str, result: &str| {
        let entry = entries
            .items
            .iter()
            .find(|entry| entry.action == action && entry.result == result);
        entry
            .unwrap_or_else(|| panic!("no {action} {result}"))
            .clone()
    };
    assert_eq!(actual("users.write", "awaiting").user, "admin");
    let approval = actual("operations.approve", "done");
    assert_eq!(
        (approval.user.as_str(), approval.approval.as_deref()),
        ("li", Some("admin"))
    );
    assert!(approval.after["users/wang"].is_object(), "{approval:?}");
    let text = serde_json::to_string(&entries).unwrap();
    assert!(
        shares.iter().all(|share| !text.contains(share)),
        "password shares must not be audited"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn administrator_cannot_self_approve() {
    let mut server = TestServer::start().await;
    let console = server.open_console().await;
    let both = signed_in(&server, console, "li", &["administrator", "approver"]).await;
    let create = async |name: &str| {
        let path = format!("/v1/users/{name}");
        both.request(Method::PUT, &path)
            .json(&json!({"roles": ["administrator"]}))
            .send()
            .await
            .unwrap()
    };

    let admin: User = create("admin").await.json().await.unwrap();
    let mut browser = Browser::at(console);
    let first = admin.one_time_password.expect("li is alone");
    browser.sign_in("admin", &first).await;
    assert_eq!(browser.set_password(&first, PASSWORD).await.status(), 200);

    let requested = expect_awaiting(create("wang").await).await;
    let own = both
        .request(Method::POST, &approval(&requested))
        .json(&json!({}))
        .send()
        .await
        .unwrap();
    assert_eq!(problem(own).await.code, Code::Rejected);
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_approver_needs_approval() {
    let mut server = TestServer::start().await;
    let console = server.open_console().await;
    signed_in(&server, console, "li", &["approver"]).await;

    let send = async |caller: &str, method: Method, path: &str, body: Value| {
        server
            .request_as(caller, method, path)
            .json(&body)
            .send()
            .await
            .unwrap()
    };

    // Disabling is immediate, and the disabled approver still counts.
    let out = json!({"roles": ["approver"], "disabled": true});
    assert_eq!(
        send("operator/zhang", Method::PUT, "/v1/users/li", out)
            .await
            .status(),
        200
    );

    for (method, path, body) in [
        (Method::PUT, "/v1/users/li", json!({"roles": ["approver"]})),
        (
            Method::PUT,
            "/v1/users/li",
            json!({"roles": ["member"], "disabled": true}),
        ),
        (Method::POST, "/v1/users/li/reset", json!({})),
        (Method::DELETE, "/v1/users/li", json!({})),
    ] {
        expect_awaiting(send("operator/zhang", method, path, body).await).await;
    }

    // The holder of the CA can regain access by issuing a second operator certificate.
    let requested = expect_awaiting(
        send(
            "operator/zhang",
            Method::PUT,
            "/v1/users/zhao",
            json!({"roles": ["approver"]}),
        )
        .await,
    )
    .await;

    let own = problem(
        send(
            "operator/zhang",
            Method::POST,
            &approval(&requested),
            json!({}),
        )
        .await,
    )
    .await;
    assert!(own.detail.contains("another operator"), "{own}");
    assert_eq!(
        send(
            "operator/wang",
            Method::POST,
            &approval(&requested),
            json!({})
        )
        .await
        .status(),
        200
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn request_is_withdrawn_or_rejected() {
    let mut server = TestServer::start().await;
    let console = server.open_console().await;
    let admin = signed_in(&server, console, "admin", &["administrator"]).await;
    let li = signed_in(&server, console, "li", &["approver"]).await;
    let zhao = signed_in(&server, console, "zhao", &["administrator", "operator"]).await;
    let call = |operation: &OperationResponse, verb: &str| {
        format!(
            "/v1/operations/{}/{verb}",
            operation.operation.metadata.name
        )
    };

    for (role, caller, what, state) in [
        ("member", &admin, "withdrawn", OperationState::Cancelled),
        ("operator", &li, "rejected", OperationState::Rejected),
    ] {
        let create = admin
            .request(Method::PUT, "/v1/users/wang")
            .json(&json!({"roles": [role]}));
        let requested = expect_awaiting(create.send().await.unwrap()).await;
        let reject = async |caller: &Browser| {
            caller
                .request(Method::POST, &call(&requested, "reject"))
                .send()
                .await
                .unwrap()
        };
        assert_eq!(
            problem(reject(&zhao).await).await.code,
            Code::Forbidden,
            "neither requester nor approver"
        );

        let rejected: Operation = reject(caller).await.json().await.unwrap();
        assert_eq!(rejected.status.state, state);
        assert_eq!(rejected.status.events.last().unwrap().name, what);
        assert_eq!(
            problem(reject(caller).await).await.code,
            Code::Rejected,
            "already finished"
        );

        let approve = li
            .request(Method::POST, &call(&requested, "approve"))
            .json(&json!({}));
        assert_eq!(
            problem(approve.send().await.unwrap()).await.code,
            Code::Rejected
        );
    }

    assert_eq!(
        server
            .request(Method::GET, "/v1/users/wang")
            .send()
            .await
            .unwrap()
            .status(),
        404
    );

    let actual = server
        .get("/v1/audit?action=operations.reject&result=done")
        .await;
    let caller: Vec<&Value> = actual["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| &entry["user"])
        .collect();
    assert_eq!(caller, ["li", "admin"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn stale_request_cannot_enable_user() {
    let mut server = TestServer::start().await;
    let console = server.open_console().await;
    signed_in(&server, console, "li", &["approver"]).await;

    let mut wang = signed_in(&server, console, "wang", &["operator"]).await;
    let put = async |body: Value| server.try_put("/v1/users/wang", &body).await;
    let approve = async |requested: &OperationResponse| {
        let request = server.request_as("operator/another", Method::POST, &approval(requested));
        request.json(&json!({})).send().await.unwrap()
    };
    let requested = expect_awaiting(put(json!({"roles": ["operator", "member"]})).await).await;
    assert_eq!(
        put(json!({"roles": ["operator"], "disabled": true}))
            .await
            .status(),
        200
    );
    assert_eq!(
        problem(approve(&requested).await).await.code,
        Code::RevisionConflict
    );
    assert_eq!(wang.sign_in("wang", PASSWORD).await.status(), 401);

    // The summary shows the approver that the user is disabled.
    let requested = expect_awaiting(put(json!({"roles": ["operator"]})).await).await;
    let actual = &requested.operation.status.events[0].reason;
    assert!(
        actual.contains("change wang (disabled) from operator"),
        "{actual}"
    );
    assert_eq!(approve(&requested).await.status(), 200);
    assert_eq!(wang.sign_in("wang", PASSWORD).await.status(), 200);
}

/// Moves all approval deadlines into the past.
async fn expire_approvals(server: &mut TestServer) {
    server.kill();
    let store = server.open_store().await;
    for entry in store.list("operations/").await.unwrap().entries {
        let mut operation: Value = serde_json::from_slice(&entry.value).unwrap();
        operation["status"]["approval"]["expires_at"] = json!("2026-01-01T00:00:00Z");
        let txn = Txn::new().put(&*entry.key, operation.to_string());
        assert!(store.transact(txn).await.unwrap().committed().is_some());
    }

    drop(store);
    server.restart().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn unapproved_request_expires() {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    signed_in(&server, console, "li", &["approver"]).await;
    server.put("/v1/datacenters/d", &data_center(14)).await;

    let delete = async |server: &TestServer| {
        server
            .request(Method::DELETE, "/v1/datacenters/d")
            .send()
            .await
            .unwrap()
    };
    let late = expect_awaiting(delete(&server).await).await;
    expire_approvals(&mut server).await;

    let approve = async |server: &TestServer, requested: &OperationResponse| {
        let request = server.request_as("operator/wang", Method::POST, &approval(requested));
        request.json(&json!({})).send().await.unwrap()
    };
    assert_eq!(
        problem(approve(&server, &late).await).await.code,
        Code::Rejected
    );

    let started = Instant::now();
    let ended = loop {
        let ended = operation(&server, &late.operation.metadata.name).await;
        if ended.status.state == OperationState::Cancelled {
            break ended;
        }

        assert!(
            started.elapsed() < DEADLINE,
            "the request did not expire: {ended:?}"
        );
    };
    assert_eq!(ended.status.events.last().unwrap().name, "expired");
    assert_eq!(
        server.get("/v1/datacenters/d").await["metadata"]["name"],
        "d"
    );

    // A new request is accepted once the cache has the expiry.
    let again = loop {
        let requested = delete(&server).await;
        if requested.status() == 202 {
            break expect_awaiting(requested).await;
        }

        assert!(
            started.elapsed() < DEADLINE,
            "{}",
            requested.text().await.unwrap()
        );
    };

    assert_eq!(approve(&server, &again).await.status(), 200);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn deletion_is_rechecked_on_approval() {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    let approver = signed_in(&server, console, "li", &["approver"]).await;
    server.put("/v1/datacenters/d", &data_center(14)).await;

    let delete = async |path: &str| server.request(Method::DELETE, path).send().await.unwrap();
    let used = problem(delete("/v1/datacenters/a").await).await;
    assert!(
        used.detail.contains("in use"),
        "validation precedes approval: {used}"
    );

    let requested = expect_awaiting(delete("/v1/datacenters/d").await).await;
    assert_eq!(
        server.get("/v1/datacenters/d").await["metadata"]["name"],
        "d"
    );

    let mut shop = dujiang_harness::server::application();
    shop["spec"]["data_centers"] = json!(["a", "b", "c", "d"]);
    approve_as_another(
        &server,
        server.try_put("/v1/applications/shop", &shop).await,
    )
    .await;

    let approve = async || {
        approver
            .request(Method::POST, &approval(&requested))
            .json(&json!({}))
            .send()
            .await
            .unwrap()
    };
    let used = problem(approve().await).await;
    assert!(used.detail.contains("in use"), "{used}");

    let shop = dujiang_harness::server::application();
    approve_as_another(
        &server,
        server.try_put("/v1/applications/shop", &shop).await,
    )
    .await;
    assert_eq!(approve().await.status(), 200);
    assert_eq!(
        server
            .request(Method::GET, "/v1/datacenters/d")
            .send()
            .await
            .unwrap()
            .status(),
        404
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn competing_request_waits_for_the_decision_and_its_reason() {
    let mut server = TestServer::with_platform().await;
    make_cloud(&server).await;
    let production = json!({"spec": {"zone": "internal"}});
    server
        .put("/v1/environments/prod?scope=emei/web", &production)
        .await;
    let console = server.open_console().await;
    let li = signed_in(&server, console, "li@emei", &["member@emei"]).await;
    let wang = signed_in(&server, console, "wang", &["approver", "auditor"]).await;

    let change = async |value: &str| {
        let request = li.request(Method::PUT, "/v1/configs/shared-config?scope=emei/web/prod");
        let body = json!({"spec": {"values": {}, "documents": {"DEFAULT_GROUP/limit.txt": value}}});
        request.json(&body).send().await.unwrap()
    };
    let first = expect_awaiting(change("1").await).await.operation;
    let refused = problem(change("2").await).await;
    assert_eq!(refused.code, Code::AwaitingApproval);
    assert!(refused.detail.contains(first.name()), "{refused}");

    let reject = wang.request(
        Method::POST,
        &format!("/v1/operations/{}/reject", first.name()),
    );
    let rejected = reject
        .json(&json!({"reason": "额度过低"}))
        .send()
        .await
        .unwrap();
    let rejected: Operation = rejected.json().await.unwrap();
    assert!(
        rejected
            .status
            .events
            .last()
            .unwrap()
            .reason
            .ends_with("额度过低")
    );
    expect_awaiting(change("2").await).await;

    let history = server
        .get("/v1/audit?object=configs/shared-config&scope=emei/web/prod")
        .await;
    let history: AuditPage = serde_json::from_value(history).unwrap();
    let users: Vec<&str> = history
        .items
        .iter()
        .map(|entry| entry.user.as_str())
        .collect();
    assert_eq!(users, ["li@emei", "wang", "li@emei", "li@emei"]);
    assert_eq!(
        server.get("/v1/audit?user=li&action=resources.write").await["items"][0]["user"],
        "li@emei"
    );
}
