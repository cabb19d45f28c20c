//! Authorization: the documented permission matrix, data center scopes and custom policies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dujiang_access::Policies;
use dujiang_api::operation::OperationResponse;
use dujiang_harness::approvals::expect_awaiting;
use dujiang_harness::browser::{Browser, signed_in};
use dujiang_harness::fleet::drain_of;
use dujiang_harness::server::{DEADLINE, TestServer, application, data_center, problem, unit};
use dujiang_harness::tenants::make_cloud;
use dujiang_types::{Code, Problem};
use nix::unistd::geteuid;
use reqwest::Method;
use serde_json::{Value, json};

const DOCUMENT: &str = include_str!("../../../docs/security/access.md");

const ROLES: [&str; 6] = [
    "administrator",
    "operator",
    "approver",
    "application-team",
    "member",
    "auditor",
];

/// The cells of the documented permission matrix, keyed by API call and column.
fn documented() -> BTreeMap<(String, String), String> {
    let cells = |line: &str| {
        line.trim_matches('|')
            .split('|')
            .map(|cell| cell.trim().trim_matches('`').to_owned())
            .collect::<Vec<_>>()
    };
    let (_, rest) = DOCUMENT.split_once("<!-- calls -->").unwrap();
    let rows: Vec<_> = rest
        .lines()
        .skip_while(|line| !line.starts_with('|'))
        .take_while(|line| line.starts_with('|'))
        .collect();

    let heads = cells(rows[0]);
    let mut table = BTreeMap::new();
    for row in &rows[2..] {
        let row = cells(row);
        for (head, cell) in heads.iter().zip(&row).skip(1) {
            table.insert((row[0].clone(), head.clone()), cell.clone());
        }
    }

    table
}

/// Whether the request passes authorization.
async fn is_allowed(browser: &Browser, method: &str, path: &str) -> bool {
    let mut request = browser.request(Method::from_bytes(method.as_bytes()).unwrap(), path);
    if ["PUT", "POST"].contains(&method) {
        request = request.json(&json!({}));
    }

    let response = request.send().await.unwrap();
    if response.status() != 403 {
        assert_ne!(response.status(), 401, "{method} {path}");
        return true;
    }

    let problem: Problem = response.json().await.unwrap();
    assert_eq!(problem.code, Code::Forbidden, "{method} {path}");

    // Without root, a build is not isolated. The upload of a source then passes authorization, and its handler refuses it.
    !geteuid().is_root() && problem.detail.starts_with("the agents are not root")
}

