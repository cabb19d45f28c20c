//! The security settings: second factors, passwords, idle accounts, networks, separate duties, the SIEM, and the assessment.

use std::net::SocketAddr;
use std::time::Duration;

use async_trait::async_trait;
use dujiang_access::api::{AccessTokenResponse, Session, TotpSetup};
use dujiang_access::totp::Secret;
use dujiang_api::settings::security::{SecuritySettings, SiemSettings};
use dujiang_harness::browser::{Browser, PASSWORD, create_user, signed_in};
use dujiang_harness::server::{TestServer, problem};
use dujiang_harness::tenants::make_cloud;
use dujiang_pki::testing::TestCa;
use dujiang_pki::{Bundle, CertificateReloader, SigningRequest};
use dujiang_types::Code;
use jiff::Timestamp;
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;

use super::deletion::{WEB, web};
use crate::archive::{download_backup, restore_from};
use crate::workflows::faults::{Case, cases};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const SETTINGS: &str = "/v1/settings/test";

async fn start(mut server: TestServer) -> (TestServer, SocketAddr) {
    let console = server.open_console().await;
    (server, console)
}

async fn secure(server: &TestServer, security: Value) {
    let security: SecuritySettings = serde_json::from_value(security).unwrap();
    server
        .change_settings(|settings| settings.security = security)
        .await;
    server.settle().await;
}

async fn status_of(request: RequestBuilder) -> u16 {
    request.send().await.unwrap().status().as_u16()
}

async fn create_token(browser: &Browser, user: &str) -> String {
    let request = browser.request(Method::POST, &format!("/v1/users/{user}/tokens"));
    let response = request.json(&json!({"ttl_s": 3600})).send().await.unwrap();
    assert_eq!(response.status(), 201);
    response.json::<AccessTokenResponse>().await.unwrap().secret
}

