//! Every kind of credential ends with the access of the person who holds or created it.

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use dujiang_access::api::{AccessTokenList, AccessTokenResponse};
use dujiang_api::operation::OperationState;
use dujiang_api::protocol::CertificatesReply;
use dujiang_api::protocol::join::{JoinTokenList, JoinTokenResponse};
use dujiang_control_core::accounts::persons::DeletionScan;
use dujiang_control_core::cache::DELETION_SCAN_KEY;
use dujiang_harness::approvals::{approve_as_another, expect_awaiting};
use dujiang_harness::browser::{Browser, create_user, signed_in};
use dujiang_harness::fake_hosts::{self, FakeHosts};
use dujiang_harness::fleet::{UNIT, operation};
use dujiang_harness::server::{DEADLINE, TIME_STEP, TestServer, host, problem};
use dujiang_harness::sse::Reader;
use dujiang_harness::tenants::make_cloud;
use dujiang_pki::{AllowedPeers, Bundle, Identity, JoinToken, Role, SigningRequest, http_client};
use dujiang_store::Txn;
use jiff::Timestamp;
use reqwest::{Client, Method, RequestBuilder, Response};
use serde_json::{Value, json};

use crate::apiserver::deletion::{WEB, web};
use crate::apiserver::join::join;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const ROLES: &[&str] = &["administrator", "operator"];
/// A path that, among the roles in these tests, only an administrator and an auditor can read.
const USERS: &str = "/v1/users";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Session,
    PersonalToken,
    ServiceToken,
    Certificate,
    /// A certificate that would also be valid without an account.
    OneDayCertificate,
    JoinToken,
    PendingRequest,
    /// An approved request to write to a database.
    WriteGrant,
    DatabaseReader,
    DatabaseWriter,
    /// The certificate with which a developer runs an application locally.
    LocalBindings,
}

const ALL: &[Kind] = &[
    Kind::Session,
    Kind::PersonalToken,
    Kind::ServiceToken,
    Kind::Certificate,
    Kind::OneDayCertificate,
    Kind::JoinToken,
    Kind::PendingRequest,
    Kind::WriteGrant,
    Kind::DatabaseReader,
    Kind::DatabaseWriter,
    Kind::LocalBindings,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    SetRoles(&'static [&'static str]),
    Disable,
    Reset,
    Delete,
    /// A deletion by version 0.1 whose audit entry is lost.
    DeleteInAuditGap,
    Create,
}

