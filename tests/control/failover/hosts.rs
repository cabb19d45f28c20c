//! Hosts in the API server: placement, per-host credentials, the admission of drains, and revocation.

use dujiang_api::operation::Operation;
use dujiang_api::postgres::access::DatabaseCredentials;
use dujiang_api::protocol::AgentReply;
use dujiang_api::unit::Unit;
use dujiang_harness::browser::signed_in;
use dujiang_harness::fleet::{dc, request_move, serving};
use dujiang_harness::server::{TestServer, data_center, host, problem, unit};
use dujiang_harness::sse::Reader;
use dujiang_pki::SigningRequest;
use dujiang_types::Code;
use dujiang_types::versioned_secret::HostKeys;
use reqwest::{Method, Response};
use serde_json::{Value, json};

use crate::apiserver::join::{join, token};

const SECOND: &str = "dc/a/host/a2/agent";

/// Adds the host `a2` to the data center `a`, and waits until the server's cache has it.
async fn add_second_host(server: &TestServer) {
    server
        .put("/v1/hosts/a2", &host("a", "127.0.11.2", false))
        .await;
    server.wait_for_cache().await;
}

async fn request(server: &TestServer, kind: &str, host: &str) -> Response {
    let body = json!({"type": kind, "params": {"host": host}});
    server
        .request(Method::POST, "/v1/operations")
        .json(&body)
        .send()
        .await
        .unwrap()
}

async fn create_unit(server: &TestServer, name: &str, slots: &str) -> Unit {
    let mut document = unit(slots, 0, "synchronous");
    document["spec"].as_object_mut().unwrap().remove("port");
    serde_json::from_value(server.put(&format!("/v1/units/{name}"), &document).await).unwrap()
}

#[tokio::test]
async fn places_by_capacity_and_waits_for_more() {
    let server = TestServer::with_platform().await;
    let mut small = host("a", "127.0.11.1", true);
    small["spec"]["capacity"] = json!({"databases": 1});
    server.put("/v1/hosts/a", &small).await;
    assert_eq!(
        create_unit(&server, "u1", "0-9")
            .await
            .status
            .placement
            .len(),
        3
    );
    let status = create_unit(&server, "u2", "10-19").await.status;
    assert_eq!(
        (status.host_in(&dc("a")), status.placement[&dc("b")].port),
        (None, 15_001)
    );
    assert!(
        status.conditions[0]
            .reason
            .contains("no host in a has free capacity"),
        "{status:?}"
    );

    add_second_host(&server).await;
    while server.get("/v1/units/u2").await["status"]["placement"]["a"]["host"] != "a2" {}
    assert!(server.get("/v1/units/u2").await["status"]["conditions"].is_null());
    let rejected = problem(
        server
            .request(Method::DELETE, "/v1/hosts/a2")
            .send()
            .await
            .unwrap(),
    )
    .await;
    assert!(rejected.detail.contains("u2"), "{rejected}");
}