async fn session(browser: &Browser) -> Session {
    let response = browser.request(Method::GET, "/v1/session").send().await;
    response.unwrap().json().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn required_second_factor_restricts_credentials_obtained_without_one() {
    let (server, console) = start(TestServer::with_platform().await).await;
    let li = signed_in(&server, console, "li", &["operator"]).await;
    let earlier_token = create_token(&li, "li").await;
    let mut stolen = Browser::at(console);
    stolen.sign_in("li", PASSWORD).await;

    secure(&server, json!({"require_second_factor": true})).await;
    let refused = li.request(Method::GET, "/v1/status").send().await.unwrap();
    assert_eq!(problem(refused).await.code, Code::SecondFactorRequired);
    assert!(session(&li).await.must_enroll_second_factor);

    let offer = li.request(Method::GET, "/v1/session/second-factor");
    let TotpSetup { secret, .. } = offer.send().await.unwrap().json().await.unwrap();
    let period = u64::try_from(Timestamp::now().as_second() / 30).unwrap();
    let code = Secret::try_from(secret.clone()).unwrap().code(period);
    let enrollment = json!({"password": PASSWORD, "secret": secret, "new_code": code});
    let enroll = li.request(Method::POST, "/v1/session/second-factor");
    assert_eq!(status_of(enroll.json(&enrollment)).await, 200);

    let with_token = |token: &str| status_of(li.with_token(token, Method::GET, "/v1/status"));
    assert_eq!(li.get("/v1/status").await, 200);
    assert_eq!(with_token(&create_token(&li, "li").await).await, 200);
    assert_eq!(with_token(&earlier_token).await, 403);
    assert_eq!(stolen.get("/v1/status").await, 403);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: hashes many passwords"]
async fn password_expires_and_cannot_return_even_by_a_reset() {
    const SECOND: &str = "a second long passphrase";
    const THIRD: &str = "a third long passphrase";

    let (server, console) = start(TestServer::paused().await).await;
    let policy = json!({"password_max_age_days": 1, "password_history": 2});
    secure(&server, policy).await;
    let mut li = signed_in(&server, console, "li", &["operator"]).await;
    assert_eq!(li.get("/v1/status").await, 200);

    server.advance(2 * DAY).await;
    li.sign_in("li", PASSWORD).await;
    assert!(session(&li).await.must_change_password);
    assert_eq!(li.get("/v1/status").await, 403);

    assert_eq!(li.set_password(PASSWORD, SECOND).await.status(), 200);
    assert_eq!(li.get("/v1/status").await, 200);
    assert_eq!(li.set_password(SECOND, PASSWORD).await.status(), 422);

    let reset = server.request(Method::POST, "/v1/users/li/reset");
    let reset: Value = reset.send().await.unwrap().json().await.unwrap();
    let one_time = reset["one_time_password"].as_str().unwrap();
    li.sign_in("li", one_time).await;
    assert_eq!(li.set_password(one_time, SECOND).await.status(), 422);
    assert_eq!(li.set_password(one_time, THIRD).await.status(), 200);
    assert_eq!(li.set_password(THIRD, PASSWORD).await.status(), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_unused_account_is_disabled() {
    let server = TestServer::paused().await;
    for name in ["idle", "busy"] {
        create_user(&server, name, &["operator"]).await;
    }

    // Time before the setting does not count, because no use was recorded then.
    server.advance(10 * DAY).await;
    secure(&server, json!({"idle_account_days": 3})).await;
    for _ in 0..2 {
        assert_eq!(server.get("/v1/users/idle").await["disabled"], false);
        let request = server.request_as("operator/busy", Method::GET, "/v1/status");
        assert_eq!(status_of(request).await, 200);
        server.advance(2 * DAY).await;
    }

    assert_eq!(server.get("/v1/users/idle").await["disabled"], true);
    assert_eq!(server.get("/v1/users/busy").await["disabled"], false);
    let audit = server.get("/v1/audit?user=system:idle-accounts").await;
    assert_eq!(audit["items"][0]["object"], "users/idle");
}

#[tokio::test(flavor = "multi_thread")]
async fn staff_works_only_from_its_networks() {
    let (server, console) = start(TestServer::with_platform().await).await;
    make_cloud(&server).await;
    let li = signed_in(&server, console, "li", &["auditor"]).await;
    let member = signed_in(&server, console, "zhao@emei", &["member@emei"]).await;
    let limited = json!({"ttl_s": 3600, "roles": ["auditor@emei"]});
    let request = li.request(Method::POST, "/v1/users/li/tokens");
    let response = request.json(&limited).send().await.unwrap();
    let token = response.json::<AccessTokenResponse>().await.unwrap().secret;
    let use_token = || status_of(li.with_token(&token, Method::GET, "/v1/audit"));
    assert_eq!(use_token().await, 200);

    secure(&server, json!({"administrator_networks": ["10.9.0.0/24"]})).await;
    assert_eq!(use_token().await, 403, "the token's owner is staff");

    let from = |address: &str| {
        let request = li.request(Method::GET, "/v1/status");
        status_of(request.header("x-forwarded-for", address))
    };
    assert_eq!(from("10.9.0.5").await, 403, "no proxy is trusted yet");
    assert_eq!(member.get("/v1/status").await, 200);

    // From outside, an account with its right password looks like an unknown user, and the account does not get locked.
    let mut again = Browser::at(console);
    for _ in 0..5 {
        let staff = problem(again.sign_in("li", PASSWORD).await).await;
        let unknown = problem(again.sign_in("nobody", PASSWORD).await).await;
        assert_eq!((staff.code, staff.detail), (unknown.code, unknown.detail));
    }
    for name in ["li", "nobody"] {
        assert_eq!(again.sign_in(name, PASSWORD).await.status(), 429, "{name}");
    }
    assert!(server.get("/v1/users/li").await["locked_until"].is_null());

    let proxy = "127.0.0.0/8".parse().unwrap();
    server
        .change_settings(|settings| settings.proxies.forwarded_for = vec![proxy])
        .await;
    assert_eq!(from("10.9.0.5").await, 200);
    assert_eq!(from("10.9.0.5, 192.0.2.1").await, 403);

    let inside = "10.9.0.5".parse().unwrap();
    server
        .change_settings(|settings| settings.proxies.proxy_protocol = vec![inside])
        .await;
    assert_eq!(from("10.9.0.5").await, 403, "a load balancer is no client");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_administrator_keeps_to_one_duty() {
    let server = TestServer::with_platform().await;
    make_cloud(&server).await;
    create_user(&server, "system", &["administrator"]).await;
    create_user(&server, "security", &["security-administrator"]).await;
    create_user(&server, "both", &["administrator", "auditor"]).await;

    let separated = json!({"spec": {"security": {"separate_duties": true}}});
    let refusal = problem(server.try_put(SETTINGS, &separated).await).await;
    assert!(
        format!("{refusal:?}").contains("roles of both"),
        "{refusal:?}"
    );
    let disabled = json!({"roles": ["administrator", "auditor"], "disabled": true});
    server.put("/v1/users/both", &disabled).await;
    server.put(SETTINGS, &separated).await;

    let with = |field: &str, value: Value| {
        let mut settings = separated.clone();
        settings["spec"][field] = value;
        settings
    };
    let time_zone = with("time_zone", json!("Asia/Shanghai"));
    let stricter = with(
        "security",
        json!({"separate_duties": true, "password_history": 3}),
    );
    let mut tenant = server.get("/v1/tenants/emei").await;
    tenant["spec"]["oidc"] = json!({"issuer": "http://127.0.0.1:1", "client_id": "c", "console_url": "http://127.0.0.1:2"});
    let operator = json!({"roles": ["operator"]});

    // The only permitted caller of each request, or none.
    for (path, body, permitted) in [
        ("/v1/users/li", &operator, "security"),
        (
            "/v1/users/both",
            &json!({"roles": ["administrator", "auditor"]}),
            "",
        ),
        ("/v1/tenants/emei", &tenant, "security"),
        ("/v1/tenants/new", &json!({"spec": {}}), "system"),
        (SETTINGS, &stricter, "security"),
        (SETTINGS, &time_zone, "system"),
    ] {
        for caller in ["system", "security"] {
            let identity = format!("operator/{caller}");
            let dry_run = if path.contains("/users/") {
                ""
            } else {
                "?dry_run=true"
            };
            let request = server.request_as(&identity, Method::PUT, &format!("{path}{dry_run}"));
            let status = status_of(request.json(body)).await;
            assert_eq!(
                status < 300,
                caller == permitted,
                "{caller} {path}: {status}"
            );
        }
    }

    for caller in ["operator/system", "operator/security"] {
        let request = server.request_as(caller, Method::GET, "/v1/audit");
        assert_eq!(status_of(request).await, 403, "{caller}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn token_gives_nobody_a_second_duty() {
    let (server, console) = start(TestServer::with_platform().await).await;
    make_cloud(&server).await;
    let sun = signed_in(&server, console, "sun", &["administrator"]).await;
    for (name, role) in [("collector", "auditor"), ("ci", "operator")] {
        let account = json!({"roles": [role], "service": true});
        server.put(&format!("/v1/users/{name}"), &account).await;
    }

    let earlier = create_token(&sun, "collector").await;
    let read_audit = || status_of(sun.with_token(&earlier, Method::GET, "/v1/audit"));
    assert_eq!(read_audit().await, 200);

    secure(&server, json!({"separate_duties": true})).await;
    assert_eq!(read_audit().await, 403);

    let request = sun.request(Method::POST, "/v1/users/collector/tokens");
    assert_eq!(status_of(request.json(&json!({"ttl_s": 60}))).await, 403);

    let limited = json!({"ttl_s": 60, "roles": ["administrator@emei"]});
    let request = sun.request(Method::POST, "/v1/users/sun/tokens");
    assert_eq!(status_of(request.json(&limited)).await, 403);

    create_token(&sun, "ci").await;
    let request = server.request(Method::POST, "/v1/users/collector/tokens");
    assert_eq!(status_of(request.json(&json!({"ttl_s": 7200}))).await, 201);

    // The list is ordered by expiry, so the token that sun has not created is the last of the collector.
    for (account, expected) in [("ci", 204), ("collector", 403)] {
        let path = format!("/v1/users/{account}/tokens");
        let tokens = server.get(&path).await["items"].take();
        let id = tokens.as_array().unwrap().last().unwrap()["id"]
            .as_str()
            .unwrap();
        let request = sun.request(Method::DELETE, &format!("{path}/{id}"));
        assert_eq!(status_of(request).await, expected, "{account}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn separate_duties_exclude_custom_permits() {
    let server = TestServer::with_platform().await;
    let permit = "permit (principal, action, resource);";
    server
        .put(SETTINGS, &json!({"spec": {"policies": permit}}))
        .await;

    let both = json!({"spec": {"policies": permit, "security": {"separate_duties": true}}});
    let refusal = problem(server.try_put(SETTINGS, &both).await).await;
    assert!(
        format!("{refusal:?}").contains("is a `permit`"),
        "{refusal:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_needs_an_approver_while_duties_are_separated() {
    let (server, console) = start(TestServer::with_platform().await).await;
    make_cloud(&server).await;
    let sun = signed_in(&server, console, "sun", &["administrator"]).await;
    signed_in(&server, console, "wang", &["approver"]).await;

    let with_hook = |program: &str| {
        let mut application = web("web.localhost");
        application["spec"]["hooks"] = json!({"checker": [program]});
        application
    };
    let declare_hook = |program: &str| {
        let request = server.request_as("operator/sun", Method::PUT, WEB);
        status_of(request.json(&with_hook(program)))
    };
    assert_eq!(declare_hook("/bin/true").await, 201);

    secure(&server, json!({"separate_duties": true})).await;

    // A session cannot declare a hook, and needs no approver in a test environment.
    let mut scaled = with_hook("/bin/true");
    scaled["spec"]["instances"] = json!(2);
    let request = sun.request(Method::PUT, WEB);
    assert_eq!(status_of(request.json(&scaled)).await, 200);

    assert_eq!(declare_hook("/bin/sh").await, 202);
}

#[tokio::test(flavor = "multi_thread")]
async fn administrator_with_one_duty_can_request_a_certificate() {
    let server = TestServer::with_platform().await;
    create_user(&server, "sun", &["administrator"]).await;
    create_user(&server, "li", &["operator"]).await;
    secure(&server, json!({"separate_duties": true})).await;

    for (name, is_permitted) in [("sun", true), ("li", false)] {
        let key = SigningRequest::new().unwrap();
        let params = json!({"operator": name, "days": 1, "request": key.pem()});
        let spec = json!({"type": "certify-operator", "params": params});
        let request =
            server.request_as(&format!("operator/{name}"), Method::POST, "/v1/operations");
        let status = status_of(request.json(&spec)).await;
        assert_eq!(status, if is_permitted { 202 } else { 403 }, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tenant_manages_only_its_own_service_accounts() {
    let (server, console) = start(TestServer::with_platform().await).await;
    make_cloud(&server).await;
    server.put("/v1/tenants/other", &json!({"spec": {}})).await;
    let zhao = signed_in(&server, console, "zhao@emei", &["tenant-admin@emei"]).await;
    let stranger = signed_in(&server, console, "wu@other", &["tenant-admin@other"]).await;

    let account = json!({"roles": ["member@emei"], "service": true});
    let create = zhao.request(Method::PUT, "/v1/tenants/emei/members/ci");
    assert_eq!(status_of(create.json(&account)).await, 201);
    let token = create_token(&zhao, "ci@emei").await;
    let use_token = || status_of(zhao.with_token(&token, Method::GET, "/v1/tenants/emei"));
    assert_eq!(use_token().await, 200);

    for method in [Method::GET, Method::POST] {
        let request = stranger.request(method, "/v1/users/ci@emei/tokens");
        assert_eq!(status_of(request.json(&json!({"ttl_s": 60}))).await, 403);
    }

    let disabled = json!({"roles": ["tenant-admin@emei"], "disabled": true});
    server.put("/v1/users/zhao@emei", &disabled).await;
    assert_eq!(use_token().await, 403, "the token ends with its creator");
}

/// Splits a stream of syslog messages, each of which is preceded by its length, and returns their sequence numbers.
fn sequence_numbers(mut stream: &str) -> Vec<u64> {
    let mut numbers = Vec::new();
    while let Some((length, rest)) = stream.split_once(' ') {
        let (message, later) = rest.split_at(length.parse().unwrap());
        let (_, id) = message.split_once("externalId=").unwrap();
        numbers.push(id.split(' ').next().unwrap().parse().unwrap());
        stream = later;
    }

    numbers
}

#[tokio::test(flavor = "multi_thread")]
async fn siem_gets_every_entry_despite_a_broken_connection_and_a_restore() {
    let mut server = TestServer::with_platform().await;
    let ca = TestCa::new("siem");
    let key = SigningRequest::new().unwrap();
    let names = ["localhost".to_owned()];
    let signed = ca
        .ca()
        .sign_with_dns_names(key.pem(), &ca.name("dc/a/gateway"), &[], &names);
    let bundle = Bundle::from_response(&key, signed.unwrap(), ca.ca().certificate().to_owned());
    let certificate = server.files.join("siem.pem");
    bundle.unwrap().write(&certificate).unwrap();
    let ca_file = server.files.join("siem-ca.pem");
    std::fs::write(&ca_file, ca.ca().certificate()).unwrap();

    let acceptor = CertificateReloader::open(&[certificate])
        .unwrap()
        .acceptor();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let try_receive = async |closes_in_order: bool| {
        let (tcp, _) = listener.accept().await.unwrap();
        let mut stream = acceptor.accept(tcp).await.ok()?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await.ok()?;
        if !closes_in_order {
            stream.get_ref().0.set_zero_linger().unwrap();
        }
        Some(sequence_numbers(&text))
    };
    let receive = async |closes_in_order| try_receive(closes_in_order).await.unwrap();

    let siem = SiemSettings {
        host: "localhost".to_owned(),
        port: listener.local_addr().unwrap().port(),
        ca_file,
    };
    server
        .change_settings(|settings| settings.security.siem = Some(siem))
        .await;

    let newest = server.get("/v1/audit").await["items"][0]["seq"].as_u64();
    let all: Vec<u64> = (1..=newest.unwrap()).collect();
    assert_eq!(receive(false).await, all);
    assert_eq!(receive(true).await, all, "the batch was not confirmed");

    create_user(&server, "li", &["operator"]).await;
    assert_eq!(receive(true).await, [newest.unwrap() + 1]);

    // A batch that the restore has interrupted arrives again, so the test reads until it meets the expected entry.
    let receive_newest = async |server: &TestServer| {
        let newest = server.get("/v1/audit").await["items"][0]["seq"].as_u64();
        loop {
            let Some(batch) = try_receive(true).await else {
                continue;
            };
            if batch.contains(&newest.unwrap()) {
                break;
            }
        }
    };

    let backup = download_backup(&server).await;
    restore_from(&mut server, &backup).await;
    receive_newest(&server).await;

    server.put(SETTINGS, &json!({"spec": {}})).await;
    receive_newest(&server).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: waits for the evidence"]
async fn assessment_passes_nothing_that_it_has_not_observed() {
    let server = TestServer::with_platform().await;
    secure(&server, json!({"administrator_networks": ["10.9.0.0/24"]})).await;
    let spec = json!({"type": "assess-security", "params": {"profile": "mlps3"}});
    let request = server.request(Method::POST, "/v1/operations").json(&spec);
    let requested: Value = request.send().await.unwrap().json().await.unwrap();
    let name = requested["metadata"]["name"].as_str().unwrap();

    let has_result = |operation: &Value| operation["status"]["result"].is_array();
    let path = format!("/v1/operations/{name}");
    let operation = server.wait_for(&path, has_result).await;
    let findings = operation["status"]["result"].as_array().unwrap();
    let outcome = |control: &str| {
        let mut all = findings.iter();
        let finding = all.find(|finding| finding["check"].as_str().unwrap().ends_with(control));
        finding.unwrap()["outcome"].clone()
    };

    assert_eq!(outcome("second-factor"), "failed");
    assert_eq!(outcome("default-account"), "passed");
    // No agent and no gateway runs, and this server does not report which settings it follows.
    for control in [
        "encryption-at-rest",
        "transport-encryption",
        "administrator-networks",
    ] {
        assert_eq!(outcome(control), "not-examined", "{control}");
    }

    let is_signed = |list: &Value| list["items"][0]["id"] == name;
    let evidence = server.wait_for("/v1/evidence", is_signed).await;
    assert_eq!(evidence["items"][0]["outcome"], "failed");
}

struct Assessment(TestServer);

#[async_trait(?Send)]
impl Case for Assessment {
    fn server(&self) -> &TestServer {
        &self.0
    }

    async fn prepare(&mut self) -> Value {
        json!({"profile": "mlps3"})
    }

    async fn effect(&self) -> Option<Value> {
        let operations = self.0.get("/v1/operations").await["items"].take();
        let mut all = operations.as_array().unwrap().iter();
        let succeeded = all.find(|operation| operation["status"]["state"] == "succeeded");
        succeeded.map(|operation| operation["status"]["result"].clone())
    }
}

async fn setup(_: &str) -> Assessment {
    Assessment(TestServer::paused().await)
}

cases!(setup: assess_security => "assess-security");