type Case = (&'static str, &'static [Change], &'static [Kind]);

/// The test cases. Each row has a user name, the changes made to that user, and the credentials that still have an
/// administrator's or operator's rights afterwards.
const TABLE: &[Case] = &[
    ("unchanged", &[], ALL),
    (
        "promoted",
        &[Change::SetRoles(&["administrator", "operator", "auditor"])],
        ALL,
    ),
    ("disabled", &[Change::Disable], &[]),
    ("enabled", &[Change::Disable, Change::SetRoles(ROLES)], &[]),
    ("reset", &[Change::Reset], &[]),
    ("deleted", &[Change::Delete], &[]),
    ("gone", &[Change::Disable, Change::Delete], &[]),
    ("recreated", &[Change::Delete, Change::Create], &[]),
    ("operator", &[Change::SetRoles(&["operator"])], &[]),
    (
        "administrator",
        &[Change::SetRoles(&["administrator"])],
        &[
            Kind::Session,
            Kind::PersonalToken,
            Kind::ServiceToken,
            Kind::Certificate,
            Kind::OneDayCertificate,
            Kind::JoinToken,
        ],
    ),
];

/// The cases with a gap in the audit log. They have their own platform, because the gap would also end the credentials
/// of the other deleted users.
const GAP_TABLE: &[Case] = &[
    ("unchanged", &[], ALL),
    ("deleted", &[Change::DeleteInAuditGap], &[]),
    (
        "recreated",
        &[Change::DeleteInAuditGap, Change::Create],
        &[],
    ),
];

/// A client with a newly issued operator certificate.
fn certified(server: &TestServer, name: &str, lifetime: Duration) -> Client {
    let name = server.ca.name(&format!("operator/{name}"));
    let bundle = server.ca.ca().issue_for(&name, &[], lifetime).unwrap();
    let identity = Identity::from_bundle(&bundle).unwrap();
    let builder = http_client(&identity, AllowedPeers::roles(&[Role::Control]));
    builder.unwrap().timeout(DEADLINE).build().unwrap()
}

async fn succeeds(request: RequestBuilder) -> bool {
    let status = request.send().await.unwrap().status();
    assert!(
        status.is_success() || [401, 403, 409].contains(&status.as_u16()),
        "{status}"
    );
    status.is_success()
}

async fn expect_json(request: RequestBuilder) -> Value {
    let response = request.send().await.unwrap();
    let status = response.status();
    let body: Value = response.json().await.unwrap();
    assert!(status.is_success(), "{body}");
    body
}

fn approve(server: &TestServer, name: &str) -> RequestBuilder {
    let path = format!("/v1/operations/{name}/approve");
    certified(server, "another", DAY).post(server.url(&path))
}

/// Creates an API token for `user`. Unless the token is the creator's personal token, it must wait for an approval.
pub(crate) async fn approved_token(server: &TestServer, creator: &Browser, user: &str) -> String {
    let request = creator.request(Method::POST, &format!("/v1/users/{user}/tokens"));
    let created = expect_json(request.json(&json!({"ttl_s": 3_600}))).await;
    let created: AccessTokenResponse = serde_json::from_value(created).unwrap();

    if user != created.token.created_by {
        let early = creator.with_token(&created.secret, Method::GET, "/v1/session");
        assert!(
            !succeeds(early).await,
            "the token works before its approval"
        );
        expect_json(approve(server, &created.pending_approval.unwrap())).await;
    }
    created.secret
}

fn signing_request() -> Value {
    json!({"request": SigningRequest::new().unwrap().pem()})
}

fn write_credentials(server: &TestServer, client: &Client) -> RequestBuilder {
    let url = server.url(&format!("/v1/units/{UNIT}/write-credentials"));
    client.post(url).json(&signing_request())
}

/// Whether OpenSSL accepts a client certificate, given the revocation list that a database would now receive.
async fn database_accepts(server: &TestServer, certificate: &Value) -> bool {
    let mut request = signing_request();
    request["name"] = json!("spiffe://test/dc/a/postgres");
    let request = server
        .request(Method::POST, "/v1/identities")
        .json(&json!({"requests": [request]}));
    let reply: CertificatesReply = serde_json::from_value(expect_json(request).await).unwrap();

    let issued = &reply.certificates[0];
    for (file, pem) in [
        ("ca.pem", &*issued.ca_certificate),
        ("crl.pem", &*issued.revocation_list),
        ("client.pem", certificate.as_str().unwrap()),
    ] {
        std::fs::write(server.files.join(file), pem).unwrap();
    }

    let output = Command::new("openssl")
        .args("verify -crl_check -CAfile ca.pem -CRLfile crl.pem client.pem".split(' '))
        .current_dir(&server.files)
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() || errors.contains("certificate revoked"),
        "{errors}"
    );
    output.status.success()
}

/// One credential of each kind.
struct Credentials {
    name: &'static str,
    browser: Browser,
    personal_token: String,
    service_token: String,
    certificate: Client,
    one_day_certificate: Client,
    join_token: JoinToken,
    pending_request: String,
    reader: Value,
    writer: Value,
    bindings: Value,
    /// A stream that was opened with the certificate.
    stream: Reader,
}

