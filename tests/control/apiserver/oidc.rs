//! OIDC login with a real provider and a real browser.

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use dujiang_harness::browser::{Browser, create_user, signed_in};
use dujiang_harness::server::{TestServer, problem};
use dujiang_types::Code;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, ChildStdin, Command};

const SECRET: &str = "a secret/with signs+";

fn console_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../console")
}

/// A provider that accepts every user and exits with the test.
struct Provider {
    issuer: String,
    _process: Child,
    _input: ChildStdin,
}

impl Provider {
    async fn start(console: &str) -> Self {
        let mut process = Command::new("node");
        process
            .args(["browser/support/oidc-provider.mjs", console, SECRET])
            .current_dir(console_dir());

        let mut process = process
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let input = process.stdin.take().unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let issuer = lines
            .next_line()
            .await
            .unwrap()
            .expect("scripts/build-console installs it");

        Self {
            issuer,
            _process: process,
            _input: input,
        }
    }
}

/// Runs the login flow in a browser.
async fn login(console: &str, name: &str) -> Output {
    login_to(console, name, name).await
}

/// Like [`login`], where the provider's user `name` has another `account`.
async fn login_to(console: &str, name: &str, account: &str) -> Output {
    let screenshots = Path::new(env!("CARGO_TARGET_TMPDIR")).join("../console");
    let mut browser = Command::new("node");
    browser
        .args(["browser/oidc.mjs", console, name])
        .arg(screenshots)
        .arg(account)
        .current_dir(console_dir());
    browser.kill_on_drop(true).output().await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "extended: starts a control plane"]
async fn signs_in_through_oidc() {
    let mut server = TestServer::with_platform().await;
    let address = server.open_console().await;
    let console = format!("http://{address}");
    let browser = Browser::at(address);
    let none = browser
        .request(Method::GET, "/v1/session/oidc")
        .send()
        .await
        .unwrap();
    assert_eq!(
        problem(none).await.code,
        Code::NotFound,
        "there is none yet"
    );

    let provider = Provider::start(&console).await;
    let secret = server.files.join("sign-in.secret");
    dujiang_service::files::write_credential(&secret, SECRET).unwrap();
    let mut spec = json!({"issuer": provider.issuer, "client_id": "dujiang", "client_secret_file": secret, "console_url": console,
        "username_claim": "preferred_username"});
    server
        .put("/v1/settings/test", &json!({"spec": {"oidc": spec}}))
        .await;

    let stranger = login(&console, "li").await;
    assert_eq!(
        stranger.status.code(),
        Some(3),
        "{}",
        String::from_utf8_lossy(&stranger.stderr)
    );
    create_user(&server, "li", &["operator"]).await;
    // The second login uses the subject bound by the first.
    for _ in 0..2 {
        let li = login(&console, "li").await;
        assert!(
            li.status.success(),
            "{}{}",
            String::from_utf8_lossy(&li.stdout),
            String::from_utf8_lossy(&li.stderr)
        );
    }
    let audit = server.get("/v1/audit?user=li").await;
    let results: Vec<&Value> = audit["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| &entry["result"])
        .collect();
    assert!(
        results.contains(&&json!("done")) && results.contains(&&json!("session.not_admitted")),
        "{audit:#}"
    );

    // An account can have any name of the provider, and then has no other name there.
    let wang = json!({"roles": ["operator"], "provider_name": "wang.fang@bank.example"});
    server.put("/v1/users/wang", &wang).await;
    assert_eq!(login(&console, "wang").await.status.code(), Some(3));
    let wang = login_to(&console, "wang.fang@bank.example", "wang").await;
    assert!(wang.status.success(), "{wang:?}");

    // An account that is in use gives the same answer as a missing account, until it has a provider name.
    signed_in(&server, address, "zhou", &["operator"]).await;
    let namesake = login(&console, "zhou").await;
    assert_eq!(namesake.status.code(), Some(3), "{namesake:?}");
    assert_eq!(
        String::from_utf8_lossy(&namesake.stdout).replace("\"zhou\"", "\"li\""),
        String::from_utf8_lossy(&stranger.stdout)
    );
    let zhou = json!({"roles": ["operator"], "provider_name": "zhou"});
    server.put("/v1/users/zhou", &zhou).await;
    let zhou = login(&console, "zhou").await;
    assert!(zhou.status.success(), "{zhou:?}");

    // A forged authorization code is rejected.
    let forged = json!({"code": "made-up", "verifier": "v".repeat(64), "nonce": "n"});
    let rejected = browser
        .request(Method::POST, "/v1/session/oidc")
        .json(&forged)
        .send()
        .await
        .unwrap();
    assert_eq!(problem(rejected).await.code, Code::InvalidCredentials);
    drop(provider);
    // A changed configuration bypasses the discovery cache.
    spec["client_id"] = json!("another");
    server
        .put("/v1/settings/test", &json!({"spec": {"oidc": spec}}))
        .await;
    let gone = browser
        .request(Method::GET, "/v1/session/oidc")
        .send()
        .await
        .unwrap();
    assert_eq!(problem(gone).await.code, Code::ProviderUnavailable);
}

#[tokio::test(flavor = "multi_thread")]
async fn provider_name_belongs_to_one_account_until_it_is_removed() {
    const NAME: &str = "li.wei@bank.example";

    let server = TestServer::start().await;
    let named = |name: &str| json!({"roles": ["auditor"], "provider_name": name});
    server.put("/v1/users/li", &named(NAME)).await;

    let refusal = problem(server.try_put("/v1/users/wang", &named(NAME)).await).await;
    assert!(refusal.detail.contains("li already has"), "{refusal}");

    let li = server
        .put("/v1/users/li", &json!({"roles": ["operator"]}))
        .await;
    assert_eq!(li["provider_name"], NAME);

    server.put("/v1/users/li", &named("")).await;
    assert_eq!(
        server.put("/v1/users/wang", &named(NAME)).await["provider_name"],
        NAME
    );
}
