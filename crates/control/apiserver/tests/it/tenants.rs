//! Tenant isolation, quotas, zone approval, environment expiry and invoicing, without an engine.

use std::net::SocketAddr;

use dujiang_iaas::billing::Month;
use dujiang_iaas::billing::metering::Interval;
use dujiang_iaas::kinds::Meter;
use dujiang_store::Txn;
use dujiang_types::{Code, Scope};
use jiff::{SignedDuration, Timestamp};
use reqwest::Method;
use serde_json::{Value, json};

use crate::browser::{Browser, signed_in};
use crate::server::{TestServer, problem, unit};

/// The id of the resource at `SCOPE/NAME`.
pub(crate) fn id(path: &str) -> String {
    Scope::PLATFORM.resolve_id(path).unwrap()
}

/// Creates the catalog and two tenants, one of whose names starts with the other.
pub(crate) async fn make_cloud(server: &TestServer) {
    let prices = json!({"cpu": "0.12", "memory": "0.04", "storage": "0.0007", "instance": "0.35", "database": "0.9", "address": "0.02", "balancer": "0.1"});
    let zone = |approval, hours| json!({"approval": approval, "flavors": ["small", "large"], "images": ["linux"], "retention_hours": hours});
    for (key, spec) in [
        (
            "flavors/small",
            json!({"cpu": 1, "memory_mib": 64, "disk_gib": 1}),
        ),
        (
            "flavors/large",
            json!({"cpu": 2, "memory_mib": 128, "disk_gib": 2}),
        ),
        ("images/linux", json!({})),
        ("zones/dev-test", zone(false, 0)),
        ("zones/internal", zone(true, 1)),
        (
            "pricelists/first",
            json!({"effective_from": "2020-01-01T00:00:00Z", "currency": "EUR", "prices": prices}),
        ),
    ] {
        server
            .put(&format!("/v1/{key}"), &json!({"spec": spec}))
            .await;
    }

    for tenant in ["emei", "emeishan"] {
        server
            .put(
                &format!("/v1/tenants/{tenant}"),
                &json!({"spec": {"shares": {"shop": 40}}}),
            )
            .await;
        server
            .put(
                &format!("/v1/projects/web?scope={tenant}"),
                &json!({"spec": {}}),
            )
            .await;
        server
            .put(
                &format!("/v1/environments/dev?scope={tenant}/web"),
                &json!({"spec": {"zone": "dev-test"}}),
            )
            .await;
    }
}

async fn start() -> (TestServer, SocketAddr) {
    let mut server = TestServer::with_platform().await;
    make_cloud(&server).await;
    let console = server.open_console().await;
    (server, console)
}

/// Returns the status and the body.
pub(crate) async fn send(
    browser: &Browser,
    method: Method,
    path: &str,
    body: &Value,
) -> (u16, String) {
    let response = browser
        .request(method, path)
        .json(body)
        .send()
        .await
        .unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

pub(crate) async fn put(browser: &Browser, key: &str, spec: Value) -> (u16, Value) {
    let (status, body) = send(
        browser,
        Method::PUT,
        &format!("/v1/{key}"),
        &Value::from_iter([("spec", spec)]),
    )
    .await;
    (status, serde_json::from_str(&body).unwrap())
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
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn invoices_are_issued_once_and_corrected_by_new_lines() {
    let (mut server, _) = start().await;
    server
        .wait_for("/v1/billing/costs", |costs| {
            costs["tenants"]["emei"].is_string()
        })
        .await;
    let last: Month = "2099-01".parse().unwrap();

    // Billing time resumes from a stored time in the future, so no month ends during the test.
    server.kill();
    let store = server.open_store().await;
    let clock = Txn::new().put("billing/clock", (last.seconds().end + 3_600).to_string());
    let intervals = store.list(Interval::PREFIX).await.unwrap().entries;
    let reset = intervals
        .iter()
        .fold(clock, |txn, interval| txn.delete(&*interval.key));
    assert!(
        store
            .transact(reset.delete("billing/invoiced-until"))
            .await
            .unwrap()
            .committed()
            .is_some()
    );
    drop(store);
    server.restart().await;

    let start = last.seconds().start;
    let name = format!("emei-{last}");
    let payer = "emei".to_owned();
    let resource = format!("machines/{}", id("emei/web/dev/web"));
    let scope = "emei/web/dev".to_owned();
    let interval = Interval {
        payer,
        resource,
        scope,
        quantities: [(Meter::Cpu, 2)].into(),
        start,
        end: Some(start + 36_000),
    };
    let mut restart_with = async |txn: Txn| {
        server.kill();
        assert!(
            server
                .open_store()
                .await
                .transact(txn)
                .await
                .unwrap()
                .committed()
                .is_some()
        );

        server.restart().await;
    };
    restart_with(Txn::new().put(interval.key(), json!(interval).to_string())).await;
    let invoice = server
        .wait_for("/v1/invoices", |list| list["items"][0].is_object())
        .await["items"][0]
        .take();
    assert_eq!(
        (&invoice["metadata"]["name"], &invoice["spec"]["total"]),
        (&json!(name), &json!("2.40"))
    );
    let path = format!("/v1/invoices/{name}?scope=emei");
    assert_eq!(server.try_put(&path, &invoice).await.status(), 405);
    assert_eq!(
        server
            .request(Method::DELETE, &path)
            .send()
            .await
            .unwrap()
            .status(),
        409
    );
    let credit = json!({"spec": {"invoice": name, "amount": "-1.00", "reason": "outage"}});
    server
        .put(
            &format!("/v1/adjustments/{name}-outage?scope=emei"),
            &credit,
        )
        .await;

    // The next leader closes the last month again, and then the current one.
    let next = Month::of(last.seconds().end);
    server.kill();
    let txn = Txn::new()
        .delete("billing/invoiced-until")
        .put("billing/clock", next.seconds().end.to_string());
    assert!(
        server
            .open_store()
            .await
            .transact(txn)
            .await
            .unwrap()
            .committed()
            .is_some()
    );
    server.restart().await;
    server
        .wait_for(
            &format!("/v1/adjustments/{name}-outage?scope=emei"),
            |document| document["status"]["billed_in"] == format!("emei-{next}"),
        )
        .await;
    assert_eq!(server.get(&path).await, invoice);
    assert_eq!(
        server
            .get(&format!("/v1/invoices/emei-{next}?scope=emei"))
            .await["spec"]["adjustments"][format!("{name}-outage")],
        credit["spec"]
    );
}
