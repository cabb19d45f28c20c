//! A tenant's administrators can manage the tenant's members, but cannot reach other users or grant further roles.

use std::net::SocketAddr;

use dujiang_access::api::{AuditPage, User, UserList};
use dujiang_harness::browser::{Browser, PASSWORD, signed_in};
use dujiang_harness::server::{TestServer, problem};
use dujiang_harness::tenants::make_cloud;
use reqwest::{Method, Response};
use serde_json::json;

const MEMBERS: &str = "/v1/tenants/emei/members";

/// Starts a server, and returns the server, its console address and the session of `zhao@emei`, who administers the
/// tenant `emei`.
async fn start() -> (TestServer, SocketAddr, Browser) {
    let mut server = TestServer::with_platform().await;
    make_cloud(&server).await;
    let console = server.open_console().await;
    let zhao = signed_in(&server, console, "zhao@emei", &["tenant-admin@emei"]).await;

    (server, console, zhao)
}

async fn send(browser: &Browser, method: Method, path: &str) -> Response {
    browser.request(method, path).send().await.unwrap()
}

async fn grant(browser: &Browser, member: &str, role: &str) -> Response {
    let request = browser.request(Method::PUT, &format!("{MEMBERS}/{member}"));
    request
        .json(&json!({"roles": [role]}))
        .send()
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn tenant_manages_members_without_approval() {
    let (server, console, zhao) = start().await;
    let approver = signed_in(&server, console, "wang", &["approver", "tenant-admin@emei"]).await;
    assert_eq!(
        grant(&approver, "puppet", "member@emei").await.status(),
        202,
        "an approver must not create a requester alone"
    );

    let created = grant(&zhao, "li", "member@emei/web/dev").await;
    assert_eq!(created.status(), 201);
    let password = created
        .json::<User>()
        .await
        .unwrap()
        .one_time_password
        .unwrap();

    let mut li = Browser::at(console);
    assert_eq!(li.sign_in("li@emei", &password).await.status(), 200);
    assert_eq!(li.set_password(&password, PASSWORD).await.status(), 200);
    assert_eq!(li.get("/v1/environments/dev?scope=emei/web").await, 200);

    let removed = send(&zhao, Method::DELETE, &format!("{MEMBERS}/li")).await;
    assert_eq!(removed.status(), 204);
    assert_eq!(li.get("/v1/session").await, 401);

    let audit = send(
        &zhao,
        Method::GET,
        "/v1/audit?action=members.write&user=zhao@emei",
    )
    .await;
    let audit = audit.text().await.unwrap();
    assert_eq!(
        serde_json::from_str::<AuditPage>(&audit)
            .unwrap()
            .items
            .len(),
        2
    );
    assert!(!audit.contains("argon2") && !audit.contains(&password));
}

#[tokio::test(flavor = "multi_thread")]
async fn member_roles_stay_within_the_tenant() {
    let (server, console, zhao) = start().await;
    for role in [
        "administrator",
        "administrator@emei",
        "approver@emei",
        "operator@dc:a",
        "member",
        "member@emeishan",
        "member@emei/absent",
    ] {
        assert_eq!(grant(&zhao, "zhao", role).await.status(), 400, "{role}");

        let by_platform = server
            .try_put("/v1/users/zhao@emei", &json!({"roles": [role]}))
            .await;
        assert_eq!(by_platform.status(), 400, "{role}");
    }

    let roles = [
        "member@emei",
        "tenant-admin@emei/web",
        "tenant-admin@emeishan",
    ];
    let sun = signed_in(&server, console, "sun", &roles).await;
    for query in ["", "?scope=emei/web", "?scope=emeishan"] {
        assert_eq!(sun.get(&format!("{MEMBERS}{query}")).await, 403);
        assert_eq!(
            grant(&sun, &format!("li{query}"), "member@emei/web")
                .await
                .status(),
            403
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn other_users_are_out_of_reach() {
    let (server, console, zhao) = start().await;
    let staff = signed_in(&server, console, "li", &["operator", "member@emei"]).await;
    let neighbor = signed_in(&server, console, "li@emeishan", &["member@emeishan"]).await;

    let list: UserList = send(&zhao, Method::GET, MEMBERS)
        .await
        .json()
        .await
        .unwrap();
    assert!(list.items.iter().map(|user| &user.name).eq(["zhao@emei"]));

    for name in ["li", "li@emeishan", "li%40emeishan"] {
        for (collection, expected) in [(MEMBERS, 404), ("/v1/users", 403)] {
            for (method, suffix) in [
                (Method::GET, ""),
                (Method::DELETE, ""),
                (Method::POST, "/reset"),
            ] {
                let path = format!("{collection}/{name}{suffix}?scope=emei");
                assert_eq!(
                    send(&zhao, method, &path).await.status(),
                    expected,
                    "{path}"
                );
            }
        }
    }

    // The name is free, which reveals nothing about its namesakes.
    assert_eq!(grant(&zhao, "li", "member@emei").await.status(), 201);
    assert_eq!(staff.get("/v1/units").await, 200);
    assert_eq!(neighbor.get("/v1/tenants/emeishan").await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn tenant_keeps_an_administrator() {
    let (server, _, zhao) = start().await;
    let own = format!("{MEMBERS}/zhao");
    let disabled = json!({"roles": ["tenant-admin@emei"], "disabled": true});

    // Neither a service account nor the administrator of a project can manage the tenant's members.
    let robot = json!({"roles": ["tenant-admin@emei"], "service": true});
    let created = zhao
        .request(Method::PUT, &format!("{MEMBERS}/robot"))
        .json(&robot);
    assert_eq!(created.send().await.unwrap().status(), 201);
    assert_eq!(
        grant(&zhao, "li", "tenant-admin@emei/web").await.status(),
        201
    );

    for refused in [
        grant(&zhao, "zhao", "member@emei").await,
        send(&zhao, Method::DELETE, &own).await,
        zhao.request(Method::PUT, &own)
            .json(&disabled)
            .send()
            .await
            .unwrap(),
        server.request(Method::DELETE, &own).send().await.unwrap(),
    ] {
        let refused = problem(refused).await;
        assert!(
            refused.detail.contains("last administrator of emei"),
            "{refused}"
        );
    }

    let by_platform = server.try_put("/v1/users/zhao@emei", &disabled).await;
    assert_eq!(
        by_platform.status(),
        200,
        "a stolen account can always be disabled"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn two_administrators_cannot_both_step_down() {
    let (server, console, zhao) = start().await;
    let li = signed_in(&server, console, "li@emei", &["tenant-admin@emei"]).await;

    let (first, second) = tokio::join!(
        grant(&zhao, "zhao", "member@emei"),
        grant(&li, "li", "member@emei")
    );
    let mut statuses = [first.status().as_u16(), second.status().as_u16()];
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 409]);
}