#[tokio::test]
async fn host_gets_nothing_of_its_neighbor() {
    let server = TestServer::with_platform().await;
    let mut fleet = serving(&server).await;
    add_second_host(&server).await;
    let keys = async |caller| {
        let response = server
            .request_as(caller, Method::GET, "/v1/keyring")
            .send()
            .await
            .unwrap();
        response.json::<HostKeys>().await.unwrap().passwords.len()
    };
    assert_eq!((keys("dc/a/agent").await, keys(SECOND).await), (1, 0));

    // The neighbor claims the primary's replica.
    let report = fleet.report_of(&dc("a"));
    let send = |path: &str| {
        server
            .request_as(SECOND, Method::POST, path)
            .json(&report)
            .send()
    };
    assert_eq!(
        problem(send("/v1/agents/a/report").await.unwrap())
            .await
            .code,
        Code::Forbidden
    );
    assert!(!report.renew.is_empty());
    assert!(
        send("/v1/agents/a2/report")
            .await
            .unwrap()
            .json::<AgentReply>()
            .await
            .unwrap()
            .leases
            .is_empty()
    );

    let key = SigningRequest::new().unwrap();
    for (name, status) in [
        ("host/a2/gateway", 200),
        ("gateway", 403),
        ("host/a2/store", 403),
    ] {
        let body = json!({"requests": [{"name": format!("spiffe://test/dc/a/{name}"), "request": key.pem()}]});
        let response = server
            .request_as(SECOND, Method::POST, "/v1/identities")
            .json(&body)
            .send()
            .await
            .unwrap();
        assert_eq!(response.status(), status, "{name}");
    }
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn drain_needs_capacity_and_excludes_uncordon() {
    let server = TestServer::with_platform().await;
    let mut fleet = serving(&server).await;
    let rejected = problem(request(&server, "drain-host", "a").await).await;
    assert!(
        rejected
            .detail
            .contains("unit-1 cannot leave a: a has no active host"),
        "{rejected}"
    );

    add_second_host(&server).await;
    let report = json!({"dc": "a", "session": "s", "sequence": 1, "units": {}, "instances": {}, "renew": {}});
    server
        .request_as(SECOND, Method::POST, "/v1/agents/a2/report")
        .json(&report)
        .send()
        .await
        .unwrap();
    assert_eq!(request(&server, "drain-host", "a").await.status(), 201);
    assert_eq!(
        problem(request(&server, "uncordon-host", "a").await)
            .await
            .code,
        Code::Rejected
    );

    // The primary moves first, and the replica leaves its host only when no claim names it.
    let released = |unit: &Unit| {
        let status = &unit.status;
        let a = dc("a");
        let has_left = status.host_in(&a).is_none_or(|host| host.as_str() != "a");
        assert!(!has_left || status.home != a);
        assert!(status.host_in(&a).is_some() || !status.is_claimed(&a));
        has_left
    };
    fleet.until(&server, "released", released).await;
    assert_eq!(
        server.get("/v1/hosts/a").await["status"]["phase"],
        "draining",
        "the new replica is not streaming"
    );
}

#[tokio::test]
async fn only_one_host_is_in_maintenance() {
    let server = TestServer::with_platform().await;
    add_second_host(&server).await;
    let enter = |host: &str| {
        let body = json!({"type": "drain-host", "params": {"host": host, "keep_replicas": true}});
        let request = server.request(Method::POST, "/v1/operations");
        request.json(&body).send()
    };

    assert_eq!(enter("a2").await.unwrap().status(), 201);
    let is_done = |list: &Value| list["items"][0]["status"]["state"] == "succeeded";
    server.wait_for("/v1/operations", is_done).await;
    server.wait_for_cache().await;

    let refusal = problem(enter("b").await.unwrap()).await;
    assert!(refusal.detail.contains("a2 is out of service"), "{refusal}");
}

#[tokio::test]
async fn removal_revokes_certificates_and_name() {
    let server = TestServer::with_platform().await;
    add_second_host(&server).await;
    let (_, secret) = token(&server, "a2", 600).await;
    let reply: Value = join(&server, &secret, &SigningRequest::new().unwrap())
        .await
        .unwrap()
        .json()
        .await
        .unwrap();
    assert!(
        reply["certificate"].is_string() && reply["files"].is_null(),
        "only control hosts get keys"
    );

    let delete = async || {
        server
            .request(Method::DELETE, "/v1/hosts/a2")
            .send()
            .await
            .unwrap()
    };
    assert!(
        problem(delete().await)
            .await
            .detail
            .contains("dujiang host drain a2")
    );
    assert_eq!(request(&server, "drain-host", "a2").await.status(), 201);
    while server.get("/v1/hosts/a2").await["status"]["phase"] != "drained" {}
    assert_eq!(delete().await.status(), 204);
    server.wait_for_cache().await;
    assert!(server.get("/v1/routing").await["mesh"]["a2"].is_null());

    for caller in [SECOND, "dc/a/host/a2/gateway"] {
        let denied = problem(
            server
                .request_as(caller, Method::GET, "/v1/routing")
                .send()
                .await
                .unwrap(),
        )
        .await;
        assert_eq!(denied.code, Code::Forbidden, "{caller}");
    }
    let again = server
        .request(Method::PUT, "/v1/hosts/a2")
        .json(&host("a", "127.0.11.2", false))
        .send();
    assert!(
        problem(again.await.unwrap())
            .await
            .detail
            .contains("revoked")
    );
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn assignment_omits_the_units_of_other_hosts() {
    let server = TestServer::with_platform().await;
    let mut fleet = serving(&server).await;
    add_second_host(&server).await;

    let watch =
        |host: &str| server.request_as(SECOND, Method::GET, &format!("/v1/agents/{host}/watch"));
    assert_eq!(
        problem(watch("a").send().await.unwrap()).await.code,
        Code::Forbidden
    );

    let mut other = Reader::open(watch("a2")).await;
    let mut own =
        Reader::open(server.request_as("dc/b/agent", Method::GET, "/v1/agents/b/watch")).await;
    for (reader, has_unit) in [(&mut other, false), (&mut own, true)] {
        let snapshot = reader.next().await.unwrap();
        assert_eq!(snapshot.data.to_string().contains("unit-1"), has_unit);
    }

    fleet.tick(&server).await;
    request_move(&server, "b").await;
    fleet
        .until(&server, "moved", |unit| unit.status.home == dc("b"))
        .await;

    // Every agent receives the new data center, which therefore ends the comparison.
    server.put("/v1/datacenters/d", &data_center(14)).await;

    let unit_phases = async |mut reader: Reader| {
        let mut phases = Vec::new();
        loop {
            let data = reader.next().await.unwrap().data;
            if data["data_centers"]["d"].is_object() {
                return phases;
            }
            phases.extend(
                data.pointer("/units/unit-1/status/phase/name")
                    .map(Value::to_string),
            );
        }
    };

    assert!(
        unit_phases(own)
            .await
            .contains(&json!("holding").to_string())
    );
    assert_eq!(unit_phases(other).await, [""; 0]);
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn database_credentials_are_for_operators_and_open_no_api() {
    let mut server = TestServer::with_platform().await;
    serving(&server).await;

    let path = "/v1/applications/shop/database-credentials";
    let key = SigningRequest::new().unwrap();
    let body = json!({"request": key.pem()});
    let console = server.open_console().await;
    let team = signed_in(&server, console, "wu", &["application-team"]).await;
    for request in [
        team.request(Method::POST, path),
        server.request_as("dc/a/agent", Method::POST, path),
    ] {
        assert_eq!(
            problem(request.json(&body).send().await.unwrap())
                .await
                .code,
            Code::Forbidden
        );
    }

    let response = server
        .request(Method::POST, path)
        .json(&body)
        .send()
        .await
        .unwrap();
    assert_eq!(
        response
            .json::<DatabaseCredentials>()
            .await
            .unwrap()
            .passwords
            .len(),
        1
    );
    assert!(
        server
            .request_as("readonly", Method::GET, "/v1/status")
            .send()
            .await
            .is_err()
    );
    assert_eq!(
        server.get("/v1/units/unit-1/losses").await["unreachable"]
            .as_object()
            .unwrap()
            .len(),
        3
    );
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn fault_needs_a_running_drill_and_is_injected_once() {
    let server = TestServer::with_platform().await;
    serving(&server).await;

    let drill =
        json!({"type": "drill", "params": {"kind": "units", "object": "unit-1", "attended": true}});
    let response = server
        .request(Method::POST, "/v1/operations")
        .json(&drill)
        .send()
        .await
        .unwrap();
    let path = format!(
        "/v1/operations/{}",
        response.json::<Operation>().await.unwrap().name()
    );

    let inject = async || {
        problem(
            server
                .request(Method::POST, &format!("{path}/fault"))
                .send()
                .await
                .unwrap(),
        )
        .await
    };
    assert!(inject().await.detail.contains("not a running drill"));

    server
        .put(
            &format!("{path}/status"),
            &json!({"state": "running", "events": []}),
        )
        .await;
    assert!(
        inject()
            .await
            .detail
            .contains("cannot inject the fault on a: the agent is unreachable")
    );
    assert!(inject().await.detail.contains("already injected"));
}