impl Credentials {
    async fn obtain(
        server: &TestServer,
        hosts: &FakeHosts,
        console: SocketAddr,
        name: &'static str,
    ) -> Self {
        let browser = signed_in(server, console, name, ROLES).await;
        server.wait_for_cache().await;
        let certificate = certified(server, name, DAY * 30);
        let post = async |path: &str, body: Value| {
            expect_json(certificate.post(server.url(path)).json(&body)).await
        };

        let key = SigningRequest::new().unwrap();
        let request = json!({"host": "spare", "ttl_s": 600, "request": key.pem()});
        let JoinTokenResponse {
            token,
            certificate: joiner,
            ..
        } = serde_json::from_value(post("/v1/tokens", request).await).unwrap();
        expect_json(approve(server, &token.pending_approval.unwrap())).await;
        let joiner = Bundle::from_response(&key, joiner.certificate, joiner.ca_certificate);

        let params = json!({"database": UNIT, "reason": "a correction"});
        let grant = json!({"type": "grant-write-access", "params": params});
        let grant = post("/v1/operations", grant).await;
        expect_json(approve(server, grant["metadata"]["name"].as_str().unwrap())).await;

        let request = browser.request(Method::PUT, &format!("{USERS}/for-{name}"));
        let request = request.json(&json!({"roles": ["auditor"], "service": true}));
        let pending = expect_awaiting(request.send().await.unwrap()).await;

        hosts.tick(server).await;
        let bindings = "/v1/applications/web/bindings?scope=emei/web/dev";
        let bindings = post(bindings, signing_request()).await;
        let reader = "/v1/applications/shop/database-credentials";

        Self {
            name,
            personal_token: approved_token(server, &browser, name).await,
            service_token: approved_token(server, &browser, "ci").await,
            one_day_certificate: certified(server, name, DAY),
            join_token: JoinToken::new(joiner.unwrap()).unwrap(),
            pending_request: pending.operation.metadata.name,
            reader: post(reader, signing_request()).await,
            writer: expect_json(write_credentials(server, &certificate)).await,
            bindings,
            stream: Reader::open(certificate.get(server.url("/v1/status/watch"))).await,
            browser,
            certificate,
        }
    }

    /// Whether the credential of the given `kind` is still accepted. `current` is a valid certificate with the same
    /// name, unless that user is disabled.
    async fn works(&self, server: &TestServer, current: &Client, kind: Kind) -> bool {
        let with_token = |token: &str| self.browser.with_token(token, Method::GET, USERS);
        let request = match kind {
            Kind::Session => self.browser.request(Method::GET, USERS),
            Kind::PersonalToken => with_token(&self.personal_token),
            Kind::ServiceToken => with_token(&self.service_token),
            Kind::Certificate => self.certificate.get(server.url(USERS)),
            Kind::OneDayCertificate => self.one_day_certificate.get(server.url(USERS)),
            Kind::PendingRequest => approve(server, &self.pending_request),
            Kind::WriteGrant => write_credentials(server, current),
            Kind::JoinToken => {
                let key = SigningRequest::new().unwrap();
                let response = join(server, &self.join_token, &key).await.unwrap();
                return response.status().is_success();
            }
            Kind::DatabaseReader => {
                return database_accepts(server, &self.reader["certificate"]).await;
            }
            Kind::DatabaseWriter => {
                return database_accepts(server, &self.writer["certificate"]).await;
            }
            Kind::LocalBindings => {
                return database_accepts(server, &self.bindings["certificate"]["certificate"])
                    .await;
            }
        };

        succeeds(request).await
    }
}

async fn apply(server: &TestServer, name: &str, change: Change) {
    let path = format!("{USERS}/{name}");
    let request = match change {
        Change::Disable => {
            server
                .put(&path, &json!({"roles": ROLES, "disabled": true}))
                .await;
            return;
        }
        Change::Create => {
            create_user(server, name, ROLES).await;
            return;
        }
        Change::DeleteInAuditGap => {
            // A credential and an account are compared in whole seconds, so the next account must be a second younger.
            let issued = server.clock.now().as_second();
            while server.clock.now().as_second() == issued {
                server.pass(TIME_STEP).await;
            }

            let txn = Txn::new().delete(format!("users/{name}"));
            server.app().commit(txn).await.unwrap();
            return;
        }
        Change::SetRoles(roles) => server
            .request(Method::PUT, &path)
            .json(&json!({"roles": roles})),
        Change::Reset => server.request(Method::POST, &format!("{path}/reset")),
        Change::Delete => server.request(Method::DELETE, &path),
    };

    approve_as_another(server, request.send().await.unwrap()).await;
}

/// Returns a client with a new certificate that the server accepts. A certificate issued in the same second as a
/// revocation is refused, because it may be older than the revocation.
async fn recertified(server: &TestServer, name: &str) -> Client {
    let started = Instant::now();
    loop {
        let client = certified(server, name, DAY);
        if succeeds(client.get(server.url("/v1/status"))).await {
            return client;
        }

        assert!(started.elapsed() < DEADLINE, "{name} is locked out");
        server.pass(TIME_STEP).await;
    }
}

