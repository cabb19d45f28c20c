//! Password login, lockout, CSRF protection and session expiry.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use dujiang_access::api::Session;
use dujiang_harness::browser::{Browser, PASSWORD, create_user, signed_in};
use dujiang_harness::fleet::drain_of;
use dujiang_harness::server::{DEADLINE, TestServer, problem};
use dujiang_harness::sse::Reader;
use dujiang_store::Txn;
use dujiang_types::Code;
use jiff::{SignedDuration, Timestamp};
use reqwest::Method;
use serde_json::{Value, json};

#[tokio::test]
async fn one_time_password_must_be_changed() {
    let mut server = TestServer::start().await;
    let console = server.open_console().await;
    let mut browser = Browser::at(console);
    let anonymous = browser
        .request(Method::GET, "/v1/session")
        .send()
        .await
        .unwrap();
    assert_eq!(problem(anonymous).await.code, Code::SessionRequired);

    let first = create_user(&server, "li", &["operator"]).await;
    let session: Session = browser.sign_in("li", &first).await.json().await.unwrap();
    assert!(
        session.must_change_password
            && session
                .allowed_actions
                .contains(&"operations.create".to_owned())
    );
    let status = browser
        .request(Method::GET, "/v1/status")
        .send()
        .await
        .unwrap();
    assert_eq!(problem(status).await.code, Code::PasswordExpired);
    for weak in ["short", &first, "Password1234"] {
        assert_eq!(
            problem(browser.set_password(&first, weak).await).await.code,
            Code::PasswordWeak,
            "{weak}"
        );
    }
    let invalid = problem(browser.set_password("not the old one", PASSWORD).await).await;
    assert_eq!(invalid.code, Code::InvalidCredentials);

    let before = browser.clone();
    let session: Session = browser
        .set_password(&first, PASSWORD)
        .await
        .json()
        .await
        .unwrap();
    assert!(!session.must_change_password);
    assert_eq!(browser.get("/v1/status").await, 200);
    assert_eq!(
        before.get("/v1/status").await,
        401,
        "a password change ends other sessions"
    );
    let again = problem(Browser::at(console).sign_in("li", &first).await).await;
    assert_eq!(again.code, Code::InvalidCredentials, "it has worked once");

    assert_eq!(
        browser
            .request(Method::DELETE, "/v1/session")
            .send()
            .await
            .unwrap()
            .status(),
        204
    );
    assert_eq!(browser.get("/v1/session").await, 401);
}

