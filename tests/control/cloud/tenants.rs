//! Tenant isolation, quotas, zone approval and environment expiry, without an engine.

use std::net::SocketAddr;

use dujiang_api::application::ApplicationSpec;
use dujiang_control_core::cache::ResourceCache;
use dujiang_harness::browser::signed_in;
use dujiang_harness::fake_hosts;
use dujiang_harness::server::{TestServer, problem, unit};
use dujiang_harness::tenants::{id, make_cloud, put, send};
use dujiang_types::Code;
use jiff::{SignedDuration, Timestamp};
use reqwest::Method;
use serde_json::json;

use crate::apiserver::deletion::{WEB, web};

async fn start() -> (TestServer, SocketAddr) {
    let mut server = TestServer::with_platform().await;
    make_cloud(&server).await;
    let console = server.open_console().await;
    (server, console)
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn tenant_sees_nothing_of_another() {
    let (server, console) = start().await;
    let li = signed_in(&server, console, "li", &["tenant-admin@emei"]).await;
    let wang = signed_in(&server, console, "wang", &["tenant-admin@emeishan"]).await;
    let mut watch = li.request(Method::GET, "/v1/watch").send().await.unwrap();
    for (user, tenant) in [(&wang, "emeishan"), (&li, "emei")] {
        assert_eq!(
            put(
                user,
                &format!("environments/prod?scope={tenant}/web"),
                json!({"zone": "internal"})
            )
            .await
            .0,
            202
        );
        assert_eq!(
            put(user, &format!("projects/old?scope={tenant}"), json!({}))
                .await
                .0,
            201
        );
        assert_eq!(
            send(
                user,
                Method::DELETE,
                &format!("/v1/projects/old?scope={tenant}"),
                &json!({})
            )
            .await
            .0,
            200
        );
    }
    let mut events = String::new();
    while !events.contains("event: delete") || !events.contains(&id("emei/old")) {
        events += &String::from_utf8_lossy(&watch.chunk().await.unwrap().unwrap());
    }
    assert!(
        events.contains("emei/web/prod")
            && !events.contains("emeishan")
            && !events.contains("\"kind\":\"Unit\""),
        "{events}"
    );

    server
        .wait_for("/v1/billing/costs", |costs| {
            costs["tenants"]["emeishan"].is_string()
        })
        .await;
    for path in [
        "tenants",
        "projects",
        "environments",
        "operations",
        "audit",
        "status",
        "billing/costs",
        "billing/export",
    ] {
        let (status, body) = send(&li, Method::GET, &format!("/v1/{path}"), &json!({})).await;
        assert!(
            status == 200
                && body.contains("emei")
                && !body.contains("emeishan")
                && !body.contains("wang"),
            "{path}: {body}"
        );
    }
    let (_, status) = send(&li, Method::GET, "/v1/status", &json!({})).await;
    assert!(
        ["units", "agents", "gateways"]
            .iter()
            .all(|field| status.contains(&format!("\"{field}\":{{}}"))),
        "{status}"
    );
    for path in [
        "units?scope=union",
        "pools",
        "users",
        "logs?scope=union",
        "evidence",
        "billing/costs?scope=emeishan",
        "flows/check?from=emei/web/dev&to=emeishan/web/dev&port=1",
    ] {
        assert_eq!(li.get(&format!("/v1/{path}")).await, 403, "{path}");
    }
    // The response does not depend on whether the other tenant's resource exists.
    for name in ["emeishan/web/dev", "emeishan/web/none"] {
        let path = format!("/v1/environments/{}", id(name));
        let undelete =
            json!({"type": "undelete", "params": {"kind": "environments", "object": id(name)}});
        for (method, path, body) in [
            (Method::GET, &*path, json!({})),
            (Method::PUT, &path, json!({})),
            (Method::DELETE, &path, json!({})),
            (Method::POST, "/v1/operations", undelete),
        ] {
            assert_eq!(
                send(&li, method.clone(), path, &body).await.0,
                403,
                "{method} {name}"
            );
        }

        let rule = json!({"from": name, "to": "emei/web/dev", "ports": [80], "reason": "test"});
        assert_eq!(
            put(&li, "flowrules/in?scope=emei/web/dev", rule).await.0,
            403
        );
    }
    let application = server
        .request_as("dc/a/application/shop", Method::GET, "/v1/tenants")
        .send()
        .await
        .unwrap();
    assert_eq!(application.status(), 403);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn administrator_cannot_change_own_scope() {
    let (server, console) = start().await;
    let li = signed_in(&server, console, "li", &["tenant-admin@emei/web"]).await;
    let member = signed_in(&server, console, "wang", &["member@emei"]).await;
    let environment = json!({"zone": "dev-test"});
    for (user, key, spec, status) in [
        (&li, "tenants/emei", json!({}), 403),
        (&li, "projects/web?scope=emei", json!({}), 403),
        (&li, "zones/internal", json!({"approval": false}), 403),
        (
            &li,
            "environments/test?scope=emei/web",
            environment.clone(),
            201,
        ),
        (
            &member,
            "environments/other?scope=emei/web",
            environment,
            403,
        ),
        (
            &member,
            "externalsystems/host?scope=emei/web/dev",
            json!({"address": "10.9.0.1", "health_port": 22}),
            403,
        ),
        (
            &member,
            "machines/web?scope=emei/web/dev",
            json!({"flavor": "small", "image": "linux"}),
            409,
        ),
    ] {
        assert_eq!(put(user, key, spec).await.0, status, "{key}");
    }

    assert_eq!(
        (
            member.get("/v1/flavors").await.as_u16(),
            member.get("/v1/audit").await.as_u16()
        ),
        (200, 403)
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn approval_applies_the_request_unless_it_is_stale() {
    let (server, console) = start().await;
    let li = signed_in(&server, console, "li", &["tenant-admin@emei"]).await;
    let approval = async |cpu: u32| {
        let (status, operation) = put(
            &li,
            "environments/prod?scope=emei/web",
            json!({"zone": "internal", "quota": {"cpu": cpu}}),
        )
        .await;
        assert_eq!(status, 202);

        format!(
            "/v1/operations/{}/approve",
            operation["metadata"]["name"].as_str().unwrap()
        )
    };

    let first = approval(1).await;
    let second = approval(2).await;
    assert_eq!(li.get("/v1/environments/prod?scope=emei/web").await, 404);
    assert_eq!(send(&li, Method::POST, &first, &json!({})).await.0, 403);

    for (path, status) in [(&first, 200), (&second, 409)] {
        assert_eq!(
            server
                .request(Method::POST, path)
                .send()
                .await
                .unwrap()
                .status(),
            status
        );
    }

    assert_eq!(
        server.get("/v1/environments/prod?scope=emei/web").await["spec"]["quota"]["cpu"],
        1
    );
    assert_eq!(
        send(
            &li,
            Method::POST,
            &second.replace("approve", "reject"),
            &json!({})
        )
        .await
        .0,
        200
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_five_parallel_requests_gets_the_last_unit_of_quota() {
    let (server, _) = start().await;
    server
        .put(
            "/v1/tenants/emei",
            &json!({"spec": {"shares": {"shop": 40}, "quota": {"databases": 1}}}),
        )
        .await;

    let create = async |index: u16| {
        server
            .try_put(
                &format!("/v1/units/unit-{index}"),
                &unit(&format!("{index}-{index}"), 5400 + index, "synchronous"),
            )
            .await
    };
    let mut responses = futures_util::future::join_all((1..=5).map(create)).await;
    responses.retain(|response| response.status() != 201);
    assert_eq!(responses.len(), 4);

    for response in responses {
        assert_eq!(problem(response).await.code, Code::QuotaExceeded);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn expired_environment_takes_its_resources() {
    let (server, _) = start().await;
    let environment =
        |expiry: Option<Timestamp>| json!({"spec": {"zone": "dev-test", "expires_at": expiry}});
    server
        .put("/v1/environments/trial?scope=emei/web", &environment(None))
        .await;

    let system = json!({"spec": {"address": "127.0.0.1", "health_port": server.address().port()}});
    server
        .put("/v1/externalsystems/host?scope=emei/web/trial", &system)
        .await;
    server
        .wait_for(
            "/v1/externalsystems/host?scope=emei/web/trial",
            |document| document["status"]["conditions"][0]["status"] == "True",
        )
        .await;
    server
        .put(
            "/v1/environments/trial?scope=emei/web",
            &environment(Some(Timestamp::now() + SignedDuration::from_secs(5))),
        )
        .await;
    server
        .wait_for("/v1/environments", |list| {
            !list.to_string().contains("trial")
        })
        .await;
    assert_eq!(server.get("/v1/externalsystems").await["items"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn outbound_access_needs_a_platform_approver_and_a_foreign_address() {
    let (server, console) = start().await;
    let registered = |address: &str| json!({"address": address, "health_port": 443});
    let outbound =
        |address: &str| json!({"address": address, "health_port": 443, "outbound_only": true});
    let neighbor = "/v1/externalsystems/host?scope=emeishan/web/dev";
    server
        .put(neighbor, &json!({"spec": registered("192.0.2.7")}))
        .await;

    let li = signed_in(&server, console, "li", &["tenant-admin@emei"]).await;
    let wang = signed_in(&server, console, "wang", &["approver@emei"]).await;
    let key = "externalsystems/sms?scope=emei/web/dev";
    assert_eq!(put(&li, key, registered("203.0.113.7")).await.0, 403);
    for address in ["127.0.11.1", "10.42.0.1", "192.0.2.7"] {
        assert_eq!(put(&li, key, outbound(address)).await.0, 409, "{address}");
    }

    let (status, operation) = put(&li, key, outbound("203.0.113.7")).await;
    assert_eq!(status, 202);
    let name = operation["metadata"]["name"].as_str().unwrap();
    let approval = format!("/v1/operations/{name}/approve");
    assert_eq!(
        send(&wang, Method::POST, &approval, &json!({})).await.0,
        403
    );
    let approved = server
        .request(Method::POST, &approval)
        .send()
        .await
        .unwrap();
    assert_eq!(approved.status(), 200);

    let moved = json!({"spec": registered("203.0.113.7")});
    assert_eq!(server.try_put(neighbor, &moved).await.status(), 409);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn outbound_access_never_reaches_an_address_that_a_host_reports() {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    let hosts = fake_hosts::start(&server).await;

    let mut application = web("web.localhost");
    application["spec"]["database"] = json!(false);
    server.put(WEB, &application).await;
    let system =
        json!({"spec": {"address": "203.0.113.7", "health_port": 443, "outbound_only": true}});
    server
        .put("/v1/externalsystems/sms?scope=emei/web/dev", &system)
        .await;

    let is_open = |cache: &ResourceCache| {
        let application = cache.get::<ApplicationSpec>(&id("emei/web/dev/web"));
        !application.unwrap().status.flows.egress.is_empty()
    };
    let report = |address: [u8; 4]| {
        let mut world = hosts.world.state();
        world
            .addresses
            .insert("b".parse().unwrap(), [address.into()].into());
    };
    hosts.until(&server, "open", &is_open).await;

    report([203, 0, 113, 7]);
    hosts
        .until(&server, "suspended", &|cache| !is_open(cache))
        .await;
    let second = server
        .try_put("/v1/externalsystems/mail?scope=emei/web/dev", &system)
        .await;
    assert_eq!(second.status(), 409);

    report([203, 0, 113, 8]);
    hosts.until(&server, "open again", &is_open).await;
}
