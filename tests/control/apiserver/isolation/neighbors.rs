//! Two tenants that use the same names, each without help from the platform's staff.

use dujiang_api::Document;
use dujiang_harness::browser::{Browser, signed_in};
use dujiang_harness::server::{TestServer, data_center, problem};
use dujiang_harness::tenants::{id, make_cloud, put, send};
use reqwest::Method;
use serde_json::{Value, json};

fn application(tenant: &str) -> Value {
    json!({"command": "web", "image": "web:1", "data_centers": ["a", "b"], "instances": 1,
        "routes": [{"prefix": "/"}], "hostnames": [format!("{tenant}.localhost")],
        "database": true, "cpu_millis": 10, "memory_mib": 16})
}

/// An administrator of `emei` and an application team of `emeishan`, each with an application `web` and its parts.
async fn start() -> (TestServer, Browser, Browser) {
    let mut server = TestServer::with_platform().await;
    make_cloud(&server).await;

    // Users can deploy containers whether or not the test runs as root.
    for (name, number) in [("a", 11), ("b", 12)] {
        let mut dc = data_center(number);
        dc["spec"]["kubernetes"] = json!({"kubeconfig": "/kubeconfig", "sidecar_image": "sidecar"});
        server.put(&format!("/v1/datacenters/{name}"), &dc).await;
    }

    let console = server.open_console().await;
    let li = signed_in(&server, console, "li", &["tenant-admin@emei"]).await;
    let wang = signed_in(&server, console, "wang", &["application-team@emeishan/web"]).await;

    let stage = json!({"name": "dev", "environment": "dev", "application": "web"});
    for (user, tenant) in [(&li, "emei"), (&wang, "emeishan")] {
        for (plural, spec) in [
            ("applications", application(tenant)),
            ("configs", json!({"values": {"tenant": tenant}})),
            ("secrets", json!({"secrets": {"key": tenant}})),
            ("apis", api("web")),
            ("pipelines", json!({"stages": [stage]})),
            ("pipelinesecrets", json!({"secrets": {"key": tenant}})),
        ] {
            let key = format!("{plural}/web?scope={tenant}/web/dev");
            let (status, body) = put(user, &key, spec).await;
            assert_eq!(status, 201, "{key}: {body}");
        }
    }

    server
        .wait_for("/v1/status", |status| {
            status["units"].as_object().unwrap().len() == 2
        })
        .await;
    (server, li, wang)
}

