//! A tenant's members sign in through the tenant's own Keycloak, with and without a second factor.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use dujiang_access::totp::Secret;
use dujiang_harness::browser::{Browser, PASSWORD, create_user};
use dujiang_harness::server::{TestServer, problem};
use dujiang_harness::tenants::make_cloud;
use dujiang_pki::plain_http_client;
use dujiang_service::ports::free_port;
use dujiang_types::Code;
use jiff::Timestamp;
use reqwest::header::{COOKIE, LOCATION, SET_COOKIE};
use reqwest::redirect::Policy;
use reqwest::{Method, Response, Url};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

use crate::console::pages::run_script;

const TOTP_SECRET: &[u8; 20] = b"twenty bytes of totp";
const START_TIMEOUT: Duration = Duration::from_secs(400);

/// A realm whose ID tokens list the methods of the sign-in in the claim `amr`, as docs/security/hardening.md describes.
fn realm(console: SocketAddr) -> Value {
    let password = json!({"type": "password", "value": PASSWORD});
    let totp = json!({
        "type": "otp",
        "secretData": json!({"value": std::str::from_utf8(TOTP_SECRET).unwrap()}).to_string(),
        "credentialData": json!({"subType": "totp", "digits": 6, "period": 30, "algorithm": "HmacSHA1"}).to_string(),
    });
    let user = |name: &str, credentials: Value| {
        json!({"username": name, "enabled": true, "email": format!("{name}@emei.example"),
            "firstName": name, "lastName": name, "credentials": credentials})
    };
    let flow = |alias: &str, steps: Value| json!({"alias": alias, "providerId": "basic-flow", "topLevel": alias == "sign-in", "authenticationExecutions": steps});

    json!({
        "realm": "emei",
        "enabled": true,
        "users": [
            user("zhao", json!([password, totp])),
            user("qian", json!([password])),
            user("li", json!([password])),
        ],
        "clients": [{
            "clientId": "dujiang",
            "publicClient": true,
            "redirectUris": [format!("http://{console}/signed-in/emei")],
            "protocolMappers": [{"name": "amr", "protocol": "openid-connect", "protocolMapper": "oidc-amr-mapper",
                "config": {"id.token.claim": "true"}}],
        }],
        "browserFlow": "sign-in",
        "authenticatorConfig": [{"alias": "otp", "config": {"default.reference.value": "otp", "default.reference.maxAge": "600"}}],
        "authenticationFlows": [
            flow("sign-in", json!([
                {"authenticator": "auth-username-password-form", "requirement": "REQUIRED", "priority": 1},
                {"flowAlias": "second-factor", "authenticatorFlow": true, "requirement": "CONDITIONAL", "priority": 2},
            ])),
            flow("second-factor", json!([
                {"authenticator": "conditional-user-configured", "requirement": "REQUIRED", "priority": 1},
                {"authenticator": "auth-otp-form", "authenticatorConfig": "otp", "requirement": "REQUIRED", "priority": 2},
            ])),
        ],
    })
}

/// Starts a copy of Keycloak in `dir`, and returns once it listens on `port`.
async fn start_keycloak(dir: &Path, port: u16, realm: &Value) -> Child {
    let installed = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/tools/keycloak/.");
    let copied = Command::new("cp")
        .arg("-r")
        .arg(installed)
        .arg(dir)
        .status();
    assert!(
        copied.await.unwrap().success(),
        "run scripts/install-deps hardening"
    );
    std::fs::create_dir_all(dir.join("data/import")).unwrap();
    std::fs::write(dir.join("data/import/emei-realm.json"), realm.to_string()).unwrap();

    let mut keycloak = Command::new(dir.join("bin/kc.sh"))
        .args(["start-dev", "--import-realm", "--http-host=127.0.0.1"])
        .arg(format!("--http-port={port}"))
        .env("JAVA_OPTS_KC_HEAP", "-Xmx384m")
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();

    let mut lines = BufReader::new(keycloak.stdout.take().unwrap()).lines();
    let discovery = format!("http://127.0.0.1:{port}/realms/emei/.well-known/openid-configuration");
    let http = plain_http_client().build().unwrap();
    tokio::spawn(async move {
        while let Ok(Some(line)) = lines.next_line().await {
            eprintln!("{line}");
        }
    });

    let is_ready = async || {
        let response = http.get(&discovery).send().await;
        response.is_ok_and(|response| response.status().is_success())
    };
    let mut polls = tokio::time::interval(Duration::from_secs(1));
    let started = tokio::time::timeout(START_TIMEOUT, async {
        while !is_ready().await {
            assert!(
                keycloak.try_wait().unwrap().is_none(),
                "Keycloak has exited"
            );
            polls.tick().await;
        }
    });
    started.await.expect("Keycloak has not started");
    keycloak
}

