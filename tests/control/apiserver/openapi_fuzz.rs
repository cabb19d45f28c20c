//! Fuzzes every route with Schemathesis and checks the responses against the OpenAPI document.

use std::future::IntoFuture as _;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use axum::http::Uri;
use axum::{Json, Router};
use dujiang_api::datacenter::TimingProfile;
use dujiang_api::host::HostSpec;
use dujiang_harness::browser::signed_in;
use dujiang_harness::server::{DEADLINE, TestServer, application, data_center, host, unit};
use dujiang_pki::Identity;
use dujiang_telemetry::{LONG_TERM_INTERVAL, Options};
use jiff::{SignedDuration, Timestamp};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::process::Command;

/// The Schemathesis checks to run: no response may be a 500 or deviate from the documented status, media type or
/// schema.
const CHECKS: &str = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance";
/// Schemathesis configuration: existing objects and the caller of each route.
const SETTINGS: &str = include_str!("openapi_fuzz.toml");
/// Certificate file and identity of each caller.
const CALLERS: [(&str, &str); 4] = [
    ("operator.pem", "operator/fuzzer"),
    ("agent.pem", "dc/a/agent"),
    ("gateway.pem", "dc/a/gateway"),
    ("joiner.pem", "dc/a/joiner/t-1"),
];

/// The path of the Schemathesis program, which `scripts/install-deps test` installs.
fn schemathesis() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../target/tools/bin/schemathesis")
}

async fn post(server: &TestServer, path: &str, body: &Value) -> Value {
    let response = server
        .request(Method::POST, path)
        .json(body)
        .send()
        .await
        .unwrap();
    response.json().await.unwrap()
}

/// Creates one object of each type, and returns the generated names by placeholder.
async fn populate(server: &mut TestServer) -> Vec<(&'static str, Value)> {
    server
        .change_settings(|settings| settings.timing = TimingProfile::Patient)
        .await;

    // Addresses unique to this process.
    let pid = std::process::id();
    let mut a = data_center(11);
    a["spec"]["network"] = format!("127.{}.{}.0/24", 92 + pid / 128 % 8, pid % 128).into();
    a["spec"]["gateway"]["plain_http"] = true.into();
    for (name, dc_spec) in [("a", a), ("b", data_center(12)), ("c", data_center(13))] {
        server
            .put(&format!("/v1/datacenters/{name}"), &dc_spec)
            .await;

        let address = dc_spec["spec"]["network"]
            .as_str()
            .unwrap()
            .replace("0/24", "1");
        server
            .put(&format!("/v1/hosts/{name}"), &host(name, &address, false))
            .await;
    }

    let mut shop = application();
    shop["spec"]["reports"] =
        json!({"token": {}, "items": [{"name": "sales", "title": "Sales", "path": "/sales"}]});
    server.put("/v1/applications/shop", &shop).await;

    let mut spare = application();
    spare["spec"]["routes"] = json!([]);
    server.put("/v1/applications/spare", &spare).await;
    server.settle().await;
    server
        .put("/v1/units/unit-1", &unit("0-16383", 5401, "synchronous"))
        .await;

    let drill = json!({"format": "dujiang-evidence/1", "id": "drill-1", "platform": "mine", "kind": "drill", "subject": "loss of a",
        "outcome": "succeeded", "conclusion": "", "started_at": "2026-01-01T00:00:00Z", "ended_at": "2026-01-01T00:01:00Z",
        "created_at": "2026-01-01T00:01:00Z", "units": [], "versions": {}});
    post(server, "/v1/evidence", &drill).await;
    server.get("/v1/evidence/drill-1").await;
    for service_account in ["li", "spare"] {
        server
            .put(
                &format!("/v1/users/{service_account}"),
                &json!({"roles": ["operator"], "service": true}),
            )
            .await;
    }

    let token = post(server, "/v1/users/li/tokens", &json!({"ttl_s": 600})).await;
    // With an approver, creating a user yields an operation.
    let console = server.open_console().await;
    signed_in(server, console, "zhou", &["approver"]).await;

    let requested = server
        .put("/v1/users/wang", &json!({"roles": ["operator"]}))
        .await;
    let check_request = json!({"unit": "unit-1", "dc": "b", "test_promotion": false});
    let check = post(server, "/v1/preflight-checks", &check_request).await;
    let names = vec![
        ("@token", token["token"]["id"].clone()),
        ("@operation", requested["metadata"]["name"].clone()),
        ("@preflight", check["id"].clone()),
    ];
    assert!(names.iter().all(|(_, name)| name.is_string()), "{names:?}");

    names
}