fn api(application: &str) -> Value {
    json!({"application": application, "version": "v1", "owner": "a", "prefixes": ["/"]})
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn each_tenant_sees_its_own_application() {
    let (server, li, wang) = start().await;

    for (user, tenant) in [(&li, "emei"), (&wang, "emeishan")] {
        let scope = format!("{tenant}/web/dev");
        let reset = json!({"type": "allow-failover", "params": {"unit": "web"}});
        let response = server
            .request(Method::POST, &format!("/v1/operations?scope={scope}"))
            .json(&reset)
            .send()
            .await
            .unwrap();
        assert_eq!(response.status(), 201);

        for plural in ["applications", "units", "configs", "secrets", "operations"] {
            let response = user
                .request(Method::GET, &format!("/v1/{plural}"))
                .send()
                .await
                .unwrap();
            let items = response.json::<Value>().await.unwrap()["items"].take();
            let [item]: [Document; 1] = serde_json::from_value(items).unwrap();
            assert_eq!(item.scope().as_str(), scope, "{plural}");
        }

        let unit = server.get(&format!("/v1/units/web?scope={scope}")).await;
        assert_eq!(unit["spec"]["application"], id(&format!("{scope}/web")));

        // The run is permitted, and finds the tenant's pipeline.
        let run = json!({"type": "pipeline-run", "params": {"pipeline": "web"}});
        let (status, text) = send(
            user,
            Method::POST,
            &format!("/v1/operations?scope={scope}"),
            &run,
        )
        .await;
        assert!(
            status == 409 && text.contains("web has no source"),
            "{text}"
        );
    }

    for path in [
        "/v1/status",
        "/v1/audit",
        "/v1/database-status",
        "/v1/database-health",
    ] {
        let (_, text) = send(&li, Method::GET, path, &json!({})).await;
        assert!(
            text.contains(&id("emei/web/dev/web")) && !text.contains(&id("emeishan/web/dev/web")),
            "{path}: {text}"
        );
    }

    server
        .wait_for("/v1/billing/costs?scope=emei/web/dev", |costs| {
            costs["meters"]["database"].is_string()
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn references_and_errors_stay_within_the_tenant() {
    let (server, li, _) = start().await;
    let foreign = id("emeishan/web/dev/web");
    let subscription =
        |api: &str| json!({"api": api, "application": "web", "requests_per_second": 1});
    let pipeline = |environment: &str, application: &str| json!({"stages": [{"name": "a", "environment": environment, "application": application}]});

    for (key, spec, status, expected) in [
        ("apis/other", api(&foreign), 400, "must be in the scope"),
        // The built-in environment has an application of this name.
        ("apis/other", api("shop"), 400, "shop does not exist"),
        (
            "secrets/shop",
            json!({"secrets": {}}),
            400,
            "shop does not exist",
        ),
        (
            "pipelines/other",
            pipeline("dev", &foreign),
            400,
            "must be in the scope",
        ),
        (
            "pipelines/other",
            pipeline("emeishan/web/dev", "web"),
            400,
            "an environment of emei/web",
        ),
        (
            "subscriptions/other",
            subscription(&foreign),
            400,
            "is not a reference",
        ),
        (
            "subscriptions/other",
            subscription("emeishan/web/dev/web"),
            403,
            "in both scopes",
        ),
        (
            "subscriptions/other",
            subscription("emeishan/web/dev/none"),
            403,
            "in both scopes",
        ),
        (
            "applications/other",
            application("emeishan"),
            400,
            "another tenant's application",
        ),
    ] {
        let (actual, problem) = put(&li, &format!("{key}?scope=emei/web/dev"), spec).await;
        assert!(
            actual == status && problem.to_string().contains(expected),
            "{key}: {problem}"
        );
    }

    let moved = json!({"metadata": {"scope": "emeishan/web/dev"}, "spec": {"values": {}}});
    let (status, _) = send(
        &li,
        Method::PUT,
        "/v1/configs/web?scope=emei/web/dev",
        &moved,
    )
    .await;
    assert_eq!(status, 400);

    let fleet = json!({"type": "fleet", "params": {"job": "rotate", "wave_size": 1}});
    let request = server.request(Method::POST, "/v1/operations?scope=emei");
    assert_eq!(request.json(&fleet).send().await.unwrap().status(), 400);

    // Staff have a role in both tenants.
    server
        .put(
            "/v1/subscriptions/payroll?scope=emeishan/web/dev",
            &json!({"spec": subscription("emei/web/dev/web")}),
        )
        .await;
    let (status, text) = send(
        &li,
        Method::DELETE,
        "/v1/apis/web?scope=emei/web/dev",
        &json!({}),
    )
    .await;
    assert!(
        status == 409 && !text.contains("payroll") && !text.contains("emeishan"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn tenant_chooses_no_local_source_and_in_production_no_git_server() {
    const REFUSAL: &str = "choosing a Git server";

    let (mut server, li, _) = start().await;
    let key = |plural: &str| format!("{plural}/web?scope=emei/web/dev");
    let stage = json!({"name": "dev", "environment": "dev", "application": "web"});
    let pipeline = |url: &str| json!({"source": {"url": url}, "stages": [stage]});
    for url in ["/srv/web", "../web", "file:///srv/web", "git.example:web"] {
        let (status, body) = put(&li, &key("pipelines"), pipeline(url)).await;
        assert_eq!(status, 403, "{url}: {body}");
    }

    // Staff can, and the privilege makes the pipeline runnable whether or not the test runs as root.
    let mut local = pipeline("/srv/web");
    local["allow_unisolated"] = json!(true);
    server
        .put(
            &format!("/v1/{}", key("pipelines")),
            &json!({"spec": local}),
        )
        .await;

    server
        .change_settings(|settings| settings.production = true)
        .await;
    let li = li.on_server(server.open_console().await);
    let changed = |field: &str, value: Value| {
        let mut spec = application("emei");
        spec["singleton"] = json!(false);
        spec[field] = value;
        spec
    };

    for (plural, spec, is_allowed) in [
        ("applications", changed("image", json!("web:2")), true),
        ("applications", changed("args", json!(["-c"])), true),
        ("applications", changed("instances", json!(2)), true),
        ("applications", changed("suspended", json!(true)), true),
        ("applications", changed("suspended", json!(false)), true),
        ("configs", json!({"values": {"tenant": "other"}}), true),
        ("pipelines", pipeline("https://git.example/web"), false),
    ] {
        let (status, body) = put(&li, &key(plural), spec.clone()).await;
        let expected = if is_allowed {
            (200, false)
        } else {
            (403, true)
        };
        assert_eq!(
            (status, body.to_string().contains(REFUSAL)),
            expected,
            "{spec}: {body}"
        );
    }

    let by_staff = json!({"spec": pipeline("https://git.example/web")});
    server
        .put(&format!("/v1/{}", key("pipelines")), &by_staff)
        .await;

    let (status, body) = put(
        &li,
        &key("pipelines"),
        pipeline("https://git.example/other"),
    )
    .await;
    assert_eq!(status, 202, "it only awaits approval: {body}");
}

#[tokio::test(flavor = "multi_thread")]
async fn tenant_chooses_no_git_server_before_or_after_the_first_pool() {
    let (server, li, _) = start().await;
    let key = "pipelines/web?scope=emei/web/dev";
    let path = format!("/v1/{key}");
    let stages = json!([{"name": "dev", "environment": "dev", "application": "web"}]);
    let source = json!({"url": "http://10.201.1.2/web"});
    let incus = json!({"url": "https://127.0.0.1:1", "fingerprint": "0".repeat(64), "storage_pool": "dujiang"});
    let pool = json!({"spec": {"zone": "dev-test", "data_center": "a", "address_range": "10.201.1.0/24", "incus": incus}});

    let with_source = json!({"source": source, "stages": stages, "allow_unisolated": true});
    server.put(&path, &json!({"spec": with_source})).await;
    let refusal = problem(server.try_put("/v1/pools/first", &pool).await).await;
    assert!(refusal.detail.contains("remove spec.source"), "{refusal}");

    server
        .put(
            &path,
            &json!({"spec": {"stages": stages, "allow_unisolated": true}}),
        )
        .await;
    server.put("/v1/pools/first", &pool).await;
    let (_, body) = put(&li, key, json!({"source": source, "stages": stages})).await;
    assert!(body.to_string().contains("choosing a Git server"), "{body}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_data_stays_within_its_tenant_and_zone() {
    let (server, li, _) = start().await;
    for (name, zone) in [("test", "dev-test"), ("prod", "internal")] {
        let environment = format!("/v1/environments/{name}?scope=emei/web");
        let web = format!("/v1/applications/web?scope=emei/web/{name}");
        let mut spec = application(name);
        spec["database"] = json!(false);
        server
            .put(&environment, &json!({"spec": {"zone": zone}}))
            .await;
        server.put(&web, &json!({"spec": spec})).await;
    }

    let path = "/v1/operations?scope=emei/web/dev";
    let restore = |source: &str| json!({"type": "restore-application", "params": {"application": "web", "source": source}});
    for (source, code, expected) in [
        ("emeishan/web/dev/web", 403, "databases.transfer"),
        ("emeishan/web/dev/missing", 403, "databases.transfer"),
        ("emei/web/prod/web", 409, "has no MaskingPolicy"),
        ("web", 409, "same environment"),
        // This request is permitted, but the application has no backups.
        ("emei/web/test/web", 409, "no database served"),
    ] {
        let (status, text) = send(&li, Method::POST, path, &restore(source)).await;
        assert!(
            status == code && text.contains(expected),
            "{source}: {text}"
        );
    }

    let into_production = "/v1/operations?scope=emei/web/prod";
    let (_, text) = send(
        &li,
        Method::POST,
        into_production,
        &restore("emei/web/dev/web"),
    )
    .await;
    assert!(text.contains("different zones"), "{text}");

    let by_staff = server
        .request(Method::POST, path)
        .json(&restore("emeishan/web/dev/web"));
    let text = by_staff.send().await.unwrap().text().await.unwrap();
    assert!(text.contains("different tenants"), "{text}");

    let subscription =
        json!({"api": "emeishan/web/dev/web", "application": "web", "requests_per_second": 1});
    server
        .put(
            "/v1/subscriptions/other?scope=emei/web/dev",
            &json!({"spec": subscription}),
        )
        .await;
    let (_, text) = send(&li, Method::POST, path, &restore("emei/web/test/web")).await;
    assert!(text.contains("outside its environment"), "{text}");
}