#[tokio::test]
async fn lockout_does_not_reveal_users() {
    let mut server = TestServer::start().await;
    let console = server.open_console().await;
    signed_in(&server, console, "li", &["member"]).await;

    let mut attacker = Browser::at(console);
    // Existing and unknown users get identical responses.
    for user in ["li", "wang"] {
        for _ in 0..5 {
            let rejected = attacker.sign_in(user, "not the password").await;
            assert!(rejected.headers().get("set-cookie").is_none());
            let rejected = problem(rejected).await;
            assert_eq!(
                (rejected.platform_code().unwrap(), rejected.detail.as_str()),
                (Code::InvalidCredentials, "check the user name and password")
            );
        }

        let locked = problem(attacker.sign_in(user, PASSWORD).await).await;
        assert_eq!(
            locked.code,
            Code::SessionLocked,
            "the correct password is locked out too"
        );
        assert!(
            locked
                .retry_after
                .is_some_and(|seconds| (1..=16).contains(&seconds)),
            "{locked:?}"
        );
    }

    // A reset clears the lockout.
    let reset = server
        .request(Method::POST, "/v1/users/li/reset")
        .send()
        .await
        .unwrap();
    let reset: dujiang_access::api::User = reset.json().await.unwrap();
    assert_eq!(
        attacker
            .sign_in("li", &reset.one_time_password.unwrap())
            .await
            .status(),
        200
    );
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn password_spraying_spares_known_devices() {
    let mut server = TestServer::start().await;
    let console = server.open_console().await;
    let mut li = signed_in(&server, console, "li", &["operator"]).await;
    // Both come from the same address, as behind a proxy.
    let mut attacker = Browser::at(console);
    for _ in 0..5 {
        assert_eq!(
            problem(attacker.sign_in("li", "a guess").await).await.code,
            Code::InvalidCredentials
        );
    }
    let mut attempts = 5;
    let started = Instant::now();
    let throttled = loop {
        let rejected = problem(
            attacker
                .sign_in(&format!("name-{attempts}"), "a guess")
                .await,
        )
        .await;
        if rejected.code == Code::SessionLocked {
            break rejected;
        }

        attempts += 1;
        assert!(started.elapsed() < DEADLINE, "{attempts} names were tried");
    };
    assert!(attempts >= 20, "throttled too early: {attempts}");
    assert!(
        throttled.retry_after.is_some_and(|seconds| seconds <= 11),
        "the address may be shared: {throttled:?}"
    );

    let actual = server.get("/v1/audit?result=session.locked").await;
    assert_eq!(actual["items"][0]["user"], format!("name-{attempts}"));

    // A known device is unaffected, even after a typo.
    assert_eq!(
        li.request(Method::DELETE, "/v1/session")
            .send()
            .await
            .unwrap()
            .status(),
        204
    );
    assert_eq!(
        problem(li.sign_in("li", "a typo").await).await.code,
        Code::InvalidCredentials
    );
    assert_eq!(li.sign_in("li", PASSWORD).await.status(), 200);
}

#[tokio::test]
async fn requires_csrf_token() {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    let browser = signed_in(&server, console, "li", &["operator"]).await;
    let path = "/v1/operations";
    let forged = problem(browser.forged(Method::POST, path).send().await.unwrap()).await;
    assert_eq!(forged.code, Code::CsrfMissing);

    let guessed = browser
        .forged(Method::POST, path)
        .header("x-csrf-token", "00")
        .send()
        .await
        .unwrap();
    assert_eq!(problem(guessed).await.code, Code::CsrfMissing);

    let drained = browser
        .request(Method::POST, path)
        .json(&drain_of("a"))
        .send()
        .await
        .unwrap();
    assert_eq!(drained.status(), 201);
    assert_eq!(
        server.get("/v1/datacenters/a").await["status"]["drained"]["requested_by"],
        "li"
    );
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn disabling_ends_sessions_and_watches() {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    let browser = signed_in(&server, console, "li", &["auditor"]).await;
    let mut status = Reader::open(browser.request(Method::GET, "/v1/status/watch")).await;
    for _ in 0..2 {
        let actual = status.next().await.unwrap();
        assert_eq!(
            (actual.name.as_str(), &actual.data["leader"]),
            ("status", &json!("control"))
        );
    }

    server
        .put(
            "/v1/users/li",
            &json!({"roles": ["auditor"], "disabled": true}),
        )
        .await;
    assert_eq!(browser.get("/v1/status").await, 401);

    let mut again = Browser::at(console);
    assert_eq!(
        problem(again.sign_in("li", PASSWORD).await).await.code,
        Code::InvalidCredentials
    );

    let started = Instant::now();
    while status.next().await.is_some() {
        assert!(started.elapsed() < DEADLINE, "the stream was not closed");
    }

    // A re-enabled user must sign in again.
    server
        .put("/v1/users/li", &json!({"roles": ["auditor"]}))
        .await;
    assert_eq!(browser.get("/v1/status").await, 401);
    assert_eq!(again.sign_in("li", PASSWORD).await.status(), 200);
}

/// Ages all sessions, restarts the server and returns the new console address.
async fn age_sessions(server: &mut TestServer, minutes: i64) -> SocketAddr {
    server.kill();
    let store = server.open_store().await;
    for entry in store.list("sessions/").await.unwrap().entries {
        let mut session: Value = serde_json::from_slice(&entry.value).unwrap();
        let seen_at: Timestamp = session["seen_at"].as_str().unwrap().parse().unwrap();
        session["seen_at"] = (seen_at - SignedDuration::from_mins(minutes))
            .to_string()
            .into();
        let txn = Txn::new().put_leased(&*entry.key, session.to_string(), entry.lease.unwrap());
        assert!(store.transact(txn).await.unwrap().committed().is_some());
    }

    drop(store);
    server.restart().await;
    server.open_console().await
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn background_requests_do_not_extend_session() {
    let mut server = TestServer::start().await;
    let console = server.open_console().await;
    let mut li = signed_in(&server, console, "li", &["auditor"]).await;
    let background = [("dujiang-unattended", "1"), ("accept", "text/event-stream")];

    // Each gap is below the idle timeout, but their sum exceeds it.
    for _ in 0..2 {
        li = li.on_server(age_sessions(&mut server, 20).await);
        assert_eq!(li.get("/v1/status").await, 200);
    }

    li = li.on_server(age_sessions(&mut server, 20).await);
    for (name, value) in background {
        let requested = li
            .request(Method::GET, "/v1/status")
            .header(name, value)
            .send()
            .await
            .unwrap();
        assert_eq!(requested.status(), 200, "{name}");
    }

    li = li.on_server(age_sessions(&mut server, 20).await);
    assert_eq!(li.get("/v1/status").await, 401, "the session was idle");
}

#[tokio::test]
async fn stale_user_update_conflicts() {
    let server = TestServer::start().await;
    let read = server
        .put("/v1/users/li", &json!({"roles": ["member"]}))
        .await;
    let put = async |caller: &str, body: Value| {
        let request = server.request_as(caller, Method::PUT, "/v1/users/li");
        request
            .header("if-match", format!("\"{}\"", read["revision"]))
            .json(&body)
            .send()
            .await
            .unwrap()
    };

    let disabled = json!({"roles": ["member"], "disabled": true});
    assert_eq!(put("operator/zhao", disabled).await.status(), 200);

    // A later change of another user must not be blamed.
    server
        .put("/v1/users/wang", &json!({"roles": ["member"]}))
        .await;

    let rejected = problem(put("operator/zhang", json!({"roles": ["member"]})).await).await;
    assert_eq!(rejected.code, Code::RevisionConflict);
    assert!(
        rejected
            .detail
            .starts_with("li was changed by zhao in the meantime"),
        "{rejected}"
    );
    assert_eq!(server.get("/v1/users/li").await["disabled"], true);
}

#[tokio::test]
async fn console_sends_security_headers() {
    let mut server = TestServer::start().await;
    let console = server.open_console().await;
    let browser = Browser::at(console);
    for path in ["/", "/units/unit-1", "/alerts"] {
        let page = browser.request(Method::GET, path).send().await.unwrap();
        assert_eq!(
            (
                page.status().as_u16(),
                page.headers()["x-frame-options"].to_str().unwrap()
            ),
            (200, "DENY")
        );

        let policy = page.headers()["content-security-policy"]
            .to_str()
            .unwrap()
            .to_owned();
        assert!(
            policy.contains("script-src 'self';") && !policy.contains("unsafe"),
            "{policy}"
        );

        let text = page.text().await.unwrap();
        assert!(text.starts_with("<!doctype html>"), "{path}: {text}");
    }

    for path in [
        "/assets/gone.js",
        "/assets/..%2f..%2fCargo.toml",
        "/assets/",
    ] {
        assert_eq!(browser.get(path).await, 404, "{path}");
    }

    let unknown = problem(
        browser
            .request(Method::GET, "/v1/nothing/at/all")
            .send()
            .await
            .unwrap(),
    )
    .await;
    assert_eq!(unknown.code, Code::RouteUnknown);

    let exposed = server.try_console("0.0.0.0:0").await.unwrap_err();
    assert!(exposed.to_string().contains("without TLS"), "{exposed}");

    tokio::time::timeout(Duration::from_secs(5), server.shutdown())
        .await
        .expect("graceful shutdown");
}
