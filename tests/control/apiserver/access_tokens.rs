//! API tokens of users and service accounts.

use dujiang_access::api::{AccessTokenList, AccessTokenResponse, Session};
use dujiang_harness::browser::{Browser, PASSWORD, signed_in};
use dujiang_harness::fleet::drain_of;
use dujiang_harness::server::{TestServer, problem};
use dujiang_types::Code;
use reqwest::Method;
use reqwest::header::COOKIE;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn token_is_limited_to_its_roles() {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    let li = signed_in(&server, console, "li", &["operator", "auditor"]).await;
    let path = "/v1/users/li/tokens";
    let ask_for = |browser: &Browser, body| browser.request(Method::POST, path).json(&body).send();
    for invalid in [
        json!({"ttl_s": 0}),
        json!({"ttl_s": 31 * 86_400}),
        json!({"ttl_s": 60, "roles": ["administrator"]}),
    ] {
        assert_eq!(
            problem(ask_for(&li, invalid).await.unwrap()).await.code,
            Code::RequestInvalid
        );
    }
    let body = json!({"label": "reports", "roles": ["auditor"], "ttl_s": 600});
    let created: AccessTokenResponse = ask_for(&li, body).await.unwrap().json().await.unwrap();
    let send = async |method: Method, path: &str| {
        li.with_token(&created.secret, method, path)
            .json(&json!({"ttl_s": 60}))
            .send()
            .await
            .unwrap()
    };
    let session: Session = send(Method::GET, "/v1/session").await.json().await.unwrap();
    assert_eq!((session.user.as_str(), session.roles.len()), ("li", 1));
    assert_eq!(send(Method::GET, "/v1/audit").await.status(), 200);
    assert_eq!(
        problem(send(Method::POST, "/v1/operations").await)
            .await
            .code,
        Code::Forbidden
    );
    assert_eq!(
        problem(send(Method::POST, path).await).await.code,
        Code::Forbidden,
        "a token cannot create tokens"
    );
    let as_cookie = Browser::at(console).forged(Method::GET, "/v1/status");
    let as_cookie = as_cookie
        .header(COOKIE, format!("dujiang_session={}", created.secret))
        .send()
        .await
        .unwrap();
    assert_eq!(as_cookie.status(), 401);

    let listed: AccessTokenList = li
        .request(Method::GET, path)
        .send()
        .await
        .unwrap()
        .json()
        .await
        .unwrap();
    assert_eq!(listed.items, std::slice::from_ref(&created.token));
    let others = signed_in(&server, console, "wang", &["operator"]).await;
    assert_eq!(others.get(path).await, 403);
    let one = format!("{path}/{}", created.token.id);
    assert_eq!(
        li.request(Method::DELETE, &one)
            .send()
            .await
            .unwrap()
            .status(),
        204
    );
    assert_eq!(
        send(Method::GET, "/v1/status").await.status(),
        401,
        "revocation is immediate"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn service_account_uses_tokens_only() {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    let user = |roles: &[&str]| json!({"roles": roles, "service": true});
    let approver = problem(
        server
            .try_put("/v1/users/deploy", &user(&["approver"]))
            .await,
    )
    .await;
    assert_eq!(approver.code, Code::RequestInvalid, "{approver}");
    let deploy = server.put("/v1/users/deploy", &user(&["operator"])).await;
    assert!(deploy["one_time_password"].is_null());
    assert_eq!(
        Browser::at(console).sign_in("deploy", "").await.status(),
        401
    );
    let person = problem(
        server
            .try_put("/v1/users/deploy", &json!({"roles": ["operator"]}))
            .await,
    )
    .await;
    assert_eq!(person.code, Code::RequestInvalid, "{person}");

    let path = "/v1/users/deploy/tokens";
    let order = server
        .request(Method::POST, path)
        .json(&json!({"ttl_s": 366 * 86_400}));
    let created: AccessTokenResponse = order.send().await.unwrap().json().await.unwrap();
    let service_account = Browser::at(console);
    let drain = service_account
        .with_token(&created.secret, Method::POST, "/v1/operations")
        .json(&drain_of("a"))
        .send()
        .await
        .unwrap();
    assert_eq!(drain.status(), 201);
    let forced = json!({"type": "suspend-sync", "params": {"unit": "unit-1"}});
    let forced = service_account
        .with_token(&created.secret, Method::POST, "/v1/operations")
        .json(&forced)
        .send()
        .await
        .unwrap();
    assert_eq!(
        problem(forced).await.code,
        Code::Forbidden,
        "a service account cannot request approval"
    );

    // A token cannot be created for another person.
    signed_in(&server, console, "li", &["member"]).await;
    let for_li = server
        .request(Method::POST, "/v1/users/li/tokens")
        .json(&json!({"ttl_s": 60}))
        .send()
        .await
        .unwrap();
    assert_eq!(problem(for_li).await.code, Code::Forbidden);

    let out = json!({"roles": ["operator"], "service": true, "disabled": true});
    server.put("/v1/users/deploy", &out).await;
    let gone = service_account
        .with_token(&created.secret, Method::GET, "/v1/status")
        .send()
        .await
        .unwrap();
    assert_eq!(problem(gone).await.code, Code::SessionRequired);
}

#[tokio::test(flavor = "multi_thread")]
async fn password_change_revokes_tokens() {
    let mut server = TestServer::start().await;
    let console = server.open_console().await;
    let mut li = signed_in(&server, console, "li", &["member"]).await;
    let order = li
        .request(Method::POST, "/v1/users/li/tokens")
        .json(&json!({"ttl_s": 600}));
    let created: AccessTokenResponse = order.send().await.unwrap().json().await.unwrap();
    let status = async |li: &Browser| {
        li.with_token(&created.secret, Method::GET, "/v1/status")
            .send()
            .await
            .unwrap()
            .status()
    };

    assert_eq!(status(&li).await, 200);
    assert_eq!(
        li.set_password(PASSWORD, "another fish and a weir")
            .await
            .status(),
        200
    );
    assert_eq!(status(&li).await, 401);
}