#[tokio::test(flavor = "multi_thread")]
async fn permissions_match_documentation() {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    let mut users = BTreeMap::new();
    for role in ROLES {
        users.insert(
            role,
            signed_in(&server, console, &format!("a-{role}"), &[role]).await,
        );
    }

    let table = documented();
    let mut walked = BTreeSet::new();
    let description = server.get("/openapi.json").await;
    for (path, item) in description["paths"].as_object().unwrap() {
        for method in item.as_object().unwrap().keys() {
            let method = method.to_uppercase();
            let call = format!("{method} {path}");

            // Logout ends the session, so it is tested last.
            if call == "DELETE /v1/session" {
                walked.insert(call);
                continue;
            }

            for (role, browser) in &users {
                let of = async |kind: &str| {
                    let path = path
                        .replace("{kind}", kind)
                        .replace("{host}", "a")
                        .replace("{member}", "x")
                        .replace("{copy}", "x");
                    is_allowed(
                        browser,
                        &method,
                        &path.replace("{name}", "x").replace("{id}", "x"),
                    )
                    .await
                };

                let units = of("units").await;
                let applications = if path.contains("{kind}") {
                    of("applications").await
                } else {
                    units
                };
                let actual = match (units, applications) {
                    (true, true) => "yes",
                    (false, false) => "-",
                    (false, true) => "applications",
                    (true, false) => "units",
                };
                let expected = table
                    .get(&(call.clone(), (*role).to_owned()))
                    .map(String::as_str);
                assert_eq!(expected, Some(actual), "{call} for {role}");
            }

            walked.insert(call);
        }
    }

    let listed: BTreeSet<String> = table.keys().map(|(call, _)| call.clone()).collect();
    assert_eq!(walked, listed, "the documented routes differ from the API");

    for (role, browser) in &users {
        assert!(is_allowed(browser, "DELETE", "/v1/session").await, "{role}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn anonymous_callers_get_only_health() {
    let mut server = TestServer::start().await;
    let anonymous = Browser::at(server.open_console().await);
    for (path, body) in [("/healthz", "ok\n"), ("/readyz", "ready\n")] {
        let response = anonymous.request(Method::GET, path).send().await.unwrap();
        assert_eq!(
            (response.status().as_u16(), &*response.text().await.unwrap()),
            (200, body),
            "{path}"
        );
    }

    for path in ["/metrics", "/openapi.json", "/v1/status"] {
        assert_eq!(anonymous.get(path).await, 401, "{path}");
    }
}

/// Sends a request and returns the response status.
async fn status_of(browser: &Browser, method: Method, path: &str, body: &Value) -> u16 {
    browser
        .request(method, path)
        .json(body)
        .send()
        .await
        .unwrap()
        .status()
        .as_u16()
}

#[tokio::test(flavor = "multi_thread")]
async fn changing_command_requires_certificate() {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    let team = signed_in(&server, console, "li", &["application-team"]).await;
    let administrator = signed_in(&server, console, "wang", &["administrator"]).await;
    let shop = "/v1/applications/shop";
    let with = |field: &str, value: Value| {
        let mut shop = application();
        shop["spec"][field] = value;
        shop
    };
    let scaling = team
        .request(Method::PUT, shop)
        .json(&with("instances", json!(2)));
    let pending = expect_awaiting(scaling.send().await.unwrap()).await;
    let withdrawal = format!("/v1/operations/{}/reject", pending.operation.name());
    assert_eq!(
        status_of(&team, Method::POST, &withdrawal, &json!({})).await,
        200
    );

    for (field, value) in [
        ("command", json!("/bin/sh")),
        ("args", json!(["--identity", "/etc/shadow"])),
        (
            "auth",
            json!({"issuer": "http://127.0.0.1:1", "audience": "shop"}),
        ),
        ("hooks", json!({"checker": ["/bin/sh"]})),
        ("hooks", json!({"loss_decoder": ["/bin/sh"]})),
        ("hooks", json!({"smoke_test": ["/bin/sh"]})),
        ("hooks", json!({"import": {"token_file": "/etc/shadow"}})),
        ("hooks", json!({"token": {"scopes": ["all"]}})),
        ("reports", json!({"token": {}, "items": []})),
        ("env", json!({"LD_PRELOAD": "/tmp/mine.so"})),
    ] {
        let changed = with(field, value);
        for caller in [&team, &administrator] {
            assert_eq!(
                status_of(caller, Method::PUT, shop, &changed).await,
                403,
                "{field}"
            );
        }

        server.put(shop, &changed).await;
        server.put(shop, &application()).await;
    }

    let checked = with("hooks", json!({"restore_check": "SELECT 1 WHERE false"}));
    assert_eq!(status_of(&team, Method::PUT, shop, &checked).await, 202);

    let new = with("instances", json!(1));
    assert_eq!(
        status_of(&team, Method::PUT, "/v1/applications/cards", &new).await,
        403
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn disabled_user_certificate_is_denied() {
    let server = TestServer::start().await;
    let li = json!({"roles": ["operator"]});
    let disabled = json!({"roles": ["operator"], "disabled": true});
    let until = async |status: u16| {
        let started = Instant::now();
        let send = || {
            server
                .request_as("operator/li", Method::GET, "/v1/status")
                .send()
        };
        while send().await.unwrap().status() != status {
            assert!(started.elapsed() < DEADLINE, "never {status}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };

    until(200).await;
    for (user, status) in [(&li, 200), (&disabled, 403)] {
        server.put("/v1/users/li", user).await;
        until(status).await;
    }

    let rejected = server
        .get("/v1/audit?user=li&result=identity.forbidden")
        .await;
    assert_eq!(rejected["items"][0]["action"], "status.read", "{rejected}");

    // The platform's own identity cannot be disabled.
    let platform = problem(server.try_put("/v1/users/supervisor", &disabled).await).await;
    assert_eq!(platform.code, Code::RequestInvalid);
}

fn move_to(dc: &str) -> Value {
    json!({"type": "move", "params": {"unit": "unit-1", "to": dc}})
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn operator_role_is_scoped_to_data_center() {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    server
        .put("/v1/units/unit-1", &unit("0-16383", 5401, "synchronous"))
        .await;
    let here = signed_in(&server, console, "li", &["operator@dc:a"]).await;
    let both = signed_in(
        &server,
        console,
        "wang",
        &["operator@dc:a", "operator@dc:b"],
    )
    .await;

    for (path, body, status) in [
        (
            "/v1/operations",
            json!({"type": "drain", "params": {"dc": "a"}}),
            201,
        ),
        (
            "/v1/operations",
            json!({"type": "drain", "params": {"dc": "b"}}),
            403,
        ),
        (
            "/v1/operations",
            json!({"type": "undrain", "params": {"dc": "a"}}),
            201,
        ),
        (
            "/v1/operations",
            json!({"type": "allow-failover", "params": {"unit": "unit-1"}}),
            201,
        ),
        (
            "/v1/operations",
            json!({"type": "request-rebuild", "params": {"unit": "unit-1", "dc": "a"}}),
            409,
        ),
        (
            "/v1/operations",
            json!({"type": "request-rebuild", "params": {"unit": "unit-1", "dc": "b"}}),
            403,
        ),
        ("/v1/operations", move_to("b"), 403),
        (
            "/v1/preflight-checks",
            json!({"unit": "unit-1", "dc": "a", "test_promotion": false}),
            201,
        ),
        (
            "/v1/preflight-checks",
            json!({"unit": "unit-1", "dc": "b", "test_promotion": false}),
            403,
        ),
        // Global objects are outside every data center scope.
        ("/v1/store/compact", json!({}), 403),
    ] {
        assert_eq!(
            status_of(&here, Method::POST, path, &body).await,
            status,
            "{path} {body}"
        );
    }
    for path in ["/v1/units/unit-1", "/v1/datacenters/b", "/v1/readiness"] {
        assert_eq!(here.get(path).await, 200, "{path}: reads are not scoped");
    }
    let rejected = server
        .get("/v1/audit?user=li&result=identity.forbidden")
        .await;
    let actions: Vec<_> = rejected["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| &entry["action"])
        .collect();
    assert_eq!(
        actions,
        [
            "store.compact",
            "preflight-checks.create",
            "operations.create",
            "units.rebuild",
            "datacenters.drain"
        ]
    );

    // A move needs permission in both data centers. The unit is not serving, hence 409.
    assert_eq!(
        status_of(&both, Method::POST, "/v1/operations", &move_to("b")).await,
        409
    );
    assert_eq!(
        status_of(&both, Method::POST, "/v1/operations", &move_to("c")).await,
        403
    );
    let nowhere = server
        .try_put("/v1/users/zhao", &json!({"roles": ["operator@dc:x"]}))
        .await;
    let nowhere = problem(nowhere).await;
    assert!(
        nowhere.code == Code::RequestInvalid
            && nowhere.detail.contains("data center x does not exist"),
        "{nowhere}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn approver_role_is_scoped_to_data_center() {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    server.put("/v1/datacenters/d", &data_center(14)).await;
    let of_d = signed_in(&server, console, "li", &["approver@dc:d"]).await;
    let of_a = signed_in(&server, console, "wang", &["approver@dc:a"]).await;
    // Only an unscoped approver enables four-eyes approval.
    signed_in(&server, console, "zhao", &["approver"]).await;
    let approval = |requested: OperationResponse| {
        format!(
            "/v1/operations/{}/approve",
            requested.operation.metadata.name
        )
    };

    let requested = server
        .try_put("/v1/users/sun", &json!({"roles": ["member"]}))
        .await;
    let person = approval(requested.json().await.unwrap());
    let requested = server
        .request(Method::DELETE, "/v1/datacenters/d")
        .send()
        .await
        .unwrap();
    let deletion = approval(requested.json().await.unwrap());
    assert_eq!(
        status_of(&of_d, Method::POST, &person, &json!({})).await,
        403,
        "users are global"
    );
    assert_eq!(
        status_of(&of_a, Method::POST, &deletion, &json!({})).await,
        403
    );
    assert_eq!(
        status_of(&of_d, Method::POST, &deletion, &json!({})).await,
        200
    );
}

#[test]
fn documented_policies_compile() {
    let text = DOCUMENT
        .split("```\n")
        .find(|block| block.contains("@id("))
        .unwrap();
    assert_eq!(Policies::with_custom(text).map(drop), Ok(()));
}

/// Writes custom policies.
async fn write_policies(server: &TestServer, text: &str) {
    server
        .change_settings(|settings| settings.policies = Some(text.to_owned()))
        .await;
}

/// Waits until a GET of `path` returns `status`.
async fn until(browser: &Browser, path: &str, status: u16) {
    let started = Instant::now();
    while browser.get(path).await != status {
        assert!(
            started.elapsed() < DEADLINE,
            "{path} never returned {status}"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

const CUSTOM_POLICIES: &str = r#"
@id("restricted core zone")
forbid (principal, action, resource) when { resource has zone && resource.zone == "core" };
@id("emei")
forbid (principal, action == Action::"operations.create", resource)
when { resource has tenant && resource.tenant == "emei" };
"#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn custom_policies_forbid_by_zone_and_tenant() {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    server
        .put("/v1/units/unit-1", &unit("0-16383", 5401, "synchronous"))
        .await;
    let li = signed_in(&server, console, "li", &["administrator", "operator"]).await;
    let labelled = |mut body: Value, name: &str, label: &str| {
        body["metadata"]["labels"] = json!({name: label});
        body
    };
    server
        .put(
            "/v1/datacenters/b",
            &labelled(data_center(12), "zone", "core"),
        )
        .await;
    assert_eq!(
        status_of(&li, Method::POST, "/v1/operations", &move_to("b")).await,
        409,
        "nothing serves"
    );
    write_policies(&server, CUSTOM_POLICIES).await;
    until(&li, "/v1/datacenters/b", 403).await;

    assert_eq!(
        status_of(
            &li,
            Method::POST,
            "/v1/operations",
            &json!({"type": "drain", "params": {"dc": "a"}})
        )
        .await,
        201
    );
    let drain = li
        .request(Method::POST, "/v1/operations")
        .json(&drain_of("b"))
        .send()
        .await
        .unwrap();
    let drain = problem(drain).await;
    assert!(
        drain.code == Code::Forbidden && drain.detail.contains("restricted core zone"),
        "{drain}"
    );
    assert_eq!(
        status_of(&li, Method::POST, "/v1/operations", &move_to("b")).await,
        403,
        "into the zone"
    );
    assert_eq!(
        status_of(&li, Method::POST, "/v1/operations", &move_to("c")).await,
        409
    );
    // Relabeling cannot move a resource into or out of the zone.
    let into = labelled(data_center(13), "zone", "core");
    assert_eq!(
        status_of(&li, Method::PUT, "/v1/datacenters/c", &into).await,
        403
    );
    let out_of = labelled(data_center(12), "zone", "dmz");
    assert_eq!(
        status_of(&li, Method::PUT, "/v1/datacenters/b", &out_of).await,
        403
    );

    make_cloud(&server).await;

    // A resource's tenant comes from its scope. A label cannot change the tenant.
    server
        .put(
            "/v1/applications/shop",
            &labelled(application(), "tenant", "emei"),
        )
        .await;
    assert_eq!(
        status_of(&li, Method::POST, "/v1/operations", &move_to("c")).await,
        409
    );
    assert_eq!(
        status_of(
            &li,
            Method::POST,
            "/v1/operations?scope=emei/web/dev",
            &move_to("c")
        )
        .await,
        403
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn invalid_policies_deny_users_only() {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    let li = signed_in(&server, console, "li", &["administrator"]).await;
    write_policies(
        &server,
        "permit (principal, action, resource) when { resource.colour == 1 };",
    )
    .await;
    until(&li, "/v1/status", 403).await;
    let reason = problem(
        li.request(Method::GET, "/v1/datacenters")
            .send()
            .await
            .unwrap(),
    )
    .await;
    assert!(
        reason.detail.contains("spec.policies: line 1, column"),
        "{reason}"
    );
    let tokens = li
        .request(Method::POST, "/v1/users/li/tokens")
        .json(&json!({"ttl_s": 60}));
    assert_eq!(
        tokens.send().await.unwrap().status(),
        403,
        "self-service is denied too"
    );
    let certificate = server
        .request(Method::GET, "/v1/status")
        .send()
        .await
        .unwrap();
    assert_eq!(
        certificate.status(),
        403,
        "operator certificates are subject to policies"
    );
    for machine in ["dc/a/agent", "dc/a/gateway"] {
        let response = server
            .request_as(machine, Method::GET, "/v1/jwks")
            .send()
            .await
            .unwrap();
        assert_eq!(response.status(), 200, "{machine}");
    }
    let routing = server
        .request_as("dc/a/gateway", Method::GET, "/v1/routing")
        .send()
        .await
        .unwrap();
    assert_eq!(routing.status(), 200);

    // Broken policies also fail closed at startup.
    server.kill();
    server.restart().await;
    let certificate = problem(
        server
            .request(Method::GET, "/v1/status")
            .send()
            .await
            .unwrap(),
    )
    .await;
    assert!(
        certificate.detail.contains("repair the settings"),
        "{certificate}"
    );

    // Only an operator can repair the policies.
    let repaired = json!({"spec": {"policies": CUSTOM_POLICIES}});
    let li = li.on_server(server.open_console().await);
    assert_eq!(
        status_of(&li, Method::PUT, "/v1/settings/test", &repaired).await,
        403
    );
    server.put("/v1/settings/test", &repaired).await;
    until(&li, "/v1/status", 200).await;
}