/// Runs an echo server at the gateway's address.
async fn fake_gateway(host_spec: &HostSpec) {
    let listener = TcpListener::bind(host_spec.socket(8080)).await.unwrap();
    let echo = Router::new().fallback(|uri: Uri| async move {
        Json(json!({"status": "ok", "summary": uri.to_string(), "notes": [], "tables": []}))
    });
    tokio::spawn(axum::serve(listener, echo).into_future());
}

/// Options for a real telemetry collector with Prometheus and Alertmanager.
async fn collector_options(server: &TestServer, data: &Path, host_spec: &HostSpec) -> Options {
    let dir = data.join("dc/a");
    std::fs::create_dir_all(&dir).unwrap();

    let cache = json!({"data_centers": [server.get("/v1/datacenters/a").await], "hosts": [server.get("/v1/hosts/a").await], "applications": [], "units": []});
    std::fs::write(dir.join("resource-cache.json"), cache.to_string()).unwrap();

    dujiang_service::control_servers::save(&dir, &[server.url("")]).unwrap();

    let identity_file = data.join("telemetry.pem");
    let name = server.ca.name("dc/a/telemetry");
    server
        .ca
        .ca()
        .issue(&name, &[host_spec.address])
        .unwrap()
        .write(&identity_file)
        .unwrap();

    Options {
        dc: name.dc().unwrap().clone(),
        data: dir,
        identity: Identity::from_file(&identity_file).unwrap(),
        identity_file,
        listen: host_spec.telemetry_address(),
        long_term_interval: LONG_TERM_INTERVAL,
    }
}

/// Creates a silence once Prometheus and Alertmanager are up, and returns its ID.
async fn silence(server: &TestServer) -> Option<Value> {
    let silence = json!({"matchers": [{"name": "alertname", "value": "DiskAlmostFull", "isRegex": false}],
        "startsAt": Timestamp::now(), "endsAt": Timestamp::now() + SignedDuration::from_hours(1),
        "comment": "the new disk comes today"});
    let started = Instant::now();
    while started.elapsed() < DEADLINE {
        let metrics = server
            .request(Method::GET, "/api/v1/labels")
            .send()
            .await
            .ok()?;
        let created = post(server, "/api/v2/silences", &silence).await;
        if metrics.status().is_success() && created["silenceID"].is_string() {
            return Some(created["silenceID"].clone());
        }

        tokio::time::sleep(Duration::from_millis(200)).await;
    }

    None
}

async fn fuzz(server: &TestServer, dir: &Path, names: &[(&str, Value)]) -> std::io::Result<Output> {
    let name = |text: String, (name, value): &(&str, Value)| {
        text.replace(name, value.as_str().unwrap_or(""))
    };
    std::fs::write(
        dir.join("schemathesis.toml"),
        names.iter().fold(SETTINGS.to_owned(), name),
    )?;

    let mut command = Command::new(schemathesis());
    command.current_dir(dir).args([
        "run",
        &server.url("/openapi.json"),
        "--url",
        &server.url(""),
    ]);
    command.args([
        "--phases",
        "examples,coverage,fuzzing",
        "--max-examples",
        "3",
        "--seed",
        "1",
    ]);

    // One worker: Python 3.11 fails when two threads parse source code concurrently.
    command.args(["--no-shrink", "--workers", "1", "--checks", CHECKS]);
    command
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: API fuzzing with Schemathesis"]
async fn responses_conform_to_openapi() {
    let mut server = TestServer::start().await;
    let dir = tempfile::tempdir().unwrap();
    for (file, caller) in CALLERS {
        let identity = server.ca.ca().issue(&server.ca.name(caller), &[]).unwrap();
        identity.write(&dir.path().join(file)).unwrap();
    }

    let mut names = populate(&mut server).await;
    let host_spec = server.get("/v1/hosts/a").await["spec"].take();
    let host_spec: HostSpec = serde_json::from_value(host_spec).unwrap();
    fake_gateway(&host_spec).await;

    let options = collector_options(&server, dir.path(), &host_spec).await;
    let mut run = None;

    // The collector shuts down when this future completes.
    let fuzzing = async {
        names.extend(silence(&server).await.map(|id| ("@silence", id)));
        run = Some(fuzz(&server, dir.path(), &names).await);
    };
    dujiang_telemetry::run(options, fuzzing).await.unwrap();

    let run = run
        .unwrap()
        .expect("schemathesis is installed by scripts/install-deps test");
    let output = String::from_utf8_lossy(&run.stdout);
    assert!(
        run.status.success() && output.contains("Test cases:"),
        "{output}{}",
        String::from_utf8_lossy(&run.stderr)
    );
}