/// Records a gap in the audit log that ends now, and waits until the server has refused the test's own break-glass
/// certificate for that reason. Then replaces the certificate.
async fn lose_audit_entry(server: &mut TestServer) {
    let now = Timestamp::now();
    let scan = DeletionScan {
        read_through: 1,
        unknown_until: Some(now),
        saved_at: now,
    };
    let txn = Txn::new().put(DELETION_SCAN_KEY, serde_json::to_vec(&scan).unwrap());
    server.app().commit(txn).await.unwrap();

    let started = Instant::now();
    let status = || server.request(Method::GET, "/v1/status");
    while succeeds(status()).await {
        assert!(started.elapsed() < DEADLINE, "the gap is not noticed");
        server.pass(TIME_STEP).await;
    }
    assert_refused(status().send().await.unwrap(), "a gap in the audit log").await;

    server.client = recertified(server, "tester").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_credential_ends_with_its_person() {
    check_cases(TABLE).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_credential_ends_if_its_person_may_have_been_deleted() {
    check_cases(GAP_TABLE).await;
}

async fn check_cases(cases: &[Case]) {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    make_cloud(&server).await;
    let hosts = fake_hosts::with_unit(&server).await;

    let mut application = web("web.localhost");
    application["spec"]["database"] = json!(false);
    server.put(WEB, &application).await;
    server.settle().await;
    server
        .put("/v1/hosts/spare", &host("a", "127.0.11.2", false))
        .await;
    server
        .put(
            "/v1/users/ci",
            &json!({"roles": ["auditor"], "service": true}),
        )
        .await;
    signed_in(&server, console, "wang", &["approver"]).await;

    let mut everyone = Vec::new();
    for &(name, ..) in cases {
        everyone.push(Credentials::obtain(&server, &hosts, console, name).await);
    }

    let checksum = async |server: &TestServer| {
        server.settle().await;
        hosts.assignment("a").await.platform.revoked_certificates
    };
    let before = checksum(&server).await;
    let mut has_gap = false;
    for &(name, changes, _) in cases {
        for &change in changes {
            apply(&server, name, change).await;
            has_gap |= change == Change::DeleteInAuditGap;
        }
    }
    if has_gap {
        lose_audit_entry(&mut server).await;
    }
    assert_ne!(
        checksum(&server).await,
        before,
        "agents must fetch the new list"
    );

    let platform = hosts.assignment("a").await.platform.clone();
    let listed: JoinTokenList = serde_json::from_value(server.get("/v1/tokens").await).unwrap();
    for (mut credentials, &(name, changes, expected)) in everyone.into_iter().zip(cases) {
        // The hosts' processes refuse the user's certificate too.
        let end = platform.revoked_holders.operators.get(name);
        if changes == [Change::Disable] {
            assert_eq!(end, Some(&Timestamp::MAX), "{name}");
        } else if expected == ALL {
            assert_eq!(end, None, "{name}");
        }

        let token = listed.items.iter().find(|token| token.created_by == name);
        let is_listed_as_valid = token.unwrap().refusal.is_none();
        assert_eq!(
            is_listed_as_valid,
            expected.contains(&Kind::JoinToken),
            "{name}"
        );

        let state = operation(&server, &credentials.pending_request)
            .await
            .status
            .state;
        let is_cancelled = state == OperationState::Cancelled;
        assert_eq!(
            is_cancelled,
            !expected.contains(&Kind::PendingRequest),
            "{name}"
        );

        let current = if changes == [Change::Disable] {
            certified(&server, credentials.name, DAY)
        } else {
            recertified(&server, credentials.name).await
        };
        let mut working = Vec::new();
        for &kind in ALL {
            if credentials.works(&server, &current, kind).await {
                working.push(kind);
            }
        }
        assert_eq!(working, expected, "{name}");

        let started = Instant::now();
        while expected != ALL && credentials.stream.next().await.is_some() {
            assert!(
                started.elapsed() < DEADLINE,
                "the stream of {name} stays open"
            );
        }
    }
}

/// Rewrites the stored tokens as version 0.1 wrote them.
async fn downgrade_tokens(server: &TestServer) {
    for entry in server
        .app()
        .store()
        .list("sessions/")
        .await
        .unwrap()
        .entries
    {
        let mut session: Value = serde_json::from_slice(&entry.value).unwrap();
        if let Some(scope) = session.get_mut("scope").and_then(Value::as_object_mut) {
            scope.remove("creator");
            let txn = Txn::new().put(&*entry.key, session.to_string());
            server.app().commit(txn).await.unwrap();
        }
    }
}

async fn assert_refused(response: Response, remedy: &str) {
    let refused = problem(response).await;
    assert_eq!(refused.status, 403, "{refused}");
    assert!(refused.detail.contains(remedy), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn earlier_credentials_are_limited_or_refused_with_a_remedy() {
    let mut server = TestServer::start().await;
    let console = server.open_console().await;
    let browser = Browser::at(console);
    create_user(&server, "li", &["administrator"]).await;
    server.wait_for_cache().await;

    // Version 0.1 left no record of a deleted user, so a long certificate without an account may be such a user's.
    let status = server.url("/v1/status");
    let orphan = certified(&server, "gone", DAY * 30)
        .get(status)
        .send()
        .await;
    assert_refused(orphan.unwrap(), "dujiang user create gone").await;
    let li = certified(&server, "li", DAY * 30);
    let session = expect_json(li.get(server.url("/v1/session"))).await;
    assert_eq!(session["roles"], json!(["administrator"]));

    let mut tokens = Vec::new();
    for (account, creator, role, survives) in [
        ("same-role", &li, "administrator", true),
        ("other-role", &li, "auditor", false),
        ("no-account", &server.client, "administrator", false),
    ] {
        let path = format!("{USERS}/{account}");
        server
            .put(&path, &json!({"roles": [role], "service": true}))
            .await;
        let request = creator.post(server.url(&format!("{path}/tokens")));
        let created = expect_json(request.json(&json!({"ttl_s": 600}))).await;
        let secret = created["secret"].as_str().unwrap().to_owned();

        assert!(succeeds(browser.with_token(&secret, Method::GET, USERS)).await);
        tokens.push((path, secret, survives));
    }

    downgrade_tokens(&server).await;
    for (path, secret, survives) in tokens {
        let listed = server.get(&format!("{path}/tokens")).await;
        let listed: AccessTokenList = serde_json::from_value(listed).unwrap();
        assert_eq!(listed.items[0].refusal.is_none(), survives, "{path}");

        let response = browser
            .with_token(&secret, Method::GET, USERS)
            .send()
            .await
            .unwrap();
        if survives {
            assert_eq!(response.status(), 200);
        } else {
            assert_refused(response, "dujiang user token create").await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn metrics_have_the_latest_expiry_of_each_operator() {
    let server = TestServer::with_platform().await;
    for name in ["li", "wang"] {
        create_user(&server, name, ROLES).await;
    }
    let remaining_days = async || -> Vec<(String, i64)> {
        let response = server.request(Method::GET, "/metrics").send().await;
        let text = response.unwrap().text().await.unwrap();
        let prefix = "dujiang_control_operator_certificate_expiry_timestamp_seconds{operator=\"";
        let series = text
            .lines()
            .filter_map(|line| line.strip_prefix(prefix)?.split_once("\"} "));
        series
            .map(|(name, expiry)| {
                let expiry: i64 = expiry.split('.').next().unwrap().parse().unwrap();
                (
                    name.to_owned(),
                    (expiry + 3_600 - server.clock.now().as_second()) / 86_400,
                )
            })
            .collect()
    };

    for (name, days) in [("li", 30), ("li", 90), ("li", 30), ("wang", 1)] {
        let request = certified(&server, name, days * DAY).get(server.url("/v1/status"));
        assert!(succeeds(request).await, "{name}");
    }
    assert_eq!(remaining_days().await, [("li".to_owned(), 90)]);

    assert!(succeeds(server.request(Method::DELETE, "/v1/users/li")).await);
    server.wait_for_cache().await;
    assert_eq!(remaining_days().await, []);
}