/// Fills in Keycloak's forms as `user`, and returns the authorization code.
async fn authorize(url: &str, user: &str) -> String {
    let http = plain_http_client().redirect(Policy::none());
    let http = http.build().unwrap();
    let mut cookies = BTreeMap::new();
    let mut response = http.get(url).send().await.unwrap();

    // The password, the one-time code, and the redirect to the console.
    for _ in 0..3 {
        if let Some(location) = response.headers().get(LOCATION) {
            let location = Url::parse(location.to_str().unwrap()).unwrap();
            let code = location.query_pairs().find(|(name, _)| name == "code");
            return code.unwrap_or_else(|| panic!("{location}")).1.into_owned();
        }

        for header in response.headers().get_all(SET_COOKIE) {
            let cookie = header.to_str().unwrap().split(';').next().unwrap();
            let (name, _) = cookie.split_once('=').unwrap();
            cookies.insert(name.to_owned(), cookie.to_owned());
        }

        let page = response.text().await.unwrap();
        let (_, action) = page.split_once(" action=\"").expect(&page);
        let action = action.split('"').next().unwrap().replace("&amp;", "&");
        let period = u64::try_from(Timestamp::now().as_second() / 30).unwrap();
        let code = Secret::new(*TOTP_SECRET).code(period);

        let pairs: Vec<&str> = cookies.values().map(String::as_str).collect();
        let request = http.post(action).header(COOKIE, pairs.join("; "));
        let form = [("username", user), ("password", PASSWORD), ("otp", &code)];
        response = request.form(&form).send().await.unwrap();
    }

    panic!("Keycloak has not accepted {user}");
}

/// Signs in at the provider of `emei`, and tells the platform that the provider of `claimed_tenant` has answered.
async fn sign_in(browser: &mut Browser, user: &str, claimed_tenant: Option<&str>) -> Response {
    let start = browser.request(Method::GET, "/v1/session/oidc?tenant=emei");
    let redirect: Value = start.send().await.unwrap().json().await.unwrap();
    let code = authorize(redirect["url"].as_str().unwrap(), user).await;

    let callback = json!({"code": code, "verifier": redirect["verifier"], "nonce": redirect["nonce"], "tenant": claimed_tenant});
    browser.post("/v1/session/oidc", &callback).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: needs Keycloak"]
async fn members_sign_in_through_their_own_keycloak() {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    let port = free_port();
    let dir = tempfile::tempdir().unwrap();
    let _keycloak = start_keycloak(dir.path(), port, &realm(console)).await;

    make_cloud(&server).await;
    server.put("/v1/tenants/other", &json!({"spec": {}})).await;
    create_user(&server, "li", &["operator"]).await;
    create_user(&server, "qian@other", &["member@other"]).await;
    for member in ["zhao@emei", "qian@emei"] {
        create_user(&server, member, &["member@emei"]).await;
    }

    let mut tenant = server.get("/v1/tenants/emei").await;
    tenant["spec"]["oidc"] = json!({
        "issuer": format!("http://127.0.0.1:{port}/realms/emei"),
        "client_id": "dujiang",
        "console_url": format!("http://{console}"),
    });
    server.put("/v1/tenants/emei", &tenant).await;
    server.settle().await;

    let mut qian = Browser::at(console);
    assert_eq!(sign_in(&mut qian, "qian", Some("emei")).await.status(), 200);
    assert_eq!(qian.get("/v1/tenants/emei").await, 200);
    assert!(!qian.get("/v1/tenants/other").await.is_success());

    let urls = [
        format!("http://{console}"),
        format!("http://127.0.0.1:{port}"),
    ];
    run_script("keycloak", "light,phone", &[&urls[0], &urls[1], PASSWORD]).await;

    // The provider speaks neither for the platform's own users nor for another tenant.
    for (user, tenant) in [("li", Some("emei")), ("li", None), ("qian", Some("other"))] {
        let refused = sign_in(&mut Browser::at(console), user, tenant).await;
        assert!(refused.status().is_client_error(), "{user} of {tenant:?}");
    }

    server
        .change_settings(|settings| settings.security.require_second_factor = true)
        .await;
    server.settle().await;
    assert_eq!(qian.get("/v1/tenants/emei").await, 403);
    let refused = sign_in(&mut Browser::at(console), "qian", Some("emei")).await;
    assert_eq!(problem(refused).await.code, Code::SecondFactorRequired);

    let mut zhao = Browser::at(console);
    assert_eq!(sign_in(&mut zhao, "zhao", Some("emei")).await.status(), 200);
    assert_eq!(zhao.get("/v1/tenants/emei").await, 200);
}
