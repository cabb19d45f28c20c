//! Login with a TOTP second factor.

use dujiang_access::api::{RecoveryCodes, Session, TotpSetup, User};
use dujiang_access::totp::Secret;
use dujiang_harness::browser::{Browser, PASSWORD, signed_in};
use dujiang_harness::server::{TestServer, problem};
use dujiang_types::Code;
use jiff::Timestamp;
use reqwest::{Method, Response};
use serde_json::json;

use crate::apiserver::credentials::approved_token;

async fn enroll(browser: &Browser, code: &str, secret: &str, new_code: &str) -> Response {
    let body = json!({"password": PASSWORD, "code": code, "secret": secret, "new_code": new_code});
    browser
        .request(Method::POST, "/v1/session/second-factor")
        .json(&body)
        .send()
        .await
        .unwrap()
}

async fn new_secret(browser: &Browser) -> (String, Secret) {
    let offer = browser
        .request(Method::GET, "/v1/session/second-factor")
        .send()
        .await
        .unwrap();
    let TotpSetup { secret, uri } = offer.json().await.unwrap();
    assert!(
        uri.starts_with("otpauth://totp/Dujiang%20") && uri.contains(&secret),
        "{uri}"
    );

    (secret.clone(), secret.try_into().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn login_requires_enrolled_factor() {
    let mut server = TestServer::start().await;
    let console = server.open_console().await;
    let li = signed_in(&server, console, "li", &["operator"]).await;
    let (text, secret) = new_secret(&li).await;
    let period = u64::try_from(Timestamp::now().as_second() / 30).unwrap();
    assert_eq!(
        problem(enroll(&li, "", &text, "000000x").await).await.code,
        Code::CodeInvalid
    );
    let reply: RecoveryCodes = enroll(&li, "", &text, &secret.code(period))
        .await
        .json()
        .await
        .unwrap();
    assert_eq!(reply.recovery_codes.len(), 10);

    let mut again = Browser::at(console);
    assert_eq!(
        problem(again.sign_in("li", PASSWORD).await).await.code,
        Code::CodeRequired
    );
    let invalid = problem(again.sign_in("li", "a guess of something").await).await;
    assert_eq!(
        invalid.code,
        Code::InvalidCredentials,
        "a wrong password must not reveal the factor"
    );
    // The next time step's code works once and invalidates earlier codes.
    let next = secret.code(period + 1);
    let session: Session = again
        .sign_in_with("li", PASSWORD, &next)
        .await
        .json()
        .await
        .unwrap();
    assert!(session.second_factor);
    for used in [&next, &secret.code(period)] {
        assert_eq!(
            problem(again.sign_in_with("li", PASSWORD, used).await)
                .await
                .code,
            Code::CodeInvalid
        );
    }

    // Replacing the factor requires a current code or a recovery code.
    let (text, second) = new_secret(&again).await;
    let period = u64::try_from(Timestamp::now().as_second() / 30).unwrap();
    let new_code = second.code(period);
    assert_eq!(
        problem(enroll(&again, "", &text, &new_code).await)
            .await
            .code,
        Code::CodeRequired
    );
    let recovery = reply.recovery_codes[0].to_uppercase();
    let newer: RecoveryCodes = enroll(&again, &recovery, &text, &new_code)
        .await
        .json()
        .await
        .unwrap();
    let old = problem(
        again
            .sign_in_with("li", PASSWORD, &reply.recovery_codes[1])
            .await,
    )
    .await;
    assert_eq!(
        old.code,
        Code::CodeInvalid,
        "the old recovery codes are invalid"
    );
    assert_eq!(
        again
            .sign_in_with("li", PASSWORD, &newer.recovery_codes[0])
            .await
            .status(),
        200
    );

    // An administrator's reset removes the factor.
    let reset = server
        .request(Method::POST, "/v1/users/li/reset")
        .send()
        .await
        .unwrap();
    let reset: User = reset.json().await.unwrap();
    assert!(!reset.second_factor);
    assert_eq!(
        again
            .sign_in("li", &reset.one_time_password.unwrap())
            .await
            .status(),
        200
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn wrong_codes_cause_lockout() {
    let mut server = TestServer::start().await;
    let console = server.open_console().await;
    let li = signed_in(&server, console, "li", &["operator"]).await;
    let (text, secret) = new_secret(&li).await;
    let period = u64::try_from(Timestamp::now().as_second() / 30).unwrap();
    assert_eq!(
        enroll(&li, "", &text, &secret.code(period)).await.status(),
        200
    );

    let mut attacker = Browser::at(console);
    // A missing code is audited but does not count toward the lockout.
    for _ in 0..6 {
        assert_eq!(
            problem(attacker.sign_in("li", PASSWORD).await).await.code,
            Code::CodeRequired
        );
    }

    let actual = server
        .get("/v1/audit?user=li&result=session.code_required")
        .await;
    assert_eq!(actual["items"].as_array().unwrap().len(), 6, "{actual}");

    for _ in 0..5 {
        let invalid = problem(attacker.sign_in_with("li", PASSWORD, "no code").await).await;
        assert_eq!(invalid.code, Code::CodeInvalid);
    }

    let right = attacker
        .sign_in_with("li", PASSWORD, &secret.code(period + 1))
        .await;
    assert_eq!(problem(right).await.code, Code::SessionLocked);
}

#[tokio::test(flavor = "multi_thread")]
async fn password_change_needs_a_login_and_a_code() {
    let mut server = TestServer::start().await;
    let console = server.open_console().await;
    let li = signed_in(&server, console, "li", &["administrator", "auditor"]).await;
    let (text, secret) = new_secret(&li).await;
    let period = u64::try_from(Timestamp::now().as_second() / 30).unwrap();
    let enrolled = enroll(&li, "", &text, &secret.code(period)).await;
    let RecoveryCodes { recovery_codes } = enrolled.json().await.unwrap();
    let code = &recovery_codes[0];

    let token = approved_token(&server, &li, "li").await;
    let path = "/v1/session/password";
    let change =
        |code: &str| json!({"old": PASSWORD, "new": "another fish and a weir", "code": code});
    let factor = json!({"password": PASSWORD, "code": code, "secret": text, "new_code": secret.code(period)});
    let with_token = |path: &str| li.with_token(&token, Method::POST, path);
    for (request, body, expected) in [
        (with_token(path), change(code), Code::Forbidden),
        (
            with_token("/v1/session/second-factor"),
            factor,
            Code::Forbidden,
        ),
        (
            li.request(Method::POST, path),
            change(""),
            Code::CodeRequired,
        ),
        (
            li.request(Method::POST, path),
            change("no code"),
            Code::CodeInvalid,
        ),
    ] {
        let response = request.json(&body).send().await.unwrap();
        assert_eq!(problem(response).await.code, expected);
    }

    let denials = server
        .get("/v1/audit?user=li&result=identity.forbidden")
        .await;
    assert_eq!(denials["items"].as_array().unwrap().len(), 2);

    let changed = li.request(Method::POST, path).json(&change(code));
    assert_eq!(changed.send().await.unwrap().status(), 200);
}
